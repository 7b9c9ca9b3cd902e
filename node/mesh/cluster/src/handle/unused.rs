//! The policy [`unused`](crate::unused).

use bruit_gossip::Name;

use crate::{
    handle::parts::Names,
    unused::{Hooks, tasks},
};

impl Names<'_> {
    /// Take this node's part in deleting unused channels, for as long as this is polled.
    #[bruit_env::compiled_once]
    pub async fn delete_unused_channels(&self, hooks: Box<dyn Hooks>) {
        tasks::run(&self.mesh.unused, &*hooks).await;
    }

    /// Note that a consumer of any protocol comes. Return false if it has to [establish](Self::establish) its channel first.
    pub fn admit_consumer(&self, name: &Name) -> bool {
        self.mesh.unused.admits(name) && self.is_established(name)
    }
}

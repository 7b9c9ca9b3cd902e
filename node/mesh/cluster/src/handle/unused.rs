//! The policy [`unused`].

use bruit_gossip::Name;

use super::MeshHandle;
use crate::changes::unused::{self, Hooks};

impl MeshHandle {
    /// Take this node's part in deleting unused channels, for as long as this is polled.
    #[doc(hidden)]
    #[bruit_env::compiled_once]
    pub async fn delete_unused_channels(self, hooks: Box<dyn Hooks>) {
        unused::run(&self.core, &*hooks).await;
    }

    /// Note that a consumer of any protocol comes. Return false if it has to [establish](Self::establish) its channel first.
    #[doc(hidden)]
    pub fn admit_consumer(&self, name: &Name) -> bool {
        let (policies, channel) =
            (self.core.broker.policies(), name.channel.as_ref().map_or("", |it| it.as_str()));
        let has_limit = policies.have_unused() && policies.unused(name.topic.as_str(), channel).is_some();
        let is_open = !has_limit || self.core.unused.lock().uses.as_mut().is_none_or(|uses| uses.admit(name));
        is_open && self.is_established(name)
    }
}

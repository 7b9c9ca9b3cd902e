//! Declares the channels that the node pushes. Pushes start before [`Queues`], which reports on them, so they wait for it here.

use std::sync::{Arc, OnceLock, Weak};

use bruit_config::PushDeclaration;
use bruit_env::{BoxFut, Rising};
use bruit_gossip::Name;
use bruit_pull::Queue;
use bruit_push::{Declare, SourceError};
use bruit_queues::{Author, Queues};

/// Who has declared, in the list of policies and the audit log.
const AUTHOR: &str = "--push";

#[derive(Default)]
pub(crate) struct Declarer {
    /// Weak, since it owns the pushes.
    queues: OnceLock<Weak<Queues>>,
    /// 1 once that is set.
    begun: Rising,
}

impl Declarer {
    /// Call this once the node has heard of the mesh's policies. Before that, an old version's filter would pass for a new one.
    pub(crate) fn begin(&self, queues: &Arc<Queues>) {
        self.queues.get_or_init(|| Arc::downgrade(queues));
        self.begun.raise(1);
    }
}

impl Declare for Declarer {
    fn declare<'a>(
        &'a self,
        queue: &'a Queue,
        declaration: &'a PushDeclaration,
    ) -> BoxFut<'a, Result<(), SourceError>> {
        Box::pin(async move {
            self.begun.reaches(1).await;
            let queues = self.queues.get().and_then(Weak::upgrade);
            let queues = queues.ok_or_else(|| SourceError::Failed("the node is stopping".to_owned()))?;

            let name = Name::channel(queue.topic.clone(), queue.channel.clone());
            let policies = Vec::from_iter(declaration.policies.clone());
            let author = Author { name: AUTHOR.to_owned(), ..Author::default() };
            let declared = queues.declare(&name, &policies, declaration.is_forced, &author).await;
            for (key, value) in declared.map_err(|why| SourceError::Failed(why.to_string()))?.inherited {
                tracing::warn!(
                    "{queue}: the default {key}='{value}' was declared elsewhere, and applies. An empty value removes it"
                );
            }
            Ok(())
        })
    }
}

//! Counts the messages of one channel in the whole mesh.
//!
//! It is a [survey](crate::survey) of one topic, boiled down. A node that is away counts with what it was last known to have, so
//! that its absence does not make a queue look empty. Autoscalers read nothing but the number, so a queue is never called empty
//! while a replica is about to take over messages of it.

use std::{sync::Arc, time::Duration};

use bruit_cluster::ask::Missing;
use bruit_journal::admission::Refused;
use bruit_pull::{PATIENCE, Queue};
use tokio::{
    sync::oneshot,
    time::{Instant, sleep},
};

use crate::{error::Error, queues::Queues, survey::Survey};

/// How often to count again while a replica has yet to take over.
const RETRY: Duration = Duration::from_millis(250);

/// A channel's messages in the whole mesh.
#[derive(Debug, Default)]
pub struct Counts {
    /// Includes those that its topic holds back.
    pub waiting: u64,
    pub in_flight: u64,
    pub deferred: u64,
    /// Whether some node did not answer. What it was last known to have is counted.
    pub is_partial: bool,
}

/// Why a queue that seems empty may not be.
enum Doubt {
    /// Nodes are asked one after the other, so messages that change hands meanwhile can be in no answer.
    Failover,
    /// Some messages are certainly not counted, for this reason.
    Lacks(String),
}

impl Queues {
    /// Ask all nodes anew about one channel. The work is done on the query thread.
    ///
    /// # Errors
    /// The topic is unknown, the node is stopping, or the only messages are those of a node that is away.
    #[bruit_env::compiled_once]
    pub async fn count(self: &Arc<Self>, queue: Queue) -> Result<Counts, Error> {
        let Some(thread) = &self.node.env.queries else { return self.add_up(&queue).await };

        let (mut done, counts) = oneshot::channel();
        let queues = Arc::clone(self);
        thread.spawn(Box::pin(async move {
            tokio::select! {
                biased;
                // The caller has gone, so nobody needs the answer.
                () = done.closed() => {}
                counts = queues.add_up(&queue) => drop(done.send(counts)),
            }
        }));

        // A thread drops its tasks only when the node stops.
        counts.await.map_err(|_| Refused::Exiting)?
    }

    /// Count until the result can be believed.
    async fn add_up(&self, queue: &Queue) -> Result<Counts, Error> {
        let (until, mut was_empty) = (Instant::now() + PATIENCE, false);
        loop {
            let (counts, doubt) = self.add_up_once(queue).await?;
            let is_stopping = self.node.broker.leases().is_handing_over();
            match doubt.filter(|_| counts.waiting + counts.in_flight + counts.deferred == 0) {
                None => return Ok(counts),
                Some(Doubt::Failover) if was_empty => return Ok(counts),
                Some(Doubt::Failover) => was_empty = true,
                Some(Doubt::Lacks(why)) if is_stopping || Instant::now() + RETRY >= until => {
                    return Err(Error::Uncounted(why));
                }
                Some(Doubt::Lacks(_)) => was_empty = false,
            }
            sleep(RETRY).await;
        }
    }

    async fn add_up_once(&self, queue: &Queue) -> Result<(Counts, Option<Doubt>), Error> {
        let has_settled = self.node.mesh.members().has_settled();
        let Survey { mut sums, missing, has_failover } = self.survey(Some(queue.topic.to_string())).await?;
        // One topic has one row at most.
        let present = sums.next().await;

        let mut counts = Counts { is_partial: !missing.is_empty(), ..Counts::default() };
        for topic in present.iter().chain(missing.iter().flat_map(|absent| &absent.topics)) {
            counts.waiting += topic.depth;
            for channel in topic.channels.iter().filter(|row| row.channel == queue.channel.as_str()) {
                counts.waiting += channel.depth;
                counts.in_flight += channel.in_flight;
                counts.deferred += channel.deferred;
            }
        }

        let doubt = match missing.iter().find(|absent| absent.is_awaited).map(|absent| &absent.missing) {
            // Such a node knows of no others, and so misses none.
            _ if self.node.broker.leases().is_handing_over() => {
                Some(Doubt::Lacks("this node is leaving the mesh".to_owned()))
            }
            _ if !has_settled => Some(Doubt::Lacks("this node has yet to reach its mesh".to_owned())),
            Some(Missing { at, why }) => {
                Some(Doubt::Lacks(format!("the messages of {at} are not counted ({why})")))
            }
            None => has_failover.then_some(Doubt::Failover),
        };
        counts.is_partial |= matches!(doubt, Some(Doubt::Lacks(_)));
        Ok((counts, doubt))
    }
}

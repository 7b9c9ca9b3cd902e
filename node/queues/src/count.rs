//! Counts the messages of one channel in the whole mesh.
//!
//! It is a [survey](crate::survey) of one topic, boiled down. A node that is away counts with what it was last known to have, so
//! that its absence does not make a queue look empty.

use std::sync::Arc;

use bruit_broker::Refused;
use bruit_pull::Queue;
use tokio::sync::oneshot;

use crate::{error::Error, queues::Queues, survey::Survey};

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

impl Queues {
    /// Ask all nodes anew about one channel. The work is done on the query thread.
    ///
    /// # Errors
    /// The topic is unknown, or the node is stopping.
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

    async fn add_up(&self, queue: &Queue) -> Result<Counts, Error> {
        let Survey { mut sums, missing } = self.survey(Some(queue.topic.to_string())).await?;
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
        Ok(counts)
    }
}

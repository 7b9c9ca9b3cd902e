//! Counts the messages of one channel in the whole mesh.
//!
//! It is a [survey](crate::survey) of one topic, boiled down. A node that is away counts with what it was last known to have, so
//! that its absence does not make a queue look empty. Autoscalers read nothing but the number, so a queue is never called empty
//! while a replica is about to take over messages of it.

use std::{sync::Arc, time::Duration};

use bruit_broker::Refused;
use bruit_cluster::ask::Missing;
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

impl Queues {
    /// Ask all nodes anew about one channel. The work is done on the query thread.
    ///
    /// # Errors
    /// The topic is unknown, the node is stopping, or the only messages are those of a node that is away.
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
        let until = Instant::now() + PATIENCE;
        loop {
            match self.add_up_once(queue).await {
                Err(Error::Uncounted { .. }) if Instant::now() + RETRY < until => sleep(RETRY).await,
                counts => return counts,
            }
        }
    }

    async fn add_up_once(&self, queue: &Queue) -> Result<Counts, Error> {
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
        match missing.into_iter().find(|absent| absent.is_awaited).map(|absent| absent.missing) {
            Some(Missing { at, why }) if counts.waiting + counts.in_flight + counts.deferred == 0 => {
                Err(Error::Uncounted { at, why })
            }
            _ => Ok(counts),
        }
    }
}

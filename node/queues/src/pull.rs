//! Taking messages with a lease.

use bruit_gossip::Name;
use bruit_pull::{Leased, Pull, Queue, Via};

use crate::{error::Error, queues::Queues};

/// No further message is added to an answer of this many bytes.
const BYTES_MAX: usize = 2 << 20;
/// The size of an answer while too much output waits for clients. It has at least one message.
const BYTES_TIGHT: usize = 16 * 1024;

impl Queues {
    /// Take messages for a client, within the limits on waiting pulls and on output. A missing channel is created and
    /// [established](crate::establish_pulled). Safe to cancel.
    ///
    /// # Errors
    /// The node cannot consume the channel now.
    pub async fn pull(&self, queue: &Queue, pull: Pull) -> Result<Vec<Leased>, Error> {
        self.node.mesh.note_subscription(&Name::channel(queue.topic.clone(), queue.channel.clone()));
        self.pull_existing(queue, pull).await
    }

    /// The same for a protocol whose consumers create nothing. It has checked that the channel exists, and does not keep it
    /// from a deletion that this node has yet to hear of.
    ///
    /// # Errors
    /// The node cannot consume the channel now.
    pub async fn pull_existing(&self, queue: &Queue, mut pull: Pull) -> Result<Vec<Leased>, Error> {
        let _place = self.pull_places.try_acquire().map_err(|_| Error::TooManyPulls)?;
        pull.bytes = pull.bytes.min(if self.node.broker.is_output_tight() { BYTES_TIGHT } else { BYTES_MAX });
        Ok(self.node.pulls.pull(queue, Via::Pull, pull).await?)
    }
}

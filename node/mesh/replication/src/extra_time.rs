//! How much longer than usual replicas may take: in an overload, and with very many scheduled messages, retries or dead letters.
//!
//! A stream begins with a description of each of those, and commits wait behind it. With fixed timeouts, a large enough
//! description would make every replica late. The next stream would begin with the same one, and so on for ever, while
//! publishers got their `OK` on one disk.

use std::{io, time::Duration};

use bruit_broker::{Broker, Chunk};
use bruit_control::Time;
use tokio::time::sleep;

use super::Replication;

/// The most that an overload adds to the wait of publishers, who have timeouts of their own.
const OVERLOAD_MAX: Duration = Duration::from_secs(4);
/// Entries for each second. An idle core describes and stores several times as many.
const PER_SECOND: usize = 200_000;
/// Entries are counted this often, and less often by this much for each topic.
const INTERVAL: Duration = Duration::from_secs(1);
const PER_TOPIC: Duration = Duration::from_millis(1);
/// After a description of so many bytes, other tasks get this much time.
const LARGE: usize = 1024 * 1024;
const TURN: Duration = Duration::from_millis(2);

#[derive(Default)]
pub(super) struct ExtraTime {
    next_count: Time,
}

impl ExtraTime {
    /// Count anew, if that is due. The result is in whole seconds, so that most nodes get none.
    pub(super) fn review(&mut self, broker: &Broker, now: Time) -> Option<Duration> {
        (now >= self.next_count).then(|| {
            self.next_count =
                now + INTERVAL + PER_TOPIC * u32::try_from(broker.topics().count()).unwrap_or(0);
            Duration::from_secs((broker.resting_entries() / PER_SECOND) as u64)
        })
    }
}

impl Replication {
    /// What an overload adds. A stand-in is sought later then, so publishers have to wait longer too, or more of them would get
    /// their `OK` on one disk.
    pub(super) fn time_for_overload(&self) -> Duration {
        self.mesh.transport().extra_time().min(OVERLOAD_MAX)
    }

    pub(super) fn extra_time(&self) -> Duration {
        self.time_for_overload() + *self.time_to_describe.lock()
    }

    /// Wait for a step of a handshake that `usually` takes no longer than this.
    pub(super) async fn within<T>(
        &self,
        usually: Duration,
        step: impl Future<Output = io::Result<T>>,
    ) -> io::Result<T> {
        let limit = usually + *self.time_to_describe.lock();
        self.mesh.transport().within(limit, step).await?
    }
}

/// Let the background respond to peers between large descriptions. They close a connection that is silent for seconds.
pub(super) async fn yield_after(description: &Chunk) {
    if description.records.len() >= LARGE {
        sleep(TURN).await;
    }
}

//! How much longer than usual replicas may take, on a node with very many scheduled messages, retries or dead letters.
//!
//! A stream begins with a description of each of those, and commits wait behind it. With fixed timeouts, a large enough
//! description would make every replica late. The next stream would begin with the same one, and so on for ever, while
//! publishers got their `OK` on one disk.

use std::time::Duration;

use bruit_broker::{Broker, Chunk};
use bruit_control::Time;
use tokio::time::sleep;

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

/// How long to wait for a step of a handshake that `usually` takes no longer than this.
pub(super) fn extended(broker: &Broker, usually: Duration) -> Duration {
    usually + Duration::from_millis(broker.commits().outbox.extra_ms())
}

/// Let the background respond to peers between large descriptions. They close a connection that is silent for seconds.
pub(super) async fn yield_after(description: &Chunk) {
    if description.records.len() >= LARGE {
        sleep(TURN).await;
    }
}

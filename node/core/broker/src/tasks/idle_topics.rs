//! Deletes ephemeral topics that have no channel and get no messages, when topics or memory run short.
//!
//! A reply that comes after its caller has gone creates the caller's topic again, and nobody will ever subscribe to that. But a
//! topic whose first consumer is late looks the same, so none goes while there is room.

use std::{cmp::Reverse, collections::BTreeMap, sync::Arc, time::Duration};

use bruit_env::LogThrottle;
use tokio::time::sleep;

use crate::{registry::Broker, topic::Topic};

/// Time between two looks, and for how many of them a topic has to stay as it is. A frozen node takes none.
const INTERVAL: Duration = Duration::from_secs(5);
const LOOKS: u32 = 12;
/// The memory that is counted for a topic beside its messages, in bytes.
const TOPIC_BYTES: usize = 4096;

struct Idle {
    topic: Arc<Topic>,
    /// The number of its next message. A publish after the look saves it.
    end: u64,
    looks: u32,
    message_bytes: usize,
}

pub(crate) async fn run(broker: Arc<Broker>) {
    // How often each was seen, by its number and that of its next message.
    let mut seen = BTreeMap::<_, u32>::new();
    let log = LogThrottle::default();
    loop {
        sleep(INTERVAL).await;
        let before = std::mem::take(&mut seen);
        let mut idle = Vec::new();
        for topic in broker.ephemeral.walk() {
            let has_waited_in_vain = topic.broadcasts().end_grace();
            if !topic.channels().is_empty() || topic.is_held_back() || topic.broadcasts().awaits_link() {
                continue;
            }
            // It would have gone with its last channel. What was published since waits for the next one.
            if has_waited_in_vain && broker.delete_topic_at(&topic, topic.messages().unseen_from(), false) {
                continue;
            }
            let end = topic.messages().end();
            let looks = before.get(&(topic.number(), end)).copied().unwrap_or(0);
            seen.insert((topic.number(), end), looks.saturating_add(1));
            if looks >= LOOKS {
                idle.push(Idle { message_bytes: topic.bytes_in_line(), topic, end, looks });
            }
        }
        make_room(&broker, idle, &log);
    }
}

/// Delete as few as needed: first the empty ones, then those that have been idle longest.
fn make_room(broker: &Broker, mut idle: Vec<Idle>, log: &LogThrottle) {
    let limits = &broker.shared().limits;
    let topics_max = limits.max_topics - limits.max_topics.div_ceil(10);
    // Only what the idle ones take counts, or a flood elsewhere would have them deleted for nothing.
    let bytes_max = limits.mem_queue_bytes / 4 * 3;
    let mut bytes: usize = idle.iter().map(|it| TOPIC_BYTES + it.message_bytes).sum();

    idle.sort_by_key(|it| (it.message_bytes > 0, Reverse(it.looks)));
    for Idle { topic, end, message_bytes, .. } in idle {
        let limit = if broker.topic_count() > topics_max {
            "--max-topics"
        } else if bytes > bytes_max {
            "--mem-queue-bytes"
        } else {
            return;
        };

        bytes -= TOPIC_BYTES + message_bytes;
        if topic.channels().is_empty()
            && broker.delete_topic_at(&topic, end, false)
            && let Some(count) = log.due()
        {
            let name = topic.name();
            tracing::warn!(
                count,
                "topic {name} is deleted: it is idle without a channel, and {limit} is nearly reached"
            );
        }
    }
}

//! Gives up history before the disk is so full that publishes are refused: the oldest of whoever has most.

use std::collections::{BTreeMap, BTreeSet};

use bruit_policy::{ERRORS, EVENTS};
use bruit_wire::TopicName;

use super::{ROOM, choice::level, needs::Needs};
use crate::{evictions::Evicted, registry::Broker, tasks::logs::Log};

/// Whose history it is. Other nodes' goes first: they have it themselves.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Whose {
    Others,
    /// This node's, and that of the absent owners that it serves.
    Served,
}

impl Broker {
    /// The history that was deleted for lack of space since the last call, by topic.
    pub fn take_evicted(&self) -> BTreeMap<TopicName, Evicted> {
        std::mem::take(&mut self.evictions.lock().untold)
    }
}

/// Give up about so many `bytes` of the logs' `history`. Return whether there was any.
pub(super) async fn evict(broker: &Broker, history: &[(Log, u64)], whose: Whose, bytes: u64) -> bool {
    let is_meant = |(log, _): &&(Log, u64)| {
        let is_served = broker.topic_here(log.key().as_str()).is_some();
        // They are small, and say what has happened.
        ![EVENTS, ERRORS].contains(&log.key().name().as_str()) && is_served == (whose == Whose::Served)
    };
    let users = Vec::from_iter(history.iter().filter(is_meant));
    let sizes = Vec::from_iter(users.iter().map(|(_, size)| *size));
    let bytes = bytes.min(sizes.iter().sum::<u64>().saturating_sub(spared_bytes(broker, whose)));
    if bytes == 0 {
        return false;
    }
    let level = level(sizes, bytes);

    let mut has_evicted = false;
    for (log, size) in users {
        if *size > level {
            has_evicted |= evict_oldest(broker, log, size - level).await;
        }
    }
    has_evicted
}

/// How much of the newest history stays even if publishes have to be refused. It fits into the [`ROOM`] that eviction keeps free.
fn spared_bytes(broker: &Broker, whose: Whose) -> u64 {
    let shared = broker.shared();
    let is_parted = !shared.out_of_reach.lock().0.is_empty();
    if is_parted && whose == Whose::Served {
        // A member that is out of reach may have created a channel, which is owed these messages.
        ROOM / 2 * shared.store.full_size()
    } else {
        // So little is not what has filled the disk, and deleting it would free no file.
        shared.store.full_size() / 4
    }
}

async fn evict_oldest(broker: &Broker, log: &Log, bytes: u64) -> bool {
    let needs = Needs::of(broker, log).await;
    let mut gone = Evicted::default();
    let mut below = 0;
    let mut segments = BTreeSet::new();
    for run in log.runs(broker, None) {
        let count = needs.within(&run).count() - needs.unfinished_in(&run);
        if count > 0 && gone.bytes < bytes {
            gone.messages += count;
            gone.bytes += u64::from(run.bytes_of(count));
            below = run.span.end();
            segments.insert(run.segment);
        }
    }
    if gone.messages == 0 {
        return false;
    }

    let key = log.key();
    let is_wanted = broker.policies().history(key.name().as_str()).is_some();
    let mut evictions = broker.evictions.lock();
    evictions.below.insert(key.clone(), below);
    evictions.segments.append(&mut segments);
    evictions.has_hit_own |= !key.is_replica();
    // The rest was only kept just in case.
    if is_wanted {
        let untold = evictions.untold.entry(key.name().clone()).or_default();
        untold.messages += gone.messages;
        untold.bytes += gone.bytes;
    }
    true
}

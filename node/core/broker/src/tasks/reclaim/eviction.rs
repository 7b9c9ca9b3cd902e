//! Gives up history before the disk is so full that publishes are refused: the oldest of whoever has most.
//!
//! That is the history of other nodes, and what this one retains just in case. What `keep` or `dedupe` asks for stays at the node
//! that serves it, which rather refuses publishes.

use std::collections::BTreeMap;

use bruit_journal::Run;
use bruit_policy::{ERRORS, EVENTS};
use bruit_wire::{TopicName, human};

use super::{
    ROOM,
    choice::level,
    needs::{Needs, promised_from},
};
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

/// The finished messages of one run that may go.
struct Spare {
    segment: u64,
    /// The number behind the last one.
    end: u64,
    messages: u64,
    bytes: u64,
}

/// Give up about so many `bytes` of the logs' `history`. Return whether there was any.
pub(super) async fn evict(broker: &Broker, history: &[(Log, u64)], whose: Whose, bytes: u64) -> bool {
    let mut users = Vec::new();
    let mut promised = 0;
    for (log, size) in history {
        let served = broker.topic_here(log.key().as_str());
        // They are small, and say what has happened.
        let is_bruits = [EVENTS, ERRORS].contains(&log.key().name().as_str());
        if is_bruits || served.is_some() != (whose == Whose::Served) {
            continue;
        }
        let (below, spare_size) = match served {
            Some(topic) => {
                let below = promised_from(broker, &topic).await;
                (below, spare_runs(broker, log, below).await.iter().map(|run| run.bytes).sum())
            }
            None => (u64::MAX, *size),
        };
        promised += if below < u64::MAX { size.saturating_sub(spare_size) } else { 0 };
        users.push((log, below, spare_size));
    }
    if whose == Whose::Served {
        name_remedy(broker, promised);
    }

    let sizes = Vec::from_iter(users.iter().map(|(.., size)| *size));
    let bytes = bytes.min(sizes.iter().sum::<u64>().saturating_sub(spared_bytes(broker, whose)));
    if bytes == 0 {
        return false;
    }
    let level = level(sizes, bytes);

    let mut has_evicted = false;
    for (log, below, size) in users {
        if size > level {
            let runs = spare_runs(broker, log, below).await;
            has_evicted |= evict_oldest(broker, log, whose, &runs, size - level);
        }
    }
    has_evicted
}

/// Have refusals say that so many bytes are `promised` history, if less of it would make room.
fn name_remedy(broker: &Broker, promised: u64) {
    let shared = broker.shared();
    shared.admission.set_disk_remedy((promised > shared.store.full_size() / 4).then(|| {
        let size = human::bytes(promised);
        format!("the policies keep and dedupe retain {size} here: lower them, or give keep a size (see `bruit usage`)")
    }));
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

/// The finished messages that a log retains `below` a number, oldest first.
async fn spare_runs(broker: &Broker, log: &Log, below: u64) -> Vec<Spare> {
    let needs = Needs::of(broker, log).await;
    let spare = |run: Run| {
        let (first, end) = (run.span.first, run.span.end().min(below));
        let messages =
            needs.within(&run).count_within(first, end) - needs.unfinished.count_within(first, end);
        (messages > 0).then(|| Spare {
            segment: run.segment,
            end,
            messages,
            bytes: run.bytes_of(messages).into(),
        })
    };
    log.runs(broker, None).into_iter().filter(|run| run.span.first < below).filter_map(spare).collect()
}

fn evict_oldest(broker: &Broker, log: &Log, whose: Whose, runs: &[Spare], bytes: u64) -> bool {
    let key = log.key();
    // The rest was only kept just in case.
    let is_wanted = whose == Whose::Others && broker.policies().history(key.name().as_str()).is_some();
    let mut evictions = broker.evictions.lock();
    let mut gone = Evicted::default();
    for run in runs {
        if gone.bytes >= bytes {
            break;
        }
        gone.messages += run.messages;
        gone.bytes += run.bytes;
        evictions.below.insert(key.clone(), run.end);
        evictions.segments.insert(run.segment);
    }
    if gone.messages == 0 {
        return false;
    }

    evictions.has_hit_own |= !key.is_replica();
    if is_wanted {
        let untold = evictions.untold.entry(key.name().clone()).or_default();
        untold.messages += gone.messages;
        untold.bytes += gone.bytes;
    }
    true
}

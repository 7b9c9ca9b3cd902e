//! What all topics and channels of a node share.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64},
    },
};

use bruit_delivery::{key_cache::KeyCache, meter::Meters, queue::bounds::Lowest, read_cache::ReadCache};
use bruit_env::Env;
use bruit_journal::{
    Durability, JournalConfig, Run, Store, admission::Admission, ranges::RangeSet, store::ReadBack,
};
use bruit_policy::{
    Keep, Policies,
    standing::{PolicyTrust, Ruling},
};
use bruit_wire::{TopicKey, TopicName, amqp};
use parking_lot::Mutex;
use tokio::sync::Notify;

use crate::{
    changes::Changes,
    channel_list::ChannelList,
    clock::Clock,
    config::{LatencyConfig, Limits, can_be_copied},
    damage_reports::DamageReports,
    full::Full,
    gaps::Gaps,
    letter_list::LetterList,
    log::{commits::Commits, key_room::KeyRoom, stamps::StampCache},
    quotas::Quotas,
    regrouping::Regrouping,
    timer::Timer,
    worklist::Worklist,
};

#[derive(derive_more::Debug)]
#[debug("Shared {{ node: {node:?}, .. }}")]
pub(crate) struct Shared {
    /// Whether the events topic belongs to the node, so that clients may not publish to it.
    pub(crate) reserves_events: AtomicBool,
    /// 16 bits of the node's id, for message ids.
    pub(super) node: u16,
    pub(super) env: Env,
    pub(super) clock: Clock,
    pub(super) limits: Limits,
    pub(super) journal: JournalConfig,
    pub(super) latency: LatencyConfig,
    pub(super) commits: Commits,
    pub(super) timer: Arc<Timer>,
    pub(super) store: Arc<Store>,
    pub(super) read_cache: ReadCache,
    pub(super) key_cache: KeyCache,
    pub(super) regrouping: Regrouping,
    pub(super) damage_reports: DamageReports,
    /// The highest number of a change that the journal had at the start.
    pub(super) recovered_change: u64,
    pub(super) admission: Arc<Admission>,
    pub(super) changes: Changes,
    /// Channels with messages that have failed for the last time.
    pub(super) failing: Worklist,
    pub(super) letters: LetterList,
    /// Channels with messages that are too old or too many.
    pub(super) over_bounds: Worklist,
    /// The channels with messages that none of their consumers takes.
    pub(super) underserved: Arc<ChannelList>,
    /// The channels that need a share of their `rate` or `concurrency`, and have no keeper.
    pub(super) throttled: Arc<ChannelList>,
    pub(super) full: Full,
    pub(super) quotas: Quotas,
    pub(super) key_room: Arc<KeyRoom>,
    /// The memory of ephemeral topics.
    pub(super) ephemeral: Meters,
    pub(super) gaps: Gaps,
    pub(super) policies: Mutex<Arc<Policies>>,
    /// Told once the policies are known.
    pub(super) have_policies: Notify,
    /// Whether that has happened.
    pub(super) has_policies: AtomicBool,
    /// Whether they may destroy messages. No other lock is taken while this one is held.
    pub(super) standing: Mutex<PolicyTrust>,
    /// What that meant when it was last set.
    pub(super) last_ruling: Mutex<Ruling>,
    /// What the keys of messages are hashed with.
    pub(super) secret: [u8; 16],
    /// Whether deliveries wait until other nodes have told what consumers finished while this one was away.
    pub(super) holds_back: AtomicBool,
    /// Whether the node is about to stop or to leave the mesh.
    pub(super) is_handing_over: AtomicBool,
    /// Whether other nodes may have copies of this one's messages.
    pub(super) has_holders: AtomicBool,
    /// The finished messages that topics keep for channels that this node has yet to hear of.
    pub(super) kept_for_channels: Mutex<Vec<Keep>>,
    /// Whether no drop becomes final, because its policy may turn out to have been relaxed.
    pub(super) doubts_drops: AtomicBool,
    /// The members that may create such channels, and what copies retain for them.
    pub(super) out_of_reach: Mutex<(BTreeSet<u64>, Keep)>,
    /// The owners that retire or have just done so, and whose copies retain messages for such channels in their place.
    pub(super) retirees: Mutex<BTreeSet<u64>>,
    /// When each topic was last seen to be one of the [broadcasts](crate::broadcasts), in ms of node time.
    pub(super) broadcasts: Mutex<BTreeMap<TopicName, u64>>,
    /// The [cancelled](crate::cancelled) messages of each log, which such channels do not get.
    pub(super) cancelled: Mutex<BTreeMap<TopicKey, Cancelled>>,
    /// The stamp of the newest message, for copies in which that lies in the future.
    pub(super) future_stamps: Mutex<BTreeMap<TopicKey, u64>>,
    pub(super) stamp_cache: Mutex<StampCache>,
    /// Whether finished messages have become backlog again since replication last asked.
    pub(super) has_backdated: AtomicBool,
    /// The owners, `None` for this node, whose streams have to begin again: some of their messages are damaged here, or other
    /// topics should be copied than before.
    pub(super) resyncs: Mutex<BTreeSet<Option<u64>>>,
    /// The next number for a topic or channel, unique over the node's life.
    pub(super) numbers: AtomicU64,
}

/// The cancelled messages of one log.
#[derive(Debug, Default)]
pub(crate) struct Cancelled {
    pub(super) numbers: RangeSet,
    /// Those of them that a copy had when it was last pruned.
    pub(super) copied: RangeSet,
}

impl Shared {
    /// By how many ms the clock of a copy's owner was ahead of this node's at least.
    pub(crate) fn lead_of(&self, key: &TopicKey) -> u64 {
        self.future_stamps.lock().get(key).map_or(0, |stamp| stamp.saturating_sub(self.clock.wall()))
    }

    /// The policies that hold now.
    pub(super) fn policies(&self) -> Arc<Policies> {
        Arc::clone(&self.policies.lock())
    }

    /// The lowest stamp that a topic's messages of the last `age` ms can have.
    pub(super) fn stamp_before(&self, topic: &TopicKey, age: u64) -> u64 {
        let time_ms = self.clock.stamp_before(age);
        self.standing.lock().lowest_stamp(topic.owner(), time_ms)
    }

    /// The lowest times of a topic's messages that are not older than `age` ms.
    pub(super) fn lowest_within(&self, topic: &TopicKey, age: u64) -> Lowest {
        let age = self.clock.age_beyond_doubt(age);
        let stamp = self.clock.stamp_before(age);
        let due = self.clock.due_before(age, stamp);
        let standing = self.standing.lock();
        let [stamp, due] = [stamp, due].map(|time_ms| standing.lowest_stamp(topic.owner(), time_ms));
        Lowest { stamp, due }
    }

    /// The limits of `keep` that may delete history now.
    pub(super) fn enforceable(&self, keep: Keep) -> Keep {
        self.standing.lock().on_history(self.clock.now(), keep)
    }

    /// Have this node and the others that have a topic tell each other again what they have of it.
    pub(super) fn request_resync(&self, topic: &TopicKey) {
        self.resyncs.lock().insert(topic.owner());
    }

    /// Report the messages of `runs` that are missing from `records`. Of a copy, only those in a bad block.
    pub(super) async fn report_unread(&self, topic: &TopicKey, runs: &[Run], records: &[ReadBack]) {
        if !topic.is_replica() || runs.first().is_some_and(|run| self.store.has_had_bad_block(run)) {
            for run in runs {
                self.damage_reports.report(topic, run, records).await;
            }
        }
    }

    /// Whether publishes to a topic are synced before `OK`.
    pub(super) fn syncs(&self, topic: &TopicName, policies: &Policies) -> bool {
        let here = || self.journal.durability_of(topic);
        !amqp::is_exclusive(topic.as_str())
            && policies.durability(topic.as_str()).unwrap_or_else(here) == Durability::Fsync
    }

    /// Whether other nodes should keep a topic's messages.
    pub(super) fn replicates(&self, key: &TopicKey, policies: &Policies) -> bool {
        let (config, topic) = (self.commits.outbox.config(), key.name());
        if key.is_replica() {
            return config.copies > 1;
        }
        match policies.copies(topic.as_str(), config.copies) {
            Some(copies) => copies > 1 && config.copies > 1 && can_be_copied(topic),
            None => config.covers(topic),
        }
    }
}

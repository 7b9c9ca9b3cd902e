//! Opens a broker: reads the journal, and starts the tasks.

use std::{
    path::PathBuf,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64},
    },
};

use bruit_delivery::{key_cache::KeyCache, meter::Meters, read_cache::ReadCache};
use bruit_env::{Env, exit::Exiting};
use bruit_journal::{
    JournalConfig, Op, OpenError, RecoveryReport, admission::Admission, numbering::Numbering, upkeep,
};
use bruit_wire::{TopicName, amqp};
use parking_lot::Mutex;
use tokio::sync::{Notify, oneshot};

use crate::{
    changes::Changes,
    clock::Clock,
    config::{LatencyConfig, Limits, ReplicationConfig},
    damage_reports::DamageReports,
    floors::Floors,
    full::Full,
    gaps::Gaps,
    log::{
        commits::{Change, Commits},
        key_room::KeyRoom,
    },
    quotas::Quotas,
    registry::{Broker, Checkpoints},
    regrouping::Regrouping,
    shared::Shared,
    tasks::{
        bounds, checkpoints, committer::Committer, damage, dead_lettering, idle_topics, key_expiry, quotas,
        reclaim, scrub,
    },
    timer::Timer,
    topic::Topic,
    worklist::Worklist,
};

/// What [`Broker::open`] needs.
pub struct Opening {
    /// The outside world.
    pub env: Env,
    /// The journal's directory, locked by the caller.
    pub dir: PathBuf,
    /// 16 bits of the node's id, for message ids.
    pub node: u16,
    /// Bounds on what clients may send and hold.
    pub limits: Limits,
    /// The journal's settings.
    pub journal: JournalConfig,
    /// Which latency quantiles to show, over which window.
    pub latency: LatencyConfig,
    /// How many nodes keep each message.
    pub copies: ReplicationConfig,
    /// Which numbers to leave out in each topic, since other nodes may have copies of messages that this one has lost.
    pub numbering: Numbering,
}

/// Tells when the broker's tasks have ended.
#[derive(Debug)]
pub struct Tasks {
    /// Resolves when the commit loop has ended.
    pub committed: oneshot::Receiver<()>,
    /// Resolve when the background tasks that use the data directory have ended.
    pub helpers: [oneshot::Receiver<()>; 3],
}

impl Broker {
    /// Open the journal and start committing. When `exit` is told, write what is staged and a last checkpoint,
    /// then end the tasks.
    #[bruit_env::compiled_once]
    pub async fn open(
        opening: Opening,
        exit: Exiting,
    ) -> Result<(Arc<Self>, Tasks, RecoveryReport), OpenError> {
        let Opening { env, dir, node, limits, journal, latency, copies, numbering } = opening;
        let clock = Clock::start(Arc::clone(&env.wall));
        let bruit_journal::Opened {
            mut recovered,
            beginnings,
            mut replays,
            replicas: kept,
            report,
            store,
            writer,
            replay_from,
            fallback_from,
        } = bruit_journal::open(&journal, dir, env.clone()).await?;
        let numbering =
            if store.segments_with_bad_blocks().is_empty() { numbering } else { numbering.with_gap() };
        let mut secret = [0; 16];
        env.entropy.fill(&mut secret);
        let commits = Commits::new(recovered.control, copies, &limits);
        // The connections of exclusive queues have ended with the last process.
        for topic in recovered.topics.extract_if(.., |topic| amqp::is_exclusive(&topic.state.name)) {
            let op = Op::TopicDeleted { end: 0 };
            commits.change(Change::new(topic.state.name, String::new(), op, commits.next_change()));
        }
        recovered.topics.iter_mut().for_each(|topic| numbering.apply(topic));
        let shared = Arc::new(Shared {
            node,
            env: env.clone(),
            clock: clock.clone(),
            key_room: KeyRoom::new(limits.max_dedupe_keys),
            limits,
            read_cache: ReadCache::new(journal.cache_bytes),
            key_cache: KeyCache::default(),
            regrouping: Regrouping::new(store.segment_size),
            damage_reports: DamageReports::default(),
            recovered_change: recovered.control,
            journal,
            latency,
            commits,
            timer: Arc::new(Timer::default()),
            store,
            admission: Arc::new(Admission::default()),
            changes: Changes::default(),
            failing: Worklist::default(),
            letters: Default::default(),
            over_bounds: Worklist::default(),
            underserved: Arc::default(),
            throttled: Arc::default(),
            full: Full::default(),
            quotas: Quotas::default(),
            ephemeral: Meters::default(),
            gaps: Gaps::default(),
            policies: Mutex::default(),
            reserves_events: false.into(),
            have_policies: Notify::new(),
            has_policies: false.into(),
            standing: Mutex::default(),
            last_ruling: Mutex::default(),
            secret,
            holds_back: AtomicBool::new(false),
            is_handing_over: AtomicBool::new(false),
            has_holders: AtomicBool::new(false),
            doubts_drops: false.into(),
            broadcasts: Mutex::default(),
            kept_for_channels: Mutex::default(),
            out_of_reach: Mutex::default(),
            retirees: Mutex::default(),
            cancelled: Mutex::default(),
            future_stamps: Mutex::default(),
            stamp_cache: Mutex::default(),
            has_backdated: AtomicBool::new(false),
            resyncs: Mutex::default(),
            numbers: AtomicU64::new(1),
        });
        let floors = Floors::new(recovered.sequence_floor, numbering, clock.wall());
        let checkpoints = Checkpoints { fallback: fallback_from, newest: replay_from };
        let broker = Arc::new(Self::new(Arc::clone(&shared), floors, checkpoints, kept));
        for topic in recovered.topics {
            let Ok(name) = TopicName::new(&topic.state.name) else { continue };
            let replays = replays.remove(name.as_str()).unwrap_or_default();
            broker.topics.insert(Topic::recovered(name.into(), &shared, topic, replays, &beginnings));
        }
        let committed = env.spawn.watched(Committer::new(Arc::clone(&broker), writer, exit.clone()).run());
        env.spawn.spawn(Box::pin(Arc::clone(&shared.timer).run(clock)));
        env.background.spawn(Box::pin(dead_lettering::run(Arc::clone(&broker), exit.clone())));
        env.background.spawn(Box::pin(bounds::run(Arc::clone(&broker), exit.clone())));
        env.background.spawn(Box::pin(scrub::run(Arc::clone(&broker), exit.clone())));
        env.spawn_until(&exit, damage::run(Arc::clone(&broker)));
        env.spawn_until(&exit, quotas::run(Arc::clone(&broker)));
        env.spawn_until(&exit, idle_topics::run(Arc::clone(&broker)));
        env.spawn_until(&exit, key_expiry::run(Arc::clone(&broker)));
        let (store, admission) = (Arc::clone(&shared.store), Arc::clone(&shared.admission));
        let (min_free, changed) = (shared.journal.min_free_bytes, Arc::clone(&shared.commits.changed));
        let upkeep = upkeep::keep(store, admission, min_free, changed, exit.clone());
        let helpers = [
            env.background.watched(upkeep),
            env.background.watched(checkpoints::run(Arc::clone(&broker), exit.clone())),
            env.background.watched(reclaim::run(Arc::clone(&broker), exit)),
        ];
        Ok((broker, Tasks { committed, helpers }, report))
    }
}

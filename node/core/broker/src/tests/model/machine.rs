//! Starts and kills brokers on one simulated disk. The seed decides their settings, and all that would be chance.

use std::{
    future::poll_fn,
    path::Path,
    sync::Arc,
    task::ready,
    time::{Duration, SystemTime},
};

use bruit_env::{
    BoxFut, Entropy, Env, Spawn, WallClock,
    exit::{self, Exit},
    real,
};
use bruit_journal::{JournalConfig, numbering::Numbering};
use bruit_machine::{
    dice::Dice,
    disk::SimDisk,
    tasks::{self, SimSpawn},
    trace::Trace,
};
use bruit_policy::{Policies, Policy};
use parking_lot::Mutex;
use tokio::{
    runtime::Handle,
    time::{Instant, sleep},
};

use super::{
    lists::MAX_ATTEMPTS,
    steps::{KEPT, one_of},
};
use crate::{Broker, LatencyConfig, Limits, Opening, ReplicationConfig, Tasks};

const DIR: &str = "/data";

pub(super) struct Machine {
    pub(super) disk: SimDisk,
    env: Env,
    tasks: tasks::Tasks,
    journal: JournalConfig,
    /// A node in a mesh leaves a gap in its numbers at each start.
    numbering: Numbering,
    running: Option<(Exit, Tasks)>,
}

impl Machine {
    pub(super) fn new(seed: u64) -> Self {
        let dice = &mut Dice::new(seed).fork(1);
        let tasks = tasks::Tasks::default();
        let env = Env {
            entropy: Arc::new(Seeded(Mutex::new(dice.fork(2)))),
            wall: Arc::new(Since(Instant::now())),
            spawn: Arc::new(SimSpawn(tasks.clone())),
            background: Arc::new(Lagging {
                spawn: SimSpawn(tasks.clone()),
                per_mille: one_of(dice, &[0, 100, 500]),
                dice: Mutex::new(dice.fork(4)),
            }),
            ..real::env(Handle::current(), Handle::current())
        };
        let journal = JournalConfig {
            segment_size: one_of(dice, &[8, 16, 32]) * 1024,
            cache_bytes: one_of(dice, &[0, 2_000, 1 << 20]),
            ..JournalConfig::default()
        };
        let numbering = if dice.chance(300) { Numbering::new(0, 0, 0, 0) } else { Numbering::default() };
        let disk = SimDisk::new(dice.fork(3), Trace::off(), Path::new(DIR));
        Self { disk, env, tasks, journal, numbering, running: None }
    }

    pub(super) async fn start(&mut self) -> Arc<Broker> {
        let opening = Opening {
            env: Env { disk: Arc::new(self.disk.mount()), ..self.env.clone() },
            dir: DIR.into(),
            node: 1,
            limits: Limits::default(),
            journal: self.journal.clone(),
            latency: LatencyConfig::default(),
            copies: ReplicationConfig::default(),
            numbering: self.numbering,
        };
        let (exit, exiting) = exit::channel();
        let (broker, tasks, report) = Broker::open(opening, exiting).await.unwrap();
        // A power cut can leave a hole in a write, which looks like damage.
        let may_have_holes = self.disk.wear().unsynced_sectors > 0;
        assert!(report.damaged == 0 || may_have_holes, "a sound disk has {:?}", report.damages);
        self.running = Some((exit, tasks));

        let attempts = &*MAX_ATTEMPTS.to_string();
        let policies =
            [(KEPT, "keep", "7d"), ("*/a", "max-attempts", attempts), ("*/b", "max-attempts", attempts)];
        let policies = policies.map(|(pattern, key, value)| Policy {
            pattern: pattern.into(),
            key: key.into(),
            value: value.into(),
        });
        broker.set_policies(Policies::new(policies.into_iter()));
        broker
    }

    /// Have the broker write what is left, as SIGTERM does.
    pub(super) async fn stop(&mut self) {
        let (exit, tasks) = self.running.take().unwrap();
        drop(exit);
        for task in [tasks.committed].into_iter().chain(tasks.helpers) {
            task.await.unwrap();
        }
    }

    pub(super) fn kill(&mut self, loses_power: bool) {
        self.tasks.end();
        self.running = None;
        if loses_power { self.disk.lose_power() } else { self.disk.crash_process() }
    }
}

impl Drop for Machine {
    /// A killed broker has cycles of references, which would keep the files of all cases in memory.
    fn drop(&mut self) {
        self.disk.replace();
    }
}

/// Do some `work`. Return `None` if the disk has reached the operation at which a crash is to come.
pub(super) async fn unless_frozen<T>(disk: SimDisk, work: impl Future<Output = T>) -> Option<T> {
    let began = Instant::now();
    let frozen = async {
        while !disk.is_frozen() {
            assert!(began.elapsed() < Duration::from_secs(60), "the broker does not answer");
            sleep(Duration::from_millis(500)).await;
        }
    };
    tokio::select! {
        biased;
        () = frozen => None,
        done = work => (!disk.is_frozen()).then_some(done),
    }
}

/// Starts tasks that are sometimes late when they are woken, as on a thread of their own. A checkpoint then contains steps that
/// are replayed too, and the cleaner acts on what has changed since it looked.
#[derive(Debug)]
struct Lagging {
    spawn: SimSpawn,
    per_mille: u64,
    dice: Mutex<Dice>,
}

impl Spawn for Lagging {
    fn spawn(&self, mut task: BoxFut<'static, ()>) {
        let (mut dice, per_mille) = (Dice::new(self.dice.lock().roll()), self.per_mille);
        let mut lag = None;
        self.spawn.spawn(Box::pin(poll_fn(move |cx| {
            if lag.is_none() && dice.chance(per_mille) {
                lag = Some(Box::pin(sleep(dice.millis(1, 20))));
            }
            if let Some(lag) = &mut lag {
                ready!(lag.as_mut().poll(cx));
            }
            lag = None;
            task.as_mut().poll(cx)
        })));
    }
}

struct Seeded(Mutex<Dice>);

impl Entropy for Seeded {
    fn fill(&self, bytes: &mut [u8]) {
        self.0.lock().fill(bytes);
    }
}

/// A wall clock that follows simulated time.
struct Since(Instant);

impl WallClock for Since {
    fn now(&self) -> SystemTime {
        SystemTime::UNIX_EPOCH + Duration::from_secs(1_800_000_000) + self.0.elapsed()
    }
}

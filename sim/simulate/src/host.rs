//! Simulated hosts, and the world that they share.

use std::{
    cell::RefCell,
    future::poll_fn,
    io,
    net::SocketAddr,
    path::Path,
    pin::Pin,
    sync::{
        Arc, OnceLock,
        atomic::{AtomicU64, Ordering},
    },
    task::Poll,
    time::{Duration, SystemTime, UNIX_EPOCH},
};

use bruit_chaos::{Drive, Host, Image, Software};
use bruit_env::{ALIGNMENT, BoxFut, Entropy, Env, Spawn, WallClock};
use bruit_machine::{
    crypto,
    dice::Dice,
    disk::{Failing, Faults, Pace, SimDisk},
    tasks::{SimSpawn, Tasks},
    trace::Trace,
};
use bruit_node::Config;
use bruit_plans::fault::{Access, Detail, Rate};
use parking_lot::Mutex;
use tokio::time::Instant;

use crate::network::{LOOPBACK, Network};

pub(crate) const DATA: &str = "/data";
/// A clone has the ports of its original, plus this.
const CLONE_PORTS: u16 = 10_000;
/// Every run begins on 1 January 2026.
const EPOCH: Duration = Duration::from_secs(1_767_225_600);
/// Tasks that are polled this often while no time passes will never let it pass.
const POLLS_MAX: u64 = 1_000_000;

thread_local! {
    /// The owner of the task that was polled last, and when its plan began.
    static RUNNING: RefCell<Option<(Arc<str>, Option<Instant>)>> = const { RefCell::new(None) };
}

#[derive(Debug)]
pub(crate) struct World {
    network: Network,
    began: Instant,
    /// When the mesh was ready, and the plan began.
    plan_began: OnceLock<Instant>,
    polls: AtomicU64,
    /// When `polls` last reached a multiple of its limit.
    checked: Mutex<Option<Instant>>,
    /// Who kept the clock from advancing. No task runs after that.
    pub(crate) spinning: OnceLock<Arc<str>>,
}

impl World {
    pub(crate) fn new() -> Arc<Self> {
        let (network, plan_began, polls, checked, spinning) = Default::default();
        Arc::new(Self { network, began: Instant::now(), plan_began, polls, checked, spinning })
    }

    pub(crate) fn begin_plan(&self) {
        self.plan_began.get_or_init(Instant::now);
    }

    /// Run a task of `owner`, unless tasks are found to keep each other busy without end.
    pub(crate) fn watch<F: Future + Unpin>(
        self: &Arc<Self>,
        owner: Arc<str>,
        mut task: F,
    ) -> impl Future<Output = F::Output> + use<F> {
        let world = Arc::clone(self);
        poll_fn(move |cx| {
            if world.polls.fetch_add(1, Ordering::Relaxed).is_multiple_of(POLLS_MAX)
                && world.checked.lock().replace(Instant::now()) == Some(Instant::now())
            {
                world.spinning.get_or_init(|| Arc::clone(&owner));
            }
            if world.spinning.get().is_some() {
                return Poll::Pending;
            }
            RUNNING.set(Some((Arc::clone(&owner), world.plan_began.get().copied())));
            Pin::new(&mut task).poll(cx)
        })
    }
}

/// The time in the plan, and whose task is running. All nodes log to one place, and none of them knows this.
pub fn whereabouts() -> String {
    RUNNING.with_borrow(|running| {
        let Some((owner, plan_began)) = running else { return String::new() };
        let ms = plan_began.map_or(0, |began| began.elapsed().as_millis());
        format!("{}:{:02}.{:03} {owner}", ms / 60_000, ms / 1000 % 60, ms % 1000)
    })
}

impl WallClock for World {
    fn now(&self) -> SystemTime {
        UNIX_EPOCH + EPOCH + self.began.elapsed()
    }
}

pub(crate) struct SimHost {
    world: Arc<World>,
    name: Arc<str>,
    dice: Dice,
    pub(crate) disk: SimDisk,
    capacity: Option<u64>,
    tasks: Tasks,
}

impl SimHost {
    pub(crate) fn new(world: &Arc<World>, name: &str, dice: Dice, capacity: Option<u64>) -> Self {
        let disk = SimDisk::new(dice.fork(0), Trace::off(), Path::new(DATA));
        // The plan alone says how long the disk takes.
        disk.set_faults(|faults| (faults.capacity, faults.pace.per_mille) = (capacity, 0));
        Self { world: Arc::clone(world), name: name.into(), dice, disk, capacity, tasks: Tasks::default() }
    }

    /// The environment of a new process.
    pub(crate) fn env(&mut self) -> Env {
        let process = Arc::new(Process {
            world: Arc::clone(&self.world),
            name: Arc::clone(&self.name),
            dice: Mutex::new(Dice::new(self.dice.roll())),
            spawn: SimSpawn(self.tasks.clone()),
        });
        Env {
            net: Arc::new(self.world.network.clone()),
            disk: Arc::new(self.disk.mount()),
            crypto: crypto::provider(Dice::new(self.dice.roll())),
            wall: self.world.clone(),
            entropy: process.clone(),
            spawn: process.clone(),
            background: process,
            requests: None,
            gossip: None,
            queries: None,
            client_threads: None,
        }
    }
}

impl Host for SimHost {
    fn start(&mut self, software: Software) -> io::Result<()> {
        let env = self.env();
        env.spawn.spawn(software(env.clone()));
        Ok(())
    }

    fn halt(&mut self, loses_power: bool) -> BoxFut<'_, ()> {
        if loses_power {
            self.disk.lose_power()
        } else {
            self.disk.crash_process()
        }
        self.tasks.end();
        // Tasks may start others while they are dropped.
        self.tasks.end();
        Box::pin(async {})
    }

    fn drive(&self) -> Box<dyn Drive> {
        Box::new(Directory { disk: self.disk.clone(), capacity: self.capacity })
    }

    fn another(&self, config: &mut Config) -> io::Result<Box<dyn Host>> {
        let mesh = &mut config.mesh;
        let addresses = [&mut config.tcp_address, &mut mesh.mesh_address];
        for address in addresses.into_iter().chain(&mut config.http_address).chain(&mut mesh.gossip_address) {
            address.set_port(address.port() + CLONE_PORTS);
        }
        let name = format!("the clone of {}", self.name);
        Ok(Box::new(Self::new(&self.world, &name, self.dice.fork(1), None)))
    }
}

/// The data directory on a disk.
struct Directory {
    disk: SimDisk,
    /// Its size without a fault.
    capacity: Option<u64>,
}

impl Drive for Directory {
    fn names(&self) -> io::Result<Vec<String>> {
        let files = self.disk.files();
        let names = files.iter().filter_map(|(path, _)| path.strip_prefix(DATA).ok()?.to_str());
        Ok(names.map(str::to_owned).collect())
    }

    fn read(&self, name: &str) -> io::Result<Vec<u8>> {
        self.disk.content(&Path::new(DATA).join(name)).ok_or_else(|| io::ErrorKind::NotFound.into())
    }

    fn flip(&self, name: &str, offset: usize, bit: u8) -> io::Result<()> {
        let exists = self.disk.flip_at(&Path::new(DATA).join(name), offset, bit);
        if exists { Ok(()) } else { Err(io::ErrorKind::NotFound.into()) }
    }

    fn make_unreadable(&self, name: &str, offset: usize) -> io::Result<()> {
        let exists = self.disk.set_bad_block(&Path::new(DATA).join(name), offset, true);
        if exists { Ok(()) } else { Err(io::ErrorKind::NotFound.into()) }
    }

    fn replace(&self, image: &Image) -> io::Result<()> {
        self.disk.replace();
        for (name, content) in image {
            self.disk.put(&Path::new(DATA).join(name), content);
        }
        Ok(())
    }

    fn arm(&self, detail: &Detail, by: Duration) {
        match *detail {
            Detail::Operation(operation) => self.disk.freeze_after(operation),
            Detail::Bits(bits) => (0..bits).for_each(|_| drop(self.disk.flip())),
            Detail::Failing(access, rate) => self.disk.set_faults(|faults| {
                *failing(faults, access) = match rate {
                    Rate::Once => Failing::Once,
                    Rate::Always => Failing::Always,
                    Rate::PerMille(times) => Failing::PerMille(times),
                };
            }),
            Detail::Room(room) => {
                let capacity = self.disk.used_bytes() + room;
                self.disk.set_faults(|faults| faults.capacity = Some(capacity));
            }
            Detail::Transfers(longest) => {
                let [transfer_millis, sync_millis] = [longest, by].map(|time| time.as_millis() as u64);
                self.disk.set_faults(|faults| {
                    faults.pace = Pace { per_mille: 1000, transfer_millis, sync_millis }
                });
            }
            Detail::Plain | Detail::Recoveries(_) | Detail::QuicOnly | Detail::Datagrams { .. } => {}
        }
    }

    fn has_struck(&self, detail: &Detail) -> bool {
        let Detail::Failing(access, _) = *detail else { return self.disk.is_frozen() };
        *failing(&mut self.disk.faults(), access) != Failing::Once
    }

    fn disarm(&self, detail: &Detail) {
        self.disk.set_faults(|faults| match *detail {
            Detail::Failing(access, _) => *failing(faults, access) = Failing::Never,
            Detail::Room(_) => faults.capacity = self.capacity,
            Detail::Transfers(_) => faults.pace.per_mille = 0,
            _ => {}
        });
    }
}

const fn failing(faults: &mut Faults, access: Access) -> &mut Failing {
    match access {
        Access::Sync => &mut faults.sync,
        Access::Write => &mut faults.write,
        Access::Read => &mut faults.read,
    }
}

#[derive(Debug)]
struct Process {
    world: Arc<World>,
    name: Arc<str>,
    dice: Mutex<Dice>,
    spawn: SimSpawn,
}

impl Entropy for Process {
    fn fill(&self, bytes: &mut [u8]) {
        self.dice.lock().fill(bytes);
    }
}

impl Spawn for Process {
    fn spawn(&self, task: BoxFut<'static, ()>) {
        self.spawn.spawn(Box::pin(self.world.watch(Arc::clone(&self.name), task)));
    }
}

/// Give the node at `position` its addresses. Each byte that it stores stands for `scale`, so its sizes shrink to match.
pub(crate) fn place(mut config: Config, position: u16, scale: u64) -> Config {
    let [tcp, http, gossip, quic] =
        [0, 1, 2, 3].map(|port| SocketAddr::new(LOOPBACK, 10_000 + 4 * position + port));
    (config.tcp_address, config.http_address) = (tcp, Some(http));
    (config.mesh.gossip_address, config.mesh.mesh_address) = (Some(gossip), quic);
    (config.data_path, config.broadcast_addresses) = (DATA.into(), vec![LOOPBACK.to_string()]);
    let journal = &mut config.journal;
    // Every segment lies in memory, twice.
    journal.segment_size =
        (journal.segment_size / scale).clamp(64 << 10, 1 << 20).next_multiple_of(ALIGNMENT as u64);
    journal.min_free_bytes = journal.min_free_bytes.div_ceil(scale);
    journal.cache_bytes /= scale as usize;
    config
}

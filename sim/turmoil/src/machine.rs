//! The environment that the simulation gives to a node: turmoil's network, a simulated disk, a clock that can
//! jump, and randomness from the seed.

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicI64, Ordering},
    },
    time::{Duration, SystemTime, UNIX_EPOCH},
};

use bruit_env::{Entropy, Env, WallClock};
use bruit_machine::{
    crypto,
    dice::Dice,
    disk::SimDisk,
    tasks::{SimSpawn, Tasks},
    trace::SimClock,
};
use parking_lot::Mutex;

use crate::{ether::Ether, net::SimNet};

/// Return the time at which every simulation begins: 2026-01-01T00:00:00Z.
#[must_use]
pub fn epoch() -> SystemTime {
    UNIX_EPOCH + Duration::from_secs(1_767_225_600)
}

/// Port on which a simulated node serves clients.
pub const TCP_PORT: u16 = 4150;

/// Port on which a simulated node serves HTTP.
pub const HTTP_PORT: u16 = 4151;

/// Port on which a simulated node takes sealed datagrams.
pub const GOSSIP_PORT: u16 = 4160;

/// Port on which a simulated node takes QUIC connections.
pub const MESH_PORT: u16 = 4161;

/// What outlives a node's processes: its disk, and the wall clock with its jumps. Cheap to clone.
#[derive(Debug, Clone)]
pub struct Machine {
    dice: Dice,
    disk: SimDisk,
    wall: SimWall,
    host: Arc<str>,
    ether: Ether,
    tasks: Tasks,
    has_a_common_name: bool,
    /// Whether somebody else steps the simulation and adds its hosts, so that only turmoil knows the time and the names.
    is_guest: bool,
}

impl Machine {
    /// Return the machine that turmoil calls `host`, with `disk` and a place in `ether`. Its processes draw their
    /// randomness from `dice`.
    #[must_use]
    pub fn new(host: &str, dice: Dice, disk: SimDisk, ether: Ether) -> Self {
        let wall = SimWall { clock: ether.trace().clock().clone(), jumped_millis: Arc::default() };
        Self {
            dice,
            disk,
            wall,
            host: host.into(),
            ether,
            tasks: Tasks::default(),
            has_a_common_name: false,
            is_guest: false,
        }
    }

    /// Return the same machine, but make its node draw an id with the tag that all such machines share.
    #[must_use]
    pub fn with_a_common_name(self) -> Self {
        Self { has_a_common_name: true, ..self }
    }

    /// Return the same machine, for a user's simulation.
    pub(crate) fn into_guest(self) -> Self {
        Self { is_guest: true, ..self }
    }

    /// Return the environment of the machine's `incarnation`-th process.
    #[must_use]
    pub fn env(&self, incarnation: u32) -> Env {
        let dice = self.dice.fork(u64::from(incarnation));
        let spawn = Arc::new(SimSpawn(self.tasks.clone()));
        Env {
            requests: None,
            gossip: None,
            queries: None,
            client_threads: None,
            net: Arc::new(SimNet::new(self.host.clone(), dice.fork(1), self.ether.clone(), self.is_guest)),
            disk: Arc::new(self.disk.mount()),
            entropy: Arc::new(SimEntropy {
                dice: Mutex::new(dice.fork(2)),
                draws_a_common_name: AtomicBool::new(self.has_a_common_name),
            }),
            crypto: crypto::provider(dice.fork(3)),
            wall: if self.is_guest { Arc::new(TurmoilWall) } else { Arc::new(self.wall.clone()) },
            spawn: spawn.clone(),
            background: spawn,
        }
    }

    /// End all tasks of the current process, oldest first. Call this on the process's host, so that its sockets
    /// are closed.
    ///
    /// turmoil would end them too, but in an order that depends on how many tasks this program has started before,
    /// so two runs of one seed would differ.
    pub fn end_tasks(&self) {
        self.tasks.end();
    }

    /// Return the machine's disk.
    #[must_use]
    pub fn disk(&self) -> &SimDisk {
        &self.disk
    }

    /// Return the network that the machine is in.
    #[must_use]
    pub fn ether(&self) -> &Ether {
        &self.ether
    }

    /// Return turmoil's name for the machine.
    #[must_use]
    pub fn host(&self) -> &str {
        &self.host
    }

    /// Move the wall clock by `millis`, back if negative. Monotonic time is unaffected.
    pub fn jump_clock(&self, millis: i64) {
        self.wall.jumped_millis.fetch_add(millis, Ordering::Relaxed);
        self.ether.trace().event(format_args!("clock jumps by {millis} ms"));
    }
}

#[derive(Debug, Clone)]
struct SimWall {
    clock: SimClock,
    jumped_millis: Arc<AtomicI64>,
}

impl WallClock for SimWall {
    fn now(&self) -> SystemTime {
        let jumped = self.jumped_millis.load(Ordering::Relaxed);
        let distance = Duration::from_millis(jumped.unsigned_abs());
        let true_time = epoch() + self.clock.now();
        if jumped < 0 { true_time - distance } else { true_time + distance }
    }
}

/// The time since the epoch of turmoil's builder.
struct TurmoilWall;

impl WallClock for TurmoilWall {
    fn now(&self) -> SystemTime {
        // There is no time while a simulation is torn down.
        UNIX_EPOCH + turmoil::since_epoch().unwrap_or_default()
    }
}

struct SimEntropy {
    dice: Mutex<Dice>,
    /// Whether the next draw gets the common tag. A process without a node id draws that first.
    draws_a_common_name: AtomicBool,
}

impl Entropy for SimEntropy {
    fn fill(&self, bytes: &mut [u8]) {
        self.dice.lock().fill(bytes);
        if self.draws_a_common_name.swap(false, Ordering::Relaxed) && bytes.len() == NODE_ID_LEN {
            // The tag is the low 16 bits. Setting both ends works in either byte order.
            bytes[..2].fill(0x77);
            bytes[NODE_ID_LEN - 2..].fill(0x77);
        }
    }
}

const NODE_ID_LEN: usize = 8;

#[cfg(test)]
mod tests {
    use std::{net::SocketAddr, path::Path};

    use bruit_machine::trace::Trace;
    use tokio::io::{AsyncReadExt, AsyncWriteExt};

    use super::*;

    fn machine(seed: u64) -> Machine {
        let trace = Trace::new(SimClock::default(), false);
        let disk = SimDisk::new(Dice::new(seed), trace.clone(), Path::new("/data"));
        Machine::new("node", Dice::new(seed), disk, Ether::new(trace))
    }

    #[test]
    fn each_process_draws_its_own_chance_and_the_same_in_each_run() {
        let draw = |seed, incarnation| {
            let mut bytes = [0; 16];
            machine(seed).env(incarnation).entropy.fill(&mut bytes);
            bytes
        };
        assert_eq!(draw(1, 1), draw(1, 1));
        assert_ne!(draw(1, 1), draw(1, 2));
        assert_ne!(draw(1, 1), draw(2, 1));
    }

    #[test]
    fn the_wall_clock_follows_simulated_time_and_jumps() {
        let machine = machine(1);
        let wall = machine.env(1).wall;
        machine.ether.trace().clock().set(Duration::from_secs(5));
        assert_eq!(wall.now(), epoch() + Duration::from_secs(5));
        machine.jump_clock(-7_000);
        assert_eq!(wall.now(), epoch() - Duration::from_secs(2));
    }

    #[test]
    fn nothing_keeps_a_process_after_the_end_of_its_simulation() {
        let machine = machine(1);
        let body = Arc::new(());
        let held = Arc::downgrade(&body);
        let mut sim = turmoil::Builder::new().epoch(epoch()).rng_seed(1).build();
        sim.client("node", async move {
            let env = machine.env(1);
            env.spawn.clone().spawn(Box::pin(async move {
                std::future::pending::<()>().await;
                drop((env, body));
            }));
            tokio::time::sleep(Duration::from_millis(5)).await;
            Ok(())
        });
        sim.run().unwrap();
        assert!(held.upgrade().is_some());
        drop(sim);
        assert!(held.upgrade().is_none());
    }

    #[test]
    fn bytes_arrive_whole_and_in_order_through_short_reads_and_writes() {
        let machine = machine(1);
        let trace = machine.ether.trace().clone();
        let mut sim = turmoil::Builder::new().epoch(epoch()).rng_seed(1).build();
        sim.host("node", move || {
            let env = machine.env(1);
            async move {
                let mut listener = env.net.listen(SocketAddr::from(([0, 0, 0, 0], TCP_PORT))).await?;
                let (mut conn, _) = listener.accept().await?;
                let mut bytes = vec![0; 100_000];
                conn.reader.read_exact(&mut bytes).await?;
                conn.writer.write_all(&bytes).await?;
                Ok(())
            }
        });
        sim.client("client", async {
            let mut stream = turmoil::net::TcpStream::connect(("node", TCP_PORT)).await?;
            let mut sent = vec![0; 100_000];
            Dice::new(3).fill(&mut sent);
            stream.write_all(&sent).await?;
            let mut received = Vec::new();
            stream.read_to_end(&mut received).await?;
            assert_eq!(received, sent);
            Ok(())
        });
        sim.run().unwrap();
        assert!(trace.len() > 3, "no read or write was short");
    }
}

//! One fault from beginning to end: it waits for its turn, is put on the board, and is recorded when it is over.

use std::{fmt::Display, time::Duration};

use anyhow::Result;
use bruit_env::exit::Exiting;
use bruit_plans::fault::{Detail, Fault, Kind, Target};
use bruit_wire::human::counted;
use rand::{SeedableRng, rngs::StdRng};
use tokio::{
    select,
    sync::MutexGuard,
    time::{Instant, timeout, timeout_at},
};

use super::Nemesis;
use crate::{board::Cut, host::Node, program::Program, report::clock};

/// Every fault stays on the board for this long, so that those whom it hits see it.
const MOMENT: Duration = Duration::from_millis(2);
/// A client that connects for each request uses its node for this long after each. Nobody sees it try a closed port.
const BETWEEN_REQUESTS: Duration = Duration::from_secs(1);

/// What all faults of a run have to know.
pub(super) struct Stage<'a> {
    pub(super) program: Option<&'a Program>,
    pub(super) cut_short: &'a Exiting,
    pub(super) tell: fn(&str),
    pub(super) began: Instant,
    /// When the plan ends.
    pub(super) end: Instant,
}

/// A fault whose time has come.
pub(super) struct Strike<'a> {
    pub(super) stage: &'a Stage<'a>,
    /// Its index in the schedule.
    pub(super) position: usize,
    pub(super) fault: Fault,
}

/// The nodes that a fault is going to stop. No other fault stops or starts them while it has them.
pub(super) type Held<'a> = Vec<MutexGuard<'a, Node>>;

/// Why a fault does not happen.
pub(super) type Skipped = String;

impl Stage<'_> {
    /// Wait for `work`, unless the plan ends first.
    pub(super) async fn within_plan<T>(&self, work: impl Future<Output = T>) -> Option<T> {
        select! {
            biased;
            () = self.cut_short.told() => None,
            done = timeout_at(self.end, work) => done.ok(),
        }
    }
}

impl Strike<'_> {
    /// Make the fault begin now, because it has had to wait.
    pub(super) fn postpone(&mut self, now_ms: u64) -> Result<(), Skipped> {
        let (at, length) = (Duration::from_millis(now_ms), self.stage.end - self.stage.began);
        if at >= length {
            return Err("the plan has ended".to_owned());
        }
        self.fault.at = self.fault.at.max(at);
        self.fault.lasts = self.fault.lasts.min(length - self.fault.at);
        Ok(())
    }
}

impl Nemesis {
    /// Carry out a fault at its time, or say why not.
    pub(super) async fn carry_out(&self, mut strike: Strike<'_>) -> Result<()> {
        let stage = strike.stage;
        if timeout_at(stage.began + strike.fault.at, stage.cut_short.told()).await.is_ok() {
            return Ok(());
        }
        let held = match self.await_turn(&mut strike).await {
            Ok(held) => held,
            Err(why) => {
                self.mention(stage, format_args!("{} is skipped: {why}", strike.fault));
                return Ok(());
            }
        };

        if strike.fault.detail != Detail::Plain && !self.board.plan.is_simulated() {
            let note =
                format!("{}: only a simulation carries out `with`, so that was left out", strike.fault);
            self.notes.lock().push(note);
            strike.fault.detail = Detail::Plain;
        }
        self.await_operation(&mut strike).await;

        let harm = strike.fault.kind.harms_disk().then(|| self.safety.harm(strike.fault.kind));
        self.post(&strike);
        self.inflict(&strike, held).await?;
        self.lift(&strike);
        drop(harm);

        let now = self.board.clock();
        self.board.ledger.lock().faults.insert(strike.position, (strike.fault, now));
        Ok(())
    }

    /// Wait until the fault can strike.
    async fn await_turn(&self, strike: &mut Strike<'_>) -> Result<Held<'_>, Skipped> {
        self.aim_in_jobs(strike).await?;
        let held = if strike.fault.when_safe {
            let held = self.await_safety(strike).await?;
            strike.postpone(self.board.clock())?;
            held
        } else if let Some(held) = self.try_hold(&strike.fault) {
            held
        } else {
            let held = strike.stage.within_plan(self.hold(&strike.fault)).await;
            let held = held.ok_or("another fault has kept the node down until the plan ended")?;
            strike.postpone(self.board.clock())?;
            held
        };
        self.check(&strike.fault)?;
        self.aim_stop(strike).await?;
        Ok(held)
    }

    /// The nodes that a fault stops at its beginning, in ascending order, so that two faults never wait for each other.
    fn stopped_by(&self, fault: &Fault) -> Vec<usize> {
        let mut nodes = self.present(fault);
        match fault.kind {
            Kind::Restart => nodes.truncate(1),
            kind if kind == Kind::Drain || !kind.stops() => nodes.clear(),
            _ => {}
        }
        nodes
    }

    /// The nodes of a fault, without those that have yet to be added.
    pub(super) fn present(&self, fault: &Fault) -> Vec<usize> {
        let now = self.board.now.lock();
        fault.nodes().iter().copied().filter(|node| !now.absent.contains(node)).collect()
    }

    pub(super) fn try_hold(&self, fault: &Fault) -> Option<Held<'_>> {
        self.stopped_by(fault).into_iter().map(|node| self.nodes[node].try_lock().ok()).collect()
    }

    async fn hold(&self, fault: &Fault) -> Held<'_> {
        let mut held = Vec::new();
        for node in self.stopped_by(fault) {
            held.push(self.nodes[node].lock().await);
        }
        held
    }

    /// Whether a fault has what it needs.
    fn check(&self, fault: &Fault) -> Result<(), Skipped> {
        let needs_node =
            fault.kind.stops() || matches!(fault.kind, Kind::Backup | Kind::Clone | Kind::Damage);
        if needs_node && !fault.nodes().is_empty() && self.present(fault).is_empty() {
            return Err(format!("{} has not been added yet", fault.name));
        }
        match fault.kind {
            Kind::Drain => self.check_drain(fault),
            Kind::Replace if fault.excuses_stranded => self.check_other_disk(fault),
            Kind::Backup | Kind::Restore | Kind::Clone | Kind::Damage => self.check_disks(fault),
            kind if kind.is_of_queues() => self.node_to_ask(fault).map(drop),
            _ => Ok(()),
        }
    }

    /// Put a fault on the board, and tell of it.
    fn post(&self, Strike { stage, position, fault }: &Strike<'_>) {
        let [at, end] = [fault.at, fault.at + fault.lasts].map(|time| time.as_millis() as u64);
        self.board.ledger.lock().faults.insert(*position, (fault.clone(), end));
        self.board.ledger.lock().note(at, fault.to_string());
        let awaited = self.arm_disconnect(fault);
        // Every run of `jobs` has the same faults, so their advice would say nothing about this program.
        let advice = match self.board.plan.aims_at_jobs() {
            true => String::new(),
            false => format!("\n      {}", fault.advice()),
        };
        let met = self.board.change(|now| {
            now.faults.insert(*position, fault.clone());
            let mut hit = 0;
            for client in now.clients.values_mut().filter(|client| client.is_hit_by(fault)) {
                if fault.kind == Kind::Disconnect {
                    client.cut = Some(if hit % 2 == 0 { Cut::AtFin } else { Cut::AtDelivery });
                }
                hit += 1;
            }
            if let Some(request) = awaited.filter(|_| hit == 0) {
                return format!(": at {request}{advice}");
            }
            let is_used = |node| now.connected_at.get(node).is_some_and(|at| at.elapsed() < BETWEEN_REQUESTS);
            let whom = match (hit, &fault.target) {
                (_, Target::Program | Target::Buffer(_)) => String::new(),
                (0, _) if fault.nodes().iter().any(is_used) => ": between two requests".to_owned(),
                (0, _) => return ": met nobody".to_owned(),
                _ => format!(": {}", counted(hit, "connection")),
            };
            now.met.insert(*position);
            whom + &advice
        });
        (stage.tell)(&format!("{}  {fault}{met}", clock(at)));
    }

    async fn inflict(&self, strike: &Strike<'_>, held: Held<'_>) -> Result<()> {
        let fault = &strike.fault;
        if let Some(program) = strike.stage.program.filter(|_| fault.target == Target::Program) {
            return self.replace(program, strike).await;
        }
        match (fault.kind, &fault.target) {
            (_, Target::Queue(_)) => self.operate(strike).await,
            (kind, Target::Buffer(producer)) if kind.stops() => {
                self.interrupt_buffer(producer, strike).await?
            }
            (_, Target::Buffer(producer)) if fault.hits_disk_of_buffer() => {
                self.harm_buffer(producer, strike).await?
            }
            (Kind::Restart, Target::Nodes(_)) => self.restart_in_turn(strike, held).await?,
            (Kind::Destroy | Kind::Replace, Target::Nodes(_)) => self.replace_hosts(strike, held).await?,
            (Kind::Drain, _) => self.drain(strike).await?,
            (Kind::Add, _) => self.join(strike).await?,
            (Kind::Backup, _) => self.back_up(fault)?,
            (Kind::Clone, _) => self.run_clones(strike).await?,
            (Kind::Damage, _) if fault.detail != Detail::Plain => self.flip_bits(strike).await?,
            (Kind::FailDisk | Kind::FillDisk | Kind::SlowDisk, _) if fault.detail != Detail::Plain => {
                self.impair_disks(strike).await;
            }
            (Kind::Damage, _) => self.damage(strike).await?,
            (kind, Target::Nodes(_)) if kind.stops() => {
                let crashes =
                    if let Detail::Recoveries(operations) = &fault.detail { &operations[..] } else { &[] };
                self.outage(held, kind, self.endure(strike), crashes).await?;
            }
            _ => self.endure(strike).await,
        }
        Ok(())
    }

    /// Wait for as long as a fault lasts, and take it off the board.
    pub(super) async fn endure(&self, strike: &Strike<'_>) {
        let _ = timeout(strike.fault.lasts.max(MOMENT), strike.stage.cut_short.told()).await;
        self.lift(strike);
    }

    fn lift(&self, strike: &Strike<'_>) {
        if self.board.now.lock().faults.contains_key(&strike.position) {
            self.board.change(|now| now.faults.remove(&strike.position));
        }
    }

    /// Record an event, and tell of it.
    pub(super) fn mention(&self, stage: &Stage<'_>, text: impl Display) {
        let now = self.board.clock();
        self.board.ledger.lock().note(now, text.to_string());
        (stage.tell)(&format!("{}  {text}", clock(now)));
    }

    /// The choices of one fault. They stay the same when other faults are left out.
    pub(super) fn dice(&self, fault: &Fault) -> StdRng {
        StdRng::seed_from_u64(self.seed.rotate_left(32) ^ fault.at.as_millis() as u64)
    }

    pub(super) fn name_of(&self, node: usize) -> &str {
        &self.board.plan.nodes[node].0
    }
}

//! The nemesis: carries out a plan against a node from outside, between the ticks of the simulation. It is also
//! the supervisor that starts the node again.

use std::{
    collections::{BTreeSet, VecDeque},
    path::PathBuf,
    time::Duration,
};

use bruit_machine::{
    dice::Dice,
    disk::{Failing, Faults, Flip, Pace},
};
use bruit_plans::fault::{Access, Detail, Fault, Kind, Rate};
use bruit_turmoil::world::Host;

use crate::{
    gate::Gate,
    history::{Down, Event},
    nodes::Node,
    record::{self, Hit},
};

/// The nemesis of one node.
#[derive(Debug)]
pub struct Nemesis {
    node: Node,
    dice: Dice,
    plan: VecDeque<(Duration, Step)>,
    ends_at: Duration,
    healed: Gate,
    state: NodeStatus,
    /// How the process is to end when its disk freezes, and for how long.
    at_freeze: Option<(Kind, Duration)>,
    /// How the process is to end in each of the next recoveries, with the disk operation at which it freezes.
    in_recovery: VecDeque<(Kind, Duration, u64)>,
    /// Bits to flip as soon as no process is running.
    flips: u64,
    /// Whether to empty the disk as soon as no process is running.
    burns: bool,
    /// Checkpoints with a flipped bit.
    damaged: BTreeSet<PathBuf>,
    /// Whether the faults are over.
    letting_go: bool,
}

#[derive(Debug)]
enum Step {
    Begin(Fault),
    /// A fault of the disk is over.
    Lift(Fault),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum NodeStatus {
    Up,
    /// The process was told to end. The next one does not start before this time.
    Ending(Duration),
    /// No process runs until this time.
    Down(Duration),
}

/// How much longer than planned an orderly stop may take before the node is killed.
const STOP_TIMEOUT: Duration = Duration::from_secs(20);

/// How long a node is down while bits of its files flip.
const FLIP_TIME: Duration = Duration::from_millis(50);

/// Of a thousand operations of a slow disk, how many take time.
const SLOW_PER_MILLE: u64 = 900;

/// How long after the last fault the node may take to serve again.
const UP_AGAIN_WITHIN: Duration = Duration::from_secs(30);

impl Nemesis {
    /// Return a nemesis that carries out `faults`, and ends all of them at `ends_at`.
    pub fn new<'a>(
        node: Node,
        dice: Dice,
        faults: impl Iterator<Item = &'a Fault>,
        ends_at: Duration,
    ) -> Self {
        let mut plan = Vec::new();
        for fault in faults {
            plan.push((fault.at, Step::Begin(fault.clone())));
            let is_of_disk = matches!(fault.kind, Kind::FailDisk | Kind::FillDisk | Kind::SlowDisk);
            // A single failure waits for its operation.
            let is_single = matches!(fault.detail, Detail::Failing(_, Rate::Once));
            if is_of_disk && !is_single && fault.end() < ends_at {
                plan.push((fault.end(), Step::Lift(fault.clone())));
            }
        }
        plan.sort_by_key(|(at, _)| *at);

        Self {
            node,
            dice,
            plan: plan.into(),
            ends_at,
            healed: Gate::default(),
            state: NodeStatus::Up,
            at_freeze: None,
            in_recovery: VecDeque::new(),
            flips: 0,
            burns: false,
            damaged: BTreeSet::new(),
            letting_go: false,
        }
    }

    /// End what runs on the host before the simulation has begun. The first process starts at `until`.
    pub fn hold_back(&mut self, sim: &mut turmoil::Sim<'_>, until: Duration) {
        self.clear(sim, until);
    }

    /// Return the node that it attacks.
    pub fn node(&self) -> &Node {
        &self.node
    }

    /// Return the gate that opens when the node serves after the last fault.
    pub fn healed(&self) -> &Gate {
        &self.healed
    }

    /// Do what is due now.
    pub fn act(&mut self, sim: &mut turmoil::Sim<'_>) {
        let now = self.node.recorder.now();
        self.notice(sim, now);
        while self.state == NodeStatus::Up && self.plan.front().is_some_and(|(at, _)| *at <= now) {
            match self.plan.pop_front() {
                Some((_, Step::Begin(fault))) => self.begin(&fault, now),
                Some((_, Step::Lift(fault))) => {
                    self.node.recorder.record(Event::Fault(format!("the end of {fault}")));
                    self.trouble_disk(&fault, false);
                }
                None => {}
            }
        }
        if now >= self.ends_at && !self.healed.is_open() {
            self.heal();
        }
    }

    /// Whether the node has not come up again although nothing has hindered it for long.
    pub fn despairs(&self) -> bool {
        !self.healed.is_open() && self.node.recorder.now() > self.ends_at + UP_AGAIN_WITHIN
    }

    /// React to the effects of earlier faults: a frozen disk, a process that ended, a pause that is over.
    fn notice(&mut self, sim: &mut turmoil::Sim<'_>, now: Duration) {
        let (ended, retired) = (self.node.status.lock().ended, self.node.retired.is_open());
        match self.state {
            NodeStatus::Down(until) if now >= until && !retired => self.start(sim),
            NodeStatus::Down(_) => {}
            NodeStatus::Up | NodeStatus::Ending(_) if ended => {
                let by_itself = now + self.dice.millis(20, 300);
                let until = if let NodeStatus::Ending(until) = self.state { until } else { by_itself };
                self.clear(sim, until.max(now + Duration::from_millis(10)));
            }
            NodeStatus::Up | NodeStatus::Ending(_) if self.node.machine.disk().is_frozen() => {
                let pause = Duration::from_millis(50);
                let (how, down) = self.at_freeze.take().unwrap_or((Kind::Kill, pause));
                self.end(how, now + down);
            }
            NodeStatus::Ending(until) if now > until + STOP_TIMEOUT => {
                let why = format!("{} did not stop when it was asked to", self.node.name());
                self.node.recorder.record(Event::Stuck(why));
                self.end(Kind::Kill, now);
            }
            NodeStatus::Up if retired => self.end(Kind::PowerOff, now),
            NodeStatus::Up | NodeStatus::Ending(_) => {}
        }
    }

    fn begin(&mut self, fault: &Fault, now: Duration) {
        self.node.recorder.record(Event::Fault(fault.to_string()));
        let (kind, lasts) = (fault.kind, fault.lasts);
        match (kind, &fault.detail) {
            (_, Detail::Operation(operation)) => {
                self.at_freeze = Some((kind, lasts));
                self.node.machine.disk().freeze_after(*operation);
            }
            (_, Detail::Recoveries(operations)) => {
                self.in_recovery = operations.iter().map(|operation| (kind, lasts, *operation)).collect();
                self.end(kind, now + lasts);
            }
            (Kind::Restart | Kind::Kill | Kind::PowerOff, _) => self.end(kind, now + lasts),
            (Kind::Destroy, _) => {
                self.burns = true;
                self.end(Kind::PowerOff, now + lasts);
            }
            (_, Detail::Bits(bits)) => {
                self.flips = *bits;
                self.end(Kind::Kill, now + FLIP_TIME);
            }
            (Kind::Clock, _) => {
                // The clock stays wrong after the faults have ended: nodes have to live with that.
                self.node.machine.jump_clock(fault.jump_ms());
                self.node.recorder.record(Event::ClockJumped(fault.jump_ms()));
            }
            _ => self.trouble_disk(fault, true),
        }
    }

    /// Begin or end a fault of the disk.
    fn trouble_disk(&self, fault: &Fault, begins: bool) {
        let (disk, recorder) = (self.node.machine.disk(), &self.node.recorder);
        match fault.detail {
            Detail::Failing(access, rate) => {
                let failing = match rate {
                    _ if !begins => Failing::Never,
                    Rate::Once => Failing::Once,
                    Rate::Always => Failing::Always,
                    Rate::PerMille(times) => Failing::PerMille(times),
                };
                disk.set_faults(|faults| match access {
                    Access::Sync => faults.sync = failing,
                    Access::Write => faults.write = failing,
                    Access::Read => faults.read = failing,
                });
            }
            Detail::Room(room) => {
                let capacity = begins.then(|| disk.used_bytes() + room);
                disk.set_faults(|faults| faults.capacity = capacity);
                recorder.record(Event::DiskFull(begins));
            }
            Detail::Transfers(longest) => {
                let [transfer_millis, sync_millis] = [longest, fault.by].map(|time| time.as_millis() as u64);
                let slow = Pace { per_mille: SLOW_PER_MILLE, transfer_millis, sync_millis };
                let pace = if begins { slow } else { Pace::USUAL };
                disk.set_faults(|faults| faults.pace = pace);
                recorder.record(Event::DiskSlow(pace.is_slow()));
            }
            _ => panic!("a scenario asks for \"{fault}\", which this nemesis cannot do"),
        }
    }

    /// Tell the process to end as this `kind` of fault has it.
    fn end(&mut self, kind: Kind, until: Duration) {
        self.state = NodeStatus::Ending(until);
        let shared = self.node.status.lock();
        match kind {
            Kind::Restart => shared.stop.open(),
            Kind::PowerOff => drop(shared.kill.send_replace(Some(Down::Power))),
            _ => drop(shared.kill.send_replace(Some(Down::Crash))),
        }
    }

    /// Clear away what turmoil still has of an ended process.
    fn clear(&mut self, sim: &mut turmoil::Sim<'_>, until: Duration) {
        let machine = &self.node.machine;
        sim.crash(machine.host());
        let ether = machine.ether();
        // A machine that lost power stays dark until it is started again.
        if ether.host(self.node.address) != Host::Dark {
            ether.lighten(sim, self.node.address, Host::Idle);
        }
        self.state = NodeStatus::Down(until);
        self.flip();
        if std::mem::take(&mut self.burns) {
            self.node.machine.disk().replace();
            self.node.recorder.record(Event::Burnt);
        }
    }

    fn flip(&mut self) {
        let disk = self.node.machine.disk().clone();
        for _ in 0..std::mem::take(&mut self.flips) {
            let Some(Flip { path, offset, content }) = disk.flip() else { return };
            let mut hit = record::hit(&path, &content, offset);
            if record::is_checkpoint(&path) {
                // The node has two checkpoints in case one is damaged. When both are, what it forgets is
                // unpredictable.
                let files = disk.files();
                self.damaged.retain(|damaged| files.iter().any(|(path, _)| path == damaged));
                self.damaged.insert(path);
                hit = if self.damaged.len() > 1 { Hit::Other } else { hit };
            }
            self.node.recorder.record(Event::Flipped(hit));
        }
    }

    fn start(&mut self, sim: &mut turmoil::Sim<'_>) {
        let machine = &self.node.machine;
        machine.ether().lighten(sim, self.node.address, Host::Up);
        sim.bounce(machine.host());
        self.state = NodeStatus::Up;
        if let Some((kind, down, operation)) = self.in_recovery.pop_front() {
            self.at_freeze = Some((kind, down));
            machine.disk().freeze_after(operation);
        }
    }

    /// End all faults, and open `healed` once the node serves.
    fn heal(&mut self) {
        if matches!(self.state, NodeStatus::Ending(_)) || self.node.machine.disk().is_frozen() {
            return;
        }
        if !std::mem::replace(&mut self.letting_go, true) {
            self.plan.clear();
            self.in_recovery.clear();
            self.at_freeze = None;
            self.node.machine.disk().thaw();
            self.node.machine.disk().set_faults(|faults| *faults = Faults::default());
            self.node.recorder.record(Event::DiskFull(false));
            self.node.recorder.record(Event::DiskSlow(false));
        }
        let serving = self.node.status.lock().serving;
        if self.state == NodeStatus::Up && serving {
            self.node.recorder.record(Event::Fault("none any more".to_owned()));
            self.healed.open();
        }
    }
}

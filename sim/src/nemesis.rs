//! The nemesis: carries out a plan against a node from outside, between the ticks of the simulation. It is also
//! the supervisor that starts the node again.

use std::{
    collections::{BTreeSet, VecDeque},
    path::PathBuf,
    time::Duration,
};

use crate::{
    dice::Dice,
    disk::{Faults, Flip},
    gate::Gate,
    history::{Down, Event},
    nodes::Node,
    plan::{Action, Ending},
    record::{self, Hit},
    world::Host,
};

/// The nemesis of one node.
#[derive(Debug)]
pub struct Nemesis {
    node: Node,
    dice: Dice,
    plan: VecDeque<(Duration, Action)>,
    ends_at: Duration,
    healed: Gate,
    state: NodeStatus,
    at_freeze: Option<(Ending, Duration)>,
    in_recovery: Option<(Ending, VecDeque<u64>)>,
    /// Bits to flip as soon as no process is running.
    flips: u64,
    /// Whether to empty the disk as soon as no process is running.
    burns: bool,
    /// Checkpoints with a flipped bit.
    damaged: BTreeSet<PathBuf>,
    /// Whether the faults are over.
    letting_go: bool,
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

/// How long after the last fault the node may take to serve again.
const UP_AGAIN_WITHIN: Duration = Duration::from_secs(30);

impl Nemesis {
    /// Return a nemesis with a plan, oldest action first, that ends all faults at `ends_at`.
    #[must_use]
    pub fn new(node: Node, dice: Dice, plan: Vec<(Duration, Action)>, ends_at: Duration) -> Self {
        Self {
            node,
            dice,
            plan: plan.into(),
            ends_at,
            healed: Gate::default(),
            state: NodeStatus::Up,
            at_freeze: None,
            in_recovery: None,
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
    #[must_use]
    pub fn node(&self) -> &Node {
        &self.node
    }

    /// Return the gate that opens when the node serves after the last fault.
    #[must_use]
    pub fn healed(&self) -> &Gate {
        &self.healed
    }

    /// Do what is due now.
    pub fn act(&mut self, sim: &mut turmoil::Sim<'_>) {
        let now = self.node.recorder.now();
        self.notice(sim, now);
        while self.state == NodeStatus::Up && self.plan.front().is_some_and(|(at, _)| *at <= now) {
            if let Some((_, action)) = self.plan.pop_front() {
                self.node.recorder.record(Event::Fault(format!("{action:?}")));
                self.perform(action, now);
            }
        }
        if now >= self.ends_at && !self.healed.is_open() {
            self.heal();
        }
    }

    /// Whether the node has not come up again although nothing has hindered it for long.
    #[must_use]
    pub fn despairs(&self) -> bool {
        !self.healed.is_open() && self.node.recorder.now() > self.ends_at + UP_AGAIN_WITHIN
    }

    /// React to the effects of earlier actions: a frozen disk, a process that ended, a pause that is over.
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
                let (how, down) = self.at_freeze.take().unwrap_or((Ending::Crash, pause));
                self.end(how, now + down);
            }
            NodeStatus::Ending(until) if now > until + STOP_TIMEOUT => {
                let why = format!("{} did not stop when it was asked to", self.node.name());
                self.node.recorder.record(Event::Stuck(why));
                self.end(Ending::Crash, now);
            }
            NodeStatus::Up if retired => self.end(Ending::Power, now),
            NodeStatus::Up | NodeStatus::Ending(_) => {}
        }
    }

    fn perform(&mut self, action: Action, now: Duration) {
        let disk = self.node.machine.disk().clone();
        match action {
            Action::End { how, down } => self.end(how, now + down),
            Action::EndAtOperation { operation, how, down } => {
                self.at_freeze = Some((how, down));
                disk.freeze_after(operation);
            }
            Action::EndInRecovery { operations, how } => {
                self.in_recovery = Some((how, operations));
                self.end(how, now + Duration::from_millis(30));
            }
            Action::Flip(bits) => {
                self.flips = bits;
                self.end(Ending::Crash, now + Duration::from_millis(50));
            }
            Action::Burn { down } => {
                self.burns = true;
                self.end(Ending::Power, now + down);
            }
            Action::Sync(failing) => disk.set_faults(|faults| faults.sync = failing),
            Action::Write(failing) => disk.set_faults(|faults| faults.write = failing),
            Action::Read(failing) => disk.set_faults(|faults| faults.read = failing),
            Action::Room(room) => {
                let capacity = room.map(|room| disk.used_bytes() + room);
                disk.set_faults(|faults| faults.capacity = capacity);
                self.node.recorder.record(Event::DiskFull(room.is_some()));
            }
            Action::Pace(pace) => {
                disk.set_faults(|faults| faults.pace = pace);
                self.node.recorder.record(Event::DiskSlow(pace.is_slow()));
            }
            Action::ClockJump(millis) => {
                self.node.machine.jump_clock(millis);
                self.node.recorder.record(Event::ClockJumped(millis));
            }
        }
    }

    /// Tell the process to end.
    fn end(&mut self, how: Ending, until: Duration) {
        self.state = NodeStatus::Ending(until);
        let shared = self.node.status.lock();
        match how {
            Ending::Stop => shared.stop.open(),
            Ending::Crash => drop(shared.kill.send_replace(Some(Down::Crash))),
            Ending::Power => drop(shared.kill.send_replace(Some(Down::Power))),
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
        if let Some((how, operations)) = &mut self.in_recovery {
            match operations.pop_front() {
                Some(operation) => {
                    self.at_freeze = Some((*how, Duration::from_millis(30)));
                    self.node.machine.disk().freeze_after(operation);
                }
                None => self.in_recovery = None,
            }
        }
    }

    /// End all faults, and open `healed` once the node serves.
    fn heal(&mut self) {
        if matches!(self.state, NodeStatus::Ending(_)) || self.node.machine.disk().is_frozen() {
            return;
        }
        if !std::mem::replace(&mut self.letting_go, true) {
            self.plan.clear();
            self.in_recovery = None;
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

//! The faults of a run. They are lines of a user's plan, and may have a [`Detail`](bruit_plans::fault::Detail).

use std::time::Duration;

use bruit_machine::dice::Dice;
use bruit_plans::fault::{Fault, Kind};

use super::{Joining, Nodes};

/// A node that is down for this long does not come back.
pub const FOR_GOOD: Duration = Duration::from_secs(3600);

/// The faults of one run.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Faults {
    /// When the last fault is over.
    pub end: Duration,
    /// Number of nodes that faults may hit.
    pub members: usize,
    /// In order of time, once the plan is drawn. A fault of a node that is down waits until it is up.
    pub list: Vec<Fault>,
}

/// A period in which packets between two nodes may get lost.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Cut {
    /// When it begins.
    pub since: Duration,
    /// When it ends.
    pub until: Duration,
}

impl Faults {
    /// Return a plan without faults, which lasts as long as `dice` say.
    pub(super) fn none(members: usize, dice: &mut Dice) -> Self {
        let end = if members == 1 { dice.millis(4_000, 8_000) } else { dice.millis(6_000, 10_000) };
        Self { end, members, list: Vec::new() }
    }

    pub(crate) fn some_node(&self, dice: &mut Dice) -> usize {
        dice.index(self.members)
    }

    pub(crate) fn some_time(&self, dice: &mut Dice) -> Duration {
        dice.millis(0, u64::try_from(self.end.as_millis()).unwrap_or(0))
    }

    /// Add a fault, such as `kill node2 for 1s`.
    ///
    /// # Panics
    /// The scenario has written something that is not a fault.
    pub fn add(&mut self, at: Duration, line: &str) {
        let names = Vec::from_iter((0..self.members).map(|node| format!("node{node}")));
        let mut fault = Fault::among(&names, line).unwrap_or_else(|problem| panic!("{line:?}: {problem}"));
        fault.at = at;
        self.list.push(fault);
    }

    /// Add a fault at a random time. The word `any` in it stands for a random node.
    pub(crate) fn once(&mut self, dice: &mut Dice, line: &str) {
        let (node, at) = (self.some_node(dice), self.some_time(dice));
        self.add(at, &line.replacen(" any", &format!(" node{node}"), 1));
    }

    /// As [`once`](Self::once), for up to `longest` milliseconds.
    pub(crate) fn for_a_while(&mut self, dice: &mut Dice, longest: u64, line: &str) {
        self.once(dice, line);
        if let Some(fault) = self.list.last_mut() {
            fault.lasts = dice.millis(50, longest);
        }
    }

    /// End the process of a random node with `verb`, at a random time or in the middle of a random disk operation.
    pub(crate) fn end_one(&mut self, dice: &mut Dice, verb: &str) {
        // The others declare a node dead if it is away for long.
        let long = self.members > 1 && dice.chance(500);
        let down = if long { dice.millis(2_000, 6_000) } else { dice.millis(20, 700) };
        let mut line = format!("{verb} any for {down:?}");
        if verb != "restart" && dice.chance(500) {
            line += &format!(" with operation={}", dice.between(1, 300));
        }
        self.once(dice, &line);
    }

    /// Partition `whom` at a random time, for a while.
    pub(crate) fn cut(&mut self, dice: &mut Dice, whom: &str) {
        let (at, lasts) = (self.some_time(dice), dice.millis(300, 7_000));
        self.add(at, &format!("partition {whom} for {lasts:?}"));
    }

    /// Sort the faults by time, and give each its true length. Faults at the same time keep their order.
    pub(crate) fn finish(&mut self) {
        self.list.sort_by_key(|fault| fault.at);

        // The network heals as a whole, so that all nodes meet again at the same moment.
        let partitions = self.list.iter().filter(|fault| fault.kind == Kind::Partition);
        let heals = Vec::from_iter(partitions.map(Fault::end));

        for fault in self.list.iter_mut().filter(|fault| !fault.kind.stops()) {
            let heals = heals.iter().filter(|heal| fault.kind == Kind::Partition && **heal > fault.at);
            let end = heals.fold(fault.end().min(self.end), |end, heal| end.min(*heal));
            fault.lasts = end.saturating_sub(fault.at);
        }
    }

    /// Return the faults of the network.
    pub fn of_network(&self) -> impl Iterator<Item = &Fault> {
        self.list.iter().filter(|fault| is_of_network(fault))
    }

    /// Return the faults of one node's process, disk and clock.
    pub fn of_node(&self, node: usize) -> impl Iterator<Item = &Fault> {
        self.list.iter().filter(move |fault| !is_of_network(fault) && fault.nodes().contains(&node))
    }

    /// Whether anything happens to the network.
    pub fn harm_network(&self) -> bool {
        self.of_network().next().is_some()
    }

    /// Return when a connection between any two of the `nodes` was cut, or the weather was bad, in order of time.
    pub fn cuts(&self, nodes: &Nodes) -> Vec<Cut> {
        let begun = self.of_network().filter(|fault| fault.at < self.end);
        let cuts = begun.map(|fault| Cut { since: fault.at, until: fault.end().min(self.end) });
        let halves =
            (nodes.joining == Joining::Halves).then_some(Cut { since: Duration::ZERO, until: self.end });
        halves.into_iter().chain(cuts).collect()
    }
}

fn is_of_network(fault: &Fault) -> bool {
    matches!(fault.kind, Kind::Partition | Kind::Delay)
}

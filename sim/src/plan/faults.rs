//! The faults of a run: what happens to its nodes and to the network between them.

use std::{collections::VecDeque, time::Duration};

use super::{Joining, Nodes};
use crate::{
    dice::Dice,
    disk::{Failing, Pace},
    world::Weather,
};

/// The faults of one run, each list in order of time.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Faults {
    /// When the last fault is over.
    pub end: Duration,
    /// The faults of each node.
    pub nodes: Vec<Vec<(Duration, Action)>>,
    /// The faults of the network.
    pub cables: Vec<(Duration, Cable)>,
}

/// One thing that can be done to a node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Action {
    /// End the node's process in this way, now, and start another after `down`.
    End {
        /// How.
        how: Ending,
        /// How long the node stays down.
        down: Duration,
    },
    /// End the node's process in the middle of the n-th disk operation from now.
    EndAtOperation {
        /// Which operation, from 1.
        operation: u64,
        /// How.
        how: Ending,
        /// How long the node stays down.
        down: Duration,
    },
    /// End the node's process now, and each of the next ones in the middle of its recovery, at these disk
    /// operations.
    EndInRecovery {
        /// Which operation of each recovery, from 1.
        operations: VecDeque<u64>,
        /// How.
        how: Ending,
    },
    /// End the node's process, flip this many bits in its files, and start it again.
    Flip(u64),
    /// Destroy the machine with its disk. After `down`, an empty one takes its place.
    Burn {
        /// How long that takes.
        down: Duration,
    },
    /// Make syncs fail.
    Sync(Failing),
    /// Make writes fail.
    Write(Failing),
    /// Make reads fail.
    Read(Failing),
    /// Leave this many bytes of room, or plenty.
    Room(Option<u64>),
    /// Make the disk this slow.
    Pace(Pace),
    /// Move the wall clock by this many milliseconds.
    ClockJump(i64),
}

/// The ways to end a process.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Ending {
    /// kill -9.
    Crash,
    /// Loss of power.
    Power,
    /// SIGTERM.
    Stop,
}

/// One thing that can be done to the network. Numbers are nodes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Cable {
    /// Cut these nodes off from all others, in both directions.
    Split(Vec<usize>),
    /// Cut these two nodes off from each other. All others reach both.
    Part(usize, usize),
    /// Lose everything from the first node to the second.
    Deafen(usize, usize),
    /// Lose all QUIC between these two nodes, but not their gossip.
    Mute(usize, usize),
    /// Heal all cuts.
    Heal,
    /// Change the weather for datagrams.
    Weather(Weather),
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
    pub(super) fn none(nodes: usize, dice: &mut Dice) -> Self {
        let end = if nodes == 1 { dice.millis(4_000, 8_000) } else { dice.millis(6_000, 10_000) };
        Self { end, nodes: vec![Vec::new(); nodes], cables: Vec::new() }
    }

    pub(crate) fn some_node(&self, dice: &mut Dice) -> usize {
        dice.index(self.nodes.len())
    }

    pub(crate) fn some_time(&self, dice: &mut Dice) -> Duration {
        dice.millis(0, u64::try_from(self.end.as_millis()).unwrap_or(0))
    }

    /// Do something to a random node at a random time.
    pub(crate) fn once(&mut self, dice: &mut Dice, action: Action) {
        let (node, at) = (self.some_node(dice), self.some_time(dice));
        self.nodes[node].push((at, action));
    }

    /// Do something to a random node at a random time, and something else up to `longest` milliseconds later.
    pub(crate) fn for_a_while(&mut self, dice: &mut Dice, longest: u64, begin: Action, end: Action) {
        let (node, at) = (self.some_node(dice), self.some_time(dice));
        let until = at + dice.millis(50, longest);
        self.nodes[node].extend([(at, begin), (until, end)]);
    }

    /// End the process of a random node, at a random time or in the middle of a random disk operation.
    pub(crate) fn end_one(&mut self, dice: &mut Dice, how: Ending) {
        // The others declare a node dead if it is away for long.
        let long = self.nodes.len() > 1 && dice.chance(500);
        let down = if long { dice.millis(2_000, 6_000) } else { dice.millis(20, 700) };
        let action = if how != Ending::Stop && dice.chance(500) {
            Action::EndAtOperation { operation: dice.between(1, 300), how, down }
        } else {
            Action::End { how, down }
        };
        self.once(dice, action);
    }

    /// Do something to the network at a random time, and heal it later.
    pub(crate) fn cut(&mut self, dice: &mut Dice, cable: Cable) {
        let at = self.some_time(dice);
        let until = at + dice.millis(300, 7_000);
        self.cables.extend([(at, cable), (until, Cable::Heal)]);
    }

    /// Sort all faults by time. Faults at the same time keep their order.
    pub(crate) fn sort(&mut self) {
        self.nodes.iter_mut().for_each(|actions| actions.sort_by_key(|(at, _)| *at));
        self.cables.sort_by_key(|(at, _)| *at);
    }

    /// Return when a connection between any two of the `nodes` was cut, or the weather was bad, in order of time.
    #[must_use]
    pub fn cuts(&self, nodes: &Nodes) -> Vec<Cut> {
        let cables = || self.cables.iter().filter(|(since, _)| *since < self.end);
        let healed = |since: Duration| {
            let mut heals = cables().filter(|(at, cable)| *at >= since && *cable == Cable::Heal);
            heals.next().map_or(self.end, |(at, _)| *at)
        };
        let cut = |(since, cable): &(Duration, Cable)| match cable {
            Cable::Heal => None,
            Cable::Weather(_) => Some(Cut { since: *since, until: self.end }),
            Cable::Split(_) | Cable::Part(..) | Cable::Deafen(..) | Cable::Mute(..) => {
                Some(Cut { since: *since, until: healed(*since) })
            }
        };
        let halves =
            (nodes.joining == Joining::Halves).then_some(Cut { since: Duration::ZERO, until: self.end });
        halves.into_iter().chain(cables().filter_map(cut)).collect()
    }
}

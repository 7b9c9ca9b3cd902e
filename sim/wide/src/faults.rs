//! Draws the faults of a plan.
//!
//! A seed first picks the kinds that it uses at all. With few kinds, each comes often enough to meet itself and the
//! others; with all of them in every run, most faults would only undo each other.

use std::collections::{BTreeMap, BTreeSet};

use bruit_machine::dice::Dice;

/// The names that faults can be aimed at.
#[derive(Debug, Default)]
pub(crate) struct Targets {
    pub(crate) servers: Vec<String>,
    pub(crate) sidecars: Vec<String>,
    pub(crate) zones: Vec<String>,
    /// As `topic/channel`.
    pub(crate) channels: Vec<String>,
}

type Draw = fn(&mut Schedule<'_>);

/// What an operator does on an ordinary day.
const ORDERLY: [Draw; 7] = [
    |it| it.stop("restart"),
    |it| it.drain(),
    |it| it.drain(),
    |it| it.stop_consumers(),
    |it| it.operate("replay"),
    |it| it.operate("empty"),
    |it| it.operate("delete"),
];

/// What goes wrong.
const DISORDERLY: [Draw; 15] = [
    |it| it.stop("kill"),
    |it| it.stop("power-off"),
    |it| it.destroy(),
    |it| it.destroy(),
    |it| it.restore(),
    |it| it.damage(),
    |it| it.clone_node(),
    |it| it.partition(),
    |it| it.partition(),
    |it| it.suffer("stall"),
    |it| it.disk(),
    |it| it.disk(),
    |it| it.slow(),
    |it| it.clock(),
    |it| it.disturb_consumers(),
];

/// What a mesh survives while one of its nodes runs an older release.
const MIXED: [Draw; 6] = [
    |it| it.stop("restart"),
    |it| it.stop("kill"),
    |it| it.suffer("stall"),
    |it| it.stop_consumers(),
    |it| it.disturb_consumers(),
    |it| it.operate("replay"),
];

/// The faults so far. Times are in milliseconds.
struct Schedule<'a> {
    targets: &'a Targets,
    dice: Dice,
    now: u64,
    /// The factor by which faults and pauses are longer than usual.
    slowness: u64,
    lines: Vec<String>,
    /// The node of the latest fault. Faults that follow each other often hit the same one.
    latest: String,
    /// Until when each node is down. Two faults cannot stop it at once.
    down_until: BTreeMap<String, u64>,
    backed_up: BTreeSet<String>,
}

impl Targets {
    pub(crate) fn nodes(&self) -> Vec<String> {
        [&self.servers[..], &self.sidecars].concat()
    }
}

/// The lines of a plan that is `length` milliseconds long.
pub(crate) fn draw(targets: &Targets, length: u64, is_mixed: bool, mut dice: Dice) -> Vec<String> {
    let is_calm = dice.chance(200);
    let mut kinds: Vec<Draw> = if is_mixed { MIXED.to_vec() } else { Vec::new() };
    while kinds.len() < 2 {
        kinds.extend(ORDERLY.into_iter().filter(|_| dice.chance(if is_calm { 500 } else { 300 })));
        kinds.extend(DISORDERLY.into_iter().filter(|_| !is_calm && dice.chance(250)));
    }
    // Without a backlog, a message is in danger for milliseconds only.
    if dice.chance(700) {
        kinds.push(|it| it.stop_consumers());
    }

    // Some checks wait for a minute in which only one thing is wrong. At the usual pace, that hardly ever comes.
    let slowness = if dice.fork(1).chance(200) { 4 } else { 1 };

    let (lines, down_until, backed_up) = Default::default();
    let latest = targets.servers[0].clone();
    let mut schedule = Schedule { targets, dice, now: 1000, slowness, lines, latest, down_until, backed_up };
    schedule.add_late_nodes(length);
    while schedule.now < length {
        kinds[schedule.dice.index(kinds.len())](&mut schedule);
        schedule.now += schedule.pause() * slowness;
    }
    schedule.lines
}

impl Schedule<'_> {
    fn line(&mut self, text: impl AsRef<str>) {
        self.lines.push(format!("{}ms {}", self.now, text.as_ref()));
    }

    fn one_of(&mut self, names: &[String]) -> String {
        names[self.dice.index(names.len())].clone()
    }

    /// Faults come in bursts, with time between those for the mesh to show that it mends itself.
    fn pause(&mut self) -> u64 {
        match self.dice.below(20) {
            0..7 => self.dice.between(1, 2000),
            7..15 => self.dice.between(2000, 10_000),
            15..19 => self.dice.between(10_000, 30_000),
            _ => self.dice.between(60_000, 120_000),
        }
    }

    /// Around each of the nodes' timers: for a late replica, a suspect, a failover, and a ban.
    fn duration(&mut self) -> u64 {
        let usual = match self.dice.below(10) {
            0..3 => self.dice.between(10, 2000),
            3..6 => self.dice.between(2000, 12_000),
            6..9 => self.dice.between(12_000, 45_000),
            _ => self.dice.between(45_000, 150_000),
        };
        usual * self.slowness
    }

    fn node(&mut self) -> String {
        if !self.dice.chance(300) {
            self.latest = self.one_of(&self.targets.nodes());
        }
        self.latest.clone()
    }

    fn add_late_nodes(&mut self, length: u64) {
        for node in self.targets.nodes().into_iter().skip(2) {
            if self.dice.chance(150) {
                let at = self.dice.between(1000, length / 2);
                self.lines.push(format!("{at}ms add {node}"));
                self.down_until.insert(node, at);
            }
        }
    }

    fn stop(&mut self, verb: &str) {
        let (node, lasts) = (self.node(), self.duration());
        if self.down_until.get(&node).is_none_or(|until| *until < self.now) {
            self.line(format!("{verb} {node} for {lasts}ms"));
            self.down_until.insert(node, self.now + lasts);
        }
    }

    /// Mostly sidecars retire, and another one follows each.
    fn drain(&mut self) {
        let has_sidecars = !self.targets.sidecars.is_empty();
        let node = if has_sidecars && self.dice.chance(700) {
            self.one_of(&self.targets.sidecars)
        } else {
            self.node()
        };
        let lasts = self.duration().min(20_000);
        self.line(format!("drain {node} for {lasts}ms"));
    }

    fn destroy(&mut self) {
        let (node, lasts) = (self.node(), self.duration().min(20_000));
        self.line(format!("destroy {node} for {lasts}ms when safe"));
    }

    fn restore(&mut self) {
        let node = self.node();
        if self.backed_up.insert(node.clone()) || self.dice.chance(200) {
            return self.line(format!("backup {node}"));
        }
        let lasts = self.duration().min(20_000);
        self.line(format!("restore {node} for {lasts}ms when safe"));
    }

    fn damage(&mut self) {
        let node = self.node();
        self.line(format!("damage {node} when safe"));
    }

    /// A copy that starts while its original cannot answer *is* the node, on another host. The end of the fault would then
    /// destroy a member's disk without asking the mesh.
    fn clone_node(&mut self) {
        let (node, lasts) = (self.node(), self.duration());
        self.line(format!("clone {node} for {lasts}ms when safe"));
    }

    fn suffer(&mut self, verb: &str) {
        let (node, lasts) = (self.node(), self.duration());
        self.line(format!("{verb} {node} for {lasts}ms"));
    }

    fn partition(&mut self) {
        let (node, other, lasts) = (self.node(), self.one_of(&self.targets.nodes()), self.duration());
        let sides = match self.dice.below(5) {
            0 if node != other => format!("{node} from {other}"),
            1 if node != other => format!("{node} to {other}"),
            2 => self.one_of(&self.targets.zones),
            _ => node,
        };
        self.line(format!("partition {sides} for {lasts}ms"));
    }

    fn disk(&mut self) {
        let verb = ["fail-disk", "fail-disk", "hang-disk", "fill-disk"][self.dice.index(4)];
        self.suffer(verb);
    }

    fn slow(&mut self) {
        let verb = ["delay", "slow-disk"][self.dice.index(2)];
        let (node, by, lasts) = (self.node(), [3, 30, 300, 900][self.dice.index(4)], self.duration());
        self.line(format!("{verb} {node} by {by}ms for {lasts}ms"));
    }

    /// By seconds only: a deferred message is due by the clock, and the run does not wait an hour for it.
    fn clock(&mut self) {
        let by = ["40ms", "-700ms", "3s", "-9s", "20s"][self.dice.index(5)];
        let (node, lasts) = (self.node(), self.duration());
        self.line(format!("clock {node} by {by} for {lasts}ms"));
    }

    fn stop_consumers(&mut self) {
        let (channel, lasts) = (self.one_of(&self.targets.channels), self.dice.between(10_000, 120_000));
        self.line(format!("kill {channel} for {lasts}ms"));
    }

    fn disturb_consumers(&mut self) {
        let (channel, lasts) = (self.one_of(&self.targets.channels), self.duration());
        let is_brief = self.dice.chance(500);
        self.line(if is_brief {
            format!("disconnect {channel}")
        } else {
            format!("partition {channel} for {lasts}ms")
        });
    }

    fn operate(&mut self, verb: &str) {
        let channel = self.one_of(&self.targets.channels);
        let topic = channel.split('/').next().unwrap_or_default();
        match verb {
            "delete" => {
                let queue = if self.dice.chance(500) { topic } else { &channel };
                let lasts = self.dice.between(0, 5000);
                self.line(format!("delete {queue} for {lasts}ms"));
            }
            _ => self.line(format!("{verb} {channel}")),
        }
    }
}

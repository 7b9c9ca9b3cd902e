//! Draws the faults of a plan.
//!
//! A seed first picks the kinds that it uses at all. With few kinds, each comes often enough to meet itself and the
//! others; with all of them in every run, most faults would only undo each other.

mod lost_disk;

use std::collections::{BTreeMap, BTreeSet};

use bruit_machine::dice::Dice;
use bruit_plans::fault::Kind;

use crate::draft::Fault;

/// How much a plan may cost.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Size {
    Full,
    /// Faults are brief and close together, and none waits until it is safe.
    Short,
    /// See [`storage`](crate::storage).
    Storage,
    /// See [`narrow`](crate::narrow).
    Narrow,
    /// See [`buffers`](crate::buffers).
    Buffers,
    /// See [`lost_disk`].
    LostDisk,
    /// See [`stand_in`](crate::stand_in).
    NarrowLostDisk,
    /// See [`pub_sub`](crate::pub_sub).
    NarrowPubSub,
}

/// The one kind of request that some plans are about. They make it for every channel, and have only two kinds of faults.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Focus {
    Create,
    Empty,
    Delete,
    Expire,
}

/// The names that faults can be aimed at.
#[derive(Debug, Default)]
pub(crate) struct Targets {
    pub(crate) servers: Vec<String>,
    pub(crate) sidecars: Vec<String>,
    pub(crate) zones: Vec<String>,
    /// As `topic/channel`.
    pub(crate) channels: Vec<String>,
    /// Those of them that are made during the run, that have `max-attempts`, and that have `expire`.
    pub(crate) late: Vec<String>,
    pub(crate) with_dead_letters: Vec<String>,
    pub(crate) expiring: Vec<String>,
    pub(crate) focus: Option<Focus>,
}

type Draw = fn(&mut Schedule<'_>);

/// What an operator does on an ordinary day.
const ORDERLY: [Draw; 8] = [
    |it| it.stop("restart"),
    |it| it.drain(),
    |it| it.drain(),
    |it| it.stop_consumers(),
    |it| it.operate("replay"),
    |it| it.operate("empty"),
    |it| it.operate("delete"),
    |it| it.operate("redrive"),
];

/// What goes wrong.
const DISORDERLY: [Draw; 12] = [
    |it| it.stop("kill"),
    |it| it.stop("power-off"),
    |it| it.lose_datagrams(),
    |it| it.return_cut_off(),
    |it| it.partition(),
    |it| it.partition(),
    |it| it.suffer("stall"),
    |it| it.disk(),
    |it| it.disk(),
    |it| it.slow(),
    |it| it.clock(),
    |it| it.disturb_consumers(),
];

/// What waits until the mesh has been safe for a while.
const DESTRUCTIVE: [Draw; 5] =
    [|it| it.destroy(), |it| it.destroy(), |it| it.restore(), |it| it.damage(), |it| it.clone_node()];

/// What keeps a node from hearing of a request.
const DEAFENING: [Draw; 2] = [|it| it.suffer("partition"), |it| it.return_cut_off()];

/// What has a message judged by another node than the one that took it, or by another clock.
const DISPLACING: [Draw; 3] = [|it| it.drain(), |it| it.stop("restart"), |it| it.clock()];

/// What needs neither an audit nor the network, disk or clock of a node, which are out of reach in another binary.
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
    size: Size,
    is_mixed: bool,
    now: u64,
    /// The factor by which faults and pauses are longer than usual.
    slowness: u64,
    faults: Vec<Fault>,
    /// The node of the latest fault. Faults that follow each other often hit the same one.
    latest: String,
    /// Until when each node is down. Two faults cannot stop it at once.
    down_until: BTreeMap<String, u64>,
    backed_up: BTreeSet<String>,
    /// When each fault of the main draw begins, and the node that was hit last by then.
    moments: Vec<(u64, String)>,
}

impl Targets {
    pub(crate) fn nodes(&self) -> Vec<String> {
        [&self.servers[..], &self.sidecars].concat()
    }
}

/// The faults of a plan that is `length` milliseconds long.
pub(crate) fn draw(targets: &Targets, length: u64, size: Size, is_mixed: bool, mut dice: Dice) -> Vec<Fault> {
    if size == Size::LostDisk {
        return lost_disk::draw(targets, length, dice);
    }
    let is_calm = dice.chance(200);
    let mut kinds: Vec<Draw> = if is_mixed { MIXED.to_vec() } else { Vec::new() };
    if targets.focus.is_some() {
        kinds = vec![DEAFENING[dice.index(DEAFENING.len())], DISPLACING[dice.index(DISPLACING.len())]];
    }
    while kinds.len() < 2 {
        kinds.extend(ORDERLY.into_iter().filter(|_| dice.chance(if is_calm { 500 } else { 300 })));
        kinds.extend(DISORDERLY.into_iter().filter(|_| !is_calm && dice.chance(250)));
        kinds.extend(DESTRUCTIVE.into_iter().filter(|_| size == Size::Full && !is_calm && dice.chance(250)));
    }
    // Without a backlog, a message is in danger for milliseconds only.
    if targets.focus.is_none() && dice.chance(700) {
        kinds.push(|it| it.stop_consumers());
    }

    // Some checks wait for a minute in which only one thing is wrong. At the usual pace, that hardly ever comes.
    let slowness = if length > 100_000 && dice.fork(1).chance(300) { 4 } else { 1 };

    let mut schedule = Schedule { is_mixed, slowness, ..Schedule::new(targets, size, dice) };
    schedule.add_late_nodes(length);
    schedule.fill(&kinds, length);
    if !is_mixed {
        schedule.add_requests(length);
        schedule.add_backlogs(length);
    }
    if !is_mixed && !is_calm {
        schedule.add_standing_faults();
    }
    schedule.faults
}

/// Give half of the crashes and failing disks a clause `with`, and a few partitions.
pub(crate) fn add_details(faults: &mut [Fault], dice: &mut Dice) {
    for fault in faults {
        // Faults of consumers name a `topic/channel`.
        if fault.target().contains('/') || dice.chance(500) {
            continue;
        }
        let is_crash = fault.is(Kind::Kill) || fault.is(Kind::PowerOff);
        if is_crash && dice.chance(700) {
            fault.add_detail(&format!("operation={}", dice.between(1, 30)));
        } else if is_crash {
            fault.add_detail(&format!("recoveries={},{}", dice.between(1, 60), dice.between(1, 60)));
        } else if fault.is(Kind::FailDisk) {
            fault.add_detail(dice.one_of(&["syncs=once", "writes=once", "syncs=100/1000", "writes=always"]));
        } else if fault.is(Kind::Partition) && dice.chance(150) {
            fault.add_detail("only=quic");
        }
    }
}

impl<'a> Schedule<'a> {
    fn new(targets: &'a Targets, size: Size, dice: Dice) -> Self {
        let (faults, down_until, backed_up, moments) = Default::default();
        let latest = targets.servers[0].clone();
        Self {
            targets,
            dice,
            size,
            is_mixed: false,
            moments,
            now: 1000,
            slowness: 1,
            faults,
            latest,
            down_until,
            backed_up,
        }
    }

    /// Draw faults of these `kinds` up to a time.
    fn fill(&mut self, kinds: &[Draw], until: u64) {
        while self.now < until {
            kinds[self.dice.index(kinds.len())](self);
            self.moments.push((self.now, self.latest.clone()));
            self.now += self.pause() * self.slowness;
        }
    }

    fn line(&mut self, words: impl Into<String>) {
        self.faults.push(Fault::new(self.now, words));
    }

    /// Faults come in bursts, with time between those for the mesh to show that it mends itself.
    fn pause(&mut self) -> u64 {
        match self.dice.below(20) {
            _ if self.size == Size::Short => self.dice.between(1, 6000),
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
            _ if self.size == Size::Short => self.dice.between(5000, 15_000),
            6..9 => self.dice.between(12_000, 45_000),
            _ => self.dice.between(45_000, 150_000),
        };
        usual * self.slowness
    }

    fn node(&mut self) -> String {
        if !self.dice.chance(300) {
            self.latest = self.dice.one_of(&self.targets.nodes());
        }
        self.latest.clone()
    }

    fn add_late_nodes(&mut self, length: u64) {
        for node in self.targets.nodes().into_iter().skip(2) {
            if self.dice.chance(150) {
                let at = self.dice.between(1000, length / 2);
                self.faults.push(Fault::new(at, format!("add {node}")));
                self.down_until.insert(node, at);
            }
        }
    }

    /// Go to a time shortly before or after some fault begins. With a focus, go further into it, and to its node.
    fn go_near_a_fault(&mut self, length: u64) {
        let (mut moment, node) = self.moments[self.dice.index(self.moments.len())].clone();
        if self.targets.focus.is_some() {
            moment += self.dice.between(1500, 5000);
            self.latest = node;
        }
        self.now = (moment + self.dice.below(4000)).saturating_sub(1500).clamp(500, length - 500);
    }

    /// Requests that come once for a channel. A removal excuses all that came before it, so more of them would show less.
    fn add_requests(&mut self, length: u64) {
        let targets = self.targets;
        for channel in &targets.channels {
            self.go_near_a_fault(length);
            if targets.late.contains(channel) {
                self.requests("create", channel);
            } else if let Some(focus) = targets.focus {
                match focus {
                    Focus::Empty => self.requests("empty", channel),
                    Focus::Delete => self.requests("delete", channel),
                    Focus::Create | Focus::Expire => {}
                }
            } else if self.dice.chance(if self.size == Size::Short { 600 } else { 300 }) {
                let verb = ["empty", "delete"][self.dice.index(2)];
                self.requests(verb, channel);
            }
            if targets.expiring.contains(channel) && self.dice.chance(800) {
                self.go_near_a_fault(length);
                let age = ["1h", "1h", "2m", "5s"][self.dice.index(4)];
                self.line(format!("expire {channel} after {age}"));
            }
        }
    }

    /// Some consumers stop for good, so whatever happens to their channel meets messages.
    fn add_backlogs(&mut self, length: u64) {
        for channel in &self.targets.channels {
            if self.dice.chance(if length <= 60_000 { 600 } else { 100 }) {
                // Dead letters need some time with consumers.
                let share = if self.targets.with_dead_letters.contains(channel) { 2 } else { 8 };
                self.now = self.dice.below(length / share);
                self.line(format!("kill {channel} for {length}ms"));
            }
        }
    }

    /// What is wrong throughout a run.
    fn add_standing_faults(&mut self) {
        self.now = 0;
        if self.dice.chance(300) {
            for node in self.targets.nodes() {
                let by = ["40ms", "500ms", "-500ms", "30s", "-9s"][self.dice.index(5)];
                if self.dice.chance(400) {
                    self.line(format!("clock {node} by {by}"));
                }
            }
        }
        if self.dice.chance(150) {
            let percent = [1, 5, 15][self.dice.index(3)];
            self.line(format!("delay all losing {percent}%"));
        }
    }

    fn lose_datagrams(&mut self) {
        let whom = if self.dice.chance(500) { "all".to_owned() } else { self.node() };
        let percent = [5, 20, 50][self.dice.index(3)];
        let lasts = self.duration();
        self.line(format!("delay {whom} losing {percent}% for {lasts}ms"));
    }

    /// A host comes back before its network does.
    fn return_cut_off(&mut self) {
        let verb = ["restart", "power-off"][self.dice.index(2)];
        self.stop(verb);
        let lasts = self.down_until[&self.latest] - self.now + self.dice.between(1000, 5000);
        self.line(format!("partition {} for {lasts}ms", self.latest));
    }

    fn stop(&mut self, verb: &str) {
        let (node, lasts) = (self.node(), self.duration());
        self.stop_node(verb, node, lasts);
    }

    fn stop_node(&mut self, verb: &str, node: String, lasts: u64) {
        if self.down_until.get(&node).is_none_or(|until| *until < self.now) {
            self.line(format!("{verb} {node} for {lasts}ms"));
            self.down_until.insert(node, self.now + lasts);
        }
    }

    /// Mostly sidecars retire, and another one follows each.
    fn drain(&mut self) {
        let has_sidecars = !self.targets.sidecars.is_empty();
        let node = if has_sidecars && self.dice.chance(700) {
            self.dice.one_of(&self.targets.sidecars)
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
        let (node, other, lasts) = (self.node(), self.dice.one_of(&self.targets.nodes()), self.duration());
        let sides = match self.dice.below(5) {
            0 if node != other => format!("{node} from {other}"),
            1 if node != other => format!("{node} to {other}"),
            2 => self.dice.one_of(&self.targets.zones),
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

    /// By minutes at most: a deferred message is due by the clock, and the run does not wait an hour for it.
    fn clock(&mut self) {
        let by = ["40ms", "-700ms", "3s", "-9s", "20s", "130s"][self.dice.index(6)];
        let by = if self.targets.focus.is_some() && self.dice.chance(400) { "130s" } else { by };
        let (node, lasts) = (self.node(), self.duration());
        self.line(format!("clock {node} by {by} for {lasts}ms"));
    }

    fn stop_consumers(&mut self) {
        let (channel, lasts) = (self.dice.one_of(&self.targets.channels), self.dice.between(10_000, 120_000));
        self.line(format!("kill {channel} for {lasts}ms"));
    }

    fn disturb_consumers(&mut self) {
        let (channel, lasts) = (self.dice.one_of(&self.targets.channels), self.duration());
        let is_brief = self.dice.chance(500);
        self.line(if is_brief {
            format!("disconnect {channel}")
        } else {
            format!("partition {channel} for {lasts}ms")
        });
    }

    fn operate(&mut self, verb: &str) {
        let channel = self.dice.one_of(&self.targets.channels);
        self.requests(verb, &channel);
    }

    /// One request about a channel, and often others that follow its answer at once, as in a script.
    fn requests(&mut self, first: &str, channel: &str) {
        let mut requests = vec![self.request(first, channel)];
        let mut verb = first;
        while !self.is_mixed
            && requests.len() < 4
            && self.dice.chance(if verb == "publish" { 150 } else { 750 })
        {
            let has_dead_letters = self.targets.with_dead_letters.iter().any(|it| it == channel);
            verb = match verb {
                "delete" => "create",
                "publish" => ["empty", "delete"][self.dice.index(2)],
                "empty" if has_dead_letters && self.dice.chance(800) => "redrive",
                _ => "publish",
            };
            requests.push(self.request(verb, channel));
        }
        self.line(requests.join(" then "));
    }

    fn request(&mut self, verb: &str, channel: &str) -> String {
        let topic = channel.split('/').next().unwrap_or_default();
        let node = self.node();
        let over = match verb {
            "create" | "empty" | "delete" if channel.ends_with("/sqs") => " over sqs",
            "create" if self.dice.chance(500) => " over nsq",
            _ => "",
        };
        let lasts = self.dice.between(0, 5000);
        match verb {
            "publish" => format!("publish {topic}"),
            "delete" if self.dice.chance(200) => format!("delete {topic} for {lasts}ms"),
            "delete" => format!("delete {channel}{over} for {lasts}ms"),
            // Without a name, a node is asked that can answer.
            "empty" => format!("empty {channel}{over}"),
            _ => format!("{verb} {channel} at {node}{over}"),
        }
    }
}

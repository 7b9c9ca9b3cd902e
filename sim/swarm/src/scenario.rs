//! What can happen to a swarm. A scenario draws a plan from the dice; the same dice draw the same plan.

use std::time::Duration;

use bruit_gossip::{Name, Profile};
use bruit_machine::dice::Dice;
use bruit_wire::{ChannelName, TopicName};

use super::{
    host::Request,
    net::{Distance, HostId, Weather},
    poison::Kind,
    release::Release,
};

/// A named kind of trouble.
#[derive(Debug, Clone, Copy)]
pub struct Scenario {
    /// Its name on the command line.
    pub name: &'static str,
    /// What happens, in one line.
    pub about: &'static str,
    /// Whether it is always wrong to declare an undisturbed node dead.
    pub is_strict: bool,
    draw: fn(&mut Plan<'_>),
}

/// Something that is done to a swarm.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Action {
    /// Start a node, or start it again.
    Start(HostId),
    /// Kill a node's process.
    Kill(HostId),
    /// Take a host away.
    TakeAway(HostId),
    /// Take a host away, and start a new node in its place.
    Replace {
        /// The host that goes.
        host: HostId,
        /// Whether the new node gets its address.
        reuses_address: bool,
    },
    /// Make a host start this version of the software from now on.
    Install(HostId, Release),
    /// Let a node have run before, up to this generation.
    Age(HostId, u64),
    /// Trust a node that has been well again for some time: from now on it is wrong to declare it dead.
    Trust(HostId),
    /// Stop a node's process for a while.
    Pause(HostId, Duration),
    /// Give a node's process time only now and then, for a while.
    Starve(HostId, Duration),
    /// Let a user ask something of a node.
    Request(HostId, Request),
    /// Put a host on a side of the network.
    Put(HostId, usize),
    /// Lose everything from one side to another.
    Cut(usize, usize),
    /// Mend all cuts.
    Heal,
    /// Change the weather.
    Weather(Weather),
    /// Set a wall clock wrong by this many milliseconds.
    Clock(HostId, i64),
    /// Start a copy of a node on another host, for a while.
    Twin(HostId, Duration),
    /// Make a node send rubbish.
    Poison(HostId, Kind),
    /// Start this many nodes with one node as their seed, and take each away within a second.
    Flood(HostId, usize),
    /// Cut a third off until all know, and heal that. This takes its own time, so it comes last in a plan.
    LoseThird,
    /// Starve all nodes at once. This too comes last.
    StarveAll,
}

/// All scenarios; the first is the default.
pub const SCENARIOS: [Scenario; 21] = [
    lenient("all", "a random mix of everything", all),
    strict("calm", "no faults", |_| {}),
    strict("join", "half of the nodes come at once, later", join),
    strict("crash", "processes are killed and started again", crash),
    strict("gone", "hosts go, and some come back", gone),
    strict("leave", "a third leaves, and some come back", leave),
    strict("pause", "processes are stopped for up to a minute", pause),
    strict("starve", "processes get hardly any time", starve),
    lenient("split", "the network falls into two or three parts", split),
    lenient("one-way", "packets get through one way only", one_way),
    lenient("flap", "the network falls apart and heals again and again", flap),
    lenient("weather", "loss up to 25 %, doubles, late packets", weather),
    lenient("wan", "far away, and crashes", wan),
    strict("clock", "wall clocks jump, back by up to a year", clock),
    lenient("twin", "data directories are copied", twin),
    strict("flood", "hundreds of nodes come, and vanish at once", flood),
    strict("upgrade", "node by node gets a newer version, and some go back", upgrade),
    strict("poison", "a member sends rubbish", poison),
    lenient("lost-third", "a third is cut off: known in 30 s, and healed in 30 s", lost_third),
    strict("starve-all", "all processes get hardly any time, and none is called down", starve_all),
    strict("replace", "up to half of the hosts stop or vanish, and new ones come", replace),
];

const fn strict(name: &'static str, about: &'static str, draw: fn(&mut Plan<'_>)) -> Scenario {
    Scenario { name, about, is_strict: true, draw }
}

const fn lenient(name: &'static str, about: &'static str, draw: fn(&mut Plan<'_>)) -> Scenario {
    Scenario { name, about, is_strict: false, draw }
}

impl Scenario {
    /// Return the scenario called `name`.
    pub fn find(name: &str) -> Option<Self> {
        SCENARIOS.into_iter().find(|scenario| scenario.name == name)
    }

    /// Draw a plan for this many nodes.
    pub fn plan<'d>(&self, dice: &'d mut Dice, nodes: usize) -> Plan<'d> {
        // Larger swarms take longer to settle.
        let begin = 8_000 + nodes as u64 * 10;
        let end = begin + dice.between(20_000, 40_000);
        let mut plan = Plan {
            dice,
            nodes,
            begin,
            end,
            actions: Vec::new(),
            weather: Weather::CALM,
            profile: Profile::Lan,
        };
        for host in 0..nodes {
            plan.at(plan.dice.clone().fork(host as u64).below(1_000), Action::Start(host));
        }
        plan.users();
        (self.draw)(&mut plan);
        plan.actions.sort_by_key(|(at, _)| *at);
        plan
    }
}

/// What happens in a run.
#[derive(Debug)]
pub struct Plan<'d> {
    /// The actions, in order of time.
    pub actions: Vec<(Duration, Action)>,
    /// The weather at the start.
    pub weather: Weather,
    /// The kind of network that the nodes expect.
    pub profile: Profile,
    /// When trouble begins, in milliseconds.
    pub begin: u64,
    /// When trouble ends, in milliseconds.
    pub end: u64,
    dice: &'d mut Dice,
    nodes: usize,
}

impl Plan<'_> {
    fn at(&mut self, millis: u64, action: Action) {
        self.actions.push((Duration::from_millis(millis), action));
    }

    /// Return a random time of trouble, with at least `left` milliseconds of trouble still to come.
    fn some_time(&mut self, left: u64) -> u64 {
        self.dice.between(self.begin, self.end.saturating_sub(left).max(self.begin))
    }

    /// Return a random node.
    fn somebody(&mut self) -> HostId {
        self.dice.index(self.nodes)
    }

    /// Return about this percentage of the nodes, and at least one.
    fn some(&mut self, percent: u64) -> Vec<HostId> {
        let mut chosen: Vec<HostId> = (0..self.nodes).filter(|_| self.dice.chance(percent * 10)).collect();
        if chosen.is_empty() {
            chosen.push(self.somebody());
        }
        chosen
    }

    /// Do something `low` to `high` times.
    fn times(&mut self, low: u64, high: u64, mut what: impl FnMut(&mut Self)) {
        for _ in 0..self.dice.between(low, high) {
            what(self);
        }
    }

    /// Plan what users do: use topics and channels all the time, and delete some that are no longer used.
    fn users(&mut self) {
        for number in 0..self.nodes.min(40) as u64 * 2 {
            let at = self.dice.between(1_500, self.end);
            let (topic, channel) = (self.dice.below(12), self.dice.below(4));
            let channel = (number % 3 != 0).then(|| format!("channel-{channel}"));
            let user = self.somebody();
            self.at(
                at,
                Action::Request(user, Request::Use(name(&format!("topic-{topic}"), channel.as_deref()))),
            );
        }
        for number in 0..4 {
            let topic = format!("topic-{number}-to-go");
            self.times(1, 4, |plan| {
                let (at, user) = (plan.dice.between(1_500, plan.begin - 2_000), plan.somebody());
                plan.at(at, Action::Request(user, Request::Use(name(&topic, Some("channel-to-go")))));
            });
            let channel = (number % 2 == 1).then_some("channel-to-go");
            let (at, user) = (self.some_time(500), self.somebody());
            self.at(at, Action::Request(user, Request::Delete(name(&topic, channel))));
        }
    }
}

/// Return the name of a topic, or of a channel of it.
///
/// # Panics
///
/// When the name is not valid.
pub fn name(topic: &str, channel: Option<&str>) -> Name {
    let parsed = TopicName::new(topic).and_then(|topic| match channel {
        None => Ok(Name::topic(topic)),
        Some(channel) => Ok(Name::channel(topic, ChannelName::new(channel)?)),
    });
    parsed.unwrap_or_else(|invalid| panic!("{topic:?}, {channel:?}: {invalid}"))
}

fn join(plan: &mut Plan<'_>) {
    let late = plan.nodes / 2;
    let at = plan.some_time(5_000);
    let is_late = |action: &Action| matches!(action, Action::Start(host) if *host >= late.max(1));
    plan.actions.iter_mut().filter(|(_, action)| is_late(action)).for_each(|(when, _)| {
        *when = Duration::from_millis(at) + *when / 10;
    });
    plan.weather = Weather::CALM.with_loss(10);
}

fn crash(plan: &mut Plan<'_>) {
    plan.times(1, 6, |plan| {
        let (at, host) = (plan.some_time(5_000), plan.somebody());
        plan.at(at, Action::Kill(host));
        let down = [20, 500, 3_000, 15_000][plan.dice.index(4)];
        if plan.dice.chance(800) {
            plan.at(at + down, Action::Start(host));
        }
    });
    if plan.dice.chance(200) {
        // All nodes at once, as in a hasty upgrade.
        let at = plan.some_time(5_000);
        for host in plan.some(100) {
            plan.at(at, Action::Kill(host));
            let down = plan.dice.below(1_000);
            plan.at(at + 1 + down, Action::Start(host));
        }
    }
}

fn gone(plan: &mut Plan<'_>) {
    for host in plan.some(15) {
        let at = plan.some_time(1_000);
        plan.at(at, Action::TakeAway(host));
        if plan.dice.chance(500) {
            let down = plan.dice.between(100, 20_000);
            plan.at(at + down, Action::Start(host));
        }
    }
}

fn leave(plan: &mut Plan<'_>) {
    let at = plan.some_time(8_000);
    for host in plan.some(30) {
        let delay = plan.dice.below(500);
        plan.at(at + delay, Action::Request(host, Request::Leave));
        match plan.dice.below(4) {
            0 => plan.at(at + delay + 300, Action::Kill(host)),
            1 => plan.at(at + delay + 5_000, Action::Request(host, Request::Join)),
            _ => {}
        }
    }
}

fn pause(plan: &mut Plan<'_>) {
    for host in plan.some(5) {
        let length = [1_000, 3_000, 10_000, 60_000][plan.dice.index(4)];
        let at = plan.some_time(length);
        let length = length.min(plan.end - at);
        plan.at(at, Action::Pause(host, Duration::from_millis(length)));
    }
}

fn starve(plan: &mut Plan<'_>) {
    let (at, host) = (plan.some_time(15_000), plan.somebody());
    let length = plan.end - at;
    plan.at(at, Action::Starve(host, Duration::from_millis(length)));
}

fn starve_all(plan: &mut Plan<'_>) {
    plan.at(plan.end, Action::StarveAll);
}

fn split(plan: &mut Plan<'_>) {
    let at = plan.some_time(10_000);
    let sides = plan.dice.between(2, 3);
    for host in 0..plan.nodes {
        let side = usize::try_from(plan.dice.below(sides)).unwrap_or(0);
        plan.at(at, Action::Put(host, side));
    }
    // With three sides, two of them may still reach each other.
    let is_bridge = plan.dice.chance(500);
    for (a, b) in [(0, 1), (1, 2), (0, 2)] {
        if !is_bridge || (a, b) == (0, 2) {
            plan.at(at, Action::Cut(a, b));
            plan.at(at, Action::Cut(b, a));
        }
    }
}

fn lost_third(plan: &mut Plan<'_>) {
    // With 1,000 nodes, most of the run would go into spreading names that make no difference here.
    let uses_lasting_name = |action: &Action| matches!(action, Action::Request(_, Request::Use(name)) if !name.topic.as_str().ends_with("to-go"));
    plan.actions.retain(|(_, action)| !uses_lasting_name(action));
    plan.at(plan.end, Action::LoseThird);
}

fn one_way(plan: &mut Plan<'_>) {
    let at = plan.some_time(10_000);
    for host in plan.some(20) {
        plan.at(at, Action::Put(host, 1));
    }
    let (from, to) = if plan.dice.chance(500) { (0, 1) } else { (1, 0) };
    plan.at(at, Action::Cut(from, to));
}

fn flap(plan: &mut Plan<'_>) {
    let mut at = plan.some_time(12_000);
    while at < plan.end {
        for host in plan.some(30) {
            plan.at(at, Action::Put(host, 1));
        }
        plan.at(at, Action::Cut(0, 1));
        plan.at(at, Action::Cut(1, 0));
        plan.at(at + 1_000, Action::Heal);
        at += 2_000;
    }
}

fn weather(plan: &mut Plan<'_>) {
    plan.times(1, 3, |plan| {
        let pick = |plan: &mut Plan<'_>, from: [u64; 3]| from[plan.dice.index(3)];
        let (loss, twice, late) =
            (pick(plan, [10, 50, 250]), pick(plan, [0, 50, 300]), pick(plan, [0, 50, 300]));
        let at = plan.some_time(5_000);
        plan.at(at, Action::Weather(Weather { distance: plan.weather.distance, loss, twice, late }));
    });
}

fn wan(plan: &mut Plan<'_>) {
    plan.weather = Weather { distance: Distance::Wan, loss: 10, twice: 1, late: 10 };
    plan.profile = Profile::Wan;
    crash(plan);
}

fn clock(plan: &mut Plan<'_>) {
    const HOUR: i64 = 3_600_000;
    plan.times(1, 6, |plan| {
        // By design, a clock that is more than 48 hours ahead is not believed.
        let jumps = [-8_766 * HOUR, -HOUR, -5_000, 5_000, HOUR, 40 * HOUR];
        let jump = plan.dice.pick(&jumps).copied().unwrap_or(0);
        let (at, host) = (plan.some_time(0), plan.somebody());
        plan.at(at, Action::Clock(host, jump));
    });
}

fn twin(plan: &mut Plan<'_>) {
    let (at, host) = (plan.some_time(15_000), plan.somebody());
    let length = plan.dice.millis(3_000, 12_000);
    plan.at(at, Action::Twin(host, length));
}

fn flood(plan: &mut Plan<'_>) {
    let (at, host, count) = (plan.some_time(10_000), plan.somebody(), plan.dice.between(50, 300));
    plan.at(at, Action::Flood(host, usize::try_from(count).unwrap_or(0)));
}

fn poison(plan: &mut Plan<'_>) {
    let (at, host) = (plan.some_time(10_000), plan.somebody());
    let kind = plan.dice.pick(&Kind::ALL).copied().unwrap_or(Kind::Noise);
    plan.at(at, Action::Poison(host, kind));
    if plan.dice.chance(500) {
        plan.at(at, Action::Clock(host, 87_660 * 3_600_000));
    }
}

/// A generation that counts in milliseconds, of the day before a simulation begins.
const LONG: u64 = 1_767_139_200_000;

/// Upgrade one node after the other. The upgrade may stop half-way, or be taken back.
fn upgrade(plan: &mut Plan<'_>) {
    for host in 0..plan.nodes {
        if plan.dice.chance(300) {
            plan.at(0, Action::Age(host, LONG));
        }
    }
    plan.weather = Weather::CALM.with_loss(plan.dice.pick(&[0, 10]).copied().unwrap_or(0));
    let mut hosts: Vec<(u64, HostId)> = (0..plan.nodes).map(|host| (plan.dice.roll(), host)).collect();
    hosts.sort_unstable();
    let upgraded = usize::try_from(plan.dice.between(1, plan.nodes as u64)).unwrap_or(1);
    let back = usize::try_from(plan.dice.below(upgraded as u64 * 2)).unwrap_or(0);
    let mut steps = Vec::new();
    for (_, host) in hosts.iter().take(upgraded) {
        steps.push((*host, Release::Next));
    }
    for (_, host) in hosts.iter().take(upgraded).take(back) {
        steps.push((*host, Release::Current));
    }
    let apart = (plan.end - plan.begin) / (steps.len() as u64 + 1);
    for (turn, &(host, release)) in (0..).zip(&steps) {
        let at = plan.begin + turn * apart;
        plan.at(at, Action::Install(host, release));
        if plan.dice.chance(700) {
            plan.at(at, Action::Request(host, Request::Leave));
        }
        let down = plan.dice.between(50, 1_000);
        plan.at(at + 50, Action::Kill(host));
        plan.at(at + 50 + down, Action::Start(host));
        if steps.iter().skip(turn as usize + 1).all(|(other, _)| *other != host) {
            plan.at(at + down + 8_000, Action::Trust(host));
        }
    }
}

/// Replace up to half of the hosts, at once or within seconds. In some runs, the new ones come with an upgrade.
fn replace(plan: &mut Plan<'_>) {
    let is_upgrade = plan.dice.chance(300);
    let (from, spread) = (plan.some_time(12_000), [1, 1_000, 10_000][plan.dice.index(3)]);
    for host in plan.some(40).into_iter().take(plan.nodes / 2) {
        let at = from + plan.dice.below(spread);
        if plan.dice.chance(500) {
            plan.at(at, Action::Request(host, Request::Leave));
        }
        if is_upgrade {
            plan.at(at, Action::Install(host, Release::Next));
        }
        let reuses_address = plan.dice.chance(500);
        plan.at(at + 50, Action::Replace { host, reuses_address });
    }
}

fn all(plan: &mut Plan<'_>) {
    let parts =
        [crash, gone, leave, pause, starve, split, one_way, flap, weather, clock, twin, flood, poison];
    plan.times(2, 4, |plan| {
        let part = plan.dice.index(parts.len());
        parts[part](plan);
    });
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn plans_are_in_order_and_the_same_for_the_same_dice() {
        for scenario in SCENARIOS {
            for seed in 0..20 {
                let draw = || scenario.plan(&mut Dice::new(seed), 9).actions;
                let plan = draw();
                assert!(plan.is_sorted_by_key(|(at, _)| *at), "{}", scenario.name);
                assert_eq!(plan, draw());
                assert!(
                    plan.iter().any(|(_, action)| matches!(action, Action::Request(_, Request::Delete(_))))
                );
            }
        }
    }

    #[test]
    fn a_deleted_name_is_never_used_again() {
        for scenario in SCENARIOS {
            let plan = scenario.plan(&mut Dice::new(3), 30).actions;
            let deleted_from =
                plan.iter().position(|(_, action)| matches!(action, Action::Request(_, Request::Delete(_))));
            let to_go = |action: &Action| matches!(action, Action::Request(_, Request::Use(name)) if name.topic.as_str().ends_with("to-go"));
            let last_use = plan.iter().rposition(|(_, action)| to_go(action));
            assert!(last_use < deleted_from, "{}", scenario.name);
        }
    }
}

//! What can happen in a run. A scenario draws a [`Plan`] from the dice; the same dice draw the same plan.

pub mod regressions;

use std::time::Duration;

use bruit_machine::dice::Dice;
use bruit_plans::fault::Kind;

use self::regressions::REGRESSIONS;
use crate::plan::{
    Channel, Clients, Consumer, Durability, Errand, Joining, Place, Plan, Publisher, Setting, Stranger,
    Topic, faults::FOR_GOOD,
};

/// A named kind of trouble.
#[derive(Debug, Clone, Copy)]
pub struct Scenario {
    /// Its name on the command line.
    pub name: &'static str,
    /// What happens, in one line.
    pub about: &'static str,
    setting: Setting,
    /// Adds the trouble to a plan without any.
    draw: fn(&mut Plan, &mut Dice),
}

/// All scenarios. The first one is the default.
pub const SCENARIOS: [Scenario; 49] = [
    node("all", "a random mix of everything but flipped bits", all),
    node("calm", "no faults of the machine, only of the clients", |_, _| {}),
    node("backlog", "publishers are fast, and consumers take one message at a time", backlog),
    node("crash", "the process is killed, also between two disk operations", crash),
    node("power", "power is lost, and with it what was not synced", power),
    node("stop", "the node is asked to stop, and started again", stop),
    node("recovery", "crashes and power cuts in the middle of recovery", recovery),
    node("fsync", "syncs fail, then the process or the power goes", fsync),
    node("io", "reads and writes fail", io),
    node("broken", "no write succeeds for seconds", broken),
    node("full", "the disk fills up and has room again", full),
    node("flip", "bits flip at rest while the node is down", flip),
    node("slow", "the disk is slow, up to seconds a sync", slow),
    node("clock", "the wall clock jumps, and the process is killed", clock),
    node("letters", "messages fail and grow old, and the process is killed", dead_letters),
    node("keys", "messages have an order, and are published again, and the process is killed", keys),
    mesh("mesh-all", "a random mix of what can happen to a mesh", all),
    mesh("mesh-calm", "nodes find each other, and nothing goes wrong", |_, _| {}),
    mesh("mesh-join", "nodes start one after the other, or in two halves", join),
    mesh("mesh-crash", "processes are killed, for moments or long enough to be taken for dead", crash),
    mesh("mesh-power", "machines lose power, alone or all at once", power),
    mesh("mesh-stop", "nodes are asked to stop, and started again", stop),
    mesh("mesh-split", "the network falls apart, and heals", split),
    mesh("mesh-oneway", "packets get through in one direction only", one_way),
    mesh("mesh-weather", "datagrams are lost, doubled, damaged, and must be short", weather),
    mesh("mesh-clock", "wall clocks jump, each for itself", clock),
    mesh("mesh-stranger", "a node with another secret or cluster name wants to join", stranger),
    mesh("mesh-gone", "a node goes for good", gone),
    mesh("mesh-letters", "the same, with policies that change while the network falls apart", dead_letters),
    relay("relay-all", "a random mix of what can happen to nodes and links", all),
    relay("relay-calm", "nothing goes wrong but for what clients do", |_, _| {}),
    relay("relay-backlog", "publishers are fast, and consumers take one message at a time", backlog),
    relay("relay-crash", "processes are killed: owners, relays, or both", crash),
    relay("relay-power", "machines lose power, alone or all at once", power),
    relay("relay-stop", "nodes are asked to stop, and started again", stop),
    relay("relay-partition", "links are cut while clients reach both ends", split),
    relay("relay-mute", "QUIC alone is cut between two nodes, while they gossip", mute),
    relay("relay-oneway", "packets get through in one direction only", one_way),
    relay("relay-clock", "wall clocks jump, each for itself", clock),
    relay("relay-retire", "a node is drained, crashes meanwhile, and is thrown away", retire),
    copies("copies-calm", "nothing goes wrong but for what clients do", |_, _| {}),
    copies("copies-burn", "a disk is lost for good, under load", burn),
    copies("copies-away", "owners are away for so long that others serve their messages", away),
    copies("copies-letters", "messages fail and grow old while their owners are away", dead_letters_and_away),
    copies(
        "copies-history",
        "a node with history is lost or retired, and its messages are replayed",
        history,
    ),
    copies("copies-events", "a node is lost or retired, and its events are read", events),
    copies("copies-replay", "an owner returns in the middle of a replay", replay),
    copies("copies-all", "a disk is lost, and much else goes wrong", burn_and_all),
    relay("relay-fair", "ten owners with unequal backlogs, and one consumer", fair),
];

/// How often a sweep over all scenarios runs those about copies, while it runs each of the others once.
const ROUNDS: usize = 3;

type Draw = fn(&mut Plan, &mut Dice);

const fn node(name: &'static str, about: &'static str, draw: Draw) -> Scenario {
    Scenario { name, about, setting: Setting::Alone, draw }
}

const fn mesh(name: &'static str, about: &'static str, draw: Draw) -> Scenario {
    Scenario { name, about, setting: Setting::Mesh, draw }
}

const fn relay(name: &'static str, about: &'static str, draw: Draw) -> Scenario {
    Scenario { name, about, setting: Setting::Relay, draw }
}

const fn copies(name: &'static str, about: &'static str, draw: Draw) -> Scenario {
    Scenario { name, about, setting: Setting::Copies, draw }
}

impl Scenario {
    /// Return the scenario called `name`.
    pub fn find(name: &str) -> Option<Self> {
        SCENARIOS.into_iter().chain(REGRESSIONS).find(|scenario| scenario.name == name)
    }

    /// Return the scenarios to take in turn for a name on the command line: `node`, `mesh`, `relay`, `every`, or
    /// the name of one scenario.
    pub fn named(name: &str) -> Vec<Self> {
        let of = |setting| SCENARIOS.into_iter().filter(move |scenario| scenario.setting == setting);
        match name {
            "node" => of(Setting::Alone).collect(),
            "mesh" => of(Setting::Mesh).collect(),
            "relay" => of(Setting::Relay).collect(),
            "copies" => of(Setting::Copies).collect(),
            "every" => {
                let others = of(Setting::Alone).chain(of(Setting::Mesh)).chain(of(Setting::Relay));
                let others: Vec<Self> = others.collect();
                let rounds = others.chunks(others.len().div_ceil(ROUNDS));
                rounds.flat_map(|few| few.iter().copied().chain(of(Setting::Copies))).collect()
            }
            name => Self::find(name).into_iter().collect(),
        }
    }

    /// Draw a plan from `dice`.
    pub fn plan(&self, dice: &mut Dice) -> Plan {
        let mut plan = Plan::new(self.setting, &mut dice.fork(1));
        (self.draw)(&mut plan, dice);
        plan.faults.finish();

        // By default, a node whose peers have all stopped in order gives an `OK` on one disk. A plan that loses a disk cannot have that.
        let loses_disk =
            plan.nodes.gone.is_some() || plan.faults.list.iter().any(|it| it.kind == Kind::Destroy);
        plan.nodes.refuses_alone &= loses_disk || dice.fork(2).chance(250);
        plan
    }
}

fn crash(plan: &mut Plan, dice: &mut Dice) {
    for _ in 0..dice.between(1, 5) {
        plan.faults.end_one(dice, "kill");
    }
}

fn power(plan: &mut Plan, dice: &mut Dice) {
    for _ in 0..dice.between(1, 5) {
        plan.faults.end_one(dice, "power-off");
    }
    if dice.chance(300) {
        // All nodes at once.
        let (at, down) = (plan.faults.some_time(dice), dice.millis(20, 2_000));
        plan.faults.add(at, &format!("power-off all for {down:?}"));
    }
}

fn stop(plan: &mut Plan, dice: &mut Dice) {
    for _ in 0..dice.between(1, 4) {
        plan.faults.end_one(dice, "restart");
    }
}

fn crash_or_power(dice: &mut Dice) -> &'static str {
    if dice.chance(500) { "kill" } else { "power-off" }
}

fn recovery(plan: &mut Plan, dice: &mut Dice) {
    for _ in 0..dice.between(1, 3) {
        let operations = Vec::from_iter((0..dice.between(1, 3)).map(|_| dice.between(1, 60).to_string()));
        let how = crash_or_power(dice);
        plan.faults.once(dice, &format!("{how} any for 30ms with recoveries={}", operations.join(",")));
    }
}

/// End between `low` and `high` processes.
fn ends(plan: &mut Plan, dice: &mut Dice, low: u64, high: u64) {
    for _ in 0..dice.between(low, high) {
        let how = crash_or_power(dice);
        plan.faults.end_one(dice, how);
    }
}

fn fsync(plan: &mut Plan, dice: &mut Dice) {
    let faults = &mut plan.faults;
    for _ in 0..dice.between(1, 4) {
        match dice.below(3) {
            0 => faults.once(dice, "fail-disk any with syncs=once"),
            1 => faults.for_a_while(dice, 1_000, "fail-disk any with syncs=always"),
            _ => faults.for_a_while(dice, 3_000, "fail-disk any with syncs=30/1000"),
        }
    }
    ends(plan, dice, 1, 3);
}

fn io(plan: &mut Plan, dice: &mut Dice) {
    let faults = &mut plan.faults;
    for _ in 0..dice.between(1, 3) {
        match dice.below(3) {
            0 => faults.once(dice, "fail-disk any with writes=once"),
            1 => faults.for_a_while(dice, 800, "fail-disk any with writes=always"),
            _ => faults.for_a_while(dice, 3_000, "fail-disk any with writes=30/1000"),
        }
    }
    for _ in 0..dice.between(0, 3) {
        if dice.chance(500) {
            faults.once(dice, "fail-disk any with reads=once");
        } else {
            faults.for_a_while(dice, 1_000, "fail-disk any with reads=200/1000");
        }
    }
    ends(plan, dice, 0, 2);
}

fn broken(plan: &mut Plan, dice: &mut Dice) {
    // The disk does not count as slow, but publishes have time to arrive while a write is about to fail.
    plan.faults.add(Duration::ZERO, "slow-disk node0 by 10ms with transfers=10ms");
    for _ in 0..dice.between(1, 2) {
        plan.faults.for_a_while(dice, 5_000, "fail-disk any with writes=always");
    }
}

fn full(plan: &mut Plan, dice: &mut Dice) {
    for _ in 0..dice.between(1, 3) {
        let room = dice.below(400 * 1024);
        plan.faults.for_a_while(dice, 2_500, &format!("fill-disk any with room={room}"));
    }
    ends(plan, dice, 0, 2);
}

fn flip(plan: &mut Plan, dice: &mut Dice) {
    for _ in 0..dice.between(1, 3) {
        let bits = dice.between(1, 3);
        plan.faults.once(dice, &format!("damage any with bits={bits}"));
    }
}

fn slow(plan: &mut Plan, dice: &mut Dice) {
    for _ in 0..dice.between(1, 3) {
        let (sync, transfer) = ([20, 100, 500, 2_500][dice.index(4)], dice.between(1, 30));
        plan.faults.for_a_while(
            dice,
            4_000,
            &format!("slow-disk any by {sync}ms with transfers={transfer}ms"),
        );
    }
    ends(plan, dice, 0, 2);
}

fn clock(plan: &mut Plan, dice: &mut Dice) {
    clocks(plan, dice, &[1, 40, 700, 9_000, 3_600_000]);
    if dice.chance(500) {
        // One day, only once: after two, other nodes would no longer believe this clock.
        plan.faults.once(dice, "clock any by 24h");
    }
    ends(plan, dice, 0, 1);
}

/// Clocks jump by seconds. Another node serves the deferred messages of one that has burnt by its own clock: if the
/// burnt one's was ahead by an hour, they come an hour late, and the run does not wait for that.
fn seconds_apart(plan: &mut Plan, dice: &mut Dice) {
    clocks(plan, dice, &[1, 40, 700, 9_000]);
}

/// Have clocks jump back, or ahead by one of these milliseconds, some of them shortly before their node starts again.
fn clocks(plan: &mut Plan, dice: &mut Dice, ahead: &[i64]) {
    let faults = &mut plan.faults;
    for number in 0..dice.between(1, 5) {
        let (node, at) = (faults.some_node(dice), faults.some_time(dice));
        // Due times survive a restart, so they are wall-clock times: if the clock goes back by an hour, deferred
        // messages come an hour late. The run does not wait for that.
        let jumps: &[i64] = if dice.chance(500) { &[-1, -40, -700, -3_000, -9_000] } else { ahead };
        faults.add(at, &format!("clock node{node} by {}ms", jumps[dice.index(jumps.len())]));
        if number % 2 == 1 {
            // Starting with a wrong clock differs from seeing the clock jump.
            let (at, down) = (at + dice.millis(1, 1_000), dice.millis(20, 700));
            faults.add(at, &format!("kill node{node} for {down:?}"));
        }
    }
}

/// Messages arrive faster than consumers take them. The run is shorter than usual, as there are many messages.
fn backlog(plan: &mut Plan, _: &mut Dice) {
    plan.faults.end /= 2;
    let clients = &mut plan.clients;
    clients.pause_millis /= 5;
    if plan.nodes.members == 1 {
        let publisher = clients.publishers[0].clone();
        clients.publishers.resize(3, publisher);
        clients.window = 12;
    }
    clients.consumers.dedup_by_key(|consumer| (consumer.node, consumer.place));
    clients.consumers.iter_mut().for_each(|consumer| consumer.ready = Some((Duration::ZERO, 1)));
}

fn keys(plan: &mut Plan, dice: &mut Dice) {
    let node = plan.faults.some_node(dice);
    plan.clients.errands.push((Duration::ZERO, Errand::RepeatKeys([node, node])));
    let parts: [Draw; 4] = [crash, power, stop, recovery];
    for _ in 0..dice.between(1, 3) {
        parts[dice.index(parts.len())](plan, dice);
    }
}

fn dead_letters(plan: &mut Plan, dice: &mut Dice) {
    let (node, through) = (plan.faults.some_node(dice), plan.faults.some_node(dice));
    plan.clients.errands.push((Duration::ZERO, Errand::DeadLetters([node, through])));
    plan.clients.errands.push((dice.millis(0, 3_000), Errand::Replay(through)));
    let parts: [Draw; 5] = [crash, power, stop, split, one_way];
    let parts = if plan.nodes.members == 1 { &parts[..3] } else { &parts };
    for _ in 0..dice.between(1, 3) {
        parts[dice.index(parts.len())](plan, dice);
    }
}

fn join(plan: &mut Plan, dice: &mut Dice) {
    if dice.chance(300) {
        plan.nodes.joining = Joining::Halves;
        let half = plan.nodes.half();
        plan.clients.errands.push((dice.millis(2_000, 6_000), Errand::Introduce(half)));
    }
    plan.nodes.starts = (0..plan.nodes.members).map(|_| dice.millis(1, 4_000)).collect();
}

fn split(plan: &mut Plan, dice: &mut Dice) {
    for _ in 0..dice.between(1, 3) {
        let (one, other) = (plan.faults.some_node(dice), plan.faults.some_node(dice));
        let whom = if one != other && dice.chance(500) {
            format!("node{one} from node{other}")
        } else {
            let mut some: Vec<usize> =
                (0..plan.nodes.members).filter(|at| *at == one || dice.chance(350)).collect();
            some.truncate(plan.nodes.members - 1);
            Vec::from_iter(some.iter().map(|node| format!("node{node}"))).join(",")
        };
        plan.faults.cut(dice, &whom);
    }
}

/// Partition two random nodes, a few times.
fn between_two(plan: &mut Plan, dice: &mut Dice, whom: fn(usize, usize) -> String) {
    for _ in 0..dice.between(1, 4) {
        let (one, other) = (plan.faults.some_node(dice), plan.faults.some_node(dice));
        if one != other {
            plan.faults.cut(dice, &whom(one, other));
        }
    }
}

fn one_way(plan: &mut Plan, dice: &mut Dice) {
    between_two(plan, dice, |from, to| format!("node{from} to node{to}"));
}

fn mute(plan: &mut Plan, dice: &mut Dice) {
    between_two(plan, dice, |one, other| format!("node{one} from node{other} with only=quic"));
}

fn weather(plan: &mut Plan, dice: &mut Dice) {
    let lost = [10, 50, 250][dice.index(3)];
    let (doubled, damaged, longest) = (dice.below(100), dice.below(50), 1_232 + dice.index(241));
    let weather = format!("lost={lost}/1000 doubled={doubled}/1000 damaged={damaged}/1000 longest={longest}");
    let at = plan.faults.some_time(dice) / 2;
    plan.faults.add(at, &format!("delay all with {weather}"));
}

fn stranger(plan: &mut Plan, dice: &mut Dice) {
    plan.nodes.stranger = Some([Stranger::OtherSecret, Stranger::OtherCluster][dice.index(2)]);
    plan.clients.errands.push((Duration::ZERO, Errand::Intrude));
}

fn gone(plan: &mut Plan, dice: &mut Dice) {
    // Not the first node: the others may know no other.
    let node = 1 + dice.index(plan.nodes.members - 1);
    plan.nodes.gone = Some(node);
    plan.clients = Clients::new(plan, dice);
    let how = crash_or_power(dice);
    let at = Duration::from_millis(3_000) + plan.faults.some_time(dice) / 2;
    plan.faults.add(at, &format!("{how} node{node} for {FOR_GOOD:?}"));
}

/// The node that is retired has no other clients.
fn retire(plan: &mut Plan, dice: &mut Dice) {
    let node = 1 + dice.index(plan.nodes.members - 1);
    plan.nodes.gone = Some(node);
    plan.clients = Clients::new(plan, dice);
    let staying = plan.nodes.staying();
    let errand = Errand::Retire([node, staying[dice.index(staying.len())]]);
    plan.clients.errands.push((dice.millis(500, 4_000), errand));
    if dice.chance(300) {
        // Publishes are still being written when the node is asked whether it is empty.
        plan.faults.add(Duration::ZERO, &format!("slow-disk node{node} by 300ms with transfers=5ms"));
    }
    let parts: [Draw; 5] = [crash, power, stop, slow, split];
    for _ in 0..dice.below(3) {
        parts[dice.index(parts.len())](plan, dice);
    }
}

/// One machine burns. More would lose what only two nodes keep.
fn burn(plan: &mut Plan, dice: &mut Dice) {
    // The new machine begins to number its messages again.
    plan.nodes.namesakes = false;
    let down = if dice.chance(500) { dice.millis(20, 700) } else { dice.millis(2_000, 6_000) };
    plan.faults.once(dice, &format!("destroy any for {down:?}"));
}

fn away(plan: &mut Plan, dice: &mut Dice) {
    for _ in 0..dice.between(1, 3) {
        let (how, down) = (crash_or_power(dice), dice.millis(5_000, 12_000));
        plan.faults.once(dice, &format!("{how} any for {down:?}"));
    }
}

fn history(plan: &mut Plan, dice: &mut Dice) {
    lose_one(plan, dice, Errand::Outlive);
}

fn events(plan: &mut Plan, dice: &mut Dice) {
    lose_one(plan, dice, Errand::Events);
}

/// Have an errand throw a node away, among other faults.
fn lose_one(plan: &mut Plan, dice: &mut Dice, errand: fn([usize; 2]) -> Errand) {
    let node = 1 + dice.index(plan.nodes.members - 1);
    plan.nodes.gone = Some(node);
    plan.clients = Clients::new(plan, dice);
    plan.clients.errands.push((dice.millis(500, 3_000), errand([node, 0])));
    let parts: [Draw; 5] = [crash, power, stop, split, mute];
    for _ in 0..dice.below(3) {
        parts[dice.index(parts.len())](plan, dice);
    }
}

fn replay(plan: &mut Plan, dice: &mut Dice) {
    let node = 1 + dice.index(plan.nodes.members - 1);
    plan.clients.errands.push((Duration::ZERO, Errand::ReplayInFailover([node, 0])));
    plan.faults.end = plan.faults.end.max(Duration::from_secs(13));
    let (how, down) = (crash_or_power(dice), dice.millis(7_000, 9_000));
    plan.faults.add(Duration::from_secs(3), &format!("{how} node{node} for {down:?}"));
    let parts: [Draw; 3] = [crash, power, split];
    for _ in 0..dice.below(2) {
        parts[dice.index(parts.len())](plan, dice);
    }
}

fn dead_letters_and_away(plan: &mut Plan, dice: &mut Dice) {
    dead_letters(plan, dice);
    away(plan, dice);
}

fn burn_and_all(plan: &mut Plan, dice: &mut Dice) {
    burn(plan, dice);
    let parts: [Draw; 13] =
        [crash, power, stop, recovery, fsync, full, slow, seconds_apart, join, split, one_way, mute, weather];
    for _ in 0..dice.between(1, 3) {
        parts[dice.index(parts.len())](plan, dice);
    }
}

fn all(plan: &mut Plan, dice: &mut Dice) {
    let parts: [Draw; 14] =
        [crash, power, stop, recovery, fsync, io, full, slow, clock, join, split, one_way, mute, weather];
    // A single node has no network.
    let parts = if plan.nodes.members == 1 { &parts[..9] } else { &parts };
    for _ in 0..dice.between(1, 4) {
        parts[dice.index(parts.len())](plan, dice);
    }
}

/// A consumer on a node without messages starts when ten other nodes have all of theirs.
fn fair(plan: &mut Plan, dice: &mut Dice) {
    plan.nodes.members = 11;
    plan.nodes.starts = vec![Duration::ZERO; plan.nodes.members];
    plan.faults.members = plan.nodes.members;
    let channels = vec![Channel { name: "archive".to_owned(), ephemeral: false }];
    plan.topics = vec![Topic { name: "orders".to_owned(), durability: Durability::Fsync, channels }];
    let owner = |node| {
        // From a few to hundreds.
        let longest = 4 << dice.below(8);
        let backlog = Some(dice.between(1, longest));
        Publisher { node, topics: vec![0], comes_at: Duration::from_secs(1), backlog }
    };
    let publishers = (1..plan.nodes.members).map(owner).collect();
    let ready = Some((Duration::from_secs(3), [1, 5, 200][dice.index(3)]));
    let place = Place { topic: 0, channel: 0 };
    let consumers = vec![Consumer { node: 0, place, comes_at: Duration::ZERO, ready }];
    plan.clients = Clients { publishers, consumers, body_len: 60, ..Clients::default() };
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn plans_are_in_order_the_same_for_the_same_dice_and_about_nodes_that_exist() {
        for scenario in SCENARIOS {
            for seed in 0..50 {
                let plan = scenario.plan(&mut Dice::new(seed));
                assert_eq!(plan, scenario.plan(&mut Dice::new(seed)));
                let (nodes, faults, members) = (&plan.nodes, &plan.faults, plan.nodes.members);
                assert_eq!((faults.members, nodes.starts.len()), (members, members));
                assert!(faults.list.is_sorted_by_key(|fault| fault.at));
                for fault in faults.list.iter().filter(|fault| fault.kind == Kind::Partition) {
                    assert!(!fault.nodes().is_empty() && fault.nodes().len() < members, "{fault}");
                }
                assert!(faults.cuts(nodes).iter().all(|cut| cut.since <= cut.until));
            }
        }
    }

    #[test]
    fn every_topic_is_published_and_every_channel_consumed_by_nodes_that_stay() {
        let mut settings = BTreeSet::new();
        for scenario in SCENARIOS {
            for seed in 0..50 {
                let plan = scenario.plan(&mut Dice::new(seed));
                let (staying, Clients { publishers, consumers, .. }) = (plan.nodes.staying(), &plan.clients);
                for topic in 0..plan.topics.len() {
                    assert!(publishers.iter().any(|of| of.topics.contains(&topic)), "{}", scenario.name);
                    assert!(plan.topic(topic).channels.iter().any(|channel| !channel.ephemeral));
                }
                assert!(plan.places().all(|place| consumers.iter().any(|consumer| consumer.place == place)));
                let mut used = consumers.iter().map(|of| of.node).chain(publishers.iter().map(|of| of.node));
                assert!(used.all(|node| staying.contains(&node)));
                let at: BTreeSet<usize> = consumers.iter().map(|consumer| consumer.node).collect();
                settings.insert((staying.len().min(3), at.len().min(3)));
            }
        }
        assert!(settings.is_superset(&[(1, 1), (3, 1), (3, 2), (3, 3)].into()), "{settings:?}");
    }

    #[test]
    fn scenarios_are_found_by_their_names_and_settings() {
        for scenario in SCENARIOS {
            assert_eq!(Scenario::named(scenario.name).len(), 1);
            assert!(Scenario::named("every").iter().any(|other| other.name == scenario.name));
        }
        let settings = ["node", "mesh", "relay", "copies"].map(|name| Scenario::named(name).len());
        assert_eq!(settings.iter().sum::<usize>(), SCENARIOS.len());
        assert!(Scenario::named("peace").is_empty());
    }
}

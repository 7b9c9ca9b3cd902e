//! Situations that once broke an invariant, each described by its failure. Tests run them again.
//!
//! A bug that needs one particular moment has a test beside the code that was wrong, and is not here.

use std::time::Duration;

use bruit_machine::dice::Dice;

use super::{Scenario, copies, mesh, node};
use crate::plan::{Clients, Deletion, Durability, Errand, Place, Plan};

/// All regressions, oldest first.
pub const REGRESSIONS: [Scenario; 10] = [
    node(
        "sync-at-seal",
        "a sync that failed while a segment was sealed refused publishes for ever",
        sync_at_seal,
    ),
    mesh(
        "short-cut",
        "a suspicion that outlived a cut lasted for ever, as its subject never heard of it",
        short_cut,
    ),
    mesh(
        "delete-then-dark",
        "a deleted channel came back when all nodes lost power soon after",
        delete_then_dark,
    ),
    mesh("slow-clock", "a topic that a node with a slow clock deleted came back", slow_clock),
    mesh("half-heard", "a topic began without channels of which only the owner was known yet", half_heard),
    copies(
        "burnt-in-a-pause",
        "what a burnt node had in a paused channel stayed paused for ever",
        burnt_in_a_pause,
    ),
    mesh("many-starts", "other nodes no longer heard a node that had started a few times", many_starts),
    mesh(
        "refused-pause",
        "a node whose disk refused a pause never paused, if it lost power then",
        refused_pause,
    ),
    copies(
        "slow-clock-burnt",
        "the checker expected a replica to know that a burnt owner's clock was behind",
        slow_clock_burnt,
    ),
    copies(
        "late-keep",
        "a replica that heard of `keep` after it had taken over never fetched the history",
        late_keep,
    ),
];

/// Segments are small and fill up all the time, and every tenth of a second a sync fails.
fn sync_at_seal(plan: &mut Plan, _: &mut Dice) {
    plan.nodes.segment_size = 64 * 1024;
    (plan.clients.pause_millis, plan.clients.body_len) = (10, 1_000);
    for tenth in 1..40 {
        plan.faults.add(Duration::from_millis(tenth * 100), "fail-disk node0 with syncs=once");
    }
}

/// A node is cut off, in both directions or in one, for about as long as others suspect it.
fn short_cut(plan: &mut Plan, dice: &mut Dice) {
    let last = format!("node{}", plan.nodes.members - 1);
    let whom = &[last.clone(), format!("node0 to {last}"), format!("{last} to node0")][dice.index(3)];
    let (since, lasts) = (dice.millis(2_000, 3_000), dice.millis(1_000, 6_000));
    plan.faults.add(since, &format!("partition {whom} for {lasts:?}"));
}

fn delete_then_dark(plan: &mut Plan, dice: &mut Dice) {
    let at = Duration::from_secs(4);
    plan.clients.errands = vec![
        (at, Errand::DeleteChannel(Deletion { used_on: [0, 1], through: 2 })),
        (at, Errand::DeleteTopic(Deletion { used_on: [0, 1], through: 2 })),
    ];
    let (dark_at, down) = (at + dice.millis(5, 300), dice.millis(20, 1_000));
    plan.faults.add(dark_at, &format!("power-off all for {down:?}"));
}

fn slow_clock(plan: &mut Plan, dice: &mut Dice) {
    plan.faults.add(Duration::from_millis(1), "clock node2 by -9s");
    let delete =
        |_| (dice.millis(1_000, 6_000), Errand::DeleteTopic(Deletion { used_on: [0, 1], through: 2 }));
    plan.clients.errands = (0..4).map(delete).collect();
}

/// Many channels are made while a quarter of the datagrams is lost, so that the news of them arrives in pieces.
fn half_heard(plan: &mut Plan, dice: &mut Dice) {
    plan.faults.add(Duration::ZERO, "delay all with lost=250/1000");
    let make =
        |number: usize| (dice.millis(1_000, 6_000), Errand::MakeChannels([number % 3, (number + 1) % 3]));
    plan.clients.errands = (0..12).map(make).collect();
}

/// Whoever resumes the channel does not reach its owner any more, and nobody has taken over the messages yet.
fn burnt_in_a_pause(plan: &mut Plan, dice: &mut Dice) {
    let Some(topic) = plan.topics.iter().position(|topic| topic.durability == Durability::Fsync) else {
        return;
    };
    let paused = Place { topic, channel: 0 };
    let (at, until) = (Duration::from_millis(1_500), Duration::from_millis(3_500));
    plan.clients.errands = vec![(at, Errand::Pause(paused, until))];
    let node = plan.faults.some_node(dice);
    let (burns_at, down) = (dice.millis(2_000, 3_400), dice.millis(20, 700));
    plan.faults.add(burns_at, &format!("destroy node{node} for {down:?}"));
}

fn many_starts(plan: &mut Plan, dice: &mut Dice) {
    for half in 2..10 {
        plan.faults
            .add(Duration::from_millis(half * 500), &format!("kill node1 for {:?}", dice.millis(10, 200)));
    }
}

/// Each time, the disk of a node may refuse what the node writes about a pause, and the power goes before it tries again.
fn refused_pause(plan: &mut Plan, dice: &mut Dice) {
    plan.clients.errands.clear();
    for second in 2..7 {
        let at = Duration::from_secs(second);
        plan.clients.errands.push((at, Errand::DeleteChannel(Deletion { used_on: [2, 2], through: 0 })));
        let fails = at + dice.millis(5, 60);
        let down = dice.millis(20, 200);
        plan.faults.add(fails, "fail-disk node2 with syncs=once");
        plan.faults.add(fails + dice.millis(30, 90), &format!("power-off node2 for {down:?}"));
    }
}

/// Replicas take over while deferred messages are waiting, whose due times come from a clock that is behind.
fn slow_clock_burnt(plan: &mut Plan, dice: &mut Dice) {
    let (burns_at, down) = (dice.millis(4_000, 5_000), dice.millis(20, 200));
    plan.faults.add(Duration::from_millis(1), "clock node1 by -700ms");
    plan.faults.add(burns_at, &format!("destroy node1 for {down:?}"));
}

/// The owner is cut off while it gets its policy, so the others hear of it one by one, and it is lost right afterwards.
fn late_keep(plan: &mut Plan, dice: &mut Dice) {
    let (owner, at) = (plan.nodes.members - 1, dice.millis(1_200, 1_500));
    plan.nodes.gone = Some(owner);
    plan.clients = Clients::new(plan, dice);
    plan.clients.errands = vec![(at, Errand::Outlive([owner, 0]))];
    let (since, until) = (Duration::from_millis(50), at + dice.millis(100, 300));
    plan.faults.add(since, &format!("partition node{owner} for {:?}", until - since));
}

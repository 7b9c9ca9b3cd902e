//! Decides which acknowledged messages a channel has lost, message by message. Pure.
//!
//! A channel owes a message until a consumer has finished it. One that it owes, and that no node has in the channel or
//! among its dead letters, is lost. Publishers learn no ids, so messages are matched by the fingerprints of their bodies.
//!
//! **Invariant:** totals are never subtracted from each other to arrive at "nothing is lost". What cannot be judged is
//! [`Loss::NotCounted`].

use std::{collections::BTreeMap, fmt};

use crate::{
    fault::{Fault, Kind},
    ledger::{Held, Id, Ledger, Publish},
    operations::{Operation, Verb},
    plan::Plan,
};

/// How long a change takes to reach the nodes that can be reached.
const SPREAD_MS: u64 = 2000;
/// For how long nodes keep all finished messages for channels that may have been created beyond a partition.
const SHORT_PARTITION_MS: u64 = 15_000;

/// What one channel owes, and what has become of it. `P` says where a message came from.
#[derive(Debug)]
pub struct Account<P> {
    /// The body of each acknowledged message that belongs to the channel.
    pub owed: Vec<(P, u64)>,
    /// The body of each message that is finished or known to be stored. Equal bodies count as often as they occur.
    pub found: Vec<u64>,
    /// How many messages the nodes say they have, beside those that they could list.
    pub unlisted: u64,
}

/// The verdict on one channel.
#[derive(Debug, PartialEq, Eq)]
pub enum Loss<P> {
    /// Exactly these are lost.
    Counted(Vec<P>),
    /// This many are lost for certain. Which ones, and whether there are more, cannot be told.
    AtLeast(u64),
    NotCounted(Reason),
}

/// Why the losses of a channel cannot be counted.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Reason {
    /// The key of a policy that removes messages on purpose.
    Policy(String),
    Ephemeral,
    NotInPlan,
    NotSettled,
    NotListed,
    NoAnswer,
    /// A request to delete or empty it got no answer, and may have taken effect at any time.
    Removal,
}

impl<P> Account<P> {
    /// Match what is owed with what was found.
    pub fn loss(self) -> Loss<P> {
        let missing = unmatched(self.owed, self.found);
        match (missing.len() as u64).saturating_sub(self.unlisted) {
            _ if missing.is_empty() || self.unlisted == 0 => Loss::Counted(missing),
            0 => Loss::NotCounted(Reason::NotListed),
            certain => Loss::AtLeast(certain),
        }
    }
}

impl<P> Loss<P> {
    /// How many messages are known to be lost. `None` if they were not counted.
    pub fn count(&self) -> Option<u64> {
        match self {
            Self::Counted(lost) => Some(lost.len() as u64),
            Self::AtLeast(count) => Some(*count),
            Self::NotCounted(_) => None,
        }
    }
}

impl fmt::Display for Reason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Policy(key) => write!(f, "its policy {key} drops messages"),
            Self::Ephemeral => f.write_str("it is ephemeral"),
            Self::NotInPlan => f.write_str("it is not among the plan's [topics], and may have begun late"),
            Self::NotSettled => f.write_str("the nodes were not asked what they still have"),
            Self::Removal => f.write_str("a request to delete or empty it was not answered"),
            Self::NoAnswer => f.write_str("a node did not say what it still has"),
            Self::NotListed => f.write_str("the nodes could not list all that is left in it"),
        }
    }
}

/// The messages of `owed` for which `found` has no body left.
fn unmatched<P>(owed: Vec<(P, u64)>, found: impl IntoIterator<Item = u64>) -> Vec<P> {
    let mut spare = BTreeMap::<u64, u64>::new();
    for body in found {
        *spare.entry(body).or_default() += 1;
    }
    let mut take = |body: u64| spare.get_mut(&body).filter(|count| **count > 0).map(|count| *count -= 1);
    owed.into_iter().filter(|(_, body)| take(*body).is_none()).map(|(origin, _)| origin).collect()
}

/// Judge a `topic/channel` of a run.
pub(crate) fn judge<'a>(plan: &Plan, ledger: &'a Ledger, queue: &str) -> Loss<&'a Publish> {
    if let Some(reason) = obstacle(plan, queue) {
        return Loss::NotCounted(reason);
    }
    let Some(backlogs) = &ledger.backlogs else { return Loss::NotCounted(Reason::NotSettled) };
    if removed_until(ledger, queue) == Some(u64::MAX) {
        return Loss::NotCounted(Reason::Removal);
    }

    // By id, so that a message counts once although it is both finished and still stored.
    let mut found = Vec::from_iter(settled(plan, ledger, queue));
    let mut unlisted = 0;
    match ledger.held.get(queue) {
        Some(Held { waiting, dead }) => found.extend(waiting.iter().chain(dead)),
        None => unlisted = backlogs.get(queue).map_or(0, |backlog| backlog.left + backlog.dead),
    }
    found.sort_unstable();
    found.dedup();

    let found = found.into_iter().map(|(_, body)| body).collect();
    let loss = Account { owed: owed(ledger, queue), found, unlisted }.loss();
    if ledger.is_partial && loss.count() != Some(0) { Loss::NotCounted(Reason::NoAnswer) } else { loss }
}

/// The publishes of the messages that still wait for their first delivery.
pub(crate) fn waiting<'a>(ledger: &'a Ledger, queue: &str) -> Vec<&'a Publish> {
    let mut undelivered = unmatched(owed(ledger, queue), ledger.messages(queue).map(|it| it.body));
    if let Some(backlogs) = &ledger.backlogs {
        // Queues deliver roughly in order, so those that are left are the latest.
        let left = backlogs.get(queue).map_or(0, |backlog| backlog.left as usize);
        undelivered.drain(..undelivered.len().saturating_sub(left));
    }
    undelivered
}

/// What keeps a channel's losses from being counted, whatever happens in the run.
pub(crate) fn obstacle(plan: &Plan, queue: &str) -> Option<Reason> {
    if queue.contains("#ephemeral") {
        return Some(Reason::Ephemeral);
    }
    if !plan.channels.iter().any(|planned| planned == queue) {
        return Some(Reason::NotInPlan);
    }
    let dead_letters = format!("{queue}.dead");
    let mut policies = plan.policies_of(queue).into_iter().chain(plan.policies_of(&dead_letters));
    let dropping = policies.find(|policy| match policy.key.as_str() {
        "dedupe" | "only" => true,
        "expire" => !policy.makes_dead_letters(),
        "max-depth" => policy.value.ends_with("drop"),
        _ => false,
    });
    dropping.map(|policy| Reason::Policy(policy.key))
}

/// Whether a channel drops the messages that its consumers keep failing at. Each of those was delivered.
pub(crate) fn drops_failures(plan: &Plan, queue: &str) -> bool {
    plan.policies_of(queue).iter().any(|policy| policy.key == "max-attempts" && !policy.makes_dead_letters())
}

/// The id and the body of each message that the channel is done with.
fn settled<'a>(plan: &Plan, ledger: &'a Ledger, queue: &str) -> impl Iterator<Item = (Id, u64)> + 'a {
    let delivery_is_enough = drops_failures(plan, queue);
    let all = ledger.messages(queue).chain(ledger.messages(&format!("{queue}.dead")));
    all.filter(move |it| delivery_is_enough || it.finished.is_some()).map(|it| (it.id, it.body))
}

/// Each message that was acknowledged during the plan, and that no fault has removed from the channel on purpose.
fn owed<'a>(ledger: &'a Ledger, queue: &str) -> Vec<(&'a Publish, u64)> {
    let removed_until = removed_until(ledger, queue);
    let publishes = ledger.publishes(queue).iter();
    publishes
        .filter(|it| removed_until.is_none_or(|until| it.sent > until))
        .filter(|it| ledger.ended.is_none_or(|end| it.answered <= end))
        .flat_map(|it| it.bodies.iter().map(move |body| (it, *body)))
        .collect()
}

/// What was published up to this time may have been removed from a `topic/channel` on purpose, or have come while the
/// channel did not exist. It is `u64::MAX` as long as a removal is not known to be over.
pub(crate) fn removed_until(ledger: &Ledger, queue: &str) -> Option<u64> {
    let operations = || ledger.operations.iter().filter(|it| it.is_about(queue));
    let made_again = |deletion: &Operation| {
        // Where both sides of a partition delete a channel and make it again, each does so in its own time.
        let is_heard = |it: &Operation| it.fault == deletion.fault || !is_cut_off(ledger, it, deletion.node);
        let creations = operations().filter(|it| it.verb == Verb::Create && it.channel.is_some());
        let deleted = deletion.answered?;
        creations.filter(|it| it.sent >= deleted && is_heard(it)).find_map(|it| it.answered)
    };
    let ends = operations().filter_map(|it| match it.verb {
        Verb::Empty => Some(it.answered),
        Verb::Delete => Some(made_again(it)),
        Verb::Create | Verb::Replay => None,
    });
    ends.map(|end| end.map_or(u64::MAX, |end| end + SPREAD_MS + clock_error_ms(ledger))).max()
}

/// Whether a publish was `sent` to an `owner` that a long partition kept from hearing that its `topic/channel` was made again.
/// Its disk cannot say what that channel has finished. The audit does not follow the message, but it counts if it is lost.
pub(crate) fn was_beyond_partition(
    plan: &Plan,
    ledger: &Ledger,
    queue: &str,
    owner: &str,
    sent: u64,
) -> bool {
    let Some(node) = plan.nodes.iter().position(|(name, _)| name == owner) else {
        return false;
    };
    let creations = ledger.operations.iter().filter(|it| it.verb == Verb::Create && it.channel.is_some());
    creations.filter(|it| it.is_about(queue) && it.sent <= sent).any(|creation| {
        let parts =
            |fault: &Fault| fault.separates(creation.node, node) || fault.separates(node, creation.node);
        let partitions =
            ledger.faults.values().filter(|(fault, _)| fault.kind == Kind::Partition && parts(fault));
        let mut partitions =
            Vec::from_iter(partitions.map(|(fault, end)| (fault.at.as_millis() as u64, *end)));
        partitions.sort_unstable();

        // One partition may follow another before the news has got through.
        let (mut from, mut until) = (creation.sent, creation.sent);
        for (begin, end) in partitions {
            if begin <= until + SPREAD_MS && end >= until {
                (from, until) = (from.min(begin), end);
            }
        }
        until - from > SHORT_PARTITION_MS && sent <= until
    })
}

/// Whether a partition lay between a node and the one that got a request.
fn is_cut_off(ledger: &Ledger, request: &Operation, node: usize) -> bool {
    ledger.faults.values().filter(|(fault, _)| fault.kind == Kind::Partition).any(|(fault, end)| {
        let is_in_force = (fault.at.as_millis() as u64..=*end).contains(&request.sent);
        is_in_force && (fault.separates(request.node, node) || fault.separates(node, request.node))
    })
}

/// The most by which the clocks of two nodes have differed. Nodes compare times to decide what a removal takes.
pub(crate) fn clock_error_ms(ledger: &Ledger) -> u64 {
    let jumps = ledger.faults.values().filter(|(fault, _)| fault.kind == Kind::Clock);
    jumps.map(|(fault, _)| fault.by.as_millis() as u64).sum()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{ledger::Backlog, scene::Scene};

    const BILLING: &str = "orders/billing";

    fn lost(scene: &Scene, queue: &str) -> Result<u64, Reason> {
        match judge(&scene.plan, &scene.ledger, queue) {
            Loss::NotCounted(reason) => Err(reason),
            loss => Ok(loss.count().unwrap()),
        }
    }

    fn settle(scene: &mut Scene, left: u64, dead: u64) {
        let backlog = Backlog { left, dead, ..Backlog::default() };
        scene.ledger.backlogs = Some([(BILLING.to_owned(), backlog)].into());
    }

    #[test]
    fn dead_letters_and_messages_in_flight_do_not_cancel_out_other_messages() {
        let mut scene = Scene::new("");
        ["lost", "dead", "in flight"].into_iter().for_each(|body| scene.publish(body));
        let [dead, in_flight] = ["dead", "in flight"].map(|body| scene.deliver(BILLING, body));
        settle(&mut scene, 1, 1);
        scene.ledger.held.insert(BILLING.to_owned(), Held { waiting: vec![in_flight], dead: vec![dead] });
        assert_eq!(lost(&scene, BILLING), Ok(1));
    }

    #[test]
    fn a_delivery_without_a_finish_is_not_enough_unless_a_policy_drops_failures() {
        for (plan, expected) in [("", 1), ("policies.'*/billing'.max-attempts = '3 drop'", 0)] {
            let mut scene = Scene::new(plan);
            scene.publish("a");
            scene.deliver(BILLING, "a");
            settle(&mut scene, 0, 0);
            assert_eq!(lost(&scene, BILLING), Ok(expected));
            scene.finish(BILLING, "a");
            assert_eq!(lost(&scene, BILLING), Ok(0));
        }
    }

    #[test]
    fn a_message_that_is_finished_and_still_stored_stands_for_one_publish() {
        let mut scene = Scene::new("");
        ["same", "same"].into_iter().for_each(|body| scene.publish(body));
        let stored = scene.deliver(BILLING, "same");
        scene.finish(BILLING, "same");
        settle(&mut scene, 1, 0);
        scene.ledger.held.insert(BILLING.to_owned(), Held { waiting: vec![stored], dead: Vec::new() });
        assert_eq!(lost(&scene, BILLING), Ok(1));
    }

    #[test]
    fn a_policy_stops_the_count_only_where_it_drops_messages() {
        let mut scene = Scene::new("[policies]\n'*/*'.expire = '1m'\n'orders/billing'.expire = '1m dead'");
        scene.publish("a");
        assert_eq!(lost(&scene, BILLING), Err(Reason::NotSettled));
        settle(&mut scene, 0, 0);
        assert_eq!(lost(&scene, BILLING), Ok(1));
        assert_eq!(lost(&scene, "orders/mail"), Err(Reason::Policy("expire".to_owned())));
        assert_eq!(lost(&scene, "orders/other"), Err(Reason::NotInPlan));
    }

    #[test]
    fn a_deletion_excuses_what_was_published_until_the_channel_was_made_again() {
        let mut scene = Scene::new("");
        scene.publish("before");
        scene.operate(Verb::Delete, BILLING);
        settle(&mut scene, 0, 0);
        assert_eq!(lost(&scene, BILLING), Err(Reason::Removal));
        scene.now = 10_000;
        scene.publish("between");
        scene.operate(Verb::Create, BILLING);
        scene.now = 20_000;
        scene.publish("after");
        assert_eq!((lost(&scene, BILLING), lost(&scene, "orders/mail")), (Ok(1), Ok(3)));
    }

    #[test]
    fn another_faults_creation_ends_a_deletion_unless_it_is_beyond_a_partition() {
        let removed = |plan| {
            let mut scene = Scene::new(plan);
            scene.operate(Verb::Delete, BILLING);
            for (now, node, fault) in [(10_000, 1, 7), (20_000, 0, 0)] {
                scene.now = now;
                scene.operate(Verb::Create, BILLING);
                let creation = scene.ledger.operations.last_mut().unwrap();
                (creation.node, creation.fault) = (node, fault);
            }
            removed_until(&scene.ledger, BILLING).unwrap() - SPREAD_MS
        };
        assert_eq!(removed("faults = '0s partition n3 for 1m'"), 10_000);
        assert_eq!(removed("faults = '0s partition n2 for 1m'"), 20_000);
    }

    #[test]
    fn only_a_long_partition_hides_a_new_channel_from_a_node_and_the_loss_counts_all_the_same() {
        let is_beyond = |partitions: &str| {
            let mut scene = Scene::new(&format!("faults = {partitions}"));
            scene.now = 10_000;
            [Verb::Delete, Verb::Create].into_iter().for_each(|verb| scene.operate(verb, BILLING));
            scene.ledger.operations.iter_mut().for_each(|it| it.node = 1);
            scene.now = 20_000;
            scene.publish("a");
            settle(&mut scene, 0, 0);
            assert_eq!(lost(&scene, BILLING), Ok(1));
            was_beyond_partition(&scene.plan, &scene.ledger, BILLING, "n1", scene.now)
        };
        assert!(is_beyond("'9s partition n1 for 16s'"));
        assert!(is_beyond("['9s partition n1 for 8s', '17s partition n2 for 8s']"));
        for other in [
            "9s partition n1 for 15s",
            "9s partition n3 for 1m",
            "18s partition n1 for 1m",
            "0s partition n1 for 19s",
        ] {
            assert!(!is_beyond(&format!("'{other}'")), "{other}");
        }
    }

    #[test]
    fn a_backlog_that_was_not_listed_gives_a_lower_bound_or_no_count() {
        let mut scene = Scene::new("");
        ["a", "b", "c"].into_iter().for_each(|body| scene.publish(body));
        settle(&mut scene, 1, 0);
        assert!(matches!(judge(&scene.plan, &scene.ledger, BILLING), Loss::AtLeast(2)));
        settle(&mut scene, 2, 1);
        assert_eq!(lost(&scene, BILLING), Err(Reason::NotListed));
        settle(&mut scene, 0, 0);
        scene.ledger.is_partial = true;
        assert_eq!(lost(&scene, BILLING), Err(Reason::NoAnswer));
    }
}

//! The check `removed`: what was acknowledged before a channel was emptied or deleted is not delivered after the answer.
//!
//! Both "before" and "after" are as the clients saw them. No node's clock comes into it.

use std::collections::BTreeMap;

use super::{
    Check, Violations,
    schedule::{Period, Schedule, before},
};
use crate::{
    evidence::Refusal,
    excuse::{Excuse, first_excuse},
    fault::{Fault, Kind},
    ledger::{Delivered, Publish},
    operations::{Operation, REJOIN_MS, Verb},
    plan::topic_of,
    report::clock,
};

/// How long a message takes from its owner to a consumer's socket, besides the distance between the hosts.
const TRANSIT_MS: u64 = 50;
/// How long before its `OK` a publish may have been refused by another node.
const RETRY_MS: u64 = 10_000;

/// A message that was first delivered after the answer to a removal that should have taken it.
struct Comeback<'a> {
    schedule: &'a Schedule<'a>,
    queue: &'a str,
    removal: &'a Operation,
    answered: u64,
    publish: &'a Publish,
    message: &'a Delivered,
}

pub(super) fn judge(schedule: &Schedule<'_>, queue: &str, found: &mut Violations) {
    let ledger = schedule.ledger;
    // Emptying a topic leaves what its channels have.
    let removes = |it: &&Operation| {
        it.is_about(queue) && (it.verb == Verb::Delete || (it.verb == Verb::Empty && it.channel.is_some()))
    };
    // A delivery of a body that was acknowledged twice may be of the later message.
    let bodies = ledger.publishes(queue).iter().flat_map(|it| it.bodies.iter().map(move |body| (*body, it)));
    let latest: BTreeMap<u64, &Publish> = bodies.collect();

    for removal in ledger.operations.iter().filter(removes) {
        let Some(answered) = removal.answered else { continue };
        let is_earlier = |publish: &&Publish| publish.answered < removal.sent;
        found.judge(Check::Removed, latest.values().copied().filter(is_earlier).count());

        for message in ledger.messages(queue).filter(|it| it.first > answered) {
            let Some(publish) = latest.get(&message.body).copied().filter(is_earlier) else { continue };
            let comeback = |publish| Comeback { schedule, queue, removal, answered, publish, message };
            // Or of the earlier one, at an owner that has missed the removal.
            let mut all = ledger.publishes(queue).iter().filter(|it| it.bodies.contains(&message.body));
            let excuse = comeback(publish).excuse().or_else(|| {
                all.any(|it| comeback(it).has_unreached_owner()).then_some(Excuse::OwnerDidNotFollow)
            });
            found.accuse(Check::Removed, message.first, excuse, || {
                let how = if removal.verb == Verb::Delete { "deleted" } else { "emptied" };
                format!(
                    "{queue} delivers a message that {} has acknowledged and that was {how} at {}, {} ms after the answer",
                    publish.party.node,
                    clock(removal.sent),
                    message.first - answered
                )
            });
        }
    }
}

impl Comeback<'_> {
    fn excuse(&self) -> Option<Excuse> {
        let sets_back = Fault::sets_disk_back;
        first_excuse! {
            self.is_replayed() => Replayed,
            self.was_in_no_channel() || self.was_held_back() => NoChannel,
            self.was_on_its_way() => OnItsWay,
            self.may_be_another_attempt() => OtherAttempt,
            self.has_unreached_owner() => OwnerDidNotFollow,
            self.owners().iter().any(|owner| self.may_be_from_stale_replica(*owner)) => ReplicaDidNotFollow,
            self.schedule.any(&self.meanwhile(), sets_back) => DiskSetBack,
        }
    }

    fn owners(&self) -> Vec<usize> {
        let Publish { party, sent, answered, .. } = self.publish;
        self.schedule.possible_owners(topic_of(self.queue), &party.node, &(*sent..=*answered))
    }

    fn has_unreached_owner(&self) -> bool {
        self.owners().into_iter().any(|owner| !self.has_followed(owner) && !self.had_reachable_copy(owner))
    }

    /// From the request until the delivery.
    const fn meanwhile(&self) -> Period {
        self.removal.sent..=self.message.first
    }

    fn operations(&self) -> impl Iterator<Item = &Operation> {
        self.schedule.ledger.operations.iter().filter(|it| it.is_about(self.queue))
    }

    /// A replay that was over before the removal began is taken by it, like any other backlog.
    fn is_replayed(&self) -> bool {
        let mut replays = self.operations().filter(|it| matches!(it.verb, Verb::Replay | Verb::Redrive));
        replays.any(|it| it.ended() >= self.removal.sent && it.sent <= self.message.first)
    }

    /// What is published after a deletion waits for the next channel, and removing one that is not there takes nothing.
    fn was_in_no_channel(&self) -> bool {
        let is_made_again = |deletion: &Operation| {
            let mut creations =
                self.operations().filter(|it| it.verb == Verb::Create && it.channel.is_some());
            creations.any(|it| {
                it.sent >= deletion.ended() && it.answered.is_some_and(|at| at <= self.removal.sent)
            })
        };
        let mut earlier =
            self.operations().filter(|it| it.verb == Verb::Delete && it.sent <= self.publish.answered);
        self.removal.channel.is_some() && earlier.any(|it| !is_made_again(it))
    }

    /// Whether its topic was paused from the publish until a channel was emptied or deleted.
    fn was_held_back(&self) -> bool {
        let published = self.publish.answered..=self.publish.answered;
        let mut faults = self.schedule.during(&published);
        self.removal.channel.is_some()
            && faults.any(|(it, lasts)| it.pauses(topic_of(self.queue)) && lasts.contains(&self.removal.sent))
    }

    /// Whether it may have left its node before the answer.
    fn was_on_its_way(&self) -> bool {
        let transit_ms = TRANSIT_MS + self.schedule.round_trip_ms(self.answered);
        let around = self.answered..=self.answered + transit_ms;
        let relay = self.message.steps.first().and_then(|step| self.schedule.position(&step.party.node));
        let held_until = self.schedule.during(&around).map(|(fault, lasts)| match fault.kind {
            Kind::Delay | Kind::Throttle | Kind::SlowCpu => self.answered + 2 * fault.by.as_millis() as u64,
            Kind::Stall if relay.is_some_and(|node| fault.nodes().contains(&node)) => *lasts.end(),
            Kind::Partition | Kind::Stall if fault.hits_consumers_of(self.queue) => *lasts.end(),
            _ => self.answered,
        });
        self.message.first <= held_until.fold(self.answered, u64::max).saturating_add(transit_ms)
    }

    /// An attempt without an answer may be stored at any time. One that was refused may be stored by the node that refused it,
    /// or by the home.
    fn may_be_another_attempt(&self) -> bool {
        let evidence = self.schedule.evidence;
        let refusals = evidence
            .refusals
            .iter()
            .filter(|it| before(self.publish.sent, RETRY_MS).contains(&it.at) || self.may_refuse_late(it));
        let topic = topic_of(self.queue);
        let may_have_stored = |it: &Refusal| match it.topic.as_deref() == Some(topic) {
            true => self.schedule.possible_owners(topic, &it.node, &before(it.at, RETRY_MS)),
            false => Vec::from_iter(self.schedule.position(&it.node)),
        };
        evidence.unanswered.iter().any(|it| it.bodies.contains(&self.message.body))
            || refusals.flat_map(may_have_stored).any(|node| !self.has_followed(node))
    }

    /// Whether a refusal may answer an earlier attempt that met a hung disk. Its producer has long gone to another node by then.
    fn may_refuse_late(&self, refusal: &Refusal) -> bool {
        let schedule = self.schedule;
        let attempts = schedule.ledger.attempts.get(topic_of(self.queue));
        let Some((attempts, node)) = attempts.zip(schedule.position(&refusal.node)) else { return false };
        let holds_up = |(fault, lasts): (&Fault, Period)| {
            fault.kind == Kind::HangDisk
                && fault.nodes().contains(&node)
                && (self.publish.sent..=lasts.end() + RETRY_MS).contains(&refusal.at)
        };
        let mut earlier = attempts.of(self.message.body).filter(|it| it.sent < self.publish.sent);
        earlier
            .any(|it| attempts.answered(it).is_none() && schedule.during(&(it.sent..=it.sent)).any(holds_up))
    }

    /// Whether the answer speaks for the disk that a node had when the message was published.
    fn has_followed(&self, node: usize) -> bool {
        let schedule = self.schedule;
        let asked = self.removal.node;
        // The answer cannot name a node that is no live member in the eyes of the one that was asked.
        let lately = self.removal.sent.saturating_sub(REJOIN_MS)..=self.answered;
        let parts = |fault: &Fault| match fault.kind {
            Kind::Partition => fault.separates(asked, node) || fault.separates(node, asked),
            Kind::Stall => fault.nodes().contains(&node) || fault.nodes().contains(&asked),
            // These may or may not hold a node up for too long, and the answer tells.
            Kind::Delay
            | Kind::Throttle
            | Kind::SlowCpu
            | Kind::SlowDisk
            | Kind::HangDisk
            | Kind::FailDisk
            | Kind::FillDisk => self.removal.missing.contains(&node),
            _ => false,
        };
        let is_member = node == asked
            || (schedule.is_up(node, &lately)
                && schedule.is_up(asked, &lately)
                && !schedule.any(&lately, parts));
        is_member && !schedule.harms_disk_of(node, &(self.publish.sent..=self.answered))
    }

    /// Whether a node that followed had the message for certain, and was there to tell the owner.
    fn had_reachable_copy(&self, owner: usize) -> bool {
        let Self { schedule, publish, .. } = self;
        let is_copied = schedule.is_calm(publish.answered)
            && schedule.wanted_copies(topic_of(self.queue)) > 1
            && schedule.plan.config_of(owner).copies.others_synced() > 0
            && schedule.candidates(owner, &(publish.sent..=publish.answered)).next().is_some();
        let stays =
            |node| self.has_followed(node) && schedule.is_well(node, &(publish.sent..=self.message.first));
        // An owner that runs and has not followed goes on delivering.
        let has_stopped = !schedule.is_up(owner, &(self.answered..=self.answered));
        let isolates = |fault: &Fault| fault.nodes().contains(&owner) && !fault.kind.stops();
        is_copied
            && has_stopped
            && self.keepers(owner).all(stays)
            && !schedule.any(&self.meanwhile(), isolates)
    }

    /// Whether a replica that did not follow may have taken over from the owner.
    fn may_be_from_stale_replica(&self, owner: usize) -> bool {
        let period = self.removal.sent.saturating_sub(REJOIN_MS)..=self.message.first;
        self.keepers(owner).filter(|node| !self.has_followed(*node)).any(|node| {
            let parts = |fault: &Fault| {
                fault.kind == Kind::Partition
                    && (fault.separates(owner, node) || fault.separates(node, owner))
            };
            !self.schedule.is_well(owner, &period) || self.schedule.any(&period, parts)
        })
    }

    /// The nodes that may have an owner's copies.
    fn keepers(&self, owner: usize) -> impl Iterator<Item = usize> {
        let plan = self.schedule.plan;
        (0..plan.nodes.len()).filter(move |node| *node != owner && plan.config_of(*node).copies.hold)
    }
}

#[cfg(test)]
mod tests {
    use std::{collections::BTreeSet, sync::Arc};

    use super::*;
    use crate::{
        ledger::Party,
        scene::{HOME, Scene},
    };

    const BILLING: &str = "orders/billing";

    /// n1 acknowledges a message at 0:20, and n2 empties its channel at 1:00.
    fn emptied(faults: &str) -> Scene {
        emptied_with("", faults)
    }

    fn emptied_with(policy: &str, faults: &str) -> Scene {
        let mut scene = Scene::audited(&format!("{policy}\nfaults = [{faults}]"));
        scene.now = 20_000;
        scene.publish("a");
        scene.now = 60_000;
        scene.operate(Verb::Empty, BILLING);
        scene.ledger.operations[0].node = 1;
        scene
    }

    fn may_deliver(mut scene: Scene, at: u64) -> bool {
        scene.now = at;
        scene.deliver(BILLING, "a");
        let mut found = Violations::default();
        judge(&Schedule::new(&scene.plan, &scene.ledger, BTreeSet::new()).unwrap(), BILLING, &mut found);
        found.checks().is_empty()
    }

    #[test]
    fn only_what_was_on_its_way_arrives_after_the_answer_whatever_the_clocks_say() {
        assert!(may_deliver(emptied(""), 60_010));
        assert!(!may_deliver(emptied(""), 60_200));
        assert!(may_deliver(emptied("'50s delay n1 by 300ms for 1m'"), 60_200));
        assert!(!may_deliver(emptied("'1s clock n1 by 1h for 9m'"), 60_200));
    }

    #[test]
    fn an_owner_that_did_not_follow_delivers_only_what_no_replica_could_tell_it_of() {
        assert!(may_deliver(emptied("'10s partition n1 for 1m'"), 90_000));
        assert!(!may_deliver(emptied("'10s partition n1 for 20s'"), 90_000));
        assert!(!may_deliver(emptied("'50s kill n1 for 20s'"), 90_000));
        assert!(may_deliver(emptied("'50s kill n1 for 20s', '65s kill n3 for 1m'"), 90_000));
    }

    #[test]
    fn a_body_that_two_nodes_have_acknowledged_may_come_from_the_one_that_did_not_follow() {
        let twice = |faults| {
            let mut scene = emptied(faults);
            scene.party = Arc::new(Party { node: "n2".to_owned(), client: scene.party.client.clone() });
            scene.now = 30_000;
            scene.publish("a");
            may_deliver(scene, 90_000)
        };
        assert_eq!(["'10s partition n1 for 1m'", "'10s partition n1 for 20s'"].map(twice), [true, false]);
    }

    #[test]
    fn with_a_home_any_node_that_ran_at_the_publish_may_be_the_owner() {
        let cut_off = "'50s partition n3 from n2 for 1m'";
        assert!(!may_deliver(emptied(cut_off), 90_000));
        assert!(may_deliver(emptied_with(HOME, cut_off), 90_000));
        assert!(!may_deliver(emptied_with(HOME, "'10s kill n3 for 70s'"), 90_000));
        assert!(!may_deliver(emptied_with(HOME, ""), 90_000));
    }

    #[test]
    fn naming_an_owner_as_missing_excuses_it_only_amid_a_fault() {
        let with = |faults, missing| {
            let mut scene = emptied(faults);
            scene.ledger.operations[0].missing = missing;
            may_deliver(scene, 90_000)
        };
        let lossy = "'50s delay n1 losing 50% for 20s'";
        assert_eq!([with(lossy, vec![0]), with(lossy, vec![]), with("", vec![0])], [true, false, false]);
    }

    #[test]
    fn a_replica_that_did_not_follow_delivers_only_in_place_of_the_owner() {
        assert!(!may_deliver(emptied("'50s kill n3 for 20s'"), 90_000));
        assert!(!may_deliver(emptied("'65s kill n1 for 1m'"), 90_000));
        assert!(may_deliver(emptied("'50s kill n3 for 20s', '65s kill n1 for 1m'"), 90_000));
    }

    #[test]
    fn emptying_a_channel_leaves_only_what_its_paused_topic_holds_back() {
        assert!(may_deliver(emptied("'10s pause orders for 1m'"), 90_000));
        for other in
            ["'30s pause orders for 1m'", "'10s pause orders for 20s'", "'10s pause orders/billing for 1m'"]
        {
            assert!(!may_deliver(emptied(other), 90_000), "{other}");
        }
    }

    #[test]
    fn a_late_refusal_excuses_only_a_message_that_was_first_sent_while_that_disk_hung() {
        let with = |first_sent: Option<u64>, refusing| {
            let mut scene = Scene::audited("faults = '10s hang-disk n3 for 70s'");
            if let Some(at) = first_sent {
                scene.now = at;
                scene.send("a");
            }
            scene.now = 20_000;
            scene.publish("a");
            scene.now = 60_000;
            scene.operate(Verb::Empty, BILLING);
            scene.ledger.operations[0].missing = vec![2];
            scene.ledger.refuse(refusing, Some("orders".to_owned()), "alone", 80_000);
            may_deliver(scene, 90_000)
        };
        assert!(with(Some(15_000), "n3"));
        assert_eq!([with(None, "n3"), with(Some(5_000), "n3"), with(Some(15_000), "n2")], [false; 3]);
    }

    #[test]
    fn only_a_later_replay_brings_a_message_back() {
        let after_replay = |at| {
            let mut scene = emptied("");
            scene.now = at;
            scene.operate(Verb::Replay, BILLING);
            may_deliver(scene, 90_000)
        };
        assert_eq!([50_000, 70_000].map(after_replay), [false, true]);
    }

    #[test]
    fn emptying_a_channel_that_has_not_been_made_again_takes_no_messages() {
        let after = |verbs: &[Verb]| {
            let mut scene = emptied("");
            scene.now = 0;
            verbs.iter().for_each(|verb| scene.operate(*verb, BILLING));
            may_deliver(scene, 90_000)
        };
        assert!(after(&[Verb::Delete]));
        assert!(!after(&[Verb::Delete, Verb::Create]));
    }
}

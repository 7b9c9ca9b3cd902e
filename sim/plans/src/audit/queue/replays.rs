//! The check `replayed`: a message that a replay has brought back is finished again, or is left in the end, perhaps as a dead
//! letter. The count of losses cannot tell, because it is content with the first FIN.
//!
//! A replay takes only what is finished and kept, and its response names no messages. So a message is owed if its owner has
//! certainly heard of its FIN, still had it, and has followed the request.

use std::collections::{BTreeMap, BTreeSet};

use bruit_journal::replay::DEAD_SUFFIX;
use bruit_policy::span;

use super::TRANSIT_MS;
use crate::{
    attempts::Attempt,
    audit::{
        Check, Schedule, Violations,
        schedule::{HEAL_MS, Period},
    },
    excuse::{Excuse, first_excuse},
    fault::{Fault, Kind},
    ledger::{Publish, STEPS_MAX, Step},
    loss::{self, Terms},
    operations::{Operation, Verb},
    plan::topic_of,
    report::clock,
};

/// A message that was finished when a replay was asked for.
struct Case<'a> {
    schedule: &'a Schedule<'a>,
    queue: &'a str,
    replay: &'a Operation,
    publish: &'a Publish,
    body: u64,
    fin: &'a Step,
    is_found: bool,
}

pub(super) fn judge(schedule: &Schedule<'_>, queue: &str, found: &mut Violations) {
    let Schedule { plan, ledger, .. } = schedule;
    let Some(backlogs) = &ledger.backlogs else { return };
    let is_listed =
        ledger.held.contains_key(queue) || backlogs.get(queue).is_none_or(|it| it.left + it.dead == 0);
    let unknown = first_excuse! { ledger.is_partial || !is_listed => NotCounted };

    let (cases, terms) = (cases(schedule, queue), Terms::of(plan, ledger, queue, ledger.settled));
    found.judge(Check::Replayed, cases.len());
    for case in cases.iter().filter(|it| !it.is_found) {
        found.accuse(Check::Replayed, ledger.settled, case.excuse(&terms).or(unknown), || {
            let Publish { party, answered, .. } = case.publish;
            let replayed = clock(case.replay.sent);
            format!("{queue} has lost a message of its replay at {replayed}, which {} acknowledged at {answered} ms", party.node)
        });
    }
}

pub(super) fn misses_any(schedule: &Schedule<'_>, queue: &str) -> bool {
    let terms = Terms::of(schedule.plan, schedule.ledger, queue, schedule.ledger.settled);
    cases(schedule, queue).iter().any(|it| !it.is_found && it.excuse(&terms).is_none())
}

fn cases<'a>(schedule: &'a Schedule<'a>, queue: &'a str) -> Vec<Case<'a>> {
    let ledger = schedule.ledger;
    let is_replay = |it: &&Operation| it.verb == Verb::Replay && it.answered.is_some() && it.is_about(queue);
    let mut cases = Vec::new();
    for replay in ledger.operations.iter().filter(is_replay) {
        let publishes = ledger.publishes(queue).iter();
        let publishes =
            BTreeMap::from_iter(publishes.flat_map(|it| it.bodies.iter().map(move |body| (*body, it))));
        let found = found_since(schedule, queue, replay.sent);
        // The record of a message with more steps lacks the last ones.
        for message in ledger.messages(queue).filter(|it| it.steps.len() < STEPS_MAX) {
            let (body, last) = (message.body, message.steps.iter().rfind(|step| step.at < replay.sent));
            if let Some((fin, &publish)) =
                last.filter(|step| step.attempt.is_none()).zip(publishes.get(&body))
            {
                cases.push(Case {
                    schedule,
                    queue,
                    replay,
                    publish,
                    body,
                    fin,
                    is_found: found.contains(&body),
                });
            }
        }
    }
    cases
}

/// The bodies that were finished `since` some time, or are left.
fn found_since(Schedule { ledger, .. }: &Schedule<'_>, queue: &str, since: u64) -> BTreeSet<u64> {
    let delivered = ledger.messages(queue).chain(ledger.messages(&format!("{queue}{DEAD_SUFFIX}")));
    let finished =
        delivered.filter(|it| it.steps.iter().any(|step| step.attempt.is_none() && step.at >= since));
    let left = ledger.held.get(queue).into_iter().flat_map(|held| held.waiting.iter().chain(&held.dead));
    finished.map(|it| it.body).chain(left.map(|(_, body)| *body)).collect()
}

impl Case<'_> {
    fn excuse(&self, terms: &Terms<'_>) -> Option<Excuse> {
        let Self { schedule, queue, replay, publish, body, .. } = *self;
        let (Schedule { plan, ledger, .. }, topic) = (schedule, topic_of(queue));
        let owners = schedule.possible_owners(topic, &publish.party.node, &(publish.sent..=publish.answered));
        let life = publish.sent..=ledger.settled;
        let is_unsynced = plan.policy(topic, "durability").is_some_and(|value| value == "os");
        // `when safe` waits only for unfinished messages, and a backup may be older than the replay.
        let takes_history = |it: &Fault| {
            it.sets_disk_back() || it.kind == Kind::Damage || (it.kind.destroys() && !it.excuses_lone_oks)
        };
        terms.excuse(Attempt { body, sent: publish.sent }, publish.sent + publish.defer).or(first_excuse! {
            !self.is_kept() => Expired,
            loss::obstacle(plan, ledger, queue).is_some() || loss::drops_failures(plan, ledger, queue) => NotFollowed,
            ledger.attempts.get(topic).is_some_and(|all| all.of(body).nth(1).is_some()) => OtherAttempt,
            !owners.iter().all(|owner| self.has_heard_of_fin(*owner)) => FinInFlight,
            !owners.iter().all(|owner| self.has_followed(*owner)) => OwnerDidNotFollow,
            schedule.wanted_copies(topic) < 2 && schedule.any(&life, |it| it.kind.harms_disk()) => OneCopy,
            is_unsynced && schedule.any(&life, |it| it.kind == Kind::PowerOff) => Unsynced,
            schedule.any(&life, takes_history) => DiskLost,
            owners.iter().any(|owner| self.may_be_lost_with(*owner, &(replay.sent..=replay.ended()))) => NoCandidate,
        })
    }

    /// Whether its topic has certainly kept it as history until the end.
    fn is_kept(&self) -> bool {
        let (Schedule { plan, ledger, .. }, topic) = (self.schedule, topic_of(self.queue));
        let run = 0..=ledger.settled;
        let jumps = self.schedule.during(&run).filter(|(fault, _)| fault.kind == Kind::Clock);
        let error_ms: u64 = jumps.map(|(fault, _)| fault.by.as_millis() as u64).sum();
        let lacks_room = (0..plan.nodes.len()).any(|node| plan.disk_of(node).is_some())
            || self.schedule.any(&run, |fault| fault.kind == Kind::FillDisk);
        // Only a replica evicts for lack of room. That shows once the owner does not serve its own history.
        let needs_replica = |it: &Fault| {
            it.kind.harms_disk()
                || matches!(
                    it.kind,
                    Kind::Restart
                        | Kind::Kill
                        | Kind::PowerOff
                        | Kind::Partition
                        | Kind::Stall
                        | Kind::FailDisk
                        | Kind::HangDisk
                )
        };
        let may_evict = plan.policies.iter().any(|it| it.key == "quota" && it.matches_topic(topic))
            || (lacks_room && self.schedule.any(&run, needs_replica));
        let age_ms = ledger.settled.saturating_sub(self.publish.sent) + error_ms;
        !may_evict && plan.policy(topic, "keep").and_then(|value| span(&value)) > Some(age_ms)
    }

    fn has_heard_of_fin(&self, owner: usize) -> bool {
        let Self { schedule, queue, fin, replay, .. } = *self;
        let transit = fin.at..=fin.at + TRANSIT_MS;
        let holds_up = |it: &Fault| it.hits_consumers_of(queue) && it.kind != Kind::Kill;
        *transit.end() < replay.sent
            && self.are_in_touch(fin.party.position(schedule.plan), owner, &transit)
            && !schedule.any(&transit, holds_up)
    }

    fn has_followed(&self, owner: usize) -> bool {
        let Self { schedule, replay, publish, .. } = *self;
        let request = replay.sent..=replay.ended();
        if schedule.is_replaced(owner, &(publish.sent..=replay.sent)) {
            // Any node may serve its messages now.
            return replay.missing.is_empty() && schedule.is_whole(&request);
        }
        !replay.missing.contains(&owner) && self.are_in_touch(replay.node, owner, &request)
    }

    /// Whether an owner's disk is destroyed, and no other node could have got the replay from it during the `request`.
    fn may_be_lost_with(&self, owner: usize, request: &Period) -> bool {
        let destroys = |it: &Fault| it.kind.destroys() && it.nodes().contains(&owner);
        self.schedule.any(&(*request.start()..=u64::MAX), destroys)
            && !self.schedule.candidates(owner, request).any(|node| self.are_in_touch(owner, node, request))
    }

    /// Whether two nodes were well and could reach each other quickly, during `period` and for a while before.
    fn are_in_touch(&self, one: usize, other: usize, period: &Period) -> bool {
        let (schedule, lately) = (self.schedule, period.start().saturating_sub(HEAL_MS)..=*period.end());
        // A partition hinders the nodes that it names, so it cannot part two that are well.
        schedule.is_quick()
            && !schedule.has_busy_line(period)
            && schedule.is_well(one, &lately)
            && schedule.is_well(other, &lately)
    }
}

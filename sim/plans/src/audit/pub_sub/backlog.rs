//! The checks `backlog` and `unclaimed`: a topic's first channel gets what has waited for it, but only as far back as the policy
//! `unclaimed` says. They judge the topics that have this policy, or consumers with `broadcast`.
//!
//! ```text
//!                                 ├──── the limit ────┤ create
//! published   ─── must not come ┤ ├─────── owed ──────┼── owed, and judged by `lost` ──►
//! ```

use std::{collections::BTreeSet, ops::RangeInclusive};

use bruit_policy::Policies;
use bruit_wire::human::span;

use super::LINGER_MS;
use crate::{
    attempts::Attempt,
    audit::{
        Check, Schedule, Violations,
        schedule::{HEAL_MS, before},
    },
    excuse::{Excuse, first_excuse},
    fault::Kind,
    ledger::Publish,
    loss::{self, Terms, first_creation},
    operations::{REJOIN_MS, Verb},
    plan::topic_of,
    uses::Stay,
};

/// How late a node may drop a message. It looks once a second.
const LATE_MS: u64 = 3000;
/// How long an ephemeral channel may outlive its consumer's connection in a whole mesh.
const PARTING_MS: u64 = 1000;
/// A node goes by a clock that is wrong by up to this much.
const TOLERATED_MS: u64 = 2000;

pub(super) fn judge(schedule: &Schedule<'_>, found: &mut Violations) {
    let Schedule { plan, ledger, .. } = schedule;
    let policies = Policies::new(plan.policies.iter().cloned());
    for topic in plan.topics.iter().filter(|it| !it.ends_with("#ephemeral")) {
        let limit = policies.unclaimed(topic);
        // Of several channels, each node may hear of another one first.
        let channels = Vec::from_iter(plan.channels.iter().filter(|it| topic_of(it) == topic));
        if let [queue] = channels[..]
            && (limit.is_some() || plan.broadcast_channels(topic) > 0)
            && plan.keeps_consuming(queue)
            && let Some(asked) = plan.created_at(queue)
            && let Some((created, maker)) = first_creation(plan, ledger, queue)
        {
            First { schedule, queue, limit, asked: asked.as_millis() as u64, created, maker }.judge(found);
        }
    }
}

/// The first channel of a topic.
struct First<'a> {
    schedule: &'a Schedule<'a>,
    queue: &'a str,
    limit: Option<u64>,
    /// When it was first asked for, and when a client was first told that it exists.
    asked: u64,
    created: u64,
    /// The node that said so.
    maker: usize,
}

impl First<'_> {
    fn judge(&self, found: &mut Violations) {
        let (Schedule { plan, ledger, .. }, queue) = (self.schedule, self.queue);
        let terms = Terms::of(plan, ledger, queue, ledger.settled);
        let delivered = BTreeSet::from_iter(ledger.messages(queue).map(|it| it.body));
        for publish in ledger.publishes(queue).iter().filter(|it| it.sent <= self.created) {
            let (node, at) = (&publish.party.node, publish.answered);
            let age = self.asked.saturating_sub(at + publish.defer);
            let is_too_old = self.limit.is_some_and(|limit| age > limit + LATE_MS);
            for &body in &publish.bodies {
                found.judge(Check::Backlog, 1);
                found.judge(Check::Unclaimed, is_too_old.into());
                if !delivered.contains(&body) {
                    let excuse = self.why_missed(&terms, publish, body);
                    found.accuse(Check::Backlog, self.created, excuse, || {
                        format!("{queue} is its topic's first channel, and misses a message that {node} acknowledged at {at} ms")
                    });
                } else if is_too_old {
                    found.accuse(Check::Unclaimed, self.created, self.why_kept(body), || {
                        format!(
                            "{queue} gets a message of {node} that had waited {} for a channel",
                            span(age)
                        )
                    });
                }
            }
        }
    }

    fn why_missed(&self, terms: &Terms<'_>, publish: &Publish, body: u64) -> Option<Excuse> {
        let Self { schedule, queue, created, .. } = *self;
        let Schedule { plan, ledger, .. } = schedule;
        let (attempt, due) = (Attempt { body, sent: publish.sent }, publish.sent + publish.defer);
        let is_older = |error: u64| self.limit.is_some_and(|limit| due + limit <= created + error);

        let (waited, since) = (publish.sent..=created, publish.sent..=u64::MAX);
        let jumps = schedule.during(&waited).filter(|(it, _)| it.kind == Kind::Clock);
        let error = jumps.map(|(it, _)| it.by.as_millis() as u64).filter(|by| *by <= TOLERATED_MS).sum();
        let backlog = ledger.backlogs.as_ref().and_then(|all| all.get(queue));
        terms.excuse_by_policy(attempt, due).or(first_excuse! {
            is_older(0) => Unclaimed,
            is_older(error) => WrongClock,
            is_older(error + self.unheard_ms(publish)) => CreationUnheard,
            self.has_broadcast(publish.sent..=publish.answered) => Broadcast,
            schedule.has_request(queue, &since, Verb::removes) => Removed,
            terms.may_repeat(attempt, |_| true) => Deduplicated,
            plan.sources(topic_of(queue)).next().is_some() && plan.changes().next().is_some() => BeforeRoute,
            loss::obstacle(plan, ledger, queue).is_some() || backlog.is_some_and(|it| it.left + it.dead > 0) => NotFollowed,
            schedule.any(&since, |it| it.kind.harms_disk() && it.kind != Kind::Drain && !it.when_safe) => UnsafeFault,
        })
    }

    /// For how long after the creation a partition may have kept that from the node of a publish.
    fn unheard_ms(&self, publish: &Publish) -> u64 {
        let (node, lately) = (publish.party.position(self.schedule.plan), before(self.created, REJOIN_MS));
        let cuts = self.schedule.during(&lately).filter(|(it, _)| {
            it.kind == Kind::Partition && (it.separates(self.maker, node) || it.separates(node, self.maker))
        });
        cuts.map(|(_, lasts)| lasts.end() + REJOIN_MS - self.created).max().unwrap_or(0)
    }

    fn why_kept(&self, body: u64) -> Option<Excuse> {
        let Self { schedule, queue, asked, created, .. } = *self;
        let (Schedule { plan, ledger, .. }, topic) = (schedule, topic_of(queue));
        let lately = *before(asked, LATE_MS).start()..=created;
        first_excuse! {
            !schedule.is_whole(&lately) => RecentFault,
            schedule.any(&(0..=created), |it| it.kind == Kind::Clock) => WrongClock,
            self.has_broadcast(lately.clone()) => Broadcast,
            ledger.attempts.get(topic).is_some_and(|it| it.of(body).nth(1).is_some()) => OtherAttempt,
            plan.policy(queue, "start").is_some() || schedule.has_request(queue, &(0..=u64::MAX), |it| it == Verb::Replay) => Replayed,
            schedule.any(&lately, |it| it.pauses(topic)) => ConsumersAway,
            // A scheduled message holds up those behind it.
            ledger.publishes(queue).iter().any(|it| it.defer > 0) => NotFollowed,
        }
    }

    /// Whether a node may have had an ephemeral channel `during` some time.
    fn has_broadcast(&self, during: RangeInclusive<u64>) -> bool {
        let schedule = self.schedule;
        let gone = |stay: &Stay| {
            let Some(ended) = stay.ended else { return u64::MAX };
            let gone = ended + if stay.pulls { LINGER_MS } else { PARTING_MS };
            if schedule.is_whole(&(ended..=gone)) { gone } else { gone + HEAL_MS }
        };
        let channels =
            schedule.ledger.uses.stays.iter().filter(|(it, _)| topic_of(it) == topic_of(self.queue));
        channels
            .flat_map(|(_, stays)| stays)
            .any(|it| it.asked <= *during.end() && gone(it) >= *during.start())
    }
}

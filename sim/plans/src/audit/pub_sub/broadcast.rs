//! The checks `broadcast` and `broadcast_start`: a consumer's own ephemeral channel gets all that is published while the
//! consumer stays, and nothing older.
//!
//! ```text
//! consumer              SUB ── OK ━━━━━━━━━━━━━━━━━━━━━━━━━━━━━━━━━━━━━━━━━━━━ leaves
//! published   too old ┤          ├──────── owed ────────┤ no time was left to deliver it
//! ```

use std::collections::BTreeSet;

use bruit_wire::human::span;

use crate::{
    attempts::Attempt,
    audit::{
        Check, Schedule, Violations,
        schedule::{HEAL_MS, Period},
    },
    excuse::{Excuse, first_excuse},
    fault::{Fault, Kind},
    ledger::{Delivered, Publish},
    loss::{Terms, unused},
    operations::{REJOIN_MS, Verb},
    plan::topic_of,
    uses::Stay,
};

/// How long a message may take without faults. A link may have to be opened for it.
const DELIVERY_MS: u64 = 3000;
/// The longest cut after which a channel catches up. A fault is recorded a little longer than it was planned.
const CUT_MS: u64 = 60_100;
/// By how much a message has to precede a subscription to be clearly older, besides the delays of the network.
const CLEARLY_MS: u64 = 1000;

pub(super) fn judge(schedule: &Schedule<'_>, found: &mut Violations) {
    let Schedule { plan, ledger, .. } = schedule;
    for (queue, stays) in &ledger.uses.stays {
        let channel = Channel {
            schedule,
            queue,
            terms: Terms::of(plan, ledger, queue, ledger.settled),
            delivered: ledger.messages(queue).map(|it| it.body).collect(),
        };
        stays.iter().for_each(|stay| channel.judge_stay(stay, found));
        let asked = stays.first().map_or(0, |it| it.asked);
        ledger.messages(queue).for_each(|message| channel.judge_age(message, asked, found));
    }
}

struct Channel<'a> {
    schedule: &'a Schedule<'a>,
    queue: &'a str,
    terms: Terms<'a>,
    delivered: BTreeSet<u64>,
}

impl Channel<'_> {
    fn judge_stay(&self, stay: &Stay, found: &mut Violations) {
        let (Self { schedule, queue, terms, delivered }, Some(confirmed)) = (self, stay.confirmed) else {
            return;
        };
        let until = stay.ended.into_iter().chain(schedule.ledger.ended).min().unwrap_or(u64::MAX);
        for publish in
            schedule.ledger.publishes(queue).iter().filter(|it| confirmed < it.sent && it.answered <= until)
        {
            found.judge(Check::Broadcast, publish.bodies.len());
            for &body in publish.bodies.iter().filter(|body| !delivered.contains(body)) {
                let attempt = Attempt { body, sent: publish.sent };
                let excuse = terms
                    .excuse(attempt, publish.sent + publish.defer)
                    .or_else(|| {
                        terms
                            .may_repeat(attempt, |it| delivered.contains(&it))
                            .then_some(Excuse::Deduplicated)
                    })
                    .or_else(|| self.why_missed(stay, publish));
                found.accuse(Check::Broadcast, publish.answered, excuse, || {
                    let (node, at) = (&publish.party.node, publish.answered);
                    format!("{queue}, subscribed at {confirmed} ms, misses a message that {node} acknowledged at {at} ms")
                });
            }
        }
    }

    fn why_missed(&self, stay: &Stay, publish: &Publish) -> Option<Excuse> {
        let Self { schedule, queue, .. } = *self;
        let (Schedule { plan, ledger, .. }, topic) = (schedule, topic_of(queue));
        let owners = schedule.possible_owners(topic, &publish.party.node, &(publish.sent..=publish.answered));
        let Wait { deadline, cut_ms } = self.wait(stay, &owners, publish);
        let meanwhile = publish.sent..=deadline;
        let hits_owner = |holds: fn(Kind) -> bool| {
            schedule
                .any(&meanwhile, |it| holds(it.kind) && it.nodes().iter().any(|node| owners.contains(node)))
        };

        let later = ledger.publishes(queue).iter().filter(|it| meanwhile.contains(&it.answered));
        let later: usize = later.map(|it| it.bodies.len()).sum();
        let is_limited = ["max-depth", "expire", "rate", "concurrency", "order"]
            .iter()
            .any(|key| plan.policy(queue, key).is_some());
        let is_unsynced = plan.policy(topic, "durability").is_some_and(|it| it == "os");
        let backlog = ledger.backlogs.as_ref().and_then(|all| all.get(queue));
        first_excuse! {
            stay.ended.is_some_and(|ended| ended <= deadline) => ConsumersAway,
            backlog.is_some_and(|it| it.is_paused) => ConsumersAway,
            cut_ms > CUT_MS => LongCut,
            owners.iter().any(|node| later > plan.config_of(*node).limits.mem_queue_size) => Overflow,
            is_limited => NotFollowed,
            hits_owner(|kind| kind.harms_disk() && kind != Kind::Drain) => DiskLost,
            topic.ends_with("#ephemeral") && hits_owner(Kind::stops) => Unsynced,
            is_unsynced && hits_owner(|kind| matches!(kind, Kind::PowerOff | Kind::FailDisk)) => Unsynced,
        }
    }

    /// Follow the faults that come between a message and a consumer, until one leaves time to deliver it.
    fn wait(&self, stay: &Stay, owners: &[usize], publish: &Publish) -> Wait {
        let Self { schedule, queue, .. } = *self;
        let hinders = |fault: &Fault| match fault.kind {
            _ if fault.hits_consumers_of(queue) => !fault.kind.stops(),
            Kind::Clock => publish.defer > 0,
            Kind::Backup => false,
            Kind::Partition => owners.iter().any(|owner| {
                stay.nodes.iter().any(|node| fault.separates(*owner, *node) || fault.separates(*node, *owner))
            }),
            _ => {
                fault.pauses(queue)
                    || fault.nodes().iter().any(|it| owners.contains(it) || stay.nodes.contains(it))
            }
        };
        let since = publish.sent.saturating_sub(HEAL_MS)..=u64::MAX;
        let mut faults =
            Vec::from_iter(schedule.during(&since).filter(|(it, _)| hinders(it)).map(|(_, lasts)| lasts));
        faults.sort_by_key(|lasts| *lasts.start());

        let patience = DELIVERY_MS + stay.busy_ms + 10 * schedule.round_trip_ms(publish.sent);
        let mut deadline = self.reached(publish) + patience;
        let mut cut: Option<Period> = None;
        for lasts in faults {
            if *lasts.start() <= deadline {
                deadline = deadline.max(lasts.end().saturating_add(HEAL_MS + stay.busy_ms));
                cut = Some(cut.map_or(lasts.clone(), |cut| *cut.start()..=*cut.end().max(lasts.end())));
            }
        }
        Wait { deadline, cut_ms: cut.map_or(0, |cut| cut.end() - cut.start()) }
    }

    /// When a message was due, or a slow consumer got the last of those before it.
    fn reached(&self, publish: &Publish) -> u64 {
        let ledger = self.schedule.ledger;
        let sent = |it: &Delivered| ledger.attempts.get(topic_of(self.queue))?.last_sent(it.body);
        let earlier = ledger.messages(self.queue).filter(|it| sent(it) <= Some(publish.sent));
        earlier.map(|it| it.first).fold(publish.answered + publish.defer, u64::max)
    }

    fn judge_age(&self, message: &Delivered, asked: u64, found: &mut Violations) {
        let Self { schedule, queue, .. } = *self;
        let (Schedule { plan, ledger, .. }, topic) = (schedule, topic_of(queue));
        let Some(attempts) = ledger.attempts.get(topic) else { return };
        found.judge(Check::BroadcastStart, 1);

        // An attempt without an `OK` may have been stored at any time.
        let answers = attempts.of(message.body).map(|it| attempts.answered(it).unwrap_or(u64::MAX));
        let Some(answered) = answers.max() else { return };
        if asked.saturating_sub(answered) <= CLEARLY_MS + schedule.round_trip_ms(asked) {
            return;
        }

        let meanwhile = answered..=message.first;
        let publishes = ledger.publishes(queue).iter().filter(|it| it.bodies.contains(&message.body));
        let owners = Vec::from_iter(publishes.map(|it| it.party.position(plan)));
        // Such a node knows of no channel, so its messages wait for the first.
        let has_yet_to_join =
            |node: &usize| schedule.is_stranger(*node, answered.max(asked.saturating_sub(REJOIN_MS)));
        // The link tells the age of the subscription. A replica, a new process or a clock that is set since may misplace that.
        let unlinked = asked..=message.first;
        let has_only_stamps = |node: &usize| {
            let mut jumps = schedule.during(&meanwhile).filter(|(it, _)| it.kind == Kind::Clock);
            jumps.any(|(it, lasts)| {
                let set_back = if it.is_backwards { lasts.start() } else { lasts.end() };
                it.nodes().contains(node)
                    && (unlinked.contains(set_back) || !schedule.is_well(*node, &unlinked))
            })
        };
        let excuse = first_excuse! {
            !self.has_lasting_sibling(message.first) || schedule.any(&meanwhile, |it| it.pauses(topic)) => NoChannel,
            owners.iter().any(has_yet_to_join) => Stranger,
            owners.iter().any(has_only_stamps) => WrongClock,
            plan.policy(queue, "start").is_some() => Replayed,
            plan.sources(topic).next().is_some() && !schedule.is_whole(&meanwhile) => CreationUnheard,
        };
        found.accuse(Check::BroadcastStart, message.first, excuse, || {
            let (id, age) = (String::from_utf8_lossy(&message.id), span(asked - answered));
            format!(
                "{queue} gets {id}, which was acknowledged {age} before its consumer subscribed at {asked} ms"
            )
        });
    }

    /// Whether the topic has had a durable channel from the start `until` some time, and so no backlog.
    fn has_lasting_sibling(&self, until: u64) -> bool {
        let Schedule { plan, ledger, .. } = self.schedule;
        plan.channels.iter().filter(|it| topic_of(it) == topic_of(self.queue)).any(|sibling| {
            plan.begins_with(sibling)
                && !sibling.contains("#ephemeral")
                && !self.schedule.has_request(sibling, &(0..=until), |verb| verb == Verb::Delete)
                && unused::lapses(plan, ledger, sibling, until).iter().all(|it| *it.start() > until)
        })
    }
}

/// What lies between a publish and its delivery.
struct Wait {
    deadline: u64,
    /// From the beginning of the first fault until the end of the last.
    cut_ms: u64,
}

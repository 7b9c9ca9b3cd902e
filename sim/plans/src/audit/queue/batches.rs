//! The check `batches`: an MPUB arrives whole or not at all, whether or not it got `OK`.
//!
//! A producer sends a failed batch again, perhaps with more messages. So this compares the bodies that were always sent together:
//! each has to become the same number of messages.

use std::collections::{BTreeMap, BTreeSet};

use super::TRANSIT_MS;
use crate::{
    attempts::Attempt,
    audit::{Check, Schedule, Violations},
    excuse::{Excuse, first_excuse},
    fault::{Fault, Kind},
    loss::{self, Terms},
    plan::topic_of,
};

/// The digits of an id that can change while its message stays the same.
const PREFIX: usize = 4;

pub(super) fn judge(schedule: &Schedule<'_>, queue: &str, found: &mut Violations) {
    let (Schedule { plan, ledger, evidence, .. }, topic) = (schedule, topic_of(queue));
    let Some((batches, attempts)) = evidence.batches.get(topic).zip(ledger.attempts.get(topic)) else {
        return;
    };
    let terms = Terms::of(plan, ledger, queue, ledger.settled);

    let mut ids = BTreeMap::<u64, BTreeSet<&[u8]>>::new();
    for message in ledger.messages(queue) {
        ids.entry(message.body).or_default().insert(&message.id[PREFIX..]);
    }
    let arrived = |body: &u64| ids.get(body).map_or(0, BTreeSet::len);
    let times = |body: u64| attempts.of(body).map(|it| it.sent);
    let sends = |body: u64| attempts.of(body).map(|it| (it.sent, attempts.sends(it)));

    // The last ones may still be on their way.
    let is_over = |body: &u64| times(*body).all(|sent| sent + TRANSIT_MS < ledger.settled);
    for batch in batches.iter().filter(|batch| batch.iter().all(is_over)) {
        found.judge(Check::Batches, 1);
        for together in batch.chunk_by(|one, next| sends(*one).eq(sends(*next))) {
            let most = together.iter().map(arrived).max().unwrap_or(0);
            for &body in together.iter().filter(|body| arrived(body) < most) {
                let sent = times(body).next().unwrap_or(0);
                let excuse = terms
                    .excuse(Attempt { body, sent }, sent)
                    .or(first_excuse! { attempts.has_dedupe() => Deduplicated })
                    .or_else(|| why_torn(schedule, queue, sent));
                found.accuse(Check::Batches, sent, excuse, || {
                    format!("only a part of an MPUB reaches {queue}")
                });
            }
        }
    }
}

/// Why consumers may have seen only some messages of a batch that was stored whole.
fn why_torn(schedule: &Schedule<'_>, queue: &str, sent: u64) -> Option<Excuse> {
    let (Schedule { plan, ledger, .. }, topic, since) = (schedule, topic_of(queue), sent..=u64::MAX);
    let backlog = ledger.backlogs.as_ref().and_then(|all| all.get(queue));
    let takes_disk = |it: &Fault| (it.kind.harms_disk() && it.kind != Kind::Drain) || it.sets_disk_back();
    let is_unsynced = plan.policy(topic, "durability").is_some_and(|it| it == "os");
    first_excuse! {
        backlog.is_none_or(|it| it.left + it.dead > 0) || ledger.is_partial => NotFollowed,
        ledger.channels.contains_key(&format!("{queue}.dead")) => NotFollowed,
        loss::obstacle(plan, ledger, queue).is_some() || loss::drops_failures(plan, ledger, queue) => NotFollowed,
        schedule.any(&since, takes_disk) => DiskLost,
        is_unsynced && schedule.any(&since, |it| matches!(it.kind, Kind::PowerOff | Kind::FailDisk)) => Unsynced,
        // A node that catches up with a route sends message by message, and some twice.
        plan.sources(topic).next().is_some() && !schedule.is_whole(&(sent..=sent)) => CreationUnheard,
    }
}

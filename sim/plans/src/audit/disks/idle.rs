//! The check `forgotten`: a node stops serving an absent owner of which nothing is left.

use std::collections::BTreeMap;

use bruit_policy::ERRORS;
use bruit_wire::human::span;

use super::{Disks, INTERVAL_MS};
use crate::{
    audit::{Check, Schedule, Violations, schedule::before},
    evidence::FORGET_MS,
    excuse::{Excuse, first_excuse},
    fault::Kind,
    plan::topic_of,
};

/// For how long finished messages are kept after a member has gone out of reach.
const OUT_OF_REACH_MS: u64 = 15 * 60_000;

#[derive(Default)]
pub(super) struct IdleOwners {
    /// By server and owner: when the server last had a reason to go on serving, and which.
    reasons: BTreeMap<(usize, String), (u64, Excuse)>,
}

impl IdleOwners {
    /// Judge the absent owners without a backlog that are being served now.
    pub(super) fn look(
        &mut self,
        schedule: &Schedule<'_>,
        disks: &dyn Disks,
        now: u64,
        found: &mut Violations,
    ) {
        let plan = schedule.plan;
        let is_kept = |topic: &&str| plan.policies_of(topic).iter().any(|it| it.key == "keep");
        let topics = plan.channels.iter().map(|queue| topic_of(queue));
        let with_history = Vec::from_iter(topics.clone().filter(is_kept).chain([ERRORS]));

        let idle = schedule.evidence.idle_owners.iter();
        for (key @ (server, owner), (since, until)) in
            idle.filter(|(_, (_, until))| until + INTERVAL_MS > now)
        {
            found.judge(Check::Forgotten, 1);
            let has_copies = |topic: &str| disks.has_copies(*server, owner, topic);
            let reason = first_excuse! {
                with_history.iter().copied().any(has_copies) => History,
                topics.clone().any(has_copies) && misses_member(schedule, now) => KeptForChannels,
            };
            self.reasons.extend(reason.map(|reason| (key.clone(), (now, reason))));

            if until - since >= FORGET_MS {
                let recent = self.reasons.get(key).filter(|(at, _)| now < at + FORGET_MS);
                found.accuse(Check::Forgotten, now, recent.map(|(_, reason)| *reason), || {
                    let name = schedule.name(*server);
                    format!(
                        "{name} still serves a node of which nothing has been left for {}",
                        span(FORGET_MS)
                    )
                });
            }
        }
    }
}

/// Whether a member has gone out of reach lately, and still is.
fn misses_member(schedule: &Schedule<'_>, now: u64) -> bool {
    let lately = before(now, OUT_OF_REACH_MS);
    let mut recent = schedule
        .during(&lately)
        .filter(|(it, lasts)| lately.contains(lasts.start()) && !it.nodes().is_empty());
    recent.any(|(fault, lasts)| match fault.kind {
        Kind::Drain => false,
        // What comes back is another member.
        Kind::Destroy | Kind::Replace => true,
        kind => (kind.stops() || matches!(kind, Kind::Partition | Kind::Stall)) && lasts.contains(&now),
    })
}

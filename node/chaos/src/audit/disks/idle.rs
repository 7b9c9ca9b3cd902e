//! The check `forgotten`: a node stops serving an absent owner of which nothing is left.

use std::collections::BTreeMap;

use bruit_policy::ERRORS;
use bruit_wire::human::span;

use super::{Disks, INTERVAL_MS};
use crate::{
    audit::{Check, Schedule, Violations},
    evidence::FORGET_MS,
    excuse::first_excuse,
    plan::topic_of,
};

#[derive(Default)]
pub(super) struct IdleOwners {
    /// By server and owner: when the server's disk last had history or error texts of the owner.
    had_history: BTreeMap<(usize, String), u64>,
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
        let with_history = Vec::from_iter(topics.filter(is_kept).chain([ERRORS]));

        let idle = schedule.evidence.idle_owners.iter();
        for (key @ (server, owner), (since, until)) in
            idle.filter(|(_, (_, until))| until + INTERVAL_MS > now)
        {
            found.judge(Check::Forgotten, 1);
            if with_history.iter().any(|topic| disks.has_copies(*server, owner, topic)) {
                self.had_history.insert(key.clone(), now);
            }
            if until - since >= FORGET_MS {
                let had_history = self.had_history.get(key).is_some_and(|at| now < at + FORGET_MS);
                found.accuse(Check::Forgotten, now, first_excuse! { had_history => History }, || {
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

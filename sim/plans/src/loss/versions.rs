//! Which values of a filter or a route may apply to a message, from what clients were told. Pure.
//!
//! ```text
//!                      set only = a,b
//!                      sent──answered              all nodes have heard
//! only = a   ━━━━━━━━━━━━━━━━━━━━━━━┥· · · · · · · · · ·┤
//! b is sent          excused        │ owed, may be late │ owed
//! ```
//!
//! A filter also drops what is waiting, so it excuses every message that was sent before its end, even before its beginning.
//! It ends only when another value has certainly replaced it. Of two that may have come in either order, both go on.

use std::ops::RangeInclusive;

use bruit_policy::{Policy, plain_key};

use crate::{
    fault::{Fault, Kind, Queue, SQS_CHANNEL},
    ledger::Ledger,
    operations::{Operation, REJOIN_MS, Verb},
    plan::Plan,
};

/// How many earlier values of a default the nodes certainly remember.
const REMEMBERED: usize = 7;

/// A value that the policy `only` of a channel has had.
pub(super) struct Filter {
    /// It drops the messages that all of these reject.
    pub(super) conditions: Vec<String>,
    /// When its end was answered, and when all nodes can have heard of that.
    pub(super) until: u64,
    pub(super) heard_by: u64,
}

/// One value of a policy. An empty one stands for none.
#[derive(Clone, Copy)]
struct Version<'a> {
    policy: &'a Policy,
    /// `None` if the plan begins with it.
    request: Option<&'a Operation>,
}

/// What a run has asked of the policies so far.
pub(crate) struct Versions<'a> {
    pub(crate) plan: &'a Plan,
    pub(crate) ledger: &'a Ledger,
}

impl Versions<'_> {
    /// All filters that a `topic/channel` may have had.
    pub(super) fn filters(&self, queue: &str) -> Vec<Filter> {
        let lasting = |value| Filter { conditions: vec![value], until: u64::MAX, heard_by: u64::MAX };
        let of_program = self.ledger.policies_of(queue).filter(|it| it.policy.key == "only");
        let of_program = of_program.map(|it| lasting(it.policy.value.clone()));
        if self.plan.changes_of(queue, "only").next().is_none() {
            return of_program.chain(self.plan.policy(queue, "only").map(lasting)).collect();
        }

        let all = self.of(queue, "only");
        let filter = |(index, version): (usize, &Version<'_>)| {
            let kept = self.kept_instead(queue, *version, &all[..index]);
            let end = self.end(queue, *version, &all);
            Filter {
                conditions: [*version].into_iter().chain(kept).map(|it| it.policy.value.clone()).collect(),
                until: end.map_or(u64::MAX, Operation::over),
                heard_by: end.map_or(u64::MAX, |end| self.ledger.heard_by(end)),
            }
        };
        all.iter().enumerate().map(filter).chain(of_program).collect()
    }

    /// Until when the route from `source` to `topic` may have been missing. `None` if it never was.
    pub(super) fn unrouted_until(&self, source: &str, topic: &str) -> Option<u64> {
        let key = format!("route:{topic}");
        self.plan.changes_of(source, &key).next()?;

        let all = self.of(source, &key);
        let (removals, additions): (Vec<Version<'_>>, Vec<_>) =
            all.iter().partition(|it| it.policy.value.is_empty());
        let since = |addition: &Version<'_>| match addition.request {
            None => removals.is_empty().then_some(0),
            Some(request) => request.answered.filter(|_| {
                self.lasts(request) && removals.iter().all(|removal| self.wins_over(request, removal.request))
            }),
        };
        Some(additions.iter().filter_map(since).min().unwrap_or(u64::MAX)).filter(|until| *until > 0)
    }

    /// The values of a policy and of its default, in the order in which they were sent.
    fn of(&self, queue: &str, key: &str) -> Vec<Version<'_>> {
        let Queue { topic, channel } = Queue::named(queue);
        let first = self.plan.policies.iter().map(|policy| Version { policy, request: None });
        let requests = self.ledger.operations.iter().filter(|it| it.refused.is_none());
        let later = requests
            .flat_map(|it| it.policies.iter().map(move |policy| Version { policy, request: Some(it) }));
        let is_meant = |it: &Policy| plain_key(&it.key) == key && it.is_about(&topic, channel.as_deref());
        first.chain(later).filter(|it| is_meant(it.policy)).collect()
    }

    fn deletions(&self, queue: &str) -> Vec<&Operation> {
        self.ledger.operations.iter().filter(|it| it.verb == Verb::Delete && it.is_about(queue)).collect()
    }

    /// The first request that has certainly ended a `version`.
    fn end<'a>(&'a self, queue: &str, version: Version<'a>, all: &[Version<'a>]) -> Option<&'a Operation> {
        let deletions = self.deletions(queue);
        // An operator's policy for the very channel covers all others, but only while it is there. SQS deletes it with its queue.
        let stays_covered = all.iter().all(|it| it.policy.is_default() || !it.policy.value.is_empty())
            && (deletions.is_empty() || !queue.ends_with(SQS_CHANNEL));
        let is_stored = version.policy.pattern == queue && !self.plan.is_in_settings(version.policy);

        let successors = all.iter().filter_map(|next| {
            next.request.filter(|request| match is_stored && next.policy.key == version.policy.key {
                true => self.wins_over(request, version.request),
                false => stays_covered && !next.policy.is_default(),
            })
        });
        // A default that no fault declares is set again with its queue.
        let goes_with_queue = is_stored
            && version.policy.is_default()
            && self.plan.changes_of(queue, "only").any(Policy::is_default);
        let deletions = deletions
            .into_iter()
            .filter(|it| goes_with_queue && self.ledger.is_prompt(it) && self.knows(it, version.request));
        successors.chain(deletions).filter(|it| self.lasts(it)).min_by_key(|it| it.over())
    }

    /// The default that a declaration must not tighten, because it only goes back to an `earlier` value.
    fn kept_instead<'a>(
        &self,
        queue: &str,
        version: Version<'a>,
        earlier: &[Version<'a>],
    ) -> Option<Version<'a>> {
        let request = version.request.filter(|it| version.policy.is_default() && !it.is_forced)?;
        let defaults = Vec::from_iter(earlier.iter().copied().filter(|it| it.policy.is_default()));
        let (present, before) = defaults.split_last()?;
        let same = before.iter().rev().take(REMEMBERED).find(|it| it.policy == version.policy)?;

        let since = same.request.map_or(0, |it| it.sent);
        let is_forgotten =
            self.deletions(queue).iter().any(|it| it.over() >= since && it.sent <= request.over());
        let is_in_order =
            present.request.is_some_and(|it| before.iter().all(|older| self.knows(it, older.request)));
        (is_in_order && !is_forgotten && self.knows(request, present.request)).then_some(*present)
    }

    /// Whether a request replaces the value of an `earlier` one, or without that, the plan's. The later one wins, which only clocks
    /// can tell if neither knew of the other.
    pub(crate) fn wins_over(&self, request: &Operation, earlier: Option<&Operation>) -> bool {
        let error_ms = self.clock_error_ms(request) + earlier.map_or(0, |it| self.clock_error_ms(it));
        self.knows(request, earlier)
            || earlier.map_or(0, Operation::over).saturating_add(error_ms) < request.sent
    }

    /// Whether the node that got a request certainly had that value by then.
    fn knows(&self, request: &Operation, earlier: Option<&Operation>) -> bool {
        let renews =
            |it: &Fault| (it.kind == Kind::Add || it.kind.harms_disk()) && it.nodes().contains(&request.node);
        let is_new = self.faults(0..=request.sent).any(renews);
        let has_arrived = |earlier: &Operation| {
            earlier.over() < request.sent
                && (earlier.node == request.node || self.ledger.heard_by(earlier) < request.sent)
        };
        earlier.is_none_or(has_arrived) && (!is_new || self.ledger.is_prompt(request))
    }

    /// Whether a request has succeeded, and no disk was lost or of no use before all nodes could hear of it.
    fn lasts(&self, request: &Operation) -> bool {
        let harms = |it: &Fault| {
            it.kind.harms_disk() || matches!(it.kind, Kind::FailDisk | Kind::FillDisk | Kind::HangDisk)
        };
        request.answered.is_some() && !self.faults(request.sent..=self.ledger.heard_by(request)).any(harms)
    }

    /// By how much clocks were wrong at a request. Nodes take a while to notice that one was corrected.
    fn clock_error_ms(&self, request: &Operation) -> u64 {
        let faults = self.faults(request.sent.saturating_sub(REJOIN_MS)..=request.ended());
        faults.filter(|it| it.kind == Kind::Clock).map(|it| it.by.as_millis() as u64).sum()
    }

    fn faults(&self, period: RangeInclusive<u64>) -> impl Iterator<Item = &Fault> {
        let all = self.ledger.faults.values();
        all.filter(move |(it, end)| it.at.as_millis() as u64 <= *period.end() && end >= period.start())
            .map(|(it, _)| it)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{attempts::Attempt, ledger::fingerprint, loss::Terms, scene::Scene};

    const BILLING: &str = "orders/billing";

    /// `STRICT` rejects the message `b`, and `WIDE` passes it.
    fn scene(faults: &[&str]) -> Scene {
        let faults = format!("faults = {faults:?}").replace("QUEUE", BILLING);
        let faults = faults.replace("STRICT", "with only=body = a").replace("WIDE", "with only=body = a,b");
        Scene::new(&(faults + "\nproducers.p = { topic = 'orders', via = 'in' }"))
    }

    /// Whether `b` is owed if it is published at 1:00.
    fn is_owed(mut scene: Scene) -> bool {
        scene.now = 60_000;
        scene.publish("b");
        let attempt = Attempt { body: fingerprint(b"b"), sent: scene.now };
        Terms::of(&scene.plan, &scene.ledger, BILLING, scene.now).excuse(attempt, scene.now).is_none()
    }

    #[test]
    fn a_message_is_owed_if_it_passes_the_filter_of_its_time_and_all_later_ones() {
        let after = |faults: &[&str]| is_owed(scene(&[&["1s set QUEUE STRICT"], faults].concat()));
        assert!(after(&["59s set QUEUE WIDE"]) && after(&["59s set QUEUE with only="]));
        assert!(after(&["50s partition n1", "59s set QUEUE at n2 WIDE", "0s clock n2 by -1h"]));
        assert!(!after(&["0s partition n1", "59s set QUEUE at n2 WIDE", "0s clock n2 by -1h"]));
        assert!(!after(&["50s partition n1", "59s set QUEUE WIDE", "70s destroy n1"]));
        assert!(!after(&["61s set QUEUE WIDE"]) && !after(&["59s declare QUEUE WIDE"]));
        assert!(!after(&["59s set QUEUE WIDE", "70s set QUEUE STRICT"]));
    }

    #[test]
    fn a_declaration_goes_back_to_a_stricter_filter_only_by_force() {
        let after = |last| is_owed(scene(&["1s declare QUEUE STRICT", "2s declare QUEUE WIDE", last]));
        assert!(after("3s declare QUEUE STRICT"));
        assert!(!after("3s declare QUEUE by force STRICT") && !after("3s declare QUEUE with only=body = c"));
    }

    #[test]
    fn a_default_goes_with_its_queue_and_a_policy_stays() {
        for (fault, expected) in [("1s declare QUEUE STRICT", true), ("1s set QUEUE STRICT", false)] {
            let mut scene = scene(&[fault, "3s declare QUEUE"]);
            scene.now = 2000;
            scene.operate(Verb::Delete, BILLING);
            assert_eq!(is_owed(scene), expected, "{fault}");
        }
    }

    #[test]
    fn a_route_counts_from_its_answer_unless_it_is_removed() {
        let (add, remove) = ("59s set in with route:orders=all", "70s set in with route:orders=");
        assert!(is_owed(scene(&[add])) && is_owed(scene(&["1s set in with route:orders=", add])));
        assert!(!is_owed(scene(&["61s set in with route:orders=all"])) && !is_owed(scene(&[add, remove])));
    }
}

//! Which messages one channel is owed, from what clients were told. Pure.
//!
//! ```text
//!            create            empty              delete        create
//!            sent──answered    sent──answered     sent──answered   sent──answered
//! published ─────────────────────────────────────────────────────────────────────┼──────►
//!                                  excused                                       │ owed
//! ```
//!
//! Only the last removal matters, since it may take all that came before. All times are those of the one clock that the
//! clients share. No node's clock counts, nor the time that news takes to spread, nor any fault, except for which of
//! two repeats [arrives first](unrouted), which of two [policies](super::versions) wins, [`lone_oks`], [`stranded`] and [`unused`].

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::RangeInclusive,
};

use bruit_journal::replay::DEAD_SUFFIX;
use bruit_policy::{Policy, span};

use super::{
    lone_oks, stranded, unused,
    versions::{Filter, Versions},
};
use crate::{
    attempts::{Attempt, Attempts},
    buffered::{self, Buffered},
    excuse::{Excuse, first_excuse},
    fault::{Fault, Kind},
    ledger::{Delivered, Ledger},
    operations::{Operation, PolicyChange, REJOIN_MS, Subscription, Verb},
    plan::{Plan, topic_of},
};

/// The time of what has not happened.
const NEVER: u64 = u64::MAX;

/// What has been promised of one channel so far.
pub(crate) struct Terms<'a> {
    now: u64,
    /// When its last removal was answered, if it had one.
    removed: Option<u64>,
    /// Until when the policy `unused` may last have deleted it.
    unused: Option<u64>,
    /// When a client was first told that it exists, since its last deletion. `None` if it always has.
    created: Option<u64>,
    /// The same, but counting subscriptions that [ended with their node](is_cut_short).
    subscribed: Option<u64>,
    /// The bodies of the dead letters that were redriven after the last removal.
    redriven: BTreeSet<u64>,
    /// What was due by this time has been too old for a policy `expire`, while that was in force.
    expired: Option<u64>,
    /// The same, while a node that was out of reach still showed the policy.
    expired_out_of_reach: Option<u64>,
    /// The values of its policy `only`, and of that of its dead letters.
    filters: Vec<Filter>,
    /// When the route that brings its messages was added, if a fault does that.
    routed: Option<u64>,
    /// When its last promotion was answered. What was sent before may have been due at once.
    promoted: Option<u64>,
    /// The deletions of its topic that have reached all nodes.
    topic_deletions: Vec<&'a Operation>,
    /// See [`unrouted`].
    unrouted: Vec<RangeInclusive<u64>>,
    /// See [`lone_oks`].
    lone_oks: BTreeSet<Attempt>,
    /// See [`stranded`].
    stranded: Option<u64>,
    attempts: Option<&'a Attempts>,
    /// `None` if a node's wrong clock may have misled them about the time.
    buffers: Option<&'a BTreeMap<String, Buffered>>,
}

impl<'a> Terms<'a> {
    pub(crate) fn of(plan: &Plan, ledger: &'a Ledger, queue: &str, now: u64) -> Self {
        let dead_letters = format!("{queue}{DEAD_SUFFIX}");
        let both = [queue, &dead_letters];
        let operations = ledger.operations.iter().filter(|it| both.iter().any(|queue| it.is_about(queue)));
        let operations = Vec::from_iter(operations);

        let removed = operations.iter().filter(|it| it.verb.removes()).map(|it| it.over()).max();
        let (versions, topic) = (Versions { plan, ledger }, topic_of(queue));
        let expired = |end: End| both.iter().filter_map(|queue| expired(plan, ledger, queue, now, end)).max();
        let deletes_topic =
            |it: &&Operation| it.verb == Verb::Delete && it.channel.is_none() && it.missing.is_empty();
        Self {
            now,
            removed,
            unused: both
                .iter()
                .filter_map(|queue| unused::lapses(plan, ledger, queue, now).pop())
                .map(|it| *it.end())
                .max(),
            promoted: operations.iter().filter(|it| it.verb == Verb::Promote).map(|it| it.over()).max(),
            topic_deletions: operations.iter().copied().filter(deletes_topic).collect(),
            created: created(plan, ledger, queue, Subscribers::Lasting).map(|(at, _)| at),
            subscribed: created(plan, ledger, queue, Subscribers::All).map(|(at, _)| at),
            redriven: removed
                .map(|removed| redriven(ledger, &operations, queue, removed))
                .unwrap_or_default(),
            expired: expired(|next| next.answered),
            expired_out_of_reach: expired(|next| next.shown),
            filters: both.iter().flat_map(|queue| versions.filters(queue)).collect(),
            routed: plan.sources(topic).filter_map(|source| versions.unrouted_until(source, topic)).max(),
            unrouted: unrouted(plan, ledger, topic),
            lone_oks: lone_oks::excused(plan, ledger, topic),
            stranded: stranded::excused_until(plan, ledger),
            buffers: plan.faults.iter().all(|it| it.kind != Kind::Clock).then_some(&ledger.buffers),
            attempts: ledger.attempts.get(topic),
        }
    }

    /// Whether a removal got no answer, and so may take effect at any time.
    pub(super) fn is_removal_open(&self) -> bool {
        self.removed == Some(NEVER)
    }

    /// Whether clients have neither made nor removed the channel, and the plan does not begin with it.
    pub(super) fn is_unknown(&self) -> bool {
        self.created == Some(NEVER) && self.removed.is_none()
    }

    pub(super) fn redriven(&self) -> BTreeSet<u64> {
        self.redriven.clone()
    }

    /// Why the channel need not have a message that is `due` at some time. Repeats are [judged apart](Self::may_repeat).
    pub(crate) fn excuse(&self, attempt: Attempt, due: u64) -> Option<Excuse> {
        let is_before = |bound: Option<u64>| bound.is_some_and(|bound| attempt.sent <= bound);
        if is_before(self.removed) {
            Some(Excuse::Removed)
        } else if is_before(self.subscribed) {
            Some(Excuse::BeforeCreation)
        } else if is_before(self.created) {
            Some(Excuse::SubscriptionCutShort)
        } else if is_before(self.routed) {
            Some(Excuse::BeforeRoute)
        } else if self.lone_oks.contains(&attempt) {
            Some(Excuse::LoneOk)
        } else {
            self.excuse_by_policy(attempt, due).or(first_excuse! { is_before(self.stranded) => Stranded })
        }
    }

    pub(crate) fn excuse_by_policy(&self, attempt: Attempt, due: u64) -> Option<Excuse> {
        let due = if Some(attempt.sent) <= self.promoted { attempt.sent } else { due };
        first_excuse! {
            self.filters.iter().any(|it| attempt.sent <= it.until && self.rejects(it, attempt)) => Filtered,
            Some(due) <= self.expired => Expired,
            self.attempts.is_some_and(|all| all.has_expired(attempt, self.now)) => Expired,
            Some(due) <= self.expired_out_of_reach => ExpiredOutOfReach,
            Some(attempt.sent) <= self.unused => Unused,
        }
    }

    /// Whether a node may drop a message by an outdated filter at first, and deliver it when it hears of the change.
    pub(crate) fn may_be_dropped_at_first(&self, attempt: Attempt) -> bool {
        self.filters.iter().any(|it| attempt.sent <= it.heard_by && self.rejects(it, attempt))
    }

    fn rejects(&self, filter: &Filter, attempt: Attempt) -> bool {
        self.attempts.is_some_and(|all| filter.conditions.iter().all(|value| all.is_rejected(attempt, value)))
    }

    /// Whether a message may have been dropped as the repeat of one whose body `is_found`, or that is excused itself.
    /// So of the messages with one key, the channel is owed at least one.
    pub(crate) fn may_repeat(&self, attempt: Attempt, is_found: impl Fn(u64) -> bool) -> bool {
        let is_accounted_for =
            |other: Attempt| is_found(other.body) || self.excuse(other, other.sent).is_some();
        let unrouted = self.unrouted.iter().filter(|period| period.contains(&attempt.sent));
        let arrival = unrouted.map(|period| period.end().saturating_add(REJOIN_MS)).max().unwrap_or(0);
        self.attempts.is_some_and(|all| {
            all.may_repeat_until(attempt, arrival, |other| {
                !self.is_deleted_between(all.answered(other), attempt.sent)
                    && !self.were_buffered_apart(attempt, other)
                    && is_accounted_for(other)
            })
        })
    }

    /// Whether buffers have taken two messages more than a window apart, however close they have arrived.
    fn were_buffered_apart(&self, one: Attempt, other: Attempt) -> bool {
        let apart = self.buffers.and_then(|all| buffered::apart_ms(all, [one.body, other.body]));
        let key = self.attempts.filter(|all| !all.changes_keys()).and_then(|all| all.dedupe_key(one));
        apart.zip(key).is_some_and(|(apart, key)| *apart.start() > key.within_ms)
    }

    /// Whether the topic, and with it every key, was deleted after one publish was `answered` and before another was `sent`.
    fn is_deleted_between(&self, answered: Option<u64>, sent: u64) -> bool {
        let is_between = |it: &&Operation| {
            answered.is_some_and(|at| at < it.sent) && it.answered.is_some_and(|at| at < sent)
        };
        self.topic_deletions.iter().any(is_between)
    }
}

/// When a node may have lacked the routes to `topic`, because it was cut off from its start. What it took then reaches the topic
/// after newer messages, so of two with the same key, `dedupe` keeps the newer one.
fn unrouted(plan: &Plan, ledger: &Ledger, topic: &str) -> Vec<RangeInclusive<u64>> {
    let of_kind = |kind| ledger.faults.values().filter(move |(fault, _)| fault.kind == kind);
    let began = |fault: &Fault| fault.at.as_millis() as u64;
    let partitions = of_kind(Kind::Partition).map(|(fault, end)| began(fault)..=*end);
    let meets_new_node =
        |period: &RangeInclusive<u64>| of_kind(Kind::Add).any(|(it, _)| period.contains(&began(it)));
    partitions.filter(|it| plan.sources(topic).next().is_some() && meets_new_node(it)).collect()
}

/// Whose subscriptions make a deleted channel again.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Subscribers {
    All,
    /// Not those that were [cut short](is_cut_short).
    Lasting,
}

/// When and at which node a client was first told that a channel exists, since its last deletion.
pub(crate) fn first_creation(plan: &Plan, ledger: &Ledger, queue: &str) -> Option<(u64, usize)> {
    created(plan, ledger, queue, Subscribers::Lasting).filter(|(at, _)| *at != NEVER)
}

/// When and where the first creation was answered that was sent after all deletions were.
fn created(plan: &Plan, ledger: &Ledger, queue: &str, subscribers: Subscribers) -> Option<(u64, usize)> {
    let of = |verb| ledger.operations.iter().filter(move |it| it.verb == verb && it.is_about(queue));
    let deletion = of(Verb::Delete).max_by_key(|it| it.over());
    if deletion.is_none() && plan.begins_with(queue) {
        return None;
    }

    let creations = of(Verb::Create).filter(|it| it.channel.is_some());
    let creations = creations.filter(|it| deletion.is_none_or(|deletion| it.sent >= deletion.over()));
    let subscriptions = ledger.subscriptions.get(queue).into_iter().flatten().filter(|it| {
        deletion.is_none_or(|deletion| {
            it.sent > deletion.over()
                && (subscribers == Subscribers::All || !is_cut_short(plan, ledger, deletion, it))
        })
    });
    let answers = creations
        .filter_map(|it| Some((it.answered?, it.node)))
        .chain(subscriptions.map(|it| (it.answered, it.node)));
    Some(answers.min().unwrap_or((NEVER, 0)))
}

/// Whether a subscription was at a node that a deletion's answer calls missing, and that node's process ended before the faults
/// had let it hear of the deletion. The deletion then takes effect there after the subscription.
fn is_cut_short(plan: &Plan, ledger: &Ledger, deletion: &Operation, subscription: &Subscription) -> bool {
    let mut faults = Vec::from_iter(ledger.faults.values().map(|(it, end)| (it.at.as_millis() as u64, *end)));
    faults.sort_unstable();
    let mut heard_by = subscription.answered + REJOIN_MS;
    for (start, end) in faults {
        if start <= heard_by {
            heard_by = heard_by.max(end.saturating_add(REJOIN_MS));
        }
    }
    deletion.missing.contains(&subscription.node)
        && ledger.next_stop(plan, subscription).is_some_and(|stop| stop <= heard_by)
}

/// The bodies that were redriven after the last removal.
///
/// A redrive's answer only counts messages, so the operator has listed the dead letters before. That list holds unless
/// something took them in between: a deletion, a purge, or another redrive that put them in the removal's way.
fn redriven(ledger: &Ledger, operations: &[&Operation], queue: &str, removed: u64) -> BTreeSet<u64> {
    let takes_dead_letters = |it: &Operation| match it.verb {
        Verb::Redrive => it.sent <= removed,
        Verb::Delete => true,
        Verb::Empty | Verb::Skip => !it.is_about(queue),
        Verb::Create | Verb::Replay | Verb::Set | Verb::Promote => false,
    };
    let taken = operations.iter().filter(|it| takes_dead_letters(it)).map(|it| it.over()).max();

    let redrives = operations.iter().filter(|it| it.sent > removed && it.answered.is_some());
    let lists = redrives.filter_map(|it| it.dead_letters.as_ref());
    let lists = lists.filter(|list| taken.is_none_or(|taken| list.asked > taken));
    let mut bodies = BTreeSet::from_iter(lists.flat_map(|list| &list.bodies).copied());

    // A node that has missed the deletion of a topic still has its dead letters. Those that it redrives are delivered, and may die
    // again. The deletion takes them when it arrives.
    let is_late =
        |it: &&&Operation| it.verb == Verb::Delete && it.channel.is_none() && !it.missing.is_empty();
    if let Some(deleted) = operations.iter().filter(is_late).map(|it| it.over()).max() {
        let came_again =
            |it: &&Delivered| it.steps.iter().any(|step| step.attempt.is_some() && step.at > removed);
        for message in ledger.messages(queue).filter(|it| it.published <= deleted).filter(came_again) {
            bodies.remove(&message.body);
        }
    }
    bodies
}

/// When a policy ends, given the one that replaces it.
type End = fn(&PolicyChange) -> Option<u64>;

/// The latest due time that has been too old by `now`.
fn expired(plan: &Plan, ledger: &Ledger, queue: &str, now: u64, end: End) -> Option<u64> {
    let changes = Vec::from_iter(ledger.policies_of(queue).filter(|it| it.policy.key == "expire"));
    let first = plan.policies_of(queue).into_iter().find(|it| it.key == "expire");
    let first = first.map(|policy| PolicyChange { answered: Some(0), ..PolicyChange::new(policy, 0) });

    let too_old = |change: &PolicyChange| {
        let replaces = |later: &&&PolicyChange| {
            later.policy.pattern == queue && change.answered.is_some_and(|answered| later.sent > answered)
        };
        let until = changes.iter().filter(replaces).filter_map(|later| end(later)).min();
        until.unwrap_or(now).checked_sub(dropping_age(&change.policy, queue)?)
    };
    first.iter().chain(changes.iter().copied()).filter_map(too_old).max()
}

/// The age at which a policy `expire` drops messages. Dead letters cannot die again.
fn dropping_age(policy: &Policy, queue: &str) -> Option<u64> {
    let drops = !policy.makes_dead_letters() || queue.ends_with(DEAD_SUFFIX);
    span(policy.value.split(' ').next()?).filter(|_| drops)
}

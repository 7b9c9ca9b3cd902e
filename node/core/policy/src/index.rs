//! Finds the policies that may be about a queue, without looking at those of other queues. Pure.

use std::{collections::BTreeMap, iter, sync::Arc};

use bruit_wire::SharedMap;

use super::{
    ARRANGEMENTS, COPIES_MAX, Policy, Value,
    amqp::{self, dead_letters},
    carried::{SQS_REDRIVE, queue_of},
    is_route,
    patterns::{Channels, Patterns},
    routes::Table,
};

/// Up to so many policies with a `*`, trying each is quicker than looking up which may match.
const FEW: usize = 8;

/// A policy and its parsed value.
pub(super) type Entry = (Policy, Value);

/// In each list, those that decide first are in front. Lists are shared, so a copy for one changed [group](group_of) is cheap.
#[derive(Debug, Default, Clone)]
pub(super) struct Index {
    /// Those whose pattern names one topic, by that topic.
    named: SharedMap<Arc<str>, Arc<[Entry]>>,
    /// Those with a `*` in their topic, by their pattern, and how many they are.
    general: Patterns<Arc<[Entry]>>,
    general_count: usize,
    /// All of those in one list, unless they are more than [`FEW`].
    few: Arc<[Entry]>,
    /// The [defaults](super::declared) by their topic, with plain keys.
    declared: SharedMap<Arc<str>, Arc<[Entry]>>,
    /// How many ask for each number of copies, and how many bound a channel. That would take a look at every policy.
    copies: [isize; COPIES_MAX + 1],
    bounds: isize,
    /// The same for the policies of these names, unless they are off.
    pub(super) unclaimed: isize,
    pub(super) unused: isize,
    /// How many queues and exchanges AMQP has declared.
    pub(super) amqp: isize,
    /// The pattern and the limit of each quota.
    pub(super) quotas: Arc<Vec<(Arc<str>, u64)>>,
    /// How many policies move dead letters, by the name of the target and the pattern of the source.
    pub(super) moves: SharedMap<(Arc<str>, Arc<str>), isize>,
    /// Routes are kept apart: thousands may be about one topic, and none decides anything else.
    pub(super) routes: Table,
}

impl Index {
    pub(super) fn new(policies: impl Iterator<Item = Policy>) -> Self {
        let mut groups = BTreeMap::<String, Vec<Policy>>::new();
        let mut index = Self::default();
        for policy in policies {
            if is_route(&policy.key) {
                index.routes.set(&policy.pattern, &policy.key, Some(&policy.value));
            } else {
                groups.entry(group_of(&policy.pattern).to_owned()).or_default().push(policy);
            }
        }
        groups.into_iter().for_each(|(group, policies)| index.replace(&group, policies));
        index
    }

    /// Replace the policies of a [group](group_of).
    pub(super) fn replace(&mut self, group: &str, policies: Vec<Policy>) {
        debug_assert!(policies.iter().all(|it| group_of(&it.pattern) == group && !is_route(&it.key)));
        match named_topic(group) {
            Some(topic) => self.replace_named(topic, policies),
            None => self.replace_general(group, policies),
        }
    }

    fn replace_general(&mut self, pattern: &str, policies: Vec<Policy>) {
        let entries = ranked(policies);
        self.count(&entries, 1);
        self.general_count += entries.len();
        let before = self.general.set(pattern, Some(entries).filter(|it| !it.is_empty())).unwrap_or_default();
        self.count(&before, -1);
        self.general_count -= before.len();

        let few = if self.general_count <= FEW { by_rank(self.general.values()) } else { Vec::new() };
        self.few = few.into_iter().flatten().cloned().collect();
    }

    fn replace_named(&mut self, topic: &str, policies: Vec<Policy>) {
        let (defaults, policies): (Vec<_>, _) = policies.into_iter().partition(Policy::is_default);
        let defaults = ranked(defaults.iter().map(Policy::plain).collect());
        self.count(&defaults, 1);
        let before = self.declared.set(topic.into(), Some(defaults).filter(|entries| !entries.is_empty()));
        self.count(&before.unwrap_or_default(), -1);

        let entries = ranked(policies);
        self.count(&entries, 1);
        let before = self.named.set(topic.into(), Some(entries).filter(|entries| !entries.is_empty()));
        self.count(&before.unwrap_or_default(), -1);
    }

    fn count(&mut self, entries: &[Entry], step: isize) {
        if let Some((pattern, target)) = dead_letters::target_among(entries) {
            self.count_move(target.as_str(), pattern, step);
        }
        for (policy, value) in entries {
            match value {
                Value::Copies(Some(copies)) => self.copies[*copies] += step,
                Value::Expire(..) | Value::MaxDepth(..) => self.bounds += step,
                Value::Unclaimed(Some(_)) => self.unclaimed += step,
                Value::Unused(Some(_)) => self.unused += step,
                Value::DeadTo(target) => self.count_move(target.as_str(), &policy.pattern, step),
                Value::Carried if policy.key == SQS_REDRIVE => {
                    self.count_move(queue_of(&policy.value), &policy.pattern, step)
                }
                Value::Carried if [amqp::QUEUE, amqp::EXCHANGE].contains(&&*policy.key) => self.amqp += step,
                Value::Quota(limit) => {
                    let quotas = Arc::make_mut(&mut self.quotas);
                    let quota = (policy.pattern.as_str().into(), *limit);
                    match quotas.binary_search(&quota) {
                        Ok(at) if step < 0 => drop(quotas.remove(at)),
                        Ok(at) | Err(at) => quotas.insert(at, quota),
                    }
                }
                _ => {}
            }
        }
    }

    fn count_move(&mut self, target: &str, pattern: &str, step: isize) {
        let key = (target.into(), pattern.into());
        let count = self.moves.get(&key).unwrap_or(&0) + step;
        self.moves.set(key, (count > 0).then_some(count));
    }

    /// The most copies that any of them asks for.
    pub(super) fn most_copies(&self) -> usize {
        self.copies.iter().rposition(|count| *count > 0).unwrap_or(0)
    }

    /// Whether any of them is `expire` or `max-depth`.
    pub(super) const fn has_bounds(&self) -> bool {
        self.bounds > 0
    }

    /// The policies that name a topic.
    pub(super) fn naming(&self, topic: &str) -> &[Entry] {
        self.named.get(topic).map_or(&[], |entries| entries)
    }

    pub(super) fn declared(&self, topic: &str) -> &[Entry] {
        self.declared.get(topic).map_or(&[], |entries| entries)
    }

    /// Those of a [group](group_of).
    pub(super) fn group(&self, group: &str) -> impl Iterator<Item = &Entry> + use<'_> {
        let general = self.general.get(group).into_iter().flat_map(|entries| entries.iter());
        self.naming(group).iter().chain(self.declared(group)).chain(general)
    }

    /// All that may be about a topic, or about one of its channels, in the order in which they decide.
    pub(super) fn candidates(
        &self,
        topic: &str,
        channels: Channels<'_>,
    ) -> impl Iterator<Item = &Entry> + use<'_> {
        let defaults = self.declared(topic).iter().filter(|(default, _)| !self.has_rival(default));
        self.of_operators(topic, channels).chain(defaults)
    }

    /// All that may be about a topic or any of its channels, in no order.
    pub(super) fn within<'a, 't>(&'a self, topic: &'t str) -> impl Iterator<Item = &'a Entry> + use<'a, 't> {
        let general = self.general.candidates(topic, Channels::Any).flat_map(|entries| entries.iter());
        self.naming(topic).iter().chain(self.declared(topic)).chain(general)
    }

    /// Those about any topic.
    pub(super) fn all(&self) -> impl Iterator<Item = &Entry> {
        let named = self.named.values().chain(self.declared.values()).flat_map(|entries| entries.iter());
        named.chain(by_rank(self.general.values()).into_iter().flatten())
    }

    /// Whether an operator has chosen another of the [`ARRANGEMENTS`] for the channel of a default.
    fn has_rival(&self, default: &Policy) -> bool {
        let arranges = |policy: &Policy| ARRANGEMENTS.contains(&policy.key.as_str());
        arranges(default)
            && default.pattern.split_once('/').is_some_and(|(topic, channel)| {
                self.of_operators(topic, Channels::One(channel))
                    .any(|(it, _)| arranges(it) && it.key != default.key && it.is_about(topic, Some(channel)))
            })
    }

    /// Those that name a topic, and those with a `*` that may match it.
    fn of_operators(&self, topic: &str, channels: Channels<'_>) -> impl Iterator<Item = &Entry> + use<'_> {
        let found = match self.general_count {
            ..=FEW => Vec::new(),
            _ => by_rank(self.general.candidates(topic, channels)),
        };
        let mut general = self.few.iter().chain(found.into_iter().flatten()).peekable();
        let mut named = self.naming(topic).iter().peekable();
        // `orders*/billing` comes before `orders/*`, so the two lists interleave.
        iter::from_fn(move || match (named.peek(), general.peek()) {
            (Some((one, _)), Some((many, _))) if many.rank() < one.rank() => general.next(),
            _ => named.next().or_else(|| general.next()),
        })
    }
}

/// The one topic that a pattern is about. `None` if it may be about several.
pub fn named_topic(pattern: &str) -> Option<&str> {
    pattern.split('/').next().filter(|topic| !topic.contains('*'))
}

/// What the policies that are replaced together have in common: the topic that their patterns name, or else the very pattern.
/// Routes are in no group.
pub fn group_of(pattern: &str) -> &str {
    named_topic(pattern).unwrap_or(pattern)
}

/// Put the lists of some patterns in the order in which they decide.
fn by_rank<'a>(lists: impl Iterator<Item = &'a Arc<[Entry]>>) -> Vec<&'a [Entry]> {
    let mut lists = Vec::from_iter(lists.map(|entries| &**entries));
    lists.sort_by_key(|&entries| entries.first().map(|(policy, _)| policy.rank()));
    lists
}

/// Those of `policies` that this version understands.
fn ranked(policies: Vec<Policy>) -> Arc<[Entry]> {
    let parsed = policies.into_iter().filter_map(|policy| policy.parse().ok().map(|value| (policy, value)));
    let mut parsed = Vec::from_iter(parsed);
    parsed.sort_by(|(one, _), (other, _)| one.rank().cmp(&other.rank()));
    parsed.into()
}

#[cfg(test)]
mod tests {
    use proptest::{collection::vec, prelude::*};

    use super::*;
    use crate::tests::policy;

    #[test]
    fn the_patterns_of_other_teams_and_services_are_not_tried() {
        let tried = |written: &str, topic, channel: Option<&str>| {
            let all = (0..200).map(|number| policy(&written.replace('N', &number.to_string())));
            Index::new(all).candidates(topic, channel.into()).count()
        };
        assert_eq!(tried("teamN.* quota 1GiB", "team17.orders", None), 1);
        assert_eq!(tried("*.teamN quota 1GiB", "orders.team17", None), 1);
        assert_eq!(tried("teamN.*.orders/billing lease 1s", "team17.eu.orders", Some("billing")), 1);
        assert_eq!(tried("*/serviceN lease 1s", "orders", Some("service17")), 1);
        assert_eq!(tried("*/serviceN.* lease 1s", "orders", Some("service17.eu")), 1);
        assert_eq!(tried("*/serviceN lease 1s", "orders", None), 0);
    }

    proptest! {
        #[test]
        fn after_any_changes_candidates_come_in_the_order_of_a_list_of_all(
            changes in vec(("[ab*]{1,3}(/[cd*]{1,2})?", prop::bool::weighted(0.7)), 0..60),
            topic in "[ab]{1,3}",
            channel in prop::option::of("[cd]{1,2}"),
        ) {
            let (mut index, mut all) = (Index::default(), BTreeMap::new());
            for (pattern, is_set) in &changes {
                let key = if pattern.contains('/') { "lease" } else { "keep" };
                all.insert(pattern, is_set.then(|| policy(&format!("{pattern} {key} 1s"))));
                let (all, group) = (|| all.values().flatten().cloned(), group_of(pattern));
                index.replace(group, all().filter(|it| group_of(&it.pattern) == group).collect());

                let list = ranked(all().collect());
                let is_about = |(it, _): &&Entry| it.is_about(&topic, channel.as_deref());
                let is_within = |(it, _): &&Entry| it.matches_topic(&topic);
                for index in [&index, &Index::new(all())] {
                    let found = index.candidates(&topic, channel.as_deref().into());
                    prop_assert!(found.filter(is_about).eq(list.iter().filter(is_about)));
                    let found = index.candidates(&topic, Channels::Any);
                    prop_assert!(found.filter(is_within).eq(list.iter().filter(is_within)));
                    prop_assert_eq!(index.within(&topic).filter(is_within).count(), list.iter().filter(is_within).count());
                }
            }
        }
    }
}

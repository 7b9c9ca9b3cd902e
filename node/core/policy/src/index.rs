//! Finds the policies that may be about a topic, without looking at those that name other topics. Pure.

use std::{
    collections::{BTreeMap, BTreeSet},
    iter,
    sync::Arc,
};

use bruit_wire::SharedMap;

use super::{
    ARRANGEMENTS, COPIES_MAX, Policy, Value,
    amqp::{self, dead_letters},
    carried::{SQS_REDRIVE, queue_of},
    is_route,
    routes::Table,
};

/// Up to so many policies with a `*`, trying each is quicker than looking up which may match.
const FEW: usize = 8;

/// A policy and its parsed value.
pub(super) type Entry = (Policy, Value);

/// In each list, those that decide first are in front. Lists are shared, so a copy for one changed topic is cheap.
#[derive(Debug, Default, Clone)]
pub(super) struct Index {
    /// Those whose pattern names one topic, by that topic.
    named: SharedMap<Arc<str>, Arc<[Entry]>>,
    /// Those with a `*` in their topic.
    general: Arc<[Entry]>,
    prefixes: Arc<Prefixes>,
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
    pub(super) quotas: Arc<Vec<(String, u64)>>,
    /// How many policies move dead letters, by the name of the target and the pattern of the source.
    pub(super) moves: SharedMap<(Arc<str>, Arc<str>), isize>,
    /// Routes are kept apart: thousands may be about one topic, and none decides anything else.
    pub(super) routes: Table,
}

/// The places of policies in a list, by what their patterns have before the first `*`. Each of hundreds of teams may have its own.
#[derive(Debug, Default)]
struct Prefixes {
    places: BTreeMap<String, Vec<usize>>,
    lengths: BTreeSet<usize>,
}

impl Prefixes {
    fn of(entries: &[Entry]) -> Self {
        let mut prefixes = Self::default();
        for (place, (policy, _)) in entries.iter().enumerate() {
            let prefix = policy.pattern.split('*').next().unwrap_or_default();
            prefixes.places.entry(prefix.to_owned()).or_default().push(place);
            prefixes.lengths.insert(prefix.len());
        }
        prefixes
    }

    /// The places of those that begin as a topic does, in order.
    fn places_for(&self, topic: &str) -> Vec<usize> {
        let lists = self.lengths.iter().filter_map(|length| self.places.get(topic.get(..*length)?));
        let mut places = Vec::from_iter(lists.flatten().copied());
        places.sort_unstable();
        places
    }
}

impl Index {
    pub(super) fn new(policies: impl Iterator<Item = Policy>) -> Self {
        let (mut named, mut general) = (BTreeMap::<Arc<str>, Vec<Policy>>::new(), Vec::new());
        for policy in policies {
            match named_topic(&policy.pattern) {
                Some(topic) => named.entry(topic.into()).or_default().push(policy),
                None => general.push(policy),
            }
        }
        let (routes, general) = general.into_iter().partition(|policy: &Policy| is_route(&policy.key));
        let general = ranked(general);
        let mut index = Self {
            general: Arc::clone(&general),
            prefixes: Arc::new(Prefixes::of(&general)),
            routes: Table::new(routes),
            ..Self::default()
        };
        index.count(&general, 1);
        named.into_iter().for_each(|(topic, policies)| index.replace(&topic, policies));
        index
    }

    /// Replace the policies that name a topic.
    pub(super) fn replace(&mut self, topic: &str, policies: Vec<Policy>) {
        debug_assert!(policies.iter().all(|policy| named_topic(&policy.pattern) == Some(topic)));
        let (routes, policies): (Vec<_>, _) = policies.into_iter().partition(|policy| is_route(&policy.key));
        self.routes.replace(topic, &routes);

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
                    let quota = (policy.pattern.clone(), *limit);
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

    /// All that may be about a topic, in the order in which they decide.
    pub(super) fn candidates(&self, topic: &str) -> impl Iterator<Item = &Entry> + use<'_> {
        let defaults = self.declared(topic).iter().filter(|(default, _)| !self.has_rival(default));
        self.of_operators(topic).chain(defaults)
    }

    /// Those about any topic, in no order.
    pub(super) fn all(&self) -> impl Iterator<Item = &Entry> {
        let lists = self.named.values().chain(self.declared.values()).chain([&self.general]);
        lists.flat_map(|entries| entries.iter())
    }

    /// Whether an operator has chosen another of the [`ARRANGEMENTS`] for the channel of a default.
    fn has_rival(&self, default: &Policy) -> bool {
        let arranges = |policy: &Policy| ARRANGEMENTS.contains(&policy.key.as_str());
        arranges(default)
            && default.pattern.split_once('/').is_some_and(|(topic, channel)| {
                self.of_operators(topic)
                    .any(|(it, _)| arranges(it) && it.key != default.key && it.is_about(topic, Some(channel)))
            })
    }

    /// Those that name a topic, and those with a `*` that may match it.
    fn of_operators(&self, topic: &str) -> impl Iterator<Item = &Entry> + use<'_> {
        let (few, places) = match &*self.general {
            all if all.len() <= FEW => (all, Vec::new()),
            _ => (&[][..], self.prefixes.places_for(topic)),
        };
        let mut general = few.iter().chain(places.into_iter().map(|place| &self.general[place])).peekable();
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

/// Those of `policies` that this version understands.
fn ranked(policies: Vec<Policy>) -> Arc<[Entry]> {
    let parsed = policies.into_iter().filter_map(|policy| policy.parse().ok().map(|value| (policy, value)));
    let mut parsed = Vec::from_iter(parsed);
    parsed.sort_by(|(one, _), (other, _)| one.rank().cmp(&other.rank()));
    parsed.into()
}

#[cfg(test)]
mod tests {
    use proptest::{collection::btree_set, prelude::*};

    use super::*;

    #[test]
    fn the_patterns_of_other_teams_are_not_tried() {
        let quota =
            |team| Policy { pattern: format!("team{team}.*"), key: "quota".into(), value: "1GiB".into() };
        assert_eq!(Index::new((0..200).map(quota)).candidates("team17.orders").count(), 1);
    }

    proptest! {
        #[test]
        fn candidates_come_in_the_order_of_a_list_of_all(patterns in btree_set("[ab*]{1,3}/[c*]{1,2}", 0..40), topic in "[ab]{1,2}") {
            let policy = |pattern: &String| Policy { pattern: pattern.clone(), key: "lease".into(), value: "1s".into() };
            let matching = |entries: &mut dyn Iterator<Item = &Entry>| {
                Vec::from_iter(entries.filter(|(it, _)| it.matches_topic(&topic)).map(|(it, _)| it.pattern.clone()))
            };
            let expected = matching(&mut ranked(patterns.iter().map(policy).collect()).iter());
            prop_assert_eq!(&matching(&mut Index::new(patterns.iter().map(policy)).candidates(&topic)), &expected);

            let (own, others): (Vec<_>, Vec<_>) =
                patterns.iter().map(policy).partition(|it| named_topic(&it.pattern) == Some(&topic));
            let mut changed = Index::new(others.into_iter());
            changed.replace(&topic, own);
            prop_assert_eq!(&matching(&mut changed.candidates(&topic)), &expected);
        }
    }
}

//! Follows routes from the topic of a publish to all that get it. Pure.
//!
//! Routes chain: a target's own routes apply too. A message visits each topic once, so it is stored there once, and rings end.
//! The work depends on the routes that a message takes, and hardly on how many others there are.

use std::{collections::BTreeMap, sync::Arc};

use bruit_wire::{SharedMap, TopicName, nsq::Content};

use super::{Route, is_source, junction::Junction};
use crate::{
    Policies, Policy, named_topic,
    patterns::{Channels, Patterns},
};

/// Most topics that one message may reach.
pub const TARGETS_MAX: usize = 10_000;
/// What a copy counts for beyond its headers and body, in bytes.
pub const MESSAGE_OVERHEAD: usize = 64;

/// The limit that the copies of a publish would exceed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum TooWide {
    /// [`TARGETS_MAX`], for one of its messages.
    Topics,
    Bytes,
}

/// All routes. Parts are shared, so a copy for one changed route is cheap.
#[derive(Debug, Default, Clone)]
pub(crate) struct Table {
    named: SharedMap<Arc<str>, Arc<Junction>>,
    /// Those with a `*` in their source.
    general: Patterns<Arc<Junction>>,
}

/// A topic that messages of a publish get to.
#[derive(Debug)]
pub struct Reached<'a> {
    pub topic: &'a TopicName,
    /// The route by which the first of them came. `None` for the topic of the publish.
    pub by: Option<&'a Route>,
    /// Whether it stores them, or only passes them on.
    pub stores: bool,
    /// Their places in the publish, in order.
    pub messages: Vec<usize>,
    junctions: Vec<&'a Junction>,
}

impl Table {
    /// Set the value of a route's policy, or remove that with `None`. One that this version does not understand counts as removed.
    pub(crate) fn set(&mut self, source: &str, key: &str, value: Option<&str>) {
        let policy =
            value.map(|it| Policy { pattern: source.to_owned(), key: key.to_owned(), value: it.to_owned() });
        let route = policy.and_then(|policy| Route::of(&policy).ok());
        let change = |junction: &mut Junction| {
            junction.set(key, route);
            junction.source().is_some()
        };
        match named_topic(source) {
            Some(topic) => self.named.edit(topic.into(), change),
            None => {
                let mut junction = self.general.set(source, None).unwrap_or_default();
                let stays = change(Arc::make_mut(&mut junction));
                self.general.set(source, stays.then_some(junction));
            }
        }
    }

    /// Whether any route leads away from a topic.
    pub(super) fn leave(&self, topic: &str) -> bool {
        self.junctions(topic).next().is_some()
    }

    /// The routes that lead away from a topic.
    pub(super) fn leaving<'a, 't>(&'a self, topic: &'t str) -> impl Iterator<Item = &'a Route> + use<'a, 't> {
        self.junctions(topic).flat_map(Junction::routes)
    }

    /// The routes that name a topic as their source.
    pub(super) fn naming<'a>(&'a self, topic: &str) -> impl Iterator<Item = &'a Route> + use<'a> {
        self.named.get(topic).into_iter().flat_map(|junction| junction.routes())
    }

    fn junctions<'a, 't>(&'a self, topic: &'t str) -> impl Iterator<Item = &'a Junction> + use<'a, 't> {
        let general = self.general.candidates(topic, Channels::None);
        let general = general.filter(move |it| it.source().is_some_and(|source| is_source(source, topic)));
        self.named.get(topic).into_iter().chain(general).map(|junction| &**junction)
    }

    fn reach<'a>(&'a self, topic: &'a TopicName, by: Option<&'a Route>, stores: bool) -> Reached<'a> {
        Reached {
            topic,
            by,
            stores,
            messages: Vec::new(),
            junctions: self.junctions(topic.as_str()).collect(),
        }
    }
}

impl Policies {
    /// Like [`route_within`](Self::route_within), without a limit in bytes. `None` if there are too many topics.
    pub fn route<'a, 'm>(
        &'a self,
        topic: &'a TopicName,
        messages: impl Iterator<Item = Content<'m>>,
    ) -> Option<Vec<Reached<'a>>> {
        self.route_within(topic, Vec::from_iter(messages).into_iter(), |_| true, usize::MAX).ok()
    }

    /// The topics that the messages of a publish get to, beginning with its own. `stores` is asked once for each.
    ///
    /// # Errors
    /// The copies would exceed a limit, such as `max_bytes`. The work ends as soon as that shows.
    pub fn route_within<'a, 'm>(
        &'a self,
        topic: &'a TopicName,
        messages: impl Iterator<Item = Content<'m>> + Clone,
        stores: impl Fn(&TopicName) -> bool,
        max_bytes: usize,
    ) -> Result<Vec<Reached<'a>>, TooWide> {
        self.route_without(|_| false, topic, messages, stores, max_bytes)
    }

    /// The same as if some routes were not there.
    ///
    /// # Errors
    /// As there.
    pub fn route_without<'a, 'm>(
        &'a self,
        is_void: impl Fn(&Route) -> bool,
        topic: &'a TopicName,
        messages: impl Iterator<Item = Content<'m>> + Clone,
        stores: impl Fn(&TopicName) -> bool,
        max_bytes: usize,
    ) -> Result<Vec<Reached<'a>>, TooWide> {
        let table = &self.index.routes;
        let size =
            |content: Content<'_>| content.headers.as_bytes().len() + content.body.len() + MESSAGE_OVERHEAD;
        // A topic that only passes a message on costs a place in its list.
        let cost = |it: &Reached<'_>, count: usize, bytes| {
            if it.stores { bytes } else { count * size_of::<usize>() }
        };

        let mut reached = vec![table.reach(topic, None, stores(topic))];
        let mut places = BTreeMap::from([(topic, 0)]);
        let (mut to_leave, mut taken) = (Vec::new(), Vec::new());
        let mut room = max_bytes;
        for (message, content) in messages.clone().enumerate() {
            // If the first message has met no condition, all go the same way.
            if message == 1 && reached.iter().flat_map(|it| &it.junctions).all(|it| !it.has_conditions()) {
                let count = messages.clone().count();
                let bytes = messages.map(size).sum();
                if reached[1..].iter().map(|it| cost(it, count, bytes)).sum::<usize>() > max_bytes {
                    return Err(TooWide::Bytes);
                }
                reached.iter_mut().for_each(|it| it.messages.extend(1..count));
                break;
            }

            reached[0].messages.push(message);
            to_leave.push(0);
            let mut targets = 0;
            while let Some(here) = to_leave.pop() {
                let junctions = &reached[here].junctions;
                junctions.iter().for_each(|junction| junction.add_fitting(content, &mut taken));
                taken.retain(|route| !is_void(route));
                if taken.is_empty() {
                    taken.extend(junctions.iter().flat_map(|junction| junction.otherwise()));
                }
                taken.extend(junctions.iter().flat_map(|junction| junction.always()));

                for route in taken.drain(..).filter(|route| !is_void(route)) {
                    let there = *places.entry(&route.target).or_insert_with(|| {
                        reached.push(table.reach(&route.target, Some(route), stores(&route.target)));
                        reached.len() - 1
                    });
                    if reached[there].messages.last() != Some(&message) {
                        room = room
                            .checked_sub(cost(&reached[there], 1, size(content)))
                            .ok_or(TooWide::Bytes)?;
                        reached[there].messages.push(message);
                        to_leave.push(there);
                        targets += 1;
                    }
                }
                if targets > TARGETS_MAX {
                    return Err(TooWide::Topics);
                }
            }
        }
        Ok(reached)
    }
}

#[cfg(test)]
mod tests {
    use proptest::{collection::vec, prelude::*, sample::select};

    use super::*;
    use crate::tests::policy;

    const VALUES: &[&str] = &[
        "all",
        "otherwise",
        "only body = x,xy",
        "only body ~ x*,x*y",
        "only upto:y = x",
        "bound",
        "bound key=",
        "bound pattern=%23",
        "bound any a=1 a=1",
        "unknown to this version",
    ];

    /// Each topic that `bodies` get to from `topic`, with their places.
    fn reached(policies: &Policies, topic: &str, bodies: &[&str]) -> Option<Vec<String>> {
        let topic = TopicName::new(topic).unwrap();
        let reached = policies
            .route_within(&topic, bodies.iter().map(|body| body.as_bytes().into()), |_| true, usize::MAX)
            .ok()?;
        let mut shown =
            Vec::from_iter(reached.iter().skip(1).map(|it| format!("{} {:?}", it.topic, it.messages)));
        shown.sort();
        Some(shown)
    }

    #[test]
    fn a_message_takes_every_route_that_fits_and_otherwise_only_if_none_with_a_condition_does() {
        let routes = [
            "ev route:de:1 only json:/c = de,at",
            "ev route:paid:1 only json:/t ~ *.paid && json:/c = de",
            "e* route:paid:2 only json:/t ~ invoice.*",
            "ev route:strays otherwise",
            "* route:audit all",
        ];
        let policies = Policies::new(routes.into_iter().map(policy));
        let bodies =
            [r#"{"c":"de","t":"invoice.paid"}"#, r#"{"c":"at","t":"x.paid"}"#, r#"{"c":"fr"}"#, "no JSON"];
        assert_eq!(
            reached(&policies, "ev", &bodies).unwrap(),
            ["audit [0, 1, 2, 3]", "de [0, 1]", "paid [0]", "strays [2, 3]"]
        );
        assert!(policies.is_routed("other") && !policies.is_routed("bruit.events"));
    }

    #[test]
    fn routes_chain_and_rings_end() {
        let policies = Policies::new(
            ["a route:b all", "b route:c all", "c route:a all", "c route:b all"].into_iter().map(policy),
        );
        assert_eq!(reached(&policies, "a", &["x", "y"]).unwrap(), ["b [0, 1]", "c [0, 1]"]);
        let without = policies.with_routes([("b", "route:c", None)].into_iter());
        assert_eq!(reached(&without, "a", &["x"]).unwrap(), ["b [0]"]);
    }

    #[test]
    fn one_changed_route_among_many_leaves_the_others_where_they_are() {
        let route = |number| policy(&format!("a route:t{number} only body = {number}"));
        let before = Policies::new((0..1000).map(route));
        let after = before.with_routes([("a", "route:t7", Some("only body = new"))].into_iter());
        let is_shared = |(old, new): &(&Route, &Route)| std::ptr::eq(*old, *new);
        assert_eq!(before.routes_from("a").zip(after.routes_from("a")).filter(is_shared).count(), 999);
        assert_eq!(reached(&before, "a", &["7", "new"]).unwrap(), ["t7 [0]"]);
        assert_eq!(reached(&after, "a", &["7", "new"]).unwrap(), ["t7 [1]"]);
    }

    proptest! {
        #[test]
        fn routes_that_follow_changes_are_like_new_ones(
            changes in vec(("a|a\\*", "route:t[0-3]", prop::option::weighted(0.7, select(VALUES))), 0..40),
        ) {
            let (mut policies, mut all) = (Policies::default(), BTreeMap::new());
            for (source, key, value) in &changes {
                policies = policies.with_routes([(&**source, &**key, *value)].into_iter());
                all.insert((source, key), *value);
                let written = all.iter().filter_map(|((source, key), value)| Some(format!("{source} {key} {}", (*value)?)));
                let new = Policies::new(written.map(|it| policy(&it)));
                for body in ["x", "xy", "z"] {
                    prop_assert_eq!(reached(&policies, "a", &[body]), reached(&new, "a", &[body]));
                }
                prop_assert_eq!(policies.is_routed("a"), new.is_routed("a"));
            }
        }
    }

    #[test]
    fn routing_ends_at_the_message_that_exceeds_the_bytes() {
        let topic = TopicName::new("a").unwrap();
        let ten = 10 * (1 + MESSAGE_OVERHEAD);
        let outcome = |route, count| {
            let messages = std::iter::repeat_n(Content::from(&b"x"[..]), count);
            Policies::new([policy(route)].into_iter()).route_within(&topic, messages, |_| true, ten).err()
        };
        for route in ["a route:b all", "a route:b only body = x"] {
            assert_eq!([10, 11].map(|count| outcome(route, count)), [None, Some(TooWide::Bytes)]);
        }
        assert_eq!(outcome("a route:b only body = x", usize::MAX), Some(TooWide::Bytes));
    }

    #[test]
    fn a_message_reaches_a_limited_number_of_topics() {
        let many = |count| Policies::new((0..count).map(|number| policy(&format!("a route:t{number} all"))));
        assert_eq!(reached(&many(TARGETS_MAX), "a", &["x"]).map(|all| all.len()), Some(TARGETS_MAX));
        assert_eq!(reached(&many(TARGETS_MAX + 1), "a", &["x"]), None);
    }
}

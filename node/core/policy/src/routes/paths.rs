//! Where routes and `dead-to` can take any message, whatever their conditions. Pure.

use std::collections::{BTreeSet, VecDeque};

use bruit_wire::TopicName;

use super::{DEAD_TO, Route, is_source};
use crate::{Policies, Policy, Value, patterns::Channels};

impl Policies {
    /// The other topics to which routes lead from one, also by way of others.
    pub fn downstream_of<'a>(&'a self, source: &'a TopicName) -> BTreeSet<&'a TopicName> {
        let mut reached = BTreeSet::new();
        let mut to_leave = vec![source];
        while let Some(here) = to_leave.pop() {
            let targets = self.index.routes.leaving(here.as_str()).map(|route| &route.target);
            to_leave.extend(targets.filter(|target| *target != source && reached.insert(*target)));
        }
        reached
    }

    /// The topics of a ring with a `dead-to` in it, if this route or `dead-to` is part of one. Rings of routes alone are harmless.
    pub fn ring_of(&self, policy: &Policy) -> Option<Vec<TopicName>> {
        let is_move = policy.key == DEAD_TO;
        let first =
            if is_move { TopicName::new(policy.value.trim()).ok()? } else { Route::of(policy).ok()?.target };
        let applies_to = |topic: &str| {
            if is_move { policy.matches_topic(topic) } else { is_source(&policy.pattern, topic) }
        };

        // A topic is visited once by routes alone, and once by a path with a move.
        let mut visited = BTreeSet::from([(&first, false), (&first, true)]);
        let mut paths = VecDeque::from([(vec![&first], is_move)]);
        while let Some((path, has_move)) = paths.pop_front() {
            let here = path.last()?.as_str();
            if has_move && path.len() > 1 && applies_to(here) {
                return Some(path.into_iter().cloned().collect());
            }
            let routed = self.index.routes.leaving(here).map(|route| (&route.target, has_move));
            let moved =
                self.index.candidates(here, Channels::Any).filter_map(|(policy, value)| match value {
                    Value::DeadTo(target) if policy.matches_topic(here) => Some((target, true)),
                    _ => None,
                });
            for (next, has_move) in routed.chain(moved) {
                if next.as_str() != here && visited.insert((next, has_move)) {
                    paths.push_back(([&path[..], &[next]].concat(), has_move));
                }
            }
        }
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::policy;

    /// How many topics the ring of each policy has.
    fn rings<const N: usize>(all: [&str; N]) -> [usize; N] {
        let policies = Policies::new(all.into_iter().map(policy));
        all.map(|one| policies.ring_of(&policy(one)).map_or(0, |ring| ring.len()))
    }

    #[test]
    fn a_ring_counts_only_with_a_move_in_it() {
        assert_eq!(
            rings(["shop.* route:audit all", "audit/* dead-to shop.failed", "x route:audit all"]),
            [2, 2, 0]
        );
        assert_eq!(rings(["a/c dead-to b", "b/c dead-to c", "c route:a only body = x"]), [3; 3]);
        assert_eq!(rings(["a route:b all", "b route:a all", "*/* dead-to failed"]), [0; 3]);
    }
}

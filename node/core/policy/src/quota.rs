//! How much the topics that match a pattern may store together. Pure.

use bruit_wire::amqp::as_ordinary;

use super::{ERRORS, EVENTS, Policies, Value, patterns::Channels};

pub const QUOTA: &str = "quota";

/// A limit for each node. Unlike with other policies, a narrower pattern does not cover a wider one.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Quota<'a> {
    pub pattern: &'a str,
    /// In bytes.
    pub limit: u64,
}

impl Policies {
    /// All quotas, by their patterns.
    pub fn quotas(&self) -> impl Iterator<Item = Quota<'_>> {
        self.index.quotas.iter().map(|(pattern, limit)| Quota { pattern, limit: *limit })
    }

    /// Those that a topic counts against. The nodes' own topics have none: they have to say what has happened.
    ///
    /// AMQP's exchanges and temporary queues also count by their own names, since those are what a team may choose.
    pub fn quotas_of<'a, 't>(&'a self, topic: &'t str) -> impl Iterator<Item = Quota<'a>> + use<'a, 't> {
        let by_name = as_ordinary(topic).into_iter().flat_map(|name| self.quotas_matching(name));
        self.quotas_matching(topic)
            .chain(by_name.filter(move |it| !self.quotas_matching(topic).any(|own| own == *it)))
    }

    fn quotas_matching<'a, 't>(&'a self, topic: &'t str) -> impl Iterator<Item = Quota<'a>> + use<'a, 't> {
        let may_have = !self.index.quotas.is_empty() && ![EVENTS, ERRORS].contains(&topic);
        let candidates = may_have.then(|| self.index.candidates(topic, Channels::None)).into_iter().flatten();
        candidates.filter_map(move |(policy, value)| match value {
            Value::Quota(limit) if policy.is_about(topic, None) => {
                Some(Quota { pattern: &policy.pattern, limit: *limit })
            }
            _ => None,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Policy;

    fn quota(pattern: &str, value: &str) -> Policy {
        Policy { pattern: pattern.into(), key: QUOTA.into(), value: value.into() }
    }

    #[test]
    fn every_matching_quota_applies() {
        let all = [quota("*", "3B"), quota("data.*", "2B"), quota("data.x", "9B")];
        let policies = Policies::new(all.into_iter());
        let limits = |topic| Vec::from_iter(policies.quotas_of(topic).map(|it| it.limit));
        assert_eq!([limits("data.x"), limits("shop"), limits(EVENTS)], [vec![9, 2, 3], vec![3], vec![]]);
        for of_amqp in ["amq.t.data.y", "amq.x.data.y", "amq.e.0123456789abcdef.data.y"] {
            assert_eq!(limits(of_amqp), [3, 2]);
        }

        for (own, expected) in [(vec![quota("data.x", "9B")], vec![3, 2, 9]), (vec![], vec![3, 2])] {
            let changed = policies.with_groups([("data.x", own)].into_iter());
            assert_eq!(Vec::from_iter(changed.quotas().map(|it| it.limit)), expected);
        }
    }

    #[test]
    fn a_quota_is_a_size_with_a_unit() {
        for typed in ["10GiB", "10 GiB", "10gib"] {
            assert_eq!(quota("a", typed).typed().unwrap().value, "10GiB");
        }
        for typed in ["10", "0B", "7d", "10m", "-1GiB", "1GiB 2GiB", ""] {
            assert!(quota("a", typed).typed().is_err(), "{typed}");
        }
    }
}

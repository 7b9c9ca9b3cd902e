//! What stays of a binding or an exchange that has gone while a node may have been unaware of it. Pure.
//!
//! Such a node may have confirmed publishes that the binding is owed. It routes them once it hears of the record.
//!
//! | pattern | key | value |
//! |---|---|---|
//! | `amq.unbound/amqp` | `amqp-unbound.HASH` | the binding's route, and when it was made |
//! | `amq.x.logs/amqp` | `amqp-deleted` | `yes`: the exchange has gone, and its topic is to follow |

use bruit_wire::{
    MeshMs,
    amqp::{CHANNEL, hash},
};

use super::Record;
use crate::Policy;

/// The topic that the patterns of all former bindings name. No client can declare it.
pub const FORMER_BINDINGS: &str = "amq.unbound";
/// A client has deleted the exchange. That ends the bindings of exclusive queues too.
pub const DELETED: &str = "amqp-deleted";
const KEY_PREFIX: &str = "amqp-unbound.";

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FormerBinding {
    pub route: Policy,
    pub bound_ms: MeshMs,
}

/// The pattern of these policies for an exchange's topic, or for [`FORMER_BINDINGS`].
pub fn pattern_of(topic: &str) -> String {
    format!("{topic}/{CHANNEL}")
}

impl FormerBinding {
    /// That of its record. Two sides of a partition may each remove the same binding, and both records count.
    pub fn key(&self) -> String {
        let Self { route, bound_ms } = self;
        format!("{KEY_PREFIX}{}", hash(&format!("{} {} {}", route.pattern, route.key, bound_ms.0)))
    }

    /// The key of the record that a policy with this key is a part of.
    pub fn key_of_part(key: &str) -> Option<&str> {
        let hash = key.strip_prefix(KEY_PREFIX)?.split('-').next()?;
        key.get(..KEY_PREFIX.len() + hash.len())
    }

    pub fn policies(&self) -> Vec<Policy> {
        let Policy { pattern, key, value } = self.route.clone();
        let fields = [("from", pattern), ("key", key), ("value", value), ("at", self.bound_ms.0.to_string())];
        let record = Record(fields.into_iter().map(|(name, text)| (name.to_owned(), text)).collect());
        record.policies(&pattern_of(FORMER_BINDINGS), &self.key())
    }

    /// Read it like a [record](Record::read).
    pub fn read<'a>(key: &str, value_of: impl Fn(&str) -> Option<&'a str>) -> Option<Self> {
        let Record(mut fields) = Record::read(key, value_of)?;
        let mut take = |name: &str| fields.remove(name);
        let route = Policy { pattern: take("from")?, key: take("key")?, value: take("value")? };
        Some(Self { route, bound_ms: MeshMs(take("at")?.parse().ok()?) })
    }
}

#[cfg(test)]
mod tests {
    use bruit_wire::TopicName;

    use super::*;
    use crate::amqp::{Binding, POLICY_MAX};

    #[test]
    fn the_longest_binding_fits_and_is_read_back_only_whole() {
        let [source, target] = ["amq.x.e", "q"].map(|it| TopicName::new(it).unwrap());
        let route = |len| Binding::Pattern("*.".repeat(len)).route(&source, &target, "").ok();
        let former = FormerBinding { route: (1..).map_while(route).last().unwrap(), bound_ms: MeshMs(7) };

        let (parts, key) = (former.policies(), former.key());
        for part in &parts {
            assert!(part.pattern.len() + part.key.len() + part.value.len() <= POLICY_MAX);
            assert_eq!((part.check(), FormerBinding::key_of_part(&part.key)), (Ok(()), Some(&*key)));
        }
        let read = |parts: &[Policy]| {
            FormerBinding::read(&key, |key| parts.iter().find(|it| it.key == key).map(|it| &*it.value))
        };
        assert_eq!([read(&parts), read(&parts[..parts.len() - 1])], [Some(former), None]);
    }
}

//! Policies that look at the keys of messages. Pure.

use std::sync::Arc;

use bruit_journal::matches;
use siphasher::sip::SipHasher13;

use super::{
    Policies, Policy, Value, doubts,
    index::Entry,
    key::{Key, Keyed},
    patterns::Channels,
};

/// How a channel's filter with several conditions is written: `either A || B`.
pub(super) const EITHER: &str = "either ";
pub(super) const OR: &str = " || ";

/// The conditions of a channel's filter, of which a message has to meet one.
pub(super) fn alternatives(value: &str) -> Vec<&str> {
    value.strip_prefix(EITHER).map_or_else(|| vec![value], |all| all.split(OR).collect())
}

/// Which messages a channel wants.
#[derive(Debug, PartialEq, Eq)]
pub struct Only {
    pub(super) key: Key,
    pub(super) values: Vec<String>,
    /// Whether `*` in a value stands for any characters.
    pub(super) are_patterns: bool,
    /// Further conditions that let a message pass. They have none of their own.
    pub(super) others: Vec<Self>,
    needs_headers: bool,
}

impl Only {
    const fn new(key: Key, values: Vec<String>, are_patterns: bool) -> Self {
        let needs_headers = matches!(key, Key::Header(_));
        Self { key, values, are_patterns, others: Vec::new(), needs_headers }
    }

    /// Parse the value of the policy `only`, which may have [`alternatives`].
    pub(super) fn parse_filter(value: &str) -> Option<Self> {
        let mut others: Vec<Self> =
            alternatives(value).into_iter().map(Self::parse).collect::<Option<_>>()?;
        let needs_headers = others.iter().any(Self::needs_headers);
        let last = others.pop()?;
        Some(Self { others, needs_headers, ..last })
    }

    /// Parse `KEY = a,b`, or `where KEY = "a, b", "c"`. `KEY ~ a*,b*` has patterns. They contain no `=`, since a text
    /// with that sign is a comparison.
    pub(super) fn parse(value: &str) -> Option<Self> {
        if let Some((key, values)) = value.strip_prefix("where ").and_then(|rest| rest.split_once(" = ")) {
            let values = serde_json::from_str(&format!("[{values}]")).ok()?;
            return Some(Self::new(Key::parse(key)?, values, false));
        }
        let are_patterns = !value.contains('=');
        let (key, values) = [" = ", "=", " ~ "].iter().find_map(|sign| value.split_once(sign))?;
        let values: Vec<String> = values.split(',').map(|value| value.trim().to_owned()).collect();
        let key = Key::parse(key.trim())?;
        values.iter().all(|value| !value.is_empty()).then(|| Self::new(key, values, are_patterns))
    }

    pub fn fits<'a>(&self, message: impl Keyed<'a>) -> bool {
        let is_met = |it: &Self| it.key.read(message).is_some_and(|key| it.accepts(&key));
        is_met(self) || self.others.iter().any(is_met)
    }

    /// Whether it is plain that no message fits both.
    pub(super) fn excludes(&self, other: &Self) -> bool {
        self.key == other.key
            && !self.are_patterns
            && !self.values.iter().any(|value| other.accepts(value.as_bytes()))
    }

    pub(super) fn accepts(&self, key: &[u8]) -> bool {
        if self.are_patterns {
            let key = String::from_utf8_lossy(key);
            return self.values.iter().any(|pattern| matches(pattern, &key));
        }
        self.values.iter().any(|value| *value.as_bytes() == *key)
    }

    /// How often it may go through a message: once for each pattern or value.
    pub(super) const fn passes(&self) -> usize {
        self.values.len()
    }

    pub(super) fn hint(&self) -> Option<String> {
        doubts::hint(&self.key, &self.values, self.are_patterns)
    }

    /// Whether it parses bodies.
    pub fn reads_json(&self) -> bool {
        self.key.is_json() || self.others.iter().any(Self::reads_json)
    }

    /// Whether it looks at a header.
    pub const fn needs_headers(&self) -> bool {
        self.needs_headers
    }
}

/// Which messages a channel delivers one after the other.
#[derive(Debug, PartialEq, Eq)]
pub struct Order(Option<Key>);

impl Order {
    /// Parse `all` or `by KEY`.
    pub fn parse(value: &str) -> Option<Self> {
        if value == "all" {
            return Some(Self(None));
        }
        Key::parse(value.strip_prefix("by ")?.trim()).map(|key| Self(Some(key)))
    }

    /// The same number for all messages with one key. `None` if a message has no key, and so needs to wait for none.
    pub fn key_hash<'a>(&self, message: impl Keyed<'a>) -> Option<u64> {
        let Some(key) = &self.0 else { return Some(0) };
        // Nodes tell each other these numbers, so the function has to stay the same.
        Some(SipHasher13::new().hash(&key.read(message)?))
    }

    /// Whether it parses bodies.
    pub fn reads_json(&self) -> bool {
        self.0.as_ref().is_some_and(Key::is_json)
    }

    /// Whether all messages have the same key.
    pub const fn is_all(&self) -> bool {
        self.0.is_none()
    }

    /// Whether this is the order of a FIFO queue of SQS.
    pub fn is_by_sqs_group(&self) -> bool {
        matches!(&self.0, Some(Key::Header(name)) if name == crate::SQS_GROUP)
    }
}

impl Policy {
    /// The key by which messages are ordered or told apart, if the policy does that.
    pub fn message_key(&self) -> Option<Key> {
        match self.parse().ok()? {
            Value::Order(order) => order.0.clone(),
            Value::Dedupe(dedupe) => dedupe.single_key().cloned(),
            Value::Sort(sort) => Some(sort.key().clone()),
            _ => None,
        }
    }

    /// Which messages a channel wants, if the policy says that.
    pub fn only(&self) -> Option<Arc<Only>> {
        match self.parse() {
            Ok(Value::Only(only)) => Some(only),
            _ => None,
        }
    }
}

impl Policies {
    pub fn order(&self, topic: &str, channel: &str) -> Option<Arc<Order>> {
        self.decided(topic, Some(channel), |it| {
            if let Value::Order(order) = it { Some(Arc::clone(order)) } else { None }
        })
    }

    pub fn only(&self, topic: &str, channel: &str) -> Option<Arc<Only>> {
        self.decided(topic, Some(channel), |it| {
            if let Value::Only(only) = it { Some(Arc::clone(only)) } else { None }
        })
    }

    /// The policies `only` for any of the topics that a name, or a pattern with `*`, stands for. For a name, those that decide
    /// first come first.
    pub fn filters(&self, topics: &str) -> Vec<&Policy> {
        let is_filter = |(policy, value): &&Entry| {
            let own = policy.pattern.split_once('/').map_or(&*policy.pattern, |(topics, _)| topics);
            matches!(value, Value::Only(_)) && have_common_name(own, topics)
        };
        match topics.contains('*') {
            true => self.index.all().filter(is_filter).map(|(policy, _)| policy).collect(),
            false => self
                .index
                .candidates(topics, Channels::Any)
                .filter(is_filter)
                .map(|(policy, _)| policy)
                .collect(),
        }
    }
}

/// Whether some name matches both patterns.
fn have_common_name(one: &str, other: &str) -> bool {
    fn ends(pattern: &str) -> Option<(&str, &str)> {
        Some((pattern.split_once('*')?.0, pattern.rsplit_once('*')?.1))
    }
    match (ends(one), ends(other)) {
        (None, _) => matches(other, one),
        (_, None) => matches(one, other),
        // Each `*` can take whatever the other pattern has between its ends.
        (Some((head, tail)), Some((other_head, other_tail))) => {
            (head.starts_with(other_head) || other_head.starts_with(head))
                && (tail.ends_with(other_tail) || other_tail.ends_with(tail))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_filters_of_a_pattern_are_those_of_any_of_its_topics() {
        let policy = |(pattern, key): (&str, &str)| Policy {
            pattern: pattern.into(),
            key: key.into(),
            value: "body = a".into(),
        };
        let declared = crate::default_key("only");
        let all =
            [("shop.a/eu", "only"), ("shop.b/us", &*declared), ("*.log/*", "only"), ("pay*/eu", "only")];
        let policies = Policies::new(all.map(policy).into_iter());
        let filters =
            |topics| Vec::from_iter(policies.filters(topics).iter().map(|it| it.pattern.as_str())).join(" ");
        assert_eq!(filters("shop.*"), "shop.a/eu shop.b/us *.log/*");
        assert_eq!(["shop.b", "*.c", "shop.*.c"].map(filters), ["shop.b/us", "pay*/eu", ""]);
    }

    #[test]
    fn messages_of_one_key_are_ordered_together() {
        let order = Order::parse("by json:/id").unwrap();
        let key_hash = |body: &str| order.key_hash(body.as_bytes());
        assert_eq!(key_hash(r#"{"id":"a","n":1}"#), key_hash(r#"{"n":2,"id":"a"}"#));
        assert_ne!(key_hash(r#"{"id":"a"}"#), key_hash(r#"{"id":"b"}"#));
        assert_eq!(key_hash("{}"), None);
        assert_eq!(Order::parse("all").unwrap().key_hash(b"x"), Some(0));
        for wrong in ["", "by", "by ", "json:/id", "by id"] {
            assert_eq!(Order::parse(wrong), None, "{wrong}");
        }
    }

    #[test]
    fn a_channel_gets_the_messages_with_one_of_the_values() {
        let only = Only::parse("json:/country = de, at").unwrap();
        for (body, fits) in [
            (r#"{"country":"at"}"#, true),
            (r#"{"country":"de"}"#, true),
            (r#"{"country":"d"}"#, false),
            (r#"{"land":"de"}"#, false),
            ("de", false),
        ] {
            assert_eq!(only.fits(body.as_bytes()), fits, "{body}");
        }
        assert!(Only::parse("upto:|=eu").unwrap().fits(b"eu|17"));
        let only = Only::parse(r#"where json:/city = "Paris, France", "Rome""#).unwrap();
        assert!(only.fits(br#"{"city":"Paris, France"}"#) && !only.fits(br#"{"city":"Paris"}"#));
        for wrong in ["json:/country", "json:/country = ", "country = de", "json:/country = de,,at"] {
            assert_eq!(Only::parse(wrong), None, "{wrong}");
        }
    }
}

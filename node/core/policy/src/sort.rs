//! Which of a channel's waiting messages come first: those of a higher `priority`, or with `fair` those of each key in turn. Pure.

use std::{
    hash::{DefaultHasher, Hasher},
    sync::Arc,
};

use super::{Key, Keyed, Policies, Value, patterns::Channels};

/// The policies of which a channel can follow only one. Where patterns bring several together, the first one here holds.
pub const ARRANGEMENTS: [&str; 3] = ["order", "priority", "fair"];

#[derive(Debug, PartialEq, Eq)]
pub enum Sort {
    Priority(Key),
    Fair(Key),
}

impl Sort {
    /// Parse `by KEY`.
    pub(super) fn parse(kind: fn(Key) -> Self, value: &str) -> Option<Value> {
        Key::parse(value.strip_prefix("by ")?.trim()).map(|key| Value::Sort(Arc::new(kind(key))))
    }

    pub const fn key(&self) -> &Key {
        let (Self::Priority(key) | Self::Fair(key)) = self;
        key
    }

    /// The same number for all messages that are alike, and a higher one for a higher priority. It is 0 for a message without the
    /// key, and for the priority 0 or one that is no number.
    pub fn class<'a>(&self, message: impl Keyed<'a>) -> i64 {
        let Some(key) = self.key().read(message) else { return 0 };
        if let Self::Fair(_) = self {
            let mut hasher = DefaultHasher::new();
            hasher.write(&key);
            return hasher.finish() as i64;
        }
        // Without its sign, the bits of a number rise with it.
        number(&key).map_or(0, |it| it.abs().to_bits() as i64 * if it < 0.0 { -1 } else { 1 })
    }
}

pub(super) fn number(key: &[u8]) -> Option<f64> {
    str::from_utf8(key).ok()?.trim().parse::<f64>().ok().filter(|it| it.is_finite())
}

impl Policies {
    /// How a channel sorts its messages. An ordered one does not.
    pub fn sort(&self, topic: &str, channel: &str) -> Option<Arc<Sort>> {
        let sorts =
            self.index.candidates(topic, Channels::One(channel)).filter_map(|(policy, value)| match value {
                Value::Sort(sort) if policy.is_about(topic, Some(channel)) => Some(sort),
                _ => None,
            });
        let first = sorts.min_by_key(|sort| matches!(***sort, Sort::Fair(_)))?;
        self.order(topic, channel).is_none().then(|| Arc::clone(first))
    }
}

#[cfg(test)]
mod tests {
    use super::{super::tests::policy, *};

    #[test]
    fn priorities_rise_with_their_numbers_and_anything_else_counts_as_zero() {
        let sort = Sort::Priority(Key::UpTo("|".to_owned()));
        let class = |body: &str| sort.class(body.as_bytes());
        let rising =
            ["-1e9|", "-2|", "-0.5|", "0|", "0.5|", "1|", " 2 |", "10|", "1700000000000|"].map(class);
        assert!(rising.is_sorted_by(|lower, higher| lower < higher), "{rising:?}");
        assert_eq!(["high|", "|", "no key", "NaN|", "inf|", "-0|"].map(class), [0; 6]);
    }

    #[test]
    fn order_comes_before_priority_and_that_before_fairness() {
        let texts = ["t/c fair by body", "t/d fair by body", "t/c* priority by body", "*/co order all"];
        let policies = Policies::new(texts.into_iter().map(policy));
        assert_eq!(policies.sort("t", "d").as_deref(), Some(&Sort::Fair(Key::Body)));
        assert_eq!(policies.sort("t", "c").as_deref(), Some(&Sort::Priority(Key::Body)));
        assert_eq!(policies.sort("t", "co"), None);
    }
}

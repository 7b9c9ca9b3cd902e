//! How old messages of a channel may be, and how many may wait. Pure.

use super::{Policies, TIME_MAX, Value, patterns::Channels, span};

/// What becomes of messages that are too old or too many.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Then {
    Drop,
    /// They are dead letters.
    Dead,
    /// They stay, and the topic takes no more.
    Refuse,
}

/// The bounds of one channel.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Bounds {
    /// How old a message may be, in ms.
    pub expire: Option<(u64, Then)>,
    /// How many messages may wait.
    pub max_depth: Option<(u64, Then)>,
}

impl Bounds {
    pub const fn is_none(&self) -> bool {
        self.expire.is_none() && self.max_depth.is_none()
    }

    /// These bounds for a channel that can have no dead letters.
    pub fn without_dead_letters(self) -> Self {
        let without = |(limit, then)| (limit, if then == Then::Dead { Then::Drop } else { then });
        Self { expire: self.expire.map(without), max_depth: self.max_depth.map(without) }
    }
}

impl Policies {
    pub fn bounds(&self, topic: &str, channel: &str) -> Bounds {
        let about = || {
            self.index
                .candidates(topic, Channels::One(channel))
                .filter(|(policy, _)| policy.is_about(topic, Some(channel)))
        };
        let expire = about().find_map(|(_, value)| match value {
            Value::Expire(age, then) => Some((*age, *then)),
            _ => None,
        });
        let max_depth = about().find_map(|(_, value)| match value {
            Value::MaxDepth(messages, then) => Some((*messages, *then)),
            _ => None,
        });
        Bounds { expire, max_depth }
    }

    /// Whether a channel that the topic has, or may get, refuses publishes when it is full.
    pub fn may_be_full(&self, topic: &str) -> bool {
        self.index.within(topic).any(|(policy, value)| {
            matches!(value, Value::MaxDepth(_, Then::Refuse)) && policy.matches_topic(topic)
        })
    }

    /// Whether any channel may have bounds.
    pub const fn have_bounds(&self) -> bool {
        self.have_bounds
    }
}

pub(super) fn expire(value: &str) -> Option<Value> {
    let (age, then) = value.split_once(' ').unwrap_or((value, "drop"));
    let age = span(age).filter(|age| (1..=TIME_MAX).contains(age))?;
    then_of(then).filter(|then| *then != Then::Refuse).map(|then| Value::Expire(age, then))
}

pub(super) fn max_depth(value: &str) -> Option<Value> {
    // Each loses something else, so one has to be named.
    let (messages, then) = value.split_once(' ')?;
    let messages = messages.parse().ok().filter(|messages| *messages > 0)?;
    then_of(then).map(|then| Value::MaxDepth(messages, then))
}

fn then_of(text: &str) -> Option<Then> {
    match text {
        "drop" => Some(Then::Drop),
        "dead" => Some(Then::Dead),
        "refuse" => Some(Then::Refuse),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::{super::Policy, *};

    #[test]
    fn each_bound_comes_from_the_most_specific_pattern() {
        let policy = |[pattern, key, value]: [&str; 3]| Policy {
            pattern: pattern.to_owned(),
            key: key.to_owned(),
            value: value.to_owned(),
        };
        let policies = [
            ["*/*", "expire", "1h dead"],
            ["orders/*", "expire", "10m"],
            ["*/*", "max-depth", "100 dead"],
            ["*/*.dead", "expire", "30d"],
        ];
        let policies = Policies::new(policies.into_iter().map(policy));
        let bounds = policies.bounds("orders", "c");
        assert_eq!(bounds.expire, Some((600_000, Then::Drop)));
        assert_eq!(bounds.max_depth, Some((100, Then::Dead)));
        assert_eq!(bounds.without_dead_letters().max_depth, Some((100, Then::Drop)));
        assert_eq!(policies.bounds("o", "c").expire, Some((3_600_000, Then::Dead)));
        let dead_channel = policies.bounds("orders", "c.dead");
        assert_eq!(
            (dead_channel.expire, dead_channel.max_depth),
            (Some((30 * 86_400_000, Then::Drop)), None)
        );
    }

    #[test]
    fn values_that_make_no_sense_are_not_read() {
        for wrong in ["", "10", "0s", "10m refuse", "10m later", "dead", "4000d"] {
            assert_eq!(expire(wrong), None, "{wrong}");
        }
        for wrong in ["", "100", "0 drop", "100 keep", "drop 100", "-1 drop"] {
            assert_eq!(max_depth(wrong), None, "{wrong}");
        }
        assert_eq!(max_depth("5 refuse"), Some(Value::MaxDepth(5, Then::Refuse)));
    }
}

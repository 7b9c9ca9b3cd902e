//! The queues for which a change of policies may decide something else. No other has to be looked at. Pure.

use std::{collections::BTreeSet, sync::Arc};

use bruit_journal::matches;

use super::{
    named_topic,
    patterns::{Channels, Patterns},
};

/// The queues that any of some patterns matches. A pattern without a channel stands for its topics with all their channels.
#[derive(Debug, Default)]
pub struct Touched {
    patterns: Patterns<Arc<str>>,
    named: BTreeSet<String>,
    has_unnamed: bool,
}

impl Touched {
    pub fn of<'a>(patterns: impl IntoIterator<Item = &'a str>) -> Self {
        let mut touched = Self::default();
        for pattern in patterns {
            touched.patterns.set(pattern, Some(pattern.into()));
            touched.named.extend(named_topic(pattern).map(str::to_owned));
            touched.has_unnamed |= named_topic(pattern).is_none();
        }
        touched
    }

    /// The topics that the patterns name.
    pub fn named(&self) -> impl Iterator<Item = &str> {
        self.named.iter().map(String::as_str)
    }

    /// Whether other topics may be touched too.
    pub const fn has_unnamed(&self) -> bool {
        self.has_unnamed
    }

    /// Whether a topic is touched as a whole.
    pub fn has_topic(&self, topic: &str) -> bool {
        self.has(topic, Channels::None)
    }

    /// Whether a topic is touched, or any channel that it may have.
    pub fn has_part_of(&self, topic: &str) -> bool {
        self.has(topic, Channels::Any)
    }

    pub fn has_channel(&self, topic: &str, channel: &str) -> bool {
        self.has(topic, Channels::One(channel))
    }

    fn has(&self, topic: &str, channels: Channels<'_>) -> bool {
        self.patterns.candidates(topic, channels).any(|pattern| match (pattern.split_once('/'), channels) {
            (None, _) => matches(pattern, topic),
            (Some((topics, names)), Channels::One(name)) => matches(topics, topic) && matches(names, name),
            (Some((topics, _)), _) => matches(topics, topic),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pattern_touches_what_it_matches() {
        let touched = Touched::of(["*/mail", "team7.*", "orders/b*"]);
        let channels = |topic| {
            let all = ["mail", "billing", "audit"].into_iter();
            Vec::from_iter(all.filter(|channel| touched.has_channel(topic, channel)))
        };
        assert_eq!(channels("other"), ["mail"]);
        assert_eq!(channels("orders"), ["mail", "billing"]);
        assert_eq!(channels("team7.x").len(), 3);
        assert_eq!(["team7.x", "orders"].map(|topic| touched.has_topic(topic)), [true, false]);

        assert!(touched.named().eq(["orders"]) && touched.has_unnamed());
        assert!(!Touched::of(["orders/*"]).has_unnamed());
    }
}

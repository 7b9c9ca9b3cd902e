//! The value of the policy `dedupe`, which has several keys while versions of an application disagree. Pure.

use std::{borrow::Cow, num::NonZeroU64, ops::RangeInclusive, sync::Arc};

use bruit_wire::nsq::{Content, HeaderBlock, Headers};

use super::{DEAD_ID, Key, Policies, TIME_MAX, Value, span};

/// How a value with several keys is written: `both A && B`.
const BOTH: &str = "both ";
const AND: &str = " && ";

/// One window and one key.
struct Part {
    /// In ms.
    within: u64,
    key: Key,
}

impl Part {
    /// Parse `5m by KEY`. The key has to be named: two equal bodies may both be meant.
    fn parse(text: &str) -> Option<Self> {
        let (within, key) = text.split_once(" by ")?;
        let within = span(within).filter(|within| (1..=TIME_MAX).contains(within))?;
        Some(Self { within, key: Key::parse(key.trim())? })
    }
}

/// The parts of a value, each with one window and one key.
pub(super) fn parts(value: &str) -> Vec<&str> {
    value.strip_prefix(BOTH).map_or_else(|| vec![value], |all| all.split(AND).collect())
}

/// A value with all keys of two others, and the shorter window for a key that both have.
///
/// The keys of the `present` one keep their places. A topic would forget what it has seen if they moved.
pub(super) fn joined(present: &str, wanted: &str) -> Option<String> {
    let mut all: Vec<(Part, &str)> = Vec::new();
    for text in [present, wanted].map(parts).concat() {
        let part = Part::parse(text)?;
        match all.iter_mut().find(|(known, _)| known.key == part.key) {
            Some(known) if part.within < known.0.within => *known = (part, text),
            Some(_) => {}
            None => all.push((part, text)),
        }
    }
    Some(format!("{BOTH}{}", Vec::from_iter(all.into_iter().map(|(_, text)| text)).join(AND)))
}

/// Which publishes add nothing: those that have all keys of one earlier message.
///
/// That drops no more than any one of its parts would.
#[derive(Debug, PartialEq, Eq)]
pub struct Dedupe {
    /// How long ago the earlier message may be, in ms: the shortest window of the parts.
    pub within: u64,
    /// At least one.
    pub keys: Vec<Key>,
}

impl Dedupe {
    /// A key whose age comes from a timestamp ends so many ms early. Clocks differ by that much before a node notices, and a key
    /// that lasts too long loses a message.
    pub const CLOCK_TOLERANCE: u64 = 2_000;

    /// Parse `5m by KEY`, or `both 5m by KEY && 1h by KEY`.
    pub fn parse(value: &str) -> Option<Self> {
        let parts: Vec<Part> = parts(value).into_iter().map(Part::parse).collect::<Option<_>>()?;
        let within = parts.iter().map(|part| part.within).min()?;
        Some(Self { within, keys: parts.into_iter().map(|part| part.key).collect() })
    }

    /// Its key, unless it has several.
    pub fn single_key(&self) -> Option<&Key> {
        self.keys.first().filter(|_| self.keys.len() == 1)
    }

    /// What a message has in common with its repeats. `None` if it lacks any key, since that part would store it.
    pub fn key_of<'a>(&self, content: impl Into<Content<'a>>) -> Option<Cow<'a, [u8]>> {
        let content = content.into();
        // Homes tell each other the hash of this, so a single key has to stay as it is.
        if let Some(key) = self.single_key() {
            return repeatable(key, content);
        }
        let mut all = Vec::new();
        for key in &self.keys {
            let value = repeatable(key, content)?;
            // Without the lengths, 1 and 23 would repeat 12 and 3.
            all.extend((value.len() as u64).to_le_bytes());
            all.extend_from_slice(&value);
        }
        Some(all.into())
    }

    /// Whether it may drop a message that the `other` stores.
    pub(super) fn is_stricter(&self, other: &Self) -> bool {
        self.within > other.within || other.keys.iter().any(|key| !self.keys.contains(key))
    }

    /// Whether two publishes lie within one window, even if they are `doubt` ms further apart. Either may be the earlier one.
    pub const fn spans(&self, one_ms: u64, other_ms: u64, doubt: u64) -> bool {
        one_ms.abs_diff(other_ms).saturating_add(doubt) < self.within
    }

    /// Where a sorted map has the messages with this `hash` whose [time](Self::TIME) is within a window of `time_ms`.
    pub fn around<H: Copy>(&self, hash: H, time_ms: u64) -> RangeInclusive<(H, Option<NonZeroU64>)> {
        let reach = self.within.saturating_sub(1);
        let bound = |time_ms: u64| (hash, NonZeroU64::new(time_ms.max(1)));
        bound(time_ms.saturating_sub(reach))..=bound(time_ms.saturating_add(reach))
    }
}

/// A buffer delivers hours of messages in one moment. So the window lies between two publishes, and not two arrivals.
impl Dedupe {
    /// The header that says when a buffer took a message, in ms since 1970. One without it is published as it arrives.
    pub const TIME: &str = "bruit.time";

    /// These headers without the time, which counts only from a buffer: a consumer may have copied it. `None` if they have none.
    pub fn without_time(headers: Headers<'_>) -> Option<HeaderBlock> {
        headers.get(Self::TIME)?;
        Some(headers.without(|name| name.eq_ignore_ascii_case(Self::TIME)))
    }

    pub fn time_of(headers: Headers<'_>) -> Option<NonZeroU64> {
        str::from_utf8(headers.get(Self::TIME)?).ok()?.parse().ok()
    }
}

/// The key by which a message may repeat another. Dropping it is final, so there is none in doubt: an empty key is what an
/// unset variable sends, and a moved dead letter shares its key with its original and with other channels' letters.
fn repeatable<'a>(key: &Key, content: Content<'a>) -> Option<Cow<'a, [u8]>> {
    key.read(content).filter(|key| !key.is_empty() && content.headers.get(DEAD_ID).is_none())
}

impl Policies {
    pub fn dedupe(&self, topic: &str) -> Option<Arc<Dedupe>> {
        self.decided(topic, None, |it| {
            if let Value::Dedupe(dedupe) = it { Some(Arc::clone(dedupe)) } else { None }
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TWO: &str = "both 1h by json:/a && 5m by json:/b";

    #[test]
    fn a_repeat_has_every_key_of_the_earlier_message_and_the_shortest_window() {
        let two = Dedupe::parse(TWO).unwrap();
        assert_eq!(two.within, 300_000);
        let key = |body: &'static str| two.key_of(body.as_bytes());
        assert_eq!(key(r#"{"a":1,"b":23}"#).unwrap(), key(r#"{"b":23,"c":0,"a":1}"#).unwrap());
        for other in [r#"{"a":1,"b":2}"#, r#"{"a":2,"b":23}"#, r#"{"a":12,"b":3}"#, r#"{"a":23,"b":1}"#] {
            assert_ne!(key(r#"{"a":1,"b":23}"#), key(other));
        }
        for lacking in [r#"{"a":1}"#, r#"{"b":23}"#, r#"{"a":1,"b":""}"#] {
            assert_eq!(key(lacking), None, "{lacking}");
        }
    }

    #[test]
    fn a_single_key_may_contain_the_sign_between_parts() {
        let one = Dedupe::parse("1h by upto: && b").unwrap();
        assert_eq!(*one.key_of(b"a && b").unwrap(), *b"a");
    }
}

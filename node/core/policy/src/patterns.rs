//! Finds the few of many patterns that may match a queue. Each of hundreds of teams or services may have its own. Pure.

use std::{collections::BTreeMap, hash::Hasher, sync::Arc};

use bruit_wire::SharedMap;
use siphasher::sip::SipHasher13;

/// A value for each pattern, filed under the literal ends of its topic and its channel. A search takes one lookup for each
/// [`Shape`]. Parts are shared, so a copy for one changed pattern is cheap.
#[derive(Debug, Clone)]
pub(crate) struct Patterns<T>(BTreeMap<Shape, SharedMap<Place, T>>);

/// Which patterns with a channel a search is for, beside those without one.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Channels<'a> {
    None,
    One(&'a str),
    Any,
}

/// The hashes of the ends of a topic and of a channel, and the pattern. A search begins at a place without one.
type Place = (u64, u64, Option<Arc<str>>);

/// Those without a channel come first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Shape {
    channel: Option<Ends>,
    topic: Ends,
}

/// How many bytes of a name have to be as in a pattern.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Ends {
    Whole(usize),
    FirstAndLast(usize, usize),
}

impl Ends {
    fn of(pattern: &str) -> Self {
        match pattern.find('*').zip(pattern.rfind('*')) {
            Some((first, last)) => Self::FirstAndLast(first, pattern.len() - last - 1),
            None => Self::Whole(pattern.len()),
        }
    }

    /// The hash of these ends of a name, if it has them.
    fn hash(self, name: &str) -> Option<u64> {
        let name = name.as_bytes();
        let ends = match self {
            Self::Whole(len) => (name.len() == len).then_some([name, &[]])?,
            Self::FirstAndLast(first, last) => {
                let (first, rest) = name.split_at_checked(first)?;
                [first, rest.get(rest.len().checked_sub(last)?..)?]
            }
        };
        let mut hasher = SipHasher13::new();
        ends.iter().for_each(|end| hasher.write(end));
        Some(hasher.finish())
    }
}

impl<'a> From<Option<&'a str>> for Channels<'a> {
    fn from(channel: Option<&'a str>) -> Self {
        channel.map_or(Self::None, Self::One)
    }
}

impl<T> Default for Patterns<T> {
    fn default() -> Self {
        Self(BTreeMap::new())
    }
}

impl<T: Clone> Patterns<T> {
    pub(crate) fn get(&self, pattern: &str) -> Option<&T> {
        let (shape, place) = filed(pattern);
        self.0.get(&shape)?.get(&place)
    }

    /// Set the value of a pattern, or remove it with `None`. Return what it was.
    pub(crate) fn set(&mut self, pattern: &str, value: Option<T>) -> Option<T> {
        let (shape, place) = filed(pattern);
        let values = self.0.entry(shape).or_default();
        let before = values.set(place, value);
        if values.is_empty() {
            self.0.remove(&shape);
        }
        before
    }

    /// All values, in no order.
    pub(crate) fn values(&self) -> impl Iterator<Item = &T> {
        self.0.values().flat_map(SharedMap::values)
    }

    /// The values of all patterns that match, and maybe of some that do not, in no order.
    pub(crate) fn candidates<'a, 't>(
        &'a self,
        topic: &'t str,
        channels: Channels<'t>,
    ) -> impl Iterator<Item = &'a T> + use<'a, 't, T> {
        let is_wanted = move |shape: &Shape| shape.channel.is_none() || !matches!(channels, Channels::None);
        let found = self.0.iter().take_while(move |(shape, _)| is_wanted(shape)).filter_map(
            move |(shape, values)| {
                let (least, most) = match (shape.channel, channels) {
                    (Some(ends), Channels::One(channel)) => ends.hash(channel).map(|hash| (hash, hash))?,
                    _ => (0, u64::MAX),
                };
                let topic = shape.topic.hash(topic)?;
                let later = values.starting_at(&(topic, least, None));
                Some(later.take_while(move |(place, _)| (place.0, place.1) <= (topic, most)))
            },
        );
        found.flatten().map(|(_, value)| value)
    }
}

fn filed(pattern: &str) -> (Shape, Place) {
    let (topic, channel) = pattern.split_once('/').unzip();
    let topic = topic.unwrap_or(pattern);
    let hash = |part: &str| Ends::of(part).hash(part).unwrap_or_default();
    let shape = Shape { channel: channel.map(Ends::of), topic: Ends::of(topic) };
    (shape, (hash(topic), channel.map_or(0, hash), Some(pattern.into())))
}

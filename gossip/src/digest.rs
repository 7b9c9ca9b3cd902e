//! What two nodes send each other to find out what either lacks, and to supply it.
//!
//! A [`Digest`] says how far a node knows each fact, and has a hash for each bucket of names. A [`Payload`] is a
//! sequence of [`Record`]s, each with its length before it, so that an unreadable one does not spoil the others.

use std::{collections::BTreeMap, fmt, marker::PhantomData};

use serde::{
    Deserialize, Deserializer, Serialize, Serializer,
    de::{Error as _, SeqAccess, Visitor},
};

use crate::{About, NodeId, event::LEG_MAX, names::BUCKETS};

/// Most nodes whose facts are kept.
pub(crate) const OWNERS_MAX: usize = 4_096;

/// Most bytes of a record. The longest is what a node says about itself.
const RECORD_MAX: usize = 8 * 1024;

/// What a node knows, in brief: about 14 bytes per node and up to 2.3 KiB for the names.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Digest {
    pub(crate) from: NodeId,
    #[serde(deserialize_with = "bounded::<_, _, OWNERS_MAX>")]
    pub(crate) facts: Vec<FactDigest>,
    /// The non-empty buckets with their hashes.
    #[serde(deserialize_with = "bounded::<_, _, BUCKETS>")]
    pub(crate) names: Vec<(u8, u64)>,
}

impl Digest {
    /// Return the generation in which the sender knows this node, and the number up to which it knows all changes.
    #[must_use]
    pub fn knows(&self, owner: NodeId) -> Option<(u64, u64)> {
        let fact = self.facts.iter().find(|fact| fact.owner == owner)?;
        Some((fact.generation, fact.contiguous))
    }
}

/// How far a fact is known.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct FactDigest {
    pub(crate) owner: NodeId,
    pub(crate) generation: u64,
    pub(crate) contiguous: u64,
    /// How far [`clean`](crate::fact::Fact::clean) lies above `contiguous`.
    pub(crate) clean_ahead: u64,
}

/// What a node lacks, or as much of it as fitted.
#[derive(Clone, Default, PartialEq, Eq, derive_more::Debug)]
#[debug("Payload {{ bytes: {}, more: {more} }}", records.len())]
pub struct Payload {
    records: Vec<u8>,
    more: bool,
}

impl Payload {
    /// Whether something was left out for lack of room. Another exchange will bring it.
    #[must_use]
    pub const fn has_more(&self) -> bool {
        self.more
    }

    /// Return the length in bytes, accurate to a few.
    #[must_use]
    pub const fn len(&self) -> usize {
        self.records.len() + PAYLOAD_OVERHEAD
    }

    /// Whether there are no records.
    #[must_use]
    pub const fn is_empty(&self) -> bool {
        self.records.is_empty()
    }

    /// Return the records, with `None` in place of one that cannot be read.
    pub(crate) fn records(&self) -> impl Iterator<Item = Option<Record<'_>>> {
        let mut rest = self.records.as_slice();
        std::iter::from_fn(move || {
            if rest.is_empty() {
                return None;
            }
            let Some((record, after)) = split_record(rest) else {
                rest = &[];
                return Some(None);
            };
            rest = after;
            Some(postcard::from_bytes(record).ok())
        })
    }
}

impl Serialize for Payload {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        (self.more, Blob(&self.records)).serialize(serializer)
    }
}

impl<'de> Deserialize<'de> for Payload {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let (more, Blob(records)) = <(bool, Blob<'de>)>::deserialize(deserializer)?;
        if records.len() > LEG_MAX {
            return Err(D::Error::custom("a payload is too long"));
        }
        Ok(Self { records: records.to_vec(), more })
    }
}

/// A payload's bytes, borrowed while they are decoded, so that a false length allocates nothing.
struct Blob<'a>(&'a [u8]);

impl Serialize for Blob<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_bytes(self.0)
    }
}

impl<'de> Deserialize<'de> for Blob<'de> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        <&'de [u8]>::deserialize(deserializer).map(Self)
    }
}

const PAYLOAD_OVERHEAD: usize = 8;

/// A name: in full where a payload first mentions it, afterwards by its position among the names mentioned.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum NameText<'a> {
    New(&'a str, Option<&'a str>),
    Again(u32),
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Record<'a> {
    /// When a name was made and deleted.
    Mark {
        #[serde(borrow)]
        name: NameText<'a>,
        made: u64,
        gone: u64,
    },
    /// Begins a fact: what follows up to the `End` is about this node. See [`Segment`](crate::fact::Segment).
    Fact { owner: NodeId, generation: u64, base: u64, all: u64, floor: u64, full: bool },
    /// What the node says about itself.
    About { version: u64, about: About },
    /// The node has held this name since this change.
    Held {
        #[serde(borrow)]
        name: NameText<'a>,
        version: u64,
    },
    /// The node lost this name with this change.
    Gone {
        #[serde(borrow)]
        name: NameText<'a>,
        version: u64,
    },
    /// Ends the fact: no change up to this one is missing.
    End { upto: u64 },
}

/// Writes a payload of limited length.
#[derive(Debug, Default)]
pub(crate) struct Writer {
    records: Vec<u8>,
    /// Holds a record until it is known to fit.
    scratch: Vec<u8>,
    limit: usize,
    more: bool,
    /// Names mentioned so far, with their positions.
    mentioned: BTreeMap<crate::names::Handle, u32>,
}

impl Writer {
    pub(crate) fn new(limit: usize) -> Self {
        let limit = limit.min(LEG_MAX).saturating_sub(PAYLOAD_OVERHEAD);
        Self { scratch: vec![0; RECORD_MAX], limit, ..Self::default() }
    }

    /// Append a record if at least `spare` bytes are left afterwards. Otherwise note that something was left out.
    pub(crate) fn push(&mut self, record: &Record<'_>, spare: usize) -> bool {
        let Ok(bytes) = postcard::to_slice(record, &mut self.scratch) else { return false };
        let fits = bytes.len() + 3 + spare <= self.limit.saturating_sub(self.records.len());
        if fits {
            let mut prefix = [0; 10];
            let prefix = postcard::to_slice(&bytes.len(), &mut prefix).unwrap_or_default();
            self.records.extend_from_slice(prefix);
            self.records.extend_from_slice(bytes);
        }
        self.more |= !fits;
        fits
    }

    /// Append a record that mentions a name.
    pub(crate) fn push_named<'a>(
        &mut self,
        handle: crate::names::Handle,
        name: &'a crate::Name,
        spare: usize,
        record: impl FnOnce(NameText<'a>) -> Record<'a>,
    ) -> bool {
        let text = match self.mentioned.get(&handle) {
            Some(&place) => NameText::Again(place),
            None => NameText::New(name.topic.as_str(), name.channel.as_ref().map(|channel| channel.as_str())),
        };
        let fits = self.push(&record(text), spare);
        if fits && matches!(text, NameText::New(..)) {
            let place = self.mentioned.len() as u32;
            self.mentioned.insert(handle, place);
        }
        fits
    }

    pub(crate) fn finish(self) -> Payload {
        Payload { records: self.records, more: self.more }
    }
}

fn split_record(bytes: &[u8]) -> Option<(&[u8], &[u8])> {
    let (length, rest): (usize, _) = postcard::take_from_bytes(bytes).ok()?;
    (length <= RECORD_MAX).then(|| rest.split_at_checked(length))?
}

/// Decode a sequence of at most `MAX` elements, allocating only as they arrive.
fn bounded<'de, D: Deserializer<'de>, T: Deserialize<'de>, const MAX: usize>(
    deserializer: D,
) -> Result<Vec<T>, D::Error> {
    struct Elements<T, const MAX: usize>(PhantomData<T>);
    impl<'de, T: Deserialize<'de>, const MAX: usize> Visitor<'de> for Elements<T, MAX> {
        type Value = Vec<T>;

        fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
            write!(f, "at most {MAX} elements")
        }

        fn visit_seq<A: SeqAccess<'de>>(self, mut elements: A) -> Result<Vec<T>, A::Error> {
            if elements.size_hint().is_some_and(|count| count > MAX) {
                return Err(A::Error::custom(format_args!("more than {MAX} elements")));
            }
            let mut all = Vec::new();
            while let Some(element) = elements.next_element()? {
                if all.len() >= MAX {
                    return Err(A::Error::custom(format_args!("more than {MAX} elements")));
                }
                all.push(element);
            }
            Ok(all)
        }
    }
    deserializer.deserialize_seq(Elements::<T, MAX>(PhantomData))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_digest_that_claims_too_much_is_refused_before_it_is_read() {
        let facts = |count| Digest {
            from: NodeId::new(1),
            facts: vec![
                FactDigest { owner: NodeId::new(2), generation: 1, contiguous: 3, clean_ahead: 0 };
                count
            ],
            names: vec![(7, 9)],
        };
        let bytes = postcard::to_vec(&facts(OWNERS_MAX)).unwrap();
        assert_eq!(postcard::from_bytes::<Digest>(&bytes).unwrap(), facts(OWNERS_MAX));
        let bytes = postcard::to_vec(&facts(OWNERS_MAX + 1)).unwrap();
        assert!(postcard::from_bytes::<Digest>(&bytes).is_err());
    }

    #[test]
    fn a_record_that_cannot_be_read_spoils_no_other() {
        let end = |upto| Record::End { upto };
        let mut writer = Writer::new(1_000);
        assert!(writer.push(&end(1), 0) && writer.push(&end(2), 0));
        let mut payload = writer.finish();
        // No record has this kind.
        payload.records[1] = 99;
        let records: Vec<_> = payload.records().collect();
        assert_eq!(records, [None, Some(end(2))]);
        payload.records[0] = 200;
        assert_eq!(payload.records().collect::<Vec<_>>(), [None]);
    }

    #[test]
    fn a_payload_keeps_its_limit_and_says_when_it_is_short() {
        let mut writer = Writer::new(40);
        while writer.push(&Record::End { upto: 1 << 40 }, 0) {}
        let payload = writer.finish();
        assert!(payload.has_more());
        let bytes = postcard::to_vec(&payload).unwrap();
        assert!((20..=40).contains(&bytes.len()), "{}", bytes.len());
        assert_eq!(postcard::from_bytes::<Payload>(&bytes).unwrap(), payload);
        assert!(postcard::from_bytes::<Payload>(&[0, 255, 255, 255, 255, 15]).is_err());
    }
}

//! A topic together with its owner.

use std::{
    borrow::Borrow,
    cmp::Ordering,
    fmt,
    hash::{Hash, Hasher},
    sync::Arc,
};

use crate::TopicName;

/// Hexadecimal digits of an owner's id.
const OWNER_LEN: usize = 16;

/// Identifies one node's share of a topic: this node's own, or a replica of another node's.
///
/// The journal and the streams between nodes spell the first `TOPIC` and the second `OWNER/TOPIC`, which no client can
/// use. Keys compare as that text does.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TopicKey {
    name: TopicName,
    /// For a replica: the owner's id, and the key as text.
    replica: Option<(u64, Arc<str>)>,
}

impl TopicKey {
    /// The key of a replica. `None` for ephemeral topics, which are never replicated.
    pub fn replica(owner: u64, name: &TopicName) -> Option<Self> {
        let replica = Some((owner, format!("{owner:016x}/{name}").into()));
        (!name.is_ephemeral()).then(|| Self { name: name.clone(), replica })
    }

    /// Parse either spelling.
    pub fn parse(text: &str) -> Option<Self> {
        Self::parse_replica(text).or_else(|| TopicName::new(text).ok().map(Self::from))
    }

    /// Parse `OWNER/TOPIC`.
    pub fn parse_replica(text: &str) -> Option<Self> {
        let (owner, name) = text.split_once('/')?;
        let is_id = owner.len() == OWNER_LEN && owner.bytes().all(|b| matches!(b, b'0'..=b'9' | b'a'..=b'f'));
        let owner = u64::from_str_radix(owner, 16).ok().filter(|_| is_id)?;
        let name = TopicName::new(name).ok().filter(|name| !name.is_ephemeral())?;
        Some(Self { name, replica: Some((owner, text.into())) })
    }

    /// The name that clients and policies use.
    pub const fn name(&self) -> &TopicName {
        &self.name
    }

    /// The id of the node that accepted the messages, or `None` if it is this node.
    pub fn owner(&self) -> Option<u64> {
        self.replica.as_ref().map(|(owner, _)| *owner)
    }

    /// Whether the messages are another node's.
    pub const fn is_replica(&self) -> bool {
        self.replica.is_some()
    }

    /// Translate a key that node `from` uses into the key that node `to` uses for the same messages.
    pub fn translate(&self, from: u64, to: u64) -> Option<Self> {
        let owner = self.owner().unwrap_or(from);
        if owner == to { Some(self.name.clone().into()) } else { Self::replica(owner, &self.name) }
    }

    /// The key as the journal spells it.
    pub fn as_str(&self) -> &str {
        self.replica.as_ref().map_or(self.name.as_str(), |(_, text)| text)
    }
}

impl From<TopicName> for TopicKey {
    fn from(name: TopicName) -> Self {
        Self { name, replica: None }
    }
}

impl Borrow<str> for TopicKey {
    fn borrow(&self) -> &str {
        self.as_str()
    }
}

impl Hash for TopicKey {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.as_str().hash(state);
    }
}

impl Ord for TopicKey {
    fn cmp(&self, other: &Self) -> Ordering {
        self.as_str().cmp(other.as_str())
    }
}

impl PartialOrd for TopicKey {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl fmt::Display for TopicKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_replica_has_a_key_that_no_client_can_use() {
        let key = TopicKey::replica(0xab, &"orders".parse().unwrap()).unwrap();
        assert_eq!(key.as_str(), "00000000000000ab/orders");
        assert_eq!((key.owner(), key.name().as_str()), (Some(0xab), "orders"));
        assert_eq!(TopicKey::parse(key.as_str()), Some(key.clone()));
        assert!(TopicName::new(key.as_str()).is_err());
        for bad in [
            "orders",
            "ab/orders",
            "00000000000000AB/a",
            "+0000000000000ab/a",
            "00000000000000ab/a/b",
            "00000000000000ab/",
        ] {
            assert_eq!(TopicKey::parse_replica(bad), None, "{bad}");
        }
        assert_eq!(TopicKey::replica(1, &"a#ephemeral".parse().unwrap()), None);
    }

    #[test]
    fn nodes_have_different_keys_for_the_same_messages() {
        let own = TopicKey::parse("t").unwrap();
        let replica = own.translate(1, 2).unwrap();
        assert_eq!(replica.owner(), Some(1));
        assert_eq!(replica.translate(2, 3), Some(replica.clone()));
        assert_eq!(replica.translate(2, 1), Some(own));
    }
}

//! Whom a node talks to that may have been moved to another mesh. Pure.
//!
//! The cluster name and the secret guard packets, but not a data directory. If they differ from those that it was last used with,
//! either its mesh has changed them, or the host is now in another mesh, which would adopt its catalogue. So the node is on
//! *probation*: it gossips only with the members that it knew. Every other address is merely asked who is there, which all releases
//! answer without taking the asker for a member. [`moved`](crate::membership::moved) ends it.

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt::{self, Display},
    net::SocketAddr,
    time::Duration,
};

use bruit_gossip::{Fingerprint, Keyring, NodeId, Now, answered_identity, ask_identity};
use bytes::Bytes;

/// Most addresses that are remembered as asked, and as those of former members.
const ADDRESSES_MAX: usize = 4_096;
/// For how long a stranger is reported. Nodes call their seeds several times as often.
const STRANGER_LASTS: Duration = Duration::from_secs(60);

/// The settings that keep meshes apart.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Cluster {
    name: String,
    key: Fingerprint,
}

impl Cluster {
    pub(crate) fn of(name: &str, keyring: &Keyring) -> Self {
        Self { name: name.to_owned(), key: keyring.used().fingerprint() }
    }

    /// Read what [`Display`] writes.
    pub(crate) fn parse<'a>(mut words: impl Iterator<Item = &'a str>) -> Option<Self> {
        Some(Self { name: words.next()?.to_owned(), key: words.next()?.parse().ok()? })
    }

    /// Any key that is held will do, since a crash may come in the middle of a rotation.
    pub(crate) fn matches(&self, name: &str, keyring: &Keyring) -> bool {
        self.name == name && keyring.holds(self.key)
    }
}

impl Display for Cluster {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {}", self.name, self.key)
    }
}

/// See the [module](self).
pub(crate) struct Probation {
    former_members: BTreeSet<NodeId>,
    /// What the catalogue would impose on another mesh, in words.
    impositions: String,
    /// The addresses that were asked who is there, each with the number that its answer repeats.
    asked: BTreeMap<SocketAddr, u32>,
    last_nonce: u32,
    /// Where former members have been found since the start. Their saved addresses may belong to strangers by now.
    verified: BTreeSet<SocketAddr>,
    /// The last node that was turned away, and when.
    stranger: Option<(SocketAddr, Duration)>,
}

impl Probation {
    /// `None` if there is nothing to impose.
    pub(crate) fn new(former_members: BTreeSet<NodeId>, impositions: &[&str]) -> Option<Self> {
        let impositions = match impositions.split_last()? {
            (only, []) => (*only).to_owned(),
            (last, others) => format!("{} and {last}", others.join(", ")),
        };
        let (asked, verified) = (BTreeMap::new(), BTreeSet::new());
        Some(Self { former_members, impositions, asked, last_nonce: 0, verified, stranger: None })
    }

    pub(crate) fn knows(&self, node: NodeId) -> bool {
        self.former_members.contains(&node)
    }

    /// What to send in place of a datagram, unless a former member is known to be at its address. Gossip repeats what is lost so.
    pub(crate) fn question_for(&mut self, to: SocketAddr) -> Option<Bytes> {
        if self.verified.contains(&to) {
            return None;
        }
        if self.asked.len() >= ADDRESSES_MAX {
            self.asked.clear();
        }
        self.last_nonce = self.last_nonce.wrapping_add(1);
        Some(ask_identity(to, *self.asked.entry(to).or_insert(self.last_nonce)))
    }

    /// Take note of a datagram, and return whether gossip may have it.
    pub(crate) fn admits(&mut self, now: Now, from: SocketAddr, sender: NodeId, datagram: &[u8]) -> bool {
        if !self.knows(sender) {
            self.verified.remove(&from);
            self.stranger = Some((from, now.elapsed));
            return false;
        }
        if self.verified.len() >= ADDRESSES_MAX {
            self.verified.clear();
        }
        self.verified.insert(from);
        // Behind NAT, an answer comes from another address than the one that was asked.
        let answered = self.asked.iter().find(|(_, nonce)| answered_identity(datagram, **nonce).is_some());
        if let Some((&address, _)) = answered {
            self.asked.remove(&address);
            self.verified.insert(address);
        }
        true
    }

    /// Whom the node has lately turned away, and why. The first sentence lacks its subject.
    pub(crate) fn refusal(&self, now: Now) -> Option<String> {
        let (stranger, _) = self.stranger.filter(|(_, heard)| now.elapsed < *heard + STRANGER_LASTS)?;
        Some(format!(
            "does not join {stranger}: its data directory is from a mesh with another --cluster-name or secret, whose {} \
             would apply to all nodes. It serves its own clients meanwhile. Start it on an empty --data-path or with its old \
             settings, or confirm with `bruit join {stranger}` on its host.",
            self.impositions
        ))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_address_gets_gossip_only_while_a_former_member_has_it() {
        let at = |seconds| Now { elapsed: Duration::from_secs(seconds), wall_ms: 0 };
        let (member, stranger, address) =
            (NodeId::new(1), NodeId::new(2), SocketAddr::from(([10, 0, 0, 1], 4160)));
        let mut probation = Probation::new([member].into(), &["policies", "pauses", "deletions"]).unwrap();
        assert!(probation.question_for(address).is_some());
        assert!(probation.admits(at(1), address, member, b""));
        assert_eq!((probation.question_for(address), probation.refusal(at(1))), (None, None));

        assert!(!probation.admits(at(2), address, stranger, b""));
        assert!(probation.question_for(address).is_some());
        assert!(probation.refusal(at(61)).unwrap().contains("whose policies, pauses and deletions would"));
        assert_eq!(probation.refusal(at(62)), None);
    }
}

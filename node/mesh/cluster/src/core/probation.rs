//! Whom a node talks to that may have been moved to another mesh. Pure.
//!
//! The cluster name and the secret guard packets, but not a data directory. If they differ from those that it was last used with,
//! either its mesh has changed them, or the host is now in another mesh, which would adopt its catalogue. So the node is on
//! *probation*: it gossips only with the members that it knew. Every other address is merely asked who is there, which a node
//! answers without taking the asker for a member. [`moved`](crate::membership::moved) ends it.
//!
//! A stranger that calls gets the same question with a nonce of its own, from which it learns that it was [`TurnedAway`].

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt::Display,
    net::SocketAddr,
    time::Duration,
};

use bruit_gossip::{Fingerprint, Keyring, NodeId, Now, answered_identity, ask_identity, asked_identity};
use bytes::Bytes;

/// Most addresses that are remembered as asked, and as having answered.
const ADDRESSES_MAX: usize = 4_096;
/// For how long either side reports that a stranger was turned away. Nodes call their seeds several times as often.
const STRANGER_LASTS: Duration = Duration::from_secs(60);
/// The nonce of the question that turns a stranger away. Those of other questions count from 1.
const TURNED_AWAY: u32 = 0;

/// The settings that keep meshes apart.
#[derive(Debug, Clone, PartialEq, Eq, derive_more::Display)]
#[display("{name} {key}")]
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

/// See the [module](self).
pub(crate) struct Probation {
    former_members: BTreeSet<NodeId>,
    /// What the catalogue would impose on another mesh, in words.
    impositions: String,
    /// The addresses that were asked who is there, each with the number that its answer repeats.
    asked: BTreeMap<SocketAddr, u32>,
    last_nonce: u32,
    /// Who has been found where since the start. The saved addresses of former members may belong to strangers by now.
    found: BTreeMap<SocketAddr, NodeId>,
    /// The last node that was turned away, and when.
    stranger: Option<(SocketAddr, Duration)>,
}

/// What becomes of a datagram.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Verdict {
    Admit,
    Ignore,
    /// Ignore it, and send this back.
    TurnAway(Bytes),
}

impl Probation {
    /// `None` if there is nothing to impose.
    pub(crate) fn new(former_members: BTreeSet<NodeId>, impositions: &[&str]) -> Option<Self> {
        let impositions = match impositions.split_last()? {
            (only, []) => (*only).to_owned(),
            (last, others) => format!("{} and {last}", others.join(", ")),
        };
        let (asked, found) = (BTreeMap::new(), BTreeMap::new());
        Some(Self { former_members, impositions, asked, last_nonce: TURNED_AWAY, found, stranger: None })
    }

    pub(crate) fn knows(&self, node: NodeId) -> bool {
        self.former_members.contains(&node)
    }

    pub(crate) fn has_found_stranger(&self, at: SocketAddr) -> bool {
        self.found.get(&at).is_some_and(|node| !self.knows(*node))
    }

    /// What to send in place of a datagram, unless a former member is known to be at its address. Gossip repeats what is lost so.
    pub(crate) fn question_for(&mut self, to: SocketAddr) -> Option<Bytes> {
        if self.found.get(&to).is_some_and(|node| self.knows(*node)) {
            return None;
        }
        if self.asked.len() >= ADDRESSES_MAX {
            self.asked.clear();
        }
        self.last_nonce = self.last_nonce.wrapping_add(1);
        Some(ask_identity(to, *self.asked.entry(to).or_insert(self.last_nonce)))
    }

    /// Take note of a datagram, and decide whether gossip may have it.
    pub(crate) fn judge(&mut self, now: Now, from: SocketAddr, sender: NodeId, datagram: &[u8]) -> Verdict {
        if self.found.len() >= ADDRESSES_MAX {
            self.found.clear();
        }
        // Behind NAT, an answer comes from another address than the one that was asked.
        let answered = self.asked.iter().find(|(_, nonce)| answered_identity(datagram, **nonce).is_some());
        let answered = answered.map(|(address, _)| *address);
        self.found.extend(answered.into_iter().chain([from]).map(|address| (address, sender)));
        if self.knows(sender) {
            self.asked.retain(|address, _| Some(*address) != answered);
            return Verdict::Admit;
        }

        // A lone node tests the network with questions from another port, at which nobody could join it.
        let is_question = asked_identity(datagram).is_some();
        let same_host = self.stranger.map(|(at, _)| at).filter(|at| is_question && at.ip() == from.ip());
        self.stranger = Some((same_host.unwrap_or(from), now.elapsed));

        // These senders have not asked to join, and a reply to each would go back and forth without end.
        if is_question || answered.is_some() || answered_identity(datagram, TURNED_AWAY).is_some() {
            return Verdict::Ignore;
        }
        Verdict::TurnAway(ask_identity(from, TURNED_AWAY))
    }

    /// Whom the node has lately turned away, why, and what to do. The first sentence lacks its subject.
    pub(crate) fn refusal(&self, now: Now) -> Option<String> {
        let (stranger, _) = self.stranger.filter(|(_, heard)| now.elapsed < *heard + STRANGER_LASTS)?;
        Some(format!("does not join {stranger}, since it is on probation: {}", self.explain(&stranger)))
    }

    /// The same whether or not a stranger has called. `peer` is a live member, which `bruit join` can name.
    pub(crate) fn notice(&self, peer: Option<SocketAddr>) -> String {
        let peer = peer.map_or_else(|| "HOST".to_owned(), |it| it.to_string());
        format!("is on probation, and admits only the nodes that it knew: {}", self.explain(&peer))
    }

    fn explain(&self, peer: &dyn Display) -> String {
        format!(
            "its data directory is from a mesh with another --cluster-name or secret, whose {} would apply to all nodes. \
             If they should, as when that mesh has only changed those settings, run `bruit join {peer}` on its host. If the \
             host was moved to another mesh, start it on an empty --data-path or with its old settings.",
            self.impositions
        )
    }
}

/// The other side: a node on probation has turned this one away.
#[derive(Debug, Clone, Copy, derive_more::Display)]
// As text, its first sentence lacks the subject.
#[display(
    "is turned away by {at}, which is on probation since its --cluster-name or secret has changed. `bruit doctor` on \
     that host says which `bruit join` to run there to end that."
)]
pub(crate) struct TurnedAway {
    pub(crate) by: NodeId,
    at: SocketAddr,
    pub(crate) since: Duration,
    last: Duration,
}

impl TurnedAway {
    /// What a datagram says, if it turns this node away.
    pub(crate) fn of(now: Now, at: SocketAddr, by: NodeId, datagram: &[u8]) -> Option<Self> {
        let (since, last) = (now.elapsed, now.elapsed);
        (asked_identity(datagram) == Some(TURNED_AWAY)).then_some(Self { by, at, since, last })
    }

    pub(crate) fn is_recent(&self, now: Now) -> bool {
        now.elapsed < self.last + STRANGER_LASTS
    }
}

#[cfg(test)]
mod tests {
    use bruit_wire::WallMs;

    use super::*;

    const MEMBER: NodeId = NodeId::new(1);
    const STRANGER: NodeId = NodeId::new(2);

    fn at(seconds: u64) -> Now {
        Now { elapsed: Duration::from_secs(seconds), wall_ms: WallMs(0) }
    }

    fn port(port: u16) -> SocketAddr {
        SocketAddr::from(([10, 0, 0, 1], port))
    }

    fn probation() -> Probation {
        Probation::new([MEMBER].into(), &["policies", "pauses", "deletions"]).unwrap()
    }

    #[test]
    fn an_address_gets_gossip_only_while_a_former_member_has_it() {
        let (mut probation, address) = (probation(), port(4160));
        assert!(probation.question_for(address).is_some());
        assert_eq!(probation.judge(at(1), address, MEMBER, b""), Verdict::Admit);
        assert_eq!((probation.question_for(address), probation.refusal(at(1))), (None, None));

        assert_ne!(probation.judge(at(2), address, STRANGER, b""), Verdict::Admit);
        assert!(probation.question_for(address).is_some());
        assert!(probation.refusal(at(61)).unwrap().contains("whose policies, pauses and deletions would"));
        assert_eq!(probation.refusal(at(62)), None);
    }

    #[test]
    fn only_a_caller_is_told_that_it_is_turned_away_and_its_own_port_is_named() {
        let mut probation = probation();
        let Verdict::TurnAway(reply) = probation.judge(at(1), port(4160), STRANGER, b"") else { panic!() };
        let is_turned_away = |datagram| TurnedAway::of(at(1), port(4160), MEMBER, datagram).is_some();
        let question = probation.question_for(port(4160)).unwrap();
        assert!(is_turned_away(&reply) && !is_turned_away(&question));

        for datagram in [&reply, &question] {
            assert_eq!(probation.judge(at(2), port(50_000), STRANGER, datagram), Verdict::Ignore);
        }
        assert!(probation.refusal(at(2)).unwrap().contains("`bruit join 10.0.0.1:4160`"));
    }
}

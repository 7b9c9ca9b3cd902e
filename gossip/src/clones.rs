//! Settles which of two running copies of a data directory keeps the node's id.
//!
//! A node that has moved looks like a clone, until two processes answer for one id. Peers hear only one of those, so the two
//! speak to each other directly:
//!
//! ```text
//!  peer                    clone                   original
//!   |<----- any packet ------|                        |
//!   |-- Elsewhere(address) ->|                        |
//!   |                        |-------- Claim -------->|   has the better claim, and stays
//!   |                        |<-- Claim, with echo ---|
//!                            gives way
//! ```
//!
//! The copy that has been a member at its present address for longer has the better claim. So a newcomer gives way, and does not
//! merge what replicas know of the other one's messages into its own.
//!
//! **Never both:** a process's claim only gets better with time, and one that has given way makes no further claim.
//!
//! ```text
//! kind 6, elsewhere: the peer that has the receiver's id
//! kind 7, claim:     node | token | echo | member since | generation, a u64 LE each | length u8 | host
//! ```

use bruit_wire::WallMs;
use bytes::Bytes;

use crate::{
    NodeId, Peer,
    codec::{GENERATION_MAX, put_peer, take, take_byte, take_peer, take_slice},
    packet::VERSION,
};

const ELSEWHERE: u8 = 6;
const CLAIM: u8 = 7;

/// A datagram about clones.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum CloneDatagram {
    /// The sender knows a live member with the receiver's id at another address.
    Elsewhere(Peer),
    /// The sender runs under an id. It seals this under its token, since a node drops what is sealed under its own id.
    Claim(Claim),
}

/// What a process says to another that may have its id.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Claim {
    /// The id.
    pub node: NodeId,
    /// A random number that stands for the process, never 0.
    pub token: u64,
    /// The token of the claim that this one answers, or 0. It proves that this is no recording of an earlier life.
    pub echo: u64,
    /// When its directory first joined a mesh from its present address.
    pub member_since: Option<WallMs>,
    /// Its generation. `None` for a copy that refuses to start.
    pub generation: Option<u64>,
    /// The name of its host.
    pub host: String,
}

/// What a process makes of another one's claim.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Precedence {
    /// The claim is about another id, or is its own.
    Unrelated,
    /// It keeps the id, and answers.
    Stay,
    /// The claim is better, but may be a recording. It answers, to get proof.
    Verify,
    /// It has to take another id.
    GiveWay,
}

impl Claim {
    /// Compare this process's claim with `theirs`.
    #[must_use]
    pub fn against(&self, theirs: &Self) -> Precedence {
        let place =
            |it: &Self| (it.generation.is_none(), it.member_since.map_or(u64::MAX, |it| it.0), it.token);
        if theirs.node != self.node || theirs.token == self.token {
            Precedence::Unrelated
        } else if place(self) < place(theirs) {
            Precedence::Stay
        } else if theirs.echo == self.token {
            Precedence::GiveWay
        } else {
            Precedence::Verify
        }
    }

    fn parse(rest: &mut &[u8]) -> Option<Self> {
        let mut number = || take(rest).map(u64::from_le_bytes);
        let (node, token, echo) = (NodeId::new(number()?), number()?, number()?);
        let member_since = Some(number()?).filter(|since| *since < u64::MAX).map(WallMs);
        let generation = number().filter(|generation| *generation < GENERATION_MAX)?;
        let len = take_byte(rest)?;
        let host = String::from_utf8_lossy(take_slice(rest, len.into())?).replace(char::is_control, "");
        Some(Self {
            node,
            token,
            echo,
            member_since,
            generation: (generation > 0).then_some(generation),
            host,
        })
    }
}

impl CloneDatagram {
    /// Parse a datagram, if it is of this kind.
    #[must_use]
    pub fn parse(mut bytes: &[u8]) -> Option<Self> {
        match take(&mut bytes)? {
            [VERSION, ELSEWHERE] => take_peer(&mut bytes).map(Self::Elsewhere),
            [VERSION, CLAIM] => Claim::parse(&mut bytes).map(Self::Claim),
            _ => None,
        }
    }

    /// Return the datagram, to be sealed.
    #[must_use]
    pub fn to_bytes(&self) -> Bytes {
        let mut out = vec![VERSION];
        match self {
            Self::Elsewhere(peer) => {
                out.push(ELSEWHERE);
                put_peer(&mut out, peer);
            }
            Self::Claim(Claim { node, token, echo, member_since, generation, host }) => {
                out.push(CLAIM);
                let numbers = [
                    node.bits(),
                    *token,
                    *echo,
                    member_since.map_or(u64::MAX, |it| it.0),
                    generation.unwrap_or(0),
                ];
                out.extend(numbers.into_iter().flat_map(u64::to_le_bytes));
                let len = u8::try_from(host.len()).unwrap_or(u8::MAX);
                out.push(len);
                out.extend(host.bytes().take(len.into()));
            }
        }
        out.into()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::packet::Datagram;

    fn claim(token: u64, member_since: Option<WallMs>) -> Claim {
        Claim {
            node: NodeId::new(7),
            token,
            echo: 0,
            member_since,
            generation: Some(3),
            host: "web".to_owned(),
        }
    }

    #[test]
    fn exactly_one_gives_way_and_only_to_an_answer() {
        let refused = Claim { generation: None, ..claim(1, None) };
        let best_first =
            [claim(9, Some(WallMs(5))), claim(4, Some(WallMs(6))), claim(2, None), claim(3, None), refused];
        for (place, better) in best_first.iter().enumerate() {
            assert_eq!(better.against(better), Precedence::Unrelated);
            for worse in &best_first[place + 1..] {
                let answer = Claim { echo: worse.token, ..better.clone() };
                assert_eq!(better.against(&Claim { echo: better.token, ..worse.clone() }), Precedence::Stay);
                assert_eq!(worse.against(better), Precedence::Verify);
                assert_eq!(worse.against(&answer), Precedence::GiveWay);
                assert_eq!(worse.against(&Claim { node: NodeId::new(8), ..answer }), Precedence::Unrelated);
            }
        }
    }

    #[test]
    fn datagrams_are_read_whole_or_not_at_all_and_the_mesh_skips_them() {
        let gossip = ([10, 0, 0, 1], 4160).into();
        let peer = Peer { id: NodeId::new(7), generation: 3, renewal: 0, gossip, mesh_port: 4161 };
        let claims = [claim(1, Some(WallMs::ZERO)), Claim { generation: None, ..claim(2, None) }];
        for datagram in claims.map(CloneDatagram::Claim).into_iter().chain([CloneDatagram::Elsewhere(peer)]) {
            let bytes = datagram.to_bytes();
            assert_eq!(CloneDatagram::parse(&bytes), Some(datagram));
            assert!((0..bytes.len()).all(|cut| CloneDatagram::parse(&bytes[..cut]).is_none()));
            assert_eq!(Datagram::parse(&bytes), Some(Datagram::Later));
        }
    }
}

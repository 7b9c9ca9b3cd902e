//! Notices a node that announces an address at which others do not reach it: this one, or a peer.
//!
//! A hello names the address that its sender was told to join, and all later packets the one that their receiver announces. So
//! a node that gets only hellos, again and again, has announced the wrong one.

use std::{net::SocketAddr, time::Duration};

use foca::Header;

use super::{Mesh, join::SOMEBODY};
use crate::{Now, Peer};

/// For how long hellos have to keep coming. A caller that has got its answer responds to a probe well within that.
const CALLED_FOR: Duration = Duration::from_secs(3);
/// After so long without a hello, the caller is gone. Nodes call their seeds several times as often.
const FORGOTTEN_AFTER: Duration = Duration::from_secs(60);

/// Hellos at another address than the one that this node announces, while nothing arrives at that.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct CallsElsewhere {
    /// The last node that has called, and at which address.
    pub caller: SocketAddr,
    pub called: SocketAddr,
    /// When the first and the last hello came.
    pub first: Duration,
    last: Duration,
}

#[derive(Default)]
pub(super) struct Addressing {
    /// Whether a packet of another host has ever arrived at the announced address.
    is_reached: bool,
    calls: Option<CallsElsewhere>,
    /// The last peer whose packet came from another IP address than it announces, and that address.
    translated: Option<(Peer, SocketAddr)>,
}

impl Addressing {
    /// Note a packet with this `header`, which has come `from` an address to the node at `me`.
    pub(super) fn note(&mut self, now: Now, me: SocketAddr, from: SocketAddr, header: &Header<Peer>) {
        let (caller, called) = (header.src.gossip, header.dst.gossip);
        if caller.ip() == me.ip() || from.ip().is_loopback() {
            return;
        }
        // Otherwise the caller may be the one that gets no answers.
        let is_caller_right = from.ip() == caller.ip();
        if !is_caller_right {
            self.translated = Some((header.src, from));
        }

        if called == me {
            (self.is_reached, self.calls) = (true, None);
        } else if header.dst.id == SOMEBODY && is_caller_right && !self.is_reached {
            let first = self.recent_calls(now).map_or(now.elapsed, |calls| calls.first);
            self.calls = Some(CallsElsewhere { caller, called, first, last: now.elapsed });
        }
    }

    fn recent_calls(&self, now: Now) -> Option<CallsElsewhere> {
        self.calls.filter(|calls| now.elapsed < calls.last + FORGOTTEN_AFTER)
    }
}

impl Mesh {
    /// Return the calls that show this node's address to be wrong, if there are any.
    #[must_use]
    pub fn calls_elsewhere(&self, now: Now) -> Option<CallsElsewhere> {
        self.addressing.recent_calls(now).filter(|calls| calls.last >= calls.first + CALLED_FOR)
    }

    /// Return where a peer's packets come from, if that is known to differ from what it announces.
    #[must_use]
    pub fn other_source(&self, peer: &Peer) -> Option<SocketAddr> {
        let (known, from) = self.addressing.translated?;
        (known.id == peer.id && known.gossip == peer.gossip).then_some(from)
    }
}

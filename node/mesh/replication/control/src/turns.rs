//! One stream catches up at a time. Two would share this node's line and disk, and each be complete only at the very end.

use std::time::Duration;

use crate::{Control, Share, StreamId, Time};

/// How long a turn lasts unless it is taken again. A replica that hangs holds up the others no longer than this.
const TURN: Duration = Duration::from_secs(5);

/// The stream that is catching up.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Turn {
    stream: StreamId,
    claim: Claim,
    until: Time,
}

/// The least goes first: what a stop waits for, unfinished messages before history, full replicas before extra ones, and then what is done soonest.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Claim {
    is_put_off: bool,
    is_history: bool,
    share: Share,
    bytes: u64,
}

impl Control {
    /// Whether a stream may send the next piece of the `bytes` that its replica lacks.
    pub fn take_turn(&mut self, now: Time, id: StreamId, is_history: bool, bytes: u64) -> bool {
        let Some(stream) = self.streams.get(&id) else { return false };
        let (node, owner, share) = (stream.peer.id, stream.owner, stream.share);
        let is_awaited = || {
            self.lanes.get(&owner).is_some_and(|lane| !lane.trials.rules_out(node))
                && (is_history || self.lacks_heir(owner))
        };
        let is_put_off = self.is_stopping() && !(self.stays(node) && is_awaited());
        if self.is_stopping() && !is_history {
            self.streams.entry(id).and_modify(|stream| stream.transfer.advance(bytes));
        }

        let claim = Claim { is_put_off, is_history, share, bytes };
        let current = self.turn.filter(|turn| now < turn.until && self.streams.contains_key(&turn.stream));
        let is_granted = current.is_none_or(|turn| turn.stream == id || claim < turn.claim);
        if is_granted {
            self.turn = Some(Turn { stream: id, claim, until: now + TURN });
        }
        is_granted
    }

    /// The stream that has the turn, if it sends unfinished messages.
    pub(crate) fn backlog_turn(&self) -> Option<StreamId> {
        self.turn
            .filter(|turn| !turn.claim.is_history && self.streams.contains_key(&turn.stream))
            .map(|it| it.stream)
    }

    /// Note that a stream has nothing more to send.
    pub fn end_turn(&mut self, id: StreamId) {
        self.turn.take_if(|turn| turn.stream == id);
    }
}

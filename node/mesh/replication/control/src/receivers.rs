//! A stop has a deadline, so it moves on from a receiver that is too slow to meet it.
//!
//! Only the stream that has the [turn](crate::turns) is measured, and it has this node's line to itself. If that line is the
//! limit, each further receiver is as slow. So a few are tried, one after the other, and the quickest gets the rest of the time.
//!
//! A receiver that is left keeps what it has got, and goes on from there if it is chosen again.

use std::{collections::BTreeMap, time::Duration};

use bruit_gossip::NodeId;

use crate::{Control, Extent};

/// For how long a nearby receiver is measured at least.
const TRIAL: Duration = Duration::from_secs(1);
/// How many receivers are tried for one owner. Each costs a trial of the stop's time.
const TRIED_MAX: usize = 3;
/// By how much a transfer may take longer than its rate says, for the handshakes and the comparison behind it.
const MARGIN: f64 = 1.25;

/// How a stream's backlog has advanced since the stop began.
#[derive(Debug, Default, Clone, Copy)]
pub(crate) struct Transfer {
    /// Bytes that it has yet to send.
    unsent: u64,
    sent: u64,
    /// For how long it has had the turn.
    took: Duration,
}

impl Transfer {
    pub(crate) const fn advance(&mut self, unsent: u64) {
        self.sent += self.unsent.saturating_sub(unsent);
        self.unsent = unsent;
    }

    /// How long so many bytes take at its rate.
    fn time_for(self, bytes: u64) -> Duration {
        let seconds = self.took.as_secs_f64() * bytes as f64 / self.sent.max(1) as f64;
        Duration::try_from_secs_f64(seconds * MARGIN).unwrap_or(Duration::MAX)
    }
}

/// The receivers of one lane that were too slow.
#[derive(Debug, Default)]
pub(crate) struct Trials {
    /// How long each would have needed for the rest.
    too_slow: BTreeMap<NodeId, Duration>,
    /// The quickest of them, once no further one is tried.
    favourite: Option<NodeId>,
}

impl Trials {
    /// Whether the plan should prefer any other node.
    pub(crate) fn rules_out(&self, node: NodeId) -> bool {
        self.favourite.map_or_else(|| self.too_slow.contains_key(&node), |favourite| favourite != node)
    }
}

impl Control {
    /// Count the time since the last step for the stream that has the turn, and choose anew if it cannot meet the deadline.
    pub(crate) fn judge_receiver(&mut self, elapsed: Duration) {
        let Some(deadline) = self.deadline() else { return };
        if let Some(id) = self.backlog_turn() {
            self.streams.entry(id).and_modify(|stream| stream.transfer.took += elapsed);
            let stream = &self.streams[&id];
            let (node, owner, transfer) = (stream.peer.id, stream.owner, stream.transfer);
            let is_measured = transfer.took >= TRIAL + self.allowance(stream);
            let is_too_slow =
                is_measured && transfer.time_for(self.unsent()) > deadline.saturating_sub(self.facts.now);
            if is_too_slow && self.lacks_heir(owner) {
                let too_slow = &mut self.lanes.entry(owner).or_default().trials.too_slow;
                too_slow.insert(node, transfer.time_for(transfer.unsent));
            }
        }

        for owner in Vec::from_iter(self.lanes.keys().copied()) {
            let favourite = self.favourite(owner);
            self.lanes.entry(owner).and_modify(|lane| lane.trials.favourite = favourite);
        }
    }

    /// Whether no node that stays has all of a served owner's unfinished messages.
    pub(crate) fn lacks_heir(&self, owner: NodeId) -> bool {
        self.heirs(owner, Extent::Backlog).next().is_none()
    }

    /// The bytes that the stop has to send at least, for all owners.
    fn unsent(&self) -> u64 {
        let of_owner = |owner: &NodeId| {
            let chosen =
                self.streams_of(*owner).filter(|(_, it)| !self.lane(*owner).trials.rules_out(it.peer.id));
            chosen.map(|(_, it)| it.transfer.unsent).filter(|bytes| *bytes > 0).min()
        };
        self.lanes.keys().filter(|owner| self.lacks_heir(**owner)).filter_map(of_owner).sum()
    }

    fn favourite(&self, owner: NodeId) -> Option<NodeId> {
        let too_slow = &self.lane(owner).trials.too_slow;
        let (quickest, _) =
            too_slow.iter().filter(|(node, _)| self.stays(**node)).min_by_key(|(_, time)| **time)?;
        let has_untried = self.possible_heirs(owner).any(|node| !too_slow.contains_key(&node));
        (too_slow.len() >= TRIED_MAX || !has_untried).then_some(*quickest)
    }
}

//! Finds each link's share of the capacity, by its backlog, its priority and its [distance](crate::distance).
//!
//! A pull ends with its first messages, and what arrives later goes back. An owner that shares each pull with a quicker one would
//! never be served. So once it has been overtaken, its next turn takes all the capacity.

use std::time::Duration;

use bruit_broker::millis;
use bruit_gossip::NodeId;
use bruit_wire::NodeMs;

use super::{Feed, FeedState, Link};
use crate::{
    credit::{self, Owner},
    distance::Demand,
};

impl Feed {
    /// Say how far away the other end of a link is.
    pub(crate) fn set_distance(&self, owner: NodeId, distance: Duration) {
        if let Some(link) = self.state.lock().links.get_mut(&owner) {
            link.distance = millis(distance);
        }
    }

    /// Tell the time before handing in what a link has brought.
    pub(crate) fn advance(&self, now: NodeMs) {
        self.state.lock().pacing.advance(now);
    }
}

impl FeedState {
    /// The shares of the links that are not closing.
    pub(super) fn shares(&mut self, capacity: u64) -> Vec<u64> {
        let highest = self.rank_owners();
        let is_outranked = |link: &Link| link.waiting() > 0 && link.inbound.priority < highest;
        let open = || self.links.values().filter(|link| !link.is_closing);
        let is_overtaken =
            |link: &Link| link.inbound.is_overtaken() && !is_outranked(link) && !link.is_overdue();
        let ready = self.consumers.sums().ready;
        let owners = Vec::from_iter(open().map(|link| {
            let for_its_turn =
                |count: u64| if count > 0 && is_overtaken(link) { count.max(ready) } else { count };
            Owner {
                waiting: if is_outranked(link) { 0 } else { for_its_turn(link.waiting()) },
                served: link.inbound.served,
                held: for_its_turn(link.credit()),
                turn: link.inbound.turn,
                distance: link.distance,
            }
        }));
        let demand = Demand {
            capacity,
            ready,
            chunk: if open().any(is_overtaken) { ready.max(1) } else { credit::chunk(ready) },
            own: (self.own_waits && !self.was_outranked).then_some(self.own_turn),
            owners: &owners,
            is_near_outranked: self.was_outranked
                || open().any(|link| link.distance == 0 && is_outranked(link)),
        };
        let (shares, balance_at) = self.pacing.divide(demand);

        // A feed has no task, so a link's timer serves. If that link ends, this runs again and picks another.
        self.balance_at = balance_at;
        if let Some(at) = balance_at
            && let Some(link) = self.links.values_mut().find(|link| link.distance > 0)
            && at < link.scheduled
        {
            link.scheduled = at;
            link.signal.wake();
        }
        shares
    }
}

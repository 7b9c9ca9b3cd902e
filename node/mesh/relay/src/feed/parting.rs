//! Links that end in good order, and requests that the owner confirms.
//!
//! When a link just breaks, the owner delivers its messages again. When either node stops, or another one takes the messages
//! over, the link *detaches* them first, and they stay in flight at whoever serves them next:
//!
//! | the consumer | what this node keeps | how the answer gets there |
//! |---|---|---|
//! | gives receipts | nothing | the receipt is passed to the server |
//! | speaks NSQ | the delivery, *parked* | it waits here for the next link |

use std::{
    collections::{BTreeMap, VecDeque},
    sync::atomic::Ordering::Relaxed,
};

use bruit_delivery::client::Client;
use bruit_gossip::NodeId;
use bruit_wire::{
    MessageId, NodeMs,
    relay::{Ask, InvalidRelay},
};
use tokio::sync::oneshot;

use super::{FarEnd, Feed, FeedState, Link};
use crate::inbound::{GRACE, Inbound};

/// How long answers wait for a link to their owner once consumers hold nothing more, in ms. Without them, messages come again.
const PARKED_MAX: u64 = 3_600_000;

/// What NSQ's consumers hold of an owner between two links, and their answers.
#[derive(Debug)]
pub(super) struct Parked {
    pub(super) far_end: FarEnd,
    pub(super) inbound: Inbound,
    /// When the link ended.
    since: NodeMs,
}

/// The confirmations that a link has asked for.
#[derive(Debug, Default)]
pub(super) struct Confirmations {
    /// The serial of the last one.
    asked: u32,
    /// Who waits for each of those that have not come, in order.
    awaited: VecDeque<oneshot::Sender<()>>,
}

/// Tells whether an owner has carried out all requests that were made before.
#[derive(Debug)]
pub struct Confirmation(oneshot::Receiver<()>);

impl Confirmation {
    /// One that is not to come.
    pub(crate) fn never() -> Self {
        Self(oneshot::channel().1)
    }

    /// Wait for it. Return false if the link ends first.
    pub async fn arrives(self) -> bool {
        self.0.await.is_ok()
    }
}

impl Link {
    fn confirm(&mut self) -> Confirmation {
        let (sender, receiver) = oneshot::channel();
        self.confirmations.asked = self.confirmations.asked.wrapping_add(1);
        self.confirmations.awaited.push_back(sender);
        self.inbound.put(Ask::Confirm { serial: self.confirmations.asked });
        self.signal.wake();
        Confirmation(receiver)
    }

    /// Take the owner's confirmation, which covers the earlier ones.
    pub(super) fn confirmed(&mut self, serial: u32) -> Result<(), InvalidRelay> {
        let Confirmations { asked, awaited } = &mut self.confirmations;
        let count = awaited.len().checked_sub(asked.wrapping_sub(serial) as usize).ok_or(InvalidRelay)?;
        for sender in awaited.drain(..count) {
            let _ = sender.send(());
        }
        if self.is_closing {
            self.signal.wake();
        }
        Ok(())
    }

    /// Give back what no consumer has seen, and see that the link lasts until the owner has heard of it.
    pub(super) fn refuse_arrived(&mut self) {
        self.inbound.give_back(self.inbound.arrived());
        drop(self.confirm());
    }
}

impl Feed {
    /// Ask the owner of a message to confirm the requests so far.
    pub(crate) fn confirm(&self, id: MessageId) -> Confirmation {
        let mut state = self.state.lock();
        let link = state.links.values_mut().find(|link| link.inbound.alias() == id.node());
        link.map_or_else(Confirmation::never, Link::confirm)
    }

    /// Detach all deliveries of a consumer that gives receipts.
    pub(crate) fn detach(&self, now: NodeMs, client: &Client) {
        let mut state = self.state.lock();
        let links = state.links.values_mut();
        let detached = links.map(|link| link.inbound.detach_from(now, client)).sum();
        state.lose(&BTreeMap::from([(client.id, detached)]));
        state.balance();
    }

    /// Have a consumer's messages go back with the end of their links. It is this node that leaves, so their owners must not hear
    /// that the consumer has vanished.
    pub(crate) fn leave_to_closing(&self, client: &Client) {
        self.state.lock().links.values_mut().for_each(|link| link.inbound.forget(client.id));
    }

    /// Have a link take no more messages, and detach the leases of workers. If it `parks`, detach the deliveries of NSQ's
    /// consumers too; otherwise the owner delivers those again.
    pub(crate) fn begin_closing(&self, now: NodeMs, owner: NodeId, parks: bool) {
        let state = &mut *self.state.lock();
        let Some(link) = state.links.get_mut(&owner) else { return };
        link.is_closing = true;
        link.inbound.waiting = 0;
        link.inbound.put(Ask::Credit { serial: 0, limit: 0, timeout: 0 });

        let mut lost = BTreeMap::new();
        for client in state.consumers.iter().filter(|client| client.gives_receipts.load(Relaxed)) {
            lost.insert(client.id, link.inbound.detach_from(now, client));
        }
        if parks && link.inbound.in_flight() > 0 {
            // This node goes on watching their time, so the server's timer runs behind, as always.
            let deliveries = link.inbound.detach(now, |left| left.saturating_add(GRACE), |_| true);
            let parked =
                Parked { far_end: link.far_end, inbound: link.inbound.successor(&deliveries), since: now };
            state.parked.insert(owner, parked);
        }
        link.refuse_arrived();

        state.lose(&lost);
        state.balance();
    }

    /// Whether a link is closing, and has nothing left to send or to wait for.
    pub(crate) fn has_closed(&self, owner: NodeId) -> bool {
        let state = self.state.lock();
        let is_done = |link: &Link| {
            link.is_closing && link.confirmations.awaited.is_empty() && !link.inbound.has_asks()
        };
        state.links.get(&owner).is_none_or(is_done)
    }

    /// Take parked deliveries from their consumers, because the owner may not have heard that they were detached.
    pub(crate) fn drop_parked(&self, owner: NodeId) {
        let mut state = self.state.lock();
        if let Some(parked) = state.parked.remove(&owner) {
            state.lose(&parked.inbound.holders());
        }
    }

    /// End the parked deliveries whose time is up. Return the owners for which answers wait or may come.
    pub(crate) fn tend_parked(&self, now: NodeMs) -> Vec<NodeId> {
        let mut state = self.state.lock();
        if state.parked.is_empty() {
            return Vec::new();
        }
        let expired = Vec::from_iter(state.parked.values_mut().map(|parked| parked.inbound.expire(now)));
        expired.iter().for_each(|lost| state.lose(lost));
        state.parked.retain(|_, Parked { inbound, since, .. }| {
            inbound.in_flight() > 0 || (inbound.has_asks() && now < since.plus(PARKED_MAX))
        });
        state.parked.keys().copied().collect()
    }
}

impl FeedState {
    /// Take what is parked for a link that has just opened.
    pub(super) fn unpark(&mut self, owner: NodeId, far_end: FarEnd) -> Option<Inbound> {
        let parked = self.parked.remove(&owner)?;
        if far_end.tag != parked.far_end.tag {
            self.lose(&parked.inbound.holders());
            return None;
        }
        Some(parked.inbound)
    }
}

//! What a channel tells other nodes of its messages: those that have a link to it, and those that should open one.

use std::sync::{Arc, atomic::Ordering::Relaxed};

use bruit_delivery::client::Client;

use super::{Channel, ChannelCore};

impl Channel {
    /// Return how many messages wait for a client without room, and whether preferred consumers are taking them.
    /// If no messages wait, or other clients have been told of them, the client is woken when it is its turn. If preferred
    /// consumers take them, it is woken when they may have stopped.
    pub fn await_more(self: &Arc<Self>, client: &Arc<Client>) -> (u64, bool) {
        let now = self.shared.clock.now();
        let mut state = self.change();
        // A node would give its consumers' room to messages that a limit keeps from them.
        let allowed = self.allowed(&mut state);
        let waiting = self.deliverable(&state).min(allowed);
        let waiting = if state.waiters.may_tell(client, waiting, now) { waiting } else { 0 };
        let offered = if self.is_held_back() || allowed == 0 {
            0
        } else {
            state.queue.offers_for(client.id).count() as u64
        };
        let served = state.waiters.watch(client, waiting > 0, now);
        self.schedule(&mut state);
        (waiting + offered, served && offered == 0)
    }

    /// Say whether a client stands for a far node. All others are preferred to those, whatever their labels.
    pub fn set_far(&self, client: &Arc<Client>, is_far: bool) {
        if client.is_far() != is_far {
            let mut state = self.state.lock();
            state.waiters.set_far(client, is_far);
            self.ranked.store(state.waiters.is_ranked(), Relaxed);
        }
    }

    /// Note that a client has no use for the messages that it was told of.
    pub fn pass(&self, client: &Arc<Client>) {
        self.state.lock().waiters.pass(client);
    }

    /// Whether a consumer with room would get a message.
    pub fn has_deliverable(&self) -> bool {
        self.deliverable(&self.state.lock()) > 0
    }

    /// How many messages wait that none of its consumers takes. If there are none, the broker
    /// [names the channel](crate::Broker::unclaimed_channels) once there may be some.
    ///
    /// These names have nothing to do with the policy `unclaimed`, which is about topics without channels.
    pub fn unclaimed(self: &Arc<Self>) -> u64 {
        let mut state = self.state.lock();
        let waiting = self.deliverable(&state);
        state.waiters.unclaimed(waiting, || self.shared.underserved.bell(self))
    }

    pub(super) fn deliverable(&self, state: &ChannelCore) -> u64 {
        let tail = self.tail.lock();
        // A relay would give its consumers' room to messages that do not come, and none to other nodes.
        let delivers = !state.deleted && !self.is_held_back() && state.queue.has_more(&tail);
        if delivers { state.queue.depth(&tail) } else { 0 }
    }
}

//! A consumer's channel: the part on this node, and the parts on other nodes.

use std::sync::Arc;

use bruit_broker::{Channel, Client, Clock, NotYours, Output, RequeueError, Topic, WaitState, Want};
use bruit_relay::Feed;
use bruit_wire::MessageId;

/// A connection's subscription.
pub(super) struct Subscription {
    pub(super) client: Arc<Client>,
    pub(super) topic: Arc<Topic>,
    pub(super) channel: Arc<Channel>,
    /// Messages from other nodes; `None` if nothing is relayed.
    pub(super) feed: Option<Arc<Feed>>,
    /// The start of the ids of this node's messages.
    pub(super) tag: u16,
}

impl Subscription {
    /// Take messages: first those received from other nodes, then this node's own. Return how many.
    pub(super) fn take(&self, clock: &Clock, mut want: Want<'_>, out: &mut Output) -> u64 {
        let Some(feed) = self.feed.as_ref().filter(|feed| feed.is_linked()) else {
            return self.channel.take(&self.client, want, out);
        };
        let handed = feed.hand_over(clock.now(), &self.client, &mut want, out);
        want.messages = want.messages.min(handed.own);
        let taken = self.channel.take(&self.client, want, out);
        feed.balance(self.client.wait_state() != WaitState::Waiting, taken);
        handed.messages + taken
    }

    /// Finish messages, under one lock for this node's and one for all others. Call `refused` for those that the
    /// client does not have.
    pub(super) fn finish(&self, ids: &[MessageId], mut refused: impl FnMut(MessageId, NotYours)) {
        let (own, others): (Vec<MessageId>, Vec<MessageId>) = ids.iter().partition(|id| self.is_own(**id));
        if !own.is_empty() {
            let own: Vec<u64> = own.iter().map(|id| id.sequence()).collect();
            let refused = |sequence, why| refused(MessageId::new(self.tag, sequence), why);
            self.channel.finish(&self.client, &own, refused);
        }
        match &self.feed {
            _ if others.is_empty() => {}
            Some(feed) => {
                feed.finish(&self.client, &others, refused);
                self.channel.moved();
            }
            None => others.iter().for_each(|id| refused(*id, NotYours::NotInFlight)),
        }
    }

    /// Put a message back, at once or after `delay` ms.
    ///
    /// # Errors
    /// The client does not have the message, or too many are deferred.
    pub(super) fn requeue(&self, id: MessageId, delay: u64) -> Result<(), RequeueError> {
        if self.is_own(id) {
            return self.channel.requeue(&self.client, id.sequence(), delay);
        }
        let feed = self.feed.as_ref().ok_or(NotYours::NotInFlight)?;
        feed.requeue(&self.client, id, delay)?;
        self.channel.moved();
        Ok(())
    }

    /// Give the client `timeout` more ms for a message, at most `max` ms in total.
    ///
    /// # Errors
    /// The client does not have the message.
    pub(super) fn touch(&self, now: u64, id: MessageId, timeout: u32, max: u32) -> Result<(), NotYours> {
        if self.is_own(id) {
            return self.channel.touch(&self.client, id.sequence(), timeout, max);
        }
        let feed = self.feed.as_ref().ok_or(NotYours::NotInFlight)?;
        feed.touch(now, &self.client, id, timeout, max)
    }

    fn is_own(&self, id: MessageId) -> bool {
        id.node() == self.tag
    }
}

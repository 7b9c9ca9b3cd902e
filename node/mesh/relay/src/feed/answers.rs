//! Passes what consumers answer to the links that have brought the messages.

use std::sync::atomic::Ordering;

use bruit_delivery::{client::Client, window::NotYours};
use bruit_wire::{MessageId, NodeMs, relay::GiveBack};
use tokio::time::Instant;

use super::Feed;

impl Feed {
    /// Finish messages. `refused` gets those that the client does not hold.
    pub(crate) fn finish(
        &self,
        client: &Client,
        ids: &[MessageId],
        mut refused: impl FnMut(MessageId, NotYours),
    ) {
        let mut state = self.state.lock();
        let mut finished = 0;
        for run in ids.chunk_by(|last, next| last.node() == next.node()) {
            let Some((far_end, inbound)) = state.link_of(run[0]) else {
                run.iter().for_each(|id| refused(*id, NotYours::NotInFlight));
                continue;
            };
            let sequences: Vec<u64> = run.iter().map(|id| id.sequence()).collect();
            if let Some(history) = &self.history {
                let held = sequences.iter().copied().filter(|it| inbound.delivery(*it, client.id).is_some());
                history.lock().finish(far_end.owner, &Vec::from_iter(held), Instant::now());
            }
            let refused = |sequence, why| refused(MessageId::new(run[0].node(), sequence), why);
            finished += inbound.finish(&sequences, client.id, refused);
        }
        client.remove_in_flight(finished);
        client.finish_count.fetch_add(finished, Ordering::Relaxed);
    }

    /// Have the owner requeue a message, at once or after `delay` ms.
    ///
    /// # Errors
    /// The client does not hold the message.
    pub(crate) fn requeue(&self, client: &Client, id: MessageId, delay: u64) -> Result<(), NotYours> {
        let mut state = self.state.lock();
        let (_, inbound) = state.link_of(id).ok_or(NotYours::NotInFlight)?;
        inbound.requeue(id.sequence(), client.id, delay)?;
        client.remove_in_flight(1);
        client.requeue_count.fetch_add(1, Ordering::Relaxed);
        Ok(())
    }

    /// Give a message that the client holds back to its owner.
    ///
    /// # Errors
    /// The client does not hold the message.
    pub(crate) fn give_back(&self, client: &Client, id: MessageId, how: GiveBack) -> Result<(), NotYours> {
        let mut state = self.state.lock();
        let (_, inbound) = state.link_of(id).ok_or(NotYours::NotInFlight)?;
        inbound.return_held(id.sequence(), client.id, how)?;
        client.remove_in_flight(1);
        Ok(())
    }

    /// Give the client more time for a message.
    ///
    /// # Errors
    /// The client does not hold the message.
    pub(crate) fn touch(
        &self,
        now: NodeMs,
        client: &Client,
        id: MessageId,
        timeout: u32,
        max: u32,
    ) -> Result<(), NotYours> {
        let mut state = self.state.lock();
        let (_, inbound) = state.link_of(id).ok_or(NotYours::NotInFlight)?;
        inbound.touch(now, id.sequence(), client.id, timeout, max)
    }
}

//! Taking messages with a lease, within the budgets of connections and memory.

use std::{future::poll_fn, pin::pin, task::Poll, time::Duration};

use bruit_access::places::{Holder, Place};
use bruit_gossip::Name;
use bruit_pull::{Leased, Pull, Queue, Via};
use tokio::time::{Instant, timeout_at};

use crate::{error::Error, queues::Queues};

/// No further message is added to an answer of this many bytes.
const BYTES_MAX: usize = 2 << 20;
/// The size of an answer while too much output waits for clients. It has at least one message.
const BYTES_TIGHT: usize = 16 * 1024;
/// JSON and XML spend up to this many bytes on one byte of a message.
const ESCAPED_MAX: usize = 6;
/// How long even a pull that does not wait gives other clients to read their answers.
const ROOM_WAIT: Duration = Duration::from_secs(1);

impl Queues {
    /// Take messages for a client, within the limits on waiting pulls and on output. A missing channel is created and
    /// [established](crate::establish_pulled). Safe to cancel.
    ///
    /// # Errors
    /// The node cannot consume the channel now.
    pub async fn pull(&self, holder: &Holder, queue: &Queue, pull: Pull) -> Result<Vec<Leased>, Error> {
        self.node.mesh.names().note_subscription(&Name::channel(queue.topic.clone(), queue.channel.clone()));
        self.pull_existing(holder, queue, pull).await
    }

    /// The same for a protocol whose consumers create nothing. It has checked that the channel exists, and does not keep it
    /// from a deletion that this node has yet to hear of.
    ///
    /// # Errors
    /// The node cannot consume the channel now.
    pub async fn pull_existing(
        &self,
        holder: &Holder,
        queue: &Queue,
        pull: Pull,
    ) -> Result<Vec<Leased>, Error> {
        let place = self.pull_places.enter(holder);
        if !place.is_held() {
            // Only waiting needs a place.
            let leased = Box::pin(self.take(queue, Pull { wait: Duration::ZERO, ..pull })).await?;
            if !leased.is_empty() || pull.wait.is_zero() {
                return Ok(leased);
            }
            self.claim(&place, holder)?;
        }
        tokio::select! {
            biased;
            leased = self.take(queue, pull) => leased,
            () = place.revoked() => Ok(Vec::new()),
        }
    }

    async fn take(&self, queue: &Queue, pull: Pull) -> Result<Vec<Leased>, Error> {
        let began = Instant::now();
        loop {
            let has_room = timeout_at(began + pull.wait.max(ROOM_WAIT), self.answers.until_room()).await;
            has_room.map_err(|_| self.refuse_pull(Error::AnswersUnread))?;
            let bytes = (self.answers.room() / ESCAPED_MAX).clamp(BYTES_TIGHT, BYTES_MAX).min(pull.bytes);
            let rest = Pull { bytes, wait: pull.wait.saturating_sub(began.elapsed()), ..pull };

            // Pulls that wait together get their messages one after the other, so each looks again before it takes any.
            let mut pulling = pin!(self.node.pulls.pull(queue, Via::Pull, rest));
            let pulled = poll_fn(|cx| match self.answers.is_full() {
                true => Poll::Ready(None),
                false => pulling.as_mut().poll(cx).map(Some),
            });
            if let Some(pulled) = pulled.await {
                return Ok(pulled?);
            }
        }
    }

    /// Make sure that a request has a place in which to wait for messages.
    pub(crate) fn claim(&self, place: &Place, holder: &Holder) -> Result<(), Error> {
        if place.claim(holder) { Ok(()) } else { Err(self.refuse_pull(Error::TooManyPulls)) }
    }

    fn refuse_pull(&self, why: Error) -> Error {
        if let Some(count) = self.refused_pulls.due() {
            tracing::warn!(count, "pulls are refused: {why}");
        }
        why
    }
}

//! One consumer: a task that pulls for as many messages as its prefetch and its connection have room for.

use std::{
    future::poll_fn,
    pin::pin,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU16, AtomicUsize, Ordering::SeqCst},
    },
    task::Poll,
    time::Duration,
};

use amq_protocol::types::ShortString;
use bruit_pull::{Leased, Pull, PullError, Via};
use bruit_watch::watch::callers::Seat;
use parking_lot::Mutex;
use tokio::{select, sync::Notify, time::sleep};

use super::{
    deliveries::{Deliveries, Taker},
    source::{Source, Verdict},
};
use crate::{
    codec::Result,
    server::{Counted, Server, failure, queues::in_exclusive_use},
    session::Session,
};

/// Most messages in one pull. Consumers of a node take turns, and other nodes send no more than is asked for.
const BATCH_MAX: usize = 1000;
/// A pull waits until it is dropped.
const WAIT: Duration = Duration::from_secs(86_400);
/// The pause while a deletion is being decided, or the view has yet to show one.
const RETRY: Duration = Duration::from_millis(20);

pub(super) struct Consumer {
    pub(super) tag: ShortString,
    pub(super) source: Arc<Source>,
    pub(super) no_ack: bool,
    /// Whether it gets the channel's direct replies.
    pub(super) takes_replies: bool,
    /// 0 for the most that it can be.
    pub(super) prefetch: AtomicU16,
    held: AtomicUsize,
    /// Tells the task that there is more room, or that it has to stop.
    changed: Notify,
    is_stopped: AtomicBool,
    /// `None` once it is stopped. Its unacknowledged messages may keep the rest alive for long.
    listing: Mutex<Option<Listing>>,
}

/// Has a consumer counted and shown.
pub(super) struct Listing {
    server: Arc<Server>,
    source: Arc<Source>,
    seat: Seat,
    _counted: Counted,
}

impl Listing {
    /// # Errors
    /// The node has too many consumers, or an exclusive one would not be alone.
    pub(super) fn new(session: &Session, source: &Arc<Source>, is_exclusive: bool) -> Result<Self> {
        let server = &session.server;
        let counted = server.subscriptions.take()?;
        if !server.consumers.add(&source.queue.topic, is_exclusive) {
            return Err(in_exclusive_use(&source.name));
        }
        let seat = server.node().watch.callers.attend(session.caller.clone(), &source.queue);
        Ok(Self { server: Arc::clone(server), source: Arc::clone(source), seat, _counted: counted })
    }
}

impl Drop for Listing {
    fn drop(&mut self) {
        self.server.consumers.remove(&self.source.queue.topic);
    }
}

impl Consumer {
    pub(super) fn new(
        tag: ShortString,
        listing: Listing,
        prefetch: u16,
        (no_ack, takes_replies): (bool, bool),
    ) -> Arc<Self> {
        let consumer = Self {
            tag,
            source: Arc::clone(&listing.source),
            no_ack,
            takes_replies,
            prefetch: AtomicU16::new(prefetch),
            held: AtomicUsize::new(0),
            changed: Notify::new(),
            is_stopped: AtomicBool::new(false),
            listing: Mutex::new(Some(listing)),
        };
        consumer.note_room();
        Arc::new(consumer)
    }

    pub(super) fn stop(&self) {
        self.is_stopped.store(true, SeqCst);
        drop(self.listing.lock().take());
        self.changed.notify_one();
    }

    pub(super) fn is_stopped(&self) -> bool {
        self.is_stopped.load(SeqCst)
    }

    fn limit(&self) -> usize {
        Some(self.prefetch.load(SeqCst)).filter(|it| *it > 0 && !self.no_ack).unwrap_or(u16::MAX).into()
    }

    fn free(&self) -> usize {
        self.limit().saturating_sub(self.held.load(SeqCst)).min(BATCH_MAX)
    }

    fn with_seat(&self, note: impl FnOnce(&Seat)) {
        if let Some(listing) = &*self.listing.lock() {
            note(&listing.seat);
        }
    }

    /// After its prefetch has changed.
    pub(super) fn note_room(&self) {
        self.with_seat(|seat| seat.set_prefetch(self.limit() as u64));
        self.changed.notify_one();
    }

    pub(super) fn note_delivered(&self, count: usize) {
        self.held.fetch_add(count, SeqCst);
        self.with_seat(|seat| seat.note_delivered(count as u64));
    }

    pub(super) fn note_answered(&self, count: usize, verdict: Verdict) {
        self.held.fetch_sub(count, SeqCst);
        self.with_seat(|seat| match verdict {
            Verdict::Ack | Verdict::Discard => seat.note_finished(count as u64),
            Verdict::Requeue | Verdict::Unseen => seat.note_requeued(count as u64),
        });
        self.changed.notify_one();
    }

    /// Deliver until the consumer is stopped, or its queue has gone.
    pub(super) async fn run(self: Arc<Self>, deliveries: Arc<Deliveries>) {
        let Session { server, outbox, .. } = &*deliveries.session;
        while !self.is_stopped() && !outbox.is_sealed() {
            if self.free() == 0 {
                self.changed.notified().await;
                continue;
            }
            if outbox.room() == 0 {
                select! {
                    biased;
                    () = self.changed.notified() => {}
                    () = outbox.until(|| outbox.room() > 0) => {}
                }
                continue;
            }

            // No pull may create the queue.
            if !self.source.exists(server, &server.node().mesh.view()) {
                return deliveries.cancel(&self);
            }
            match self.pull(&deliveries.session).await {
                None => {}
                Some(Ok(leased)) if !leased.is_empty() => {
                    let outgoing = deliveries.prepare(leased).await;
                    deliveries.deliver(&self.source, Taker::Consumer(&self), outgoing).await;
                }
                Some(Ok(_) | Err(PullError::Deleted)) => {
                    server.node().mesh.current_view().await;
                    sleep(RETRY).await;
                }
                Some(Err(why)) => return deliveries.session.fail(failure(why)),
            }
        }
    }

    /// Wait for messages. `None` if it has less room than it asks for by now, or has to stop.
    async fn pull(&self, session: &Session) -> Option<Result<Vec<Leased>, PullError>> {
        let (messages, bytes) = (self.free(), session.outbox.room());
        let pull = Pull {
            messages: messages.max(1) as u64,
            bytes: bytes.max(1),
            wait: WAIT,
            lease: self.source.lease(),
            whole_keys: false,
        };
        let mut pulling = pin!(session.server.node().pulls.pull(&self.source.queue, Via::Amqp, pull));
        loop {
            let mut changed = pin!(self.changed.notified());
            // Consumers that wait together get their messages one after the other, so each looks again before it takes any.
            let polled = poll_fn(|cx| {
                if self.is_stopped() || self.free() < messages.max(1) || session.outbox.room() == 0 {
                    return Poll::Ready(Some(None));
                }
                if let Poll::Ready(pulled) = pulling.as_mut().poll(cx) {
                    return Poll::Ready(Some(Some(pulled)));
                }
                changed.as_mut().poll(cx).map(|()| None)
            });
            if let Some(outcome) = polled.await {
                return outcome;
            }
        }
    }
}

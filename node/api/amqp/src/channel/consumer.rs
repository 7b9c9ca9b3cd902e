//! One consumer, with the room that its prefetch leaves.

use std::sync::{
    Arc,
    atomic::{AtomicBool, AtomicU16, AtomicUsize, Ordering::SeqCst},
};

use amq_protocol::types::ShortString;
use bruit_watch::watch::callers::{Caller, Seat};
use parking_lot::Mutex;
use tokio::sync::Notify;

use super::source::{Source, Verdict};
use crate::{
    codec::Result,
    name::printable,
    server::{Counted, Server, queues::in_exclusive_use},
    session::Session,
};

/// Most messages in one pull. Consumers of a node take turns, and other nodes send no more than is asked for.
const BATCH_MAX: usize = 1000;

pub(crate) struct Consumer {
    pub(super) tag: ShortString,
    pub(super) source: Arc<Source>,
    pub(super) no_ack: bool,
    /// Whether it gets the channel's direct replies.
    pub(super) takes_replies: bool,
    /// 0 for the most that it can be.
    pub(super) prefetch: AtomicU16,
    held: AtomicUsize,
    /// Tells the task that there is more room, or that it has to stop.
    pub(super) changed: Notify,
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
    pub(super) fn new(
        session: &Session,
        source: &Arc<Source>,
        tag: &str,
        is_exclusive: bool,
    ) -> Result<Self> {
        let server = &session.server;
        let counted = server.subscriptions.take()?;
        if !server.consumers.add(&source.queue.topic, is_exclusive) {
            return Err(in_exclusive_use(&source.name));
        }
        // A connection's name says more than a tag, which libraries make up.
        let name = if session.caller.name.is_empty() { tag } else { &session.caller.name };
        let caller = Caller { name: printable(name), ..session.caller.clone() };
        let seat = server.node().watch.callers.attend(caller, &source.queue);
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

    pub(super) fn free(&self) -> usize {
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
}

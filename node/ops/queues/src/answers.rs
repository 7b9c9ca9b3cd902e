//! Answers with messages, which share `--max-waiting-output` with the output of all other consumers.

use std::sync::{
    Arc,
    atomic::{AtomicUsize, Ordering::SeqCst},
};

use bruit_broker::Broker;
use bytes::Bytes;
use tokio::sync::{Notify, Semaphore, SemaphorePermit};

/// About how many bytes it takes to make one answer for a reader: what is read from disk, what other nodes send, and the JSON.
const READ_BYTES: usize = 8 << 20;

/// The answers that clients have yet to read.
pub struct Answers {
    broker: Arc<Broker>,
    /// `--max-waiting-output`.
    output_max: usize,
    unread: AtomicUsize,
    read: Notify,
    /// One permit for each answer to a reader that may be in the making, and for each part of another node's answer. With one
    /// set for both, two nodes could wait for each other.
    for_readers: Semaphore,
    for_peers: Semaphore,
}

#[derive(derive_more::AsRef)]
struct Unread {
    answers: Arc<Answers>,
    #[as_ref([u8])]
    bytes: Vec<u8>,
}

impl Answers {
    pub(crate) fn new(broker: &Arc<Broker>, output_max: usize) -> Arc<Self> {
        let reads = (output_max / READ_BYTES).max(2);
        Arc::new(Self {
            broker: Arc::clone(broker),
            output_max,
            unread: AtomicUsize::new(0),
            read: Notify::new(),
            for_readers: Semaphore::new(reads),
            for_peers: Semaphore::new(reads),
        })
    }

    /// Count an answer until its client has read it.
    pub fn count(self: &Arc<Self>, mut bytes: Vec<u8>) -> Bytes {
        bytes.shrink_to_fit();
        self.unread.fetch_add(bytes.len(), SeqCst);
        self.broker.connections().track_output(0, bytes.len());
        Bytes::from_owner(Unread { answers: Arc::clone(self), bytes })
    }

    /// Wait for room to make an answer for a reader. Keep the result until that is [counted](Self::count).
    pub(crate) async fn room_to_read(&self) -> Option<SemaphorePermit<'_>> {
        let permit = self.for_readers.acquire().await.ok();
        self.until_room().await;
        permit
    }

    /// The same for a reader at another node.
    pub(crate) async fn room_to_read_for_peer(&self) -> Option<SemaphorePermit<'_>> {
        self.for_peers.acquire().await.ok()
    }

    /// Bytes that all consumers together may still add.
    pub(crate) fn room(&self) -> usize {
        self.output_max.saturating_sub(self.broker.connections().waiting_output())
    }

    /// Whether pulls have to wait. They always get a quarter, so that slow consumers of other kinds cannot stop them.
    pub(crate) fn is_full(&self) -> bool {
        self.broker.connections().is_output_tight() && self.unread.load(SeqCst) > self.output_max / 4
    }

    pub(crate) async fn until_room(&self) {
        loop {
            // Listen before looking, so that nothing is missed in between.
            let read = self.read.notified();
            if !self.is_full() {
                return;
            }
            read.await;
        }
    }
}

impl Drop for Unread {
    fn drop(&mut self) {
        let Self { answers, bytes } = self;
        answers.broker.connections().track_output(bytes.len(), 0);
        if answers.unread.fetch_sub(bytes.len(), SeqCst) > answers.output_max / 4 {
            answers.read.notify_waiters();
        }
    }
}

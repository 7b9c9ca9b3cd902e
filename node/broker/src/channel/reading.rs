//! Reads messages of a channel back from the journal.

use std::sync::Arc;

use bruit_delivery::queue::Reader;
use bruit_env::Backoff;
use bruit_journal::Run;

use super::{Channel, ChannelCore};

/// Shortest and longest delay before a failed read from the journal is tried again.
const BACKOFF: Backoff = Backoff::millis(100, 5_000);

impl Channel {
    /// Read a run back from the journal in the background, one run at a time.
    pub(super) fn load(self: &Arc<Self>, state: &mut ChannelCore, run: Run, reader: Reader) {
        if std::mem::replace(&mut state.loading, true) {
            return;
        }
        let channel = Arc::clone(self);
        self.shared.env.spawn.spawn(Box::pin(async move { channel.read_back(run, reader).await }));
    }

    async fn read_back(self: Arc<Self>, run: Run, reader: Reader) {
        let mut delay = BACKOFF.first;
        // A failed read does not prove that messages are damaged. The channel waits, and drops none.
        let records = loop {
            match self.shared.store.read(&self.topic, &run).await {
                Ok(records) => break records,
                // The cleaner has moved the messages and updated the index, or their file is gone.
                Err(error) if error.kind() == std::io::ErrorKind::NotFound => break Vec::new(),
                Err(error) => {
                    tracing::error!(
                        "cannot read back topic {}: {error}; trying again in {delay:?}",
                        self.topic
                    );
                    tokio::time::sleep(delay).await;
                    delay = BACKOFF.after(delay);
                }
            }
            if self.state.lock().deleted {
                return;
            }
        };
        let mut state = self.change();
        let mut tail = self.tail.lock();
        if tail.forget_unread(&run, &records) {
            self.shared.request_resync(&self.topic);
        }
        drop(tail);
        state.queue.loaded(&run, reader, records);
        state.loading = false;
        if state.queue.expect_unsorted() {
            self.schedule(&mut state);
        }
        state.waiters.wake_all();
    }
}

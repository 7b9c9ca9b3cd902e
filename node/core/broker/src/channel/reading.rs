//! Reads messages of a channel back from the journal.

use std::{io, sync::Arc};

use bruit_delivery::queue::{Extent, Reader};
use bruit_env::Backoff;
use bruit_journal::{
    Run,
    ranges::RangeSet,
    store::{ReadBack, excerpt},
};

use super::{Channel, ChannelCore};
use crate::regrouping::BULK_WAIT;

/// Shortest and longest delay before a failed read from the journal is tried again.
const BACKOFF: Backoff = Backoff::millis(100, 5_000);

impl Channel {
    /// Read a run back from the journal in the background, one run at a time.
    pub(super) fn load(self: &Arc<Self>, state: &mut ChannelCore, run: Run, reader: Reader) {
        if std::mem::replace(&mut state.loading, true) {
            return;
        }
        let extent = state.queue.extent(&run, reader, &self.tail.lock());
        let channel = Arc::clone(self);
        self.shared.env.spawn.spawn(Box::pin(async move { channel.read_back(run, extent).await }));
    }

    async fn read_back(self: Arc<Self>, run: Run, extent: Extent) {
        let mut delay = BACKOFF.first;
        // A failed read does not prove that messages are damaged. The channel waits, and drops none.
        let records = loop {
            match self.read(run, &extent).await {
                Ok(records) => break records,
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
        state.queue.loaded(&extent, records);
        state.loading = false;
        if state.queue.expect_unsorted() || state.queue.is_amqp() {
            self.schedule(&mut state);
        }
        state.waiters.wake_all();
    }

    /// Read these messages as a delivery would, and go on without all that are damaged.
    pub(crate) async fn pass_damaged(&self, suspects: &RangeSet) -> io::Result<()> {
        let run_from = |sequence| self.tail.lock().run_from(sequence);
        for (mut next, end) in suspects.iter() {
            while next < end
                && let Some(run) = run_from(next).filter(|run| run.span.first < end)
            {
                self.read(run, &Extent::Run).await?;
                next = run.span.end();
            }
        }
        // The cleaner finds damage too.
        if !self.tail.lock().lost.is_empty() {
            self.change().queue.pass_lost(&self.tail.lock());
        }
        Ok(())
    }

    /// Read the first message of `wanted`, and so much more. Without a result, the messages have moved or are damaged, and the index
    /// says so.
    async fn read(&self, wanted: Run, extent: &Extent) -> io::Result<Vec<ReadBack>> {
        let store = &self.shared.store;
        let first = wanted.span.first;
        let runs = match extent {
            Extent::Run => vec![wanted],
            Extent::Bytes(bytes) => self.tail.lock().runs_near(first, *bytes),
            Extent::Parts(run, _) => vec![*run],
            Extent::Runs(runs, _) => runs.clone(),
        };
        let Some(run) = runs.first() else { return Ok(Vec::new()) };

        let (is_part, part) = match extent {
            Extent::Bytes(bytes) if run.span.count > 1 && run.len > *bytes => {
                (true, store.read_part(&self.topic, run, first, *bytes).await)
            }
            Extent::Parts(_, numbers) => (true, store.read_parts(&self.topic, run, numbers).await),
            _ => (false, None),
        };
        if let Some(records) = part {
            return Ok(records);
        }
        if self.shared.regrouping.await_for(run, BULK_WAIT).await {
            return Ok(Vec::new());
        }

        let (read, runs) = match is_part {
            true => (store.read_and_map(&self.topic, run).await, &runs[..1]),
            false => (store.read_runs(&self.topic, &runs).await, &runs[..]),
        };
        let records = match read {
            // The cleaner has moved the messages and updated the index, or their file is gone.
            Err(error) if error.kind() == io::ErrorKind::NotFound => Vec::new(),
            read => read?,
        };
        self.shared.report_unread(&self.topic, runs, &records).await;
        for run in runs {
            if self.tail.lock().forget_unread(run, &records) {
                self.shared.request_resync(&self.topic);
            }
        }
        Ok(match extent {
            Extent::Bytes(bytes) if is_part => excerpt(&records, first, *bytes),
            _ => records,
        })
    }
}

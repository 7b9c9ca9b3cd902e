//! Lets readers report damaged messages. Telling all channels and the [quarantine](crate::quarantine) needs more than a reader has at hand.

use bruit_delivery::tail::unread;
use bruit_journal::{Run, store::ReadBack};
use bruit_wire::TopicKey;
use parking_lot::Mutex;
use tokio::sync::{Notify, oneshot};

/// Each reader waits for its report, so there are no more of these than of readers.
#[derive(Default)]
pub(crate) struct DamageReports {
    waiting: Mutex<Vec<Report>>,
    pub(crate) arrived: Notify,
}

pub(crate) struct Report {
    pub(crate) key: TopicKey,
    pub(crate) run: Run,
    /// The reader goes on when this is dropped.
    _handled: oneshot::Sender<()>,
}

impl DamageReports {
    /// Report the messages of `run` that are missing from `records`, and wait until the index no longer has them.
    pub(crate) async fn report(&self, key: &TopicKey, run: &Run, records: &[ReadBack]) {
        for numbers in unread(run, records) {
            let (sender, handled) = oneshot::channel();
            let run = run.part(numbers.start, numbers.end);
            self.waiting.lock().push(Report { key: key.clone(), run, _handled: sender });
            self.arrived.notify_one();
            drop(handled.await);
        }
    }

    pub(crate) fn take(&self) -> Vec<Report> {
        std::mem::take(&mut self.waiting.lock())
    }
}

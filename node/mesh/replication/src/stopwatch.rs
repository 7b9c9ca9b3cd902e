//! Times a replica's confirmations, one batch at a time.

use std::time::Duration;

use tokio::time::Instant;

/// How long a batch has to be unconfirmed before that says something. A younger one may only just have been sent.
const OVERDUE: Duration = Duration::from_millis(400);

#[derive(Debug, Default)]
pub(super) struct Stopwatch {
    /// The mark that is being timed, and when it was sent.
    running: Option<(u64, Instant)>,
    quickest: Option<Duration>,
}

impl Stopwatch {
    pub(super) fn sent(&mut self, mark: u64) {
        self.running.get_or_insert_with(|| (mark, Instant::now()));
    }

    pub(super) fn confirmed(&mut self, mark: u64) {
        if let Some((_, sent)) = self.running.take_if(|(timed, _)| *timed <= mark) {
            self.quickest = Some(sent.elapsed().min(self.quickest.unwrap_or(Duration::MAX)));
        }
    }

    /// The quickest confirmation since the last call, or else the age of an overdue batch.
    pub(super) fn take(&mut self) -> Option<Duration> {
        let overdue = self.running.map(|(_, sent)| sent.elapsed()).filter(|age| *age >= OVERDUE);
        self.quickest.take().or(overdue)
    }
}

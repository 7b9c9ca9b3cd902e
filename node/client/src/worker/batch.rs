//! The jobs of a broadcast before and after they run. They are many and short, so they share their requests.

use std::{collections::VecDeque, pin::Pin, time::Duration};

use bruit_env::BoxFut;
use futures_util::{StreamExt, stream::FuturesUnordered};
use tokio::time::{Instant, Sleep, sleep};

use super::BATCH_MAX;
use crate::job::Job;

/// The longest time between two rounds of [`Upkeep`].
const UPKEEP_MAX: Duration = Duration::from_secs(1);

/// Requests that are on their way. They go on only while they are polled.
type Requests = FuturesUnordered<BoxFut<'static, ()>>;

/// The jobs that wait for a slot, in their order.
pub(super) struct Line {
    waiting: VecDeque<Job>,
    lease: Duration,
    extensions: Requests,
}

impl Line {
    pub(super) fn new(lease: Duration) -> Self {
        Self { waiting: VecDeque::new(), lease, extensions: Requests::new() }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.waiting.is_empty()
    }

    pub(super) fn add(&mut self, jobs: Vec<Job>) {
        self.waiting.extend(jobs);
    }

    /// Take up to `count` jobs from the front.
    pub(super) fn take(&mut self, count: usize) -> impl Iterator<Item = Job> {
        self.waiting.drain(..count.min(self.waiting.len()))
    }

    /// Begin a request that extends the leases of all that wait.
    pub(super) fn extend_leases(&mut self) {
        let jobs = Vec::from_iter(self.waiting.iter().cloned());
        self.extensions.push(Box::pin(Job::extend_all(jobs, self.lease)));
    }

    /// Wait until such a request has ended. `None` if there is none. Safe to cancel.
    pub(super) async fn next_extended(&mut self) -> Option<()> {
        self.extensions.next().await
    }
}

/// The acks of finished jobs. They hold up no slot and no pull, since they may wait for a publisher's node that has just died.
#[derive(Default)]
pub(super) struct Acks {
    unsent: Vec<Job>,
    sent: Requests,
}

impl Acks {
    pub(super) fn add(&mut self, job: Job) {
        self.unsent.push(job);
    }

    /// Begin the requests for all that were added.
    pub(super) fn send(&mut self) {
        for jobs in self.unsent.chunks(BATCH_MAX) {
            self.sent.push(Box::pin(Job::ack_all(jobs.to_vec())));
        }
        self.unsent.clear();
    }

    /// Wait until such a request has ended. `None` if there is none. Safe to cancel.
    pub(super) async fn next_ended(&mut self) -> Option<()> {
        self.sent.next().await
    }

    /// Send the rest, and wait until all requests have ended.
    pub(super) async fn finish(mut self) {
        self.send();
        self.sent.collect::<()>().await;
    }
}

/// Tells when a batch that lasts has to send its acks and extend its line. Otherwise one slow job would cost the others their leases.
pub(super) struct Upkeep {
    every: Duration,
    timer: Pin<Box<Sleep>>,
}

impl Upkeep {
    pub(super) fn new(lease: Duration) -> Self {
        // Several rounds fit into a lease, so that one may fail.
        let every = UPKEEP_MAX.min(lease / 6);
        Self { every, timer: Box::pin(sleep(every)) }
    }

    pub(super) fn restart(&mut self) {
        self.timer.as_mut().reset(Instant::now() + self.every);
    }

    /// Safe to cancel.
    pub(super) async fn due(&mut self) {
        self.timer.as_mut().await;
    }
}

//! Runs a handler for each message of a channel.
//!
//! A worker pulls over HTTP, because a lease then outlasts its connection and the restart of any node. A
//! [`Subscription`](crate::Subscription) is faster, and loses its messages with its connection.
//!
//! This file has the settings. A run is one of two loops: for a [`shared`] channel, or for a [`broadcast`]. Both get their jobs from a
//! [`puller`], and hand them to a [`runner`]. Only handlers have tasks of their own, so dropping a run ends all of it.

mod ack_groups;
mod batch;
mod broadcast;
mod own_channel;
mod puller;
mod runner;
mod shared;
#[cfg(test)]
mod tests;

use std::{future::pending, sync::Arc, time::Duration};

use futures_util::FutureExt;

use self::{
    broadcast::BroadcastRun,
    own_channel::{OnReset, OwnChannel},
    runner::Runner,
    shared::SharedRun,
};
use crate::{
    api::Api,
    error::{Error, ErrorKind},
    failure::Failure,
    isolation::Isolation,
    job::Job,
};

const LEASE: Duration = Duration::from_secs(30);
/// Most messages that a node gives to one pull, and most receipts that it takes in one request.
const BATCH_MAX: usize = 100;

/// The settings of a worker. [`Client::worker`](crate::Client::worker) makes one.
///
/// ```no_run
/// # async fn example(client: bruit_client::Client) -> Result<(), bruit_client::Error> {
/// client.worker("orders", "billing").concurrency(4).run(async |job| {
///     println!("{}", str::from_utf8(job.body())?);
///     Ok(())
/// }).await
/// # }
/// ```
#[derive(Debug, Clone)]
#[must_use]
pub struct Worker {
    api: Api,
    /// The parameters that name its channel, or its topic if it is for a broadcast, unless a name is invalid.
    queue: Result<String, Error>,
    concurrency: usize,
    lease: Duration,
    timeout: Duration,
    isolation: Arc<Isolation>,
    isolates: bool,
    is_broadcast: bool,
    on_reset: Option<OnReset>,
}

impl Worker {
    pub(crate) const fn new(api: Api, queue: Result<String, Error>, isolation: Arc<Isolation>) -> Self {
        Self {
            api,
            queue,
            concurrency: 1,
            lease: LEASE,
            timeout: Duration::MAX,
            isolation,
            isolates: true,
            is_broadcast: false,
            on_reset: None,
        }
    }

    pub(crate) fn broadcasting(self) -> Self {
        Self { is_broadcast: true, ..self }
    }

    /// For a [broadcast](crate::Client::broadcast): await `reset` once the subscription stands, and again whenever messages may have been
    /// missed. That is the time to clear or fill a cache. No job starts meanwhile. After an error, the next pull calls it again.
    pub fn on_reset<F>(self, reset: impl Fn() -> F + Send + Sync + 'static) -> Self
    where
        F: Future<Output = Result<(), Failure>> + Send + 'static,
    {
        let needless = || Error::new(ErrorKind::Invalid, "on_reset needs a worker of Client::broadcast");
        let queue = if self.is_broadcast { self.queue } else { Err(needless()) };
        Self { queue, on_reset: Some(OnReset(Arc::new(move || Box::pin(reset())))), ..self }
    }

    /// Run up to so many jobs at a time. The default is 1.
    pub fn concurrency(self, jobs: usize) -> Self {
        Self { concurrency: jobs.max(1), ..self }
    }

    /// After how long another worker gets the jobs of this one if it dies. The default is 30 seconds.
    pub fn lease(self, lease: Duration) -> Self {
        Self { lease, ..self }
    }

    /// Cancel a handler that runs for longer, which uses an attempt. By default there is no limit.
    pub fn timeout(self, timeout: Duration) -> Self {
        Self { timeout, ..self }
    }

    /// Whether to keep messages apart whose last attempt [was unanswered](Job::was_unanswered), so that one that kills the process
    /// does not use up the attempts of the others. The default is true.
    pub fn isolate(self, isolates: bool) -> Self {
        Self { isolates, ..self }
    }

    /// Run each job in a task of its own, and wait while there is no node. `Ok` finishes the message. An error or a panic uses an
    /// attempt, and the message comes again after a backoff.
    ///
    /// # Errors
    /// Waiting cannot help, as after the token was revoked. The running jobs have ended by then.
    pub async fn run<F>(self, handler: impl Fn(Job) -> F + Send + Sync + 'static) -> Result<(), Error>
    where
        F: Future<Output = Result<(), Failure>> + Send + 'static,
    {
        self.run_until(pending::<()>(), handler).await
    }

    /// The same until `stop` resolves. Then take no more jobs, and return once the running ones have ended and are answered for.
    ///
    /// # Errors
    /// As [`run`](Self::run).
    pub async fn run_until<F>(
        self,
        stop: impl Future,
        handler: impl Fn(Job) -> F + Send + Sync + 'static,
    ) -> Result<(), Error>
    where
        F: Future<Output = Result<(), Failure>> + Send + 'static,
    {
        let stop = stop.map(drop);
        let queue = match &self.queue {
            Ok(queue) => queue,
            // As in both loops, a stop goes before an error.
            Err(why) => return stop.now_or_never().ok_or_else(|| why.clone()),
        };
        tracing::info!("working on {queue}, up to {} at a time", self.concurrency);

        let runner = Runner::new(&self, handler);
        if self.is_broadcast {
            let channel = OwnChannel::new(&self.api, queue, self.on_reset.clone());
            BroadcastRun::new(&self, &channel, runner).until(stop).await
        } else {
            SharedRun::new(&self, queue, runner).until(stop).await
        }
    }
}

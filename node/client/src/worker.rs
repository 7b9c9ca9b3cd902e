//! Runs a handler for each message of a channel.
//!
//! A worker pulls over HTTP, because a lease then outlasts its connection and the restart of any node. A
//! [`Subscription`](crate::Subscription) is faster, and loses its messages with its connection.
//!
//! **Invariant:** a worker has no more leases than it has places for jobs, and a place is free once its job's answer is confirmed.

use std::{
    future::pending,
    pin::pin,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    time::Duration,
};

use bytes::Bytes;
use futures_util::{FutureExt, StreamExt, future::join_all, stream::FuturesUnordered};
use http::HeaderValue;
use tokio::{
    select,
    sync::oneshot,
    time::{sleep, timeout},
};

use crate::{
    api::{Api, post},
    declared::policies,
    error::{Error, ErrorKind},
    job::{Failure, Job, PAUSE},
};

const LEASE: Duration = Duration::from_secs(30);
/// Most messages that a node gives to one pull.
const BATCH_MAX: usize = 100;
/// How long a pull waits. A worker that stops lets its last one end, since messages may be on their way.
const WAIT: Duration = Duration::from_secs(2);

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
    /// The parameters that name its channel, unless a name is invalid.
    queue: Result<String, Error>,
    concurrency: usize,
    lease: Duration,
    timeout: Duration,
}

impl Worker {
    pub(crate) const fn new(api: Api, queue: Result<String, Error>) -> Self {
        Self { api, queue, concurrency: 1, lease: LEASE, timeout: Duration::MAX }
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
        let handler = Arc::new(handler);
        let mut stop = pin!(stop.map(drop));
        let mut running = FuturesUnordered::new();
        let has_pulled = AtomicBool::new(false);
        // At most one.
        let mut pulls = FuturesUnordered::new();
        let outcome = loop {
            if pulls.is_empty() && running.len() < self.concurrency {
                pulls.push(self.pull(self.concurrency - running.len(), &has_pulled));
            }
            select! {
                biased;
                () = &mut stop => break Ok(()),
                Some(()) = running.next() => {}
                Some(pulled) = pulls.next() => match pulled {
                    Ok(jobs) => running.extend(jobs.into_iter().map(|job| self.work(job, Arc::clone(&handler)))),
                    Err(why) => break Err(why),
                },
            }
        };

        let give_back = async {
            if let Ok(Some(Ok(jobs))) = timeout(2 * WAIT, pulls.next()).await {
                join_all(jobs.iter().map(Job::give_back)).await;
            }
        };
        tokio::join!(biased; give_back, running.collect::<()>());
        outcome
    }

    async fn pull(&self, room: usize, has_pulled: &AtomicBool) -> Result<Vec<Job>, Error> {
        let queue = self.queue.as_ref().map_err(Error::clone)?;
        let count = room.min(BATCH_MAX);
        let target =
            format!("/pull?{queue}&n={count}&wait={}s&lease={}ms", WAIT.as_secs(), self.lease.as_millis());
        let mut request = post(&target, Bytes::new())?;
        if !has_pulled.load(Relaxed) {
            request.headers_mut().insert("bruit-defaults", HeaderValue::from_static("true"));
        }
        let response = match self.api.call(request).await {
            Err(why) if why.is_transient() => {
                tracing::warn!("cannot pull from {queue} yet: {why}");
                sleep(PAUSE).await;
                return Ok(Vec::new());
            }
            response => response?,
        };
        has_pulled.store(true, Relaxed);
        for (key, value) in policies(&response["defaults"]) {
            tracing::info!("the default {key}='{value}' applies to {queue}");
        }

        let parse = |messages: &Vec<_>| {
            messages.iter().map(|it| Job::parse(it, &self.api, queue, self.lease)).collect()
        };
        response["messages"]
            .as_array()
            .and_then(parse)
            .ok_or_else(|| Error::new(ErrorKind::Foreign, "the response has no messages"))
    }

    async fn work<F>(&self, job: Job, handler: Arc<impl Fn(Job) -> F + Send + Sync + 'static>)
    where
        F: Future<Output = Result<(), Failure>> + Send + 'static,
    {
        // In another task, a handler that panics or computes does not keep leases from being extended.
        let (mut sender, result) = oneshot::channel();
        let given = job.clone();
        self.api.nodes.spawn(Box::pin(async move {
            select! {
                biased;
                () = sender.closed() => {}
                result = handler(given) => drop(sender.send(result)),
            }
        }));
        let result = select! {
            biased;
            result = timeout(self.timeout, result) => match result {
                Ok(result) => result.unwrap_or_else(|_| Err("the handler has panicked".into())),
                Err(_) => Err(format!("the handler has timed out after {:?}", self.timeout).into()),
            },
            never = job.keep().then(|()| pending()) => never,
        };

        let settled = match &result {
            Ok(()) => job.ack().await,
            Err(failure) => job.nack(failure).await,
        };
        if let Err(why) = settled {
            tracing::warn!("message {} may come again: {why}", job.id());
        }
    }
}

//! Runs a handler for each message of a channel.
//!
//! A worker pulls over HTTP, because a lease then outlasts its connection and the restart of any node. A
//! [`Subscription`](crate::Subscription) is faster, and loses its messages with its connection.
//!
//! **Invariant:** a worker has no more leases than it has places for jobs, and a place is free once its job's answer is confirmed.
//! A broadcast is the exception, since nobody else wants its messages. It pulls a batch, which waits in line for the places. Its acks
//! go together and hold up nothing, since they may wait for a publisher's node that has just died.

mod own_channel;
#[cfg(test)]
mod tests;

use std::{
    collections::VecDeque,
    convert::Infallible,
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
    time::{Instant, sleep, timeout},
};

use self::own_channel::{OnReset, OwnChannel};
use crate::{
    api::{Api, post},
    declared::policies,
    error::{Error, ErrorKind},
    failure::Failure,
    isolation::{Isolation, Place},
    job::{Job, PAUSE},
};

const LEASE: Duration = Duration::from_secs(30);
/// Most messages that a node gives to one pull.
const BATCH_MAX: usize = 100;
/// How long a pull waits. A worker that stops lets its last one end, since messages may be on their way.
const WAIT: Duration = Duration::from_secs(2);
/// While a batch lasts, so often at least its finished jobs are acknowledged, and the leases of the waiting ones extended.
const UPKEEP: Duration = Duration::from_secs(1);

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

/// A job that may start. A suspect has a place.
type Admitted<'a> = (Job, Option<Place<'a>>);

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
        if let Ok(queue) = &self.queue {
            tracing::info!("working on {queue}, up to {} at a time", self.concurrency);
        }
        let topic = self.queue.as_ref().ok().filter(|_| self.is_broadcast);
        let own_channel = topic.map(|topic| OwnChannel::new(&self.api, topic, self.on_reset.clone()));
        let handler = Arc::new(handler);
        let mut stop = pin!(stop.map(drop));
        let mut running = FuturesUnordered::new();
        let has_pulled = AtomicBool::new(false);
        // At most one.
        let mut pulls = FuturesUnordered::new();
        let (mut line, mut finished) = (VecDeque::<Admitted<'_>>::new(), Vec::new());
        let (mut acks, mut extensions) = (FuturesUnordered::new(), FuturesUnordered::new());
        let upkeep_every = UPKEEP.min(self.lease / 6);
        let mut upkeep = pin!(sleep(upkeep_every));
        let outcome = loop {
            let starting = line.len().min(self.concurrency.saturating_sub(running.len()));
            running.extend(
                line.drain(..starting).map(|job| self.work(job, Arc::clone(&handler), own_channel.as_ref())),
            );
            if line.is_empty() {
                acks.extend(acks_of(&mut finished));
                if pulls.is_empty() && running.len() < self.concurrency {
                    pulls.push(self.pull(
                        self.concurrency - running.len(),
                        &has_pulled,
                        own_channel.as_ref(),
                    ));
                }
            }
            select! {
                biased;
                () = &mut stop => break Ok(()),
                Some(()) = acks.next() => {}
                Some(()) = extensions.next() => {}
                () = &mut upkeep, if !line.is_empty() => {
                    acks.extend(acks_of(&mut finished));
                    extensions.push(Job::extend_all(line.iter().map(|(job, _)| job.clone()).collect(), self.lease));
                    upkeep.as_mut().reset(Instant::now() + upkeep_every);
                }
                Some(job) = running.next() => finished.extend(job),
                Some(pulled) = pulls.next() => match pulled {
                    Ok(jobs) => {
                        line.extend(jobs);
                        upkeep.as_mut().reset(Instant::now() + upkeep_every);
                    }
                    Err(why) => break Err(why),
                },
            }
        };

        let give_back = async {
            // There is a pull only while the line is empty.
            if let Ok(Some(Ok(jobs))) = timeout(2 * WAIT, pulls.next()).await {
                line.extend(jobs);
            }
            self.give_back(&Vec::from_iter(line.into_iter().map(|(job, _)| job)), Duration::ZERO).await;
        };
        acks.extend(acks_of(&mut finished));
        let finish = running.for_each_concurrent(None, |job| Job::ack_all(Vec::from_iter(job)));
        tokio::join!(biased; give_back, acks.collect::<()>(), finish);
        if let Some(own_channel) = &own_channel {
            own_channel.leave(&self.api).await;
        }
        outcome
    }

    async fn pull(
        &self,
        room: usize,
        has_pulled: &AtomicBool,
        own_channel: Option<&OwnChannel>,
    ) -> Result<Vec<Admitted<'_>>, Error> {
        let queue = self.queue.as_ref().map_err(Error::clone)?;
        let queue = own_channel.map_or(queue, |it| &it.queue);
        let count = own_channel.map_or(room, |it| it.batch_size(self.concurrency)).min(BATCH_MAX);
        let target =
            format!("/pull?{queue}&n={count}&wait={}s&lease={}ms", WAIT.as_secs(), self.lease.as_millis());
        let mut request = post(&target, Bytes::new())?;
        if !has_pulled.load(Relaxed) {
            request.headers_mut().insert("bruit-defaults", HeaderValue::from_static("true"));
        }
        if let Some(own_channel) = own_channel {
            request.headers_mut().insert("bruit-bookmark", own_channel.bookmark());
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
        let jobs = response["messages"]
            .as_array()
            .and_then(parse)
            .ok_or_else(|| Error::new(ErrorKind::Foreign, "the response has no messages"))?;
        if let Some(own_channel) = own_channel {
            own_channel.note(&response);
            own_channel.reset_if_needed().await;
        }
        Ok(self.admit(jobs).await)
    }

    /// Give back the suspects that find no room. That comes before any job starts, since a crash would cost them an attempt.
    async fn admit(&self, jobs: Vec<Job>) -> Vec<Admitted<'_>> {
        let (mut admitted, mut surplus) = (Vec::new(), Vec::new());
        for job in jobs {
            // A broadcast that kills the process takes its channel along.
            if self.is_broadcast || !(self.isolates && job.was_unanswered()) {
                admitted.push((job, None));
            } else if let Some(place) = self.isolation.admit(job.attempts(), self.concurrency) {
                admitted.push((job, Some(place)));
            } else {
                surplus.push(job);
            }
        }

        if !surplus.is_empty() {
            let keeping = Vec::from_iter(admitted.iter().map(|(job, _)| job.keep()));
            select! {
                biased;
                () = self.give_back(&surplus, self.isolation.delay()) => {}
                () = join_all(keeping).then(|_| pending()) => {}
            }
        }
        admitted
    }

    async fn give_back(&self, jobs: &[Job], delay: Duration) {
        let _answering = self.isolation.answering();
        let mut given = Job::give_back(jobs, delay).await;
        if given.as_ref().is_err_and(Error::is_bad_request) {
            // The nodes' `--max-req-timeout` is shorter. Without a pause, the next pull would bring them back at once.
            given = Job::give_back(jobs, Duration::ZERO).await;
            sleep(PAUSE).await;
        }
        if let Err(why) = given {
            tracing::warn!("{} messages may use an attempt without having run: {why}", jobs.len());
        }
    }

    /// Run a job, and answer for it. A broadcast's job is returned instead if it only needs an ack.
    async fn work<F>(
        &self,
        (job, place): Admitted<'_>,
        handler: Arc<impl Fn(Job) -> F + Send + Sync + 'static>,
        own_channel: Option<&OwnChannel>,
    ) -> Option<Job>
    where
        F: Future<Output = Result<(), Failure>> + Send + 'static,
    {
        let mut keeping = Box::pin(job.keep().then(|()| pending::<Infallible>()));
        if place.is_some() {
            select! {
                biased;
                () = self.isolation.answers_confirmed() => {}
                never = &mut keeping => match never {},
            }
        }

        // In another task, a handler that panics or computes does not keep leases from being extended.
        let (mut sender, result) = oneshot::channel();
        let (given, began) = (job.clone(), Instant::now());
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
            never = keeping => match never {},
        };
        if let Some(own_channel) = own_channel {
            own_channel.note_job(began.elapsed());
        }

        let _answering = self.isolation.answering();
        let settled = match &result {
            Ok(()) if self.is_broadcast => return Some(job),
            Ok(()) => job.ack().await,
            // Without dead letters, a nack would bring it back.
            Err(failure) if self.is_broadcast && failure.is_rejection() => {
                tracing::warn!("message {} is rejected, and dropped: {}", job.id(), failure.text());
                return Some(job);
            }
            Err(failure) => job.nack(failure).await,
        };
        if let Err(why) = settled {
            tracing::warn!("message {} may come again: {why}", job.id());
        }
        None
    }
}

/// Take all `finished` jobs, and make the requests that acknowledge them.
fn acks_of(finished: &mut Vec<Job>) -> Vec<impl Future<Output = ()> + use<>> {
    std::mem::take(finished).chunks(BATCH_MAX).map(|jobs| Job::ack_all(jobs.to_vec())).collect()
}

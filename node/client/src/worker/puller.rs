//! Takes jobs from a channel, and gives back those that are not going to run.

use std::{
    sync::atomic::{AtomicBool, Ordering::Relaxed},
    time::Duration,
};

use bytes::Bytes;
use futures_util::{Stream, StreamExt};
use http::{HeaderValue, Request};
use serde_json::Value;
use tokio::time::{sleep, timeout};

use super::{BATCH_MAX, Worker};
use crate::{
    api::post,
    declared::policies,
    error::{Error, ErrorKind, Result},
    job::{Job, PAUSE},
};

/// How long a pull waits for messages.
const WAIT: Duration = Duration::from_secs(2);

pub(super) struct Puller<'a> {
    worker: &'a Worker,
    /// The parameters that name the channel.
    queue: &'a str,
    /// Until then, each pull asks for the channel's defaults, so that the log has them once.
    has_pulled: AtomicBool,
}

pub(super) struct Pulled {
    pub(super) jobs: Vec<Job>,
    pub(super) response: Value,
}

impl<'a> Puller<'a> {
    pub(super) const fn new(worker: &'a Worker, queue: &'a str) -> Self {
        Self { worker, queue, has_pulled: AtomicBool::new(false) }
    }

    /// Ask for up to `count` jobs. While no node serves the pull, this pauses and returns `None`, so an error is final.
    pub(super) async fn pull(&self, count: usize, bookmark: Option<HeaderValue>) -> Result<Option<Pulled>> {
        let (Worker { api, lease, .. }, queue) = (self.worker, self.queue);
        let response = match api.call(self.request(count, bookmark)?).await {
            Err(why) if why.is_transient() => {
                tracing::warn!("cannot pull from {queue} yet: {why}");
                sleep(PAUSE).await;
                return Ok(None);
            }
            response => response?,
        };

        self.has_pulled.store(true, Relaxed);
        for (key, value) in policies(&response["defaults"]) {
            tracing::info!("the default {key}='{value}' applies to {queue}");
        }

        let jobs = response["messages"]
            .as_array()
            .and_then(|messages| messages.iter().map(|it| Job::parse(it, api, queue, *lease)).collect())
            .ok_or_else(|| Error::new(ErrorKind::Foreign, "the response has no messages"))?;
        Ok(Some(Pulled { jobs, response }))
    }

    fn request(&self, count: usize, bookmark: Option<HeaderValue>) -> Result<Request<Bytes>> {
        let (count, wait, lease) = (count.min(BATCH_MAX), WAIT.as_secs(), self.worker.lease.as_millis());
        let target = format!("/pull?{}&n={count}&wait={wait}s&lease={lease}ms", self.queue);

        let mut request = post(&target, Bytes::new())?;
        if !self.has_pulled.load(Relaxed) {
            request.headers_mut().insert("bruit-defaults", HeaderValue::from_static("true"));
        }
        if let Some(bookmark) = bookmark {
            request.headers_mut().insert("bruit-bookmark", bookmark);
        }
        Ok(request)
    }

    /// Return jobs that no handler has seen, which uses no attempt. They come again after the `delay`.
    pub(super) async fn give_back(&self, jobs: &[Job], delay: Duration) {
        let _answering = self.worker.isolation.answering();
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
}

/// What the open pull brings, if there is one. A worker that stops lets it end: messages may be on their way, and hanging up would
/// cost them an attempt.
pub(super) async fn last_pulled<T>(open_pull: &mut (impl Stream<Item = Result<Vec<T>>> + Unpin)) -> Vec<T> {
    match timeout(2 * WAIT, open_pull.next()).await {
        Ok(Some(Ok(jobs))) => jobs,
        _ => Vec::new(),
    }
}

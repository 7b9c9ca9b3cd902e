//! The task that posts one channel's messages.

use std::{future::pending, sync::Arc, time::Duration};

use bruit_access::{
    http_client::{Bounds, RequestError},
    message_headers,
};
use bruit_broker::{Backoff, millis};
use bruit_config::PushTarget;
use bruit_env::{BoxFut, exit::Exiting};
use bruit_pull::{Leased, Outcome, Pull, PullError, Queue, Receipt, Via};
use bruit_wire::nsq::MessageView;
use bytes::Bytes;
use futures_util::{FutureExt, StreamExt, stream::FuturesUnordered};
use http::{Request, Response};
use parking_lot::Mutex;
use tokio::{
    select,
    time::{Instant, sleep_until, timeout},
};

use crate::{
    Shared,
    pause::Pause,
    verdict::{Fate, Verdict},
};

/// The delays between retries, unless a policy names others.
const BACKOFF: Backoff = Backoff { first: 1_000, longest: 600_000 };
/// A lease is this much longer than its request may take, in ms, so that the answer still counts.
const LEASE_MARGIN: u32 = 5_000;
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);
/// How much of an answer is read, in bytes.
const ANSWER_MAX: usize = 64 * 1024;
/// Roughly the most bytes in one pull.
const PULL_BYTES: usize = 2 << 20;
/// How long one pull waits. Another follows it, and reads the policies again.
const PULL_WAIT: Duration = Duration::from_secs(1);
/// The delay after a pull was refused.
const RETRY: Duration = Duration::from_secs(1);
/// How long open requests may take when the node stops.
const GRACE_PERIOD: Duration = Duration::from_secs(5);

/// Messages, and how long the request for each may take.
type Batch = (Vec<Leased>, Duration);

pub(crate) struct Pusher {
    shared: Arc<Shared>,
    queue: Queue,
    pub(crate) target: PushTarget,
    pub(crate) pause: Mutex<Option<Pause>>,
}

impl Pusher {
    pub(crate) fn new(shared: &Arc<Shared>, queue: Queue, target: PushTarget) -> Arc<Self> {
        Arc::new(Self { shared: Arc::clone(shared), queue, target, pause: Mutex::default() })
    }

    /// Keep as many requests open as the application can take, until told to `stop`.
    pub(crate) async fn run(&self, stop: &Exiting) {
        let mut open = FuturesUnordered::new();
        // A waiting pull is kept when further slots become free: a new one would make other nodes grant credit anew.
        let mut pulling: Option<BoxFut<'_, Batch>> = None;
        loop {
            let resumes = self.pause.lock().as_ref().map(|pause| pause.until);
            let slots = if resumes.is_some() { 1 } else { self.target.concurrency };
            if pulling.is_none() && open.len() < slots {
                pulling = Some(Box::pin(self.pull(slots - open.len(), resumes)));
            }
            let pulled = async {
                match &mut pulling {
                    Some(pull) => pull.await,
                    None => pending().await,
                }
            };
            select! {
                biased;
                () = stop.told() => break,
                Some(first) = open.next() => {
                    let others = std::iter::from_fn(|| open.next().now_or_never().flatten());
                    self.settle(std::iter::once(first).chain(others));
                    if self.pause.lock().is_some() {
                        pulling = None;
                    }
                }
                (batch, limit) = pulled => {
                    pulling = None;
                    open.extend(batch.into_iter().map(|leased| self.post(leased, limit)));
                }
            }
        }

        drop(pulling);
        let last_answers = async {
            while let Some(answered) = open.next().await {
                self.settle([answered].into_iter());
            }
        };
        let _ = timeout(GRACE_PERIOD, last_answers).await;
    }

    /// Take up to `count` messages, after the pause that ends at `resumes`.
    async fn pull(&self, count: usize, resumes: Option<Instant>) -> Batch {
        if let Some(resumes) = resumes {
            sleep_until(resumes).await;
        }
        let pulls = &self.shared.pulls;
        // A pull creates its topic, and a pattern must not bring back one that was deleted a moment ago.
        let topic = self.queue.topic.as_str();
        let is_missing = self.target.topic.contains('*') && self.shared.broker.topic(topic).is_none();
        if is_missing && !self.shared.mesh.current_view().await.knows(topic) {
            sleep_until(Instant::now() + RETRY).await;
            return Batch::default();
        }
        let limit = pulls.lease(&self.queue);
        let pull = Pull {
            messages: count as u64,
            bytes: PULL_BYTES,
            wait: PULL_WAIT,
            lease: limit + LEASE_MARGIN,
            whole_keys: false,
        };
        let leased = match pulls.pull(&self.queue, Via::Push, pull).await {
            Ok(leased) => leased,
            Err(why) => self.refused(&why).await,
        };
        (leased, Duration::from_millis(limit.into()))
    }

    async fn refused(&self, why: &PullError) -> Vec<Leased> {
        if self.shared.refusals.due().is_some() {
            tracing::warn!("cannot push {}: {why}", self.queue);
        }
        sleep_until(Instant::now() + RETRY).await;
        Vec::new()
    }

    async fn post(&self, leased: Leased, limit: Duration) -> (Receipt, Verdict) {
        let answer = timeout(limit, self.ask(&leased, limit)).await;
        let answer = answer.unwrap_or(Err(RequestError::AnswerTimeout(limit)));
        (leased.receipt, Verdict::of(answer, self.shared.env.wall.now()))
    }

    async fn ask(
        &self,
        Leased { frame, receipt }: &Leased,
        limit: Duration,
    ) -> Result<Response<Bytes>, RequestError> {
        let unsendable = |why: String| RequestError::Lost(format!("the message cannot be sent: {why}"));
        let message = MessageView::parse_frame(frame).ok_or_else(|| unsendable("it is malformed".into()))?;
        let request = Request::post(self.target.url.target())
            .header("bruit-id", &message.id[..])
            .header("bruit-topic", self.queue.topic.as_str())
            .header("bruit-channel", self.queue.channel.as_str())
            .header("bruit-attempts", receipt.attempts)
            .header("bruit-timestamp", message.timestamp)
            .body(frame.slice_ref(message.body));
        let mut request = request.map_err(|error| unsendable(error.to_string()))?;
        message_headers::to_http(message.headers, request.headers_mut());
        // A connection that takes longer than the request may would count as an attempt.
        let bounds = Bounds { connect: CONNECT_TIMEOUT.min(limit / 2), answer: limit, body_max: ANSWER_MAX };
        self.shared.http.ask(self.target.url.server(), request, bounds).await
    }

    /// Act on answers. The messages that have succeeded are finished together.
    fn settle(&self, answers: impl Iterator<Item = (Receipt, Verdict)>) {
        let (pulls, mut finished) = (&self.shared.pulls, Vec::new());
        for (receipt, verdict) in answers {
            self.follow(&verdict);
            let outcome = match verdict.fate {
                Fate::Finish => {
                    finished.push(receipt);
                    continue;
                }
                Fate::Retry => Outcome::Requeue { delay: self.delay(&receipt, &verdict) },
                Fate::Reject => Outcome::Reject { or_delay: self.delay(&receipt, &verdict) },
                Fate::Unseen => Outcome::Unseen,
            };
            // A message whose lease is over comes again anyway.
            let is_settled = pulls.settle(&self.queue, Via::Push, &[receipt], outcome).is_empty();
            if is_settled && verdict.fate != Fate::Unseen {
                pulls.errors.record(&self.queue, &receipt, verdict.fate == Fate::Reject, &verdict.error);
            }
        }
        if !finished.is_empty() {
            pulls.settle(&self.queue, Via::Push, &finished, Outcome::Finish);
        }
    }

    /// Begin, prolong or end the pause.
    fn follow(&self, verdict: &Verdict) {
        let mut pause = self.pause.lock();
        let was_paused = pause.is_some();
        *pause = Pause::after(pause.take(), verdict, Instant::now());
        if !was_paused && pause.is_some() && self.shared.pauses.due().is_some() {
            let why = verdict.summary();
            tracing::warn!("{} waits for the application at {}: {why}", self.queue, self.target.url);
        }
    }

    /// How long a failed message waits, in ms.
    fn delay(&self, receipt: &Receipt, verdict: &Verdict) -> u64 {
        let backoff = || {
            let policy =
                self.shared.broker.policies().backoff(self.queue.topic.as_str(), self.queue.channel.as_str());
            policy.unwrap_or(BACKOFF).delay(receipt.owners_id().sequence(), receipt.attempts)
        };
        verdict.retry_after.map_or_else(backoff, |asked| millis(asked.min(self.shared.longest_delay)).max(1))
    }
}

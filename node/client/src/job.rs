//! A message that a worker has pulled, and its lease.

use std::{
    sync::{Arc, OnceLock},
    time::{Duration, SystemTime, UNIX_EPOCH},
};

use base64::prelude::{BASE64_STANDARD, Engine as _};
use bruit_env::Rising;
use bytes::Bytes;
use serde_json::Value;
use tokio::time::{Instant, sleep, timeout_at};

use crate::{
    api::Api,
    error::{Error, ErrorKind},
    failure::Failure,
    message::KEY,
};

/// The pause before a request is sent again.
pub(crate) const PAUSE: Duration = Duration::from_millis(500);

/// A message for a [`Worker`](crate::Worker)'s handler. Its lease is extended while the handler runs. Clones are cheap.
#[derive(Clone, derive_more::Debug)]
#[debug("Job {{ id: {:?}, attempts: {}, .. }}", self.id(), self.attempts())]
pub struct Job(Arc<Leased>);

struct Leased {
    id: String,
    body: Bytes,
    headers: Vec<(String, Vec<u8>)>,
    attempts: u16,
    was_unanswered: bool,
    timestamp: SystemTime,
    api: Api,
    /// The parameters that name its channel.
    queue: String,
    receipt: String,
    lease: Duration,
    /// 1 once the lease has ended.
    losses: Rising,
    /// Set once a node has responded to its ack or nack: whether that has counted.
    settled: OnceLock<bool>,
}

impl Job {
    /// Read a message of the response to a pull from the channel that `queue` names.
    pub(crate) fn parse(message: &Value, api: &Api, queue: &str, lease: Duration) -> Option<Self> {
        let text = |value: &Value| Some(value.as_str()?.as_bytes().to_vec());
        let base64 = |value: &Value| BASE64_STANDARD.decode(value.as_str()?).ok();
        let headers = |field: &str, read: fn(&Value) -> Option<Vec<u8>>| {
            message[field]
                .as_object()
                .into_iter()
                .flatten()
                .filter_map(move |(name, value)| Some((name.clone(), read(value)?)))
        };
        Some(Self(Arc::new(Leased {
            id: message["id"].as_str()?.to_owned(),
            body: text(&message["body"]).or_else(|| base64(&message["body_base64"]))?.into(),
            headers: headers("headers", text).chain(headers("headers_base64", base64)).collect(),
            attempts: message["attempts"].as_u64()?.try_into().ok()?,
            was_unanswered: message["unanswered"] == true,
            timestamp: UNIX_EPOCH + Duration::from_nanos(message["timestamp"].as_u64().unwrap_or(0)),
            api: api.clone(),
            queue: queue.to_owned(),
            receipt: message["receipt"].as_str()?.to_owned(),
            lease,
            losses: Rising::default(),
            settled: OnceLock::new(),
        })))
    }

    /// 16 hexadecimal digits.
    #[must_use]
    pub fn id(&self) -> &str {
        &self.0.id
    }

    /// What to recognise a repeat by: the [key](crate::Message::key) of its publish, or else its id.
    #[must_use]
    pub fn key(&self) -> &str {
        self.header(KEY).and_then(|key| str::from_utf8(key).ok()).unwrap_or(self.id())
    }

    #[must_use]
    pub fn body(&self) -> &Bytes {
        &self.0.body
    }

    /// How often it has been delivered, this time included.
    #[must_use]
    pub fn attempts(&self) -> u16 {
        self.0.attempts
    }

    /// Whether its last attempt has ended without an answer, as when its worker died.
    #[must_use]
    pub fn was_unanswered(&self) -> bool {
        self.0.was_unanswered
    }

    /// When it was published.
    #[must_use]
    pub fn timestamp(&self) -> SystemTime {
        self.0.timestamp
    }

    /// The value of the header with this name, in any case.
    #[must_use]
    pub fn header(&self, name: &str) -> Option<&[u8]> {
        self.headers().find(|(own, _)| own.eq_ignore_ascii_case(name)).map(|(_, value)| value)
    }

    pub fn headers(&self) -> impl Iterator<Item = (&str, &[u8])> {
        self.0.headers.iter().map(|(name, value)| (name.as_str(), value.as_slice()))
    }

    /// Whether its lease has ended, so that another worker may get the message.
    #[must_use]
    pub fn is_lost(&self) -> bool {
        self.0.losses.now() > 0
    }

    /// Wait until it [is lost](Self::is_lost).
    pub async fn lost(&self) {
        self.0.losses.reaches(1).await;
    }

    /// Finish the message, and wait until the node that serves it has confirmed that. The worker does this when the handler returns
    /// `Ok`, so call it only to know the outcome.
    ///
    /// # Errors
    /// The lease had ended, or no node has responded for as long as a lease lasts. The message may come again.
    pub async fn ack(&self) -> Result<(), Error> {
        self.settle("/ack?").await
    }

    pub(crate) async fn nack(&self, failure: &Failure) -> Result<(), Error> {
        let settled = self.settle(&format!("/nack?{}&", failure.query())).await;
        // Otherwise its lease would run out, as if this worker had died.
        if let Err(refusal) = &settled
            && refusal.is_bad_request()
            && let Some(plain) = failure.without_delay(refusal)
        {
            tracing::error!(
                "message {} counts as failed, because its delay was refused: {refusal}",
                self.id()
            );
            return self.settle(&format!("/nack?{}&", plain.query())).await;
        }
        settled
    }

    /// Give back jobs of one pull that no handler has seen, in one request.
    pub(crate) async fn give_back(jobs: &[Self], delay: Duration) -> Result<(), Error> {
        Self::send_all(jobs, &format!("/nack?unseen=true&delay={}ms&", delay.as_millis())).await.map(drop)
    }

    /// Finish jobs of one channel in one request, but for those whose handlers have done so.
    pub(crate) async fn ack_all(mut jobs: Vec<Self>) {
        jobs.retain(|job| job.0.settled.get().is_none());
        match Self::send_all(&jobs, "/ack?").await {
            Ok(response) => {
                for job in &jobs {
                    job.0.settled.get_or_init(|| !job.has_expired_in(&response));
                }
            }
            Err(why) => tracing::warn!("{} messages may come again: {why}", jobs.len()),
        }
    }

    /// Extend the leases of jobs that have yet to start, in one request. If that fails, the next one may still be in time.
    pub(crate) async fn extend_all(jobs: Vec<Self>, lease: Duration) {
        if let Ok(response) = Self::send_all(&jobs, &format!("/extend?lease={}ms&", lease.as_millis())).await
        {
            let expired = jobs.iter().filter(|job| job.has_expired_in(&response));
            expired.filter(|job| job.0.settled.get().is_none()).for_each(|job| job.0.losses.raise(1));
        }
    }

    fn has_expired_in(&self, response: &Value) -> bool {
        response["expired"].as_array().is_some_and(|expired| expired.iter().any(|it| *it == self.0.receipt))
    }

    async fn send_all(jobs: &[Self], request: &str) -> Result<Value, Error> {
        let Some(first) = jobs.first() else { return Ok(Value::Null) };
        let receipts = Vec::from_iter(jobs.iter().map(|job| job.0.receipt.as_str())).join(",");
        first.post(request, &receipts, Instant::now() + first.0.lease).await
    }

    async fn settle(&self, request: &str) -> Result<(), Error> {
        if self.0.settled.get().is_none() {
            let has_counted = self.send(request, Instant::now() + self.0.lease).await?;
            self.0.settled.get_or_init(|| has_counted);
        }
        self.settlement().unwrap_or(Ok(()))
    }

    /// Whether its ack or nack has counted, once a node has responded.
    pub(crate) fn settlement(&self) -> Option<Result<(), Error>> {
        let lost = || Error::new(ErrorKind::Lost, format!("the lease of message {} has ended", self.id()));
        self.0.settled.get().map(|has_counted| has_counted.then_some(()).ok_or_else(lost))
    }

    /// Extend the lease until it is lost or the message is settled.
    pub(crate) async fn keep(&self) {
        let lease = self.0.lease;
        let request = format!("/extend?lease={}ms&", lease.as_millis());
        let mut extended = Instant::now();
        loop {
            sleep(lease / 3).await;
            let (asked, end) = (Instant::now(), extended + lease);
            let outcome = timeout_at(end.max(asked + lease / 3), self.send(&request, end)).await;
            match outcome {
                _ if self.0.settled.get().is_some() => return,
                Ok(Ok(true)) => extended = asked,
                Ok(Ok(false)) => return self.0.losses.raise(1),
                // A node that restarts gives its leases a moment more, so it is worth asking on.
                _ if Instant::now() >= end => self.0.losses.raise(1),
                _ => {}
            }
        }
    }

    /// Send its own receipt, and return whether that has counted.
    async fn send(&self, request: &str, deadline: Instant) -> Result<bool, Error> {
        Ok(self.post(request, &self.0.receipt, deadline).await?["done"].as_u64() > Some(0))
    }

    /// Send receipts with a request, and again until a node responds or the `deadline` has passed.
    async fn post(&self, request: &str, receipts: &str, deadline: Instant) -> Result<Value, Error> {
        loop {
            match self.0.api.post(&format!("{request}{}&receipt={receipts}", self.0.queue)).await {
                Err(why) if why.is_transient() && Instant::now() < deadline => sleep(PAUSE).await,
                response => return response,
            }
        }
    }
}

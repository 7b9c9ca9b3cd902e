//! What the topics of one entry share: the application's connections, its budget, its health and its figures.

use std::{collections::BTreeMap, future::pending, sync::Arc, time::Duration};

use bruit_config::PushTarget;
use bruit_env::LogThrottle;
use bruit_fetch::{Bounds, HttpClient, Url};
use bytes::Bytes;
use http::{Request, StatusCode};
use parking_lot::Mutex;
use tokio::time::{Instant, sleep};

use crate::{
    budget::Budget,
    connections::Connections,
    verdict::{self, Status},
};

pub(crate) const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);
/// How much of an answer is read, in bytes.
pub(crate) const ANSWER_MAX: usize = 64 * 1024;
/// The pause between two health checks, and how long one may take.
const CHECK_EVERY: Duration = Duration::from_secs(1);
const CHECK_TIMEOUT: Duration = Duration::from_secs(5);

pub(crate) struct Application {
    pub(crate) target: PushTarget,
    pub(crate) budget: Arc<Budget>,
    pub(crate) connections: Connections,
    pub(crate) health: Mutex<Health>,
    pub(crate) requests: Mutex<BTreeMap<Status, u64>>,
    pub(crate) failure_log: LogThrottle,
    pub(crate) pause_log: LogThrottle,
}

/// What `health=` has said last.
#[derive(Debug, Clone)]
pub(crate) enum Health {
    /// The entry names no such URL.
    Unchecked,
    /// The first check is under way.
    Unknown,
    Passes {
        /// When the check began.
        at: Instant,
    },
    Fails {
        since: Instant,
        error: String,
    },
}

impl Application {
    pub(crate) fn new(target: &PushTarget, client: &Arc<HttpClient>, budget: Arc<Budget>) -> Arc<Self> {
        Arc::new(Self {
            target: target.clone(),
            budget,
            connections: Connections::new(client, target.url.server()),
            health: Mutex::new(if target.health.is_some() { Health::Unknown } else { Health::Unchecked }),
            requests: Mutex::default(),
            failure_log: LogThrottle::default(),
            pause_log: LogThrottle::default(),
        })
    }

    /// Check the application's health for good. Call `tell` whenever it begins or ceases to take messages.
    pub(crate) async fn check_health(&self, client: &HttpClient, tell: impl Fn()) {
        let Some(url) = &self.target.health else { return pending().await };
        let mut has_succeeded = false;
        loop {
            let began = Instant::now();
            let outcome = check(client, url).await.and_then(|status| {
                // A path that always redirects passes, as for Kubernetes' probes. One that can respond with 2xx means "not now".
                has_succeeded |= status.is_success();
                let passes = status.is_success() || (status.is_redirection() && !has_succeeded);
                if passes { Ok(()) } else { Err(verdict::named(status)) }
            });
            let outcome = outcome.map_err(|why| format!("its health check fails: {why}"));
            if self.note_health(outcome, began) {
                tell();
            }
            sleep(CHECK_EVERY).await;
        }
    }

    /// Return whether that changes anything for the pushers.
    fn note_health(&self, outcome: Result<(), String>, began: Instant) -> bool {
        let mut health = self.health.lock();
        let admitted = health.admits();
        *health = match (outcome, &*health) {
            (Ok(()), _) => Health::Passes { at: began },
            (Err(error), Health::Fails { since, .. }) => Health::Fails { since: *since, error },
            (Err(error), _) => {
                if self.pause_log.due().is_some() {
                    let PushTarget { topic, channel, url, .. } = &self.target;
                    tracing::warn!("{topic}/{channel} waits for the application at {url}: {error}");
                }
                Health::Fails { since: began, error }
            }
        };
        health.admits() != admitted
    }
}

impl Health {
    pub(crate) const fn admits(&self) -> bool {
        matches!(self, Self::Unchecked | Self::Passes { .. })
    }

    pub(crate) const fn passed_at(&self) -> Option<Instant> {
        if let Self::Passes { at } = self { Some(*at) } else { None }
    }
}

/// Ask over a new connection: a server that has closed its port still answers on old ones.
async fn check(client: &HttpClient, url: &Url) -> Result<StatusCode, String> {
    let bounds = Bounds { connect: CONNECT_TIMEOUT, answer: CHECK_TIMEOUT, body_max: ANSWER_MAX };
    let request = Request::get(url.target()).body(Bytes::new()).map_err(|error| error.to_string())?;
    let asking =
        async { client.connect(url.server(), bounds).await?.ask(url.server(), request, bounds).await };
    Ok(asking.await.map_err(|error| error.to_string())?.0.status())
}

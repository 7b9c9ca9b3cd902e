//! Connections beyond a listener's limit. A node that is merely busy must not fail its probes, or it would be restarted. So a few
//! more are taken, each for one request: a probe is answered, and any other is told to come back.

use std::{sync::Arc, time::Duration};

use axum::{extract::Request, response::Response};
use bruit_env::{BoxFut, LogThrottle};
use http::{HeaderValue, StatusCode, header::CONNECTION};
use tokio::{
    sync::{OwnedSemaphorePermit, Semaphore},
    time::timeout,
};

use crate::reply::{self, ApiError};

/// Most such connections of a listener.
const VISITS_MAX: usize = 16;
/// How long one may last.
const VISIT_MAX: Duration = Duration::from_secs(1);
/// How long a further one waits for its turn before it is closed. A turn is short unless its client is silent.
const PATIENCE: Duration = Duration::from_millis(20);
const PROBES: [&str; 4] = ["/ping", "/health/live", "/health/ready", "/health/startup"];

pub(crate) struct Overflow {
    visits: Arc<Semaphore>,
    log: LogThrottle,
}

/// One connection's turn.
pub(crate) struct Visit {
    _turn: OwnedSemaphorePermit,
}

impl Overflow {
    pub(crate) fn new() -> Self {
        Self { visits: Arc::new(Semaphore::new(VISITS_MAX)), log: LogThrottle::default() }
    }

    /// `None` if the connection is to be closed.
    pub(crate) async fn admit(&self) -> Option<Visit> {
        if let Some(count) = self.log.due() {
            tracing::warn!(count, "too many HTTP connections: further ones are only for probes");
        }
        let turn = timeout(PATIENCE, Arc::clone(&self.visits).acquire_owned()).await;
        Some(Visit { _turn: turn.ok()?.ok()? })
    }
}

impl Visit {
    pub(crate) async fn limit(self, serving: impl Future<Output = ()>) {
        let _ = timeout(VISIT_MAX, serving).await;
    }
}

/// Answer the one request of such a connection. Only a probe reaches the listener's `service`.
pub(crate) fn answer(
    request: Request,
    service: impl FnOnce(Request) -> BoxFut<'static, Response>,
) -> BoxFut<'static, Response> {
    let probe = PROBES.contains(&request.uri().path()).then(|| service(request));
    Box::pin(async move {
        let Some(probe) = probe else {
            let why = "there are too many HTTP connections: try again, or raise --max-http-connections";
            return reply::turned_away(ApiError::new(StatusCode::SERVICE_UNAVAILABLE, why));
        };
        let mut answer = probe.await;
        answer.headers_mut().insert(CONNECTION, HeaderValue::from_static("close"));
        answer
    })
}

//! Connections beyond a listener's limit. A node that is merely busy must not fail its probes, or it would be restarted. So a few
//! more are taken, each for one request: a probe is answered, and any other is told to come back.

use std::{sync::Arc, time::Duration};

use bruit_env::LogThrottle;
use http::{HeaderValue, StatusCode, header::CONNECTION};
use tokio::{
    sync::{OwnedSemaphorePermit, Semaphore},
    time::timeout,
};

use crate::{
    reply::{self, ApiError},
    serve::Service,
};

/// Most such connections of a listener.
const VISITS_MAX: usize = 16;
/// How long one may last.
const VISIT_MAX: Duration = Duration::from_secs(1);
/// How long a further one waits for its turn before it is closed. A turn is short unless its client is silent.
const PATIENCE: Duration = Duration::from_millis(20);
const PROBES: [&str; 4] = ["/ping", "/health/live", "/health/ready", "/health/startup"];

pub(crate) struct Overflow {
    service: Service,
    limit: u32,
    visits: Arc<Semaphore>,
    log: LogThrottle,
}

/// One connection's turn.
pub(crate) struct Visit {
    _turn: OwnedSemaphorePermit,
}

impl Overflow {
    /// For a listener whose `service` takes `limit` connections.
    pub(crate) fn new(service: &Service, limit: u32) -> Self {
        let service = Arc::clone(service);
        let for_probes: Service = Arc::new(move |request| {
            let probe = PROBES.contains(&request.uri().path()).then(|| service(request));
            Box::pin(async move {
                let Some(probe) = probe else {
                    let why = format!(
                        "the node has {limit} HTTP connections already: try again, or raise --max-http-connections"
                    );
                    return reply::turned_away(ApiError::sentence(StatusCode::SERVICE_UNAVAILABLE, why));
                };
                let mut answer = probe.await;
                answer.headers_mut().insert(CONNECTION, HeaderValue::from_static("close"));
                answer
            })
        });
        Self {
            service: for_probes,
            limit,
            visits: Arc::new(Semaphore::new(VISITS_MAX)),
            log: LogThrottle::default(),
        }
    }

    /// `None` if the connection is to be closed.
    pub(crate) async fn admit(&self) -> Option<Visit> {
        if let Some(count) = self.log.due() {
            tracing::warn!(
                count,
                limit = self.limit,
                "too many HTTP connections: further ones are only for probes"
            );
        }
        let turn = timeout(PATIENCE, Arc::clone(&self.visits).acquire_owned()).await;
        Some(Visit { _turn: turn.ok()?.ok()? })
    }

    pub(crate) fn service(&self) -> Service {
        Arc::clone(&self.service)
    }
}

impl Visit {
    pub(crate) async fn limit(self, serving: impl Future<Output = ()>) {
        let _ = timeout(VISIT_MAX, serving).await;
    }
}

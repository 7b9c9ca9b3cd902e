//! Connections beyond a listener's limit. A node that is merely busy must not fail its probes, or it would be restarted. So a few
//! more are taken, each for one request: a probe is answered, and any other is told to come back.
//!
//! Where tokens share the [places](bruit_access::places), a request with a token may also get the place of a larger holder.

use std::{sync::Arc, time::Duration};

use axum::{extract::Request, response::Response};
use bruit_access::places::{Holder, Place};
use bruit_env::{BoxFut, LogThrottle};
use bruit_wire::auth::Grant;
use http::{
    HeaderValue, StatusCode,
    header::{AUTHORIZATION, CONNECTION, COOKIE, RETRY_AFTER},
    request::Parts,
};
use tokio::{
    sync::{OwnedSemaphorePermit, Semaphore},
    time::timeout,
};

use crate::{
    gate::is_probe,
    reply::{self, ApiError, TOO_MANY_CONNECTIONS},
};

/// Most such connections of a listener.
const VISITS_MAX: usize = 16;
/// How long one may last.
const VISIT_MAX: Duration = Duration::from_secs(1);
/// How long a further one waits for its turn before it is closed. A turn is short unless its client is silent.
const PATIENCE: Duration = Duration::from_millis(20);
/// The same if it may have a right to a place.
const SHARED_PATIENCE: Duration = Duration::from_millis(250);

/// Whether a path is answered beyond the limit. A client whose only seed is full has to learn where else to go.
fn is_urgent(path: &str) -> bool {
    is_probe(path) || path == "/mesh/entrances"
}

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
    pub(crate) async fn admit(&self, is_shared: bool) -> Option<Visit> {
        if let Some(count) = self.log.due() {
            tracing::warn!(count, "too many HTTP connections: further ones are only for probes");
        }
        let patience = if is_shared { SHARED_PATIENCE } else { PATIENCE };
        let turn = timeout(patience, Arc::clone(&self.visits).acquire_owned()).await;
        Some(Visit { _turn: turn.ok()?.ok()? })
    }
}

impl Visit {
    /// Wait for the end of the turn. Return whether the connection has got a place.
    pub(crate) async fn leads_to(self, place: &Place) -> bool {
        place.is_claimed_within(VISIT_MAX).await
    }
}

/// Count a request's connection against the share of its token.
///
/// # Errors
/// The connection is beyond the limit, and the token has its share already.
pub fn claim_place(request: &Parts, grant: Option<&Grant>) -> Result<(), ApiError> {
    match request.extensions.get::<Arc<Place>>() {
        Some(place)
            if grant.is_some() && !place.claim(&Holder::of(grant)) && !is_urgent(request.uri.path()) =>
        {
            Err(TOO_MANY_CONNECTIONS)
        }
        _ => Ok(()),
    }
}

/// Answer a request of such a connection. Only a probe reaches the listener's `service`, and a request that may claim a place.
pub(crate) fn answer(
    request: Request,
    service: impl FnOnce(Request) -> BoxFut<'static, Response>,
) -> BoxFut<'static, Response> {
    let place = request.extensions().get::<Arc<Place>>().cloned();
    let may_have_token = [AUTHORIZATION, COOKIE].iter().any(|name| request.headers().contains_key(name));
    let may_stay = place.as_ref().is_some_and(|place| may_have_token || place.is_held());
    let served = (may_stay || is_urgent(request.uri().path())).then(|| service(request));
    Box::pin(async move {
        let Some(served) = served else { return reply::turned_away(TOO_MANY_CONNECTIONS) };
        let mut answer = served.await;
        if !place.is_some_and(|place| place.is_held()) {
            answer.headers_mut().insert(CONNECTION, HeaderValue::from_static("close"));
            if answer.status() == StatusCode::SERVICE_UNAVAILABLE {
                answer.headers_mut().insert(RETRY_AFTER, HeaderValue::from_static("1"));
            }
        }
        answer
    })
}

//! Authorisation of HTTP requests, if the API is guarded: a token in `Authorization: Bearer`, checked like the
//! secret of AUTH.
//!
//! `endpoints` says which [`Right`] each path requires. Browsers keep the token in a `cookie`.

use std::{collections::BTreeMap, sync::Arc};

use axum::response::{IntoResponse, Response};
use bruit_access::auth::{self, Auth, Decision, HttpGuard, Undecided};
use bruit_layers::Layered;
use bruit_wire::auth::{Grant, Scope};
use http::{
    StatusCode,
    header::{AUTHORIZATION, WWW_AUTHENTICATE},
    request::Parts,
};
use parking_lot::Mutex;
use ring::digest;

use super::{cookie::Cookies, query::Query, reply::ApiError, serve::ClientAddress};
use crate::figures::Sources;

/// Most decisions of servers that are remembered. Each is a grant, and most are small.
const REMEMBERED: usize = 1024;

/// Admits or refuses requests.
pub(super) struct Guard {
    auth: Arc<Auth>,
    /// Whether reading needs a token too.
    all: bool,
    pub(super) cookies: Cookies,
    /// Decisions of servers, by a digest of the client and its secret.
    known: Mutex<BTreeMap<Vec<u8>, Decision>>,
}

/// What a request needs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Right {
    Anyone,
    /// Any valid token: producers and consumers need to find the TCP port.
    Token,
    /// The right to publish to the requested topic.
    Publish,
    /// The right to consume the requested topic.
    Consume,
    /// The right to consume the requested topic, or the scope for reading.
    LookUp,
    Read,
    /// Like `Read`, and the handler learns who is signed in even where reading needs no token.
    Screen,
    Admin,
}

impl Guard {
    /// Create the guard, if one is configured.
    pub(super) fn new(Sources { config, auth, env, mesh, .. }: &Sources) -> Option<Arc<Self>> {
        let wanted = config.auth.http;
        let all = wanted == HttpGuard::All;
        let auth = Arc::clone(auth.as_ref().filter(|_| wanted != HttpGuard::Off)?);
        Some(Arc::new(Self { auth, all, cookies: Cookies::new(config, env, mesh), known: Mutex::default() }))
    }

    /// Check whether `request` may be answered, and return what its token allows, if it needs or shows one.
    ///
    /// # Errors
    /// The answer to send instead.
    pub(super) async fn admit(&self, request: &Parts, right: Right) -> Result<Option<Arc<Grant>>, Response> {
        let only_reads = matches!(right, Right::Token | Right::LookUp | Right::Read | Right::Screen);
        let secret = bearer(request).map(<[u8]>::to_vec).or_else(|| self.cookies.token(&request.headers));
        if right == Right::Anyone || (only_reads && !self.all) {
            let shown = secret.filter(|_| right == Right::Screen);
            let Some(secret) = shown else { return Ok(None) };
            return Ok(self.decide(request, &secret).await.ok().map(|decision| decision.grant));
        }
        let Some(secret) = secret else { return Err(unknown()) };
        let grant = self.knows(request, &secret).await.map_err(|error| match error.status {
            StatusCode::UNAUTHORIZED => unknown(),
            _ => error.into_response(),
        })?;
        let topic = Query::of(&request.uri).ok().and_then(|query| query.first("topic"));
        if allows(&grant, right, topic.as_deref()) {
            return Ok(Some(grant));
        }
        Err(ApiError::new(StatusCode::FORBIDDEN, "FORBIDDEN").into_response())
    }

    /// What a token allows.
    ///
    /// # Errors
    /// It allows nothing, or nobody can say.
    pub(super) async fn knows(&self, request: &Parts, secret: &[u8]) -> Result<Arc<Grant>, ApiError> {
        match self.decide(request, secret).await {
            Ok(decision) if decision.allows_something() => Ok(decision.grant),
            Ok(_) => Err(UNAUTHORIZED),
            Err(Undecided) => Err(ApiError::unavailable("AUTH_FAILED")),
        }
    }

    async fn decide(&self, request: &Parts, secret: &[u8]) -> Result<Decision, Undecided> {
        if let Some(decision) = self.auth.decide_alone(secret) {
            return Ok(decision);
        }
        let Some(ClientAddress(peer)) = request.extensions.get::<ClientAddress>().copied() else {
            return Err(Undecided);
        };
        let session = request.extensions.get::<Layered>().and_then(Layered::session);
        let tls = session.is_some();
        let common_name = session.map(|session| session.common_name).unwrap_or_default();
        let asker = auth::Asker { ip: peer.ip(), tls, common_name };
        let mut digest = digest::Context::new(&digest::SHA256);
        digest.update(format!("{asker:?} ").as_bytes());
        digest.update(secret);
        let key = digest.finish().as_ref().to_vec();
        let known = self.known.lock().get(&key).filter(|decision| self.auth.is_current(decision)).cloned();
        if let Some(known) = known {
            return Ok(known);
        }
        let decision = self.auth.decide(&asker, secret).await?;
        if decision.allows_something() {
            let mut known = self.known.lock();
            if known.len() >= REMEMBERED {
                known.retain(|_, decision| self.auth.is_current(decision));
            }
            if known.len() >= REMEMBERED {
                known.clear();
            }
            known.insert(key, decision.clone());
        }
        Ok(decision)
    }
}

/// Whether `grant` covers `right`. A publish or lookup without a topic passes: its handler only reports what is
/// missing.
fn allows(grant: &Grant, right: Right, topic: Option<&str>) -> bool {
    match (right, topic) {
        (Right::Anyone | Right::Token, _) | (Right::Publish | Right::Consume | Right::LookUp, None) => true,
        (Right::Publish, Some(topic)) => grant.may_publish(topic),
        (Right::Consume, Some(topic)) => grant.may_consume(topic),
        (Right::LookUp, Some(topic)) => grant.may_look_up(topic),
        (Right::Read | Right::Screen, _) => grant.may(Scope::Read),
        (Right::Admin, _) => grant.may(Scope::Admin),
    }
}

/// The token of a request.
fn bearer(request: &Parts) -> Option<&[u8]> {
    let value = request.headers.get(AUTHORIZATION)?.as_bytes();
    let (scheme, token) = value.split_at_checked("Bearer ".len())?;
    (scheme.eq_ignore_ascii_case(b"Bearer ") && !token.is_empty()).then(|| token.trim_ascii())
}

const UNAUTHORIZED: ApiError = ApiError::new(StatusCode::UNAUTHORIZED, "UNAUTHORIZED");

fn unknown() -> Response {
    ([(WWW_AUTHENTICATE, "Bearer")], UNAUTHORIZED).into_response()
}

#[cfg(test)]
mod tests {
    use http::Request;

    use super::*;

    #[test]
    fn a_token_follows_the_word_bearer() {
        let token = |value: &str| {
            let (request, ()) =
                Request::builder().header(AUTHORIZATION, value).body(()).unwrap().into_parts();
            bearer(&request).map(|token| String::from_utf8_lossy(token).into_owned())
        };
        assert_eq!(token("Bearer s3cret").as_deref(), Some("s3cret"));
        assert_eq!(token("bearer  s3cret ").as_deref(), Some("s3cret"));
        for wrong in ["", "Bearer", "Bearer ", "Basic dTpw", "s3cret"] {
            assert_eq!(token(wrong), None, "{wrong}");
        }
    }
}

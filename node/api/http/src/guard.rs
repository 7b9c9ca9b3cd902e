//! Authorisation of HTTP requests, if the node has tokens: a token in `Authorization: Bearer`, checked like the
//! secret of AUTH.
//!
//! Each API says which [`Right`] each path requires. Browsers keep the token in a `cookie`.

use std::{borrow::Cow, collections::BTreeMap, sync::Arc, time::Duration};

use bruit_access::{
    auth::{self, Auth, Caller, Decision, HttpGuard, Undecided, Via},
    gate::Gate,
};
use bruit_cluster::MeshHandle;
use bruit_config::Config;
use bruit_env::{BoxFut, Ends, Env};
use bruit_layers::Layered;
use bruit_wire::{auth::Grant, refusal::Code};
use http::{
    StatusCode,
    header::{AUTHORIZATION, USER_AGENT},
    request::Parts,
};
use parking_lot::Mutex;
use ring::digest;
use tokio::time::sleep;

use super::{
    cookie::{Cookies, Session},
    gate,
    header_text::header_text,
    own::Own,
    query::Query,
    reply::ApiError,
    rights::{Right, lacking, lacking_also},
};

/// Most decisions of servers that are remembered. Each is a grant, and most are small.
const REMEMBERED: usize = 1024;

/// How often the token of a request that waits is checked again.
const RECHECK: Duration = Duration::from_secs(1);
pub const REVOKED: &str = "the token has lost its permission while the request waited, or has expired";

/// Admits or refuses requests.
pub struct Guard {
    auth: Arc<Auth>,
    gate: Arc<Gate>,
    /// Whether reading needs a token too.
    all: bool,
    pub cookies: Cookies,
    mesh: MeshHandle,
    /// Decisions of servers, by a digest of the client and its secret.
    known: Mutex<BTreeMap<Vec<u8>, Decision>>,
}

impl Guard {
    /// Create the guard, if the node has tokens.
    pub fn new(
        config: &Config,
        env: &Env,
        mesh: &MeshHandle,
        auth: Option<&Arc<Auth>>,
        gate: &Arc<Gate>,
    ) -> Option<Arc<Self>> {
        let all = config.auth.http == HttpGuard::All;
        let (auth, gate) = (Arc::clone(auth?), Arc::clone(gate));
        let of_keys = mesh.clone();
        let cookies = Cookies::new(config, env, Box::new(move || of_keys.keys().secrets()));
        Some(Arc::new(Self { auth, gate, all, cookies, mesh: mesh.clone(), known: Mutex::default() }))
    }

    /// Whether the guard refuses anybody. Under `--trust any`, it only takes notes.
    pub fn is_enforced(&self) -> bool {
        !self.gate.trusted().is_any()
    }

    /// Whether a request is served whatever it asks for. A valid token, with its `grant`, is held to its permissions also at a
    /// trusted address, so that a program can be given less than its host.
    pub fn waives_rights(&self, request: &Parts, grant: Option<&Grant>) -> bool {
        !self.is_enforced() || (grant.is_none() && gate::admits(&self.gate, &request.extensions))
    }

    /// Note that a request without a valid token is refused for this reason, and add what to do.
    pub fn refuse(&self, request: &Parts, why: &str) -> String {
        format!("{}. {}", why.trim_end_matches('.'), self.gate.refuse(gate::client(&request.extensions)))
    }

    /// Check whether `request` may be answered, and return what its token allows, if it needs or shows one.
    ///
    /// A token without that right may make a request about its `own` names.
    ///
    /// # Errors
    /// The answer to send instead.
    pub async fn admit(
        &self,
        request: &Parts,
        right: Right,
        own: Option<Own>,
    ) -> Result<Option<Arc<Grant>>, ApiError> {
        let only_reads = matches!(right, Right::Token | Right::LookUp | Right::Read | Right::Screen);
        let secret = self.token_of(request);
        if right == Right::Anyone || (only_reads && !self.all) {
            let shown = secret.filter(|_| right == Right::Screen);
            let Some(secret) = shown else { return Ok(None) };
            return Ok(self.decide(request, &secret).await.ok().map(|decision| decision.grant));
        }
        let known = match secret {
            Some(secret) => self.knows(request, &secret).await,
            None => Err(UNAUTHORIZED.because(auth::NO_TOKEN)),
        };
        let (grant, refusal) = match known {
            Ok(grant) => match lacking_also(&grant, right, own, &Query::lenient(&request.uri)) {
                None => return Ok(Some(grant)),
                Some(why) => (Some(grant), ApiError::new(StatusCode::FORBIDDEN, "FORBIDDEN").because(why)),
            },
            Err(refusal) => (None, refusal),
        };
        let why = refusal.hint.as_deref().unwrap_or_default();
        if self.tolerates(request, grant.as_deref(), why) {
            Ok(grant)
        } else if refusal.status == UNAUTHORIZED.status {
            Err(UNAUTHORIZED.because(self.refuse(request, why)))
        } else {
            Err(refusal)
        }
    }

    fn token_of<'a>(&self, request: &'a Parts) -> Option<Cow<'a, [u8]>> {
        bearer(request)
            .map(Cow::from)
            .or_else(|| self.session(request).map(|session| Cow::from(session.token)))
    }

    /// The session of a request's cookie, unless it was ended.
    fn session(&self, request: &Parts) -> Option<Session> {
        self.cookies.open(&request.headers).filter(|session| !self.mesh.notes().has_signed_out(&session.id))
    }

    /// The name of that session. It opens nothing.
    pub fn session_id(&self, request: &Parts) -> Option<[u8; 16]> {
        self.session(request).map(|session| session.id)
    }

    /// End that session at all nodes, for whoever has its cookie.
    ///
    /// # Errors
    /// The mesh has no room to remember it.
    pub async fn end_session(&self, request: &Parts) -> Result<(), ApiError> {
        let Some(session) = self.session_id(request) else { return Ok(()) };
        if self.mesh.notes().note_sign_out(session).await {
            return Ok(());
        }
        let why = "Too many sessions were ended in the last week. To end this one, revoke its token.";
        Err(ApiError::sentence(StatusCode::SERVICE_UNAVAILABLE, why.to_owned()))
    }

    /// Resolves once the token of a request that waits has lost its `right`. It keeps nothing of the request's buffers.
    pub fn until_refused(&self, request: &Parts, right: Right) -> BoxFut<'static, ApiError> {
        let query = Query::lenient(&request.uri);
        let revoked = self.until_revoked(request, None, move |grant| lacking(grant, right, &query).is_none());
        Box::pin(async move {
            revoked.await;
            UNAUTHORIZED.because(REVOKED)
        })
    }

    /// Resolves once a token no longer `allows` a request. That is the request's own, unless it was `signed` with one.
    pub fn until_revoked(
        &self,
        request: &Parts,
        signed: Option<&str>,
        allows: impl Fn(&Grant) -> bool + Send + 'static,
    ) -> BoxFut<'static, ()> {
        let secret = signed
            .map(|token| token.as_bytes().to_vec())
            .or_else(|| self.token_of(request).map(Cow::into_owned));
        let Some((secret, asker)) = secret.filter(|_| self.is_enforced()).zip(asker(request)) else {
            return Box::pin(std::future::pending());
        };
        let (auth, mesh) = (Arc::clone(&self.auth), self.mesh.clone());
        let session = self.session_id(request).filter(|_| signed.is_none() && bearer(request).is_none());
        let mut is_of_file = auth.file_precedes_servers(&secret);
        let mut last = self.remembered(&asker, &secret).filter(|_| !is_of_file);
        Box::pin(async move {
            loop {
                sleep(RECHECK).await;
                if session.is_some_and(|session| mesh.notes().has_signed_out(&session)) {
                    return;
                }
                if last.as_ref().is_some_and(|decision| auth.is_current(decision)) {
                    continue;
                }
                last = Box::pin(auth.decide(&asker, &secret)).await.ok();
                match &last {
                    Some(decision) if allows(&decision.grant) => is_of_file = decision.is_of_tokens(),
                    // A server that does not answer has revoked nothing, but neither has it allowed a token that has left the file.
                    None if !is_of_file => {}
                    _ => return,
                }
            }
        })
    }

    /// Whether reading needs a token too.
    pub const fn guards_reading(&self) -> bool {
        self.all
    }

    /// What the request's bearer token allows. `None` if it shows none.
    pub async fn grant_of_bearer(&self, request: &Parts) -> Option<Result<Arc<Grant>, ApiError>> {
        Some(self.knows(request, bearer(request)?).await)
    }

    /// Whether a request that lacks a right is let in all the same, because of `--trust`. Its caller is then listed.
    pub fn tolerates(&self, request: &Parts, grant: Option<&Grant>, why: &str) -> bool {
        if !self.waives_rights(request, grant) {
            return false;
        }
        drop(self.auth.tolerate(Caller {
            ip: gate::client(&request.extensions).ip,
            via: Via::Http,
            host: String::new(),
            user_agent: header_text(&request.headers, USER_AGENT),
            identity: grant.map(|grant| grant.identity.clone()).unwrap_or_default(),
            request: format!("{} {}", request.method, request.uri.path()),
            why: why.to_owned(),
        }));
        true
    }

    /// What a token allows.
    ///
    /// # Errors
    /// It allows nothing, or nobody can say.
    pub async fn knows(&self, request: &Parts, secret: &[u8]) -> Result<Arc<Grant>, ApiError> {
        match self.decide(request, secret).await {
            Ok(decision) if decision.allows_something() => Ok(decision.grant),
            Ok(decision) => {
                Err(UNAUTHORIZED
                    .because(decision.refusal().unwrap_or_else(|| auth::UNKNOWN_TOKEN.to_owned())))
            }
            Err(Undecided) => Err(ApiError::unavailable("AUTH_FAILED")
                .with_code(Code::AuthUnavailable)
                .because(self.auth.why_undecided(secret))),
        }
    }

    async fn decide(&self, request: &Parts, secret: &[u8]) -> Result<Decision, Undecided> {
        if let Some(decision) = self.auth.decide_alone(secret) {
            return Ok(decision);
        }
        let asker = asker(request).ok_or(Undecided)?;
        if let Some(known) = self.remembered(&asker, secret) {
            return Ok(known);
        }
        let decision = self.auth.decide(&asker, secret).await?;
        if decision.allows_something() && !decision.is_of_tokens() {
            let mut known = self.known.lock();
            if known.len() >= REMEMBERED {
                known.retain(|_, decision| self.auth.is_current(decision));
            }
            if known.len() >= REMEMBERED {
                known.clear();
            }
            known.insert(key(&asker, secret), decision.clone());
        }
        Ok(decision)
    }

    fn remembered(&self, asker: &auth::Asker, secret: &[u8]) -> Option<Decision> {
        let known = self.known.lock();
        if known.is_empty() {
            return None;
        }
        known.get(&key(asker, secret)).filter(|decision| self.auth.is_current(decision)).cloned()
    }
}

fn key(asker: &auth::Asker, secret: &[u8]) -> Vec<u8> {
    let mut digest = digest::Context::new(&digest::SHA256);
    digest.update(format!("{asker:?} ").as_bytes());
    digest.update(secret);
    digest.finish().as_ref().to_vec()
}

/// What an authorisation server is told of a request's client.
fn asker(request: &Parts) -> Option<auth::Asker> {
    let Ends { peer, .. } = request.extensions.get()?;
    let session = request.extensions.get::<Layered>().and_then(Layered::session);
    let tls = session.is_some();
    Some(auth::Asker {
        ip: peer.ip(),
        tls,
        common_name: session.map(|it| it.common_name).unwrap_or_default(),
    })
}

/// The token of a request.
fn bearer(request: &Parts) -> Option<&[u8]> {
    let value = request.headers.get(AUTHORIZATION)?.as_bytes();
    let (scheme, token) = value.split_at_checked("Bearer ".len())?;
    (scheme.eq_ignore_ascii_case(b"Bearer ") && !token.is_empty()).then(|| token.trim_ascii())
}

const UNAUTHORIZED: ApiError = ApiError::new(StatusCode::UNAUTHORIZED, "UNAUTHORIZED");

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

//! Asking authorisation servers (protocol.md, "AUTH").
//!
//! Servers are neither trusted nor relied on: the time for an answer, its size and the number of open questions
//! are limited.

use std::{path::Path, time::Duration};

use bruit_env::Env;
use bruit_layers::certificates::{FlagFile, TlsError, Trust};
use bruit_wire::auth::{Grant, REPLY_MAX};
use bytes::Bytes;
use http::{
    Request, Response, StatusCode,
    header::{ACCEPT, CONTENT_TYPE},
};
use parking_lot::Mutex;
use tokio::{
    sync::Semaphore,
    time::{Instant, timeout},
};

use super::{Asker, AuthConfig, AuthMethod, Undecided, outage::Outage};
use bruit_fetch::{Bounds, HttpClient, NSQ_MEDIA_TYPE, RequestError, Url, escaped};

/// Maximum number of open questions, over all connections. Others wait for as long as an answer may take.
const QUESTIONS_MAX: usize = 256;
/// Log at most one failure in this time: clients can cause failures at will.
const LOG_INTERVAL: Duration = Duration::from_secs(1);
/// Servers are asked only for clients. So a failure says nothing about the time long after it.
const OUTAGE_MEMORY: Duration = Duration::from_secs(60);

/// Why a server has given no grant.
#[derive(derive_more::From)]
enum Failure {
    /// It has responded with 401 or 403, as many servers do for an unknown secret.
    Denied(StatusCode),
    #[from]
    Other(String),
}

pub(super) struct Servers {
    /// Whether subscriptions depend on the servers' consent. Only then is a denial more than a failure, as which nsqd takes it.
    pub(super) rechecks: bool,
    pub(super) outage: Outage,
    env: Env,
    config: AuthConfig,
    client: HttpClient,
    room: Semaphore,
    logged: Mutex<Option<Instant>>,
}

impl Servers {
    /// Prepare the servers. Their certificates come from `authorities`, or else from the system's.
    ///
    /// # Errors
    /// A server is asked by HTTPS, and the authorities cannot be read.
    pub(super) async fn open(
        config: &AuthConfig,
        rechecks: bool,
        authorities: Option<&Path>,
        env: &Env,
    ) -> Result<Self, TlsError> {
        let authorities =
            authorities.map(|path| FlagFile { flag: "tls-root-ca-file", path: path.to_owned() });
        let servers = Self {
            rechecks,
            outage: Outage::new(OUTAGE_MEMORY),
            env: env.clone(),
            config: config.clone(),
            client: HttpClient::new(env, Trust { authorities, ..Trust::default() }),
            room: Semaphore::new(QUESTIONS_MAX),
            logged: Mutex::default(),
        };
        if config.servers.iter().any(|server| server.server().secure) {
            servers.client.read_trust().await?;
        }
        Ok(servers)
    }

    /// Ask one server after another, beginning with a random one, until one gives a valid answer.
    ///
    /// # Errors
    /// No server gave a valid answer.
    #[bruit_env::compiled_once]
    pub(super) async fn ask(&self, asker: &Asker, secret: &[u8]) -> Result<Grant, Undecided> {
        let room = timeout(self.config.request_timeout, self.room.acquire()).await;
        let Ok(Ok(_room)) = room else {
            self.log(&format!("authorisation servers have {QUESTIONS_MAX} requests to respond to already"));
            return Err(Undecided);
        };
        let count = self.config.servers.len();
        let first = (u64::from_le_bytes(self.env.random()) % count.max(1) as u64) as usize;
        let mut is_denied = false;
        for server in self.config.servers.iter().cycle().skip(first).take(count) {
            let why = match timeout(self.config.request_timeout, self.ask_one(server, asker, secret)).await {
                Ok(Ok(grant)) => {
                    self.outage.note_success();
                    return Ok(grant);
                }
                Ok(Err(Failure::Denied(status))) => {
                    is_denied = true;
                    format!("it responded with {}", status.as_u16())
                }
                Ok(Err(Failure::Other(why))) => why,
                Err(_) => "no response in time (see --http-client-request-timeout)".to_owned(),
            };
            self.log(&format!("authorisation server {server} failed: {why}"));
        }

        if !is_denied {
            self.outage.note_failure();
            return Err(Undecided);
        }
        self.outage.note_success();
        let nothing = Grant { ttl: Duration::from_secs(1), ..Grant::default() };
        if self.rechecks { Ok(nothing) } else { Err(Undecided) }
    }

    async fn ask_one(&self, server: &Url, asker: &Asker, secret: &[u8]) -> Result<Grant, Failure> {
        let question = request(server, self.config.method, asker, secret);
        let question = question.map_err(|error| format!("cannot build the request: {error}"))?;
        let bounds = Bounds {
            connect: self.config.connect_timeout,
            answer: self.config.request_timeout,
            body_max: REPLY_MAX,
        };
        let answer =
            self.client.fetch(server.server(), question, bounds).await.map_err(|error| match error {
                RequestError::ConnectTimeout(_) => format!("{error} (see --http-client-connect-timeout)"),
                error => error.to_string(),
            })?;
        understood(&answer)
    }

    fn log(&self, warning: &str) {
        let now = Instant::now();
        let mut logged = self.logged.lock();
        if logged.is_none_or(|last| now >= last + LOG_INTERVAL) {
            *logged = Some(now);
            tracing::warn!("{warning}");
        }
    }
}

fn understood(answer: &Response<Bytes>) -> Result<Grant, Failure> {
    match answer.status() {
        StatusCode::OK => Grant::parse(answer.body()).map_err(|error| error.to_string().into()),
        status @ (StatusCode::UNAUTHORIZED | StatusCode::FORBIDDEN) => Err(Failure::Denied(status)),
        other => Err(format!("it responded with {}", other.as_u16()).into()),
    }
}

/// A question as it is sent.
fn request(server: &Url, method: AuthMethod, asker: &Asker, secret: &[u8]) -> http::Result<Request<Bytes>> {
    // Sorted by name, as Go sends them.
    let tls = if asker.tls { "true" } else { "false" };
    let ip = asker.ip.to_string();
    let named: [(&str, &[u8]); 4] = [
        ("common_name", asker.common_name.as_bytes()),
        ("remote_ip", ip.as_bytes()),
        ("secret", secret),
        ("tls", tls.as_bytes()),
    ];
    let (target, request) = (server.target(), Request::builder().header(ACCEPT, NSQ_MEDIA_TYPE));
    match method {
        AuthMethod::Get => {
            let separator = if target.contains('?') { '&' } else { '?' };
            let query = named.map(|(key, value)| format!("{key}={}", escaped(value))).join("&");
            request.uri(format!("{target}{separator}{query}")).body(Bytes::new())
        }
        AuthMethod::Post => {
            let lists = named.map(|(key, value)| (key, [String::from_utf8_lossy(value)]));
            let object: std::collections::BTreeMap<_, _> = lists.into_iter().collect();
            // Lists of strings always serialise.
            let body = serde_json::to_vec(&object).unwrap_or_default();
            request.method("POST").uri(target).header(CONTENT_TYPE, "application/json").body(body.into())
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn question(method: AuthMethod, target: &str) -> Request<Bytes> {
        let server = crate::auth::auth_server(target).unwrap();
        let asker = Asker { ip: [10, 0, 0, 7].into(), tls: false, common_name: "a b".to_owned() };
        request(&server, method, &asker, b"s&\xffcret/1").unwrap()
    }

    #[test]
    fn a_question_is_put_as_nsqd_puts_it() {
        let get = question(AuthMethod::Get, "127.0.0.1:4181");
        assert_eq!(get.uri(), "/auth?common_name=a+b&remote_ip=10.0.0.7&secret=s%26%FFcret%2F1&tls=false");
        assert!(
            question(AuthMethod::Get, "http://a/x?y=z").uri().to_string().starts_with("/x?y=z&common_name=")
        );
        let post = question(AuthMethod::Post, "http://a/x");
        assert_eq!(post.uri(), "/x");
        let body =
            r#"{"common_name":["a b"],"remote_ip":["10.0.0.7"],"secret":["s&\ufffdcret/1"],"tls":["false"]}"#;
        let expected: serde_json::Value = serde_json::from_str(body).unwrap();
        assert_eq!(serde_json::from_slice::<serde_json::Value>(post.body()).unwrap(), expected);
        assert_eq!(post.headers()[ACCEPT], NSQ_MEDIA_TYPE);
        assert_eq!(post.headers()[CONTENT_TYPE], "application/json");
    }
}

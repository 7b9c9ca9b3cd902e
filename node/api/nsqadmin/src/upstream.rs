//! Asking the nsqlookupds and nsqds, classic or not, through NSQ's own HTTP API.

use std::collections::{BTreeMap, BTreeSet};

use bruit_fetch::{Bounds, HttpClient, HttpServer, NSQ_MEDIA_TYPE, TokenWithheld, escaped};
use bruit_http::reply::HINT;
use bruit_wire::Endpoint;
use bytes::Bytes;
use futures_util::future::join_all;
use http::{
    HeaderMap, HeaderName, HeaderValue, Method, Request, StatusCode,
    header::{ACCEPT, AUTHORIZATION, COOKIE},
};
use parking_lot::Mutex;
use serde_json::{Value, json};

/// The headers in which a caller's token comes. The web UI keeps it in a cookie.
pub(crate) const CREDENTIALS: [HeaderName; 2] = [AUTHORIZATION, COOKIE];

/// The servers to ask, and how.
#[derive(Debug)]
pub struct Upstreams {
    /// Servers that know the nsqds.
    pub lookupds: Vec<HttpServer>,
    /// The nsqds, if there is no nsqlookupd.
    pub nsqds: Vec<HttpServer>,
    /// Sends the requests.
    pub client: HttpClient,
    /// Limits of each request.
    pub bounds: Bounds,
}

impl Upstreams {
    pub(crate) fn all(&self) -> impl Iterator<Item = &HttpServer> {
        self.nsqds.iter().chain(&self.lookupds)
    }

    /// Why a caller's token may not go to `server`, if so.
    pub(crate) fn withheld_from(&self, server: &HttpServer) -> Option<TokenWithheld> {
        self.client.dialer().check_token_for(server).err()
    }

    /// Take out the credentials that may not go to `server`, and return why if there were any. The request is still worth
    /// sending: a browser has cookies for other reasons too, and the server may need no token.
    pub(crate) fn withhold(&self, server: &HttpServer, headers: &mut HeaderMap) -> Option<TokenWithheld> {
        let why = self.withheld_from(server)?;
        CREDENTIALS.map(|name| headers.remove(name)).iter().any(Option::is_some).then_some(why)
    }
}

/// An error of the API, or of a server behind it.
#[derive(Clone)]
pub(crate) struct Failure {
    pub(crate) status: StatusCode,
    pub(crate) message: String,
    /// The right that the caller lacks.
    pub(crate) hint: Option<String>,
}

impl Failure {
    pub(crate) fn new(status: StatusCode, message: impl Into<String>) -> Self {
        Self { status, message: message.into(), hint: None }
    }

    fn upstream(why: impl ToString) -> Self {
        Self::new(StatusCode::BAD_GATEWAY, why.to_string())
    }
}

/// An nsqd, and the object that describes it in `/nodes` or `/info`.
pub(crate) struct Producer {
    pub(crate) server: HttpServer,
    pub(crate) about: Value,
}

/// The upstream requests for one call of the API. They carry the caller's credentials, where those may go.
pub(crate) struct Round<'a> {
    pub(crate) upstreams: &'a Upstreams,
    headers: HeaderMap,
    warnings: Mutex<BTreeSet<String>>,
}

impl<'a> Round<'a> {
    pub(crate) fn new(upstreams: &'a Upstreams, caller: &HeaderMap) -> Self {
        let credentials =
            CREDENTIALS.into_iter().filter_map(|name| Some((name.clone(), caller.get(name)?.clone())));
        let headers = credentials.chain([(ACCEPT, HeaderValue::from_static(NSQ_MEDIA_TYPE))]).collect();
        Self { upstreams, headers, warnings: Mutex::default() }
    }

    /// The `message` of the answer: empty, or which servers failed.
    pub(crate) fn message(&self) -> String {
        let warnings = Vec::from_iter(self.warnings.lock().clone());
        if warnings.is_empty() { String::new() } else { format!("WARNING: {}", warnings.join(", ")) }
    }

    /// Send a request to all `servers`, and return their answers in the same order. Those that fail become warnings,
    /// and `null`.
    ///
    /// # Errors
    /// All of them failed.
    pub(crate) async fn ask(
        &self,
        servers: &[HttpServer],
        method: Method,
        target: &str,
    ) -> Result<Vec<Value>, Failure> {
        let answers = join_all(servers.iter().map(|server| self.ask_one(server, &method, target))).await;
        let failed = servers
            .iter()
            .zip(&answers)
            .filter_map(|(server, answer)| Some(format!("{server}: {}", answer.as_ref().err()?.message)));
        let failed: Vec<String> = failed.collect();
        if !failed.is_empty() && failed.len() == servers.len() {
            // The caller's token is at fault then, and not the servers.
            let refusal = answers.into_iter().filter_map(Result::err).find(|it| it.status.is_client_error());
            let message = format!("UPSTREAM_ERROR: {}", failed.join(", "));
            return Err(Failure { message, ..refusal.unwrap_or_else(|| Failure::upstream("")) });
        }
        self.warnings.lock().extend(failed);
        Ok(answers.into_iter().map(Result::unwrap_or_default).collect())
    }

    async fn ask_one(&self, server: &HttpServer, method: &Method, target: &str) -> Result<Value, Failure> {
        let request = Request::builder().method(method).uri(target).body(Bytes::new());
        let mut request = request.map_err(Failure::upstream)?;
        request.headers_mut().clone_from(&self.headers);
        let withheld = self.upstreams.withhold(server, request.headers_mut());
        let answer = self.upstreams.client.fetch(server, request, self.upstreams.bounds).await;
        let answer = answer.map_err(Failure::upstream)?;
        let body: Value = serde_json::from_slice(answer.body()).unwrap_or_default();
        match answer.status() {
            StatusCode::OK if body.is_object() || method == Method::POST => Ok(body),
            StatusCode::OK => Err(Failure::upstream("the response is not a JSON object")),
            status => {
                let message = format!("{} {}", status.as_u16(), body["message"].as_str().unwrap_or_default());
                if !matches!(status, StatusCode::UNAUTHORIZED | StatusCode::FORBIDDEN) {
                    return Err(Failure::upstream(message));
                }
                if let Some(why) = withheld.filter(|_| status == StatusCode::UNAUTHORIZED) {
                    return Err(Failure::new(status, format!("{message} ({why})")));
                }
                let hint = answer.headers().get(HINT).and_then(|hint| hint.to_str().ok());
                Err(Failure { status, message, hint: hint.map(str::to_owned) })
            }
        }
    }

    /// The nsqds that may have `topic`, or all of them.
    pub(crate) async fn producers(&self, topic: Option<&str>) -> Result<Vec<Producer>, Failure> {
        let Upstreams { lookupds, nsqds, .. } = self.upstreams;
        if !lookupds.is_empty() {
            let target = topic.map_or_else(
                || "/nodes".to_owned(),
                |topic| format!("/lookup?topic={}&relay=false", escaped(topic)),
            );
            return self.named_by(lookupds, &target).await;
        }
        let infos = self.ask(nsqds, Method::GET, "/info").await?;
        let stats = self.ask(nsqds, Method::GET, "/stats?format=json&include_clients=false").await?;
        let mut producers = Vec::new();
        for ((server, mut about), stats) in nsqds.iter().cloned().zip(infos).zip(stats) {
            let topics: Vec<&Value> = list(&stats["topics"]).map(|topic| &topic["topic_name"]).collect();
            if about.is_object() && topic.is_none_or(|topic| topics.iter().any(|name| *name == topic)) {
                about["topics"] = json!(topics);
                producers.push(Producer { server, about });
            }
        }
        Ok(producers)
    }

    /// The producers in the answers of `lookupds`, each once.
    pub(crate) async fn named_by(
        &self,
        lookupds: &[HttpServer],
        target: &str,
    ) -> Result<Vec<Producer>, Failure> {
        let mut found = BTreeMap::new();
        for (lookupd, answer) in lookupds.iter().zip(self.ask(lookupds, Method::GET, target).await?) {
            for about in list(&answer["producers"]) {
                let Some(mut server) = http_endpoint(about).map(HttpServer::plain) else { continue };
                let rule = self.upstreams.client.dialer().rule_of_producer(lookupd, about);
                (server.secure, server.token_rule) = (lookupd.secure, rule);
                let known = found
                    .entry(server.endpoint.clone())
                    .or_insert_with(|| Producer { server, about: about.clone() });
                // One lookup may know it as a member, and another only as registered.
                known.server.token_rule = rule.max(known.server.token_rule);
                let seen =
                    format!("{}/{}", lookupd.endpoint, about["remote_address"].as_str().unwrap_or("N/A"));
                known.about["remote_addresses"] =
                    list(&known.about["remote_addresses"]).cloned().chain([seen.into()]).collect();
            }
        }
        Ok(found.into_values().collect())
    }
}

/// Where a producer says that it serves HTTP.
pub(crate) fn http_endpoint(about: &Value) -> Option<Endpoint> {
    Endpoint::new(about["broadcast_address"].as_str()?, about["http_port"].as_u64()?.try_into().ok()?)
}

/// The items of a JSON array. Anything else has none.
pub(crate) fn list(value: &Value) -> std::slice::Iter<'_, Value> {
    value.as_array().map(Vec::as_slice).unwrap_or_default().iter()
}

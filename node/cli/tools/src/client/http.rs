//! HTTP for the command line: requests to nodes and to other servers.

use std::{
    io,
    sync::{Arc, Once, OnceLock},
    time::Duration,
};

use anyhow::{Context, anyhow, bail};
use bruit_fetch::{Bounds, HttpClient, HttpServer, RequestError, TokenRule, TokenWithheld, is_loopback};
use bruit_http::reply::HINT;
use bruit_wire::{Endpoint, parse_duration, refusal::Code};
use bytes::Bytes;
use http::{HeaderValue, Method, Request, Response, header::AUTHORIZATION};
use serde::de::DeserializeOwned;
use serde_json::Value;
use tokio::sync::OnceCell;

use super::{Access, Unusable};
use crate::terminal::advice;

/// Limits of a request to a node.
pub const NODE_BOUNDS: Bounds =
    Bounds { connect: Duration::from_secs(5), answer: Duration::from_secs(30), body_max: 256 << 20 };

/// The default ports of a node for HTTP and HTTPS.
pub(super) const HTTP_PORT: u16 = 4151;
const HTTPS_PORT: u16 = 4152;

/// The limits that the command line sets instead.
static CHOSEN_BOUNDS: OnceLock<Bounds> = OnceLock::new();

/// The remark that a request has gone without the token.
static WITHOUT_TOKEN: Once = Once::new();

/// The timeouts that nsq_to_file and nsq_stat take.
#[derive(Debug, clap::Args)]
pub(crate) struct TimeoutArgs {
    /// Time to connect to a node's HTTP port
    #[arg(long, value_name = "TIME", default_value = "5s", value_parser = parse_duration, hide_short_help = true)]
    http_client_connect_timeout: Duration,
    /// Time for its response
    #[arg(long, value_name = "TIME", default_value = "30s", value_parser = parse_duration, hide_short_help = true)]
    http_client_request_timeout: Duration,
}

impl TimeoutArgs {
    /// Apply them to all requests of this command.
    pub(crate) fn apply(&self) {
        let (connect, answer) = (self.http_client_connect_timeout, self.http_client_request_timeout);
        CHOSEN_BOUNDS.get_or_init(|| Bounds { connect, answer, ..NODE_BOUNDS });
    }
}

/// Parse the HTTP address of a node: `host:port`, alone or in a URL. A URL that begins with `https://` means TLS, and
/// `http://` lets a token go there without.
///
/// # Errors
/// The text is not an address. The error completes a sentence that begins with the text.
pub fn address(text: &str) -> Result<HttpServer, String> {
    if text.contains("://") {
        let found = HttpServer::parse(text).filter(|(_, path)| path == "/").map(|(server, _)| server);
        return found
            .ok_or_else(|| "is not a valid address: write host:port or https://host:port".to_owned());
    }
    let endpoint = Endpoint::parse(text, None).map_err(|error| error.to_string())?;
    Ok(HttpServer::plain(endpoint))
}

/// Read a node's answer. `tells` completes "the node ..." in the error.
pub(crate) fn read<T: DeserializeOwned>(document: &Value, tells: &str) -> anyhow::Result<T> {
    T::deserialize(document)
        .with_context(|| format!("the node {tells} in a form that this version cannot read"))
}

/// The HTTP side of a node, or another server.
#[derive(Debug, Clone)]
pub struct Http {
    server: HttpServer,
    /// The server's name in errors.
    role: &'static str,
    /// Goes in front of each target.
    prefix: &'static str,
    access: Access,
    /// Created by the first request, on the runtime of that request.
    client: Arc<OnceLock<HttpClient>>,
    /// The encrypted side of a plain `server`, once a token has needed it.
    https: Arc<OnceCell<Option<HttpServer>>>,
}

#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Answer {
    pub(crate) status: u16,
    pub(crate) body: Bytes,
    /// What NSQ's codes do not say: which limit or right is concerned.
    hint: Option<String>,
    pub(crate) code: Option<Code>,
    from: Endpoint,
}

impl Http {
    /// A node, or an nsqlookupd.
    pub fn new(server: HttpServer) -> Self {
        Self::of(server, "node", Access::chosen())
    }

    /// A server that is not a node, and gets no token.
    pub(crate) fn stranger(server: HttpServer) -> Self {
        Self::of(server, "server", Access::of_strangers())
    }

    fn of(server: HttpServer, role: &'static str, access: Access) -> Self {
        Self { server, role, prefix: "", access, client: Arc::default(), https: Arc::default() }
    }

    /// Accept any certificate of a node at a loopback address, unless the user has named authorities. Nobody can get in
    /// between, and a certificate for clients seldom names that address.
    pub(crate) fn trusting_loopback(self) -> Self {
        let mut trust = self.access.trust.clone();
        trust.anyone |= is_loopback(self.address().host()) && trust.authorities.is_none();
        Self { access: self.access.trusting(trust), client: Arc::default(), ..self }
    }

    /// The same endpoints below another path.
    pub(crate) fn below(self, prefix: &'static str) -> Self {
        Self { prefix, ..self }
    }

    /// Whether the user has named it with `https://`.
    pub(crate) const fn is_secure(&self) -> bool {
        self.server.secure
    }

    /// Keep the token off plain HTTP as `--tls` does, if `is_wanted`.
    pub(crate) const fn guarding_token(mut self, is_wanted: bool) -> Self {
        self.access.tls |= is_wanted;
        self
    }

    pub(crate) const fn server(&self) -> &HttpServer {
        &self.server
    }

    /// Whether it is on this host.
    pub(crate) fn is_here(&self) -> bool {
        self.access.dialer().stays_here(self.address())
    }

    /// What it takes to send the token to a `producer` that this lookup has named.
    pub(crate) fn rule_of(&self, producer: &Value) -> TokenRule {
        self.access.dialer().rule_of_producer(&self.server, producer)
    }

    pub(crate) const fn address(&self) -> &Endpoint {
        &self.server.endpoint
    }

    /// Have the commands that bruit suggests go to this node, with the same access, unless another was asked before.
    pub(crate) fn aim_advice(&self) {
        advice::aim(|| self.flags());
    }

    /// The words that have another command ask this node, with the same access.
    pub(super) fn flags(&self) -> Vec<String> {
        let has_scheme = self.is_secure() || self.server.token_rule == TokenRule::ClearText;
        let named = if has_scheme { self.server.to_string() } else { self.address().to_string() };
        [vec!["--node".to_owned(), named], Access::chosen().flags()].concat()
    }

    /// Send `GET target`.
    ///
    /// # Errors
    /// A sentence for the user, if nothing answers there or the answer is not HTTP.
    pub(crate) async fn get(&self, target: &str) -> anyhow::Result<Answer> {
        self.request(Method::GET, target, Bytes::new()).await
    }

    /// Send `POST target`.
    ///
    /// # Errors
    /// As [`Http::get`].
    pub(crate) async fn post(&self, target: &str, body: &[u8]) -> anyhow::Result<Answer> {
        self.request(Method::POST, target, Bytes::copy_from_slice(body)).await
    }

    /// Send `GET target`, and return the JSON in the answer.
    ///
    /// # Errors
    /// As [`Http::get`], or the node's refusal.
    pub(crate) async fn json(&self, target: &str) -> anyhow::Result<Value> {
        self.get(target).await?.json()
    }

    /// Like [`Http::json`], but `None` if the mesh does not know the topic or channel.
    pub(crate) async fn json_if_known(&self, target: &str) -> anyhow::Result<Option<Value>> {
        self.get(target).await?.json_if_known()
    }

    async fn request(&self, method: Method, target: &str, body: Bytes) -> anyhow::Result<Answer> {
        self.send(Request::builder().method(method).uri(format!("{}{target}", self.prefix)).body(body)?).await
    }

    /// Send a request with headers of its own.
    ///
    /// # Errors
    /// As [`Http::get`].
    pub(crate) async fn send(&self, request: Request<Bytes>) -> anyhow::Result<Answer> {
        let mut bounds = CHOSEN_BOUNDS.get().copied().unwrap_or(NODE_BOUNDS);
        if request.uri().path() == "/mesh/leave" {
            // The node first waits for running jobs, for as long as its `--stop-timeout` says.
            bounds.answer = Duration::from_millis(bruit_policy::LEASE_MAX);
        }
        let answer = self.ask(request, bounds).await?;
        let hint = answer.headers().get(HINT).and_then(|hint| hint.to_str().ok());
        Ok(Answer {
            status: answer.status().as_u16(),
            hint: hint.map(str::to_owned),
            code: bruit_client::response::refusal(&answer).map(|refusal| refusal.code),
            body: answer.into_body(),
            from: self.address().clone(),
        })
    }

    /// Send any request. Its URI is a path with its query.
    ///
    /// # Errors
    /// As [`Http::get`].
    pub(crate) async fn ask(
        &self,
        mut request: Request<Bytes>,
        bounds: Bounds,
    ) -> anyhow::Result<Response<Bytes>> {
        if self.role == "node" {
            self.aim_advice();
        }
        let what = match self.role {
            "node" => format!("{} {}", request.method(), request.uri().path()),
            // The path of a webhook is often its secret.
            _ => request.method().to_string(),
        };
        let explain = |error| self.explain(error, &what);
        let Some(token) = self.access.current_token() else {
            return self.client().fetch(&self.server, request, bounds).await.map_err(explain);
        };

        let server = self.server_for_token(bounds).await.map_err(explain)?;
        let withheld = server.and_then(|server| self.client().dialer().check_token_for(server).err());
        if let Some(server) = server.filter(|_| withheld.is_none()) {
            let token = HeaderValue::from_bytes(format!("Bearer {token}").as_bytes())
                .context("the token cannot be sent")?;
            request.headers_mut().insert(AUTHORIZATION, token);
            return self.client().fetch(server, request, bounds).await.map_err(explain);
        }

        // Lookups and the like are often open, and only NSQ's protocol needs the token.
        let answer = self.client().fetch(&self.server, request, bounds).await.map_err(explain)?;
        let address = self.address();
        match (answer.status().as_u16(), withheld) {
            (401, Some(why)) => {
                bail!(Unusable::Token(format!("the node at {address} wants a token, but {why}")))
            }
            (401, None) => bail!(
                "the node at {address} wants a token, but TLS was asked for and this port has none: name its port for HTTPS, \
                 as in https://HOST:{HTTPS_PORT}"
            ),
            // The node may trust this host only until all clients show their tokens.
            (_, Some(why @ TokenWithheld::Unencrypted)) => {
                WITHOUT_TOKEN.call_once(|| remark!("bruit: asking {address} without the token, since {why}"));
            }
            _ => {}
        }
        Ok(answer)
    }

    fn client(&self) -> &HttpClient {
        self.client.get_or_init(|| HttpClient::over(self.access.new_dialer()))
    }

    /// Where to ask with the token. `None` if TLS was asked for, and no port of the node is known to have it.
    async fn server_for_token(&self, bounds: Bounds) -> Result<Option<&HttpServer>, RequestError> {
        if !self.access.tls || self.server.secure || self.address().path().is_some() {
            return Ok(Some(&self.server));
        }
        Ok(self.https.get_or_try_init(|| self.find_https(bounds)).await?.as_ref())
    }

    /// A node that requires TLS names its port for HTTPS. Another may have the usual one.
    async fn find_https(&self, bounds: Bounds) -> Result<Option<HttpServer>, RequestError> {
        let at = |port| {
            let mut server = self.server.clone();
            server.endpoint = Endpoint::new(self.address().host(), port)?;
            server.secure = true;
            Some(server)
        };
        let mut ping = Request::new(Bytes::new());
        *ping.uri_mut() = http::Uri::from_static("/ping");

        let answer = self.client().ask(&self.server, ping.clone(), bounds).await?;
        let refusal: Value = serde_json::from_slice(answer.body()).unwrap_or_default();
        if let Some(port) = refusal["https_port"].as_u64() {
            return Ok(port.try_into().ok().and_then(at));
        }

        let Some(usual) = at(HTTPS_PORT).filter(|_| self.address().port() == HTTP_PORT) else {
            return Ok(None);
        };
        Ok(self.client().ask(&usual, ping, bounds).await.is_ok().then_some(usual))
    }

    /// Explain an error to a user who has asked for `what`.
    fn explain(&self, error: RequestError, what: &str) -> anyhow::Error {
        let (role, address) = (self.role, self.address());
        let hint = match &error {
            RequestError::Unreachable(error)
                if error.kind() == io::ErrorKind::ConnectionRefused && role == "node" =>
            {
                ": is one running? Start it with `bruit serve`, or name another with --node"
            }
            RequestError::Foreign(_) if role == "node" => {
                ": is this a node's port for HTTP, usually 4151? Write https:// before it where that is encrypted"
            }
            RequestError::Handshake(why) if why.contains("UnknownIssuer") => {
                ": name its certificate, or the CA that issued it, with --tls-ca-file"
            }
            _ => "",
        };
        match error {
            RequestError::Unreachable(_) | RequestError::ConnectTimeout(_) => {
                anyhow!("cannot reach a {role} at {address} ({error}){hint}")
            }
            error => anyhow!("the {role} at {address} did not respond to {what}: {error}{hint}"),
        }
    }
}

impl Answer {
    /// Fail with the node's refusal, unless the answer is a success.
    pub(crate) fn ensure_success(&self) -> anyhow::Result<()> {
        if self.status == 200 { Ok(()) } else { Err(self.refusal()) }
    }

    /// Like [`Answer::json`], but `None` if the mesh does not know the topic or channel.
    pub(crate) fn json_if_known(&self) -> anyhow::Result<Option<Value>> {
        let is_unknown =
            self.status == 404 && ["TOPIC_NOT_FOUND", "CHANNEL_NOT_FOUND"].contains(&self.message().as_str());
        if is_unknown { Ok(None) } else { self.json().map(Some) }
    }

    /// The body as JSON, if the answer is a success.
    ///
    /// # Errors
    /// The refusal of the node, or a body that is not JSON.
    pub(crate) fn json(&self) -> anyhow::Result<Value> {
        self.ensure_success()?;
        let json = serde_json::from_slice(&self.body);
        json.with_context(|| format!("the node at {} responded with something that is not JSON", self.from))
    }

    /// A sentence that says why the node refused.
    pub(crate) fn refusal(&self) -> anyhow::Error {
        if self.code == Some(Code::NodeRequired) {
            return anyhow!(
                "{} is a sidecar: name a node with --node. For a sidecar's buffer, see `bruit health empty` or GET /buffer",
                self.from
            );
        }
        let hint = match self.status {
            404 => ": is it a node of bruit? If an nsqd has that port, name the node with --node",
            401 => ": it wants a token that it knows, in a file that --token-file names, or in BRUIT_TOKEN",
            403 if !self.is_about_host() => ": the token does not allow this",
            _ => "",
        };
        let more = self.hint.as_ref().map(|more| format!(" ({more})")).unwrap_or_default();
        let text =
            format!("the node at {} refuses with {} {}{hint}{more}", self.from, self.status, self.message());
        if self.is_about_host() { Unusable::Host(text).into() } else { anyhow::Error::msg(text) }
    }

    /// Whether the node refuses the address that this command comes from.
    pub(crate) fn is_about_host(&self) -> bool {
        self.code == Some(Code::Untrusted)
    }

    /// Print the body of a success that is normally empty.
    pub(crate) fn print_warning(&self) {
        let message = self.message();
        if !message.is_empty() {
            remark!("bruit: {message}");
        }
    }

    /// The node's message, or else the whole body.
    pub(crate) fn message(&self) -> String {
        let json: Option<Value> = serde_json::from_slice(&self.body).ok();
        let message = json.as_ref().and_then(|json| json["message"].as_str());
        let text = message.map_or_else(|| String::from_utf8_lossy(&self.body).into_owned(), str::to_owned);
        // The text goes to a terminal.
        text.chars().filter(|c| !c.is_control()).take(500).collect()
    }
}

#[cfg(test)]
mod tests {
    use tokio::{
        io::{AsyncReadExt, AsyncWriteExt},
        net::TcpListener,
    };

    use super::*;

    #[test]
    fn only_a_node_at_a_loopback_address_may_show_any_certificate() {
        for (text, anyone) in
            [("127.0.0.1:1", true), ("[::1]:1", true), ("10.0.0.1:1", false), ("a:1", false)]
        {
            assert_eq!(
                Http::new(address(text).unwrap()).trusting_loopback().access.trust.anyone,
                anyone,
                "{text}"
            );
        }
    }

    #[test]
    fn a_node_is_named_with_or_without_a_scheme() {
        for (text, expected) in [
            ("a:1", "http://a:1"),
            ("http://a:1/", "http://a:1"),
            ("https://[::1]:4152", "https://[::1]:4152"),
            ("https://a", "https://a:443"),
        ] {
            assert_eq!(address(text).unwrap().to_string(), expected, "{text}");
        }
        for text in ["", "nowhere", "a:0", "ftp://a", "http://a:1/x"] {
            assert!(address(text).unwrap_err().contains("write host:port"), "{text}");
        }
    }

    #[tokio::test]
    #[expect(clippy::disallowed_types, reason = "tests of client code talk over real sockets")]
    async fn a_request_is_answered_and_a_refusal_is_told() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let endpoint = listener.local_addr().unwrap().into();
        let http = Http::new(HttpServer::plain(endpoint));
        let serve = async {
            for answer in ["200 OK\r\n\r\n{\"a\":1}", "400 Bad Request\r\n\r\n{\"message\":\"NO\\u001b\"}"] {
                let (mut stream, _) = listener.accept().await.unwrap();
                let mut request = Vec::new();
                let end = if answer.starts_with("200") { &b"\r\n\r\n"[..] } else { b"\r\n\r\nbody" };
                while !request.ends_with(end) {
                    assert!(stream.read_buf(&mut request).await.unwrap() > 0);
                }
                assert!(request.starts_with(b"GET /x HTTP/1.1\r\n") || request.starts_with(b"POST /x "));
                // An answer of this HTTP version ends with its connection.
                stream.write_all(format!("HTTP/1.0 {answer}").as_bytes()).await.unwrap();
            }
        };
        let ask = async {
            assert_eq!(http.json("/x").await.unwrap()["a"], 1);
            let error = http.post("/x", b"body").await.unwrap().json().unwrap_err().to_string();
            assert_eq!(error, format!("the node at {} refuses with 400 NO", http.address()));
        };
        tokio::join!(serve, ask);
    }

    #[tokio::test]
    #[expect(clippy::disallowed_types, reason = "tests of client code talk over real sockets")]
    async fn nobody_there_is_said_with_what_to_do() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let server = HttpServer::plain(listener.local_addr().unwrap().into());
        drop(listener);
        let error = Http::new(server.clone()).get("/ping").await.unwrap_err().to_string();
        assert!(error.contains("Start it with `bruit serve`"), "{error}");
        let error = Http::stranger(server.clone()).get("/").await.unwrap_err().to_string();
        assert!(error.starts_with(&format!("cannot reach a server at {} (", server.endpoint)), "{error}");
        assert!(!error.contains("node"), "{error}");
    }
}

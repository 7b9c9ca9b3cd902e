//! The configuration of authorisation.

use std::{path::PathBuf, time::Duration};

use bruit_fetch::Url;
use bruit_wire::trust::Trusted;

/// Where to look up secrets, and what needs one.
#[derive(Debug, Clone)]
pub struct AuthConfig {
    /// Authorisation servers. One is asked, and others if it does not answer.
    pub servers: Vec<Url>,
    /// How to ask the servers.
    pub method: AuthMethod,
    /// How long connecting to a server may take.
    pub connect_timeout: Duration,
    /// How long an answer may take, the connection included.
    pub request_timeout: Duration,
    /// A file of tokens, consulted before the servers.
    pub tokens_file: Option<PathBuf>,
    /// Which parts of the HTTP API need a token, if there are tokens.
    pub http: HttpGuard,
    /// The addresses that need none, if they are written. [`Gate`](crate::gate::Gate) has the rule.
    pub trust: Option<Trusted>,
}

/// The settings of authorisation that come from a node's `Options`, as [`AuthConfig`] is part of its `Config`.
#[derive(Debug, Clone, Default)]
pub struct AuthOptions {
    /// The `iss` of the JWTs that the node verifies itself. All have the same keys.
    pub issuers: Vec<String>,
    pub audience: String,
    /// A file or a URL. Without one, the first issuer is asked where its keys are.
    pub keys: Option<String>,
    /// Whom to trust, and which token to show, when fetching keys.
    pub ca_file: Option<PathBuf>,
    pub token_file: Option<PathBuf>,
    /// Where fetched keys are kept for the next start.
    pub data_path: Option<PathBuf>,
    /// Whether an NSQ subscription ends once a server no longer allows it.
    pub rechecks_subscriptions: bool,
}

/// How an authorisation server is asked.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum AuthMethod {
    /// GET, with the question in the query.
    Get,
    /// POST, with the question in a JSON object.
    Post,
}

/// Which parts of the HTTP API need a token.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum HttpGuard {
    /// Publishing, and everything else that changes something.
    Changes,
    /// Everything but the probes.
    All,
}

impl Default for AuthConfig {
    fn default() -> Self {
        Self {
            servers: Vec::new(),
            method: AuthMethod::Get,
            connect_timeout: Duration::from_secs(2),
            request_timeout: Duration::from_secs(5),
            tokens_file: None,
            http: HttpGuard::All,
            trust: None,
        }
    }
}

impl AuthConfig {
    /// Whether clients need authorisation.
    #[must_use]
    pub fn is_enabled(&self) -> bool {
        !self.servers.is_empty() || self.tokens_file.is_some()
    }
}

/// Parse a server: a URL, or `host:port`, which means `http://host:port/auth`.
///
/// # Errors
/// What is wrong with `text`, as the rest of a sentence.
pub fn auth_server(text: &str) -> Result<Url, String> {
    let found = if text.contains("://") { Url::parse(text) } else { Url::at_address(text, "/auth") };
    found.ok_or_else(|| {
        // Any part but the host may be a secret.
        let address = text.rsplit('@').next().and_then(|rest| rest.rsplit("://").next()).unwrap_or_default();
        let host = address.split(['/', '?']).next().unwrap_or_default();
        format!("is not an authorisation server: {host:?} should be host:port or https://host:port/path")
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_server_is_an_address_or_a_url() {
        for (text, server, target) in [
            ("127.0.0.1:4181", "http://127.0.0.1:4181", "/auth"),
            (":4181", "http://127.0.0.1:4181", "/auth"),
            ("auth.example:80", "http://auth.example:80", "/auth"),
            ("http://auth.example", "http://auth.example:80", "/"),
            ("https://auth.example:8000/a/b?k=v", "https://auth.example:8000", "/a/b?k=v"),
            ("[::1]:4181", "http://[::1]:4181", "/auth"),
        ] {
            let found = auth_server(text).unwrap();
            assert_eq!((found.server().to_string().as_str(), found.target()), (server, target), "{text}");
        }
        for text in ["", "host", "host:", "host:0", "ftp://host/", "http://u:p@/", "a b:1"] {
            assert!(auth_server(text).unwrap_err().contains("should be host:port"), "{text}");
        }
    }
}

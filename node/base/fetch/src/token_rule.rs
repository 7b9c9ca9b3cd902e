//! Whether a client may send its token to a server. Every client asks here, for HTTP and for NSQ's protocol.
//!
//! The answer depends on how the client has come by the address, which is its [`TokenRule`], and on the connection. A node that
//! another one names gets the rule of what the user has written. An nsqd that has only registered gets a stricter one: that
//! protocol has no token, so anybody can register, under any address.

use std::net::IpAddr;

use bruit_wire::Endpoint;
use serde_json::Value;

use crate::{Dialer, HttpServer};

/// What it takes to send a token to an address. The strictest comes first.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum TokenRule {
    /// The address is only known from a registration. It has to show a certificate of an authority that the user has named.
    Certified,
    /// The connection has to be encrypted, or to stay on this host.
    #[default]
    Encrypted,
    /// The user has written `http://` or `tcp://`, because something else encrypts.
    ClearText,
}

/// Why a token is not sent, and what to do about it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum TokenWithheld {
    #[error(
        "a token is not sent to another host in clear text: write https://HOST:4152, or http://HOST:4151 where a service mesh \
         or the network encrypts"
    )]
    Unencrypted,
    #[error(
        "a token is not sent to a host that has only registered at an nsqlookupd, or that a node before 0.8.0 names: give its \
         address in place of the lookup, or use TLS and name the CA of its certificate"
    )]
    Unchecked,
}

impl Dialer {
    /// Check that a token may go to `endpoint`, over a connection that `has_tls` or not.
    ///
    /// # Errors
    /// It may not.
    pub fn check_token(
        &self,
        endpoint: &Endpoint,
        rule: TokenRule,
        has_tls: bool,
    ) -> Result<(), TokenWithheld> {
        // A public authority certifies any stranger under the stranger's own name.
        let is_certified = has_tls && self.trust.authorities.is_some() && !self.trust.anyone;
        match rule {
            TokenRule::Certified if !is_certified => Err(TokenWithheld::Unchecked),
            TokenRule::Encrypted if !has_tls && !self.stays_here(endpoint) => Err(TokenWithheld::Unencrypted),
            _ => Ok(()),
        }
    }

    /// The same for a request over HTTP.
    ///
    /// # Errors
    /// It may not.
    pub fn check_token_for(&self, server: &HttpServer) -> Result<(), TokenWithheld> {
        self.check_token(&server.endpoint, server.token_rule, server.secure)
    }

    /// The rule for a `producer` in a response of `/lookup` or `/nodes` at `lookup`.
    #[must_use]
    pub fn rule_of_producer(&self, lookup: &HttpServer, producer: &Value) -> TokenRule {
        let (host, named) =
            (producer["broadcast_address"].as_str().unwrap_or_default(), lookup.endpoint.host());
        let is_named = host.eq_ignore_ascii_case(named) || (is_loopback(host) && is_loopback(named));
        // Without the mark it may be either: NSQ's nsqlookupd sets none.
        if producer["bruit_member"] != true && !is_named {
            return TokenRule::Certified;
        }

        // A mesh of several hosts names this host's node by its address in the network.
        let is_here = host.parse().is_ok_and(|ip| self.env.net.interfaces().contains(&ip));
        if is_here && self.proxy.is_none() { TokenRule::ClearText } else { lookup.token_rule }
    }

    /// Whether a connection to `endpoint` does not leave this host. To a proxy elsewhere, loopback means its own host.
    #[must_use]
    pub fn stays_here(&self, endpoint: &Endpoint) -> bool {
        let is_proxy_here = self.proxy.as_ref().is_none_or(|proxy| is_loopback(proxy.endpoint.host()));
        endpoint.path().is_some() || (is_loopback(endpoint.host()) && is_proxy_here)
    }
}

/// Whether a host is `localhost` or a loopback address. No other name counts, since DNS may lead elsewhere next time.
#[must_use]
pub fn is_loopback(host: &str) -> bool {
    host.eq_ignore_ascii_case("localhost")
        || host.parse().is_ok_and(|ip: IpAddr| ip.to_canonical().is_loopback())
}

#[cfg(test)]
mod tests {
    use bruit_env::real;
    use bruit_layers::certificates::{FlagFile, Trust};
    use serde_json::json;
    use tokio::runtime::Handle;

    use super::*;
    use crate::Proxy;

    fn dialer(trust: Trust) -> Dialer {
        Dialer::new(&real::env(Handle::current(), Handle::current()), trust, None)
    }

    fn server(text: &str) -> HttpServer {
        let bare = || {
            HttpServer::plain(Endpoint::unix(text).unwrap_or_else(|| Endpoint::parse(text, None).unwrap()))
        };
        HttpServer::parse(text).map_or_else(bare, |(server, _)| server)
    }

    #[tokio::test]
    async fn a_token_leaves_the_host_only_under_a_scheme() {
        let may_get = |text| dialer(Trust::default()).check_token_for(&server(text)).is_ok();
        let own = [
            "127.0.0.1:1",
            "127.9.9.9:1",
            "[::1]:1",
            "[::ffff:127.0.0.1]:1",
            "LocalHost:1",
            "/run/http.sock",
        ];
        for text in own.into_iter().chain(["https://a", "http://a"]) {
            assert!(may_get(text), "{text}");
        }
        for text in ["a:1", "192.0.2.1:1", "[2001:db8::1]:1", "localhost.example:1", "127.0.0.1.example:1"] {
            assert!(!may_get(text), "{text}");
        }
    }

    #[tokio::test]
    async fn loopback_is_another_host_behind_a_proxy_elsewhere() {
        for (proxy, text, expected) in [
            ("http://proxy:3128", "127.0.0.1:1", false),
            ("http://proxy:3128", "https://a", true),
            ("http://127.0.0.1:3128", "127.0.0.1:1", true),
            ("http://127.0.0.1:3128", "a:1", false),
        ] {
            let dialer = dialer(Trust::default()).through(Proxy::parse(proxy).ok());
            assert_eq!(dialer.check_token_for(&server(text)).is_ok(), expected, "{text} through {proxy}");
        }
    }

    #[tokio::test]
    async fn only_a_member_or_the_named_host_gets_the_rule_of_its_lookup() {
        for (lookup, host, mark, expected) in [
            ("http://a", "b", json!(true), TokenRule::ClearText),
            ("localhost:1", "b", json!(true), TokenRule::Encrypted),
            ("http://a", "A", Value::Null, TokenRule::ClearText),
            ("localhost:1", "127.0.0.1", Value::Null, TokenRule::Encrypted),
            ("http://a", "b", Value::Null, TokenRule::Certified),
            ("http://a", "127.0.0.1", Value::Null, TokenRule::Certified),
            ("https://a", "b", json!("true"), TokenRule::Certified),
        ] {
            let producer = json!({ "broadcast_address": host, "bruit_member": mark });
            let rule = dialer(Trust::default()).rule_of_producer(&server(lookup), &producer);
            assert_eq!(rule, expected, "{producer} at {lookup}");
        }
    }

    #[tokio::test]
    async fn a_registered_host_needs_a_certificate_of_the_named_authority() {
        let named =
            Trust { authorities: Some(FlagFile { flag: "ca", path: "ca.pem".into() }), ..Trust::default() };
        let may_get = |trust, has_tls| {
            dialer(trust).check_token(&server("127.0.0.1:1").endpoint, TokenRule::Certified, has_tls).is_ok()
        };
        assert!(may_get(named.clone(), true));
        assert!(!may_get(named.clone(), false));
        assert!(!may_get(Trust { anyone: true, ..named }, true));
        assert!(!may_get(Trust::default(), true));
    }
}

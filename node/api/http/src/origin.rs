//! Protection against cross-site requests and DNS rebinding.
//!
//! A browser adds `Origin` to every request that may change something; other clients send none. So a page may only change
//! what is behind the address it came from, and that has to be an address of this node: a site may let its own name lead here.

use std::net::IpAddr;

use axum::{extract::Request, response::Response};
use bruit_config::Config;
use http::{
    HeaderMap, HeaderName, Method, StatusCode,
    header::{HOST, ORIGIN},
};

use super::reply;

/// The names under which this node's pages are opened.
#[derive(Debug, Clone)]
pub struct Origins {
    /// Names that the node hands out.
    own: Vec<String>,
    /// Names of proxies in front of it.
    proxies: Vec<String>,
}

impl Origins {
    pub fn new(config: &Config) -> Self {
        let own = config.broadcast_addresses.iter().chain([&config.hostname]).cloned().collect();
        Self { own, proxies: config.ui_hosts.clone() }
    }

    /// Accept only pages that were opened by an address, or by one of `names`.
    pub const fn of(names: Vec<String>) -> Self {
        Self { own: names, proxies: Vec::new() }
    }

    /// The answer to a request that another site's page has made; `None` for all others.
    pub fn refusal(&self, request: &Request) -> Option<Response> {
        if [Method::GET, Method::HEAD, Method::OPTIONS].contains(request.method()) {
            return None;
        }
        let origin = header(request.headers(), &ORIGIN)?;
        let host = header(request.headers(), &HOST).unwrap_or_default();
        if self.is_own(&origin, &host) {
            return None;
        }
        let name = origin.split_once("://").map_or(origin.as_str(), |(_, authority)| without_port(authority));
        let why = format!(
            "a page of {origin} may not change anything at {host}. If {name} leads to this node, start it with \
             --ui-host {name}"
        );
        Some(reply::message(StatusCode::FORBIDDEN, &why))
    }

    fn is_own(&self, origin: &str, host: &str) -> bool {
        let Some((_, authority)) = origin.split_once("://") else { return false };
        let name = without_port(authority);
        let is_among = |names: &[String]| names.iter().any(|known| known.eq_ignore_ascii_case(name));
        let is_address = name.trim_matches(['[', ']']).parse::<IpAddr>().is_ok();
        is_among(&self.proxies)
            || (authority.eq_ignore_ascii_case(host)
                && (is_address || name.eq_ignore_ascii_case("localhost") || is_among(&self.own)))
    }
}

/// A header as text. Invalid UTF-8 is replaced, so it matches no name.
fn header(headers: &HeaderMap, name: &HeaderName) -> Option<String> {
    headers.get(name).map(|value| String::from_utf8_lossy(value.as_bytes()).into_owned())
}

/// `host` of `host:port`; an IPv6 address has colons of its own.
fn without_port(authority: &str) -> &str {
    match authority.rsplit_once(':') {
        Some((host, port)) if port.bytes().all(|digit| digit.is_ascii_digit()) => host,
        _ => authority,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_page_may_change_only_the_node_from_which_it_came() {
        let origins = Origins { own: vec!["q1.shop".to_owned()], proxies: vec!["queues.shop".to_owned()] };
        for (origin, host, is_own) in [
            ("http://127.0.0.1:4151", "127.0.0.1:4151", true),
            ("http://[::1]:4151", "[::1]:4151", true),
            ("http://localhost:4151", "localhost:4151", true),
            ("http://Q1.shop:4151", "q1.shop:4151", true),
            ("https://queues.shop", "10.0.0.1:4151", true),
            ("http://127.0.0.1:8080", "127.0.0.1:4151", false),
            ("http://evil.example", "127.0.0.1:4151", false),
            // A name of the attacker's that leads here.
            ("http://evil.example:4151", "evil.example:4151", false),
            ("null", "127.0.0.1:4151", false),
            ("", "", false),
        ] {
            assert_eq!(origins.is_own(origin, host), is_own, "{origin} at {host}");
        }
    }
}

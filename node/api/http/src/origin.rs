//! Protection against cross-site requests and DNS rebinding.
//!
//! A browser adds `Origin` to every request that may change something; other clients send none. So a page may only change
//! what is behind the address it came from, and that has to be an address of this node: a site may let its own name lead here.
//!
//! Such a site's page can also read, and a browser sends no `Origin` for that. Only `Host` has the site's name then. Programs may
//! use any name, as they cannot be made to call on a stranger's behalf.

use std::net::IpAddr;

use axum::{extract::Request, response::Response};
use bruit_config::Config;
use http::{
    HeaderMap, HeaderName, Method, StatusCode,
    header::{ACCEPT_LANGUAGE, HOST, ORIGIN, USER_AGENT},
};

use super::reply::{self, ApiError};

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

    /// The refusal for a browser that has reached this server under a name that is not its own; `None` for all others.
    pub fn refusal_of_name(&self, headers: &HeaderMap) -> Option<ApiError> {
        let host = is_of_browser(headers).then(|| header(headers, &HOST))??;
        let name = without_port(&host);
        if self.is_own_name(name) || is_among(name, &self.proxies) {
            return None;
        }
        let why = format!(
            "a page of {name} may not read anything here. If {name} leads to this server, start it with --ui-host {name}"
        );
        Some(ApiError::sentence(StatusCode::FORBIDDEN, why))
    }

    fn is_own(&self, origin: &str, host: &str) -> bool {
        let Some((_, authority)) = origin.split_once("://") else { return false };
        let name = without_port(authority);
        is_among(name, &self.proxies) || (authority.eq_ignore_ascii_case(host) && self.is_own_name(name))
    }

    fn is_own_name(&self, name: &str) -> bool {
        is_beyond_sites(name) || is_among(name, &self.own)
    }
}

/// Whether no site can have a name: it is an address, or `localhost` or below that (RFC 6761).
pub fn is_beyond_sites(name: &str) -> bool {
    let top_level = name.trim_end_matches('.').rsplit('.').next().unwrap_or_default();
    top_level.eq_ignore_ascii_case("localhost") || name.trim_matches(['[', ']']).parse::<IpAddr>().is_ok()
}

/// Whether a browser may have sent a request. Some let a page replace their user agent, but all name a language. So does the `fetch`
/// of Node.js, which also sends `Sec-Fetch-Mode`: a page cannot add that, and a browser does so only where rebinding fails.
pub fn is_of_browser(headers: &HeaderMap) -> bool {
    headers.get(USER_AGENT).is_some_and(|agent| agent.as_bytes().starts_with(b"Mozilla/"))
        || (headers.contains_key(ACCEPT_LANGUAGE) && !headers.contains_key("sec-fetch-mode"))
}

/// Have a browser's request, whose name was checked here, pass as that of the `proxy` that hands it on under another name.
pub fn pass_as(proxy: &'static str, headers: &mut HeaderMap) {
    if is_of_browser(headers) {
        headers.remove(ACCEPT_LANGUAGE);
        headers.insert(USER_AGENT, http::HeaderValue::from_static(proxy));
    }
}

fn is_among(name: &str, names: &[String]) -> bool {
    names.iter().any(|known| known.eq_ignore_ascii_case(name))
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
    fn a_browser_needs_one_of_the_nodes_names_and_a_program_may_use_any() {
        let origins = Origins { own: vec!["q1.shop".to_owned()], proxies: vec!["queues.shop".to_owned()] };
        let is_refused = |host: &str, more: &[(&'static str, &str)]| {
            let pairs = [&[("host", host)], more].concat();
            let headers =
                pairs.iter().map(|(name, value)| (HeaderName::from_static(name), value.parse().unwrap()));
            origins.refusal_of_name(&headers.collect()).is_some()
        };
        let browser = [("user-agent", "Mozilla/5.0")];
        for host in [
            "10.0.0.1:4151",
            "[::1]:4151",
            "[::1]",
            "localhost",
            "q.localhost:1",
            "Q1.shop:4151",
            "queues.shop",
        ] {
            assert!(!is_refused(host, &browser), "{host}");
        }
        for host in
            ["evil.example:4151", "localhost.evil.example", "127.0.0.1.evil.example", "q1.shop.evil.example"]
        {
            assert!(is_refused(host, &browser), "{host}");
            assert!(is_refused(host, &[("user-agent", "curl/8"), ("accept-language", "*")]));
            assert!(!is_refused(host, &[("user-agent", "curl/8")]));
            assert!(!is_refused(
                host,
                &[("user-agent", "node"), ("accept-language", "*"), ("sec-fetch-mode", "cors")]
            ));
        }
    }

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

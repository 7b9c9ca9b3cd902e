//! The few variables that a sidecar reads, and warnings of those that people may expect it to read.
//!
//! It does not take all its flags as variables, as a node does. A variable that is meant for a node on the same host, such as
//! `BRUIT_HTTP_ADDRESS`, would move the ports of a sidecar that has so far ignored it.
//!
//! **Invariant:** no warning has a variable's value, which may be a secret.

use std::{collections::BTreeMap, ffi::OsString};

use bruit_client::nodes::node_address;
use bruit_fetch::{HttpServer, Proxy};
use bruit_node::PushTarget;

use crate::{daemon::trust::VARIABLE as TRUST, settings::parse_pushes, text::plain};

const PREFIX: &str = "BRUIT_";
const NODE: &str = "BRUIT_NODE";
const PROXY: &str = "BRUIT_PROXY";
const PUSH: &str = "BRUIT_PUSH";
const TOKEN: &str = "BRUIT_TOKEN";
/// These are for the client libraries, in an application that may share the environment.
const OF_CLIENTS: [&str; 2] = ["BRUIT_BIN", "BRUIT_STRICT_NAMES"];

/// The variables that are set and not empty.
pub(super) struct Environment(BTreeMap<String, String>);

/// Which of the flags that beat a variable are given.
#[derive(Clone, Copy, Default)]
pub(super) struct GivenFlags {
    pub(super) node: bool,
    pub(super) proxy: bool,
    pub(super) push: bool,
    pub(super) token_file: bool,
}

impl Environment {
    pub(super) fn new(variables: impl Iterator<Item = (OsString, OsString)>) -> Self {
        let texts = variables.map(|(name, value)| {
            (name.to_string_lossy().into_owned(), plain(&value.to_string_lossy()).to_owned())
        });
        Self(texts.filter(|(_, value)| !value.is_empty()).collect())
    }

    /// The nodes in `--node`, or else those in the variable.
    pub(super) fn nodes(&self, flag: &[HttpServer]) -> Result<Vec<HttpServer>, String> {
        let Some(list) = self.0.get(NODE).filter(|_| flag.is_empty()) else { return Ok(flag.to_vec()) };
        // The path of a Unix socket may have a comma.
        if let Ok(only) = node_address(list) {
            return Ok(vec![only]);
        }
        let parse = |text| node_address(text).map_err(|why| format!("{NODE}: {text:?} {why}"));
        let addresses = Vec::from_iter(list.split(',').flat_map(str::split_whitespace));
        if addresses.is_empty() {
            return Err(format!("{NODE} names no node: write a list such as a:4151,b:4151"));
        }
        addresses.into_iter().map(parse).collect()
    }

    /// The proxy in `--proxy`, or else the one in the variable. An empty flag means none.
    pub(super) fn proxy(&self, flag: Option<&str>) -> Result<Option<Proxy>, String> {
        let (name, url) = match (flag, self.0.get(PROXY)) {
            (Some(""), _) | (None, None) => return Ok(None),
            (Some(url), _) => ("--proxy", url),
            (None, Some(url)) => (PROXY, url.as_str()),
        };
        Proxy::parse(url).map(Some).map_err(|why| format!("{name} {why}"))
    }

    /// The entries of `--push`, or else those of the variable, which keeps a password out of the process list.
    pub(super) fn push(&self, flag: &[String]) -> Result<Vec<PushTarget>, String> {
        let (name, list) = match self.0.get(PUSH).filter(|_| flag.is_empty()) {
            Some(list) => (PUSH, list.clone()),
            None => ("--push", flag.join(",")),
        };
        parse_pushes(&list).map_err(|why| format!("{name}: {why}"))
    }

    /// A sentence for each variable that looks as if it had an effect, and has none.
    pub(super) fn ignored(&self, given: GivenFlags, has_proxy: bool) -> Vec<String> {
        let warning = |name: &String| {
            let why = self.why_ignored(name, given).or_else(|| why_proxy_is_ignored(name, has_proxy))?;
            Some(format!("{} has no effect: {why}", name.escape_debug()))
        };
        self.0.keys().filter_map(warning).collect()
    }

    fn why_ignored(&self, name: &str, given: GivenFlags) -> Option<&'static str> {
        match name {
            TRUST => None,
            NODE => given.node.then_some("--node overrides it"),
            PROXY => given.proxy.then_some("--proxy overrides it"),
            PUSH => given.push.then_some("--push overrides it"),
            TOKEN => given.token_file.then_some("--token-file overrides it"),
            _ if !name.starts_with(PREFIX) || OF_CLIENTS.contains(&name) || self.is_service_link(name) => {
                None
            }
            _ => Some(
                "a sidecar reads only BRUIT_NODE, BRUIT_PROXY, BRUIT_PUSH, BRUIT_TOKEN and BRUIT_TRUST. Use a flag of `bruit sidecar --help`, \
                 which the systemd unit takes in SIDECAR_FLAGS",
            ),
        }
    }

    /// For a Service such as `bruit-consumers`, Kubernetes gives every pod `BRUIT_CONSUMERS_SERVICE_HOST` and its like.
    fn is_service_link(&self, name: &str) -> bool {
        let services = self.0.keys().filter_map(|it| it.strip_suffix("_SERVICE_HOST"));
        services
            .filter_map(|service| name.strip_prefix(service))
            .any(|rest| rest.starts_with("_SERVICE_") || rest.starts_with("_PORT"))
    }
}

/// Many hosts set these for all programs. Following them would send a sidecar that works today through a proxy.
fn why_proxy_is_ignored(name: &str, has_proxy: bool) -> Option<&'static str> {
    match name.to_ascii_uppercase().as_str() {
        "HTTPS_PROXY" | "HTTP_PROXY" | "ALL_PROXY" if !has_proxy => {
            Some("to reach the nodes through a proxy, set --proxy or BRUIT_PROXY")
        }
        "NO_PROXY" if has_proxy => Some("all nodes are reached through the proxy"),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn of(variables: &[(&str, &str)]) -> Environment {
        Environment::new(variables.iter().map(|(name, value)| (name.into(), value.into())))
    }

    #[test]
    fn the_variable_has_a_list_of_nodes_or_one_socket() {
        let count = |text| of(&[(NODE, text)]).nodes(&[]).map(|nodes| nodes.len());
        for list in [
            "a,b",
            "a:1, b:2,",
            "a:1 b:2",
            "https://a:1 https://b:2",
            "\"a:1, b:2\"\r",
            "https://a:4152,https://b:4152",
            "::1,[::2]:1",
        ] {
            assert_eq!(count(list), Ok(2), "{list}");
        }
        assert_eq!(count("/run/a,b/http.sock"), Ok(1));
        assert!(count("a,b:c").unwrap_err().starts_with("BRUIT_NODE: \"b:c\""));
        assert!(count(",").unwrap_err().contains("names no node"));
    }

    #[test]
    fn pushes_come_from_the_variable_unless_a_flag_has_some() {
        let variables = of(&[(PUSH, "a/c=http://u:s3cret@app/a concurrency=2,b/c=http://app/b")]);
        let count = |flag: &[String]| variables.push(flag).unwrap().len();
        assert_eq!((count(&[]), count(&["x/c=http://app/x".to_owned()])), (2, 1));
        assert_eq!(variables.ignored(GivenFlags::default(), false), [""; 0]);
        let given = GivenFlags { push: true, ..GivenFlags::default() };
        assert_eq!(variables.ignored(given, false), ["BRUIT_PUSH has no effect: --push overrides it"]);

        let why = of(&[(PUSH, "a=http://u:s3cret@app/a")]).push(&[]).unwrap_err();
        assert!(why.starts_with("BRUIT_PUSH: entry 1") && !why.contains("s3cret"), "{why}");
    }

    #[test]
    fn ignored_variables_are_named_but_not_the_service_links_of_kubernetes() {
        let names = [
            "BRUIT_CONSUMERS_PORT",
            "BRUIT_CONSUMERS_PORT_4150_TCP_ADDR",
            "BRUIT_CONSUMERS_SERVICE_HOST",
            "BRUIT_CONSUMERS_SERVICE_PORT_HTTP",
            "BRUIT_NODE",
            "BRUIT_NODE_TCP_PORT",
            "BRUIT_SERVICE_HOST",
            "BRUIT_TOKEN",
            "NO_PROXY",
            "https_proxy",
        ];
        let named = |given, has_proxy| {
            let warnings = of(&names.map(|name| (name, "x"))).ignored(given, has_proxy);
            Vec::from_iter(warnings.iter().filter_map(|it| it.split(' ').next())).join(" ")
        };
        assert_eq!(named(GivenFlags::default(), false), "BRUIT_NODE_TCP_PORT https_proxy");
        let given = GivenFlags { token_file: true, ..GivenFlags::default() };
        assert_eq!(named(given, true), "BRUIT_NODE_TCP_PORT BRUIT_TOKEN NO_PROXY");
    }
}

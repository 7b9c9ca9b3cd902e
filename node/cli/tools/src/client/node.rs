//! `--node`: the one way to name a node, whatever the protocol that a command speaks with it.

use std::{
    collections::BTreeMap,
    env,
    net::{Ipv4Addr, SocketAddr},
    sync::OnceLock,
    time::Duration,
};

use anyhow::{anyhow, bail};
use bruit_client::nodes::node_address as address;
use bruit_fetch::HttpServer;
use bruit_wire::Endpoint;
use clap::{ArgMatches, Args};
use parking_lot::Mutex;
use tokio::time::timeout;

use super::{
    Access, TcpAddress,
    http::{HTTP_PORT, Http},
};
use crate::{
    terminal::{
        advice::{self, quoted},
        table::printable,
    },
    text::plain,
};

/// Environment variable that names the node, unless the flag does.
const VARIABLE: &str = "BRUIT_NODE";
/// The port of a node for clients that speak NSQ's protocol, by default.
const TCP_PORT: u16 = 4150;
/// How long to wait for a response that only makes an error clearer.
const GLANCE: Duration = Duration::from_secs(2);

/// The node that the environment names, read once per process.
static NAMED: OnceLock<HttpServer> = OnceLock::new();

/// The address for clients that a node has named, with that node's id, until a connection has shown that they belong together.
/// Later ones are not checked: a command that runs for long outlives a node that is replaced.
static UNCHECKED: Mutex<BTreeMap<String, String>> = Mutex::new(BTreeMap::new());

/// Which node to ask.
#[derive(Debug, Clone, Args)]
pub(crate) struct NodeArgs {
    /// Any node of the mesh, with its HTTP port if that is not 4151, or its Unix socket [default: 127.0.0.1] [env: BRUIT_NODE]
    #[arg(long, value_name = "HOST[:PORT]", alias = "http-address", value_parser = address)]
    node: Option<HttpServer>,
}

impl NodeArgs {
    /// Those of any command.
    pub(super) fn among(arguments: &ArgMatches) -> Self {
        Self { node: arguments.try_get_one("node").ok().flatten().cloned() }
    }

    fn named(&self) -> Option<&HttpServer> {
        self.node.as_ref().or_else(|| NAMED.get())
    }

    /// The HTTP side of the node.
    pub(crate) fn http(&self) -> Http {
        let usual = || HttpServer::plain(local(HTTP_PORT));
        let http = Http::new(self.named().cloned().unwrap_or_else(usual));
        // The next command gets there without a flag.
        if NAMED.get().is_none() && !http.is_secure() && *http.address() == local(HTTP_PORT) {
            advice::aim(|| Access::chosen().flags());
        }
        http
    }

    /// Where the node accepts clients that speak NSQ's protocol. A node that was named is asked for the port.
    ///
    /// # Errors
    /// The node cannot be reached, does not tell, or has no such port.
    pub(crate) async fn tcp_address(&self) -> anyhow::Result<TcpAddress> {
        if self.named().is_none() {
            return Ok(local(TCP_PORT).into());
        }
        self.http().tcp_address().await
    }
}

impl Http {
    /// Ask the node where it accepts clients that speak NSQ's protocol.
    ///
    /// # Errors
    /// As [`NodeArgs::tcp_address`].
    pub(crate) async fn tcp_address(&self) -> anyhow::Result<TcpAddress> {
        let server = self.server();
        let info = self.json("/info").await?;
        let host = if server.endpoint.path().is_some() { "127.0.0.1" } else { server.endpoint.host() };
        if let Some(socket) = info["tcp_socket"].as_str().and_then(Endpoint::unix) {
            if !["127.0.0.1", "::1", "localhost"].contains(&host) {
                bail!("the node at {} takes clients only on its own host, at a Unix socket", self.address());
            }
            return Ok(socket.into());
        }
        let port = info["tcp_port"].as_u64().and_then(|port| u16::try_from(port).ok());
        let address = port.and_then(|port| Endpoint::new(host, port)).ok_or_else(|| {
            anyhow!(
                "what responds at {} has no port for clients: is it an nsqlookupd? name a node",
                self.address()
            )
        })?;
        UNCHECKED.lock().extend(info["node_id"].as_str().map(|id| (address.to_string(), id.to_owned())));
        Ok(TcpAddress { endpoint: address, token_rule: server.token_rule })
    }
}

/// What to do if the usual `address` for clients has refused, although a node responds at the usual one for HTTP.
pub(super) async fn way_to_local_node(address: &Endpoint) -> Option<String> {
    if *address != local(TCP_PORT) {
        return None;
    }
    let http = Http::new(HttpServer::plain(local(HTTP_PORT)));
    let members = timeout(GLANCE, http.json("/mesh/members")).await.ok()?.ok()?;
    let own = members["members"].as_array()?.iter().find(|member| member["self"] == true)?;
    // A host name comes before the address.
    let host = printable(own["broadcast_addresses"].as_array()?.last()?.as_str()?);
    Some(format!("the node on this host takes clients elsewhere, so add --node {}", quoted(&host)))
}

/// The id of the node whose mesh has yet to be found at `address`. If its ports are forwarded, another one may be there.
pub(super) fn expected_at(address: &Endpoint) -> Option<String> {
    UNCHECKED.lock().get(&address.to_string()).cloned()
}

pub(super) fn note_connected(address: &Endpoint) {
    UNCHECKED.lock().remove(&address.to_string());
}

/// The words that give another command the node and the access of the one with these `arguments`.
pub fn flags_among(arguments: &ArgMatches) -> Vec<String> {
    match NodeArgs::among(arguments).named() {
        Some(server) => Http::new(server.clone()).flags(),
        None => Access::chosen().flags(),
    }
}

/// Read the node that the environment names.
///
/// # Errors
/// The variable holds no address.
pub fn read_variable() -> anyhow::Result<()> {
    let text = env::var_os(VARIABLE).unwrap_or_default();
    let text = text.to_string_lossy();
    let text = plain(&text);
    if !text.is_empty() {
        let server = address(text).map_err(|error| anyhow!("{VARIABLE}: {text:?} {error}"))?;
        // Only the first reading counts, and there is only one.
        let _ = NAMED.set(server);
    }
    Ok(())
}

/// The node that [`read_variable`] has found.
pub(crate) fn in_variable() -> Option<&'static HttpServer> {
    NAMED.get()
}

/// The HTTP side of the node where clients connect to `address`. `None` if that is not the usual port, so that the
/// port for HTTP is anybody's guess.
pub(crate) fn beside(address: &TcpAddress) -> Option<HttpServer> {
    let TcpAddress { endpoint, token_rule } = address;
    let endpoint = Endpoint::new(endpoint.host(), HTTP_PORT).filter(|_| endpoint.port() == TCP_PORT)?;
    let mut server = HttpServer::plain(endpoint);
    server.token_rule = *token_rule;
    Some(server)
}

fn local(port: u16) -> Endpoint {
    SocketAddr::from((Ipv4Addr::LOCALHOST, port)).into()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fake_node::FakeNode;

    fn named(flags: &[&str]) -> NodeArgs {
        #[derive(clap::Parser)]
        struct Line {
            #[command(flatten)]
            node: NodeArgs,
        }
        let line: Line = clap::Parser::try_parse_from(["x"].iter().chain(flags)).unwrap();
        line.node
    }

    #[test]
    fn a_node_is_a_host_and_the_port_of_clients_is_understood() {
        for (text, expected) in [
            ("a", "http://a:4151"),
            ("a:5151", "http://a:5151"),
            ("a:4150", "http://a:4151"),
            ("::1", "http://[::1]:4151"),
            ("https://a:4152", "https://a:4152"),
        ] {
            assert_eq!(address(text).unwrap().to_string(), expected, "{text}");
        }
        assert!(address("a b").unwrap_err().ends_with("write host:port, or a host alone for port 4151"));
        for flag in ["--node", "--http-address"] {
            assert_eq!(named(&[flag, "10.0.0.1"]).http().address().to_string(), "10.0.0.1:4151");
        }
        assert_eq!(named(&[]).http().address().to_string(), "127.0.0.1:4151");
    }

    #[tokio::test]
    async fn a_node_that_is_named_tells_its_port_for_clients() {
        assert_eq!(named(&[]).tcp_address().await.unwrap().to_string(), "127.0.0.1:4150");
        let node = FakeNode::start().await;
        let args = named(&["--node", &node.address.to_string()]);
        for (status, info, expected) in [
            (200, r#"{"version":"1.3.0","tcp_port":5150}"#, Some("127.0.0.1:5150")),
            (403, r#"{"message":"FORBIDDEN"}"#, None),
            (200, r#"{"version":"1.3.0"}"#, None),
        ] {
            let (found, asked) = tokio::join!(args.tcp_address(), node.answer(status, info));
            assert_eq!(asked, "GET /info");
            assert_eq!(found.ok().map(|address| address.to_string()).as_deref(), expected, "{info}");
        }
    }
}

//! The nodes where the messages of a consumer are published again. A node that is also read from would give back
//! what it has just received, without end.

#![expect(clippy::disallowed_types, reason = "client code, beside the node and not within it")]

use std::{
    collections::BTreeSet,
    net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket},
};

use bruit_wire::{Endpoint, TopicName};
use parking_lot::Mutex;
use tokio::net::lookup_host;

/// Any port: nothing is sent to it.
const ANY_PORT: u16 = 9;

/// See the module. The default is none.
#[derive(Debug, Default)]
pub(crate) struct Targets {
    nodes: Vec<Endpoint>,
    /// The topic to publish to, if it is not the one that is read.
    topic: Option<TopicName>,
    /// The nodes that the user knows to be left out.
    named: Mutex<BTreeSet<Endpoint>>,
}

impl Targets {
    pub(crate) fn new(nodes: &[Endpoint], topic: Option<&TopicName>) -> Self {
        Self { nodes: nodes.to_vec(), topic: topic.cloned(), named: Mutex::default() }
    }

    pub(super) const fn is_empty(&self) -> bool {
        self.nodes.is_empty()
    }

    /// Whether the node at `source` would get its own messages of `topic` back.
    pub(super) async fn include(&self, topic: &TopicName, source: &Endpoint) -> bool {
        if self.topic.as_ref().is_some_and(|target| target != topic) {
            return false;
        }
        for node in &self.nodes {
            if is_same(node, source).await {
                return true;
            }
        }
        false
    }

    /// As [`include`](Self::include), for a node that a lookup names. Tell the user once that it is left out.
    pub(super) async fn leave_out(&self, topic: &TopicName, source: &Endpoint) -> bool {
        let is_target = self.include(topic, source).await;
        if is_target && self.named.lock().insert(source.clone()) {
            remark!("bruit: {source} is a destination, so its own messages stay there");
        }
        is_target
    }
}

/// Whether two addresses lead to the same node: they have the same port, and their hosts are the same or both this
/// machine.
async fn is_same(one: &Endpoint, other: &Endpoint) -> bool {
    if one.port() != other.port() {
        return false;
    }
    if one.host().eq_ignore_ascii_case(other.host()) {
        return true;
    }
    let (one, other) = (addresses(one).await, addresses(other).await);
    one.iter().any(|ip| other.contains(ip)) || (one.iter().any(is_here) && other.iter().any(is_here))
}

/// The addresses of the host; none if its name cannot be resolved.
async fn addresses(endpoint: &Endpoint) -> Vec<IpAddr> {
    let found = lookup_host((endpoint.host(), endpoint.port())).await;
    found.map(|found| found.map(|address| address.ip().to_canonical()).collect()).unwrap_or_default()
}

/// Whether `ip` belongs to this machine: then the system also sends from it. Connecting a UDP socket sends nothing.
fn is_here(ip: &IpAddr) -> bool {
    let any: IpAddr = match ip {
        IpAddr::V4(_) => Ipv4Addr::UNSPECIFIED.into(),
        IpAddr::V6(_) => Ipv6Addr::UNSPECIFIED.into(),
    };
    let sender = UdpSocket::bind(SocketAddr::new(any, 0)).and_then(|socket| {
        socket.connect(SocketAddr::new(*ip, ANY_PORT))?;
        socket.local_addr()
    });
    ip.is_loopback() || sender.is_ok_and(|sender| sender.ip() == *ip)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn endpoint(text: &str) -> Endpoint {
        Endpoint::parse(text, None).unwrap()
    }

    fn topic(name: &str) -> TopicName {
        TopicName::new(name).unwrap()
    }

    #[tokio::test]
    async fn a_node_is_recognised_under_each_of_its_addresses() {
        for (one, other, expected) in [
            ("a.invalid:1", "A.invalid:1", true),
            ("127.0.0.1:1", "127.0.0.1:2", false),
            ("127.0.0.1:1", "127.0.0.2:1", true),
            ("127.0.0.1:1", "localhost:1", true),
            ("127.0.0.1:1", "192.0.2.1:1", false),
            ("192.0.2.1:1", "192.0.2.2:1", false),
            ("192.0.2.1:1", "[::ffff:192.0.2.1]:1", true),
        ] {
            assert_eq!(is_same(&endpoint(one), &endpoint(other)).await, expected, "{one} and {other}");
        }
    }

    #[tokio::test]
    async fn only_the_topic_that_is_published_to_would_come_back() {
        let node = endpoint("127.0.0.1:4150");
        let nodes = [endpoint("192.0.2.1:4150"), node.clone()];
        assert!(Targets::new(&nodes, None).include(&topic("t"), &node).await);
        let copy = topic("copy");
        let renamed = Targets::new(&nodes, Some(&copy));
        assert!(!renamed.include(&topic("t"), &node).await);
        assert!(renamed.include(&copy, &node).await);
        assert!(!Targets::default().include(&topic("t"), &node).await);
    }
}

//! The JSON shapes in which nsqlookupd's HTTP API describes producers.
//!
//! Consumers and nsqadmin read them. nsqadmin fails with an index error if a node's lists of topics and
//! tombstones differ in length, so both are filled together.

use serde::{Deserialize, Serialize};

use crate::TopicName;

/// The answer to bruit's own `/mesh/entrances`: where a client can go if its node fails.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Entrances {
    /// The node that has answered.
    pub node: Entrance,
    /// The id of `node`, for `mesh_of` in IDENTIFY.
    pub node_id: Option<String>,
    /// A few others, those in the client's zone first.
    pub others: Vec<Entrance>,
    pub reached: Reached,
}

/// How a client has reached a node. That tells it whether any other node would do as well.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Reached {
    /// From the node's own host.
    Locally,
    /// From another host, by one of the node's own names or addresses.
    Directly,
    /// By an address that may lead to other nodes too: a load balancer, a Kubernetes Service or an alias.
    #[default]
    #[serde(other)]
    Indirectly,
}

/// Where a node takes clients. A port that it lacks is 0.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Entrance {
    /// For the header `Bruit-Mesh-Of`.
    pub id: Option<String>,
    pub host: String,
    pub tcp_port: u16,
    pub http_port: u16,
    /// Known of other nodes only if it was asked for.
    pub https_port: u16,
    pub zone: String,
}

/// A node that consumers may connect to, as `/lookup` names it. This shape must not have a `topics` key.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct Producer<'a> {
    /// `host:port` from which the node is heard; for people to read.
    pub remote_address: String,
    pub hostname: &'a str,
    /// Name or address at which clients reach the node.
    pub broadcast_address: &'a str,
    /// Port for clients.
    pub tcp_port: u16,
    /// Port for HTTP.
    pub http_port: u16,
    /// The version of nsqd that the node behaves like.
    pub version: &'a str,
    pub topology_zone: &'a str,
    pub topology_region: &'a str,
    /// Whether it has the mesh's secret, and has not only registered. Clients send a token to no other producer unchecked.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub bruit_member: bool,
}

/// A node and its topics, as `/nodes` lists it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct Node<'a> {
    #[serde(flatten)]
    producer: Producer<'a>,
    tombstones: Vec<bool>,
    topics: Vec<TopicName>,
}

impl<'a> Node<'a> {
    /// Describe `producer` with its topics, and whether each of them is hidden from `/lookup`.
    pub fn new(producer: Producer<'a>, topics: impl Iterator<Item = (TopicName, bool)>) -> Self {
        let (topics, tombstones) = topics.unzip();
        Self { producer, tombstones, topics }
    }
}

/// A registration, as `/debug` lists it under a topic or channel. The keys are sorted, as Go sorts a map's
/// keys.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct Registration<'a> {
    /// Name or address at which clients reach the node.
    pub broadcast_address: &'a str,
    pub hostname: &'a str,
    /// Port for HTTP.
    pub http_port: u16,
    /// The node's permanent name.
    pub id: String,
    /// When the node was last heard, in nanoseconds since 1970.
    pub last_update: u64,
    /// Port for clients.
    pub tcp_port: u16,
    /// Whether `/lookup` hides the node for this topic.
    pub tombstoned: bool,
    /// Since when it is hidden, in nanoseconds since 1970; 0 if it is not, or if the time is unknown.
    pub tombstoned_at: u64,
    /// The version of nsqd that the node behaves like.
    pub version: &'a str,
}

#[cfg(test)]
mod tests {
    use super::*;

    fn producer() -> Producer<'static> {
        Producer {
            remote_address: "127.0.0.1:38108".to_owned(),
            hostname: "vm",
            broadcast_address: "127.0.0.1",
            tcp_port: 4150,
            http_port: 4151,
            version: "1.3.0",
            topology_zone: "",
            topology_region: "",
            bruit_member: false,
        }
    }

    #[test]
    fn a_registered_producer_has_the_keys_of_nsqlookupd_and_no_others() {
        assert_eq!(
            serde_json::to_string(&producer()).unwrap(),
            r#"{"remote_address":"127.0.0.1:38108","hostname":"vm","broadcast_address":"127.0.0.1","tcp_port":4150,"http_port":4151,"version":"1.3.0","topology_zone":"","topology_region":""}"#
        );
    }

    #[test]
    fn a_node_has_a_tombstone_for_every_topic() {
        let topic = |name| TopicName::new(name).unwrap();
        let node = Node::new(producer(), [(topic("a"), false), (topic("b#ephemeral"), true)].into_iter());
        assert_eq!(
            serde_json::to_string(&node).unwrap(),
            r##"{"remote_address":"127.0.0.1:38108","hostname":"vm","broadcast_address":"127.0.0.1","tcp_port":4150,"http_port":4151,"version":"1.3.0","topology_zone":"","topology_region":"","tombstones":[false,true],"topics":["a","b#ephemeral"]}"##
        );
        let idle = serde_json::to_string(&Node::new(producer(), std::iter::empty())).unwrap();
        assert!(idle.ends_with(r#","tombstones":[],"topics":[]}"#), "{idle}");
    }

    #[test]
    fn the_keys_of_a_registration_are_sorted() {
        let registration = Registration {
            broadcast_address: "127.0.0.1",
            hostname: "vm",
            http_port: 4151,
            id: "0123456789abcdef".to_owned(),
            last_update: 1_795_242_404_000_000_000,
            tcp_port: 4150,
            tombstoned: false,
            tombstoned_at: 0,
            version: "1.3.0",
        };
        assert_eq!(
            serde_json::to_string(&registration).unwrap(),
            r#"{"broadcast_address":"127.0.0.1","hostname":"vm","http_port":4151,"id":"0123456789abcdef","last_update":1795242404000000000,"tcp_port":4150,"tombstoned":false,"tombstoned_at":0,"version":"1.3.0"}"#
        );
    }
}

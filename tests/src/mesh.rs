//! Several nodes at once, and queries about the mesh.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::SocketAddr,
    ops::{Index, IndexMut},
    path::{Path, PathBuf},
};

use serde_json::Value;

use crate::{Node, Options, Reply, wait};

/// Running nodes that know each other. The first one is the seed of the rest.
#[derive(Debug)]
pub struct Mesh {
    nodes: Vec<Node>,
}

impl Mesh {
    /// Start `count` nodes and wait until each sees all others.
    pub fn start(count: usize) -> Self {
        Self::start_with(count, &Options::new())
    }

    /// Like [`start`](Self::start), for tests of a node's absence: no replica takes its place, however long it is away.
    pub fn without_failover(count: usize) -> Self {
        Self::start_with(count, &Options::new().arg("--copies=1"))
    }

    /// Like [`start`](Self::start), with `options` for every node.
    pub fn start_with(count: usize, options: &Options) -> Self {
        let mut mesh = Self { nodes: vec![options.clone().start()] };
        for _ in 1..count {
            mesh.nodes.push(options.clone().join(&mesh[0]).start());
        }
        mesh.wait_until_whole();
        mesh
    }

    /// Add a running node.
    pub fn push(&mut self, node: Node) {
        self.nodes.push(node);
    }

    /// All nodes, including killed ones.
    pub fn iter(&self) -> impl Iterator<Item = &Node> {
        self.nodes.iter()
    }

    /// Wait until every node considers exactly the nodes of this mesh alive, and would remember its mesh after a crash.
    pub fn wait_until_whole(&self) {
        let all: BTreeSet<String> = self.nodes.iter().map(Node::id).collect();
        for node in &self.nodes {
            wait::until("every node sees every node", || node.alive() == all);
        }
        for node in self.nodes.iter().filter(|_| all.len() > 1) {
            wait::until("every node has saved a peer", || node.remembers_peer());
        }
    }

    /// Give every node an empty topic that has had a message there. Links to such a node stay open while they are idle.
    pub fn publish_once(&self, topic: &str) {
        self.nodes.iter().for_each(|node| node.client().publish(topic, "gone"));
        self[0].http().post_ok(&format!("/topic/empty?topic={topic}"), "");
    }

    /// Wait until all nodes give the same answer to a GET, and return it.
    pub fn agreement(&self, target: &str) -> Reply {
        let mut answer = None;
        wait::until(&format!("all nodes agree on {target}"), || {
            let answers: Vec<Reply> = self.nodes.iter().map(|node| node.http().get(target)).collect();
            answer = answers.first().cloned();
            answers.iter().all(|reply| reply.outcome() == answers[0].outcome())
        });
        answer.expect("a mesh has nodes")
    }

    /// Wait until a lookup of `topic` on every node names exactly the nodes at `places`.
    pub fn wait_for_producers(&self, topic: &str, places: &[usize]) {
        let expected: BTreeSet<u16> = places.iter().map(|place| self[*place].tcp_address().port()).collect();
        for node in &self.nodes {
            node.wait_for_producers(topic, &expected);
        }
    }
}

impl Index<usize> for Mesh {
    type Output = Node;

    fn index(&self, place: usize) -> &Node {
        &self.nodes[place]
    }
}

impl IndexMut<usize> for Mesh {
    fn index_mut(&mut self, place: usize) -> &mut Node {
        &mut self.nodes[place]
    }
}

impl Options {
    /// Join a running node.
    pub fn join(self, seed: &Node) -> Self {
        self.join_address(seed.gossip_address())
    }

    /// Join the node at an address.
    pub fn join_address(self, seed: SocketAddr) -> Self {
        self.arg(format!("--join={seed}"))
    }

    /// Have the secret that all such nodes share. With tokens, client certificates or a Unix socket, a node joins no mesh without one.
    pub fn shared_secret(self) -> Self {
        self.variable("BRUIT_CLUSTER_SECRET", "ab".repeat(32))
    }

    /// Read the cluster's secret from a file.
    pub fn secret(self, file: &Path) -> Self {
        self.arg(format!("--cluster-secret-file={}", file.display()))
    }
}

impl Node {
    /// Whether the data directory names another node. It does so a moment after they have met.
    fn remembers_peer(&self) -> bool {
        let peers = std::fs::read_to_string(self.data_path().join("peers")).unwrap_or_default();
        peers.lines().any(|line| line.parse::<SocketAddr>().is_ok())
    }

    /// The rows of `GET /mesh/members`.
    pub fn member_rows(&self) -> Vec<Value> {
        let reply = self.http().get("/mesh/members");
        assert_eq!(reply.status, 200, "{reply:?}");
        reply.json()["members"].as_array().expect("a list of members").clone()
    }

    /// This node's own id.
    pub fn id(&self) -> String {
        let reply = self.http().get("/mesh/members").json();
        reply["node"].as_str().unwrap_or_else(|| panic!("a node has an id: {reply}")).to_owned()
    }

    /// The state of every member that this node remembers, by id.
    pub fn members(&self) -> BTreeMap<String, String> {
        let text = |row: &Value, key: &str| row[key].as_str().unwrap_or_default().to_owned();
        self.member_rows().iter().map(|row| (text(row, "id"), text(row, "state"))).collect()
    }

    /// Ids of the nodes that this node considers alive, itself included.
    pub fn alive(&self) -> BTreeSet<String> {
        self.members().into_iter().filter(|(_, state)| state == "alive").map(|(id, _)| id).collect()
    }

    /// Address for QUIC connections from other nodes.
    pub fn mesh_address(&self) -> SocketAddr {
        let rows = self.member_rows();
        let own = rows.iter().find(|row| row["self"] == true).expect("a node is a member of its mesh");
        own["mesh_address"].as_str().and_then(|text| text.parse().ok()).expect("it has a QUIC address")
    }

    /// `GET /mesh/stats`.
    pub fn mesh_stats(&self) -> Value {
        self.http().get("/mesh/stats").json()
    }

    /// How many datagrams were dropped for `reason`.
    pub fn dropped(&self, reason: &str) -> u64 {
        self.mesh_stats()["dropped_packets"][reason].as_u64().unwrap_or_default()
    }

    /// TCP ports that `GET /lookup` names for a topic, or `None` if the topic is unknown.
    pub fn producers(&self, topic: &str) -> Option<BTreeSet<u16>> {
        let reply = self.http().get(&format!("/lookup?topic={}", topic.replace('#', "%23")));
        if reply.status == 404 {
            return None;
        }
        let found = reply.json();
        let producers = found["producers"].as_array().unwrap_or_else(|| panic!("no producers in {found}"));
        let port = |producer: &Value| producer["tcp_port"].as_u64().and_then(|port| u16::try_from(port).ok());
        Some(producers.iter().map(|producer| port(producer).expect("a producer has a port")).collect())
    }

    /// Wait until a lookup of `topic` names exactly the TCP ports in `expected`.
    pub fn wait_for_producers(&self, topic: &str, expected: &BTreeSet<u16>) {
        wait::until(&format!("{topic} is found at {expected:?}"), || {
            self.producers(topic).is_some_and(|found| found == *expected)
        });
    }

    /// Wait until a lookup no longer knows `topic`.
    pub fn wait_until_unknown(&self, topic: &str) {
        wait::until(&format!("{topic} is not known any more"), || self.producers(topic).is_none());
    }

    /// `GET /topics`.
    pub fn topic_names(&self) -> BTreeSet<String> {
        names(&self.http().get("/topics").json()["topics"])
    }

    /// `GET /channels` of a topic.
    pub fn channel_names(&self, topic: &str) -> BTreeSet<String> {
        names(&self.http().get(&format!("/channels?topic={topic}")).json()["channels"])
    }

    /// Wait until `GET /channels` of a topic lists `channel`.
    pub fn wait_for_channel_name(&self, topic: &str, channel: &str) {
        wait::until(&format!("{topic}/{channel} is known"), || self.channel_names(topic).contains(channel));
    }

    /// The links in `/stats` through which this node gets a channel's messages from other nodes.
    pub fn links(&self, topic: &str, channel: &str) -> Vec<Value> {
        let stats = self.channel_stats(topic, channel);
        let links = stats.as_ref().and_then(|stats| stats["relays"].as_array());
        links.cloned().unwrap_or_default()
    }

    /// Wait until a channel has exactly `count` links, all of them open.
    pub fn wait_for_links(&self, topic: &str, channel: &str, count: usize) {
        wait::until(&format!("{topic}/{channel} has {count} links"), || {
            let links = self.links(topic, channel);
            links.len() == count && links.iter().all(|link| link["state"] == "open")
        });
    }

    /// Other nodes that consume a channel of this node for their own clients.
    pub fn relay_clients(&self, topic: &str, channel: &str) -> Vec<Value> {
        let stats = self.channel_stats(topic, channel);
        let clients = stats.as_ref().and_then(|stats| stats["relay_clients"].as_array());
        clients.cloned().unwrap_or_default()
    }

    /// Wait until exactly `count` other nodes consume a channel of this node.
    pub fn wait_for_relay_clients(&self, topic: &str, channel: &str, count: usize) {
        wait::until(&format!("{count} nodes consume {topic}/{channel}"), || {
            self.relay_clients(topic, channel).len() == count
        });
    }

    /// Wait until a channel of this node has exactly `count` consumers, local or relayed, and all of them can take
    /// messages.
    pub fn wait_for_ready(&self, topic: &str, channel: &str, count: usize) {
        wait::until(&format!("{count} consumers of {topic}/{channel} are ready"), || {
            let stats = self.channel_stats(topic, channel).unwrap_or_default();
            let mut clients = self.relay_clients(topic, channel);
            clients.extend(stats["clients"].as_array().cloned().unwrap_or_default());
            clients.len() == count && clients.iter().all(|client| client["ready_count"] != 0)
        });
    }

    /// Wait until a channel has no messages left on this node: none queued, in flight or deferred.
    pub fn wait_until_done(&self, topic: &str, channel: &str) {
        wait::until(&format!("nothing of {topic}/{channel} is left"), || {
            self.channel_stats(topic, channel).is_some_and(|stats| {
                ["depth", "in_flight_count", "deferred_count"].iter().all(|count| stats[*count] == 0)
            })
        });
    }

    /// Wait until this node sees the node `id` in `state`.
    pub fn wait_for_state(&self, id: &str, state: &str) {
        wait::until(&format!("node {id} is {state}"), || {
            self.members().get(id).is_some_and(|found| found == state)
        });
    }
}

/// Write a file with a cluster secret that repeats one hexadecimal digit. Dropping the returned directory deletes
/// it.
pub fn secret_file(digit: char) -> (tempfile::TempDir, PathBuf) {
    let directory = tempfile::tempdir().expect("a temporary directory");
    let path = directory.path().join("secret");
    std::fs::write(&path, format!("{}\n", digit.to_string().repeat(64))).expect("a file can be written");
    (directory, path)
}

fn names(list: &Value) -> BTreeSet<String> {
    let list = list.as_array().unwrap_or_else(|| panic!("{list} is no list of names"));
    list.iter().map(|name| name.as_str().expect("a name is text").to_owned()).collect()
}

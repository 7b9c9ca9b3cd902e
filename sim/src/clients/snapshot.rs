//! What a node answers when it is asked for everything it knows of the mesh.

use std::{
    collections::{BTreeMap, BTreeSet},
    io,
};

use serde_json::Value;

use crate::client::{get_json, http};

/// The answers of one node.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Snapshot {
    /// The state of each member, by gossip address.
    pub members: BTreeMap<String, String>,
    /// Every topic that the node names.
    pub topics: BTreeSet<String>,
    /// The channels that it names for each topic.
    pub channels: BTreeMap<String, BTreeSet<String>>,
    /// The producers of each topic, as `address:port`. A topic without an entry does not exist, says the node.
    pub producers: BTreeMap<String, BTreeSet<String>>,
    /// The topics of every node that it names, by `address:port`.
    pub nodes: BTreeMap<String, BTreeSet<String>>,
    /// The topics that it holds itself, with their channels.
    pub held: BTreeMap<String, BTreeSet<String>>,
    /// The channels among them that are paused, with their topics.
    pub paused: BTreeSet<(String, String)>,
}

impl Snapshot {
    /// Ask `host` for everything, including the producers of every topic that it names and of `others`.
    ///
    /// # Errors
    /// When the node does not answer, or not in NSQ's form.
    pub async fn take(host: &str, others: &BTreeSet<String>) -> io::Result<Self> {
        let members = get_json(host, "/mesh/members").await?;
        let members = entries(&members, "members")?
            .map(|member| (text(&member["gossip_address"]), text(&member["state"])));
        // A machine in the place of one that burnt has its address. The last entry counts.
        let mut members: Vec<(String, String)> = members.collect();
        members.sort_by_key(|(_, state)| state == "alive");
        let topics: BTreeSet<String> = texts(&get_json(host, "/topics").await?, "topics")?;
        let (mut channels, mut producers) = (BTreeMap::new(), BTreeMap::new());
        for topic in topics.union(others) {
            let query = topic.replace('#', "%23");
            let (status, body) = http("GET", host, &format!("/lookup?topic={query}")).await?;
            if status == 404 {
                continue;
            }
            let found: Value = serde_json::from_slice(&body)?;
            producers.insert(topic.clone(), entries(&found, "producers")?.map(address).collect());
            channels.insert(topic.clone(), Self::channels(host, topic).await?);
        }
        let nodes = get_json(host, "/nodes").await?;
        let nodes = entries(&nodes, "producers")?;
        let nodes: io::Result<_> = nodes.map(|node| Ok((address(node), texts(node, "topics")?))).collect();
        let (held, paused) = (Self::held(host).await?, Self::paused(host).await?);
        Ok(Self {
            members: members.into_iter().collect(),
            topics,
            channels,
            producers,
            nodes: nodes?,
            held,
            paused,
        })
    }

    pub(super) async fn stats(host: &str) -> io::Result<Value> {
        get_json(host, "/stats?format=json&include_clients=false").await
    }

    /// Return the topics that the node holds itself, with their channels.
    ///
    /// # Errors
    /// As [`Snapshot::take`].
    pub async fn held(host: &str) -> io::Result<BTreeMap<String, BTreeSet<String>>> {
        let stats = Self::stats(host).await?;
        let held = entries(&stats, "topics")?.map(|topic| {
            let channels = entries(topic, "channels")?.map(|channel| text(&channel["channel_name"]));
            Ok((text(&topic["topic_name"]), channels.collect()))
        });
        held.collect()
    }

    /// Return the paused channels that the node holds, with their topics.
    async fn paused(host: &str) -> io::Result<BTreeSet<(String, String)>> {
        let stats = Self::stats(host).await?;
        let mut paused = BTreeSet::new();
        for topic in entries(&stats, "topics")? {
            let channels = entries(topic, "channels")?.filter(|channel| channel["paused"] == true);
            paused
                .extend(channels.map(|channel| (text(&topic["topic_name"]), text(&channel["channel_name"]))));
        }
        Ok(paused)
    }

    /// Return the channels that the node names for `topic`.
    ///
    /// # Errors
    /// As [`Snapshot::take`], and when there is no such topic.
    pub async fn channels(host: &str, topic: &str) -> io::Result<BTreeSet<String>> {
        let path = format!("/channels?topic={}", topic.replace('#', "%23"));
        texts(&get_json(host, &path).await?, "channels")
    }
}

fn entries<'v>(value: &'v Value, key: &str) -> io::Result<impl Iterator<Item = &'v Value>> {
    let missing = || io::Error::other(format!("there is no list {key:?} in {value}"));
    Ok(value[key].as_array().ok_or_else(missing)?.iter())
}

fn texts(value: &Value, key: &str) -> io::Result<BTreeSet<String>> {
    Ok(entries(value, key)?.map(text).collect())
}

fn text(value: &Value) -> String {
    value.as_str().map_or_else(|| value.to_string(), str::to_owned)
}

fn address(producer: &Value) -> String {
    format!("{}:{}", text(&producer["broadcast_address"]), producer["tcp_port"])
}

//! Figures on a node's links, for `/stats`, `/mesh/stats` and `/metrics`.

use std::{collections::BTreeMap, net::SocketAddr, time::Duration};

use bruit_delivery::client::ClientStats;
use bruit_gossip::{NodeId, View};
use bruit_wire::{ChannelName, TopicName};
use serde::{Serialize, Serializer};

use super::{
    Relays,
    feed::Feed,
    reconcile::{Attempt, LinkState},
};

/// Messages relayed from and to another node since the start.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct Totals {
    /// Messages from the other node to consumers here.
    pub(super) received: u64,
    /// Messages to the other node, for its consumers.
    pub(super) sent: u64,
}

/// A link to an owner as `/stats` shows it. Its counts are zero unless it is open.
#[derive(Debug, Clone, Serialize)]
pub struct LinkReport {
    /// The owner.
    pub node: NodeId,
    /// The owner's address for QUIC.
    pub address: SocketAddr,
    /// `opening`, `open` or `waiting`.
    pub state: &'static str,
    /// Messages that the owner may still send.
    pub credit: u64,
    /// Messages received and not yet answered.
    pub in_flight: u64,
    /// Messages received over this link.
    pub received: u64,
    /// Messages of this link that consumers here have finished.
    pub finished: u64,
    /// Messages that wait at the owner for credit, as it last said.
    pub waiting: u64,
    /// The round-trip time to the owner, if measured.
    #[serde(rename = "rtt_us", serialize_with = "in_microseconds")]
    pub rtt: Option<Duration>,
}

/// All relaying of a node, in both directions.
#[derive(Debug, Clone, Default, Serialize)]
pub struct RelayReport {
    /// Links to other nodes, by state.
    pub links: BTreeMap<&'static str, u64>,
    /// Links from other nodes to channels here.
    pub guests: u64,
    /// Nodes that messages were relayed to or from, or that have a link.
    pub peers: Vec<PeerReport>,
}

/// What was relayed to and from one other node.
#[derive(Debug, Clone, Serialize)]
pub struct PeerReport {
    pub node: NodeId,
    pub host: String,
    /// Messages from the other node, since this node started.
    pub received: u64,
    /// Messages to the other node, since this node started.
    pub sent: u64,
    /// Messages that the other node may still send, over all links to it.
    pub credit: u64,
    /// The round-trip time to the other node, if measured.
    #[serde(rename = "rtt_us", serialize_with = "in_microseconds")]
    pub rtt: Option<Duration>,
}

impl Relays {
    /// The links of a channel, by owner.
    pub fn links_of(&self, topic: &TopicName, channel: &ChannelName) -> Vec<LinkReport> {
        let view = self.mesh.view();
        let report = |(feed, owner, attempt): (&Feed, NodeId, &Attempt)| {
            let stats = feed.link_stats(owner).unwrap_or_default();
            LinkReport {
                node: owner,
                address: attempt.origin.at.mesh(),
                state: attempt.state.as_str(),
                credit: stats.credit,
                in_flight: stats.in_flight,
                received: stats.received,
                finished: stats.finished,
                waiting: stats.waiting,
                rtt: rtt(&view, owner),
            }
        };
        self.feeds.lock().links_of(&(topic.clone(), channel.clone())).map(report).collect()
    }

    /// The consumer here that holds a message which has come over a link.
    pub fn holder(
        &self,
        queue: &(TopicName, ChannelName),
        owner: NodeId,
        sequence: u64,
    ) -> Option<ClientStats> {
        let client =
            self.feeds.lock().links_of(queue).next().and_then(|(feed, ..)| feed.holder(owner, sequence));
        client.map(|client| client.stats())
    }

    /// All figures on relaying.
    pub fn report(&self) -> RelayReport {
        let view = self.mesh.view();
        let mut links = BTreeMap::from(LinkState::WORDS.map(|word| (word, 0)));
        let mut peers = BTreeMap::new();
        let peer = |node, totals: Totals| PeerReport {
            node,
            host: view
                .member(node)
                .and_then(|member| member.about.as_ref())
                .map_or_else(String::new, |about| about.hostname.clone()),
            received: totals.received,
            sent: totals.sent,
            credit: 0,
            rtt: rtt(&view, node),
        };
        for (node, totals) in &*self.totals.lock() {
            peers.insert(*node, peer(*node, *totals));
        }
        for (feed, owner, attempt) in self.feeds.lock().links() {
            *links.entry(attempt.state.as_str()).or_default() += 1;
            let stats = feed.link_stats(owner).unwrap_or_default();
            peers.entry(owner).or_insert_with(|| peer(owner, Totals::default())).credit += stats.credit;
        }
        let guests = self.guests.lock().count() as u64;
        RelayReport { links, guests, peers: peers.into_values().collect() }
    }

    /// How many messages have gone to the consumers of each other node.
    pub fn sent(&self) -> Vec<(NodeId, u64)> {
        self.totals.lock().iter().map(|(node, totals)| (*node, totals.sent)).collect()
    }

    pub(super) fn count_out(&self, to: NodeId, count: u64) {
        self.totals.lock().entry(to).or_default().sent += count;
    }

    pub(super) fn count_in(&self, from: NodeId, count: u64) {
        self.totals.lock().entry(from).or_default().received += count;
    }

    /// Drop the figures of nodes that the mesh has forgotten.
    pub(super) fn forget_strangers(&self, view: &View) {
        self.totals.lock().retain(|node, _| view.member(*node).is_some());
    }
}

impl LinkState {
    const WORDS: [&'static str; 3] = ["opening", "open", "waiting"];

    const fn as_str(self) -> &'static str {
        let [opening, open, waiting] = Self::WORDS;
        match self {
            Self::Opening => opening,
            Self::Open => open,
            Self::Waiting(_) => waiting,
        }
    }
}

fn rtt(view: &View, node: NodeId) -> Option<Duration> {
    view.member(node).and_then(|member| member.rtt)
}

fn in_microseconds<S: Serializer>(rtt: &Option<Duration>, serializer: S) -> Result<S::Ok, S::Error> {
    rtt.map(|rtt| u64::try_from(rtt.as_micros()).unwrap_or(u64::MAX)).serialize(serializer)
}

//! The plan of a run: its nodes, their faults and their clients. A [`Scenario`](crate::scenario::Scenario) draws a
//! plan from the dice, or a test writes one down.

pub mod clients;
pub mod export;
pub mod faults;

use std::time::Duration;

use bruit_machine::dice::Dice;

pub use self::{
    clients::{Clients, Consumer, Deletion, Errand, Publisher},
    faults::Faults,
};

/// The plan of one run.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Plan {
    /// The nodes.
    pub nodes: Nodes,
    /// What is done to the nodes, and to the network between them.
    pub faults: Faults,
    /// The topics that publishers and consumers use.
    pub topics: Vec<Topic>,
    /// The clients of the nodes.
    pub clients: Clients,
}

/// The nodes of a run. A single one is a mesh of one.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Nodes {
    /// Number of members.
    pub members: usize,
    /// How they find each other.
    pub joining: Joining,
    /// When each of them starts.
    pub starts: Vec<Duration>,
    /// A node beside the members that tries to join and must be kept out.
    pub stranger: Option<Stranger>,
    /// A member that leaves for good.
    pub gone: Option<usize>,
    /// Whether the ids of all nodes have the same tag, so that it does not tell their messages apart.
    pub namesakes: bool,
    /// Whether consumers also get messages that other nodes hold.
    pub relays: bool,
    /// Whether replicas are expected to serve absent owners.
    pub fails_over: bool,
    /// Whether publishes are refused that only one node can keep.
    pub refuses_alone: bool,
    /// Size of a segment, bytes.
    pub segment_size: u64,
    /// Memory for recent messages, bytes.
    pub cache_bytes: usize,
}

/// The address that a node is told to join.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Joining {
    /// The first node's, even for the first node itself.
    First,
    /// A name that resolves to all nodes.
    Everyone,
    /// The next node's. The last node gets the first one's.
    Next,
    /// That of the first node of its half, until an errand joins the halves.
    Halves,
}

/// Why a node is not a member.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Stranger {
    /// It has another secret.
    OtherSecret,
    /// It has the secret, but names another cluster.
    OtherCluster,
}

/// How many nodes there are, and where consumers get their messages from.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Setting {
    /// One node.
    Alone,
    /// Several nodes, each with consumers of its own messages.
    Mesh,
    /// Several nodes, with consumers on a few of them, which get the messages of all.
    Relay,
    /// Like `Relay`, and replicas serve the messages of nodes that are away or lost.
    Copies,
}

/// One topic of a run.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Topic {
    /// Its name on the wire.
    pub name: String,
    /// What `OK` promises.
    pub durability: Durability,
    /// Its channels.
    pub channels: Vec<Channel>,
}

/// One channel of a run.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Channel {
    /// Its name on the wire.
    pub name: String,
    /// Whether it is deleted with its last consumer.
    pub ephemeral: bool,
}

/// How a node keeps a topic's messages.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Durability {
    /// Synced before `OK`.
    Fsync,
    /// Written before `OK`: a power loss may take them.
    Os,
    /// In memory: nothing is promised.
    Memory,
}

/// A channel, as indices into [`Plan::topics`] and [`Topic::channels`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Place {
    /// Index of the topic.
    pub topic: usize,
    /// Index of the channel in its topic.
    pub channel: usize,
}

impl Plan {
    /// Draw a plan without faults.
    pub fn new(setting: Setting, dice: &mut Dice) -> Self {
        let nodes = Nodes::new(setting, dice);
        let faults = Faults::none(nodes.members, dice);
        let topics = if nodes.members == 1 { dice.between(1, 3) } else { 3 };
        let topics = (0..topics).map(|index| topic(index, dice)).collect();
        let clients = Clients::default();
        let mut plan = Self { nodes, faults, topics, clients };
        plan.clients = Clients::new(&plan, dice);
        plan
    }

    /// Return the topic at `index`.
    ///
    /// # Panics
    /// When `index` is not from this plan.
    pub fn topic(&self, index: usize) -> &Topic {
        &self.topics[index]
    }

    /// Return the channel at `place`.
    ///
    /// # Panics
    /// When `place` is not from this plan.
    pub fn channel(&self, place: Place) -> &Channel {
        &self.topics[place.topic].channels[place.channel]
    }

    /// Return the name of a channel with its topic's, for findings.
    pub fn name(&self, place: Place) -> String {
        format!("{}/{}", self.topic(place.topic).name, self.channel(place).name)
    }

    /// Return all channels, in order.
    pub fn places(&self) -> impl Iterator<Item = Place> {
        let channels = |(topic, of): (usize, &Topic)| {
            (0..of.channels.len()).map(move |channel| Place { topic, channel })
        };
        self.topics.iter().enumerate().flat_map(channels)
    }

    /// Return the channels whose messages are promised to be kept.
    pub fn kept_places(&self) -> impl Iterator<Item = Place> {
        self.places().filter(|place| self.is_kept(*place))
    }

    /// Whether a channel's messages are promised to be kept.
    pub fn is_kept(&self, place: Place) -> bool {
        self.topic(place.topic).durability != Durability::Memory && !self.channel(place).ephemeral
    }
}

impl Nodes {
    fn new(setting: Setting, dice: &mut Dice) -> Self {
        let members = match (setting, dice.below(20)) {
            (Setting::Alone, _) => 1,
            (_, 0..12) => 3,
            (_, 12..18) => dice.between(4, 5),
            _ => dice.between(6, 10),
        };
        let members = usize::try_from(members).unwrap_or(1);
        let relays = matches!(setting, Setting::Relay | Setting::Copies);
        Self {
            members,
            joining: [Joining::First, Joining::Everyone, Joining::Next][dice.index(3)],
            starts: vec![Duration::ZERO; members],
            stranger: None,
            gone: None,
            namesakes: relays && dice.chance(200),
            relays,
            fails_over: setting == Setting::Copies,
            refuses_alone: setting == Setting::Copies,
            segment_size: 4096 * [16, 32, 64][dice.index(3)],
            cache_bytes: [0, 16, 256, 4096][dice.index(4)] * 1024,
        }
    }

    /// Return turmoil's names for the hosts of all nodes, the stranger's last.
    pub fn names(&self) -> Vec<String> {
        let members = (0..self.members).map(|at| format!("node{at}"));
        members.chain(self.stranger.map(|_| "stranger".to_owned())).collect()
    }

    /// Return the members that stay. Clients use only these.
    pub fn staying(&self) -> Vec<usize> {
        (0..self.members).filter(|at| self.gone != Some(*at)).collect()
    }

    /// Return the first node of the second half, for a mesh that starts in two halves.
    pub fn half(&self) -> usize {
        self.members / 2
    }
}

fn topic(index: u64, dice: &mut Dice) -> Topic {
    let durability = match dice.below(10) {
        0 => Durability::Memory,
        1 | 2 => Durability::Os,
        _ => Durability::Fsync,
    };
    let name = match durability {
        Durability::Fsync => format!("orders{index}"),
        Durability::Os => format!("os-clicks{index}"),
        Durability::Memory => format!("live{index}#ephemeral"),
    };
    let channels = (0..dice.between(1, 3)).map(|index| {
        // The first channel is never ephemeral, so that every topic has one for its backlog.
        let ephemeral = index > 0 && dice.chance(200);
        let name = if ephemeral { format!("tail{index}#ephemeral") } else { format!("archive{index}") };
        Channel { name, ephemeral }
    });
    Topic { name, durability, channels: channels.collect() }
}

//! Which nodes and registered nsqds have which topics, as of one request.

use std::{
    collections::BTreeSet,
    net::{IpAddr, SocketAddr},
    sync::Arc,
};

use bruit_broker::Broker;
use bruit_cluster::Vantage;
use bruit_config::NSQ_VERSION;
use bruit_gossip::{About, Holding, Member, NodeId, View};
use bruit_wire::{TopicName, lookup};

use crate::http::HttpState;

pub(crate) struct Directory {
    view: Arc<View>,
    broker: Arc<Broker>,
    /// The addresses of this host that the mesh knows.
    here: Vec<IpAddr>,
}

/// A node that holds a topic.
pub(crate) struct TopicOwner<'a> {
    pub(crate) id: NodeId,
    pub(crate) member: &'a Member,
    pub(crate) about: &'a About,
    /// Whether it is hidden from `/lookup` for this topic.
    pub(crate) tombstoned: bool,
}

/// A member or a registered nsqd, with what is known about it.
type Shown<'a> = (&'a Member, &'a About);

impl Directory {
    /// Take the current view of the mesh, including everything that this node has done so far.
    pub(crate) async fn now(state: &HttpState) -> Self {
        let view = state.mesh.current_view().await;
        let here = view.member(view.me()).map(addresses).unwrap_or_default();
        Self { view, broker: Arc::clone(&state.broker), here }
    }

    pub(crate) fn view(&self) -> &View {
        &self.view
    }

    /// All topics but the events, which tools that archive or delete "every topic" must not find.
    pub(crate) fn topics(&self) -> Vec<TopicName> {
        self.view.topics().into_iter().filter(|topic| !self.broker.is_reserved(topic.as_str())).collect()
    }

    /// The live nodes that accept clients, by id, then the nsqds registered at them.
    pub(crate) fn live(&self) -> impl Iterator<Item = Shown<'_>> {
        let me = self.view.me();
        let live = move |member: &&Member| member.peer.id == me || member.is_live();
        let members = self.view.members().iter().filter(live).filter_map(shown);
        let members = members.filter(|(_, about)| about.tcp_port != 0);
        let mut seen = BTreeSet::new();
        members.chain(self.registrants().filter(move |(_, about)| seen.insert(about.endpoints().next())))
    }

    /// Find a member or a registered nsqd by its id.
    pub(crate) fn find(&self, id: NodeId) -> Option<Shown<'_>> {
        let member = self.view.member(id).and_then(shown);
        member.or_else(|| self.registrants().find(|(member, _)| member.peer.id == id))
    }

    fn registrants(&self) -> impl Iterator<Item = Shown<'_>> {
        self.view.registrants().filter_map(shown)
    }

    /// All registrations of the nsqd to which this one belongs; it may have registered at several nodes.
    fn twins(&self, id: NodeId) -> impl Iterator<Item = NodeId> {
        let own = self.registrants().find(|(member, _)| member.peer.id == id);
        let endpoint = own.and_then(|(_, about)| about.endpoints().next());
        let twins = self.registrants().filter(move |(_, about)| about.endpoints().next() == endpoint);
        twins.map(|(member, _)| member.peer.id)
    }

    /// The nodes that hold the topic, by id, then the registrations of nsqds that hold it. An nsqd registered at
    /// several nodes appears once for each of them.
    pub(crate) fn registrations(&self, topic: &str) -> Vec<TopicOwner<'_>> {
        let producers = self.view.producers(topic).into_iter().chain(self.view.registered_producers(topic));
        let owners = producers.filter_map(|producer| {
            let (member, about) = shown(producer.member)?;
            Some(TopicOwner { id: member.peer.id, member, about, tombstoned: producer.tombstoned })
        });
        owners.collect()
    }

    /// Like [`registrations`](Self::registrations), with each nsqd only once.
    pub(crate) fn owners(&self, topic: &str) -> Vec<TopicOwner<'_>> {
        let mut seen = BTreeSet::new();
        let mut owners = self.registrations(topic);
        owners.retain(|owner| {
            owner.about.registered_from.is_none() || seen.insert(owner.about.endpoints().next())
        });
        owners
    }

    /// The topics of a node, or of an nsqd at all nodes where it has registered, by name.
    pub(crate) fn holdings(&self, id: NodeId) -> Vec<Holding> {
        let mut holdings = self.view.held_topics(id);
        for twin in self.twins(id).filter(|twin| *twin != id) {
            holdings.extend(self.view.held_topics(twin));
        }
        holdings.retain(|held| !self.broker.is_reserved(held.topic.as_str()));
        holdings.sort_by(|one, other| one.topic.cmp(&other.topic));
        holdings.dedup_by(|later, first| later.topic == first.topic);
        holdings
    }

    /// Describe a node to `client`.
    pub(crate) fn producer<'a>(
        &self,
        member: &Member,
        about: &'a About,
        client: Option<SocketAddr>,
    ) -> lookup::Producer<'a> {
        lookup::Producer {
            remote_address: member.peer.gossip.to_string(),
            hostname: &about.hostname,
            broadcast_address: self.address(member, about, client),
            tcp_port: about.tcp_port,
            http_port: about.http_port,
            version: version(about),
            topology_zone: &about.topology_zone,
            topology_region: &about.topology_region,
            bruit_member: about.registered_from.is_none(),
        }
    }

    /// Whether `client` can connect to a node, as far as the node's own word goes.
    pub(crate) fn is_open_to(&self, (member, about): Shown<'_>, client: Option<SocketAddr>) -> bool {
        !bruit_cluster::serves_own_host_only(about, member.peer.gossip.ip())
            || self.address(member, about, client).parse().is_ok_and(|ip: IpAddr| ip.is_loopback())
    }

    /// The name or address under which `client` should reach a node.
    pub(crate) fn address<'a>(
        &self,
        member: &Member,
        about: &'a About,
        client: Option<SocketAddr>,
    ) -> &'a str {
        let vantage = Vantage::new(client, &self.here);
        vantage.choose(&about.broadcast_addresses, member.peer.gossip.ip()).unwrap_or(&about.hostname)
    }
}

/// The version of nsqd that a node is, or behaves like.
pub(crate) fn version(about: &About) -> &str {
    if about.registered_from.is_some() { &about.version } else { NSQ_VERSION }
}

fn shown(member: &Member) -> Option<Shown<'_>> {
    Some((member, member.about.as_deref()?))
}

/// The IP addresses under which a member is known.
fn addresses(member: &Member) -> Vec<IpAddr> {
    let handed_out = member.about.iter().flat_map(|about| &about.broadcast_addresses);
    let mut addresses: Vec<IpAddr> = handed_out.filter_map(|text| text.parse().ok()).collect();
    addresses.push(member.peer.gossip.ip());
    addresses.iter().map(IpAddr::to_canonical).collect()
}

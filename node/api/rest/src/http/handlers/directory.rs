//! Which nodes and registered nsqds have which topics, as of one request.

use std::{
    collections::BTreeSet,
    net::{IpAddr, SocketAddr},
    sync::Arc,
};

use bruit_access::gate::{Credentials, Gate};
use bruit_broker::Broker;
use bruit_cluster::Vantage;
use bruit_config::NSQ_VERSION;
use bruit_gossip::{About, Holding, Member, NodeId, View};
use bruit_http::{gate, serve::has_tls};
use bruit_wire::{TopicName, lookup, trust::ClientAddress};

use crate::http::{HttpState, call::Call};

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

/// A client that asks where to connect.
pub(crate) struct Asker<'a> {
    peer: Option<SocketAddr>,
    address: ClientAddress,
    /// Whether it will show a token, as far as this node can tell.
    has_token: bool,
    /// This node's.
    gate: &'a Gate,
    /// Whether it is let in by its certificate, which the other nodes will take too.
    has_certificate: bool,
}

impl<'a> Asker<'a> {
    pub(crate) async fn of(call: &'a Call) -> Self {
        let (gate, request) = (&*call.state.gate, &call.request);
        let is_trusted = gate::admits(gate, &request.extensions);
        let has_token = match call.state.front.guard() {
            None => false,
            // Also under `--http-auth changes`: NSQ's libraries keep their token for the connection.
            Some(_) if !is_trusted || call.grant().is_some() => true,
            Some(guard) => guard.grant_of_bearer(request).await.is_some_and(|grant| grant.is_ok()),
        };
        let has_certificate = has_tls(request) && gate.credentials() == Credentials::Certificates;
        Self {
            peer: call.client(),
            address: gate::client(&request.extensions),
            has_token,
            gate,
            has_certificate,
        }
    }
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

    /// Whether a client can connect to a node and is served there, as far as the node's own word goes.
    pub(crate) fn serves(&self, (member, about): Shown<'_>, asker: &Asker<'_>) -> bool {
        let is_in_reach = !bruit_cluster::serves_own_host_only(about, member.peer.gossip.ip())
            || self.address(member, about, asker.peer).parse().is_ok_and(|ip: IpAddr| ip.is_loopback());
        // A classic nsqd says nothing of this. The refusal of a node that has not said it yet is better than no producer.
        let Some(admission) = self.view.admission(member.peer.id) else { return is_in_reach };
        let client = self.as_seen_by(member, asker.address);
        is_in_reach
            && (asker.has_certificate || admission.serves(client, asker.has_token, asker.gate.trusted()))
    }

    /// Where a client of this node would be for another member.
    fn as_seen_by(&self, member: &Member, client: ClientAddress) -> ClientAddress {
        let Some(me) = self.view.member(self.view.me()).filter(|me| me.peer.id != member.peer.id) else {
            return client;
        };
        let (own_ip, its_ip) = (me.peer.gossip.ip().to_canonical(), member.peer.gossip.ip().to_canonical());
        let is_on_this_host = its_ip.is_loopback() || self.here.contains(&its_ip);
        match (client.is_own_host, is_on_this_host) {
            (true, true) => client,
            // It leaves this host as the node's own packets do.
            (true, false) => ClientAddress { ip: own_ip, is_own_host: false },
            (false, _) => ClientAddress { is_own_host: client.ip == its_ip, ..client },
        }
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

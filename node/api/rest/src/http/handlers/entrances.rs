//! `/mesh/entrances`: a few nodes that a client can move on to. The answer does not grow with the mesh.

use std::net::IpAddr;

use bruit_cluster::ask::{INTERACTIVE, Who};
use bruit_config::Sockets;
use bruit_gossip::{About, Member};
use bruit_http::reply::{self, Answer};
use bruit_wire::lookup::{Entrance, Entrances, Reached};
use http::{header::HOST, uri::Authority};

use super::directory::{Asker, Directory};
use crate::http::call::Call;

/// Most other nodes in an answer.
const OTHERS_MAX: usize = 6;
/// How many of them may be in the client's zone while other zones have nodes. A zone may fail as a whole.
const NEAR_MAX: usize = 4;

/// `GET /mesh/entrances?zone=&tls=`
pub(crate) async fn entrances(call: Call) -> Answer {
    let Call { state, query, .. } = &call;
    // Also where reading needs none: this is how a client learns at its start that its token is wrong.
    if let Some(guard) = state.front.guard().filter(|_| !call.is_open()) {
        guard.grant_of_bearer(&call.request).await.transpose()?;
    }
    let node_id = Some(state.mesh.view().me().to_string());
    let mut node = Entrance {
        id: node_id.clone(),
        host: state.config.broadcast_address().to_owned(),
        tcp_port: state.ports.tcp,
        http_port: state.ports.http,
        https_port: state.https_port.get().copied().unwrap_or(0),
        zone: state.config.topology_zone.clone(),
    };
    if call.is_local() {
        return Ok(reply::json(&Entrances { node, node_id, ..Entrances::default() }));
    }

    let known = Directory::now(state).await;
    let mut reached = Reached::Indirectly;
    if let Some((member, about)) = known.find(known.view().me()) {
        reached = how_reached(&call, (member, about), &node);
        if reached == Reached::Indirectly {
            // This client has no address of its own for this node.
            known.address(member, about, call.client()).clone_into(&mut node.host);
            node.http_port = state.config.broadcast_http_port.unwrap_or(state.ports.http);
        }
    }
    let chosen = choose(&call, &known, &Asker::of(&call).await);
    // Gossip does not carry the ports for HTTPS.
    let asked =
        Vec::from_iter(chosen.iter().map(|(member, _)| member.peer.id).filter(|_| query.flag("tls", false)));
    let answers = call.ask::<Entrances>(Who::Only(&asked), INTERACTIVE, None).await.nodes;
    let others = chosen.into_iter().map(|(member, about)| Entrance {
        id: Some(member.peer.id.to_string()),
        host: known.address(member, about, call.client()).to_owned(),
        tcp_port: about.tcp_port,
        http_port: about.http_port,
        https_port: answers
            .iter()
            .find(|it| it.at.node == member.peer.id)
            .map_or(0, |it| it.value.node.https_port),
        zone: about.topology_zone.clone(),
    });
    Ok(reply::json(&Entrances { node, node_id, others: others.collect(), reached }))
}

/// Judge by the address that the client has written, and by the one that it comes from.
fn how_reached(call: &Call, (member, about): (&Member, &About), own: &Entrance) -> Reached {
    let headers = &call.request.headers;
    let is_forwarded = ["forwarded", "x-forwarded-for"].iter().any(|name| headers.contains_key(*name));
    let written = headers.get(HOST).and_then(|host| Authority::try_from(host.as_bytes()).ok());
    let (Some(written), Some(client), false) = (written, call.client(), is_forwarded) else {
        return Reached::Indirectly;
    };

    let host = written.host().trim_matches(['[', ']']);
    let (ip, client) = (host.parse::<IpAddr>().ok(), client.ip().to_canonical());
    let mut names =
        about.broadcast_addresses.iter().chain([&about.hostname]).map(String::as_str).chain(["localhost"]);
    let is_own_ip = |ip: IpAddr| ip.is_loopback() || ip == member.peer.gossip.ip();
    let is_own_host = names.any(|name| name.eq_ignore_ascii_case(host)) || ip.is_some_and(is_own_ip);
    let is_own_port = written.port_u16().is_some_and(|port| [own.http_port, own.https_port].contains(&port));
    // A connection to one of a host's own addresses also comes from that address.
    let is_local = match ip {
        Some(ip) => ip == client,
        None => is_own_ip(client) || call.state.env.net.interfaces().contains(&client),
    };
    match (is_own_host && is_own_port, is_local) {
        (true, true) => Reached::Locally,
        (true, false) => Reached::Directly,
        (false, _) => Reached::Indirectly,
    }
}

/// Draw the nodes by lot, so that the clients of a failed one spread over the others.
fn choose<'a>(call: &Call, known: &'a Directory, asker: &Asker<'_>) -> Vec<(&'a Member, &'a About)> {
    let view = known.view();
    let serves_others = |&(member, about): &(&Member, &About)| {
        let has_ports = about.tcp_port != Sockets::NO_PORT && about.http_port != 0;
        let stays = !about.draining && view.storage(member.peer.id).is_none_or(|disk| !disk.is_transient);
        let is_node = member.peer.id != view.me() && about.registered_from.is_none();
        is_node && has_ports && stays && known.serves((member, about), asker)
    };
    let mut nodes = Vec::from_iter(known.live().filter(serves_others));
    nodes.sort_by_cached_key(|_| call.state.env.random::<4>());

    let zone = call.query.text("zone");
    let (mut near, far): (Vec<_>, Vec<_>) =
        nodes.into_iter().partition(|(_, about)| zone.as_ref() == Some(&about.topology_zone));
    near.truncate(NEAR_MAX.max(OTHERS_MAX.saturating_sub(far.len())));
    near.into_iter().chain(far).take(OTHERS_MAX).collect()
}

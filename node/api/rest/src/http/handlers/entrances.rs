//! `/mesh/entrances`: a few nodes that a client can move on to. The answer does not grow with the mesh.

use bruit_cluster::ask::{INTERACTIVE, Who};
use bruit_config::Sockets;
use bruit_gossip::{About, Member};
use bruit_http::reply::{self, Answer};
use bruit_wire::lookup::{Entrance, Entrances, NamedEntrance, NamedEntrances};

use super::directory::Directory;
use crate::http::call::Call;

/// Most other nodes in an answer.
const OTHERS_MAX: usize = 6;
/// How many of them may be in the client's zone while other zones have nodes. A zone may fail as a whole.
const NEAR_MAX: usize = 4;

/// `GET /mesh/entrances?zone=&tls=`
pub(crate) async fn entrances(call: Call) -> Answer {
    let Call { state, query, .. } = &call;
    // Also where reading needs none: this is how a client learns at its start that its token is wrong.
    if let Some(guard) = state.front.guard().filter(|guard| guard.is_enforced()) {
        guard.grant_of_bearer(&call.request).await.transpose()?;
    }
    let node_id = Some(state.mesh.view().me().to_string());
    let entrance = Entrance {
        host: state.config.broadcast_address().to_owned(),
        tcp_port: state.ports.tcp,
        http_port: state.ports.http,
        https_port: state.https_port.get().copied().unwrap_or(0),
        zone: state.config.topology_zone.clone(),
    };
    let node = NamedEntrance { id: node_id.clone(), entrance };
    if call.is_local() {
        return Ok(reply::json(&NamedEntrances { node, node_id, others: Vec::new() }));
    }

    let known = Directory::now(state).await;
    let chosen = choose(&call, &known);
    // Gossip does not carry the ports for HTTPS.
    let asked =
        Vec::from_iter(chosen.iter().map(|(member, _)| member.peer.id).filter(|_| query.flag("tls", false)));
    let answers = call.ask::<Entrances>(Who::Only(&asked), INTERACTIVE, None).await.nodes;
    let others = chosen.into_iter().map(|(member, about)| NamedEntrance {
        id: Some(member.peer.id.to_string()),
        entrance: Entrance {
            host: known.address(member, about, call.client()).to_owned(),
            tcp_port: about.tcp_port,
            http_port: about.http_port,
            https_port: answers
                .iter()
                .find(|it| it.at.node == member.peer.id)
                .map_or(0, |it| it.value.node.https_port),
            zone: about.topology_zone.clone(),
        },
    });
    Ok(reply::json(&NamedEntrances { node, node_id, others: others.collect() }))
}

/// Draw the nodes by lot, so that the clients of a failed one spread over the others.
fn choose<'a>(call: &Call, known: &'a Directory) -> Vec<(&'a Member, &'a About)> {
    let view = known.view();
    let serves_others = |&(member, about): &(&Member, &About)| {
        let has_ports = about.tcp_port != Sockets::NO_PORT && about.http_port != 0;
        let stays = !about.draining && view.storage(member.peer.id).is_none_or(|disk| !disk.is_transient);
        let is_node = member.peer.id != view.me() && about.registered_from.is_none();
        is_node && has_ports && stays && known.is_open_to((member, about), call.client())
    };
    let mut nodes = Vec::from_iter(known.live().filter(serves_others));
    nodes.sort_by_cached_key(|_| call.state.env.random::<4>());

    let zone = call.query.text("zone");
    let (mut near, far): (Vec<_>, Vec<_>) =
        nodes.into_iter().partition(|(_, about)| zone.as_ref() == Some(&about.topology_zone));
    near.truncate(NEAR_MAX.max(OTHERS_MAX.saturating_sub(far.len())));
    near.into_iter().chain(far).take(OTHERS_MAX).collect()
}

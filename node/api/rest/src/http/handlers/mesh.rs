//! `/mesh/...` endpoints for bruit's own tools: members, topics, statistics, joining, leaving, draining, settings and logs.
//! `at=` names the node that should handle the request.

use std::net::SocketAddr;

use axum::response::Response;
use bruit_cluster::{
    GOSSIP_PORT, MeshReport,
    ask::{INTERACTIVE, NodeName},
};
use bruit_gossip::{About, Member, MemberState, NodeId};
use bruit_http::reply::{self, Answer, ApiError};
use bruit_monitor::json_parts::item;
use bruit_relay::RelayReport;
use bruit_replication::{ReplicationReport, drain, placement::PlacementReport};
use bruit_wire::{ChannelName, Endpoint, TopicName};
use http::StatusCode;
use serde::{Deserialize, Serialize};

use super::{directory::Directory, host_channels::HostChannels};
use crate::http::{call::Call, document::document};

/// `GET /mesh/members`: all current nodes, and former ones for as long as they are remembered.
pub(crate) async fn members(Call { state, .. }: Call) -> Response {
    let directory = Directory::now(&state).await;
    let me = directory.view().me();
    let mut head = b"{\"node\":".to_vec();
    head.extend_from_slice(&item(&me));
    head.extend_from_slice(b",\"members\":[");
    let view = directory.view();
    let holds_copies = |member: &Member| view.storage(member.peer.id).map(|disk| disk.holds_copies);
    let rows = Vec::from_iter(view.members().iter().map(|it| item(&MemberRow::of(it, me, holds_copies(it)))));
    document(head, rows.into_iter(), "]}")
}

/// `GET /mesh/topics`: every topic with its channels and the nodes that hold it.
pub(crate) async fn topics(Call { state, .. }: Call) -> Response {
    let directory = Directory::now(&state).await;
    let topics = directory.topics().into_iter().map(move |topic| {
        let producers = directory.owners(topic.as_str()).iter().map(|owner| owner.id).collect();
        let channels = directory.view().channels(topic.as_str());
        item(&TopicRow { topic, channels, producers, deleted: false })
    });
    document(b"{\"topics\":[".to_vec(), topics, "]}")
}

/// `GET /mesh/stats`
pub(crate) async fn stats(Call { state, .. }: Call) -> Response {
    #[derive(Serialize)]
    struct Stats {
        #[serde(flatten)]
        mesh: MeshReport,
        relay: RelayReport,
    }
    reply::json(&Stats { mesh: state.mesh.stats(), relay: state.relays.report() })
}

/// `GET /mesh/copies`: how well each node's messages are replicated, and who serves those of absent nodes.
pub(crate) async fn copies(call: Call) -> Response {
    #[derive(Serialize, Deserialize)]
    struct Copies {
        #[serde(flatten)]
        report: ReplicationReport,
        placement: PlacementReport,
    }
    let replication = &call.state.replication;
    let copies = Copies { report: replication.report(), placement: replication.placement() };
    call.reply_per_node(INTERACTIVE, copies).await
}

/// `POST /mesh/join?peer=host:port`: contacts every address of the name until it gets an answer or the process
/// ends.
pub(crate) async fn join(Call { state, query, .. }: Call) -> Answer {
    #[derive(Serialize)]
    struct Joined {
        addresses: Vec<SocketAddr>,
    }
    let text = query.text("peer");
    let text = text.ok_or(ApiError::bad("MISSING_ARG_PEER"))?;
    let peer = Endpoint::parse(&text, Some(GOSSIP_PORT));
    let peer = peer.map_err(|error| ApiError::invalid(format!("{text:?} {error}")))?;
    let addresses =
        state.mesh.members().join(peer).await.map_err(|error| ApiError::invalid(error.to_string()))?;
    Ok(reply::json(&Joined { addresses }))
}

/// `POST /mesh/leave?for_good=&if_safe=`: announces that this node is leaving. It keeps serving its clients, alone.
pub(crate) async fn leave(Call { state, query, .. }: Call) -> Answer {
    if !query.flag("for_good", false) {
        let _leaving = state.replication.prepare_to_leave(drain::Then::GoesOn).await;
        state.mesh.members().leave(false);
        return Ok(reply::empty());
    }

    let _turn = state.replication.drain_turn().await;
    let (mut is_safe, if_safe) = (state.replication.handover().await.is_safe, query.flag("if_safe", false));
    let mut _leaving = None;
    if !if_safe || (is_safe && state.broker.intake().is_draining()) {
        _leaving = state.replication.prepare_to_leave(drain::Then::GoesOn).await;
        // That may have taken long enough for a replica to go.
        is_safe = state.replication.handover().await.is_safe;
    }
    match if_safe {
        true if !state.broker.intake().is_draining() => {
            let why = "this node takes publishes: its drain was cancelled, or has not begun".to_owned();
            return Err(ApiError::sentence(StatusCode::PRECONDITION_FAILED, why));
        }
        true if !is_safe => {
            let why = "this node has messages that it has not handed over".to_owned();
            return Err(ApiError::sentence(StatusCode::CONFLICT, why));
        }
        _ if is_safe => drain::leave(&state.env, &state.config.data_path, &state.mesh).await,
        _ => state.mesh.members().leave(true),
    }
    Ok(reply::empty())
}

/// `POST /mesh/disconnect?client=&at=`: closes the connection of the client at an address. Its messages go to other consumers.
pub(crate) async fn disconnect(Call { state, query, .. }: Call) -> Answer {
    let address = query.required("client")?;
    state.broker.connections().close(&address).then(reply::empty).ok_or(ApiError::absent("CLIENT_NOT_FOUND"))
}

/// `POST /mesh/drain?cancel=&at=`: refuses new publishes, so that consumers can empty the node. With `cancel`, accepts
/// them again.
pub(crate) async fn drain(Call { state, query, .. }: Call) -> Answer {
    let (env, dir) = (&state.env, &state.config.data_path);
    let _turn = state.replication.drain_turn().await;
    let done = match query.flag("cancel", false) {
        false => drain::begin(env, dir, &state.broker, &state.mesh).await,
        true => drain::cancel(env, dir, &state.broker, &state.mesh).await,
    };
    done.map(|()| reply::empty()).map_err(|error| {
        let why = format!("cannot note in {} whether the node is drained: {error}", dir.display());
        ApiError::sentence(StatusCode::INTERNAL_SERVER_ERROR, why)
    })
}

/// `GET /mesh/drain?at=`: how many messages would be lost with this node's disk, and how many replicas are caught up.
pub(crate) async fn handover(Call { state, .. }: Call) -> Response {
    reply::json(&state.replication.handover().await)
}

/// `GET /mesh/settings?at=`: a node's settings, and where each value came from.
pub(crate) async fn settings(Call { state, .. }: Call) -> Response {
    reply::json_bytes(state.config.settings.clone().into())
}

/// `GET /mesh/log?at=`: a node's log level and its latest log lines.
pub(crate) async fn log(Call { state, .. }: Call) -> Response {
    #[derive(Serialize)]
    struct Log {
        level: String,
        lines: Vec<String>,
    }
    reply::json(&Log { level: state.options.log_level(), lines: (state.config.log.latest)() })
}

/// `POST /mesh/log_level?level=&at=`: like `PUT /config/log_level`, but for any node.
pub(crate) async fn log_level(Call { state, query, .. }: Call) -> Answer {
    let level = query.required("level")?;
    state.options.set("log_level", level.as_bytes())?;
    Ok(reply::empty())
}

/// `POST /mesh/forget?node=`: declares that a down node, named by id, host or `host:port`, will never come back. Responds
/// with the channels that are called after it, and that nobody reads.
pub(crate) async fn forget(call: Call) -> Answer {
    let Call { state, query, .. } = &call;
    let text = query.text("node");
    let text = text.ok_or(ApiError::bad("MISSING_ARG_NODE"))?;
    let view = state.mesh.view();
    let is_named = |member: &&Member| {
        NodeName::of(member).is_called(&text, member.about.as_ref().map(|about| about.http_port))
    };
    let named: Vec<&Member> = view.members().iter().filter(is_named).collect();
    let gone: Vec<&Member> = named.iter().copied().filter(|member| !member.is_live()).collect();
    let mut unlisted = if named.is_empty() { state.mesh.departures().unlisted() } else { Vec::new() };
    unlisted.retain(|it| it.node.to_string() == text || it.host == text);
    let refusal = match (gone.len() + unlisted.len(), named.is_empty()) {
        (1, _) => None,
        (0, true) => {
            Some((StatusCode::NOT_FOUND, format!("no member is called {text:?}: bruit members lists them")))
        }
        (0, false) => Some((StatusCode::CONFLICT, format!("{text} is alive: stop it first"))),
        _ => Some((StatusCode::CONFLICT, format!("several nodes are called {text}: name one by its id"))),
    };
    if let Some((status, why)) = refusal {
        return Ok(reply::message(status, &why));
    }
    gone.iter().for_each(|member| state.mesh.departures().forget(member.peer.id));
    unlisted.iter().for_each(|it| state.mesh.departures().give_up(it.node));

    let unlisted = unlisted.into_iter().map(|it| NodeName { node: it.node, host: it.host });
    let forgotten = gone.into_iter().map(NodeName::of).chain(unlisted).next();
    let Some(forgotten) = forgotten else { return Ok(reply::empty()) };
    let survey = call.queues().survey(None).await?;
    Ok(reply::json(&HostChannels::of(&view, forgotten, survey).await))
}

/// A member, as `bruit members` shows it.
#[derive(Serialize)]
struct MemberRow<'a> {
    id: NodeId,
    state: MemberState,
    gossip_address: SocketAddr,
    mesh_address: SocketAddr,
    broadcast_addresses: &'a [String],
    hostname: &'a str,
    tcp_port: u16,
    http_port: u16,
    version: &'a str,
    topology_zone: &'a str,
    topology_region: &'a str,
    draining: bool,
    /// Its `--hold-copies`; `null` until it has said so.
    holds_copies: Option<bool>,
    /// Microseconds; `null` if not measured yet.
    rtt_us: Option<u64>,
    /// When it entered this state, milliseconds since 1970.
    since_ms: u64,
    generation: u64,
    #[serde(rename = "self")]
    is_self: bool,
}

impl<'a> MemberRow<'a> {
    fn of(member: &'a Member, me: NodeId, holds_copies: Option<bool>) -> Self {
        static UNKNOWN: std::sync::LazyLock<About> = std::sync::LazyLock::new(About::default);
        let Member { peer, state, about, rtt, since_ms } = member;
        let about = about.as_deref().unwrap_or(&UNKNOWN);
        Self {
            id: peer.id,
            state: *state,
            gossip_address: peer.gossip,
            mesh_address: peer.mesh(),
            broadcast_addresses: &about.broadcast_addresses,
            hostname: &about.hostname,
            tcp_port: about.tcp_port,
            http_port: about.http_port,
            version: &about.version,
            topology_zone: &about.topology_zone,
            topology_region: &about.topology_region,
            draining: about.draining,
            holds_copies,
            rtt_us: rtt.map(|rtt| u64::try_from(rtt.as_micros()).unwrap_or(u64::MAX)),
            since_ms: since_ms.0,
            generation: peer.generation,
            is_self: peer.id == me,
        }
    }
}

#[derive(Serialize)]
struct TopicRow {
    topic: TopicName,
    channels: Vec<ChannelName>,
    producers: Vec<NodeId>,
    deleted: bool,
}

#[cfg(test)]
mod tests {
    use std::{sync::Arc, time::Duration};

    use bruit_gossip::Peer;
    use bruit_wire::WallMs;

    use super::*;

    #[test]
    fn a_row_shows_everything_known_about_a_member() {
        let peer = Peer {
            id: NodeId::new(1),
            generation: 3,
            renewal: 0,
            gossip: SocketAddr::from(([10, 0, 0, 1], 4160)),
            mesh_port: 4161,
        };
        let about = About {
            broadcast_addresses: vec!["10.0.0.1".to_owned()],
            hostname: "vm".to_owned(),
            tcp_port: 4150,
            http_port: 4151,
            version: "1.2.3".to_owned(),
            topology_zone: "z".to_owned(),
            topology_region: "r".to_owned(),
            draining: false,
            tcp_at_gossip: true,
            ..About::default()
        };
        let mut member = Member {
            peer,
            state: MemberState::Suspect,
            about: Some(Arc::new(about)),
            rtt: Some(Duration::from_micros(180)),
            since_ms: WallMs(1_795_242_404_000),
        };
        assert_eq!(
            serde_json::to_string(&MemberRow::of(&member, NodeId::new(1), Some(true))).unwrap(),
            r#"{"id":"0000000000000001","state":"suspect","gossip_address":"10.0.0.1:4160","mesh_address":"10.0.0.1:4161","broadcast_addresses":["10.0.0.1"],"hostname":"vm","tcp_port":4150,"http_port":4151,"version":"1.2.3","topology_zone":"z","topology_region":"r","draining":false,"holds_copies":true,"rtt_us":180,"since_ms":1795242404000,"generation":3,"self":true}"#
        );
        member.about = None;
        member.rtt = None;
        let shown = serde_json::to_string(&MemberRow::of(&member, NodeId::new(2), None)).unwrap();
        assert!(shown.contains(r#""broadcast_addresses":[],"hostname":"","tcp_port":0,"#), "{shown}");
        assert!(shown.contains(r#""rtt_us":null,"#) && shown.ends_with(r#""self":false}"#), "{shown}");
    }
}

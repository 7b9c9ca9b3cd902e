//! nsqlookupd's lookups: which topics and channels exist, and which nodes hold them.

use std::collections::BTreeSet;

use axum::response::Response;
use bruit_config::{NSQ_VERSION, Relay, Sockets};
use bruit_delivery::dead_letters::is_dead_letter_channel;
use bruit_gossip::{About, Member};
use bruit_http::reply::{self, Answer, TOPIC_NOT_FOUND};
use bruit_lookupd::{FOR_A_NODE, known_channels};
use bruit_monitor::json_parts::item;
use bruit_wire::{ChannelName, TopicName};
use http::StatusCode;
use serde::Serialize;

use super::directory::{Asker, Directory};
use crate::http::{call::Call, document::document};

/// `GET /lookup?topic=&relay=`: the channels, and the nodes to connect to. A known topic that no node holds has no
/// producers; an unknown topic is not found. `relay=false` is for a client to which one node cannot stand in for another.
pub(crate) async fn lookup(call: Call) -> Answer {
    let topic = call.query.required("topic")?;
    let known = Directory::now(&call.state).await;
    if !known.view().knows(&topic) {
        return Err(TOPIC_NOT_FOUND);
    }
    let head = [&b"{\"channels\":"[..], &item(&known.view().channels(&topic)), b",\"producers\":["].concat();
    let client = call.client();
    let owners = known.owners(&topic);
    let shown = owners.iter().filter(|owner| !owner.tombstoned);
    let mut nodes: Vec<_> = shown.map(|owner| (owner.member, owner.about)).collect();
    // If nobody holds the topic any more, consumers go to the replicas that serve what is left. Otherwise relays bring it.
    let failover_nodes = if owners.is_empty() { known.view().failover_nodes_of(&topic) } else { Vec::new() };
    nodes.extend(failover_nodes.into_iter().filter_map(|member| Some((member, member.about.as_deref()?))));
    // Other hosts cannot reach a Unix socket, so a node with a port relays for it.
    let has_port = |about: &About| about.tcp_port != Sockets::NO_PORT || about.tcp_at_gossip;
    if !nodes.is_empty() && !nodes.iter().any(|(_, about)| has_port(about)) {
        nodes.extend(known.live().find(|(_, about)| has_port(about) && about.registered_from.is_none()));
    }
    nodes.retain(|(_, about)| has_port(about));
    // The same goes for a port on loopback, and for a node that would refuse the asker. If no node can relay, all stay: a proxy may
    // stand in front of that port, and a refusal says what to do.
    let asker = Asker::of(&call).await;
    let is_open = |node: &(&Member, &About)| known.serves(*node, &asker);
    let takes_relay = call.state.config.relay == Relay::Auto && call.query.flag("relay", true);
    if takes_relay && !nodes.iter().all(is_open) {
        let relays =
            |node: &(&Member, &About)| is_open(node) && has_port(node.1) && node.1.registered_from.is_none();
        if !nodes.iter().any(relays) {
            nodes.extend(
                known.live().filter(relays).min_by_key(|(member, _)| member.peer.id != known.view().me()),
            );
        }
        if nodes.iter().any(relays) {
            nodes.retain(is_open);
        }
    }
    let producers: Vec<_> =
        nodes.into_iter().map(|(member, about)| item(&known.producer(member, about, client))).collect();
    Ok(document(head, producers.into_iter(), "]}"))
}

/// `GET /topics?channel=`: every name, including topics that no node holds any more. With a channel, only those in which the token
/// may consume that.
pub(crate) async fn topics(call: Call) -> Response {
    let mut topics = Directory::now(&call.state).await.topics();
    let guard = call.state.front.guard().filter(|guard| guard.is_enforced());
    if let Some((channel, guard)) = call.query.text("channel").zip(guard) {
        let shown = guard.grant_of_bearer(&call.request).await.and_then(Result::ok);
        if let Some(grant) = shown.or_else(|| call.team()) {
            topics.retain(|topic| grant.may_subscribe(topic.as_str(), &channel));
        }
    } else if let Some(team) = call.team() {
        topics.retain(|topic| team.manages_part_of(topic.as_str()));
    }
    document(b"{\"topics\":[".to_vec(), topics.into_iter().map(|topic| item(&topic)), "]}")
}

/// `GET /channels?topic=`: an unknown topic has none. A node that registers at nsqlookupds adds the channels that
/// they know, because the topic will start with those here.
pub(crate) async fn channels(Call { state, query, .. }: Call) -> Answer {
    let topic = query.required("topic")?;
    let mut channels: BTreeSet<ChannelName> =
        Directory::now(&state).await.view().channels(&topic).into_iter().collect();
    if let Ok(topic) = TopicName::new(&topic)
        && query.first(FOR_A_NODE).is_none()
    {
        channels.extend(known_channels(&state.options.lookups, &topic).await);
    }
    // An nsqd that asks would make them, and fill them with all that is published.
    channels.retain(|channel| !is_dead_letter_channel(channel));
    Ok(document(b"{\"channels\":[".to_vec(), channels.into_iter().map(|channel| item(&channel)), "]}"))
}

/// `GET /info` where only nsqlookupd's API is served.
pub(crate) async fn info(_: Call) -> Response {
    #[derive(Serialize)]
    struct Info {
        version: &'static str,
    }
    reply::json(&Info { version: NSQ_VERSION })
}

/// `GET /ping` where only nsqlookupd's API is served: independent of the disk.
pub(crate) async fn ping(_: Call) -> Response {
    reply::bare_text(StatusCode::OK, "OK")
}

#[cfg(test)]
mod tests {
    use crate::http::fixture::{Fixture, error, ok};

    #[tokio::test]
    async fn a_topic_is_found_with_its_channels_as_soon_as_it_is_made() {
        let node = Fixture::start().await;
        assert_eq!(node.read("/lookup?topic=t").await, error(404, "TOPIC_NOT_FOUND"));
        assert_eq!(node.read("/topics").await, ok(r#"{"topics":[]}"#));
        for target in ["/topic/create?topic=t", "/channel/create?topic=t&channel=c", "/topic/create?topic=a"]
        {
            assert_eq!(node.post(target, "").await, ok(""), "{target}");
        }
        let found = r#"{"channels":["c"],"producers":[{"remote_address":"127.0.0.1:0","hostname":"vm","broadcast_address":"127.0.0.1","tcp_port":4150,"http_port":4151,"version":"1.3.0","topology_zone":"","topology_region":"","bruit_member":true}]}"#;
        assert_eq!(node.read("/lookup?topic=t").await, ok(found));
        assert_eq!(node.lookup_read("/lookup?topic=t").await, ok(found));
        assert_eq!(node.read("/topics").await, ok(r#"{"topics":["a","t"]}"#));
        assert_eq!(node.read("/channels?topic=t").await, ok(r#"{"channels":["c"]}"#));
        assert_eq!(node.post("/topic/delete?topic=t", "").await, ok(""));
        assert_eq!(node.read("/lookup?topic=t").await, error(404, "TOPIC_NOT_FOUND"));
    }

    #[tokio::test]
    async fn a_name_that_nobody_holds_has_no_producers() {
        let node = Fixture::start().await;
        assert_eq!(node.lookup_post("/channel/create?topic=t&channel=c").await, ok(""));
        assert_eq!(node.read("/lookup?topic=t").await, ok(r#"{"channels":["c"],"producers":[]}"#));
        assert_eq!(node.read("/topics").await, ok(r#"{"topics":["t"]}"#));
        assert_eq!(node.topics("").await, serde_json::json!([]), "a name alone makes no topic");
    }

    #[tokio::test]
    async fn what_is_missing_is_named_and_what_is_invalid_is_unknown() {
        let node = Fixture::start().await;
        for path in ["/lookup", "/channels"] {
            assert_eq!(node.read(path).await, error(400, "MISSING_ARG_TOPIC"), "{path}");
            assert_eq!(
                node.read(&format!("{path}?topic=a;b")).await,
                error(400, "INVALID_REQUEST"),
                "{path}"
            );
        }
        assert_eq!(node.read("/lookup?topic=bad%24").await, error(404, "TOPIC_NOT_FOUND"));
        for topic in ["", "none", "bad%24"] {
            let target = format!("/channels?topic={topic}");
            assert_eq!(node.read(&target).await, ok(r#"{"channels":[]}"#), "{topic}");
        }
    }

    #[tokio::test]
    async fn the_port_of_nsqlookupd_serves_its_api_and_no_other() {
        let node = Fixture::start().await;
        assert_eq!(node.lookup_read("/info").await, ok(r#"{"version":"1.3.0"}"#));
        assert_eq!(node.lookup_read("/ping").await, ok("OK"));
        assert_eq!(node.lookup_read("/stats").await, error(404, "NOT_FOUND"));
        assert_eq!(node.lookup_post("/pub?topic=t").await, error(404, "NOT_FOUND"));
        assert!(node.read("/info").await.1.contains("\"tcp_port\":4150"));
    }
}

//! Learns of other nodes from those that are known, and notices when a failed one is back.

use std::{sync::Arc, time::Duration};

use bruit_fetch::{Bounds, escaped};
use bruit_wire::{
    Endpoint,
    lookup::{Entrance, NamedEntrance, NamedEntrances},
};
use futures_util::future::join_all;
use http::StatusCode;
use serde_json::Value;
use tokio::time::{sleep, timeout};

use super::{Node, PROBE, Shared, get};
use crate::error::{Error, ErrorKind, Result};

/// How often the mesh is asked while all is well, and while some node has failed.
const SELDOM: Duration = Duration::from_secs(30);
const OFTEN: Duration = Duration::from_secs(2);
/// Most nodes that are kept beside the seeds.
const FOUND_MAX: usize = 8;
/// The node may ask others first.
const QUESTION: Bounds = Bounds { answer: Duration::from_secs(3), ..PROBE };

/// Keep the list of nodes up to date, for good.
pub(super) async fn tend(shared: Arc<Shared>) {
    // A node that has started together with its client has yet to meet the others.
    let mut pause = OFTEN;
    loop {
        let _ = timeout(pause, shared.doubted.notified()).await;
        let failed = Vec::from_iter(shared.in_order().into_iter().filter(|node| node.has_failed()));
        join_all(failed.iter().map(|node| shared.check(node))).await;
        let is_well =
            refresh(&shared).await.is_ok() && shared.known.lock().iter().all(|node| !node.has_failed());
        pause = if is_well { SELDOM.min(pause * 2) } else { OFTEN };
        sleep(OFTEN / 4).await;
    }
}

/// Ask one node after the other until one names the others.
pub(super) async fn refresh(shared: &Shared) -> Result<()> {
    let mut first: Option<Error> = None;
    for node in shared.in_order() {
        let Err(why) = ask(shared, &node).await else { return Ok(()) };
        if why.answer().is_none() {
            shared.note_failure(&node, Some(&why));
        }
        first = Some(first.filter(|it| !it.is_transient() || why.is_transient()).unwrap_or(why));
    }
    Err(first.unwrap_or_else(|| Error::new(ErrorKind::Invalid, "name a node")))
}

/// Where a node speaks NSQ's protocol. A seed has to be asked.
pub(super) async fn tcp_address(shared: &Shared, node: &Arc<Node>) -> Result<Endpoint> {
    if node.tcp_address().is_none() {
        ask(shared, node).await?;
    }
    let why = || format!("what answers at {} has no port for clients: name a node", node.server());
    node.tcp_address().ok_or_else(|| Error::new(ErrorKind::Foreign, why()))
}

async fn ask(shared: &Shared, node: &Arc<Node>) -> Result<()> {
    let server = node.server();
    let zone = shared.zone.as_ref().map(|zone| format!("&zone={}", escaped(zone))).unwrap_or_default();
    let mut answer =
        shared.send(node, get(&format!("/mesh/entrances?tls={}{zone}", server.secure)), QUESTION).await?;
    // An earlier release and a sidecar say only where they are themselves.
    let is_alone = answer.status() == StatusCode::NOT_FOUND;
    if is_alone {
        answer = shared.send(node, get("/info"), QUESTION).await?;
    }
    let foreign = || Error::new(ErrorKind::Foreign, format!("what answers at {server} is no node of bruit"));
    match answer.status() {
        StatusCode::OK => {}
        StatusCode::NOT_FOUND => return Err(foreign()),
        _ => return Err(Error::of_answer(&answer)),
    }

    let document: Value = serde_json::from_slice(answer.body()).map_err(|_| foreign())?;
    let NamedEntrances { node: NamedEntrance { entrance: own, .. }, node_id, others } = match is_alone {
        true => {
            let tcp_port = document["tcp_port"].as_u64().and_then(|port| port.try_into().ok()).unwrap_or(0);
            let node = NamedEntrance { id: None, entrance: Entrance { tcp_port, ..Entrance::default() } };
            NamedEntrances { node, ..NamedEntrances::default() }
        }
        false => serde_json::from_value(document).map_err(|_| foreign())?,
    };
    let host = if server.endpoint.path().is_some() { "127.0.0.1" } else { server.endpoint.host() };
    let tcp_port = shared.tcp_port.filter(|_| node.is_seed).unwrap_or(own.tcp_port);
    node.describe(Endpoint::new(host, tcp_port), &own.zone, node_id.as_deref());

    let found = others.iter().filter_map(|entrance| Node::named(entrance, &server, node_id.as_deref()));
    add(&mut shared.known.lock(), found.collect(), shared.zone.as_deref());
    Ok(())
}

/// Add the nodes that were `found`. One is dropped only if it has failed, and the mesh has named others without it.
fn add(known: &mut Vec<Arc<Node>>, found: Vec<Node>, zone: Option<&str>) {
    let is_same = |one: &Node, other: &Node| one.server().endpoint == other.server().endpoint;
    known.retain(|old| {
        old.is_seed || !old.has_failed() || found.is_empty() || found.iter().any(|new| is_same(old, new))
    });

    let is_near = |node: &Node| zone.is_some_and(|zone| node.is_in(zone));
    for new in found {
        let has_room =
            known.iter().filter(|it| !it.is_seed && is_near(it) == is_near(&new)).count() < FOUND_MAX;
        match known.iter().find(|old| is_same(old, &new)) {
            // Another node may have taken its place.
            Some(old) if !old.is_seed => *old.id.lock() = new.id.into_inner(),
            None if has_room => known.push(new.into()),
            _ => {}
        }
    }
    known.sort_by_cached_key(|node| !is_near(node));
}

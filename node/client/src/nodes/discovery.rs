//! Learns of other nodes from those that are known, and notices when a failed one is back.

use std::{
    sync::{Arc, atomic::Ordering::Relaxed},
    time::Duration,
};

use bruit_fetch::{Bounds, escaped};
use bruit_wire::{
    Endpoint,
    lookup::{Entrance, Entrances, Reached},
    refusal::Code,
};
use futures_util::future::join_all;
use http::StatusCode;
use serde_json::Value;
use tokio::time::{sleep, timeout};

use super::{Node, PROBE, SILENCE, Shared, get, round::leave_proxies, traffic::Traffic};
use crate::error::{Error, ErrorKind, Result};

/// How often the mesh is asked while all is well, and while some node has failed.
const SELDOM: Duration = Duration::from_secs(30);
const OFTEN: Duration = Duration::from_secs(2);
/// While the token is refused, connections are renewed at each of so many first questions, and then at one in so many.
const RECONNECTS: u64 = 12;
/// The node may ask others first.
const QUESTION: Bounds = Bounds { answer: Duration::from_secs(3), ..PROBE };

/// Keep the list of nodes up to date, for good.
pub(super) async fn tend(shared: Arc<Shared>) {
    // A node that has started together with its client has yet to meet the others.
    let (mut pause, mut refusals) = (OFTEN, 0_u64);
    loop {
        let _ = timeout(pause, shared.doubted.notified()).await;
        probe(&shared, |node| node.has_failed() || is_untried(node)).await;
        let outcome = refresh(&shared).await;
        let is_of_token =
            |why: &Error| why.has_code(Code::Unauthorized) || why.has_code(Code::AuthUnavailable);
        refusals = if outcome.as_ref().is_err_and(is_of_token) { refusals + 1 } else { 0 };
        if refusals > 0 && (refusals < RECONNECTS || refusals.is_multiple_of(RECONNECTS)) {
            // Such a node names no others. Behind a load balancer, a new connection may lead to one.
            for seed in shared.in_order(Traffic::Request).iter().filter(|node| node.is_seed) {
                shared.http.forget(&seed.server());
            }
        }

        let is_well =
            outcome.is_ok() && shared.in_order(Traffic::Request).iter().all(|node| !node.has_failed());
        pause = if is_well { SELDOM.min(pause * 2) } else { OFTEN };
        sleep(OFTEN / 4).await;
    }
}

fn is_untried(node: &Node) -> bool {
    let is_named_by_mesh = !node.is_seed || node.first_id.get().is_some();
    is_named_by_mesh && !node.has_answered() && !node.has_failed()
}

/// Ask some nodes whether they are ready, all at once: any number of them may be silent.
async fn probe(shared: &Shared, is_due: fn(&Node) -> bool) {
    let due = Vec::from_iter(shared.choice.lock().nodes.iter().filter(|node| is_due(node)).cloned());
    let probes = due.iter().map(|node| async move {
        shared.check(node).await;
        // Most of them will not be used, and an idle connection takes one of their places.
        shared.http.forget(&node.server());
    });
    join_all(probes).await;
}

/// Ask one node after the other until one names the others.
pub(super) async fn refresh(shared: &Shared) -> Result<()> {
    let mut first: Option<Error> = None;
    let mut proxies = Vec::new();
    for node in shared.in_order(Traffic::Request) {
        let Err(why) = ask(shared, &node).await else {
            leave_proxies(shared, proxies);
            // One of the others may be the node to use, which has to be known before the first publish.
            if shared.zone.is_some() || shared.choice.lock().is_spreading {
                let probing = probe(shared, is_untried);
                if shared.allows_slow_line.load(Relaxed) {
                    // Their addresses may lead nowhere from here. `tend` gives them the full time, while no request waits.
                    let _ = timeout(SILENCE, probing).await;
                } else {
                    probing.await;
                }
            }
            return Ok(());
        };
        if why.answer().is_none() {
            shared.note_failure(&node, Some(&why));
        }
        if why.is_of_proxy() || why.kind() == ErrorKind::Foreign {
            proxies.push((node, why.clone()));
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
    let why = || format!("what responds at {} has no port for clients: name a node", node.server());
    node.tcp_address().ok_or_else(|| Error::new(ErrorKind::Foreign, why()))
}

async fn ask(shared: &Shared, node: &Arc<Node>) -> Result<()> {
    let server = node.server();
    let zone = shared.zone.as_ref().map(|zone| format!("&zone={}", escaped(zone))).unwrap_or_default();
    let mut answer =
        shared.send(node, get(&format!("/mesh/entrances?tls={}{zone}", server.secure)), QUESTION).await?;
    // A sidecar says only where it is itself.
    let is_alone = answer.status() == StatusCode::NOT_FOUND;
    if is_alone {
        answer = shared.send(node, get("/info"), QUESTION).await?;
    }
    let foreign = || Error::new(ErrorKind::Foreign, format!("what responds at {server} is no node of bruit"));
    match answer.status() {
        StatusCode::OK => {}
        StatusCode::NOT_FOUND => return Err(foreign()),
        _ => return Err(Error::of_answer(&answer)),
    }

    let document: Value = serde_json::from_slice(answer.body()).map_err(|_| foreign())?;
    let Entrances { node: own, node_id, mut others, reached } = match is_alone {
        true => {
            let tcp_port = document["tcp_port"].as_u64().and_then(|port| port.try_into().ok()).unwrap_or(0);
            let node = Entrance { tcp_port, ..Entrance::default() };
            Entrances { node, ..Entrances::default() }
        }
        false => serde_json::from_value(document).map_err(|_| foreign())?,
    };
    let host = if server.endpoint.path().is_some() { "127.0.0.1" } else { server.endpoint.host() };
    let tcp_port = shared.tcp_port.filter(|_| node.is_seed).unwrap_or(own.tcp_port);
    node.describe(Endpoint::new(host, tcp_port), &own.zone, node_id.as_deref());

    let mut choice = shared.choice.lock();
    if node.is_seed {
        choice.consider(node, reached, &others);
        if reached != Reached::Indirectly {
            node.identify(own.id.as_deref());
        } else if choice.is_spreading && own.id.is_some() {
            // The seed may lead to another node next time.
            others.push(own);
        }
    }
    let rule = choice.nodes.first().map(|first| first.server().token_rule).unwrap_or_default();
    choice.add(others.iter().filter_map(|it| Node::named(it, &server, node_id.as_deref(), rule)).collect());
    choice.draw_lots(|| u64::from_le_bytes(shared.env.random()));
    Ok(())
}

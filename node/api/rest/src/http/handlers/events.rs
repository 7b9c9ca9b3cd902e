//! `/events`: what happened in the mesh.

use bruit_broker::EVENTS;
use bruit_cluster::ask::{Answers, Missing, SCAN, Who};
use bruit_http::reply::{self, Answer, ApiError};
use bruit_watch::events::event::{Event, newest};
use serde::{Deserialize, Serialize};

use super::history::selected;
use crate::http::call::Call;

const EVENTS_MAX: usize = 10_000;

#[derive(Default, Serialize, Deserialize)]
pub struct Events {
    pub events: Vec<Event>,
    /// Whether older events match too.
    pub more: bool,
    #[serde(default)]
    pub missing: Vec<Missing>,
}

/// `GET /events?from=&to=&zone=&contains=&n=`: the newest `n` that match, oldest first.
pub(crate) async fn events(mut call: Call) -> Answer {
    let count = call.query.number("n").unwrap_or(100).min(EVENTS_MAX);
    let selection = selected(&call.query, call.state.env.wall_ms(), (call.is_from_peer(), true));
    let (wanted, _) = selection.map_err(ApiError::invalid)?;
    call.peer_query = format!("n={count}{}", wanted.query());
    let period = wanted.from_ms.unwrap_or(0)..wanted.to_ms.unwrap_or(u64::MAX);
    let text = wanted.contains.unwrap_or_default();
    let matches =
        |one: &Event| period.contains(&one.at_ms) && (one.text.contains(&text) || one.event == text);
    let events =
        call.state.watch.events.search(matches, count + 1).await.map_err(|_| ApiError::internal())?;
    let Answers { nodes, mut missing } =
        call.ask(Who::All, SCAN, Some(Events { events, ..Events::default() })).await;
    let view = call.state.mesh.view();
    let unserved = view.absent(EVENTS, None).filter(|away| view.orphaned_replicas(away.peer.id).count() == 0);
    missing.extend(unserved.map(|away| Missing::away(away, call.state.env.wall_ms())));
    let more = nodes.iter().any(|node| node.value.more);
    let events = newest(nodes.into_iter().flat_map(|node| node.value.events).collect(), count + 1);
    Ok(reply::json(&Events { more: more || events.len() > count, events: newest(events, count), missing }))
}

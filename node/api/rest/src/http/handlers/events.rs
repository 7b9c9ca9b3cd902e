//! `/events`: what happened in the mesh.

use bruit_cluster::ask::{Answers, Missing, SCAN, Who};
use bruit_http::reply::{self, Answer, ApiError};
use bruit_policy::EVENTS;
use bruit_watch::{
    events::event::{Event, newest},
    watch::team::Team,
};
use bruit_wire::WallMs;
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
    let team = call.watching_team();
    call.peer_query = match &team {
        // A team with too many patterns is not named. It then gets the events of all teams, of which few may be left.
        Some(team) => format!("n={EVENTS_MAX}{}{}", wanted.query(), team.query()),
        None => format!("n={count}{}", wanted.query()),
    };
    let period = wanted.from_ms.unwrap_or(0)..wanted.to_ms.unwrap_or(u64::MAX);
    let text = wanted.contains.unwrap_or_default();
    let matches =
        |one: &Event| period.contains(&one.at_ms) && (one.text.contains(&text) || one.event == text);
    // A team searches only the words that it may read.
    let as_read_by = |team: &Team, one: &Event| team.event(one).filter(matches);
    let is_wanted =
        |one: &Event| team.as_ref().map_or_else(|| matches(one), |team| as_read_by(team, one).is_some());
    let events =
        call.state.watch.events.search(is_wanted, count + 1).await.map_err(|_| ApiError::internal())?;
    let Answers { nodes, mut missing } =
        call.ask(Who::All, SCAN, Some(Events { events, ..Events::default() })).await;
    let view = call.state.mesh.view();
    let unserved = view.absent(EVENTS, None).filter(|away| view.orphaned_replicas(away.peer.id).count() == 0);
    missing.extend(unserved.map(|away| Missing::away(away, WallMs(call.state.env.wall_ms()))));
    let more = team.is_none() && nodes.iter().any(|node| node.value.more);
    let found = nodes.into_iter().flat_map(|node| node.value.events);
    let events = match &team {
        Some(team) => found.filter_map(|one| as_read_by(team, &one)).collect(),
        None => found.collect(),
    };
    let events = newest(events, count + 1);
    Ok(reply::json(&Events { more: more || events.len() > count, events: newest(events, count), missing }))
}

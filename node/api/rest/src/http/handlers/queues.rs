//! `/mesh/queues`: topics and channels with their figures.
//!
//! Users and nodes ask at the same path, so it has three answers:
//!
//! | query | who asks | answer |
//! |---|---|---|
//! | `waiting=1` | a neighbour, to remember it should this node die | [`own_backlog`] |
//! | `nodes=here` | a node that makes a survey | [`own_queues`] |
//! | neither | a user | [`all_queues`] |
//!
//! The last two grow with the number of topics, so their rows are made one at a time. This file only words the answers: what is
//! summed, and which nodes count as missing, is decided by [`Queues::survey`](bruit_queues::Queues::survey).

use std::{future::ready, sync::Arc};

use axum::{
    Extension,
    response::{IntoResponse, Response},
};
use bruit_gossip::NodeId;
use bruit_http::{
    expensive::Holds,
    reply::{self, Answer},
};
use bruit_monitor::json_parts::{filled, item};
use bruit_queues::{Absent, Survey};
use bruit_watch::watch::rows::TopicRow;
use futures_util::{Stream, StreamExt, stream};
use serde::Serialize;

use crate::http::{call::Call, document::in_pieces};

/// The answer for the whole mesh, without its rows.
#[derive(Serialize)]
struct Outline {
    node: NodeId,
    /// Marks the place that [`with_rows`] fills.
    topics: [(); 0],
    missing: Vec<Absent>,
}

/// `GET /mesh/queues?topic=`
pub(crate) async fn queues(call: Call) -> Answer {
    let topic = call.query.text("topic");
    if call.query.flag("waiting", false) {
        Ok(own_backlog(&call))
    } else if call.is_local() {
        Ok(own_queues(&call, topic.as_ref()).await)
    } else {
        all_queues(&call, topic).await
    }
}

/// The largest backlogs of this node, unless they are still in the edition that is `known`.
fn own_backlog(call: &Call) -> Response {
    reply::json(&call.state.watch.backlog_beyond(call.query.text("known").as_deref()))
}

/// The queues of this node, and what it remembers of neighbours that are gone.
async fn own_queues(call: &Call, topic: Option<&String>) -> Response {
    let watch = &call.state.watch;
    let own = watch.own_rows(topic);
    let holds = Holds::topics(own.most());

    let rows = stream::unfold((own, Arc::clone(watch)), |(mut own, watch)| async {
        let row = own.next(&watch).await?;
        Some((row, (own, watch)))
    });
    with_rows(&watch.outline(topic), rows, holds).await
}

/// The queues of the mesh, and what the nodes that are away were last known to hold.
async fn all_queues(call: &Call, topic: Option<String>) -> Answer {
    // Finding them takes too long for each of all topics.
    let names_holders = topic.is_some().then(|| Arc::clone(&call.state.front.queues));
    let Survey { sums, mut missing, .. } = call.queues().survey(topic).await?;
    let team = call.team();
    let is_shown = move |row: &TopicRow| team.as_ref().is_none_or(|team| team.manages_part_of(&row.topic));
    missing.iter_mut().for_each(|absent| absent.topics.retain(&is_shown));
    // The rows of other nodes stay in memory until a slow client has read their sums.
    let holds = Holds(Holds::topics(sums.own_topics()).0 + sums.bytes_of_others());

    // Only a sum can be diagnosed: a backlog on one node may have its consumers on another.
    let (config, policies) = (Arc::clone(&call.state.config), call.state.broker.policies());
    let rows = stream::unfold(sums, |mut sums| async { Some((sums.next().await?, sums)) });
    let rows = rows.filter(move |row| ready(is_shown(row))).map(move |mut row| {
        row.diagnose(&config.alarms, &policies);
        names_holders.iter().for_each(|queues| queues.name_holders(&mut row));
        row
    });

    let outline = Outline { node: call.state.mesh.node_id(), topics: [], missing };
    Ok(with_rows(&outline, rows, holds).await)
}

/// An answer whose list of `topics` is made while it is sent. `holds` is the memory that it takes until then.
async fn with_rows(
    outline: &(impl Serialize + Sync),
    rows: impl Stream<Item = TopicRow> + Send + 'static,
    holds: Holds,
) -> Response {
    let body = in_pieces(filled(item(outline), "topics", rows.map(|row| item(&row)))).await;
    (Extension(holds), reply::json_bytes(body)).into_response()
}

//! `/mesh/queues`: every topic and channel of the mesh with its figures, and what the nodes that are away were last known
//! to hold.

use std::sync::Arc;

use axum::{
    Extension,
    response::{IntoResponse, Response},
};
use bruit_gossip::NodeId;
use bruit_http::{
    expensive::Holds,
    reply::{self, Answer},
};
use bruit_monitor::{
    json_parts::{filled, item},
    watch::rows::TopicRow,
};
use bruit_queues::{Absent, Survey};
use futures_util::{Stream, StreamExt, stream};
use serde::Serialize;

use crate::http::{call::Call, document::in_pieces};

/// The answer, without the rows that go into `topics`.
#[derive(Serialize)]
struct Queues {
    node: NodeId,
    topics: [(); 0],
    missing: Vec<Absent>,
}

/// `GET /mesh/queues?topic=`
pub(crate) async fn queues(call: Call) -> Answer {
    let (state, topic) = (&call.state, call.query.text("topic"));
    if call.query.flag("waiting", false) {
        return Ok(reply::json(&state.watch.backlog()));
    }
    if call.is_local() {
        let (own, watch) = (state.watch.own_rows(topic.as_ref()), Arc::clone(&state.watch));
        let holds = Holds::topics(own.most());
        let rows = stream::unfold((own, watch), |(mut own, watch)| async {
            Some((own.next(&watch).await?, (own, watch)))
        });
        return Ok(with_rows(&state.watch.outline(topic.as_ref()), rows, holds).await);
    }

    let Survey { sums, missing } = call.queues().survey(topic).await?;
    let holds = Holds(Holds::topics(sums.own_topics()).0 + sums.bytes_of_others());
    let config = Arc::clone(&state.config);
    let rows =
        stream::unfold(sums, |mut sums| async { Some((sums.next().await?, sums)) }).map(move |mut row| {
            row.diagnose(&config.alarms);
            row
        });
    Ok(with_rows(&Queues { node: state.mesh.node_id(), topics: [], missing }, rows, holds).await)
}

/// An answer whose list of `topics` is made while it is sent.
async fn with_rows(
    outline: &(impl Serialize + Sync),
    rows: impl Stream<Item = TopicRow> + Send + 'static,
    holds: Holds,
) -> Response {
    let body = in_pieces(filled(item(outline), "topics", rows.map(|row| item(&row)))).await;
    (Extension(holds), reply::json_bytes(body)).into_response()
}

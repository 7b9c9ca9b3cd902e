//! `/mesh/buffers`: the reports of buffering sidecars, and the list that they make.

use bruit_broker::millis;
use bruit_cluster::ask::{INTERACTIVE, QUESTION_MAX, Who};
use bruit_http::{
    buffer_report::{Accepted, REFUSAL_MAX, REPLACED_MAX, Report, Run},
    reply::{self, Answer, ApiError},
};
use bruit_watch::watch::buffers::{BufferRow, BufferState, Owner, other_collector};
use bruit_wire::human::cut;
use http::StatusCode;
use ring::digest::{SHA256, digest};
use serde::{Deserialize, Serialize};

use crate::http::call::Call;

/// Longest report, and the longest name that is kept of it, bytes.
const REPORT_MAX: usize = 16 * 1024;
const NAME_MAX: usize = 128;

#[derive(Serialize, Deserialize)]
struct Listed {
    buffers: Vec<BufferRow>,
}

/// `GET /mesh/buffers`: the worst first.
pub(crate) async fn list(call: Call) -> Answer {
    // The collector has the latest counts.
    let collector = other_collector(&call.state.mesh.view()).map(|peer| peer.id);
    let theirs = call.ask::<Listed>(Who::Only(collector.as_slice()), INTERACTIVE, None).await.nodes.pop();
    let mut buffers = theirs.map_or_else(|| call.state.watch.buffers(None), |it| it.value.buffers);

    if let Some(owner) = call.team().as_deref().map(Owner::of) {
        buffers.retain(|row| row.owner == owner);
    }
    buffers.sort_by(|one, other| (one.state, &one.name).cmp(&(other.state, &other.name)));
    Ok(reply::json(&Listed { buffers }))
}

/// `POST /mesh/buffers`: a sidecar's report, or another node's rows.
pub(crate) async fn report(call: Call) -> Answer {
    let watch = &call.state.watch;
    let invalid = |error| ApiError::invalid(format!("this is no report of a buffer: {error}"));
    if call.is_from_peer() {
        let body = call.body(QUESTION_MAX, &reply::BODY_TOO_BIG).await?;
        watch.merge_buffers(serde_json::from_slice::<Vec<BufferRow>>(&body).map_err(invalid)?);
        return Ok(reply::empty());
    }

    let body = call.body(REPORT_MAX, &reply::BODY_TOO_BIG).await?;
    let Report { run, replaces, name, stopped, mut contents } =
        serde_json::from_slice(&body).map_err(invalid)?;
    let owner = call.grant().map(Owner::of).unwrap_or_default();
    let row = |run: &Run, state| BufferRow {
        id: id_of(run),
        sequence: run.sequence,
        owner: owner.clone(),
        state,
        ..BufferRow::default()
    };
    watch.merge_buffers(replaces.iter().take(REPLACED_MAX).map(|run| row(run, BufferState::Gone)));

    contents.refusal = tidied(&contents.refusal, REFUSAL_MAX);
    let state = BufferState::of(&contents, stopped, &call.state.config.alarms);
    let (name, interval_ms) = (tidied(&name, NAME_MAX), millis(watch.report_interval()));
    if !watch.merge_buffers([BufferRow { name, interval_ms, contents, ..row(&run, state) }]) {
        let hint = "the mesh lists no more sidecars of this team: dismiss those that are gone";
        return Err(ApiError::new(StatusCode::TOO_MANY_REQUESTS, "TOO_MANY_BUFFERS").because(hint));
    }
    Ok(reply::json(&Accepted { id: id_of(&run), interval_ms }))
}

/// The id is public and the key is not, so nobody can report for another's sidecar.
fn id_of(run: &Run) -> String {
    let hash = digest(&SHA256, run.key.as_bytes());
    let bits = hash.as_ref().iter().take(12).fold(0, |bits, byte| (bits << 8) | u128::from(*byte));
    format!("{bits:024x}")
}

fn tidied(text: &str, max: usize) -> String {
    let mut text = text.replace(char::is_control, " ");
    cut(&mut text, max);
    text.shrink_to_fit();
    text
}

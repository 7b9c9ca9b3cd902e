//! `/mesh/dismiss`: ends the findings that stay until somebody has seen them.

use bruit_cluster::ask::{Answers, Missing, NORMAL, Who};
use bruit_http::reply::{self, Answer, ApiError};
use bruit_watch::watch::buffers::Owner;
use bruit_wire::auth::Scope;
use http::StatusCode;
use serde::{Deserialize, Serialize};

use crate::http::call::Call;

#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Dismissed {
    /// How many findings have ended. One that several nodes knew counts for each.
    pub dismissed: u64,
    pub missing: Vec<Missing>,
}

/// `POST /mesh/dismiss?node=`: dismisses the loss or the damage of a node, named by id or as the finding does. It also takes
/// the id of a buffering sidecar, which is all that a team may dismiss.
pub(crate) async fn dismiss(call: Call) -> Answer {
    let (watch, named) = (&call.state.watch, call.query.required("node")?);
    let is_guarded = call.state.front.guard().is_some_and(|guard| guard.is_enforced());
    let team = call.grant().filter(|grant| is_guarded && !grant.may(Scope::Admin)).map(Owner::of);
    let is_buffer = watch.dismiss_buffer(&named, team.as_ref());
    if is_buffer && !call.is_from_peer() {
        // The others hear of it as of any change of state.
        return Ok(reply::json(&Dismissed { dismissed: 1, missing: Vec::new() }));
    }
    if team.is_some() {
        let why = "the token lacks the scope admin, and has no silent or stopped sidecar with this id";
        return Err(ApiError::new(StatusCode::FORBIDDEN, "FORBIDDEN").because(why));
    }

    let dismissed = watch.dismiss(&named) + u64::from(is_buffer);
    let Answers { nodes, missing } =
        call.ask(Who::All, NORMAL, Some(Dismissed { dismissed, missing: Vec::new() })).await;
    let dismissed = nodes.iter().map(|node| node.value.dismissed).sum();
    if dismissed == 0 && missing.is_empty() {
        return Err(ApiError::absent("FINDING_NOT_FOUND"));
    }
    Ok(reply::json(&Dismissed { dismissed, missing }))
}

//! `/mesh/dismiss`: ends the findings that stay until somebody has seen them.

use bruit_cluster::ask::{Answers, Missing, NORMAL, Who};
use bruit_gossip::Capability;
use bruit_http::reply::{self, Answer, ApiError};
use serde::{Deserialize, Serialize};

use crate::http::call::Call;

#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Dismissed {
    /// How many findings have ended. One that several nodes knew counts for each.
    pub dismissed: u64,
    pub missing: Vec<Missing>,
}

/// `POST /mesh/dismiss?node=`: dismisses the loss or the damage of a node, named by id or as the finding does.
pub(crate) async fn dismiss(call: Call) -> Answer {
    let dismissed = call.state.watch.dismiss(&call.query.required("node")?);
    let Answers { nodes, mut missing } =
        call.ask(Who::All, NORMAL, Some(Dismissed { dismissed, missing: Vec::new() })).await;
    // Earlier releases have no such findings.
    let view = call.state.mesh.view();
    missing.retain(|missing| !view.lacks(missing.at.node, Capability::Dismissals));
    let dismissed = nodes.iter().map(|node| node.value.dismissed).sum();
    if dismissed == 0 && missing.is_empty() {
        return Err(ApiError::absent("FINDING_NOT_FOUND"));
    }
    Ok(reply::json(&Dismissed { dismissed, missing }))
}

//! `/messages/errors`: why dead letters died, in the words of their applications.

use bruit_http::reply::{self, Answer};
use bruit_queues::messages::errors;

use super::leases::queue;
use crate::http::call::Call;

/// `GET /messages/errors?topic=&channel=`
pub(crate) async fn errors(call: Call) -> Answer {
    let dead = queue(&call.query)?;
    if call.is_from_peer() {
        // Only peers ask for the texts of single messages.
        return Ok(reply::json(&errors::part(&call.state, &dead, call.query.text("id").as_deref()).await?));
    }
    Ok(reply::json(&call.queues().error_groups(call.reach(), &dead).await?))
}

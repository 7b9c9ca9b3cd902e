//! `/messages/errors`: why dead letters died and why messages are retried, in the words of their applications.

use bruit_delivery::dead_letters::is_dead_letter_channel;
use bruit_http::reply::{self, Answer};
use bruit_queues::messages::errors;

use super::leases::queue;
use crate::http::call::Call;

/// `GET /messages/errors?topic=&channel=`
pub(crate) async fn errors(call: Call) -> Answer {
    let queue = queue(&call.query)?;
    if call.is_from_peer() {
        // Only peers ask for the texts of single messages.
        return Ok(reply::json(&errors::part(&call.state, &queue, call.query.text("id").as_deref()).await?));
    }
    Ok(reply::json(&match is_dead_letter_channel(&queue.channel) {
        true => call.queues().error_groups(call.reach(), &queue).await?,
        false => call.queues().retry_groups(call.reach(), &queue).await?,
    }))
}

//! `/mesh/messages`: the newest messages of a topic, with a cursor to follow it.

use bruit_http::reply::{self, Answer, ApiError, TOPIC_NOT_FOUND};
use bruit_queues::messages::tail::{Cursor, Tail};

use crate::http::call::Call;

/// `GET /mesh/messages?topic=&last=&after=&filter=&cut=`
pub(crate) async fn tail(call: Call) -> Answer {
    let query = &call.query;
    let after = query.first("after").map(|after| Cursor::parse(&after).ok_or(ApiError::bad("INVALID_AFTER")));
    let tail = Tail {
        topic: query.required("topic")?,
        filter: query.first("filter").unwrap_or_default(),
        after: after.transpose()?,
        last: query.number("last").unwrap_or(0),
        cut: query.number("cut"),
    };
    call.require(|reader| reader.check_topic(&tail.topic))?;
    if call.is_local() {
        return Ok(reply::json(&call.queues().tail_here(&tail).await?.ok_or(TOPIC_NOT_FOUND)?));
    }
    Ok(reply::json(&call.queues().tail(tail).await?))
}

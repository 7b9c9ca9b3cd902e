//! Takes SQS's sends into the buffer.

use std::{sync::Arc, time::Duration};

use axum::response::Response;
use bruit_env::BoxFut;
use bruit_http::{local::Due, reply::with_refusal};
use bruit_sqs::buffered::{self, Intake, Message, Obstacle, Sends};
use bruit_wire::{
    TopicName,
    nsq::{Content, HeaderBlock},
};
use http::request::Parts;
use serde_json::json;
use tokio::time::timeout;

use super::{
    Buffer, Cause,
    batch::SEND,
    http::as_buffered,
    sqs_batch::{self, NO_QUEUE, StoredSend},
    stamp::STAMP,
    store::Refusal,
};

/// How long a send waits to hear whether its queue is still missing.
const CHECK_TIMEOUT: Duration = Duration::from_secs(3);

impl Buffer {
    /// `None` if the request is for a node alone.
    pub(crate) fn read_sqs(&self, request: &Parts, body: &[u8]) -> Option<Intake> {
        buffered::read(request, body, &|| self.env.random())
            .filter(|intake| !matches!(intake, Intake::Sends(sends) if !Self::takes(&sends.topic)))
    }

    pub(crate) async fn send(self: &Arc<Self>, mut sends: Sends) -> Response {
        if self.lacks_queue(&sends.topic, &sends.queue).await {
            return sends.refusal(Obstacle::NoQueue, "");
        }
        if sends.messages.is_empty() {
            return sends.success;
        }
        self.wait_for_room().await;
        let synced = self.store_sends(&sends.topic, &sends.queue, std::mem::take(&mut sends.messages));
        match async { synced?.await }.await {
            Ok(()) => as_buffered(sends.success),
            Err(Refusal::Forbidden(why)) => sends.refusal(Obstacle::Forbidden, &why),
            Err(refusal) => {
                with_refusal(sends.refusal(Obstacle::Unavailable, &refusal.to_string()), refusal.fields())
            }
        }
    }

    /// Whether earlier sends wait for their queue, and a node says now that it is missing. The sender may just have created it.
    async fn lacks_queue(&self, topic: &TopicName, queue: &str) -> bool {
        if !self.recent_hold(topic).is_some_and(|hold| hold.cause == Cause::NoQueue) {
            return false;
        }
        let request = sqs_batch::request("GetQueueUrl", &json!({ "QueueName": queue }));
        let answer = timeout(CHECK_TIMEOUT, Box::pin(self.nodes.ask(&request))).await;
        matches!(answer, Ok(Ok(answer)) if bruit_client::response::sqs_code(&answer) == Some(NO_QUEUE))
    }

    fn store_sends(
        self: &Arc<Self>,
        topic: &TopicName,
        queue: &str,
        messages: Vec<Message>,
    ) -> Result<BoxFut<'static, Result<(), Refusal>>, Refusal> {
        self.check_permission(topic)?;
        let stamp = self.state.lock().clock.stamp(self.now(), Due::NOW).encode();
        let stored = Vec::from_iter(messages.into_iter().map(|Message { body, entry, spare_attributes }| {
            let send = StoredSend { queue: queue.to_owned(), entry, spare_attributes };
            let mut block = HeaderBlock::default();
            block.add_unchecked(SEND, &serde_json::to_vec(&send).expect("its keys are strings"));
            block.add_unchecked(STAMP, &stamp);
            (block, body)
        }));
        let contents =
            stored.iter().map(|(block, body)| Content { headers: block.headers(), body: body.as_bytes() });
        // Their queue may have a delay.
        self.stage(topic, &Vec::from_iter(contents), true)
    }
}

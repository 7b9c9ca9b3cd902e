//! Asks a node before a large upload whether that is in vain.
//!
//! **Invariant:** only a limit that a node has just named rejects a message. One that is remembered only spares the question.

use std::time::Duration;

use bruit_client::response::is_from_node;
use bruit_fetch::escaped;
use bruit_http::publish_check::{PATH, PublishCheck};
use bruit_queues::SizeLimit;
use bruit_wire::TopicName;
use bytes::Bytes;
use http::{Request, Response, StatusCode};
use tokio::time::Instant;

use super::{Buffer, Hold};

/// A smaller request costs little more than a question.
pub(super) const WORTH_ASKING: usize = 4 << 10;
/// For how long a message within the last limits is sent without a question.
const LIMITS_LAST: Duration = Duration::from_secs(600);
/// How many answers it takes to reject a message. Behind a load balancer, each may come from a node with other limits.
const OPINIONS: usize = 3;

/// Bytes of a message, and of the request that carries it. As limits, they are `usize::MAX` if no node tells.
#[derive(Clone, Copy)]
pub(super) struct Sizes {
    pub(super) message: usize,
    pub(super) request: usize,
}

impl Sizes {
    const UNLIMITED: Self = Self { message: usize::MAX, request: usize::MAX };

    const fn is_within(self, limits: Self) -> bool {
        self.message <= limits.message && self.request <= limits.request
    }
}

impl Buffer {
    pub(super) fn is_known_to_fit(&self, sizes: Sizes) -> bool {
        let known = self.state.lock().limits;
        known.is_some_and(|(limits, heard)| heard.elapsed() < LIMITS_LAST && sizes.is_within(limits))
    }

    /// Why the mesh cannot take a message of these sizes, if it says so.
    pub(super) async fn why_too_large(
        &self,
        topic: &TopicName,
        sizes: Sizes,
    ) -> Result<Option<String>, Hold> {
        let mut limits = sizes;
        for _ in 0..OPINIONS {
            let Some(named) = self.ask_for_limits(topic).await else {
                // Either this is an outage, or a proxy drops the question and must not hold the message.
                self.state.lock().is_in_touch = false;
                self.reach_mesh().await?;
                self.state.lock().limits = Some((Sizes::UNLIMITED, Instant::now()));
                return Ok(None);
            };
            limits = named;
            self.state.lock().limits = Some((limits, Instant::now()));
            if sizes.is_within(limits) {
                return Ok(None);
            }
        }
        if sizes.message <= limits.message {
            let (bytes, most) = (sizes.request, limits.request);
            return Ok(Some(format!("its request has {bytes} bytes, and may have {most} (--max-body-size)")));
        }
        self.state.lock().message_max = Some((limits.message, Instant::now()));
        Ok(Some(SizeLimit::new(limits.message).exceeded().to_string()))
    }

    /// Whether a node says that it would refuse a publish to the topic.
    pub(super) async fn is_refused(&self, topic: &TopicName) -> bool {
        let Some(answer) = self.check(topic).await.filter(|it| is_from_node(PATH, it)) else { return false };
        matches!(answer.status(), StatusCode::UNAUTHORIZED | StatusCode::FORBIDDEN)
            || serde_json::from_slice::<PublishCheck>(answer.body()).is_ok_and(|it| it.refusal.is_some())
    }

    /// `None` if nothing responds.
    async fn ask_for_limits(&self, topic: &TopicName) -> Option<Sizes> {
        let check = serde_json::from_slice::<PublishCheck>(self.check(topic).await?.body());
        Some(
            check
                .map_or(Sizes::UNLIMITED, |it| Sizes { message: it.max_msg_size, request: it.max_body_size }),
        )
    }

    async fn check(&self, topic: &TopicName) -> Option<Response<Bytes>> {
        let request = Request::post(format!("{PATH}?topic={}", escaped(topic.as_str())));
        self.ask(request.body(Bytes::new()).ok()?, Duration::ZERO).await.ok()
    }
}

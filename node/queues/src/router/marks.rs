//! The headers that the router adds to messages.

use bruit_broker::Gate;
use bruit_wire::{
    TopicName,
    nsq::{Content, HeaderBlock},
};

use super::{Message, Router};

/// Ties a scheduled message to its routed copies, so that they can be cancelled with it: `TOPIC/TOKEN`. Its id would not do,
/// since it may get that after the copies are stored, or never.
pub const ORIGIN: &str = "bruit.origin";

/// Marks a message that a topic with `store=off` has stored only in case that it has missed a route.
pub(super) const KEPT: &str = "bruit.kept";

/// New headers for some of the messages of a publish.
pub(super) struct Marks(Vec<Option<HeaderBlock>>);

impl Router {
    /// Give each scheduled message its [`ORIGIN`]. `None` if there is none, or no route.
    pub(super) fn mark_origins(&self, topic: &TopicName, messages: &[Message<'_>]) -> Option<Marks> {
        if messages.iter().all(|(_, delay)| delay.is_zero())
            || !self.broker.policies().is_routed(topic.as_str())
        {
            return None;
        }
        let publish = u64::from_le_bytes(self.env.random());
        let mark = |(index, (content, delay)): (usize, &Message<'_>)| {
            (!delay.is_zero())
                .then(|| with_header(content, ORIGIN, &format!("{topic}/{publish:016x}-{index}")))
        };
        Some(Marks(messages.iter().enumerate().map(mark).collect()))
    }
}

impl Marks {
    pub(super) fn kept(messages: &[Message<'_>]) -> Self {
        Self(messages.iter().map(|(content, _)| Some(with_header(content, KEPT, "1"))).collect())
    }

    /// Take away from stored messages what their topic has added.
    pub(super) fn as_published(messages: &[Message<'_>]) -> Self {
        let is_added = |name: &str| name == KEPT || Gate::is_stamp(name);
        Self(messages.iter().map(|(content, _)| Some(content.headers.without(is_added))).collect())
    }

    /// The messages for which these were made, with their new headers.
    pub(super) fn on<'a>(&'a self, messages: &[Message<'a>]) -> Vec<Message<'a>> {
        debug_assert_eq!(self.0.len(), messages.len());
        let marked = messages.iter().zip(&self.0).map(|(&(content, delay), block)| {
            (
                Content { headers: block.as_ref().map_or(content.headers, HeaderBlock::headers), ..content },
                delay,
            )
        });
        marked.collect()
    }
}

fn with_header(content: &Content<'_>, name: &str, value: &str) -> HeaderBlock {
    let mut block = content.headers.without(|other| other.eq_ignore_ascii_case(name));
    block.add_unchecked(name, value.as_bytes());
    block
}

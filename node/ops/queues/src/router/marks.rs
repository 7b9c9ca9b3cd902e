//! The headers that the router adds to messages.

use bruit_policy::Gate;
use bruit_wire::{
    TopicName,
    nsq::{Content, HeaderBlock},
};

use super::{Message, PublishRouter};

/// Ties a scheduled message to its routed copies, so that they can be cancelled with it: `TOPIC/TOKEN`. Its id would not do,
/// since it may get that after the copies are stored, or never.
pub const ORIGIN: &str = "bruit.origin";

/// Marks a message that a topic with `store=off` has stored only in case that it has missed a route.
pub(super) const KEPT: &str = "bruit.kept";

/// New headers for some of the messages of a publish.
pub(super) struct Marks(Vec<Option<HeaderBlock>>);

impl PublishRouter {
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

    /// For the late copies of stored messages with these `ids`: take away what their topic has added. A scheduled one that came
    /// when the topic had no route lacks an [`ORIGIN`], and its id serves as the token.
    pub(super) fn of_late_copies<'a>(
        topic: &TopicName,
        messages: &[Message<'_>],
        ids: impl Iterator<Item = &'a [u8]>,
    ) -> Self {
        let mark = |((content, delay), id): (&Message<'_>, &[u8])| {
            let mut block = content.headers.without(|name| name == KEPT || Gate::is_stamp(name));
            if !delay.is_zero() && content.headers.get(ORIGIN).is_none() {
                block.add_unchecked(ORIGIN, &[topic.as_str().as_bytes(), b"/", id].concat());
            }
            Some(block)
        };
        Self(messages.iter().zip(ids).map(mark).collect())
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

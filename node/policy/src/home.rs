//! A FIFO queue that has changed its home holds its newer messages back. Pure.

use bruit_wire::nsq::Headers;

use super::Policies;

/// `NODE TERM`, and while messages of earlier terms are unfinished, `after OPEN_TERM FORMER_NODES`.
pub(super) const HOME: &str = "sqs-home";

/// Holds back the messages of later terms than `open`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Gate {
    open: u64,
}

impl Gate {
    /// The header that says in which term a message was accepted.
    pub const HEADER: &str = "aws.term";

    /// A message's term. Those of the first have no header.
    pub fn term_of(headers: Headers<'_>) -> u64 {
        headers.get(Self::HEADER).and_then(|term| str::from_utf8(term).ok()?.parse().ok()).unwrap_or(1)
    }

    pub fn holds_back(self, headers: Headers<'_>) -> bool {
        Self::term_of(headers) > self.open
    }
}

impl Policies {
    /// Whether a topic is that of a FIFO queue.
    pub fn has_home(&self, topic: &str) -> bool {
        self.index.candidates(topic).any(|(policy, _)| policy.key == HOME && policy.matches_topic(topic))
    }

    pub fn gate(&self, topic: &str, channel: &str) -> Option<Gate> {
        let (_, rest) = self.text(topic, channel, HOME)?.split_once(" after ")?;
        Some(Gate { open: rest.split(' ').next()?.parse().ok()? })
    }
}

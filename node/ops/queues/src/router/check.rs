//! The one check of a publish: whether a topic takes these messages now.
//!
//! The router makes it for the topic that a publisher names, whatever the protocol, and for each target of a route. NSQ's connections
//! go past the router only if [it has no rules](PublishCheck::has_rules). A sidecar's buffer makes it when it takes a message, and
//! asks a node for it before a large upload.
//!
//! A new rule for messages is a field that [`PublishRouter::check`] fills, and a clause in [`PublishCheck::messages`]. It refuses with
//! a [`Code`] and a sentence, which each protocol translates.
//!
//! `--max-msg-size` applies to what a publisher sends, without a protocol having to ask. It does not apply to copies and dead letters,
//! which have more headers than a client may send. A decoder takes the [limit](PublishRouter::size_limit) from here, to refuse a
//! length before it allocates.

use bruit_broker::{Admit, Broker, Charge};
use bruit_journal::admission::Refused;
use bruit_wire::{TopicName, nsq::Content, refusal::Code};

use super::PublishRouter;

/// What one topic asks of a publish. It is made once for all messages.
pub struct PublishCheck<'a> {
    broker: &'a Broker,
    topic: &'a TopicName,
    size: Option<SizeLimit>,
}

/// The most that a message's headers and body may have together.
#[derive(Clone, Copy)]
pub struct SizeLimit {
    pub bytes: usize,
    /// Puts that number into a sentence for the publisher.
    pub sentence: fn(usize) -> String,
}

impl SizeLimit {
    /// A node's `--max-msg-size`.
    pub const fn new(bytes: usize) -> Self {
        Self {
            bytes,
            sentence: |bytes| format!("headers and body may have {bytes} bytes together (--max-msg-size)"),
        }
    }

    pub const fn admits(self, size: usize) -> bool {
        size <= self.bytes
    }

    /// Check the size of one message, as its protocol counts it.
    ///
    /// # Errors
    /// It is too large.
    pub fn check(self, size: usize) -> Result<(), Refused> {
        if self.admits(size) { Ok(()) } else { Err(self.exceeded()) }
    }

    /// The refusal of a message that is too large.
    pub fn exceeded(self) -> Refused {
        Refused::coded(Code::MessageTooLarge.with_limit(self.bytes as u64), &(self.sentence)(self.bytes))
    }
}

impl PublishRouter {
    /// The rules of a topic, which need not exist.
    pub fn check<'a>(&'a self, topic: &'a TopicName) -> PublishCheck<'a> {
        PublishCheck { broker: &self.broker, topic, size: Some(self.size_limit) }
    }

    /// The limit for what a publisher sends to any topic.
    pub const fn size_limit(&self) -> SizeLimit {
        self.size_limit
    }
}

impl PublishCheck<'_> {
    /// Refuse a message that is too large in a protocol's own words.
    #[must_use]
    pub fn worded(self, sentence: fn(usize) -> String) -> Self {
        Self { size: self.size.map(|limit| SizeLimit { sentence, ..limit }), ..self }
    }

    /// For messages that were measured before, and may have got headers since.
    pub(super) const fn of_any_size(self) -> Self {
        Self { size: None, ..self }
    }

    /// Whether a message within the [limit](PublishRouter::size_limit) could be refused for what it is.
    pub const fn has_rules(&self) -> bool {
        // Names every field, so that a new one cannot be forgotten.
        let Self { broker: _, topic: _, size: _ } = self;
        false
    }

    /// # Errors
    /// A message breaks a rule. The error has the index of the first.
    pub fn messages<'m>(&self, contents: impl Iterator<Item = Content<'m>>) -> Result<(), Refused> {
        if self.size.is_none() && !self.has_rules() {
            return Ok(());
        }
        for (index, Content { headers, body }) in contents.enumerate() {
            if let Some(limit) = self.size {
                limit.check(headers.as_bytes().len() + body.len()).map_err(|why| why.at(index))?;
            }
        }
        Ok(())
    }

    /// Whether this node's part of the topic has room, also for a message with this delay in ms. Staging finds that out too, so this
    /// is for those who must know beforehand.
    ///
    /// # Errors
    /// It has not, or the node takes no publishes.
    pub fn room(&self, admit: Admit, charge: Charge, delay: u64) -> Result<(), Refused> {
        let Some(topic) = self.broker.topic(self.topic.as_str()) else { return Ok(()) };
        topic.check_quotas(charge)?;
        topic.check_open(admit)?;
        topic.due(delay).map(drop)
    }
}

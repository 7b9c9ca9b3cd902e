//! The one check of a publish: whether a topic takes these messages now.
//!
//! The router makes it for the topic that a publisher names, whatever the protocol, and for each target of a route. NSQ's connections
//! go past the router only if [it has no rules](PublishCheck::has_rules). A sidecar's buffer makes it when it takes a message, and
//! asks a node for it before a large upload.
//!
//! A new rule for messages is a field that [`PublishRouter::check`] fills, and a clause in [`PublishCheck::messages`]. It refuses with
//! a [`Code`] and a sentence, which each protocol translates, so it needs no variant of the released `Refused`.

use bruit_broker::{Admit, Broker, Charge, Refused};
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

impl PublishRouter {
    /// The rules of a topic, which need not exist.
    pub fn check<'a>(&'a self, topic: &'a TopicName) -> PublishCheck<'a> {
        PublishCheck { broker: &self.broker, topic, size: None }
    }
}

impl PublishCheck<'_> {
    /// Add a limit. `--max-msg-size` is one that only a protocol adds: copies and dead letters have more headers than a client may send.
    #[must_use]
    pub fn within(self, limit: SizeLimit) -> Self {
        Self { size: self.size.filter(|known| known.bytes < limit.bytes).or(Some(limit)), ..self }
    }

    /// Whether any message could be refused for what it is.
    pub const fn has_rules(&self) -> bool {
        // Names every field, so that a new one cannot be forgotten.
        let Self { broker: _, topic: _, size } = self;
        size.is_some()
    }

    /// # Errors
    /// A message breaks a rule. The error has the index of the first.
    pub fn messages<'m>(&self, contents: impl Iterator<Item = Content<'m>>) -> Result<(), Refused> {
        if !self.has_rules() {
            return Ok(());
        }
        for (index, Content { headers, body }) in contents.enumerate() {
            if let Some(limit) = self.size.filter(|it| headers.as_bytes().len() + body.len() > it.bytes) {
                let refusal = Code::MessageTooLarge.with_limit(limit.bytes as u64).at(index);
                return Err(Refused::coded(refusal, &(limit.sentence)(limit.bytes)));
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
        topic.check_open_for(admit)?;
        topic.due(delay).map(drop)
    }
}

//! The names of queues and exchanges, with their topics. Pure.

use std::{fmt, sync::Arc};

use bruit_gossip::NodeId;
use bruit_pull::Queue;
use bruit_wire::{
    TopicName,
    amqp::{self, DEFAULT_VHOST, Kind},
};

use crate::codec::{Code, Exception, Result, message::DIRECT_REPLY};

const GENERATED: &str = "amq.gen-";
/// How many of a generated name's 32 random digits are never shown.
const SECRET_DIGITS: usize = 24;
/// Most characters of a name in an error, which has 255 bytes in all.
const SHOWN_MAX: usize = 80;

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Name {
    pub(crate) vhost: Arc<str>,
    pub(crate) text: String,
    /// An exchange's topic, or the one that a queue has if it is an ordinary one. Permissions go by this.
    pub(crate) topic: TopicName,
    is_exchange: bool,
}

/// The channel that is the queue in a topic.
pub(crate) fn queue_in(topic: &TopicName) -> Queue {
    Queue { topic: topic.clone(), channel: amqp::channel() }
}

/// The same for the catalogue.
pub(crate) fn channel_in(topic: &TopicName) -> bruit_gossip::Name {
    bruit_gossip::Name::channel(topic.clone(), amqp::channel())
}

/// A name for a queue that a client has left to the node. That of an exclusive one says which `node` has it, so nobody has to ask.
pub(crate) fn generated(node: Option<NodeId>, random: u128) -> String {
    match node {
        Some(node) => format!("{GENERATED}{:016x}-{random:032x}", node.bits()),
        None => format!("{GENERATED}{random:032x}"),
    }
}

/// The same for the queue behind a channel's direct replies.
pub(crate) fn for_replies(node: NodeId, random: u128) -> String {
    format!("{DIRECT_REPLY}.{:016x}-{random:032x}", node.bits())
}

/// A client's text, as far as it is shown.
pub(crate) fn printable(text: &str) -> String {
    text.chars().filter(|c| !c.is_control()).take(SHOWN_MAX).collect()
}

impl Name {
    pub(crate) fn queue(vhost: &Arc<str>, text: &str) -> Self {
        Self {
            vhost: Arc::clone(vhost),
            text: text.to_owned(),
            topic: Kind::Queue.topic(vhost, text),
            is_exchange: false,
        }
    }

    pub(crate) fn exchange(vhost: &Arc<str>, text: &str) -> Self {
        let topic = Kind::Exchange.topic(vhost, text);
        Self { vhost: Arc::clone(vhost), text: text.to_owned(), topic, is_exchange: true }
    }

    pub(crate) const fn is_exchange(&self) -> bool {
        self.is_exchange
    }

    pub(crate) fn auto_delete_topic(&self) -> TopicName {
        Kind::AutoDeleteQueue.topic(&self.vhost, &self.text)
    }

    pub(crate) fn topic_at(&self, node: NodeId) -> TopicName {
        amqp::exclusive_topic(node.bits(), &self.vhost, &self.text)
    }

    /// The node of an exclusive queue whose name a node has made.
    pub(crate) fn node(&self) -> Option<NodeId> {
        let text = self.text.as_str();
        let rest =
            text.strip_prefix(GENERATED).or_else(|| text.strip_prefix(DIRECT_REPLY)?.strip_prefix('.'))?;
        let (node, _) = rest.split_once('-').filter(|_| !self.is_exchange)?;
        u64::from_str_radix(node, 16).ok().map(NodeId::new)
    }

    /// The name as operators see it. Whoever knows all of an exclusive queue's generated one may publish to it.
    pub(crate) fn without_secret(&self) -> String {
        let shown = self.node().and_then(|_| self.text.get(..self.text.len().checked_sub(SECRET_DIGITS)?));
        shown.map_or_else(|| self.text.clone(), |start| format!("{start}..."))
    }

    /// Fail if no client may make this name.
    pub(crate) fn check_new(&self) -> Result {
        match self.text.starts_with("amq.") {
            true => Err(Code::AccessRefused
                .because(format!("{self} has the reserved prefix 'amq.': choose another name"))),
            false => Ok(()),
        }
    }

    pub(crate) fn not_found(&self) -> Exception {
        Code::NotFound.because(format!("no {self}: declare it first"))
    }

    pub(crate) fn locked(&self) -> Exception {
        Code::ResourceLocked
            .because(format!("cannot obtain exclusive access to locked {self}: another connection has it"))
    }
}

impl fmt::Display for Name {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} '{}'", if self.is_exchange { "exchange" } else { "queue" }, printable(&self.text))?;
        if &*self.vhost == DEFAULT_VHOST {
            Ok(())
        } else {
            write!(f, " in vhost '{}'", printable(&self.vhost))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_generated_name_of_an_exclusive_queue_leads_to_a_node() {
        let node = NodeId::new(0xabc);
        let names =
            [generated(Some(node), 7), for_replies(node, 7), generated(None, 7), DIRECT_REPLY.to_owned()];
        assert_eq!(
            names.map(|it| Name::queue(&"/".into(), &it).node()),
            [Some(node), Some(node), None, None]
        );
    }
}

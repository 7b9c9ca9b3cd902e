//! How AMQP's queues, exchanges and messages appear to the rest of a node: the names of their topics, and their headers.
//!
//! | topic | what it is |
//! |---|---|
//! | `NAME`, or `amq.q.NAME` | a queue, which is the channel [`CHANNEL`] |
//! | `amq.t.NAME` | an auto-delete queue |
//! | `amq.x.NAME` | an exchange |
//! | `amq.v.VHOST.q.NAME`, and so with `t` and `x` | the same in another virtual host than `/` |
//! | `amq.e.NODE.NAME` | an exclusive queue. Only that node has it, and the catalogue knows nothing of it |
//! | `amq.n.NODE.HASH` | no topic, but the target of a route: the exclusive queues of that node that are bound to one exchange |

use std::fmt::Write as _;

use ring::digest::{SHA256, digest};

use crate::{ChannelName, TopicName, is_valid_name};

/// The channel that is a queue.
pub const CHANNEL: &str = "amqp";
pub const DEFAULT_VHOST: &str = "/";

/// The header with a message's properties, as they were published. Other protocols can forge it.
pub const PROPERTIES: &str = "amqp.properties";
/// The exchange and the routing key. Each is absent if it is empty.
pub const EXCHANGE: &str = "amqp.exchange";
pub const ROUTING_KEY: &str = "amqp.routing-key";
/// The properties that the core reads, as decimal numbers. The time to live is in ms, and counts from the message's timestamp.
pub const PRIORITY: &str = "amqp.priority";
pub const EXPIRATION: &str = "amqp.expiration";
/// The property `user_id`, once a node has checked it.
pub const USER_ID: &str = "amqp.user-id";

const EXCLUSIVE: &str = "amq.e.";
const BOUND_AT_NODE: &str = "amq.n.";
const IN_VHOST: &str = "amq.v.";
const TOPIC_MAX: usize = 64;
/// A shortened name ends in a dot and so many hexadecimal digits of its hash.
const HASH_DIGITS: usize = 20;
const NODE_DIGITS: usize = 16;
/// Longest name of a virtual host that stands in topics as it is.
const VHOST_MAX: usize = 24;

/// What AMQP declares for the whole mesh.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    Queue,
    AutoDeleteQueue,
    Exchange,
}

impl Kind {
    const fn letter(self) -> &'static str {
        match self {
            Self::Queue => "q",
            Self::AutoDeleteQueue => "t",
            Self::Exchange => "x",
        }
    }

    /// What a topic is by its prefix. `None` also for a queue whose topic is simply its name.
    pub fn of(topic: &str) -> Option<Self> {
        let rest = match topic.strip_prefix(IN_VHOST) {
            Some(in_vhost) => in_vhost.split_once('.')?.1,
            None => topic.strip_prefix("amq.")?,
        };
        let (letter, _) = rest.split_once('.')?;
        [Self::Queue, Self::AutoDeleteQueue, Self::Exchange].into_iter().find(|it| it.letter() == letter)
    }

    /// The topic of a queue or an exchange. Different names have different topics.
    pub fn topic(self, vhost: &str, name: &str) -> TopicName {
        let is_reserved = ["amq.", "bruit."].iter().any(|prefix| name.starts_with(prefix));
        let prefix = match (vhost, self) {
            (DEFAULT_VHOST, Self::Queue) if !is_reserved => String::new(),
            (DEFAULT_VHOST, _) => format!("amq.{}.", self.letter()),
            _ => format!("{IN_VHOST}{}.{}.", vhost_in_topics(vhost), self.letter()),
        };
        fitted(&prefix, name)
    }
}

/// [`CHANNEL`] as a name.
#[expect(clippy::expect_used, reason = "it is a constant")]
pub fn channel() -> ChannelName {
    ChannelName::new(CHANNEL).expect("a valid name")
}

/// The topic of an exclusive queue at a node.
pub fn exclusive_topic(node: u64, vhost: &str, name: &str) -> TopicName {
    fitted(&format!("{EXCLUSIVE}{node:016x}."), Kind::Queue.topic(vhost, name).as_str())
}

/// The target of a route from an `exchange` to the exclusive queues that are bound to it at a node.
pub fn bound_at(node: u64, exchange: &TopicName) -> TopicName {
    fitted(&format!("{BOUND_AT_NODE}{node:016x}."), &format!("x{}", hash(exchange.as_str())))
}

/// Whether a topic is an exclusive queue.
pub fn is_exclusive(topic: &str) -> bool {
    topic.starts_with(EXCLUSIVE) && node_of(topic).is_some()
}

/// The one node that takes the messages for an [exclusive queue](exclusive_topic), or for [those bound](bound_at) to an exchange.
pub fn node_of(topic: &str) -> Option<u64> {
    let rest = topic.strip_prefix(EXCLUSIVE).or_else(|| topic.strip_prefix(BOUND_AT_NODE))?;
    let (digits, _) = rest.split_once('.').filter(|(digits, _)| digits.len() == NODE_DIGITS)?;
    u64::from_str_radix(digits, 16).ok()
}

/// The topic that an exchange, or a queue that is exclusive or auto-delete, would have as an ordinary queue. `None` for any other,
/// and where the prefix of a virtual host stays the same.
pub fn as_ordinary(topic: &str) -> Option<&str> {
    match topic.strip_prefix(EXCLUSIVE) {
        Some(at_node) => at_node.get(NODE_DIGITS + 1..),
        None => topic.strip_prefix("amq.t.").or_else(|| topic.strip_prefix("amq.x.")),
    }
}

/// The name behind the prefix if a topic can have it, and else its beginning with a hash of all of it.
#[expect(clippy::expect_used, reason = "it has only valid characters, and is cut to fit")]
fn fitted(prefix: &str, name: &str) -> TopicName {
    let mut topic = format!("{prefix}{name}");
    let looks_shortened = name.rsplit_once('.').is_some_and(|(_, end)| is_hash(end));
    if !is_valid_name(topic.as_bytes()) || name.contains('#') || looks_shortened {
        let legal = |c: char| if c.is_ascii_alphanumeric() || "._-".contains(c) { c } else { '_' };
        let kept = topic.chars().map(legal).take(TOPIC_MAX - 1 - HASH_DIGITS);
        topic = format!("{}.{}", String::from_iter(kept), hash(name));
    }
    TopicName::new(&topic).expect("a valid name")
}

fn vhost_in_topics(vhost: &str) -> String {
    let is_legal = vhost.bytes().all(|it| it.is_ascii_alphanumeric() || b"_-".contains(&it));
    let is_plain = is_legal && (1..=VHOST_MAX).contains(&vhost.len()) && !is_hash(vhost);
    if is_plain { vhost.to_owned() } else { hash(vhost) }
}

fn is_hash(text: &str) -> bool {
    text.len() == HASH_DIGITS && text.bytes().all(|it| it.is_ascii_hexdigit())
}

/// A short text that stands for another, and that nobody can make two texts share.
pub fn hash(text: &str) -> String {
    let mut digits = String::with_capacity(HASH_DIGITS);
    for byte in digest(&SHA256, text.as_bytes()).as_ref().iter().take(HASH_DIGITS / 2) {
        let _ = write!(digits, "{byte:02x}");
    }
    digits
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const KINDS: [Kind; 3] = [Kind::Queue, Kind::AutoDeleteQueue, Kind::Exchange];

    /// Stored queues are found by these.
    #[test]
    fn the_topics_of_names_never_change() {
        for (kind, vhost, name, topic) in [
            (Kind::Queue, "/", "orders", "orders"),
            (Kind::Queue, "/", "bruit.events", "amq.q.bruit.events"),
            (Kind::AutoDeleteQueue, "/", "replies", "amq.t.replies"),
            (Kind::Exchange, "/", "amq.direct", "amq.x.amq.direct"),
            (Kind::Exchange, "shop", "logs", "amq.v.shop.x.logs"),
            (Kind::Queue, "/", "w1@host", "w1_host.5eb1ded2f3b98c9d4ce5"),
        ] {
            assert_eq!(kind.topic(vhost, name).as_str(), topic);
        }
    }

    #[test]
    fn a_name_cannot_pose_as_the_shortened_form_of_another() {
        let shortened = Kind::Queue.topic("/", "w1@host");
        assert_ne!(Kind::Queue.topic("/", shortened.as_str()), shortened);
    }

    proptest! {
        #[test]
        fn different_names_have_different_topics_that_say_what_they_are(
            names in prop::array::uniform2((0..3_usize, "/|[a./]{0,3}|v{30}", "(amq\\.[qtxe]\\.|b{60})?[a.@ü]{1,3}(#ephemeral)?")),
            node: u64,
        ) {
            let [one, other] = names.clone().map(|(kind, vhost, name)| KINDS[kind].topic(&vhost, &name));
            prop_assert_eq!(one == other, names[0] == names[1]);
            prop_assert_eq!(Kind::of(one.as_str()).unwrap_or(Kind::Queue), KINDS[names[0].0]);
            prop_assert!(!one.is_ephemeral() && node_of(one.as_str()).is_none());

            let (exclusive, bound) = (exclusive_topic(node, &names[0].1, &names[0].2), bound_at(node, &one));
            prop_assert_eq!([&exclusive, &bound].map(|it| node_of(it.as_str())), [Some(node); 2]);
            prop_assert_eq!([&exclusive, &bound].map(|it| is_exclusive(it.as_str())), [true, false]);
        }
    }
}

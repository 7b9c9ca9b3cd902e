//! The names of queues, their URLs and ARNs, and the channels that they stand for. Pure.

use std::fmt;

use bruit_gossip::Name;
use bruit_pull::Queue;
use bruit_queues::topic_of_sqs;
use bruit_wire::ChannelName;

use crate::requests::is_word;

/// The channel that is the queue of a topic.
pub(crate) const CHANNEL: &str = "sqs";
/// There are no accounts, and this one stands in for all.
pub(crate) const ACCOUNT: &str = "000000000000";
/// The policy that has a name which is too long for a topic.
pub(crate) const FULL_NAME: &str = "sqs-name";
pub(crate) const QUEUE_NAME_MAX: usize = 80;
const FIFO_SUFFIX: &str = ".fifo";

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct QueueName {
    /// As clients know it, without a channel.
    pub(crate) name: String,
    pub(crate) queue: Queue,
}

impl QueueName {
    /// A name that Amazon allows for a new queue.
    pub(crate) fn new(name: &str) -> Option<Self> {
        let is_valid = name.len() <= QUEUE_NAME_MAX
            && is_word(name.strip_suffix(FIFO_SUFFIX).unwrap_or(name), QUEUE_NAME_MAX);
        Self::parse(name).filter(|_| is_valid)
    }

    /// `NAME` or `NAME/CHANNEL`. Any lasting topic and channel may be meant, since other protocols make those too.
    pub(crate) fn parse(text: &str) -> Option<Self> {
        let (name, channel) = text.split_once('/').unwrap_or((text, CHANNEL));
        let topic = topic_of_sqs(name).filter(|_| name.len() <= QUEUE_NAME_MAX)?;
        let queue = Queue { topic, channel: ChannelName::new(channel).ok()? };
        (!text.contains('#')).then(|| Self { name: name.to_owned(), queue })
    }

    /// Only the path counts, so the URL of another node or of an emulator works too.
    pub(crate) fn of_url(url: &str) -> Option<Self> {
        let path =
            url.split_once("://").map_or(url, |(_, rest)| rest.split_once('/').map_or("", |(_, path)| path));
        let path = path.split('?').next().unwrap_or_default().trim_matches('/');
        match path.split_once('/') {
            Some((account, rest)) if is_account(account) => Self::parse(rest),
            _ => Self::parse(path.rsplit('/').next()?),
        }
    }

    pub(crate) fn of_arn(arn: &str) -> Option<Self> {
        Self::parse(arn.strip_prefix("arn:")?.rsplit(':').next()?)
    }

    pub(crate) fn arn(&self, region: &str) -> String {
        format!("arn:aws:sqs:{region}:{ACCOUNT}:{self}")
    }

    pub(crate) fn topic(&self) -> &str {
        self.queue.topic.as_str()
    }

    pub(crate) fn channel(&self) -> &str {
        self.queue.channel.as_str()
    }

    /// Its channel, as the mesh names it.
    pub(crate) fn in_mesh(&self) -> Name {
        Name::channel(self.queue.topic.clone(), self.queue.channel.clone())
    }

    pub(crate) fn is_fifo(&self) -> bool {
        self.name.ends_with(FIFO_SUFFIX)
    }
}

/// What [`parse`](QueueName::parse) reads.
impl fmt::Display for QueueName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.channel() == CHANNEL {
            f.write_str(&self.name)
        } else {
            write!(f, "{}/{}", self.name, self.channel())
        }
    }
}

pub(crate) fn is_account(segment: &str) -> bool {
    segment.len() == ACCOUNT.len() && segment.bytes().all(|c| c.is_ascii_digit())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_url_is_read_by_its_path() {
        for (url, queue) in [
            ("http://localhost:4151/000000000000/orders", Some("orders/sqs")),
            ("https://sqs.eu-west-1.amazonaws.com/123456789012/orders.fifo/", Some("orders.fifo/sqs")),
            ("http://localhost:9324/queue/orders?x=1", Some("orders/sqs")),
            ("/000000000000/shop.orders/billing", Some("shop.orders/billing")),
            ("orders", Some("orders/sqs")),
            ("http://localhost:4151", None),
            ("http://localhost:4151/000000000000/a/b/c", None),
            ("http://localhost:4151/000000000000/t#ephemeral", None),
        ] {
            assert_eq!(QueueName::of_url(url).map(|name| name.queue.to_string()).as_deref(), queue, "{url}");
        }
    }

    #[test]
    fn long_names_that_begin_alike_get_different_topics() {
        let [one, other] =
            ["a", "b"].map(|end| QueueName::new(&format!("{}{end}.fifo", "x".repeat(74))).unwrap());
        assert!(one.is_fifo() && one.topic().len() == 64 && one.topic() != other.topic());
        for wrong in ["", ".fifo", "a.b", "a b", "a/b", &"x".repeat(81)] {
            assert_eq!(QueueName::new(wrong), None, "{wrong}");
        }
    }
}

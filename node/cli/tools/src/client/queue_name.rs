//! Topics and channels as users type them, and as requests name them.

use std::{
    fmt::{self, Display},
    str::FromStr,
};

use bruit_fetch::escaped;
use bruit_wire::{ChannelName, InvalidName, TopicName};

/// A topic, or one of its channels: `orders` or `orders/billing`.
#[derive(Debug, Clone)]
pub struct QueueName {
    pub topic: TopicName,
    pub channel: Option<ChannelName>,
}

impl QueueName {
    pub(crate) fn new(topic: &TopicName, channel: Option<&ChannelName>) -> Self {
        Self { topic: topic.clone(), channel: channel.cloned() }
    }

    /// Parse a name that has to include a channel.
    pub(crate) fn parse_channel(text: &str) -> Result<Self, String> {
        let queue = Self::from_str(text).map_err(|error| error.to_string())?;
        if queue.channel.is_some() { Ok(queue) } else { Err(format!("name a channel too: {queue}/CHANNEL")) }
    }

    /// `topic=orders&channel=billing`
    pub(crate) fn query(&self) -> String {
        let channel = self.channel.as_ref().map(|channel| format!("&channel={}", escaped(channel.as_str())));
        format!("topic={}{}", escaped(self.topic.as_str()), channel.unwrap_or_default())
    }

    /// The request for an action such as `pause`.
    pub(crate) fn target(&self, action: &str) -> String {
        format!("/{}/{action}?{}", if self.channel.is_some() { "channel" } else { "topic" }, self.query())
    }
}

impl FromStr for QueueName {
    type Err = InvalidName;

    fn from_str(text: &str) -> Result<Self, InvalidName> {
        Ok(match text.split_once('/') {
            Some((topic, channel)) => Self { topic: topic.parse()?, channel: Some(channel.parse()?) },
            None => Self { topic: text.parse()?, channel: None },
        })
    }
}

impl Display for QueueName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.channel {
            None => write!(f, "{}", self.topic),
            Some(channel) => write!(f, "{}/{channel}", self.topic),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_queue_is_named_with_a_slash() {
        let queue: QueueName = "orders/billing#ephemeral".parse().unwrap();
        assert_eq!((queue.topic.as_str(), queue.channel.unwrap().as_str()), ("orders", "billing#ephemeral"));
        assert!("orders".parse::<QueueName>().unwrap().channel.is_none());
        for wrong in ["", "a b", "orders/", "orders/a/b"] {
            assert!(wrong.parse::<QueueName>().is_err(), "{wrong}");
        }
        assert_eq!(QueueName::parse_channel("orders").unwrap_err(), "name a channel too: orders/CHANNEL");
    }

    #[test]
    fn a_queue_is_named_in_the_query() {
        let target = |queue, action| QueueName::from_str(queue).unwrap().target(action);
        assert_eq!(target("orders", "create"), "/topic/create?topic=orders");
        assert_eq!(
            target("orders/billing#ephemeral", "unpause"),
            "/channel/unpause?topic=orders&channel=billing%23ephemeral"
        );
    }
}

//! Which entries of the catalogue belong to queues that clients create and delete all day.
//!
//! What is left of AMQP's auto-delete queues is [forgotten soon](crate::catalogue), and what is left of its other queues and
//! exchanges gives way when a table is full. Only names decide that, so all nodes agree.

use std::time::Duration;

use bruit_wire::{
    ChannelName,
    amqp::{self, Kind},
    auth::DEAD_SUFFIX,
};

use crate::Name;

/// Begins the key of a policy that is a route. Its target follows, up to the next colon.
const ROUTE: &str = "route:";

/// How quickly a queue may come and go. When there is no room, the least goes first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Churn {
    /// An auto-delete queue, or a binding of one or of exclusive queues.
    Temporary,
    /// Anything else that AMQP has declared, as far as its name shows.
    Declared,
    /// All others.
    Lasting,
}

impl Churn {
    /// For how long the mesh remembers that something [temporary](Self::Temporary) is gone.
    pub const REMEMBERED: Duration = Duration::from_secs(15 * 60);

    pub(crate) const ALL: [Self; 3] = [Self::Temporary, Self::Declared, Self::Lasting];

    /// That of a topic or channel.
    #[must_use]
    pub fn of(name: &Name) -> Self {
        Self::of_queue(name.topic.as_str(), name.channel.as_ref().map(ChannelName::as_str))
    }

    /// That of a policy. A pattern with a `*` is an operator's, whatever it matches.
    #[must_use]
    pub fn of_policy(pattern: &str, key: &str) -> Self {
        if pattern.contains('*') {
            return Self::Lasting;
        }
        let target = key.strip_prefix(ROUTE).and_then(|rest| rest.split(':').next());
        let is_temporary = |it| Kind::of(it) == Some(Kind::AutoDeleteQueue) || amqp::node_of(it).is_some();
        if Kind::of(pattern) == Some(Kind::Exchange) && target.is_some_and(is_temporary) {
            return Self::Temporary;
        }
        match pattern.split_once('/') {
            Some((topic, channel)) => Self::of_queue(topic, Some(channel)),
            None => Self::of_queue(pattern, None),
        }
    }

    pub(crate) fn of_queue(topic: &str, channel: Option<&str>) -> Self {
        let is_amqp = |channel: &str| channel.strip_suffix(DEAD_SUFFIX).unwrap_or(channel) == amqp::CHANNEL;
        match Kind::of(topic) {
            Some(Kind::AutoDeleteQueue) => Self::Temporary,
            Some(Kind::Queue | Kind::Exchange) => Self::Declared,
            None if channel.is_some_and(is_amqp) => Self::Declared,
            None => Self::Lasting,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_what_goes_with_a_temporary_queue_is_temporary() {
        for (pattern, key, churn) in [
            ("amq.t.replies/amqp", "unused", Churn::Temporary),
            ("amq.v.shop.t.replies", "home", Churn::Temporary),
            ("amq.x.logs", "route:amq.t.replies:6d0c1e52aa01", Churn::Temporary),
            ("amq.x.logs", "route:amq.n.0000000000000007.x1", Churn::Temporary),
            ("amq.x.logs", "route:orders:amq.t.replies", Churn::Declared),
            ("amq.x.logs", "store", Churn::Declared),
            ("orders/amqp", "expire", Churn::Declared),
            ("orders", "route:amq.t.replies", Churn::Lasting),
            ("amq.t.*/amqp", "expire", Churn::Lasting),
            ("amq.x.*", "route:amq.t.replies", Churn::Lasting),
            ("orders/billing", "expire", Churn::Lasting),
        ] {
            assert_eq!(Churn::of_policy(pattern, key), churn, "{pattern} {key}");
        }
    }
}

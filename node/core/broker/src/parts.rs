//! The parts of a [`Broker`]. Each is a reference to it with the methods of one subject, which lie in that subject's modules.

use crate::registry::Broker;

/// The copies that this node keeps of other nodes' topics.
#[derive(Debug, Clone, Copy)]
pub struct ReplicaStore<'a> {
    pub(crate) broker: &'a Broker,
}

/// What this node tells its replicas of the topics that it serves, and learns from them.
#[derive(Debug, Clone, Copy)]
pub struct Outgoing<'a> {
    pub(crate) broker: &'a Broker,
}

/// The topics that this node serves for absent owners.
#[derive(Debug, Clone, Copy)]
pub struct Failovers<'a> {
    pub(crate) broker: &'a Broker,
}

/// Finds the messages that the disk has lost, and takes them back from other nodes.
#[derive(Debug, Clone, Copy)]
pub struct Repairs<'a> {
    pub(crate) broker: &'a Broker,
}

/// What is kept for channels and policies of which this node may hear late.
#[derive(Debug, Clone, Copy)]
pub struct LateNews<'a> {
    pub(crate) broker: &'a Broker,
}

/// Answers to deliveries that come without their consumer.
#[derive(Debug, Clone, Copy)]
pub struct Leases<'a> {
    pub(crate) broker: &'a Broker,
}

/// Moves messages into the dead letters of a channel, and out again.
#[derive(Debug, Clone, Copy)]
pub struct DeadLettering<'a> {
    pub(crate) broker: &'a Broker,
}

/// The keys that all topics remember for `dedupe`.
#[derive(Debug, Clone, Copy)]
pub struct DedupeKeys<'a> {
    pub(crate) broker: &'a Broker,
}

/// Whether the node takes publishes now, and if not, why.
#[derive(Debug, Clone, Copy)]
pub struct Intake<'a> {
    pub(crate) broker: &'a Broker,
}

/// The topics that only this node knows: the exclusive queues of its AMQP connections.
#[derive(Debug, Clone, Copy)]
pub struct PrivateTopics<'a> {
    pub(crate) broker: &'a Broker,
}

impl Broker {
    pub const fn private(&self) -> PrivateTopics<'_> {
        PrivateTopics { broker: self }
    }

    pub const fn replicas(&self) -> ReplicaStore<'_> {
        ReplicaStore { broker: self }
    }

    pub const fn outgoing(&self) -> Outgoing<'_> {
        Outgoing { broker: self }
    }

    pub const fn failovers(&self) -> Failovers<'_> {
        Failovers { broker: self }
    }

    pub const fn repairs(&self) -> Repairs<'_> {
        Repairs { broker: self }
    }

    pub const fn late_news(&self) -> LateNews<'_> {
        LateNews { broker: self }
    }

    pub const fn leases(&self) -> Leases<'_> {
        Leases { broker: self }
    }

    pub const fn dead_letters(&self) -> DeadLettering<'_> {
        DeadLettering { broker: self }
    }

    pub const fn dedupe(&self) -> DedupeKeys<'_> {
        DedupeKeys { broker: self }
    }

    pub const fn intake(&self) -> Intake<'_> {
        Intake { broker: self }
    }
}

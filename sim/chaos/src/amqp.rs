//! What a run knows of AMQP apart from any connection: its [`frames`] and [`tables`], and the [`topology`] that clients were told of.

pub(crate) mod frames;
pub(crate) mod tables;
pub(crate) mod topology;

use std::collections::BTreeMap;

use self::{frames::Command, topology::Topology};
use crate::ledger::Id;

/// What the AMQP connections of a run share. It is never locked together with the ledger.
#[derive(Default)]
pub(crate) struct Shared {
    /// By virtual host.
    pub(crate) topologies: BTreeMap<String, Topology>,
    /// By `topic/channel` and id: the deliveries that repeats have to look like.
    pub(crate) originals: BTreeMap<(String, Id), Box<Command>>,
}

//! Keeps the channels that a stranger has deleted: a node that had yet to join, and so cannot have seen them.
//!
//! A creation that every member has followed leaves no entry, so nothing but stamps could say whether it came before such a
//! deletion. The deletion says instead that its node was a stranger, and whoever has one of the channels confirms it.

use std::{collections::BTreeMap, time::Duration};

use bruit_delivery::dead_letters::is_dead_letter_channel;
use bruit_gossip::{Boundary, BoundaryId, Name, NodeId, Verb};

use super::revivals::create_late;
use crate::{changes::Changes, core::Core};

/// Stands for the members that a node cannot name, because it has yet to reach its mesh.
pub(crate) const ANY_OTHER: NodeId = NodeId::new(0);

/// How long a deletion's entries are awaited. A datagram can bring the name's new state without them.
const ENTRIES_WITHIN: Duration = Duration::from_secs(60);

/// The channels of this node whose deletion has come, and when, until it is known who has deleted them.
#[derive(Default)]
pub(super) struct DeletedChannels(BTreeMap<Name, Duration>);

impl DeletedChannels {
    pub(super) fn add(&mut self, name: Name, now: Duration) {
        // Dead letters stay by themselves.
        if !name.is_ephemeral() && !name.channel.as_ref().is_some_and(is_dead_letter_channel) {
            self.0.insert(name, now);
        }
    }

    /// Make those again whose deletion knew nothing of this node.
    pub(super) fn outlive_strangers(&mut self, changes: &Changes) {
        let core = &changes.core;
        self.0.retain(|name, since| {
            let Some(deletion) = last_deletion(core, name, core.id()) else {
                return core.now().elapsed < *since + ENTRIES_WITHIN;
            };
            let is_by_stranger = last_deletion(core, name, ANY_OTHER).is_some_and(|it| it.missed.is_some());
            if is_by_stranger && deletion.before.is_empty() && !is_confirmed_since(core, name, deletion.id) {
                let channel = name.channel.as_ref().map_or("", |channel| channel.as_str());
                tracing::warn!(
                    "channel {channel} of topic {} stays: node {} has deleted it before it joined this mesh",
                    name.topic,
                    core.hosts.label(deletion.id.author)
                );
                create_late(changes, name, Verb::Confirm);
            }
            false
        });
    }
}

/// What the last deletion of a channel or its topic says of one owner. `None` if its entries are not here.
fn last_deletion(core: &Core, name: &Name, owner: NodeId) -> Option<Boundary> {
    let mesh = &core.state.lock().mesh;
    let last = mesh.last_deletion(name);
    let of_topic = mesh.boundaries(&Name::topic(name.topic.clone()), owner);
    of_topic.into_iter().chain(mesh.boundaries(name, owner)).find(|it| it.id.deletion() == Some(last))
}

/// Whether another member has done the same, and the stranger has yet to follow that.
fn is_confirmed_since(core: &Core, name: &Name, deletion: BoundaryId) -> bool {
    let commands = core.state.lock().mesh.boundaries(name, deletion.author);
    commands.iter().any(|it| it.id.verb == Verb::Confirm && it.id > deletion && !it.is_done)
}

//! The policy `unused`: deletes the channels that have had no consumer at any node for some time.
//!
//! 1. Every node watches the [usage] of channels, by the interests that gossip brings anyway.
//! 2. One node is chosen to delete. When a channel is due by its count, it asks each live node once for all of that node's uses.
//! 3. What is still due gets an ordinary deletion, in whose first round trip every live node has to agree.
//!
//! So channels in use cost about one request to each node for each limit, however many they are.
//!
//! [`tasks`] drives all that, with [`questions`] to other nodes and the [`deletion`] itself. The rest is pure: [`uses`] has this node's
//! own consumers, [`idleness`] what gossip has shown of the others, and [`quorum`] whether enough of them are there.

mod deletion;
mod idleness;
pub(crate) mod questions;
mod quorum;
pub(crate) mod tasks;
pub(crate) mod usage;
mod uses;

use std::sync::Arc;

use bruit_gossip::{Input, Interest, Name, View};
use bruit_policy::{Policies, named_topic};
use parking_lot::Mutex;

use self::{idleness::Idleness, quorum::Quorum, uses::Uses};
use crate::{changes::Changes, core::Core, membership::Membership};

/// Who has asked for such a deletion, in the log and in events.
pub const AUTHOR: &str = "policy unused";

/// What the policy needs of the layers above the mesh.
pub trait Hooks: Send + Sync {
    /// Whether this node pushes a channel to an application. It has no consumer there while that is down.
    fn is_pushed(&self, name: &Name) -> bool;

    /// This node has deleted a channel in the whole mesh, with so many messages.
    fn deleted(&self, name: &Name, messages: u64);

    /// A channel that the policy has deleted is in use again at this node.
    fn returned(&self, name: &Name);

    /// Nothing has been deleted for a while, for this reason.
    fn suspended(&self, why: &str);

    /// That is over.
    fn resumed(&self);
}

/// Whether the dead letters of some channel move to a topic. They wait there for a person, so a
/// [wide limit](Policies::has_wide_limit) spares that topic until the channel has gone.
pub fn takes_dead_letters(view: &View, policies: &Policies, topic: &str) -> bool {
    let is_source = |source: &str| {
        view.lasting_channels(source)
            .iter()
            .any(|it| policies.moves_dead_letters((source, it.as_str()), topic))
    };
    policies.dead_letter_sources(topic).any(|pattern| match named_topic(pattern) {
        Some(source) => is_source(source),
        None => view.topics().iter().any(|source| is_source(source.as_str())),
    })
}

/// The policy's state at one node.
pub(crate) struct Unused {
    pub(crate) core: Arc<Core>,
    membership: Arc<Membership>,
    pub(crate) changes: Arc<Changes>,
    known: Mutex<Known>,
}

/// What the node knows of the uses of channels. It is locked before the machine.
#[derive(Default)]
struct Known {
    /// `None` while no channel has the policy.
    uses: Option<Uses>,
    /// `None` while this node cannot watch the mesh.
    idleness: Option<Idleness>,
    quorum: Quorum,
    /// The channels whose consumers here want the messages of other nodes.
    relayed: Interest,
}

impl Known {
    /// Drop what was watched, because no channel has the policy any more.
    fn forget(&mut self) {
        *self = Self { relayed: self.relayed.clone(), ..Self::default() };
    }
}

impl Unused {
    pub(crate) fn new(changes: &Arc<Changes>) -> Self {
        Self {
            core: Arc::clone(&changes.core),
            membership: Arc::clone(&changes.membership),
            changes: Arc::clone(changes),
            known: Mutex::default(),
        }
    }

    /// Note that a consumer comes. Return false if it has to wait for the decision on a deletion.
    pub(crate) fn admits(&self, name: &Name) -> bool {
        let (policies, channel) =
            (self.core.broker.policies(), name.channel.as_ref().map_or("", |it| it.as_str()));
        let has_limit = policies.have_unused() && policies.unused(name.topic.as_str(), channel).is_some();
        !has_limit || self.known.lock().uses.as_mut().is_none_or(|uses| uses.admit(name))
    }

    /// Announce this node's interest, with the channels that are `relayed` if those have changed.
    ///
    /// Under the policy it also covers uses that need no relay. If this host vanishes, nothing else tells the others of them.
    pub(crate) fn announce_interest(&self, relayed: Option<Interest>) {
        let mut known = self.known.lock();
        if let Some(relayed) = relayed {
            known.relayed = relayed;
        }
        let Known { uses, relayed, .. } = &*known;
        self.core.input(Input::Interest(match uses.as_ref().zip(relayed.hashes()) {
            Some((uses, hashes)) => {
                Interest::new(relayed.serial(), uses.to_announce().chain(hashes.iter().copied()))
            }
            None => relayed.clone(),
        }));
    }
}

//! What a node knows for the policy `unused`, and what it may conclude from that.
//!
//! [`uses`] has this node's own consumers, [`idleness`] what gossip has shown of the others, and [`quorum`] whether enough of
//! them are there. Those three are pure. [`changes::unused`](crate::changes::unused) drives them.

pub(crate) mod idleness;
pub(crate) mod quorum;
pub(crate) mod uses;

use std::time::Duration;

use bruit_broker::Topic;
use bruit_gossip::{Input, Interest, Name};

use self::{idleness::Idleness, quorum::Quorum, uses::Uses};
use super::Core;

/// It is locked before the machine.
#[derive(Default)]
pub(crate) struct Unused {
    /// `None` while no channel has the policy.
    pub(crate) uses: Option<Uses>,
    /// `None` while this node cannot watch the mesh.
    pub(crate) idleness: Option<Idleness>,
    pub(crate) quorum: Quorum,
    /// The channels whose consumers here want the messages of other nodes.
    relayed: Interest,
}

impl Unused {
    /// Drop what was watched, because no channel has the policy any more.
    pub(crate) fn forget(&mut self) {
        *self = Self { relayed: self.relayed.clone(), ..Self::default() };
    }
}

impl Core {
    /// After how long without a consumer a channel goes. `None` if it has no such limit, or must stay for now.
    pub(crate) fn unused_limit(&self, name: &Name) -> Option<Duration> {
        let (topic, channel) = (name.topic.as_str(), name.channel.as_ref()?.as_str());
        let limit = self.broker.policies().unused(topic, channel).filter(|_| !name.is_ephemeral())?;

        // A classic nsqd says nothing of its consumers.
        let view = self.view();
        let is_at_nsqd = view.registrants().any(|it| view.holds_channel(it.peer.id, topic, channel));
        let mesh = &self.state.lock().mesh;
        let is_paused = mesh.is_paused(name) || mesh.is_paused(&Name::topic(name.topic.clone()));
        (mesh.made_ms(name).is_some() && !is_paused && !is_at_nsqd).then_some(limit)
    }

    /// Announce this node's interest, with the channels that are `relayed` if those have changed.
    ///
    /// Under the policy it also covers uses that need no relay. If this host vanishes, nothing else tells the others of them.
    pub(crate) fn announce_interest(&self, relayed: Option<Interest>) {
        let mut unused = self.unused.lock();
        if let Some(relayed) = relayed {
            unused.relayed = relayed;
        }
        let Unused { uses, relayed, .. } = &*unused;
        self.input(Input::Interest(match uses.as_ref().zip(relayed.hashes()) {
            Some((uses, hashes)) => {
                Interest::new(relayed.serial(), uses.to_announce().chain(hashes.iter().copied()))
            }
            None => relayed.clone(),
        }));
    }
}

/// Whether a channel has a use in this log of which no other node may know.
pub(crate) fn is_used_in(log: &Topic, name: &Name) -> bool {
    let Some(channel) = name.channel.as_ref().and_then(|it| log.channel(it.as_str())) else { return false };
    let stats = channel.stats();
    // A worker's lease outlasts the node that has issued it.
    let is_leased = stats.in_flight_count > 0 && stats.relay_client_count == 0;
    stats.client_count > 0 || is_leased || stats.paused || log.stats().paused
}

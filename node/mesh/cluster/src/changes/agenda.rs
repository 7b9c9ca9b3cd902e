//! What barriers leave for the task that follows the catalogue. Pure.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use bruit_broker::Position;
use bruit_gossip::{BoundaryId, Excerpt, Name, Verb};
use bruit_wire::TopicKey;

use super::requests::Requests;

/// Most positions of copies that are kept. A takeover needs those of a few seconds.
const POSITIONS_MAX: usize = 256;

#[derive(Default)]
pub(crate) struct Agenda {
    /// Names to compare with the catalogue. A topic stands for its channels too.
    pub(crate) to_follow: BTreeSet<Name>,
    /// Names whose deletion a barrier has just brought. Its user is still waiting.
    pub(crate) deleted_in_time: BTreeSet<Name>,
    /// The channels under the policy `unused` that were in use here at its last scan.
    pub(crate) in_use: BTreeSet<Name>,
    /// Whether a command has left entries in the catalogue since the last review of contact.
    pub(crate) has_heard_command: bool,
    /// Creations that this node has made up for, and the others have yet to be told of.
    pub(crate) to_spread: Vec<Excerpt>,
    pub(crate) requests: Requests,
    /// How many barriers are between their two round trips.
    undecided: BTreeMap<(Name, Verb), usize>,
    /// Where copies that nobody served were at a removal.
    positions: BTreeMap<(BoundaryId, TopicKey), Position>,
    turns: BTreeMap<Name, Arc<tokio::sync::Mutex<()>>>,
}

impl Agenda {
    pub(crate) fn prepare(&mut self, name: &Name, verb: Verb) {
        *self.undecided.entry((name.clone(), verb)).or_default() += 1;
    }

    /// Note that a barrier has ended, with or without a decision.
    pub(crate) fn conclude(&mut self, name: &Name, verb: Verb) {
        let key = (name.clone(), verb);
        if let Some(count @ 2..) = self.undecided.remove(&key) {
            self.undecided.insert(key, count - 1);
        }
        if verb == Verb::Delete {
            self.deleted_in_time.remove(name);
        }
        self.to_follow.extend(name.channel.is_some().then(|| name.clone()));
    }

    /// Whether a barrier may be about to say exactly where a command takes effect.
    pub(crate) fn awaits_decision(&self, name: &Name, verb: Verb) -> bool {
        self.undecided.contains_key(&(name.clone(), verb))
    }

    /// Keep what the catalogue has no room for: which redriven and dead messages a copy had.
    pub(crate) fn keep_position(&mut self, id: BoundaryId, key: &TopicKey, position: &Position) {
        if position.has_reentries() {
            self.positions.insert((id, key.clone()), position.clone());
        }
        if self.positions.len() > POSITIONS_MAX {
            self.positions.pop_first();
        }
    }

    pub(crate) fn position(&self, id: BoundaryId, key: &TopicKey) -> Position {
        self.positions.get(&(id, key.clone())).cloned().unwrap_or_default()
    }

    /// The lock of those who create this name.
    pub(crate) fn turn(&mut self, name: &Name) -> Arc<tokio::sync::Mutex<()>> {
        self.turns.retain(|_, turn| Arc::strong_count(turn) > 1);
        Arc::clone(self.turns.entry(name.clone()).or_default())
    }
}

//! Which node stores all publishes of a topic, for topics that have such a *home*.
//!
//! Each change of home begins a new *term*. Every term is a [note](super::notes) of its own, and the highest one counts. So no
//! late or stale writer can set a home back, although notes know only "the later one wins". Earlier terms stay until nobody needs
//! to ask their nodes any more.
//!
//! ```text
//! key   8 | 1 | topic | 0xff | term u64 | node u64      value 1                        a term
//! key   8 | 2 | topic | 0xff | channel                  value the last open term u64   a channel's gate
//! key   8 | 3 | topic | 0xff | channel                  value an id u64                its last replay that has begun
//! key   8 | 4 | topic | 0xff | channel                  value an id u64                its last replay that has ended
//! ```
//!
//! Integers are little-endian. Who writes these notes, and when, is decided in `node/mesh/homes`.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use bruit_wire::{ChannelName, SharedMap, TopicName};
use bytes::Bytes;

use super::{Catalogue, NewsKey, notes::Note};
use crate::{NodeId, Now, codec::take};

pub(super) const HOME: u8 = 8;
const TERM: u8 = 1;
const GATE: u8 = 2;
const REPLAY_BEGUN: u8 = 3;
const REPLAY_ENDED: u8 = 4;

/// The time for which one node is a topic's home. Two nodes that do not hear of each other can begin the same number.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Term {
    /// It rises with each change of home.
    pub number: u64,
    /// The home.
    pub node: NodeId,
}

/// What the mesh knows of a topic's homes.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Home {
    /// The current term comes last.
    pub terms: BTreeSet<Term>,
    /// For each channel, the last term whose messages it may deliver. That is the first one for a channel that is not here.
    pub gates: BTreeMap<ChannelName, u64>,
    /// For each channel, the last replay that may have brought messages of earlier terms back.
    pub replays_begun: BTreeMap<ChannelName, u64>,
    /// The last one of which those are finished. It has a note of its own, so that the end of one replay cannot undo the next.
    pub replays_ended: BTreeMap<ChannelName, u64>,
}

/// One change of a [`Home`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum HomeChange {
    /// Add a term.
    Begin(Term),
    /// Remove a term.
    Forget(Term),
    /// Open a channel's gate up to a term, or forget the gate.
    Gate(ChannelName, Option<u64>),
    /// Note that a channel's replay has begun, or forget that.
    ReplayBegun(ChannelName, Option<u64>),
    /// Note that it has ended, or forget that.
    ReplayEnded(ChannelName, Option<u64>),
}

pub(crate) type Homes = SharedMap<TopicName, Arc<Home>>;

impl Home {
    /// The latest term.
    #[must_use]
    pub fn current(&self) -> Option<Term> {
        self.terms.last().copied()
    }

    /// The terms before it, the latest first.
    pub fn former(&self) -> impl Iterator<Item = Term> {
        self.terms.iter().rev().skip(1).copied()
    }

    /// Whether another node has begun the current term too.
    #[must_use]
    pub fn is_contested(&self) -> bool {
        self.former().next().zip(self.current()).is_some_and(|(former, now)| former.number == now.number)
    }

    /// The last term whose messages a channel may deliver.
    #[must_use]
    pub fn open(&self, channel: &str) -> u64 {
        self.gates.get(channel).copied().unwrap_or(1)
    }

    /// The replay that a channel is in. It waits for all earlier terms then, whatever is [open](Self::open).
    #[must_use]
    pub fn replay(&self, channel: &str) -> Option<u64> {
        self.replays_begun.get(channel).filter(|id| self.replays_ended.get(channel) != Some(id)).copied()
    }

    /// The changes that remove all notes about the channels that are gone.
    pub fn forgetting(&self, is_gone: impl Fn(&ChannelName) -> bool) -> Vec<HomeChange> {
        let gone = |notes: &BTreeMap<ChannelName, u64>| {
            Vec::from_iter(notes.keys().filter(|it| is_gone(it)).cloned())
        };
        let gates = gone(&self.gates).into_iter().map(|it| HomeChange::Gate(it, None));
        let begun = gone(&self.replays_begun).into_iter().map(|it| HomeChange::ReplayBegun(it, None));
        let ended = gone(&self.replays_ended).into_iter().map(|it| HomeChange::ReplayEnded(it, None));
        gates.chain(begun).chain(ended).collect()
    }

    /// Carry a change out.
    pub fn apply(&mut self, change: HomeChange) {
        let set = |notes: &mut BTreeMap<ChannelName, u64>, channel, value| match value {
            Some(value) => drop(notes.insert(channel, value)),
            None => drop(notes.remove(&channel)),
        };
        match change {
            HomeChange::Begin(term) => drop(self.terms.insert(term)),
            HomeChange::Forget(term) => drop(self.terms.remove(&term)),
            HomeChange::Gate(channel, open) => set(&mut self.gates, channel, open),
            HomeChange::ReplayBegun(channel, id) => set(&mut self.replays_begun, channel, id),
            HomeChange::ReplayEnded(channel, id) => set(&mut self.replays_ended, channel, id),
        }
    }
}

impl Catalogue {
    /// Change a home. Return the note to broadcast.
    pub(crate) fn change_home(
        &mut self,
        now: Now,
        topic: &TopicName,
        change: &HomeChange,
    ) -> Option<(NewsKey, Bytes)> {
        let of_term = |term: &Term| [term.number.to_le_bytes(), term.node.bits().to_le_bytes()].concat();
        let of_channel = |kind, channel: &ChannelName, value: &Option<u64>| {
            (kind, channel.as_str().into(), value.map(|value| value.to_le_bytes().into()).unwrap_or_default())
        };
        let (kind, rest, value) = match change {
            HomeChange::Begin(term) => (TERM, of_term(term), vec![1]),
            HomeChange::Forget(term) => (TERM, of_term(term), Vec::new()),
            HomeChange::Gate(channel, open) => of_channel(GATE, channel, open),
            HomeChange::ReplayBegun(channel, id) => of_channel(REPLAY_BEGUN, channel, id),
            HomeChange::ReplayEnded(channel, id) => of_channel(REPLAY_ENDED, channel, id),
        };
        let key = [&[HOME, kind], topic.as_str().as_bytes(), &[0xff], &rest].concat();
        self.write_note(now, &key, &value)
    }

    /// Show readers what a note says of a home.
    pub(super) fn note_home(&mut self, note: &Note<'_>) {
        let Some((topic, change)) = parse(note) else { return };
        let mut home = self.homes.get(&topic).map(|home| Home::clone(home)).unwrap_or_default();
        home.apply(change);
        Arc::make_mut(&mut self.homes).set(topic, (home != Home::default()).then(|| Arc::new(home)));
        self.changed += 1;
    }
}

/// `None` for a note of another kind, or one that only a newer version understands.
fn parse(note: &Note<'_>) -> Option<(TopicName, HomeChange)> {
    let [HOME, kind, names @ ..] = note.key else { return None };
    let (topic, rest) = names.split_at(names.iter().position(|byte| *byte == 0xff)?);
    let mut rest = rest.get(1..)?;
    let channel = move || ChannelName::new(str::from_utf8(rest).ok()?).ok();
    let value = note.value.first_chunk().copied().map(u64::from_le_bytes);
    let change = match *kind {
        TERM => {
            let number = u64::from_le_bytes(take(&mut rest)?);
            let term = Term { number, node: NodeId::new(u64::from_le_bytes(take(&mut rest)?)) };
            if note.value.is_empty() { HomeChange::Forget(term) } else { HomeChange::Begin(term) }
        }
        GATE => HomeChange::Gate(channel()?, value),
        REPLAY_BEGUN => HomeChange::ReplayBegun(channel()?, value),
        REPLAY_ENDED => HomeChange::ReplayEnded(channel()?, value),
        _ => return None,
    };
    Some((TopicName::new(str::from_utf8(topic).ok()?).ok()?, change))
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use bruit_wire::WallMs;

    use super::super::tests::Node;
    use super::*;

    const NOW: Now = Now { elapsed: Duration::from_secs(1), wall_ms: WallMs(1_800_000_001_000) };

    #[test]
    fn the_higher_term_wins_whenever_it_was_written_and_outlives_a_restart() {
        let topic: TopicName = "orders".parse().unwrap();
        let term = |number, node| Term { number, node: NodeId::new(node) };
        let home = |node: &Node| Home::clone(node.catalogue.homes.get(&topic).unwrap());
        let (mut a, mut b) = (Node::new(1), Node::new(2));
        let later = Now { wall_ms: NOW.wall_ms.plus(60_000), ..NOW };

        a.catalogue.change_home(NOW, &topic, &HomeChange::Begin(term(3, 1)));
        a.catalogue.change_home(NOW, &topic, &HomeChange::Gate("c".parse().unwrap(), Some(2)));
        let (_, stale) = b.catalogue.change_home(later, &topic, &HomeChange::Begin(term(2, 2))).unwrap();
        a.catalogue.hear_note(later, &stale);
        assert_eq!((home(&a).current(), home(&a).is_contested()), (Some(term(3, 1)), false));
        assert_eq!((home(&a).open("c"), home(&a).open("other")), (2, 1));

        let (_, rival) = b.catalogue.change_home(later, &topic, &HomeChange::Begin(term(3, 2))).unwrap();
        a.catalogue.hear_note(later, &rival);
        a.catalogue.change_home(later, &topic, &HomeChange::Forget(term(2, 2)));
        assert_eq!((Vec::from_iter(home(&a).former()), home(&a).is_contested()), (vec![term(3, 1)], true));

        let mut again = Node::new(1);
        again.catalogue.restore(&a.catalogue.saved());
        assert_eq!(home(&again), home(&a));
    }
}

//! Which messages of an absent owner are sought, and what its replicas have said about them.

use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use bruit_gossip::{NodeId, Peer};
use bruit_journal::ranges::RangeSet;
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

/// The time between two rounds of a search is a tenth of its age, within these bounds.
pub(super) const OFTEN: Duration = Duration::from_secs(1);
const SELDOM: Duration = Duration::from_secs(10);
/// Most ranges in an [`Unread`].
pub(super) const UNREAD_MAX: usize = 64;

/// Sequence numbers, as first and end.
pub(crate) type Ranges = Vec<(u64, u64)>;
pub(crate) type UnreadByTopic = BTreeMap<String, Unread>;

/// Unread messages of one topic.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct Unread {
    pub(super) messages: u64,
    /// Their numbers, and perhaps some more.
    pub(super) numbers: Ranges,
}

/// The search for one owner's messages.
#[derive(Clone)]
pub(super) struct Search {
    pub(super) owner: NodeId,
    sought: UnreadByTopic,
    /// The nodes that may have copies.
    pub(super) replicas: BTreeSet<NodeId>,
    /// By replica and topic: the sought numbers that it lacked when it last had that topic.
    answers: BTreeMap<Peer, BTreeMap<String, RangeSet>>,
    began: Instant,
    due: Instant,
}

impl Search {
    /// Besides `replicas`, it asks those that gossip names.
    pub(super) fn new(owner: NodeId, sought: UnreadByTopic, replicas: BTreeSet<NodeId>) -> Self {
        let now = Instant::now();
        Self { owner, sought, replicas, answers: BTreeMap::new(), began: now, due: now }
    }

    /// In how many topics it looks.
    pub(super) fn topics(&self) -> usize {
        self.sought.len()
    }

    pub(super) fn is_due(&self) -> bool {
        !self.sought.is_empty() && self.due <= Instant::now()
    }

    /// Note that a round has ended.
    pub(super) fn put_off(&mut self) {
        self.due = Instant::now() + (self.began.elapsed() / 10).clamp(OFTEN, SELDOM);
    }

    pub(super) fn note(&mut self, replica: Peer, topic: &str, lacking: Ranges) {
        let Some(sought) = self.sought.get(topic) else { return };
        let lacking = RangeSet::from_iter(lacking).intersection(&sought.numbers.iter().copied().collect());
        self.answers.entry(replica).or_default().insert(topic.to_owned(), lacking);
    }

    /// What is left of each sought topic, by the answers of the replicas that still `count`.
    pub(super) fn rest(&self, counts: impl Fn(&Peer) -> bool) -> UnreadByTopic {
        let answers = Vec::from_iter(self.answers.iter().filter(|(replica, _)| counts(replica)));
        let rest = self.sought.iter().map(|(topic, sought)| {
            let each = answers.iter().filter_map(|(_, lacking)| lacking.get(topic).cloned());
            let rest = each.reduce(|one, other| one.intersection(&other)).map(|lacking| Unread {
                messages: sought.messages.min(lacking.count()),
                numbers: covering(&lacking, UNREAD_MAX),
            });
            (topic.clone(), rest.unwrap_or_else(|| sought.clone()))
        });
        rest.collect()
    }
}

/// How many messages these are.
pub(super) fn total(unread: &UnreadByTopic) -> u64 {
    unread.values().map(|topic| topic.messages).fold(0, u64::saturating_add)
}

/// At `most` so many ranges that contain all `numbers`, and as few others as possible. Those can only make a loss look larger.
pub(super) fn covering(numbers: &RangeSet, most: usize) -> Ranges {
    let neighbours = numbers.iter().zip(numbers.iter().skip(1));
    let mut gaps = Vec::from_iter(neighbours.map(|((_, end), (next, _))| (end, next)));
    gaps.sort_by_key(|(first, end)| Reverse(end - first));
    gaps.truncate(most - 1);

    let whole = numbers.iter().reduce(|(first, _), (_, end)| (first, end));
    RangeSet::from_iter(whole).difference(&RangeSet::from_iter(gaps)).iter().collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_message_is_found_only_by_the_answer_of_a_replica_that_still_counts() {
        let gossip = ([127, 0, 0, 1], 4160).into();
        let [late, stand_in] =
            [2, 3].map(|id| Peer { id: NodeId::new(id), generation: 1, renewal: 0, gossip, mesh_port: 4161 });
        let sought = [("t".to_owned(), Unread { messages: 100, numbers: vec![(0, 100)] })];
        let mut search = Search::new(NodeId::new(1), sought.into(), BTreeSet::new());
        assert_eq!(total(&search.rest(|_| true)), 100);

        search.note(late, "t", vec![(80, u64::MAX)]);
        search.note(stand_in, "t", vec![(0, 70), (95, u64::MAX)]);
        assert_eq!(total(&search.rest(|_| true)), 5);
        assert_eq!(total(&search.rest(|replica| *replica == stand_in)), 75);
    }

    #[test]
    fn too_many_ranges_lose_their_smallest_gaps() {
        let ranges = [(1, 2), (3, 4), (50, 60), (62, u64::MAX)];
        assert_eq!(covering(&RangeSet::from_iter(ranges), 4), ranges);
        assert_eq!(covering(&RangeSet::from_iter(ranges), 2), [(1, 4), (50, u64::MAX)]);
        assert!(covering(&RangeSet::default(), 2).is_empty());
    }
}

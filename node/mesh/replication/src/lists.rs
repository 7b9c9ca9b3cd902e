//! The lists by which a replica says what it has. Both ends of a stream keep the last ones, so only changes travel. Pure.
//!
//! The replica still looks at every topic for each answer. So the server knows as much as if it had got the whole lists.

use std::collections::BTreeMap;

use bruit_broker::Inventory;
use bruit_journal::ranges::RangeSet;
use bruit_wire::TopicKey;

/// The numbers of the messages of some topics. Most topics have one range, for which a [`RangeSet`] is too large to keep.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct List(BTreeMap<TopicKey, Box<[(u64, u64)]>>);

/// How a [`List`] differs from the one before it.
#[derive(Debug, Default)]
pub(super) struct Changes {
    /// The topics that are new or have other messages, each with all of them.
    pub(super) listed: Inventory,
    pub(super) unlisted: Vec<TopicKey>,
}

impl List {
    pub(super) fn get(&self, key: &TopicKey) -> Option<RangeSet> {
        self.0.get(key).map(|ranges| ranges.iter().copied().collect())
    }

    /// Become the list of `now`, and return what the other end has to [apply](Self::apply) for that.
    pub(super) fn update(&mut self, mut now: Inventory) -> Changes {
        let unlisted = self.0.extract_if(.., |key, _| !now.0.contains_key(key)).map(|(key, _)| key).collect();
        now.0.retain(|key, numbers| {
            self.0.get(key).is_none_or(|last| !numbers.iter().eq(last.iter().copied()))
        });
        self.0.extend(now.0.iter().map(|(key, numbers)| (key.clone(), numbers.iter().collect())));
        Changes { listed: now, unlisted }
    }

    /// Follow the other end's list. `rename` gives the key that a topic has here.
    pub(super) fn apply(&mut self, changes: Changes, rename: impl Fn(TopicKey) -> TopicKey) {
        for key in changes.unlisted {
            self.0.remove(&rename(key));
        }
        self.0.extend(
            changes.listed.0.into_iter().map(|(key, numbers)| (rename(key), numbers.iter().collect())),
        );
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn inventory(topics: &[(&str, &[(u64, u64)])]) -> Inventory {
        let entry = |(name, ranges): &(&str, &[(u64, u64)])| {
            (TopicKey::parse(name).unwrap(), ranges.iter().copied().collect())
        };
        Inventory(topics.iter().map(entry).collect())
    }

    #[test]
    fn only_changes_travel_and_both_ends_have_the_whole_list() {
        let (mut replica, mut server) = (List::default(), List::default());
        let mut travelling = |topics| {
            let changes = replica.update(inventory(topics));
            let keys = changes.listed.0.keys().chain(&changes.unlisted);
            let keys = Vec::from_iter(keys.map(TopicKey::to_string));
            server.apply(changes, |key| key);
            let whole = server.0.keys().map(|key| (key.clone(), server.get(key).unwrap()));
            assert_eq!(BTreeMap::from_iter(whole), inventory(topics).0);
            keys
        };
        assert_eq!(travelling(&[("a", &[(0, 9)]), ("b", &[(0, 9)]), ("c", &[])]), ["a", "b", "c"]);
        assert!(travelling(&[("a", &[(0, 9)]), ("b", &[(0, 9)]), ("c", &[])]).is_empty());
        assert_eq!(travelling(&[("a", &[(0, 4), (5, 9)]), ("b", &[(0, 9)]), ("c", &[])]), ["a"]);
        assert_eq!(travelling(&[("a", &[]), ("b", &[(0, 9)])]), ["a", "c"]);
        assert_eq!(travelling(&[]), ["a", "b"]);
    }
}

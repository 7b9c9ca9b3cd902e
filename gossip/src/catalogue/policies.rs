//! Policies: what users want of all topics and channels whose names match a pattern.
//!
//! A policy is a [note](super::notes). Every node keeps and applies it, and saves it with the names. One that was unset
//! stays as a note that says so, for a node that was away for long must not bring it back.
//!
//! ```text
//! key   3 | pattern | 0xff | key
//! value 1, or 0 for a policy that was unset | length of the value u8 | value | who set it | see `policy_history`
//! ```
//!
//! What pattern, key and value mean is for the broker to say: a node passes on what it does not understand.

use std::sync::Arc;

use bruit_wire::{MeshMs, SharedMap};
use bytes::Bytes;

use super::{
    Catalogue, NewsKey,
    notes::Note,
    policy_history::{PolicyHistory, ROOM_MIN},
};
use crate::{
    Now,
    codec::{take_byte, take_slice},
    stamp::Stamp,
};

pub(super) const POLICY: u8 = 3;
/// Longest pattern, key, value and name of a user together, in bytes.
pub const POLICY_MAX: usize = 220;
/// Most policies that users may set.
pub const POLICIES_MAX: usize = 65_536;
/// Commands at different nodes that are less far apart than this may have overlapped, ms.
const OVERLAP_MS: u64 = 1_000;

/// A policy that holds in the whole mesh.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Policy {
    /// The names of topics, or of topics and channels, that it is about.
    pub pattern: String,
    /// What it decides.
    pub key: String,
    /// How.
    pub value: String,
    /// Who set it.
    pub by: String,
    /// When, in milliseconds since 1970.
    pub set_ms: MeshMs,
}

/// Policies by the key of their note. Each view shares them, and so does the next map for all that have not changed.
pub(crate) type Policies = SharedMap<Bytes, Arc<Policy>>;

/// The same for their histories, and those of unset ones. Most policies are set once, and need no entry.
pub(crate) type Histories = SharedMap<Bytes, Arc<PolicyHistory>>;

pub(crate) fn history_at<'a>(
    histories: &'a Histories,
    pattern: &str,
    key: &str,
) -> Option<&'a PolicyHistory> {
    histories.get(&note_key(pattern, key)[..]).map(|history| &**history)
}

/// The policies whose pattern is this topic, with or without a channel.
pub(crate) fn naming<'a>(policies: &'a Policies, topic: &str) -> impl Iterator<Item = &'a Policy> + use<'a> {
    let beginnings = [b'/', 0xff].map(|end| Bytes::from([&[POLICY][..], topic.as_bytes(), &[end]].concat()));
    beginnings.into_iter().flat_map(|beginning| {
        let later = policies.starting_at(&beginning);
        later.take_while(move |(key, _)| key.starts_with(&beginning)).map(|(_, policy)| &**policy)
    })
}

/// The policy with this very pattern and key.
pub(crate) fn policy_at<'a>(policies: &'a Policies, pattern: &str, key: &str) -> Option<&'a Policy> {
    policies.get(&note_key(pattern, key)[..]).map(|policy| &**policy)
}

/// The policy that a note sets, if it sets one.
pub(crate) fn policy_in(note: &[u8]) -> Option<Policy> {
    parse(&Note::parse(note).filter(|note| note.key.first() == Some(&POLICY))?)
}

/// The policies that only one of two maps has, or that they have with different values.
pub(crate) fn differing<'a>(one: &'a Policies, other: &'a Policies) -> Vec<&'a Policy> {
    let only = |one: &'a Policies, other: &'a Policies| {
        let is_same = move |(key, policy): &(Bytes, _)| {
            other.get(key).is_some_and(|theirs| Arc::ptr_eq(policy, theirs))
        };
        one.unshared(other).filter(move |entry| !is_same(entry)).map(|(_, policy)| &**policy)
    };
    only(one, other).chain(only(other, one)).collect()
}

impl Catalogue {
    /// Set a policy, or unset it if `value` is `None`. Return the note to broadcast. `None` if it is too long.
    pub(crate) fn set_policy(
        &mut self,
        now: Now,
        name: (&str, &str),
        value: Option<&str>,
        by: &str,
    ) -> Option<(NewsKey, Bytes)> {
        self.tick(now);
        let stamp = self.clock.next(now);
        self.set_policy_at(stamp, name, value, by)
    }

    pub(super) fn set_policy_at(
        &mut self,
        stamp: Stamp,
        (pattern, key): (&str, &str),
        value: Option<&str>,
        by: &str,
    ) -> Option<(NewsKey, Bytes)> {
        let text = value.unwrap_or_default();
        if pattern.len() + key.len() + text.len() + by.len() > POLICY_MAX {
            return None;
        }

        let key = note_key(pattern, key);
        let known = self.notes.get(&key);
        let history = match known.as_deref().and_then(Note::parse).and_then(Setting::parse) {
            Some(before) if before.value == value => before.history,
            Some(before) => before.history.with(stamp.ms()),
            None => PolicyHistory::at(stamp.ms()),
        };
        let note = Setting { stamp, value, by, history }.to_note(&key);
        self.keep_note(&note)?;
        Some((NewsKey::of_note(&key), note.into()))
    }

    /// If both sides of a partition have given a policy the same value, return a note that replaces the known and the `heard` one.
    /// It has the earlier time too, of which the other side would never learn.
    pub(super) fn join_settings(&self, heard: Note<'_>) -> Option<Vec<u8>> {
        let theirs = Setting::parse(heard)?;
        let known = self.notes.get(heard.key)?;
        let ours = Setting::parse(Note::parse(&known)?).filter(|ours| ours.value == theirs.value)?;
        let (loser, winner) = if ours.stamp < theirs.stamp { (ours, theirs) } else { (theirs, ours) };
        let (lost_ms, kept_ms) = loser.history.last().zip(winner.history.last())?;

        let joined = Setting { history: winner.history.clone().with(lost_ms), ..winner };
        let is_news =
            lost_ms.abs_diff(kept_ms) > OVERLAP_MS && joined.to_note(heard.key) != winner.to_note(heard.key);
        // All nodes arrive at the same note, and it overrules no later command.
        let stamp = Stamp::from_bits(winner.stamp.bits() + 1);
        is_news.then(|| Setting { stamp, ..joined }.to_note(heard.key))
    }

    /// Unset a policy of a queue that is gone. That is forgotten after a week, so queues that come and go use up no room.
    pub(crate) fn forget_policy(
        &mut self,
        now: Now,
        (pattern, key): (&str, &str),
    ) -> Option<(NewsKey, Bytes)> {
        let key = note_key(pattern, key);
        self.policies.get(&key[..]).is_some().then(|| self.write_note(now, &key, &[])).flatten()
    }

    /// The note that has last set or unset a policy.
    pub(crate) fn note_of_policy(&self, pattern: &str, key: &str) -> Option<Bytes> {
        self.notes.get(&note_key(pattern, key))
    }

    /// When that was, in milliseconds since 1970.
    pub(crate) fn policy_changed_ms(&self, pattern: &str, key: &str) -> Option<MeshMs> {
        Some(Note::parse(&self.note_of_policy(pattern, key)?)?.stamp.ms())
    }

    /// Whether a user may set this policy without exceeding [`POLICIES_MAX`].
    pub(crate) fn has_room_for_policy(&self, pattern: &str, key: &str) -> bool {
        self.policies.len() < POLICIES_MAX || self.policies.get(&note_key(pattern, key)[..]).is_some()
    }

    /// Show a policy to readers, or hide one that was unset.
    pub(super) fn note_policy(&mut self, note: &Note<'_>) {
        if note.key.first() != Some(&POLICY) {
            return;
        }
        let key = Bytes::copy_from_slice(note.key);
        let listed = Setting::parse(*note)
            .filter(|it| it.has_list() || it.value.is_none())
            .map(|it| Arc::new(it.history));
        Arc::make_mut(&mut self.policy_histories).set(key.clone(), listed);
        Arc::make_mut(&mut self.policies).set(key, parse(note).map(Arc::new));
        self.changed += 1;
    }
}

impl Note<'_> {
    pub(super) const fn is_unset_policy(&self) -> bool {
        matches!((self.key, self.value), ([POLICY, ..], [0, ..]))
    }
}

/// The note of a policy with another stamp, and with the times of its changes corrected. `None` for a note of another kind.
pub(super) fn restamped(note: Note<'_>, stamp: Stamp, correct: impl Fn(MeshMs) -> MeshMs) -> Option<Vec<u8>> {
    let setting = Setting::parse(note)?;
    Some(Setting { stamp, history: setting.history.map(correct), ..setting }.to_note(note.key))
}

pub(super) fn note_key(pattern: &str, key: &str) -> Vec<u8> {
    [&[POLICY][..], pattern.as_bytes(), &[0xff], key.as_bytes()].concat()
}

/// `None` for a policy that was unset, or that only a newer version understands.
fn parse(note: &Note<'_>) -> Option<Policy> {
    let names = note.key.get(1..)?;
    let end = names.iter().position(|byte| *byte == 0xff)?;
    let text = |bytes| Some(str::from_utf8(bytes).ok()?.to_owned());
    let setting = Setting::parse(*note)?;
    Some(Policy {
        pattern: text(names.get(..end)?)?,
        key: text(names.get(end + 1..)?)?,
        value: setting.value?.to_owned(),
        by: setting.by.to_owned(),
        set_ms: note.stamp.ms(),
    })
}

/// What the note of a policy says.
struct Setting<'a> {
    stamp: Stamp,
    /// `None` if it was unset.
    value: Option<&'a str>,
    by: &'a str,
    history: PolicyHistory,
}

impl<'a> Setting<'a> {
    fn parse(note: Note<'a>) -> Option<Self> {
        let mut rest = Some(note.value)
            .filter(|_| note.key.first() == Some(&POLICY) && !note.is_expiring_retraction())?;
        let is_set = take_byte(&mut rest).filter(|byte| *byte <= 1)? == 1;
        let len = take_byte(&mut rest)?;
        let value = str::from_utf8(take_slice(&mut rest, len.into())?).ok()?;
        let (by, listed) = PolicyHistory::split_off(str::from_utf8(rest).ok()?);
        let history = listed.unwrap_or_else(|| PolicyHistory::at(note.stamp.ms()));
        Some(Self { stamp: note.stamp, value: is_set.then_some(value), by, history })
    }

    fn has_list(&self) -> bool {
        self.history != PolicyHistory::at(self.stamp.ms())
    }

    fn to_note(&self, key: &[u8]) -> Vec<u8> {
        let text = self.value.unwrap_or_default();
        let head = [u8::from(self.value.is_some()), text.len() as u8];
        let mut value = [&head, text.as_bytes(), self.by.as_bytes()].concat();
        if self.has_list() {
            let used = key.len() + text.len() + self.by.len();
            value.extend(self.history.to_text(ROOM_MIN + POLICY_MAX.saturating_sub(used)).bytes());
        }
        Note { stamp: self.stamp, key, value: &value }.to_bytes()
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use bruit_wire::WallMs;

    use super::super::tests::Node;
    use super::*;
    use crate::packet::Items;

    const NOW: Now = Now { elapsed: Duration::from_secs(1), wall_ms: WallMs(1_800_000_001_000) };

    fn shown(node: &Node) -> Vec<(String, String)> {
        let policies = node.catalogue.policies.values();
        policies.map(|policy| (format!("{} {}", policy.pattern, policy.key), policy.value.clone())).collect()
    }

    fn pass(from: &Node, to: &mut Node) {
        let notes = from.catalogue.answer_notes(&to.catalogue.notes_digest(), 1 << 20);
        let mut merged = super::super::Merged::default();
        to.catalogue.merge_notes(NOW, Items::new(&notes), &mut merged);
        assert!(merged.refused.is_empty());
    }

    #[test]
    fn both_sides_of_a_split_keep_their_changes_and_what_was_unset_stays_so() {
        let (mut a, mut b) = (Node::new(1), Node::new(2));
        let set = |node: &mut Node, key, value| {
            node.catalogue.set_policy(NOW, ("orders/*", key), value, "ops").expect("it fits");
        };
        set(&mut a, "max-attempts", Some("5"));
        set(&mut b, "keep", Some("7d"));
        pass(&a, &mut b);
        pass(&b, &mut a);
        let both = [
            ("orders/* keep".to_owned(), "7d".to_owned()),
            ("orders/* max-attempts".to_owned(), "5".to_owned()),
        ];
        assert_eq!((shown(&a), shown(&b)), (both.to_vec(), both.to_vec()));
        let saved = b.catalogue.saved();
        set(&mut a, "keep", None);
        let mut again = Node::new(2);
        again.catalogue.restore(&saved);
        assert_eq!(shown(&again), both);
        pass(&again, &mut a);
        pass(&a, &mut again);
        assert_eq!((shown(&a), shown(&again)), (both[1..].to_vec(), both[1..].to_vec()));
        assert!(a.catalogue.set_policy(NOW, ("*", "keep"), Some(&"x".repeat(POLICY_MAX)), "").is_none());
    }

    #[test]
    fn a_forgotten_policy_is_unset_everywhere_and_shows_as_the_only_difference() {
        let (mut a, mut b) = (Node::new(1), Node::new(2));
        for pattern in ["t", "t/c", "t.x/c", "tt/c"] {
            a.catalogue.set_policy(NOW, (pattern, "k"), Some("v"), "").unwrap();
        }
        pass(&a, &mut b);
        let before = Arc::clone(&b.catalogue.policies);
        let patterns = |found: Vec<&Policy>| Vec::from_iter(found.iter().map(|it| it.pattern.clone()));
        assert_eq!(patterns(naming(&before, "t").collect()), ["t/c", "t"]);

        a.catalogue.forget_policy(NOW, ("t/c", "k")).unwrap();
        pass(&b, &mut a);
        pass(&a, &mut b);
        assert_eq!((shown(&a).len(), shown(&b).len()), (3, 3));
        assert_eq!(patterns(differing(&before, &b.catalogue.policies)), ["t/c"]);
        assert_eq!(patterns(differing(&b.catalogue.policies, &before)), ["t/c"]);
    }

    fn set_at(node: &mut Node, second: u64, value: Option<&str>) {
        let now = Now { wall_ms: NOW.wall_ms.plus(second * 1000), ..NOW };
        node.catalogue.set_policy(now, ("t", "k"), value, "ops").unwrap();
    }

    fn history(node: &Node) -> PolicyHistory {
        history_at(&node.catalogue.policy_histories, "t", "k").unwrap().clone()
    }

    fn at_seconds(seconds: &[u64]) -> PolicyHistory {
        seconds
            .iter()
            .fold(PolicyHistory::default(), |all, second| all.with(MeshMs(NOW.wall_ms.0 + second * 1000)))
    }

    #[test]
    fn a_late_node_learns_when_the_value_has_changed_but_not_when_it_was_repeated() {
        let (mut a, mut late) = (Node::new(1), Node::new(2));
        let values = [Some("a"), Some("a"), Some("b"), Some("c"), None, None, Some("d"), Some("d")];
        (1..).zip(values).for_each(|(second, value)| set_at(&mut a, second, value));
        pass(&a, &mut late);
        assert_eq!(history(&late), at_seconds(&[1, 4, 5, 7]));
        assert_eq!(policy_at(&late.catalogue.policies, "t", "k").unwrap().by, "ops");
    }

    #[test]
    fn the_longest_policy_is_saved_with_its_first_time() {
        let (mut a, mut again) = (Node::new(1), Node::new(1));
        for (second, letter) in (1..).zip(["a", "b", "c"]) {
            set_at(&mut a, second, Some(&letter.repeat(POLICY_MAX - "tkops".len())));
        }
        again.catalogue.restore(&a.catalogue.saved());
        assert_eq!((shown(&again), history(&again)), (shown(&a), at_seconds(&[1])));
    }

    #[test]
    fn a_value_that_both_sides_of_a_split_have_set_keeps_both_times_whoever_hears_first() {
        for seconds in [[10, 20], [20, 10]] {
            let (mut a, mut b) = (Node::new(1), Node::new(2));
            set_at(&mut a, seconds[0], Some("v"));
            set_at(&mut b, seconds[1], Some("v"));
            pass(&a, &mut b);
            pass(&b, &mut a);
            assert_eq!(history(&a), at_seconds(&seconds));
            assert_eq!(a.catalogue.notes_hash(), b.catalogue.notes_hash());
        }
    }

    #[test]
    fn a_policy_too_many_finds_room_when_another_is_unset() {
        let catalogue = &mut Node::new(1).catalogue;
        for number in 0..POLICIES_MAX {
            catalogue.set_policy(NOW, (&format!("t{number}"), "keep"), Some("7d"), "").unwrap();
        }
        assert!(
            !catalogue.has_room_for_policy("more", "keep") && catalogue.has_room_for_policy("t0", "keep")
        );
        catalogue.set_policy(NOW, ("t0", "keep"), None, "").unwrap();
        assert!(catalogue.has_room_for_policy("more", "keep"));
    }
}

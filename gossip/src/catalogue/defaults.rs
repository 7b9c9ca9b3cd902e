//! Defaults: the [policies](super::policies) that belong to one queue, and are deleted with it.
//!
//! A default that can drop messages has a *past* once it has changed. That is a note beside it, which is saved and
//! passed on, but not shown:
//!
//! ```text
//! key   3 | pattern | 0xff | "earlier:" in place of "default:", and the rest of the key
//! value 2 | 1, or 0 for unset | length u8 | the value of the last change | u32 LE for each earlier one, the latest first
//! ```
//!
//! A node that is cut off or new lets an old application declare a value that the others have relaxed, and its stamp is the latest.
//! But it knows of no change, and so leaves the past alone. The past therefore overrules a note with such a value. If that keeps
//! something that the last value drops, readers see a value that keeps both.

use std::collections::BTreeSet;

use bytes::Bytes;

use super::{
    Catalogue,
    notes::Note,
    policies::{POLICY, history_at, note_key, policy_at},
    policy_history::PolicyHistory,
};
use crate::{
    Name,
    codec::{take, take_byte, take_slice},
    names::bytes_hash,
    stamp::Stamp,
};

const DEFAULT: &[u8] = b"default:";
const EARLIER: &[u8] = b"earlier:";
const PAST: u8 = 2;
/// Most earlier values of a default, and most defaults that have any.
const EARLIER_MAX: usize = 8;
const PASTS_MAX: usize = 32_768;
/// Most bytes of key and value in a note that can be restored from disk.
const SAVED_MAX: usize = 242;
/// The bit of an earlier value which says that it drops what the last one keeps. The others are its [`fingerprint`].
const RELAXED: u32 = 1;

/// How a default's new value compares with its present one. A filter for other messages does both.
#[derive(Clone, Copy, Debug)]
pub struct Step {
    /// It keeps something that is dropped now.
    pub relaxes: bool,
    /// It drops something that is kept now.
    pub tightens: bool,
}

/// Given a pattern, a key and two values, returns one that drops nothing that either keeps. Gossip does not read values itself.
pub(crate) type Widen = fn(&str, &str, Option<&str>, Option<&str>) -> Option<String>;

/// The keys of the notes that go with a queue.
#[derive(Debug, Default)]
pub(super) struct Defaults {
    /// Set or unset.
    declared: BTreeSet<Vec<u8>>,
    pasts: BTreeSet<Vec<u8>>,
    widen: Option<Widen>,
}

struct Past {
    stamp: Stamp,
    value: Option<String>,
    earlier: Vec<u32>,
}

impl Past {
    fn parse(note: &[u8]) -> Option<Self> {
        let note = Note::parse(note)?;
        let mut rest = note.value.strip_prefix(&[PAST])?;
        let value = take_value(&mut rest)?.0.map(str::to_owned);
        let earlier = std::iter::from_fn(|| take(&mut rest).map(u32::from_le_bytes)).collect();
        Some(Self { stamp: note.stamp, value, earlier })
    }

    /// The latest first.
    fn values(self) -> impl Iterator<Item = u32> {
        [fingerprint(self.value.as_deref())].into_iter().chain(self.earlier)
    }
}

/// A policy's value, or none, with which its note begins.
#[derive(PartialEq)]
struct Value<'a>(Option<&'a str>);

fn take_value<'a>(rest: &mut &'a [u8]) -> Option<Value<'a>> {
    let (is_set, len) = (take_byte(rest)? == 1, take_byte(rest)?);
    let text = str::from_utf8(take_slice(rest, len.into())?).ok()?;
    Some(Value(is_set.then_some(text)))
}

fn value_bytes(value: Option<&str>) -> Vec<u8> {
    let text = value.unwrap_or_default();
    [&[u8::from(value.is_some()), text.len() as u8], text.as_bytes()].concat()
}

/// `None` if the note went with its queue.
fn declared_in(note @ Note { mut value, .. }: Note<'_>) -> Option<Value<'_>> {
    if note.is_retraction() { None } else { take_value(&mut value) }
}

/// It ignores the order of words and of a list's items, which a program may take from a set.
fn fingerprint(value: Option<&str>) -> u32 {
    let mut words = Vec::from_iter(value.unwrap_or_default().split([' ', ',']));
    words.sort_unstable();
    bytes_hash(words.join(" ").bytes()) as u32 & !RELAXED
}

/// Turn the key of a default's note into that of its past, or back. `None` for any other key.
fn swapped(key: &[u8], from: &[u8], to: &[u8]) -> Option<Vec<u8>> {
    let end = key.iter().position(|byte| *byte == 0xff).filter(|_| key.first() == Some(&POLICY))?;
    let (pattern, name) = key.split_at_checked(end + 1)?;
    Some([pattern, to, name.strip_prefix(from)?].concat())
}

impl Catalogue {
    /// Show readers what a new note means for a policy, if it is about one.
    pub(super) fn show_policy(&mut self, note: &Note<'_>) {
        let (key, index) = match swapped(note.key, EARLIER, DEFAULT) {
            Some(key) => (key, &mut self.defaults.pasts),
            None if swapped(note.key, DEFAULT, EARLIER).is_some() => {
                (note.key.to_vec(), &mut self.defaults.declared)
            }
            None => return self.note_policy(note),
        };
        if note.value.is_empty() || note.is_retraction() {
            index.remove(note.key);
        } else {
            index.insert(note.key.to_vec());
        }

        let stored = self.notes.get(&key);
        let Some(stored) = stored.as_deref().and_then(Note::parse) else { return };
        let overrules = |past: &Past| {
            declared_in(stored).is_some_and(|it| past.earlier.contains(&(fingerprint(it.0) | RELAXED)))
        };
        match self.past(&key).filter(overrules) {
            Some(past) => {
                let Past { stamp, value, .. } = self.widened_by(stored, &past).unwrap_or(past);
                self.note_policy(&Note { stamp, key: &key, value: &value_bytes(value.as_deref()) });
            }
            None => self.note_policy(&stored),
        }
    }

    /// What an overruled note makes of the `past`. `None` if it adds nothing, or is just what the last change has replaced.
    fn widened_by(&self, note: Note<'_>, past: &Past) -> Option<Past> {
        let widen = self.defaults.widen.filter(|_| note.stamp > past.stamp)?;
        let mut names = note.key.get(1..)?.split(|byte| *byte == 0xff).map(|it| str::from_utf8(it).ok());
        let value = widen(names.next()??, names.next()??, past.value.as_deref(), declared_in(note)?.0);
        (value != past.value).then(|| Past { stamp: note.stamp, value, earlier: Vec::new() })
    }

    pub(crate) fn widen_defaults_with(&mut self, widen: Widen) {
        self.defaults.widen = Some(widen);
        let restored = Vec::from_iter(self.defaults.pasts.iter().filter_map(|key| self.notes.get(key)));
        for past in restored.iter().filter_map(|it| Note::parse(it)) {
            self.show_policy(&past);
        }
    }

    fn past(&self, key: &[u8]) -> Option<Past> {
        Past::parse(&self.notes.get(&swapped(key, DEFAULT, EARLIER)?)?)
    }

    pub(crate) fn note_of_past(&self, pattern: &str, key: &str) -> Option<Bytes> {
        self.notes.get(&swapped(&note_key(pattern, key), DEFAULT, EARLIER)?)
    }

    pub(crate) fn policy_value(&self, pattern: &str, key: &str) -> Option<&str> {
        policy_at(&self.policies, pattern, key).map(|it| it.value.as_str())
    }

    pub(crate) fn default_may_have_had(&self, pattern: &str, key: &str, value: Option<&str>) -> bool {
        let past = self.past(&note_key(pattern, key));
        let is_current =
            past.as_ref().is_some_and(|it| it.value.as_deref() == self.policy_value(pattern, key));
        // What 0.4.0 has stored says only when a default was changed, and not from what.
        let is_unknown = !is_current
            && history_at(&self.policy_histories, pattern, key).is_some_and(PolicyHistory::has_changed);
        is_unknown || past.is_some_and(|past| past.values().any(|it| it & !RELAXED == fingerprint(value)))
    }

    pub(crate) fn default_is_stored(&self, pattern: &str, key: &str, value: Option<&str>) -> bool {
        let note = self.note_of_policy(pattern, key);
        note.as_deref().and_then(Note::parse).and_then(declared_in) == Some(Value(value))
    }

    /// Add the present value of a default to its past, before it gets another `value`. Return the note to broadcast.
    pub(super) fn remember_value(
        &mut self,
        stamp: Stamp,
        (pattern, key): (&str, &str),
        value: Option<&str>,
        step: Step,
    ) -> Option<Vec<u8>> {
        let present = self.policy_value(pattern, key);
        let key = note_key(pattern, key);
        let past = self.past(&key);
        let may_begin = self.defaults.declared.contains(&key) && self.defaults.pasts.len() < PASTS_MAX;
        if present == value || (past.is_none() && !may_begin) {
            return None;
        }

        // What was stricter than the present value need not be stricter than one that tightens.
        let older =
            past.into_iter().flat_map(Past::values).map(|it| if step.tightens { it & !RELAXED } else { it });
        let latest = fingerprint(present) | if step.relaxes { RELAXED } else { 0 };
        let mut listed = BTreeSet::from([fingerprint(value)]);
        let earlier = [latest].into_iter().chain(older).filter(|it| listed.insert(it & !RELAXED));

        let key = swapped(&key, DEFAULT, EARLIER)?;
        let mut bytes = [vec![PAST], value_bytes(value)].concat();
        let room = SAVED_MAX.checked_sub(key.len() + bytes.len())? / size_of::<u32>();
        bytes.extend(earlier.take(room.min(EARLIER_MAX)).flat_map(u32::to_le_bytes));
        self.put_note(Note { stamp, key: &key, value: &bytes })
    }

    /// The keys of a queue's defaults and their pasts.
    fn keys_of_defaults(&self, name: &Name, with_channels: bool) -> Vec<Vec<u8>> {
        let topic = name.topic.as_str();
        let pattern = name.channel.as_ref().map_or_else(|| topic.to_owned(), |it| format!("{topic}/{it}"));
        let mut beginnings = vec![note_key(&pattern, "")];
        if with_channels && name.channel.is_none() {
            beginnings.push([&[POLICY][..], topic.as_bytes(), b"/"].concat());
        }

        let mut keys = Vec::new();
        for beginning in beginnings {
            for index in [&self.defaults.declared, &self.defaults.pasts] {
                keys.extend(
                    index.range(beginning.clone()..).take_while(|key| key.starts_with(&beginning)).cloned(),
                );
            }
        }
        keys
    }

    pub(crate) fn notes_of_defaults(
        &self,
        name: &Name,
        with_channels: bool,
    ) -> impl Iterator<Item = Vec<u8>> {
        self.keys_of_defaults(name, with_channels)
            .into_iter()
            .filter_map(|key| self.notes.get(&key))
            .map(Vec::from)
    }

    /// Delete the defaults of a name that this node has just deleted. Return the notes to broadcast.
    ///
    /// A member that is away may have declared them again, or may return after any time. So they leave no trace only if the
    /// deletion `is_known_everywhere`.
    ///
    /// Other nodes cannot conclude this from the deletion. In what 0.4.0 has stored, defaults outlast a deletion, and have no new
    /// stamp if their queue was declared again: a `keep` that is older than a deletion may well be in use.
    pub(crate) fn delete_defaults(&mut self, name: &Name, is_known_everywhere: bool) -> Vec<Vec<u8>> {
        let (stamp, keys) = (self.deleted_at(name), self.keys_of_defaults(name, true));
        let delete = |key: &Vec<u8>| match is_known_everywhere {
            true => self.put_note(Note { stamp, key, value: &[] }),
            false => self.retract(key, stamp),
        };
        keys.iter().filter_map(delete).collect()
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use bruit_wire::WallMs;

    use super::super::{Merged, PolicyEdit, tests::Node};
    use super::*;
    use crate::{Now, packet::Items};

    const ONLY: &str = "default:only";
    const DAY: u64 = 86_400;

    const fn at(second: u64) -> Now {
        Now { elapsed: Duration::from_secs(second), wall_ms: WallMs(1_800_000_000_000 + second * 1000) }
    }

    fn pair() -> [Catalogue; 2] {
        [1, 2].map(|id| Node::new(id).catalogue)
    }

    fn relax(node: &mut Catalogue, second: u64, pattern: &str, values: &[(&str, &str)]) {
        let (stamp, step) = (node.stamp_of_change(at(second)), Step { relaxes: true, tightens: false });
        for (key, value) in values {
            node.edit_policy(stamp, (pattern, key), PolicyEdit::Set(Some(value), Some(step)), "app");
        }
    }

    fn meet(nodes: &mut [Catalogue; 2], second: u64) {
        for (from, to) in [(0, 1), (1, 0)] {
            nodes[from].tick(at(second));
            let notes = nodes[from].answer_notes(&[], 1 << 20);
            nodes[to].merge_notes(at(second), Items::new(&notes), &mut Merged::default());
        }
    }

    fn delete(node: &mut Catalogue, second: u64, is_known_everywhere: bool) {
        let name = Name::topic("t".parse().unwrap());
        node.delete(at(second), &name);
        node.delete_defaults(&name, is_known_everywhere);
    }

    #[test]
    fn two_changes_of_the_same_millisecond_do_not_mix() {
        let mut nodes = pair();
        relax(&mut nodes[0], 1, "t", &[("a", "1"), ("b", "2")]);
        relax(&mut nodes[1], 1, "t", &[("a", "2"), ("b", "1")]);
        meet(&mut nodes, 1);
        assert!(nodes.iter().all(|it| it.policy_value("t", "a") != it.policy_value("t", "b")));
    }

    #[test]
    fn a_node_that_knows_nothing_does_not_undo_a_relaxation() {
        let mut nodes = pair();
        relax(&mut nodes[0], 1, "t/c", &[(ONLY, "narrow")]);
        relax(&mut nodes[0], 2, "t/c", &[(ONLY, "wide")]);
        relax(&mut nodes[1], 3, "t/c", &[(ONLY, "narrow")]);
        meet(&mut nodes, 4);
        assert!(nodes.iter().all(|it| it.policy_value("t/c", ONLY) == Some("wide")));
    }

    #[test]
    fn any_value_may_be_an_earlier_one_after_a_change_that_left_no_past() {
        let [mut node, _] = pair();
        for (second, value, is_in_doubt) in [(1, "narrow", false), (2, "narrow", false), (3, "wide", true)] {
            node.set_policy(at(second), ("t/c", ONLY), Some(value), "app");
            assert_eq!(node.default_may_have_had("t/c", ONLY, Some("other")), is_in_doubt);
        }
        relax(&mut node, 4, "t/c", &[(ONLY, "wider")]);
        assert!(!node.default_may_have_had("t/c", ONLY, Some("other")));
    }

    #[test]
    fn a_deletion_takes_what_it_has_seen_whatever_the_clocks_say_and_however_late_it_arrives() {
        let mut nodes = pair();
        for pattern in ["t", "t/c", "t/d", "tt/c"] {
            relax(&mut nodes[0], 1, pattern, &[(ONLY, "a")]);
        }
        meet(&mut nodes, 1);
        relax(&mut nodes[1], 0, "t/d", &[(ONLY, "a")]);
        delete(&mut nodes[0], 100, false);
        meet(&mut nodes, 30 * DAY);
        assert!(nodes.iter().all(|it| it.policies.values().map(|it| &it.pattern).eq(["t/d", "tt/c"])));
    }

    #[test]
    fn a_queue_that_all_have_deleted_takes_no_room() {
        let [mut node, _] = pair();
        relax(&mut node, 1, "t/c", &[(ONLY, "a")]);
        relax(&mut node, 2, "t/c", &[(ONLY, "b")]);
        delete(&mut node, 3, true);
        assert_eq!((node.policies.len(), node.defaults.pasts.len()), (0, 0));
        node.tick(at(8 * DAY));
        assert_eq!(node.notes_hash(), 0);
    }

    #[test]
    fn earlier_values_are_saved_up_to_their_limits() {
        let [mut node, mut again] = pair();
        // The longest that can be declared, and set.
        for (pattern, width, count) in [("t/c", 165, EARLIER_MAX), ("t/d", 202, 5)] {
            let values = Vec::from_iter((0..20).map(|number| format!("{number:width$}")));
            values.iter().for_each(|value| relax(&mut node, 1, pattern, &[(ONLY, value)]));
            again.restore(&node.saved());
            assert_eq!(
                values.iter().filter(|it| again.default_may_have_had(pattern, ONLY, Some(it))).count(),
                count + 1
            );
        }

        node.defaults.pasts.extend((2..PASTS_MAX).map(|number| number.to_be_bytes().to_vec()));
        ["a", "b"].into_iter().for_each(|value| relax(&mut node, 1, "t/e", &[(ONLY, value)]));
        assert!(node.policy_value("t/e", ONLY) == Some("b") && node.note_of_past("t/e", ONLY).is_none());
    }
}

//! Changes of several [policies](super::policies) at once.
//!
//! All notes of a change have one stamp, so of two overlapping changes the same one wins for every policy that both name.

use bruit_wire::MeshMs;

use super::{Catalogue, defaults::Step, notes::Note, policies::note_key};
use crate::{Churn, Now, names::mix, stamp::Stamp};

/// The value of a policy that went with its queue. It reads as unset, by nobody.
const RETRACTED: &[u8] = &[0, 0];
/// In place of the author: the retraction of a temporary queue's policy goes on with its time, in decimal ms. Its stamp is as old as
/// the policy, so it would be forgotten before it has spread.
const AT: &[u8] = b"@";
/// The same for a retraction that is forgotten a week after that time.
const EXPIRING_FROM: &[u8] = b"~";
/// By how much a retraction and a renewal outrank the note that they replace. Joining two notes adds 1.
const RETRACTION: u64 = 2;
const RENEWAL: u64 = 4;
/// Over how many stamps the changes of one moment are spread. That is an eighth of a millisecond.
const SPREAD: u64 = 8_192;

/// What to do with one policy.
#[derive(Clone, Copy, Debug)]
pub enum PolicyEdit<'a> {
    /// Set it, or unset it for good. With a step, a default remembers the value that it had.
    Set(Option<&'a str>, Option<Step>),
    /// Unset it, and forget that after a week.
    Forget,
    /// Unset only what this node has seen of it. What was set or renewed elsewhere meanwhile stays, whatever the clocks say.
    Retract,
    /// Retract it, and forget that after a week. 0.7.0 would remember it.
    RetractAndForget,
    /// Have it outlive a retraction elsewhere, and no other change.
    Renew,
}

impl Catalogue {
    /// The stamp of a change. Two nodes must not choose the same: values would then break the tie, policy by policy.
    pub(crate) fn stamp_of_change(&mut self, now: Now) -> Stamp {
        self.tick(now);
        let next = self.clock.next(now).bits();
        let stamp = Stamp::from_bits(next.saturating_add(RENEWAL + mix(self.me.bits() ^ next) % SPREAD));
        self.clock.observe(stamp);
        stamp
    }

    /// Return the notes to broadcast.
    pub(crate) fn edit_policy(
        &mut self,
        stamp: Stamp,
        name: (&str, &str),
        edit: PolicyEdit<'_>,
        by: &str,
    ) -> Vec<Vec<u8>> {
        let key = note_key(name.0, name.1);
        match edit {
            PolicyEdit::Set(value, step) => {
                let past = step.and_then(|step| self.remember_value(stamp, name, value, step));
                let note = self.set_policy_at(stamp, name, value, by);
                past.into_iter().chain(note.map(|(_, note)| note.into())).collect()
            }
            _ if self.policies.get(&key[..]).is_none() => Vec::new(),
            PolicyEdit::Forget => Vec::from_iter(self.put_note(Note { stamp, key: &key, value: &[] })),
            PolicyEdit::Retract => Vec::from_iter(self.retract(&key, stamp)),
            PolicyEdit::RetractAndForget => {
                let value = [RETRACTED, EXPIRING_FROM, stamp.ms().0.to_string().as_bytes()].concat();
                Vec::from_iter(self.outrank(&key, RETRACTION, Some(&value)))
            }
            PolicyEdit::Renew => Vec::from_iter(self.outrank(&key, RENEWAL, None)),
        }
    }

    /// `stamp` is that of the command.
    pub(super) fn retract(&mut self, key: &[u8], stamp: Stamp) -> Option<Vec<u8>> {
        let mut value = RETRACTED.to_vec();
        if (Note { stamp, key, value: RETRACTED }).churn() == Churn::Temporary {
            value.extend([AT, stamp.ms().0.to_string().as_bytes()].concat());
        }
        self.outrank(key, RETRACTION, Some(&value))
    }

    /// Replace a note by one that is barely later, with another value or the same.
    fn outrank(&mut self, key: &[u8], lead: u64, value: Option<&[u8]>) -> Option<Vec<u8>> {
        let known = self.notes.get(key)?;
        let known = Note::parse(&known)?;
        let stamp = Stamp::from_bits(known.stamp.bits().saturating_add(lead));
        self.put_note(Note { stamp, key, value: value.unwrap_or(known.value) })
    }

    pub(super) fn put_note(&mut self, note: Note<'_>) -> Option<Vec<u8>> {
        let bytes = note.to_bytes();
        self.keep_note(&bytes).map(|()| bytes)
    }
}

impl Note<'_> {
    pub(super) fn is_retraction(&self) -> bool {
        self.value == RETRACTED || self.retracted_at().is_some()
    }

    /// Apart from its stamp, such a note counts like an empty one.
    pub(super) fn is_expiring_retraction(&self) -> bool {
        let is_marked = self.value.strip_prefix(RETRACTED).is_some_and(|it| it.starts_with(EXPIRING_FROM));
        is_marked && self.retracted_at().is_some()
    }

    /// When a policy was retracted, if its note says so.
    pub(super) fn retracted_at(&self) -> Option<Stamp> {
        let marked = self.value.strip_prefix(RETRACTED).filter(|_| self.is_unset_policy())?;
        let digits = marked.strip_prefix(AT).or_else(|| marked.strip_prefix(EXPIRING_FROM))?;
        Some(Stamp::at(MeshMs(str::from_utf8(digits).ok()?.parse().ok()?)).max(self.stamp))
    }
}

impl super::NewsKey {
    /// That of a note in its wire format.
    pub(crate) fn of_written(note: &[u8]) -> Option<Self> {
        Note::parse(note).map(|note| Self::of_note(note.key))
    }
}

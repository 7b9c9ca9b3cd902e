//! The tokens that were verified, so that a request costs a comparison and not a signature. Pure.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use bruit_wire::auth::Grant;
use ring::digest;

use super::{Validity, Verified};

const TOKENS_MAX: usize = 4096;
/// So many bytes at a token's end choose its slot. They are all of its signature, and fit one block of SHA-256.
const TAIL: usize = 48;

/// Hashing a whole token would cost a good part of a publish. A slot is as hard to guess as a signature, so only the owner of a
/// token gets as far as the comparison, whose time would tell something.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Slot(u128);

#[derive(Default)]
pub(super) struct Cache {
    entries: BTreeMap<Slot, Entry>,
    by_subject: BTreeSet<(String, Slot)>,
    /// Those that are out of date come first.
    by_validity: BTreeSet<(Validity, Slot)>,
}

pub(super) struct Entry {
    pub(super) token: Box<[u8]>,
    pub(super) subject: String,
    pub(super) verified: Verified,
}

impl Slot {
    /// `None` for a secret that is too short to be a signed JWT.
    pub(super) fn of(token: &[u8]) -> Option<Self> {
        let tail = token.last_chunk::<TAIL>().filter(|_| token.len() > 2 * TAIL)?;
        digest::digest(&digest::SHA256, tail).as_ref().first_chunk().map(|it| Self(u128::from_le_bytes(*it)))
    }
}

impl Cache {
    pub(super) fn get(&self, slot: Slot, token: &[u8]) -> Option<&Verified> {
        self.entries.get(&slot).filter(|entry| *entry.token == *token).map(|entry| &entry.verified)
    }

    /// The pods of one service account share a grant, whose compiled patterns are larger than a token.
    pub(super) fn grant_of(&self, subject: &str, version: u64) -> Option<Arc<Grant>> {
        let slots =
            self.by_subject.range((subject.to_owned(), Slot(0))..=(subject.to_owned(), Slot(u128::MAX)));
        let mut alike = slots.filter_map(|(_, slot)| self.entries.get(slot)).map(|entry| &entry.verified);
        alike.find(|it| it.validity.version == version).map(|it| Arc::clone(&it.grant))
    }

    pub(super) fn insert(&mut self, slot: Slot, entry: Entry, is_current: impl Fn(Validity) -> bool) {
        self.remove(slot);
        while let Some(&(_, outdated)) = self.by_validity.first().filter(|(it, _)| !is_current(*it)) {
            self.remove(outdated);
        }
        if let Some(&any) = self.entries.keys().next().filter(|_| self.entries.len() >= TOKENS_MAX) {
            self.remove(any);
        }

        self.by_subject.insert((entry.subject.clone(), slot));
        self.by_validity.insert((entry.verified.validity, slot));
        self.entries.insert(slot, entry);
    }

    fn remove(&mut self, slot: Slot) {
        if let Some(Entry { subject, verified, .. }) = self.entries.remove(&slot) {
            self.by_subject.remove(&(subject, slot));
            self.by_validity.remove(&(verified.validity, slot));
        }
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use super::*;

    #[test]
    fn the_cache_is_bounded_and_drops_what_has_expired() {
        let (mut cache, looks) = (Cache::default(), Cell::new(0));
        let mut insert = |number: u64, now_s: u64| {
            let token = format!("{number:0100}").into_bytes();
            let slot = Slot::of(&token).unwrap();
            let verified =
                Verified { grant: Arc::default(), validity: Validity { version: 1, expires_s: number } };
            let entry = Entry { token: token[..].into(), subject: number.to_string(), verified };
            cache.insert(slot, entry, |it| {
                looks.set(looks.get() + 1);
                it.expires_s > now_s
            });
            assert!(cache.get(slot, &token).is_some());
            let has_grant = |version| cache.grant_of(&number.to_string(), version).is_some();
            assert!(has_grant(1) && !has_grant(2) && cache.grant_of("0", 1).is_none());
            assert_eq!([cache.by_subject.len(), cache.by_validity.len()], [cache.entries.len(); 2]);
            cache.entries.len()
        };
        assert_eq!((1..4200).map(|number| insert(number, 0)).max(), Some(TOKENS_MAX));
        assert!(looks.get() < 4200, "a new token does not look at all others");
        assert_eq!(insert(9000, 5000), 1);
    }
}

//! A limited number of places, for connections or waiting pulls, that tokens share once they run out.
//!
//! While one is free, anybody gets it. After that, the [`Holder`] with most places gives up its newest to a newcomer that has at
//! least two fewer. So nobody is refused below an equal share, and two holders never take a place back and forth.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use bruit_env::{LogThrottle, Rising};
use bruit_wire::auth::Grant;
use parking_lot::Mutex;
use tokio::time::timeout;

/// The stages of a [`Place`] after the first, in which it is only wanted.
const HELD: u64 = 1;
const REVOKED: u64 = 2;

/// Whose share a place counts against. The default stands for all who have shown no token.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Holder(Arc<str>);

#[derive(Debug)]
pub struct Places {
    capacity: usize,
    table: Mutex<Table>,
    log: LogThrottle,
}

#[derive(Debug, Default)]
struct Table {
    next_id: u64,
    held: BTreeMap<u64, (Holder, Arc<Rising>)>,
    shares: BTreeMap<Holder, BTreeSet<u64>>,
}

/// A place, or the wish for one. Dropping it frees the place.
#[derive(Debug)]
pub struct Place {
    places: Arc<Places>,
    id: u64,
    stage: Arc<Rising>,
}

impl Holder {
    /// Tokens with the same identity have one share, as an old and a new one do during a rotation. Without an identity, those with
    /// the same permissions do.
    pub fn of(grant: Option<&Grant>) -> Self {
        match grant {
            Some(grant) if grant.identity.is_empty() => Self(grant.permissions_text().into()),
            Some(grant) => Self(grant.identity.as_str().into()),
            None => Self::default(),
        }
    }
}

impl Places {
    pub fn new(capacity: usize) -> Arc<Self> {
        Arc::new(Self { capacity, table: Mutex::default(), log: LogThrottle::default() })
    }

    /// Take a free place. If there is none, the result is not [held](Place::is_held).
    pub fn enter(self: &Arc<Self>, holder: &Holder) -> Place {
        let mut table = self.table.lock();
        table.next_id += 1;
        let place = Place { places: Arc::clone(self), id: table.next_id, stage: Arc::default() };
        if table.held.len() < self.capacity {
            table.insert(&place, holder);
        }
        place
    }
}

impl Table {
    fn insert(&mut self, place: &Place, holder: &Holder) {
        self.held.insert(place.id, (holder.clone(), Arc::clone(&place.stage)));
        self.shares.entry(holder.clone()).or_default().insert(place.id);
        place.stage.raise(HELD);
    }

    fn remove(&mut self, id: u64) -> Option<Arc<Rising>> {
        let (holder, stage) = self.held.remove(&id)?;
        let share = self.shares.get_mut(&holder)?;
        share.remove(&id);
        if share.is_empty() {
            self.shares.remove(&holder);
        }
        Some(stage)
    }

    fn largest(&self) -> Option<(&Holder, &BTreeSet<u64>)> {
        self.shares.iter().max_by_key(|(_, share)| share.len())
    }

    /// The place that has to give way to a `newcomer`.
    fn surplus(&self, newcomer: &Holder) -> Option<u64> {
        let own = self.shares.get(newcomer).map_or(0, BTreeSet::len);
        self.largest().map(|(_, share)| share).filter(|share| share.len() > own + 1)?.last().copied()
    }
}

impl Place {
    pub fn is_held(&self) -> bool {
        self.stage.now() == HELD
    }

    /// Count the place as a `holder`'s, and take one from a larger share if need be. Return false if it has never had one, and gets
    /// none.
    pub fn claim(&self, holder: &Holder) -> bool {
        let mut table = self.places.table.lock();
        if self.stage.now() == REVOKED || table.held.get(&self.id).is_some_and(|(own, _)| own == holder) {
            return true;
        }
        table.remove(self.id);
        if table.held.len() >= self.places.capacity {
            if self.places.log.due().is_some()
                && let Some((Holder(name), share)) = table.largest()
                && !name.is_empty()
            {
                tracing::warn!(
                    "{name:?} has {} of all {} connections or waiting pulls",
                    share.len(),
                    self.places.capacity
                );
            }
            let Some(revoked) = table.surplus(holder).and_then(|id| table.remove(id)) else { return false };
            revoked.raise(REVOKED);
        }
        table.insert(self, holder);
        debug_assert!(table.held.len() <= self.places.capacity);
        true
    }

    /// Whether it is claimed within this time. A connection says whose it is only after it was accepted.
    pub async fn is_claimed_within(&self, time: Duration) -> bool {
        timeout(time, self.stage.reaches(HELD)).await.is_ok()
    }

    /// Wait until it has gone to another holder.
    pub async fn revoked(&self) {
        self.stage.reaches(REVOKED).await;
    }
}

impl Drop for Place {
    fn drop(&mut self) {
        self.places.table.lock().remove(self.id);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn greedy_holders_end_with_equal_shares_and_keep_their_oldest_places() {
        let places = Places::new(7);
        let grab = |name: &str| {
            let wanted = (0..10).map(|_| places.enter(&Holder::default()));
            Vec::from_iter(wanted.filter(|place| place.claim(&Holder(name.into()))))
        };
        let held = |all: &[Place]| all.iter().take_while(|place| place.is_held()).count();

        let first = grab("a");
        assert_eq!(held(&first), 7);
        let others = [grab("b"), grab("c")];
        assert_eq!([held(&first), held(&others[0]), held(&others[1])], [3, 2, 2]);
        assert!(grab("b").is_empty());

        drop(first);
        assert_eq!(held(&grab("b")), 3);
    }
}

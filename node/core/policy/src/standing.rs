//! Whether this node may destroy messages as its policies say. Pure.
//!
//! What a policy drops here is finished on every copy. So a node must not act on a policy that the mesh has replaced, nor on a
//! clock that is wrong. The mesh's side finds out about both, and tells the broker its [`PolicyTrust`] again and again.
//!
//! | | unsure of the policies, at first | and after [`PATIENCE`] | clock disagrees |
//! |---|---|---|---|
//! | `expire` | waits | delivers | delivers |
//! | `unclaimed` | keeps | keeps | keeps |
//! | `expire … dead` | waits | acts | delivers |
//! | `max-depth … drop`, `keep` by size | keeps | keeps | acts |
//! | `keep` by time | keeps | keeps | keeps |
//! | `max-attempts … drop` | makes dead letters | makes dead letters | acts |
//! | `only` | sets aside, then waits | sets aside, then acts | acts |

use std::collections::BTreeMap;

use super::{Keep, bounds::Then};

/// How long consumers wait at a message that a policy would take, ms. Every start begins unsure, and should not deliver what
/// has expired meanwhile. A partition must not block anybody, though.
const PATIENCE: u64 = 5_000;
/// How long a node that has stood still waits for the news that it has missed, ms.
const WAKING: u64 = 2_000;

/// How far a node can rely on its policies and its clock. The default is that of a node without a mesh.
#[derive(Debug, Clone, Default)]
pub struct PolicyTrust {
    /// The node time from which it is unsure whether its policies are the mesh's. This runs out by itself, so that a node
    /// that was frozen does not act before it has asked again.
    pub unsure_from: Option<u64>,
    pub pauses: Pauses,
    /// By how much its clock is ahead of its peers', ms, if it disagrees with them. Negative if it is behind.
    pub clock_ahead: Option<i64>,
    /// The owners, `None` for this node, whose messages may be younger than their stamps say.
    pub slow_stamps: BTreeMap<Option<u64>, SlowStamps>,
}

/// When a node has not run, as under SIGSTOP. In node time.
#[derive(Debug, Clone, Copy, Default)]
pub struct Pauses {
    /// When the last pause ended.
    pub last_end: Option<u64>,
    /// If this time has come, the node has stood still and has yet to notice.
    pub unnoticed_from: Option<u64>,
}

/// Stamps from a clock that was behind.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SlowStamps {
    /// How much too early they may be, ms.
    pub by_ms: u64,
    /// What was published from this time on has a right one.
    pub until_ms: u64,
}

/// What becomes of a message that a policy would take out of its channel.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Ruling {
    #[default]
    Act,
    /// It stays, and is not delivered yet.
    Wait,
    /// It stays, and consumers go on.
    Spare,
}

impl PolicyTrust {
    /// For how long the node has been unsure of its policies at node time `now`, ms.
    pub fn unsure_for(&self, now: u64) -> Option<u64> {
        now.checked_sub(self.unsure_from?)
    }

    /// Whether the node has just stood still, and has not heard what the mesh has done meanwhile.
    pub fn is_waking(&self, now: u64) -> bool {
        let Pauses { last_end, unnoticed_from } = self.pauses;
        let has_paused =
            unnoticed_from.is_some_and(|from| now >= from) || last_end.is_some_and(|end| now < end + WAKING);
        has_paused && self.unsure_for(now).is_some()
    }

    /// The ruling on what does not depend on the clock.
    pub fn on_dropping(&self, now: u64) -> Ruling {
        match self.unsure_for(now) {
            None => Ruling::Act,
            Some(..PATIENCE) => Ruling::Wait,
            Some(_) => Ruling::Spare,
        }
    }

    pub fn on_expiry(&self, now: u64, then: Then) -> Ruling {
        match self.on_dropping(now) {
            _ if self.clock_ahead.is_some() => Ruling::Spare,
            // A dead letter can be redriven, whereas a delivery cannot be undone.
            Ruling::Spare if then == Then::Dead => Ruling::Act,
            ruling => ruling,
        }
    }

    /// What is left of the limits on a topic's history.
    pub fn on_history(&self, now: u64, keep: Keep) -> Keep {
        match self.on_dropping(now) {
            Ruling::Act => Keep { age: keep.age.filter(|_| self.clock_ahead.is_none()), ..keep },
            Ruling::Wait | Ruling::Spare => Keep::default(),
        }
    }

    /// The lowest stamp that an owner may have given to what was published from `time_ms` on.
    pub fn lowest_stamp(&self, owner: Option<u64>, time_ms: u64) -> u64 {
        let slow = self.slow_stamps.get(&owner).filter(|slow| time_ms < slow.until_ms);
        time_ms.saturating_sub(slow.map_or(0, |slow| slow.by_ms))
    }
}

#[cfg(test)]
mod tests {
    use super::{Ruling::*, *};

    const KEEP: Keep = Keep { age: Some(1), bytes: Some(2) };

    fn rulings(standing: &PolicyTrust, now: u64) -> ([Ruling; 3], Keep) {
        let [dropped, dead] = [Then::Drop, Then::Dead].map(|then| standing.on_expiry(now, then));
        ([standing.on_dropping(now), dropped, dead], standing.on_history(now, KEEP))
    }

    #[test]
    fn being_sure_runs_out_unless_the_node_is_alone() {
        let standing = PolicyTrust { unsure_from: Some(100), ..PolicyTrust::default() };
        assert_eq!(rulings(&standing, 99), ([Act; 3], KEEP));
        assert_eq!(rulings(&standing, 100), ([Wait; 3], Keep::default()));
        assert_eq!(rulings(&standing, 100 + PATIENCE), ([Spare, Spare, Act], Keep::default()));
        assert_eq!(rulings(&PolicyTrust::default(), u64::MAX), ([Act; 3], KEEP));
    }

    #[test]
    fn a_wrong_clock_holds_only_what_goes_by_time() {
        let standing = PolicyTrust { clock_ahead: Some(9_000), ..PolicyTrust::default() };
        assert_eq!(rulings(&standing, 0), ([Act, Spare, Spare], Keep { age: None, ..KEEP }));
    }

    #[test]
    fn slow_stamps_count_for_their_owner_until_all_of_them_are_old() {
        let slow_stamps = [(Some(7), SlowStamps { by_ms: 30, until_ms: 100 })].into();
        let standing = PolicyTrust { slow_stamps, ..PolicyTrust::default() };
        assert_eq!([20, 99, 100].map(|time| standing.lowest_stamp(Some(7), time)), [0, 69, 100]);
        assert_eq!(standing.lowest_stamp(None, 99), 99);
    }
}

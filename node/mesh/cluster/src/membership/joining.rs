//! How far this node has got in joining its mesh, and since when it may have missed news. Pure.
//!
//! ```text
//!            found nobody            got the names
//!  Seeking ---------------> Alone ----------------> Joined
//!     |                                               ^
//!     +---------------- got the names ----------------+
//!
//!  Leaving sets the stage aside, and a join takes it up again.
//! ```
//!
//! Only a node that is seeking is not ready. Whether a node that has joined is still new is told by [`Lateness`].

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use bruit_broker::millis;
use bruit_gossip::{Boundary, NodeId, Now, Seniority};
use bruit_wire::WallMs;

use super::{
    lateness::{Lateness, UNNOTICED_MS},
    recall::Known,
};

/// For how long after all members are back their news may still be getting around.
const AFTERMATH: Duration = Duration::from_secs(60);

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Stage {
    /// There may be a mesh, and its names have not arrived since the start.
    Seeking,
    /// There is nobody to join.
    Alone,
    /// The view shows the mesh's names, and the broker has followed them.
    Joined,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum State {
    In(Stage),
    /// The node joins nobody until it is told to.
    Left(Stage),
}

/// When this node last had all news of its mesh, at the earliest.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum LastContact {
    /// So many milliseconds ago.
    Ago(u64),
    /// It may have been cut off when it stopped.
    BeforeStart,
    /// Any channel may be older than the messages since this time of its own clock.
    Never { since_ms: WallMs },
}

/// A stretch of time since the start in which some member was out of reach.
#[derive(Debug, Clone, Copy)]
struct Trouble {
    first: Duration,
    last: Duration,
}

#[derive(Debug)]
pub(crate) struct Joining {
    state: State,
    /// Whether every seed has answered at some time since the start.
    has_heard_seeds: bool,
    pub(crate) lateness: Lateness,
    /// What to assume while there has been trouble ever since the start.
    at_start: Option<LastContact>,
    trouble: Option<Trouble>,
}

impl Joining {
    pub(crate) fn new(stage: Stage, lateness: Lateness, at_start: Option<LastContact>) -> Self {
        let trouble = at_start.map(|_| Trouble { first: Duration::ZERO, last: Duration::ZERO });
        Self { state: State::In(stage), has_heard_seeds: false, lateness, at_start, trouble }
    }

    pub(crate) const fn stage(&self) -> Stage {
        let (State::In(stage) | State::Left(stage)) = self.state;
        stage
    }

    /// Go on to a stage, unless the node is there or beyond. Return whether it has.
    pub(crate) fn reach(&mut self, next: Stage) -> bool {
        let (State::In(stage) | State::Left(stage)) = &mut self.state;
        let before = *stage;
        *stage = next.max(before);
        before < next
    }

    pub(crate) const fn leave(&mut self) {
        self.state = State::Left(self.stage());
    }

    pub(crate) const fn rejoin(&mut self) {
        self.state = State::In(self.stage());
    }

    pub(crate) const fn has_left(&self) -> bool {
        matches!(self.state, State::Left(_))
    }

    /// Whether the node has its mesh's names, or has nobody to ask for them.
    pub(crate) fn has_settled(&self) -> bool {
        self.state != State::In(Stage::Seeking)
    }

    /// Whether the node has been told of a mesh, or remembers one, and has yet to get its names.
    pub(crate) fn is_seeking(&self) -> bool {
        !self.has_settled() && self.at_start.is_some()
    }

    /// Note that every seed has answered. Return whether that is news.
    pub(crate) const fn hear_seeds(&mut self) -> bool {
        !std::mem::replace(&mut self.has_heard_seeds, true)
    }

    /// Whether this node can vouch for the mesh's names.
    pub(crate) fn seniority(&self, now: Now) -> Seniority {
        self.lateness.seniority(now, !self.has_heard_seeds)
    }

    /// Note that a member is out of reach, or this node itself.
    pub(crate) fn note_trouble(&mut self, since: Duration, now: Now) {
        let first = self.trouble_since(since).unwrap_or(since).min(since);
        self.trouble = Some(Trouble { first, last: now.elapsed });
    }

    fn trouble_since(&self, now: Duration) -> Option<Duration> {
        self.trouble.filter(|trouble| now < trouble.last + AFTERMATH).map(|trouble| trouble.first)
    }

    pub(crate) fn last_contact(&self, now: Now) -> LastContact {
        if self.lateness.is_mending(now) {
            return LastContact::Never { since_ms: WallMs::ZERO };
        }
        let since = self.trouble_since(now.elapsed).unwrap_or(now.elapsed);
        debug_assert!(since <= now.elapsed);
        let reaches_start = millis(since) < UNNOTICED_MS || self.lateness.new_since(now).is_some();
        let ago = LastContact::Ago(millis(now.elapsed.saturating_sub(since)) + UNNOTICED_MS);
        self.at_start.filter(|_| reaches_start).unwrap_or(ago)
    }
}

/// The process that has used the data directory before this one.
#[derive(Debug, Default)]
pub(crate) struct PreviousLife {
    pub(crate) generation: Option<u64>,
    /// The members that it took for down when it ended.
    pub(crate) out_of_reach: BTreeSet<NodeId>,
    /// All members that it knew.
    pub(crate) members: BTreeSet<NodeId>,
    /// Those of them that it took for live, and those that kept no copies.
    pub(crate) live: Vec<Known>,
    pub(crate) kept_no_copies: Arc<BTreeSet<NodeId>>,
    /// Whether neither it nor any process before it has met a member.
    pub(crate) has_had_no_peer: bool,
}

impl PreviousLife {
    /// Whether it had ended before a command that this node has yet to carry out.
    ///
    /// The command's author has seen this host refuse a connection. A firewall can do that too, so its word does not count if the
    /// two were out of touch.
    pub(crate) fn had_ended_at(&self, command: &Boundary) -> bool {
        let ended = command.missed.and_then(|absence| absence.ended).filter(|_| !command.is_done);
        ended.is_some() && ended == self.generation && !self.out_of_reach.contains(&command.id.author)
    }
}

#[cfg(test)]
mod tests {
    use bruit_wire::WallMs;

    use super::*;

    fn at(seconds: u64) -> Now {
        // The wall clock plays no part.
        Now { elapsed: Duration::from_secs(seconds), wall_ms: WallMs(0) }
    }

    fn member() -> Joining {
        Joining::new(Stage::Seeking, Lateness::default(), Some(LastContact::BeforeStart))
    }

    #[test]
    fn stages_only_advance_and_outlast_leaving() {
        let mut joining = member();
        joining.leave();
        assert!(joining.has_settled() && joining.has_left());
        joining.rejoin();
        assert!(!joining.has_settled());
        assert_eq!(
            [Stage::Joined, Stage::Joined, Stage::Alone].map(|it| joining.reach(it)),
            [true, false, false]
        );
        assert_eq!(joining.stage(), Stage::Joined);
    }

    #[test]
    fn the_last_contact_lies_before_all_trouble_that_has_just_ended() {
        let mut joining = member();
        assert_eq!(
            [59, 60].map(|it| joining.last_contact(at(it))),
            [LastContact::BeforeStart, LastContact::Ago(30_000)]
        );
        for second in (100..=5000).step_by(10) {
            joining.note_trouble(at(second).elapsed, at(second));
        }
        assert_eq!(
            [5010, 5060].map(|it| joining.last_contact(at(it))),
            [4_940_000, 30_000].map(LastContact::Ago)
        );
    }
}

//! The members that a node knew before its start.
//!
//! A node that starts hears from the others who is away. If they have all started too, as after a power cut, nobody would miss
//! the one that stays away, or its messages. So each node saves its members, and marks those down that it does not hear of.
//!
//! ```text
//! member ID GENERATION RENEWAL GOSSIP_ADDRESS MESH_PORT live|down|left MILLISECONDS_SINCE_1970 [no-copies]
//! ```

use std::{
    fmt::{self, Display},
    time::Duration,
};

use bruit_gossip::{Input, Member, MemberState, Now, Peer, REMEMBERED};
use bruit_wire::WallMs;
use parking_lot::Mutex;

/// How long after its start a node waits for news of the members that it knew.
pub(crate) const PATIENCE: Duration = Duration::from_secs(10);
/// How often the time is saved at which the live members were last seen.
pub(crate) const REFRESH: Duration = Duration::from_secs(3600);

/// Ends the line of a member that keeps no copies.
const NO_COPIES: &str = "no-copies";

/// The members from before the start. It is emptied once the view shows those that stay away.
pub(crate) type ToRecall = Mutex<Vec<Known>>;

/// A member, as it is saved.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Known {
    pub(crate) peer: Peer,
    pub(crate) state: MemberState,
    /// When it went. If it is live: when it was last seen, rounded down.
    time_ms: WallMs,
    pub(crate) keeps_copies: bool,
}

impl Known {
    pub(crate) fn of(member: &Member, keeps_copies: bool, wall_ms: WallMs) -> Self {
        let (state, time_ms) = match member.is_live() {
            true => (MemberState::Alive, wall_ms.minus(wall_ms.0 % REFRESH.as_millis() as u64)),
            false => (member.state, member.since_ms),
        };
        Self { peer: member.peer, state, time_ms, keeps_copies }
    }

    /// Read the words that follow `member`.
    pub(crate) fn parse<'a>(mut words: impl Iterator<Item = &'a str>) -> Option<Self> {
        let peer = Peer {
            id: words.next()?.parse().ok()?,
            generation: words.next()?.parse().ok()?,
            renewal: words.next()?.parse().ok()?,
            gossip: words.next()?.parse().ok()?,
            mesh_port: words.next()?.parse().ok()?,
        };
        let state = match words.next()? {
            "live" => MemberState::Alive,
            "left" => MemberState::Left,
            _ => MemberState::Down,
        };
        Some(Self {
            peer,
            state,
            time_ms: WallMs(words.next()?.parse().ok()?),
            keeps_copies: words.next() != Some(NO_COPIES),
        })
    }

    /// What to tell gossip if nothing is heard of the member. `None` if any mesh would have forgotten it by now.
    pub(crate) fn absence(&self, now: Now) -> Option<Input<'static>> {
        let saved = Duration::from_millis(now.wall_ms.since(self.time_ms));
        // A live member went at some time that this node has missed.
        let age = if self.state == MemberState::Alive { now.elapsed } else { saved };
        let has_left = self.state == MemberState::Left;
        (saved < REMEMBERED).then_some(Input::Absent { peer: self.peer, age, has_left })
    }
}

impl Display for Known {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { peer: Peer { id, generation, renewal, gossip, mesh_port }, state, time_ms, keeps_copies } =
            self;
        let state = match state {
            MemberState::Alive | MemberState::Suspect => "live",
            MemberState::Down => "down",
            MemberState::Left => "left",
        };
        write!(f, "member {id} {generation} {renewal} {gossip} {mesh_port} {state} {}", time_ms.0)?;
        if *keeps_copies { Ok(()) } else { write!(f, " {NO_COPIES}") }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOUR_MS: u64 = 3_600_000;

    fn known(state: &str) -> Known {
        let line = format!("member 0000000000000007 3 1 [::1]:4160 4161 {state} {HOUR_MS}");
        let known = Known::parse(line.split(' ').skip(1)).unwrap();
        assert_eq!(known.to_string(), line);
        known
    }

    #[test]
    fn a_member_is_missed_since_it_went_or_since_the_start_and_for_no_longer_than_a_day() {
        let absence = |state, hours: u64| {
            let now = Now { elapsed: PATIENCE, wall_ms: WallMs((1 + hours) * HOUR_MS) };
            let Input::Absent { age, has_left, .. } = known(state).absence(now)? else { return None };
            Some((age.as_secs(), has_left))
        };
        assert_eq!(absence("live", 2), Some((10, false)));
        assert_eq!([absence("down", 2), absence("left", 2)], [Some((7200, false)), Some((7200, true))]);
        assert_eq!([absence("live", 24), absence("down", 24)], [None, None]);
    }
}

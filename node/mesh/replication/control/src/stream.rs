//! A server's stream to one replica: how far its handshake has got, and how near the replica is to being released.
//!
//! The server overwrites a replica's state with its own, so it first has to learn all that the replica knows. The task of the
//! stream reports each step of that as [`Progress`]:
//!
//! ```text
//!  Opened --> Answered --> Fetching --> Heard --> Described
//!                |                        ^
//!                +--- nothing to fetch ---+
//! ```
//!
//! | from | on |
//! |---|---|
//! | `Answered` | the replica is known to be alive, so publishers give it longer |
//! | `Heard` | its comparisons count, and it may be released |
//! | `Described` | it gets commits, and publishers may rely on it |
//!
//! A handshake never goes back. Once messages were fetched from another replica, the stream is ended and a new one begins.
//!
//! A replica that is no longer needed leaves in two steps, so that no publisher relies on it while the others are checked:
//!
//! ```text
//!          others have replaced it                 they still lack nothing, by a new comparison
//!  Stays <-------------------------> StandsDown ------------------------------------------------> Released
//!             it is needed again
//! ```

use bruit_gossip::{NodeId, Peer};

use crate::{Comparison, Round, Share, Time, congestion::Delays, receivers::Transfer};

/// A stream to a replica.
#[derive(Debug)]
pub struct Stream {
    pub peer: Peer,
    /// Whose messages it carries, and how much of them.
    pub owner: NodeId,
    pub share: Share,
    pub(crate) opened: Time,
    /// Whether this node has stalled since. The replica then has reason to end the stream.
    pub(crate) has_stalled: bool,
    handshake: Handshake,
    pub standing: ReleaseState,

    pub(crate) pace: Pace,
    pub(crate) delays: Delays,
    pub(crate) transfer: Transfer,
    /// Whether its pace calls for a stand-in, as of the last step.
    pub(crate) is_slow: bool,
    /// Whether it has no room for more messages. That holds until the stream ends.
    pub(crate) is_out_of_room: bool,

    /// When the latest comparison began.
    pub(crate) asked: Round,
    /// The latest one that has ended.
    pub(crate) comparison: Option<Comparison>,
    /// How many unfinished messages that one found lacking. This stays while the replica is late, for reports only.
    pub(crate) last_lacked: Option<u64>,
    /// When it last ceased to be late. Comparisons that began earlier miss messages that were acknowledged without it.
    pub(crate) recovered: Round,
}

/// How well a replica keeps up with the commits.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Pace {
    /// Whether it has been keeping publishers waiting for a while.
    pub(crate) is_overdue: bool,
    /// Whether they have been answered without it.
    pub(crate) is_late: bool,
    /// Whether bytes get through, although it is overdue.
    pub(crate) is_advancing: bool,
}

/// How far the start of a stream has got. `answered` is when the replica first said anything, and `heard` when this node had
/// learnt everything that it knows.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Handshake {
    /// The replica has said nothing yet.
    Opened,
    /// It is saying what it has.
    Answered { answered: Time },
    /// Messages that only it has are on their way here.
    Fetching { answered: Time },
    /// It is being told the state of the topics.
    Heard { answered: Time, heard: Round },
    /// It has that state, so commits make sense to it.
    Described { answered: Time, heard: Round },
}

/// How far a replica is from being released.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ReleaseState {
    Stays,
    /// Publishers no longer rely on it, and the others are being asked whether they have everything.
    StandsDown,
    /// It is being told to forget its copies.
    Released,
}

/// What the task of a stream reports, in this order.
#[derive(Debug, Clone, Copy)]
pub enum Progress {
    /// The replica has said something.
    Answered {
        /// Whether it is out of room, and so takes no messages. This has nothing to do with [`Share::Full`].
        is_full: bool,
    },
    /// Messages of this owner, which only the replica had, are being stored.
    Fetching(NodeId),
    /// This node knows everything that the replica knows.
    Heard,
    /// The replica has the state of the topics.
    Described,
    Compared(Comparison),
}

impl Stream {
    pub(crate) fn open(peer: Peer, owner: NodeId, share: Share, now: Time) -> Self {
        Self {
            peer,
            owner,
            share,
            opened: now,
            has_stalled: false,
            handshake: Handshake::Opened,
            standing: ReleaseState::Stays,
            pace: Pace::default(),
            delays: Delays::default(),
            transfer: Transfer::default(),
            is_slow: false,
            is_out_of_room: false,
            asked: Round::default(),
            comparison: None,
            last_lacked: None,
            recovered: Round::default(),
        }
    }

    /// Take a report of the stream's task, which has come at `now` and in `round`.
    pub(crate) fn advance(&mut self, progress: Progress, now: Time, round: Round) {
        use Handshake::{Answered, Described, Fetching, Heard, Opened};

        let answered = self.answered().unwrap_or(now);
        self.handshake = match (self.handshake, progress) {
            (Opened, Progress::Answered { .. }) => Answered { answered },
            (Opened | Answered { .. }, Progress::Fetching(_)) => Fetching { answered },
            (Described { .. }, Progress::Heard) => Described { answered, heard: round },
            (_, Progress::Heard) => Heard { answered, heard: round },
            (Heard { heard, .. }, Progress::Described) => Described { answered, heard },
            // Each frame of a greeting and each fetched chunk is reported, so most reports are no news.
            (unchanged, _) => unchanged,
        };

        match progress {
            Progress::Answered { is_full: true } => {
                self.is_out_of_room = true;
                // It still has to learn what is finished: that is how it gets room again.
                self.share = Share::Progress;
            }
            Progress::Compared(comparison) if !self.pace.is_late && comparison.round >= self.recovered => {
                self.comparison = Some(comparison);
                self.last_lacked = Some(comparison.backlog);
            }
            _ => {}
        }
    }

    /// When the replica first said anything.
    pub(crate) const fn answered(&self) -> Option<Time> {
        match self.handshake {
            Handshake::Opened => None,
            Handshake::Answered { answered }
            | Handshake::Fetching { answered }
            | Handshake::Heard { answered, .. }
            | Handshake::Described { answered, .. } => Some(answered),
        }
    }

    pub(crate) const fn is_fetching(&self) -> bool {
        matches!(self.handshake, Handshake::Fetching { .. })
    }

    /// When this node had learnt everything that the replica knows.
    pub(crate) const fn heard(&self) -> Option<Round> {
        match self.handshake {
            Handshake::Opened | Handshake::Answered { .. } | Handshake::Fetching { .. } => None,
            Handshake::Heard { heard, .. } | Handshake::Described { heard, .. } => Some(heard),
        }
    }

    pub(crate) const fn is_described(&self) -> bool {
        matches!(self.handshake, Handshake::Described { .. })
    }

    pub(crate) fn check_invariants(&self) {
        debug_assert!(
            self.standing == ReleaseState::Stays || self.heard().is_some(),
            "no release before a hearing"
        );
        debug_assert!(
            !self.is_out_of_room || self.share == Share::Progress,
            "no messages for a replica without room"
        );
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_handshake_only_advances_and_remembers_the_first_answer() {
        let id = NodeId::new(1);
        let peer =
            Peer { id, generation: 1, renewal: 0, gossip: ([10, 0, 0, 1], 4160).into(), mesh_port: 4161 };
        let mut stream = Stream::open(peer, id, Share::Full, Time::ZERO);

        let (answered, heard) = (Time::from_secs(1), Round(5));
        let steps = [
            (Progress::Answered { is_full: false }, Handshake::Answered { answered }),
            (Progress::Answered { is_full: false }, Handshake::Answered { answered }),
            (Progress::Fetching(id), Handshake::Fetching { answered }),
            (Progress::Fetching(id), Handshake::Fetching { answered }),
            (Progress::Heard, Handshake::Heard { answered, heard }),
            (Progress::Described, Handshake::Described { answered, heard }),
            (Progress::Answered { is_full: false }, Handshake::Described { answered, heard }),
        ];
        for (step, (progress, expected)) in (1..).zip(steps) {
            stream.advance(progress, Time::from_secs(step), Round(step));
            assert_eq!(stream.handshake, expected, "step {step}");
        }
    }
}

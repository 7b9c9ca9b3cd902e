//! Whether a connection is alive. Pure.
//!
//! SWIM detects nodes that are gone, but not a path that is cut for QUIC alone. A late response proves nothing either, since the peer
//! may be busy. So a connection counts as dead only if it has sent something, and then receives no packet at all for seconds.
//! Beats are counted instead of time, so that a pause of this process is not held against the peer.

/// After this many beats without an acknowledgement, the peer is pinged. What was lost may have been a probe that QUIC does not repeat.
const PING_AFTER: u32 = 2;
/// After this many, the connection is dead.
const DEAD_AFTER: u32 = 5;

/// A connection's totals.
#[derive(Debug, Default, Clone, Copy)]
pub(super) struct Counts {
    pub(super) datagrams_received: u64,
    /// Only those that the peer has to acknowledge.
    pub(super) frames_sent: u64,
}

#[derive(Debug, Default)]
pub(super) struct Liveness {
    counts: Counts,
    /// Beats since anything has arrived.
    silent: u32,
    /// In how many of those an acknowledgement was due.
    unanswered: u32,
}

#[derive(Debug, PartialEq, Eq)]
pub(super) enum Verdict {
    /// Nothing has happened for so many beats, which may be none.
    Idle(u32),
    Wait,
    Ping,
    Dead,
}

impl Liveness {
    /// Judge the connection. A slow or far peer gets `extra` beats.
    pub(super) fn beat(&mut self, counts: Counts, extra: u32) -> Verdict {
        let before = std::mem::replace(&mut self.counts, counts);
        if counts.datagrams_received == before.datagrams_received {
            self.silent = self.silent.saturating_add(1);
            self.unanswered += u32::from(self.unanswered > 0 || counts.frames_sent > before.frames_sent);
        } else {
            (self.silent, self.unanswered) = (0, 0);
        }

        // A connection that was busy until a cut outlasts as much of it as a trunk does.
        let limit = DEAD_AFTER + extra + u32::from(self.silent == self.unanswered);
        match self.unanswered {
            0 => Verdict::Idle(self.silent),
            beats if beats >= limit => Verdict::Dead,
            // QUIC's own retries are far apart by the end.
            beats if beats == PING_AFTER || beats + PING_AFTER >= limit => Verdict::Ping,
            _ => Verdict::Wait,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::{Verdict::*, *};

    fn verdicts(extra: u32, counts: &[(u64, u64)]) -> Vec<Verdict> {
        let mut liveness = Liveness::default();
        let beat = |&(datagrams_received, frames_sent)| {
            liveness.beat(Counts { datagrams_received, frames_sent }, extra)
        };
        counts.iter().map(beat).collect()
    }

    #[test]
    fn only_silence_after_a_request_ends_a_connection() {
        assert_eq!(verdicts(0, &[(1, 1); 100]).pop(), Some(Idle(99)));
        let asked = [&[(1, 1); 2][..], &[(1, 2); 5]].concat();
        assert_eq!(verdicts(0, &asked), [Idle(0), Idle(1), Wait, Ping, Ping, Ping, Dead]);
        assert_eq!(verdicts(9, &asked)[2..], [Wait, Ping, Wait, Wait, Wait]);
        assert_eq!(verdicts(0, &[&asked[..6], &[(2, 2)]].concat()).pop(), Some(Idle(0)));
    }
}

//! Tells a slow replica from this node's own full line, on which a second stream would only slow the first.
//!
//! The first stand-in is the test: if it is as slow as the replica, the line is full. That test is costly, so its result
//! holds for as long as a replica keeps being overdue.

use std::time::Duration;

use crate::{Control, Share, Stream, Time};

/// For how long the line is taken to be full after a replica was last overdue.
const LINGERS: Duration = Duration::from_secs(30);
/// After this time the test is repeated, since the cause may have changed.
const RETEST: Duration = Duration::from_secs(300);
/// A full line drops packets, so a stream on it may stand still for this long.
const GAP: Duration = Duration::from_secs(6);
/// How long a replica that has kept up so far may be overdue on a full line, without a sign of life.
const GRACE: Duration = Duration::from_secs(2);
/// A handshake that takes so long is as telling as an overdue confirmation.
const SLOW_HANDSHAKE: Duration = Duration::from_secs(2);

/// The finding that this node's line is full.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Congestion {
    tested: Time,
    last_overdue: Time,
}

/// What the steps remember of a stream's pace.
#[derive(Debug, Default)]
pub(crate) struct Delays {
    overdue_since: Option<Time>,
    /// When its bytes last advanced although it was overdue.
    crawled: Option<Time>,
}

impl Stream {
    fn note_delays(&mut self, now: Time) {
        let Self { pace, delays, .. } = self;
        delays.overdue_since = pace.is_overdue.then(|| delays.overdue_since.unwrap_or(now));
        let earlier = delays.crawled.filter(|at| now < *at + GAP);
        delays.crawled = if pace.is_advancing { Some(now) } else { earlier };
    }

    /// Whether it is overdue, but not silent.
    const fn crawls(&self) -> bool {
        self.pace.is_overdue && self.delays.crawled.is_some()
    }

    /// Whether it needs a stand-in even on a full line.
    fn is_stuck(&self, now: Time) -> bool {
        !self.crawls() && self.delays.overdue_since.is_some_and(|since| now >= since + GRACE)
    }
}

impl Control {
    /// Whether this node's own line is taken to be what delays its replicas.
    pub const fn is_line_full(&self) -> bool {
        self.congestion.is_some()
    }

    /// Decide which replicas need a stand-in.
    pub(crate) fn judge_pace(&mut self) {
        let (me, now) = (self.facts.me, self.facts.now);
        self.streams.values_mut().for_each(|stream| stream.note_delays(now));
        self.judge_line();

        // The stand-in of a replica that is away is no slower than the next one would be.
        let places = &self.lanes[&me].places;
        let is_in_place = |it: &Stream| {
            places.has(it.peer.id) && it.share == Share::Full && it.is_described() && !it.is_stuck(now)
        };
        let has_vacancy = self.streams_of(me).filter(|(_, it)| is_in_place(it)).count() < self.wanted(me);

        let is_full = self.is_line_full();
        for stream in self.streams.values_mut() {
            let is_excused = is_full && !stream.is_stuck(now) && (has_vacancy || places.has(stream.peer.id));
            stream.is_slow = stream.pace.is_overdue && !is_excused;
        }
    }

    fn judge_line(&mut self) {
        let (me, now) = (self.facts.me, self.facts.now);
        let own = || self.streams_of(me).map(|(_, it)| it).filter(|it| it.share == Share::Full);
        let has_place = |stream: &Stream| self.lane(me).places.has(stream.peer.id);
        // One that has not answered may be down, which says nothing about the line.
        let begins_slowly = |stream: &Stream| {
            let due = stream.opened + SLOW_HANDSHAKE + self.extra_time + self.allowance(stream);
            stream.answered().is_some() && !stream.is_described() && now >= due
        };
        let are_both_slow = own().any(|it| has_place(it) && it.crawls())
            && own().any(|it| !has_place(it) && (it.pace.is_overdue || begins_slowly(it)));
        let is_overdue = own().any(|it| it.pace.is_overdue);

        self.congestion.take_if(|it| now >= it.last_overdue + LINGERS || now >= it.tested + RETEST);
        if are_both_slow {
            self.congestion = Some(Congestion { tested: now, last_overdue: now });
        } else if is_overdue && let Some(congestion) = &mut self.congestion {
            congestion.last_overdue = now;
        }
    }

    /// How much longer a node may take to answer a new stream, because the line is full or may be.
    pub(crate) fn queueing_allowance(&self) -> Duration {
        let may_be_full = self.streams.values().any(|it| it.pace.is_late && it.crawls());
        if self.is_line_full() || may_be_full { GAP } else { Duration::ZERO }
    }
}

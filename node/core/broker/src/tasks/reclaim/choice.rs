//! Which segments are worth copying messages out of. Pure.

use bruit_journal::{READ_OVERHEAD, Run, SCATTERED};

/// While there is room, a segment is cleaned when less than one part in this many of it is needed...
const LIVE_PART: u64 = 2;
/// ...and all of them take more than this many times their needed bytes, plus this many segments.
const SLACK_FACTOR: u64 = 2;
const SLACK_SEGMENTS: u64 = 2;

/// How much space is left.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Space {
    #[default]
    Plenty,
    /// History is about to give way.
    Short,
    /// Publishes are refused.
    Full,
}

/// What is needed of a segment.
#[derive(Debug, Default, Clone, Copy)]
pub(super) struct SegmentUse {
    pub(super) live: u64,
    pub(super) all: Layout,
    /// Of the runs that are mostly unfinished.
    pub(super) backlog: Layout,
}

/// How some runs lie in their segment.
#[derive(Debug, Default, Clone, Copy)]
pub(super) struct Layout {
    /// Their own bytes, and those that reading them takes.
    pub(super) bytes: u64,
    read_cost: u64,
    /// How many runs they would be if each topic's lay together.
    groups: u64,
}

#[derive(Debug, Clone, Copy)]
pub(super) struct Segment {
    pub(super) number: u64,
    /// Bytes of its file, and those that were written.
    pub(super) size: u64,
    pub(super) written: u64,
    pub(super) usage: SegmentUse,
    /// Whether history in it was deleted to make room. Unless that room comes, however little it is, more has to go.
    pub(super) has_evicted: bool,
}

/// Whether a run with so many `unfinished` bytes is still to be read.
pub(super) fn is_backlog(run: &Run, unfinished: u64) -> bool {
    2 * unfinished >= run.own.into()
}

impl Layout {
    /// Add a run. If it `follows` the one before it, regrouping makes one of them.
    pub(super) fn add(&mut self, run: &Run, follows: bool) {
        if run.due == 0 {
            self.bytes += u64::from(run.own);
            self.read_cost += run.read_cost();
            self.groups += u64::from(!follows);
        }
    }

    /// Whether regrouping, `window` bytes at a time, saves most of the reading, and more than a look at the segment takes. What
    /// has been regrouped is never worth it again.
    pub(super) fn is_worth_regrouping(&self, segment: &Segment, window: u64) -> bool {
        let afterwards = self.bytes + READ_OVERHEAD * self.groups * self.bytes.div_ceil(window);
        self.read_cost > SCATTERED * afterwards && self.read_cost > segment.written
    }
}

impl Segment {
    /// The bytes that cleaning it gives back, unless that is too little for the copying.
    pub(super) fn gain(&self, space: Space) -> Option<u64> {
        let part = match space {
            Space::Plenty => LIVE_PART,
            Space::Short => 4,
            Space::Full => 64,
        };
        Some(self.size.saturating_sub(self.usage.live))
            .filter(|gain| gain * part > self.size || (self.has_evicted && space != Space::Plenty))
    }
}

/// The segments to clean, the best first. Those beyond the `horizon` are judged as if there was room.
pub(super) fn to_clean(segments: &[Segment], space: Space, horizon: u64, full_size: u64) -> Vec<Segment> {
    let taken: u64 = segments.iter().map(|it| it.size).sum();
    let live: u64 = segments.iter().map(|it| it.usage.live).sum();
    let mut slack = taken.saturating_sub(SLACK_FACTOR * live + SLACK_SEGMENTS * full_size);

    let mut chosen = segments.to_vec();
    chosen.sort_by_key(|it| (it.usage.live * 1024 / it.size.max(1), it.number));
    chosen.retain(|segment| {
        let gain = match space != Space::Plenty && segment.number <= horizon {
            true => segment.gain(space),
            false => segment.gain(Space::Plenty).filter(|_| slack > 0),
        };
        slack = slack.saturating_sub(gain.unwrap_or(0));
        gain.is_some()
    });
    chosen
}

/// The size to which the largest of these have to shrink, so that together they give up `bytes`.
pub(crate) fn level(mut sizes: Vec<u64>, bytes: u64) -> u64 {
    sizes.sort_unstable();
    let mut sum = 0;
    for count in 1.. {
        let Some(largest) = sizes.pop() else { break };
        sum += largest;
        let level = sum.saturating_sub(bytes) / count;
        if sizes.last().is_none_or(|next| level >= *next) {
            return level;
        }
    }
    0
}

#[cfg(test)]
mod tests {
    use bruit_journal::Span;

    use super::*;

    fn segment(number: u64, size: u64, live: u64) -> Segment {
        Segment {
            number,
            size,
            written: size,
            usage: SegmentUse { live, ..SegmentUse::default() },
            has_evicted: false,
        }
    }

    fn cleaned(live: &[u64], space: Space, horizon: u64) -> Vec<u64> {
        let segments = Vec::from_iter((1..).zip(live).map(|(number, live)| segment(number, 1000, *live)));
        to_clean(&segments, space, horizon, 1000).iter().map(|it| it.number).collect()
    }

    #[test]
    fn the_emptiest_segments_are_cleaned_while_there_is_slack() {
        assert_eq!(cleaned(&[900, 100, 50, 900, 900], Space::Plenty, 9), [0; 0]);
        assert_eq!(cleaned(&[100, 100, 50, 100, 100], Space::Plenty, 9), [3, 1, 2]);
        assert_eq!(cleaned(&[1], Space::Plenty, 9), [0; 0]);
    }

    #[test]
    fn the_less_space_is_left_the_smaller_a_gain_is_taken() {
        let live = [900, 550, 995, 600];
        assert_eq!(cleaned(&live, Space::Short, 9), [2, 4]);
        assert_eq!(cleaned(&live, Space::Full, 9), [2, 4, 1]);
        assert_eq!(cleaned(&live, Space::Full, 3), [2, 1], "the cleaner has written the last one itself");
    }

    #[test]
    fn the_largest_give_way_until_they_are_level_with_the_next() {
        assert_eq!([0, 50, 80, 125, 999].map(|bytes| level(vec![10, 100, 30], bytes)), [100, 50, 25, 5, 0]);
    }

    #[test]
    fn only_topics_that_lie_among_many_others_are_regrouped() {
        let is_worth_it = |topics: u32, len: u32| {
            let own = 250_000 / topics;
            let run = Run { span: Span { first: 0, count: 9 }, segment: 1, offset: 0, len, own, due: 0 };
            let mut layout = Layout::default();
            (0..100 * topics).for_each(|index| layout.add(&run, index >= topics));
            layout.is_worth_regrouping(&segment(1, 25_000_000, 0), 16 << 20)
        };
        assert!(is_worth_it(100, 250_000) && is_worth_it(1000, 250));
        assert!(!is_worth_it(1, 250_000) && !is_worth_it(2, 250_000) && !is_worth_it(10, 25_000));
    }
}

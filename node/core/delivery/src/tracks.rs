//! Which waiting message of a channel goes next, under the policies `priority` and `fair`. Pure.
//!
//! Each class of messages, a priority or a key, has a *track*: the numbers of its messages in the order in which they came. They are
//! packed as runs, so a message takes two or three bytes where classes alternate, and nothing where they do not.
//!
//! A track is only an index. The channel has the messages, and some may have left it since: they are found missing in their turn.

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    ops::Range,
};

/// Most classes that have a track of their own at one time.
const TRACKS_MAX: usize = 4_096;
/// The class of messages without a key, which those share that find no room for a track.
const SHARED: i64 = 0;
/// About the bytes of a retry that keeps its place.
const IN_PLACE_BYTES: usize = 16;

#[derive(Debug)]
pub struct Tracks {
    by_class: BTreeMap<i64, Track>,
    /// The classes in the order of their turns. `None` if the highest one always comes first.
    turns: Option<VecDeque<i64>>,
    bytes: usize,
    /// How many messages have ever left them.
    passed: u64,
    /// Whether a retry comes where its number says, as AMQP wants.
    has_retries_in_place: bool,
}

/// Retries take turns with the other messages of their class. So they do not wait for its backlog, and one that fails for ever does
/// not hold that up.
#[derive(Debug, Default)]
struct Track {
    /// First deliveries, and retries.
    lines: [Runs; 2],
    /// The one of them that is next, if it has messages.
    turn: usize,
    /// The retries that keep their place. The second line is empty then.
    in_place: BTreeSet<u64>,
    /// How many messages it has.
    len: u64,
}

/// A queue of ranges.
#[derive(Debug, Default)]
struct Runs {
    /// Empty only if the whole queue is.
    front: Range<u64>,
    /// For each range between the two ends: how far it begins from the end of the one before, and its length. See [`pack`].
    packed: VecDeque<u8>,
    back: Range<u64>,
    /// The ends of the ranges that were last packed and unpacked.
    written: u64,
    read: u64,
}

impl Tracks {
    /// The highest class comes first.
    pub(crate) const fn by_rank() -> Self {
        Self { by_class: BTreeMap::new(), turns: None, bytes: 0, passed: 0, has_retries_in_place: false }
    }

    /// The classes take turns.
    pub(crate) const fn in_turns() -> Self {
        Self {
            by_class: BTreeMap::new(),
            turns: Some(VecDeque::new()),
            bytes: 0,
            passed: 0,
            has_retries_in_place: false,
        }
    }

    pub(crate) fn with_retries_in_place(self) -> Self {
        Self { has_retries_in_place: true, ..self }
    }

    pub fn clear(&mut self) {
        let empty = if self.turns.is_some() { Self::in_turns() } else { Self::by_rank() };
        *self = Self { passed: self.passed, has_retries_in_place: self.has_retries_in_place, ..empty };
    }

    /// The bytes of the packed runs.
    pub const fn bytes(&self) -> usize {
        self.bytes
    }

    /// How many messages have ever left them.
    pub(crate) const fn passed(&self) -> u64 {
        self.passed
    }

    /// The highest class that has messages, if that is the one to come first.
    pub(crate) fn highest(&self) -> Option<i64> {
        self.by_class.keys().next_back().copied().filter(|_| self.turns.is_none())
    }

    /// How many messages that class has.
    pub(crate) fn len_of_highest(&self) -> Option<u64> {
        Some(self.by_class.get(&self.highest()?)?.len)
    }

    /// How many classes take turns.
    pub(crate) fn in_turn(&self) -> usize {
        self.turns.as_ref().map_or(0, VecDeque::len)
    }

    /// The most messages that a class may deliver in one turn.
    pub(crate) fn turn_len(&self) -> u64 {
        if self.turns.as_ref().is_some_and(|turns| turns.len() > 1) { 1 } else { u64::MAX }
    }

    /// Whether the first deliveries of a class have got beyond a message.
    pub(crate) fn has_passed(&self, class: i64, sequence: u64) -> bool {
        self.by_class.get(&self.with_room(class)).is_some_and(|track| sequence < track.lines[0].front.start)
    }

    /// Return how many messages the track has now.
    pub fn add(&mut self, class: i64, sequence: u64, is_retry: bool) -> u64 {
        let class = self.with_room(class);
        let track = self.by_class.entry(class).or_insert_with(|| {
            self.turns.iter_mut().for_each(|turns| turns.push_back(class));
            Track::default()
        });
        if is_retry && self.has_retries_in_place {
            let is_new = track.in_place.insert(sequence);
            track.len += u64::from(is_new);
            self.bytes += IN_PLACE_BYTES * usize::from(is_new);
            return track.len;
        }
        track.len += 1;
        let line = &mut track.lines[usize::from(is_retry)];
        let before = line.packed.len();
        line.push(sequence);
        self.bytes += line.packed.len() - before;
        track.len
    }

    /// The class itself, or else the one whose track it shares. For a priority that is the next lower one, if there is one.
    fn with_room(&self, class: i64) -> i64 {
        if self.by_class.len() < TRACKS_MAX || self.by_class.contains_key(&class) {
            return class;
        }
        let near = self.by_class.range(..class).next_back().or(self.by_class.first_key_value());
        near.filter(|_| self.turns.is_none()).map_or(SHARED, |(near, _)| *near)
    }

    /// The class whose turn it is, with its next messages. If classes take turns, `passed` of them can be passed over.
    pub fn next(&self, passed: usize) -> Option<(i64, Range<u64>)> {
        let class = match &self.turns {
            Some(turns) => *turns.get(passed)?,
            None => self.highest().filter(|_| passed == 0)?,
        };
        let track = self.by_class.get(&class)?;
        let in_line = || track.lines[track.next_line()].front.clone();
        Some((class, track.next_in_place().map_or_else(in_line, |sequence| sequence..sequence + 1)))
    }

    /// About the next `count` messages that are delivered if no others come, in the order of their numbers.
    pub(crate) fn upcoming(&self, count: usize) -> Vec<u64> {
        let mut numbers = Vec::new();
        if let Some(turns) = &self.turns {
            let mut tracks = Vec::from_iter(turns.iter().take(count).filter_map(|it| self.by_class.get(it)));
            // The longer ones get the turns that the shorter ones leave.
            tracks.sort_by_key(|track| track.len);
            for (done, track) in tracks.iter().enumerate() {
                numbers.extend(track.numbers().take((count - numbers.len()) / (tracks.len() - done)));
            }
        } else {
            numbers.extend(self.by_class.values().rev().flat_map(Track::numbers).take(count));
        }
        numbers.sort_unstable();
        numbers
    }

    /// Remove the [next](Self::next) messages of a class up to `end`. If they `were_delivered`, its turn is over.
    pub fn pass(&mut self, class: i64, end: u64, were_delivered: bool) {
        let Some(track) = self.by_class.get_mut(&class) else { return };
        let len = track.len;
        if track.next_in_place().is_some() {
            track.in_place.pop_first();
            track.len -= 1;
            self.bytes -= IN_PLACE_BYTES;
        } else {
            let at = track.next_line();
            let before = track.lines[at].packed.len();
            track.len -= track.lines[at].pass(end);
            self.bytes -= before - track.lines[at].packed.len();
            track.turn = if were_delivered { 1 - at } else { at };
        }
        self.passed += len - track.len;

        let is_empty = track.lines.iter().all(|line| line.front.is_empty()) && track.in_place.is_empty();
        if let Some(turns) = self.turns.as_mut().filter(|_| were_delivered || is_empty) {
            turns.iter().position(|other| *other == class).and_then(|place| turns.remove(place));
            turns.extend((!is_empty).then_some(class));
        }
        if is_empty {
            self.by_class.remove(&class);
        }
    }
}

impl Track {
    /// Its messages, about in the order of their deliveries.
    fn numbers(&self) -> impl Iterator<Item = u64> {
        let (mut lines, mut turn) = (self.lines.each_ref().map(|line| line.ranges().flatten()), self.turn);
        let in_turns = std::iter::from_fn(move || {
            turn = 1 - turn;
            lines[1 - turn].next().or_else(|| lines[turn].next())
        });
        self.in_place.iter().copied().chain(in_turns)
    }

    /// The retry that is next, unless an earlier message is.
    fn next_in_place(&self) -> Option<u64> {
        let first = &self.lines[0].front;
        self.in_place.first().copied().filter(|retry| first.is_empty() || *retry <= first.start)
    }

    fn next_line(&self) -> usize {
        if self.lines[self.turn].front.is_empty() { 1 - self.turn } else { self.turn }
    }
}

impl Runs {
    fn push(&mut self, sequence: u64) {
        let is_only = self.packed.is_empty() && self.back.is_empty();
        if self.front.is_empty() {
            self.front = sequence..sequence + 1;
        } else if is_only && self.front.end == sequence {
            self.front.end += 1;
        } else if !self.back.is_empty() && self.back.end == sequence {
            self.back.end += 1;
        } else {
            let full = std::mem::replace(&mut self.back, sequence..sequence + 1);
            if !full.is_empty() {
                // A retry may lie before the range in front of it. The lowest bit is the sign.
                let distance = full.start.abs_diff(self.written) << 1 | u64::from(full.start < self.written);
                pack(&mut self.packed, distance);
                pack(&mut self.packed, full.end - full.start);
                self.written = full.end;
            }
        }
    }

    /// Remove the first range, up to `end`. Return how many numbers that were.
    fn pass(&mut self, end: u64) -> u64 {
        let count = end.clamp(self.front.start, self.front.end) - self.front.start;
        self.front.start += count;
        if self.front.is_empty() {
            self.advance();
        }
        count
    }

    fn advance(&mut self) {
        match unpack_range(&mut std::iter::from_fn(|| self.packed.pop_front()), &mut self.read) {
            Some(next) => self.front = next,
            None => *self = Self { front: std::mem::take(&mut self.back), ..Self::default() },
        }
    }

    fn ranges(&self) -> impl Iterator<Item = Range<u64>> {
        let (mut bytes, mut read) = (self.packed.iter().copied(), self.read);
        let packed = std::iter::from_fn(move || unpack_range(&mut bytes, &mut read));
        std::iter::once(self.front.clone()).chain(packed).chain([self.back.clone()])
    }
}

/// Append a number, seven bits to a byte, the lowest first. The high bit says that more follow.
fn pack(bytes: &mut VecDeque<u8>, mut number: u64) {
    while number >= 0x80 {
        bytes.push_back(number as u8 | 0x80);
        number >>= 7;
    }
    bytes.push_back(number as u8);
}

fn unpack(bytes: &mut impl Iterator<Item = u8>) -> Option<u64> {
    let (mut number, mut shift) = (0, 0);
    loop {
        let byte = bytes.next()?;
        number |= u64::from(byte & 0x7f) << shift;
        shift += 7;
        if byte < 0x80 {
            return Some(number);
        }
    }
}

/// Unpack the range that follows one with this `end`, which then is its own.
fn unpack_range(bytes: &mut impl Iterator<Item = u8>, end: &mut u64) -> Option<Range<u64>> {
    let (distance, len) = (unpack(bytes)?, unpack(bytes)?);
    let start = if distance & 1 == 1 { *end - (distance >> 1) } else { *end + (distance >> 1) };
    *end = start + len;
    Some(start..*end)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn deliver(tracks: &mut Tracks) -> Option<u64> {
        let (class, next) = tracks.next(0)?;
        tracks.pass(class, next.start + 1, true);
        Some(next.start)
    }

    fn all(tracks: &mut Tracks) -> Vec<u64> {
        std::iter::from_fn(|| deliver(tracks)).collect()
    }

    proptest! {
        #[test]
        fn a_track_gives_back_what_it_got_in_that_order(steps in prop::collection::vec(prop::option::weighted(0.7, prop_oneof![0_u64..6, 0_u64..1 << 48]), 0..200)) {
            let (mut tracks, mut model) = (Tracks::by_rank(), VecDeque::new());
            for step in steps {
                match step {
                    Some(sequence) => {
                        tracks.add(7, sequence, false);
                        model.push_back(sequence);
                    }
                    None => prop_assert_eq!(deliver(&mut tracks), model.pop_front()),
                }
            }
            prop_assert_eq!((all(&mut tracks), tracks.bytes()), (model.into(), 0));
        }

        #[test]
        fn the_upcoming_messages_are_those_of_the_next_rounds(added in prop::collection::vec((0_i64..5, any::<bool>()), 0..100), before in 0_usize..20, rounds in 1_u64..20, is_ranked: bool) {
            let mut tracks = if is_ranked { Tracks::by_rank() } else { Tracks::in_turns() };
            for (sequence, (class, is_retry)) in (0..).zip(added) {
                tracks.add(class, sequence, is_retry);
            }
            (0..before).for_each(|_| _ = deliver(&mut tracks));
            let count = tracks.by_class.values().map(|track| track.len.min(rounds) as usize).sum();
            let upcoming = tracks.upcoming(count);
            let mut delivered = Vec::from_iter((0..count).filter_map(|_| deliver(&mut tracks)));
            delivered.sort_unstable();
            prop_assert_eq!(upcoming, delivered);
        }
    }

    #[test]
    fn the_highest_class_comes_first_or_each_in_turn_and_retries_alternate_within_theirs() {
        for (mut tracks, expected) in
            [(Tracks::by_rank(), [4, 6, 5, 1, 0, 2, 3]), (Tracks::in_turns(), [1, 4, 6, 0, 5, 2, 3])]
        {
            let is_ranked = tracks.turns.is_none();
            let added = [
                (1, 1),
                (1, 2),
                (1, 3),
                (if is_ranked { 9 } else { 5 }, 4),
                (if is_ranked { 8 } else { 3 }, 6),
                (5, 5),
            ];
            added.into_iter().for_each(|(class, sequence)| _ = tracks.add(class, sequence, false));
            tracks.add(1, 0, true);
            assert_eq!(all(&mut tracks), expected);
        }
    }

    #[test]
    fn classes_beyond_the_limit_share_a_track() {
        let most = TRACKS_MAX as u64;
        for (mut tracks, place) in [(Tracks::by_rank(), TRACKS_MAX - 1), (Tracks::in_turns(), TRACKS_MAX)] {
            (0..most).for_each(|sequence| _ = tracks.add(10 * (sequence as i64 + 1), sequence, false));
            (most..2 * most).for_each(|sequence| _ = tracks.add(21 + sequence as i64 % 9, sequence, false));
            assert!(tracks.by_class.len() <= TRACKS_MAX + 1);
            let all = all(&mut tracks);
            assert_eq!((all.len(), all[place]), (2 * TRACKS_MAX, most));
        }
    }
}

//! How far a reader has got in a topic, and which messages it gets next. Pure.
//!
//! No number counts the messages of a whole topic, so a position has the unread numbers of each owner. Its text is opaque to
//! clients, but they store it, so every later release has to read it:
//!
//! ```text
//! p1. | base64url( postcard(Position) | postcard(its `uncopied`), if it has any | 4 bytes of their hash )
//! ```

use std::collections::{BTreeMap, VecDeque};

use base64::{Engine as _, engine::general_purpose::URL_SAFE_NO_PAD as BASE64};
use bruit_gossip::{LogEnd, NodeId};
use bruit_journal::LEFT_OUT;
use bruit_wire::TopicName;
use ring::digest::{SHA256, digest};
use serde::{Deserialize, Serialize};

const PREFIX: &str = "p1.";
/// Most gaps of one owner that a position keeps asking for. The newest are likeliest to fill.
const GAPS_MAX: usize = 4;
/// After how many hours in which no node has had anything of an owner, and none was missing, a position forgets it.
const FORGOTTEN_AFTER: u64 = 24;

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Position {
    topic: [u8; 4],
    /// Where an owner begins that is not listed, in ms since 1970; 0 for its first message.
    pub(super) from_ms: u64,
    /// From when on the reader expects to get every message; 0 if it has asked for whatever there is.
    pub(super) expects_ms: u64,
    /// The latest term of a topic with a home that it has read in.
    term: u64,
    owners: BTreeMap<NodeId, Owner>,
    /// The owners whose replica has lacked messages, each with the first such number. Whether they are gone is not known yet.
    #[serde(skip)]
    uncopied: BTreeMap<NodeId, u64>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
struct Owner {
    /// Ranges below `next` that may yet get messages.
    gaps: Vec<(u64, u64)>,
    next: u64,
    /// Since which hour nothing of it has been found; 0 if something has.
    absent_since: u64,
}

/// What decides which of two owners' messages comes first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(super) struct Turn {
    pub(super) term: u64,
    pub(super) timestamp: i64,
}

/// A node's unread messages of one owner: see [`Stretch`](bruit_broker::Stretch).
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Part<M> {
    pub(super) owner: NodeId,
    /// Where the owner begins, if the position does not list it.
    pub(super) first: u64,
    pub(super) messages: VecDeque<(u64, Turn, M)>,
    pub(super) end: u64,
    /// If it has more messages, they come no earlier than this.
    pub(super) more: Option<Turn>,
    pub(super) open: Vec<(u64, u64)>,
    pub(super) gone_at: Option<u64>,
    /// Whether the owner's next message will get a number that the position calls read.
    #[serde(default)]
    pub(super) is_set_back: bool,
    /// Whether this is a replica's part, and the owner may yet bring what it lacks. The node that asks decides that.
    #[serde(skip)]
    pub(super) may_fill: bool,
}

/// What a reader gets.
#[derive(Debug)]
pub(super) struct Taken<M> {
    pub(super) messages: Vec<M>,
    /// The owners of which it has passed messages that are gone.
    pub(super) gone: Vec<NodeId>,
    /// The absent owners of which it has passed messages that their replica lacks.
    pub(super) uncopied: Vec<NodeId>,
}

/// What a reader has passed of one owner without reading it.
enum Passed {
    Nothing,
    Gone,
    /// Messages from this number on, which only the owner can have.
    Uncopied(u64),
}

fn hash(bytes: &[u8]) -> [u8; 4] {
    digest(&SHA256, bytes).as_ref().first_chunk().copied().unwrap_or_default()
}

impl Position {
    /// The position of a reader that wants what was published from a time on.
    pub(super) fn at(topic: &TopicName, from_ms: u64) -> Self {
        Self {
            topic: hash(topic.as_str().as_bytes()),
            from_ms,
            expects_ms: from_ms,
            term: 1,
            owners: BTreeMap::new(),
            uncopied: BTreeMap::new(),
        }
    }

    /// `None` if the text is not meant as a position.
    ///
    /// # Errors
    /// It is no position in this topic. The error says what to write.
    pub(super) fn parse(text: &str, topic: &TopicName) -> Option<Result<Self, String>> {
        let read = |text: &str| {
            let bytes = BASE64.decode(text.strip_prefix(PREFIX)?).ok()?;
            let (content, check) = bytes.split_last_chunk()?;
            let (mut position, rest) = postcard::take_from_bytes::<Self>(content).ok()?;
            if !rest.is_empty() {
                position.uncopied = postcard::from_bytes(rest).ok()?;
            }
            (hash(content) == *check && position.owners.values().all(Owner::is_sound)).then_some(position)
        };
        text.starts_with('p').then(|| match read(text.trim_end()) {
            Some(position) if position.topic == hash(topic.as_str().as_bytes()) => Ok(position),
            Some(_) => Err(format!("this position is of another topic: keep one for each topic, and begin {topic} with from=first")),
            None => Err("this position is cut off or damaged: send it whole, as the last response had it. Store it as text of any length".to_owned()),
        })
    }

    /// After a first round: a reader that has asked for whatever there was expects all that comes from now on.
    pub(super) fn expect_from(&mut self, now_ms: u64) {
        if self.expects_ms == 0 {
            self.expects_ms = now_ms;
        }
    }

    pub(super) fn to_text(&self) -> String {
        let mut content = postcard::to_vec(self).unwrap_or_default();
        if !self.uncopied.is_empty() {
            content.extend(postcard::to_vec(&self.uncopied).unwrap_or_default());
        }
        format!("{PREFIX}{}", BASE64.encode([&content[..], &hash(&content)].concat()))
    }

    /// The ranges of an owner's numbers that are unread, if it is listed.
    pub(super) fn unread(&self, owner: NodeId) -> Option<Vec<(u64, u64)>> {
        self.owners.get(&owner).map(Owner::unread)
    }

    /// The number from which on all of an owner is unread, if it is listed.
    pub(super) fn next(&self, owner: NodeId) -> Option<u64> {
        self.owners.get(&owner).map(|owner| owner.next)
    }

    /// The part of an owner of which no node has anything any more, if the reader has missed some of it.
    pub(super) fn unread_of_vanished<M>(&self, owner: NodeId, log: &LogEnd) -> Option<Part<M>> {
        let is_expected = (1..=log.last_ms.0).contains(&self.expects_ms);
        let next = self.next(owner).or(is_expected.then_some(0)).filter(|next| *next < log.end)?;
        // A node that is down may still bring them.
        let open = self.unread(owner).unwrap_or_else(|| vec![(0, log.end)]);
        Some(Part {
            owner,
            first: 0,
            messages: VecDeque::new(),
            end: log.end,
            more: None,
            open,
            gone_at: Some(next),
            is_set_back: false,
            may_fill: false,
        })
    }

    /// The latest term in these parts, if the next `count` messages would go beyond the current one.
    pub(super) fn later_term<'a, M: 'a>(
        &self,
        parts: impl Iterator<Item = &'a Part<M>> + Clone,
        count: usize,
    ) -> Option<u64> {
        let offered = parts.clone().flat_map(|part| &part.messages).map(|(_, turn, _)| turn.term);
        let following = parts.filter_map(|part| part.more).map(|turn| turn.term);
        let stays = offered.clone().filter(|term| *term <= self.term).count() >= count
            || following.clone().any(|term| term <= self.term);
        offered.chain(following).max().filter(|latest| *latest > self.term && !stays)
    }

    /// Take up to `count` messages out of the parts, the oldest first, and go on behind them. There is one part for each owner.
    ///
    /// A later term begins only up to `open_term`: the parts have all that the homes before it have stored.
    pub(super) fn take<M>(&mut self, mut parts: Vec<Part<M>>, count: usize, open_term: u64) -> Taken<M> {
        let mut taken = Taken { messages: Vec::new(), gone: Vec::new(), uncopied: Vec::new() };
        while taken.messages.len() < count {
            // A part that has run out stands for its next message, and with equal turns comes last.
            let turn = |part: &Part<M>| {
                part.messages
                    .front()
                    .map(|(_, turn, _)| (*turn, false))
                    .or(part.more.map(|turn| (turn, true)))
            };
            let first =
                parts.iter_mut().filter_map(|part| Some((turn(part)?, part))).min_by_key(|(turn, _)| *turn);
            let Some(((turn, false), part)) = first else { break };
            if turn.term > self.term.max(open_term) {
                break;
            }
            self.term = self.term.max(turn.term);
            taken.messages.extend(part.messages.pop_front().map(|(.., message)| message));
        }

        for part in parts {
            let done = part.messages.front().map_or(part.end, |(sequence, ..)| *sequence);
            let owner =
                self.owners.entry(part.owner).or_insert(Owner { next: part.first, ..Owner::default() });
            if part.is_set_back {
                *owner = Owner::default();
            }
            owner.pass(done, &part.open);
            match owner.passed(&part, done, self.uncopied.remove(&part.owner)) {
                Passed::Nothing => {}
                Passed::Gone => taken.gone.push(part.owner),
                Passed::Uncopied(first) => {
                    self.uncopied.insert(part.owner, first);
                    taken.uncopied.extend(part.may_fill.then_some(part.owner));
                }
            }
        }
        taken
    }

    /// Stop waiting for the uncopied messages of the owners of which nothing is left, and return those.
    pub(super) fn give_up_uncopied(&mut self, is_absent: impl Fn(NodeId) -> bool) -> Vec<NodeId> {
        let absent = Vec::from_iter(self.uncopied.keys().copied().filter(|owner| is_absent(*owner)));
        self.uncopied.retain(|owner, _| !absent.contains(owner));
        absent
    }

    /// Forget the owners that have been absent for long, so that a position does not grow with every node that has ever published.
    pub(super) fn forget(
        &mut self,
        is_absent: impl Fn(NodeId) -> bool,
        log_ends: &BTreeMap<NodeId, LogEnd>,
        now_ms: u64,
    ) {
        let hour = now_ms / 3_600_000;
        self.owners.retain(|id, owner| {
            owner.absent_since = match owner.absent_since {
                _ if !is_absent(*id) => 0,
                0 => hour,
                since => since,
            };
            let stays = owner.absent_since == 0 || hour.saturating_sub(owner.absent_since) <= FORGOTTEN_AFTER;
            if let Some(log) = log_ends.get(id).filter(|_| !stays) {
                // Its messages must not count as missed from now on. Every owner with older ones is listed by now.
                self.expects_ms = self.expects_ms.max(log.last_ms.plus(1).0);
            }
            stays
        });
    }
}

impl Owner {
    fn unread(&self) -> Vec<(u64, u64)> {
        self.gaps.iter().copied().chain([(self.next, u64::MAX)]).collect()
    }

    /// Whether its ranges are in order. Anybody can compute the hash.
    fn is_sound(&self) -> bool {
        self.gaps.len() <= 2 * GAPS_MAX
            && self.unread().iter().flat_map(|(first, end)| [first, end]).is_sorted()
    }

    /// Judge the gaps after a part was read up to `done`. `uncopied` is the verdict of the round before.
    ///
    /// A gap in a copy proves no loss: the owner may have been cut off before its replica had caught up.
    fn passed<M>(&self, part: &Part<M>, done: u64, uncopied: Option<u64>) -> Passed {
        let new_gap = part.gone_at.filter(|at| *at < done);
        let Some(from) = uncopied.into_iter().chain(new_gap).min() else { return Passed::Nothing };
        // The wide gap that a start leaves never fills, but a known gap may have grown into it.
        let had_messages = |&&(first, end): &&(u64, u64)| {
            Some(first) == uncopied || (first >= from.max(1) && end.saturating_sub(first) < LEFT_OUT)
        };
        let asked_for = Vec::from_iter(self.gaps.iter().filter(had_messages).map(|(first, _)| *first));
        let lacking = part.open.iter().filter(had_messages).map(|(first, _)| *first).filter(|at| *at < done);

        if lacking.chain(new_gap).any(|first| !(part.may_fill && asked_for.contains(&first))) {
            return Passed::Gone;
        }
        asked_for.first().map_or(Passed::Nothing, |first| Passed::Uncopied(*first))
    }

    /// Everything below `done` is read, except what is `open`.
    fn pass(&mut self, done: u64, open: &[(u64, u64)]) {
        let is_some = |(first, end): &(u64, u64)| first < end;
        let ahead =
            Vec::from_iter(self.gaps.iter().map(|(first, end)| (done.max(*first), *end)).filter(is_some));
        let mut behind =
            Vec::from_iter(open.iter().map(|(first, end)| (*first, done.min(*end))).filter(is_some));
        // Those ahead have not been looked at, and may have messages.
        behind.drain(..behind.len().saturating_sub(GAPS_MAX.saturating_sub(ahead.len())));
        (self.gaps, self.next) = ([behind, ahead].concat(), self.next.max(done));
    }
}

#[cfg(test)]
mod tests {
    use bruit_wire::{MeshMs, WallMs};

    use super::*;

    const A: NodeId = NodeId::new(1);
    const B: NodeId = NodeId::new(2);

    fn topic(name: &str) -> TopicName {
        name.parse().unwrap()
    }

    /// A part whose messages have these numbers, which are their timestamps too.
    fn part(owner: NodeId, term: u64, numbers: &[u64]) -> Part<u64> {
        let messages = numbers
            .iter()
            .map(|number| (*number, Turn { term, timestamp: *number as i64 }, *number))
            .collect();
        Part {
            owner,
            first: 0,
            messages,
            end: numbers.last().map_or(0, |last| last + 1),
            more: None,
            open: Vec::new(),
            gone_at: None,
            is_set_back: false,
            may_fill: false,
        }
    }

    #[test]
    fn a_position_is_read_back_unless_it_is_cut_or_of_another_topic() {
        let mut position = Position::at(&topic("t"), 0);
        position.take(vec![Part { open: vec![(0, 7)], ..part(A, 1, &[7]) }], 9, 2);
        position.expect_from(5);
        let text = position.to_text();
        assert_eq!(Position::parse(&text, &topic("t")), Some(Ok(position)));
        assert_eq!(text, "p1.47mKTQAFAQEBAAAAAAAAAAEABwgAUX2Hfg", "clients have stored such texts");

        let error = |text, name| Position::parse(text, &topic(name)).unwrap().unwrap_err();
        assert!(error(&text, "u").contains("another topic"));
        assert!((1..text.len()).all(|len| error(&text[..len], "t").contains("cut off")));
        assert_eq!(Position::parse("first", &topic("t")), None);
    }

    #[test]
    fn owners_are_merged_by_time_and_none_is_passed_that_has_more() {
        let mut position = Position::at(&topic("t"), 0);
        let more = Some(Turn { term: 1, timestamp: 3 });
        assert_eq!(
            position.take(vec![Part { more, ..part(A, 1, &[1, 3]) }, part(B, 1, &[2, 8])], 9, 2).messages,
            [1, 2, 3]
        );
        assert_eq!([A, B].map(|owner| position.unread(owner).unwrap()), [[(4, u64::MAX)], [(8, u64::MAX)]]);
    }

    #[test]
    fn a_later_term_waits_until_all_of_the_earlier_ones_is_known() {
        let mut position = Position::at(&topic("t"), 0);
        let parts = vec![part(A, 1, &[8]), part(B, 2, &[1, 2])];
        assert_eq!([1, 2].map(|count| position.later_term(parts.iter(), count)), [None, Some(2)]);
        assert_eq!(position.take(parts, 9, 0).messages, [8]);
        assert_eq!(position.take(vec![part(A, 1, &[9]), part(B, 2, &[1, 2])], 2, 2).messages, [9, 1]);
        assert_eq!(position.take(vec![part(B, 2, &[2])], 9, 0).messages, [2]);
    }

    #[test]
    fn a_gap_is_asked_for_until_it_has_filled_or_closed() {
        let mut position = Position::at(&topic("t"), 0);
        position.take(vec![Part { open: vec![(2, 100)], ..part(A, 1, &[1, 100]) }], 9, 2);
        assert_eq!(position.unread(A).unwrap(), [(2, 100), (101, u64::MAX)]);
        position.take(vec![Part { open: vec![(4, 100)], end: 101, ..part(A, 1, &[2, 3]) }], 1, 2);
        assert_eq!(position.unread(A).unwrap(), [(3, 100), (101, u64::MAX)]);
        let taken = position.take(vec![Part { end: 101, gone_at: Some(4), ..part(A, 1, &[3]) }], 1, 2);
        assert_eq!((position.unread(A).unwrap(), taken.gone), (vec![(101, u64::MAX)], vec![A]));
    }

    /// A position that has passed 2 and 3, which the replica of an absent owner lacks.
    fn past_a_gap_in_a_copy() -> Position {
        let mut position = Position::at(&topic("t"), 0);
        let copy = Part { open: vec![(2, 4)], gone_at: Some(2), may_fill: true, ..part(A, 1, &[1, 4]) };
        let taken = position.take(vec![copy], 9, 2);
        assert_eq!((taken.gone, taken.uncopied), (vec![], vec![A]));
        Position::parse(&position.to_text(), &topic("t")).unwrap().unwrap()
    }

    #[test]
    fn a_gap_in_a_copy_is_no_loss_if_the_owner_fills_it() {
        let mut position = past_a_gap_in_a_copy();
        for numbers in [&[2, 3][..], &[3]] {
            let taken = position.take(vec![Part { end: 5, ..part(A, 1, numbers) }], 1, 2);
            assert_eq!((taken.messages[0], taken.gone, taken.uncopied), (numbers[0], vec![], vec![]));
        }
        assert_eq!(position.give_up_uncopied(|_| true), []);
    }

    #[test]
    fn a_gap_in_a_copy_is_reported_once_when_it_cannot_fill_any_more() {
        let last_copy = || Part { open: vec![(2, 4)], end: 5, ..part(A, 1, &[]) };
        let expired_at_owner = Part { gone_at: Some(2), end: 5, ..part(A, 1, &[]) };
        let open = vec![(2, 4), (5, 6), (7, 8), (9, 10), (11, 12)];
        let too_many = Part { open, gone_at: Some(5), may_fill: true, ..part(A, 1, &[6, 8, 10, 12]) };
        for part in [last_copy(), expired_at_owner, too_many] {
            let mut position = past_a_gap_in_a_copy();
            assert_eq!(position.take(vec![part], 9, 2).gone, [A]);
            assert_eq!(position.take(vec![last_copy()], 9, 2).gone, []);
        }
        assert_eq!(past_a_gap_in_a_copy().give_up_uncopied(|_| true), [A]);
    }

    #[test]
    fn a_reader_hears_once_of_a_vanished_owner_whose_messages_it_expects() {
        let log = LogEnd { end: 50, count: 9, last_ms: WallMs(700), until_ms: MeshMs::ZERO };
        let missed = |position: &Position| position.unread_of_vanished::<u64>(A, &log);
        assert!([0, 701].iter().all(|from| missed(&Position::at(&topic("t"), *from)).is_none()));

        let mut position = Position::at(&topic("t"), 700);
        assert_eq!(position.take(Vec::from_iter(missed(&position)), 9, 0).gone, [A]);
        for hour in [100, 200] {
            position.forget(|_| true, &[(A, log)].into(), hour * 3_600_000);
            assert!(missed(&position).is_none());
        }
        assert_eq!(position.next(A), None);
    }

    #[test]
    fn an_owner_is_forgotten_only_after_a_day_in_which_it_was_never_found() {
        let mut position = Position::at(&topic("t"), 0);
        position.take(vec![part(A, 1, &[1])], 9, 2);
        for (hour, is_absent, stays) in
            [(100, true, true), (110, false, true), (130, true, true), (155, true, false)]
        {
            position.forget(|_| is_absent, &BTreeMap::new(), hour * 3_600_000);
            assert_eq!(position.unread(A).is_some(), stays, "{hour}");
        }
    }
}

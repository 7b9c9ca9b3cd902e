//! Messages of an AMQP queue that have a time to live of their own. Pure.
//!
//! Their order says nothing of when they expire, so each is judged when it is the next of its source: by the delivery that would
//! take it, or by a [look](Queue::look_at_heads) that needs no consumer. One that has expired behind a living one waits for its turn.

use std::fmt::Debug;

use bruit_journal::Run;
use bruit_policy::{bounds::Then, standing::Ruling};
use bruit_wire::{
    amqp::EXPIRATION,
    nsq::{self, MessageView},
};

use super::{
    Queue,
    bounds::Lowest,
    delivery::Stop,
    source::{Current, Next},
    turns::{Place, Reader},
};
use crate::{dead_letters::Cause, tail::Tail};

/// What a time to live of 0 counts as, in ms. It asks for a consumer that is waiting, and the commit and the way to that take time.
const SHORTEST: u64 = 1_000;
/// Messages that expire before others have their turn.
const TURN: u64 = 4_096;
/// The least and the most time between two looks at a head, in ms. The most bounds the error that a corrected clock leaves.
const LOOK_MIN: u64 = 10;
const LOOK_MAX: u64 = 600_000;
/// The time between two looks at an overdue head, while consumers wait for it and otherwise.
const LOOK_IN_DOUBT: u64 = 100;
const LOOK_OVERDUE: u64 = 1_000;

/// What the node makes of ages. It is asked only about messages that can expire, so all others cost no look at a clock.
pub trait Ages: Debug + Send {
    /// The lowest times of messages that are not older than `age` ms.
    fn lowest(&self, age: u64) -> Lowest;

    /// Whether an expired message may meet this end now.
    fn ruling(&self, then: Then) -> Ruling;
}

#[derive(Debug)]
pub struct Expiry {
    ages: Box<dyn Ages>,
    then: Then,
    /// The node time of the first look.
    first_look: u64,
    /// What was last seen of each of [`Line::ALL`].
    heads: [Option<Head>; 4],
    /// Messages that have expired in this turn.
    spent: u64,
}

/// Where messages wait. Each has a head.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Line {
    Requeued,
    /// The track whose turn it is, under `priority` or `fair`.
    Track,
    Redeliveries,
    Cursor,
}

#[derive(Debug, Clone, Copy)]
struct Head {
    sequence: u64,
    /// Node time; `u64::MAX` if it never expires.
    look_at: u64,
}

/// The first messages of a line, and their deliveries so far.
struct Front {
    line: Line,
    place: Place,
    first: u64,
    end: u64,
    attempts: u16,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Life {
    Endless,
    /// So many ms.
    Left(u64),
    Over(Ruling),
}

/// What a look at the heads has found.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Looked {
    pub has_expired: bool,
    /// What has to be read back for the next look.
    pub cold: Option<(Run, Reader)>,
    /// A head that is too old by the policy `expire`, and the stamp below which that holds.
    pub too_old: Option<(u64, u64)>,
}

impl Line {
    const ALL: [Self; 4] = [Self::Requeued, Self::Track, Self::Redeliveries, Self::Cursor];

    const fn reader(self) -> Reader {
        match self {
            Self::Requeued | Self::Track => Reader::Again,
            Self::Redeliveries => Reader::Redeliveries,
            Self::Cursor => Reader::Cursor,
        }
    }
}

impl Expiry {
    /// Expired messages are dropped until the queue is told [otherwise](Queue::follow_expiry).
    pub fn new(ages: Box<dyn Ages>, first_look: u64) -> Self {
        Self { ages, then: Then::Drop, first_look, heads: [None; 4], spent: 0 }
    }
}

impl Queue {
    /// Behave as a queue of AMQP: messages can expire singly, and what comes back is delivered first, in the order of its numbers.
    pub fn serve_amqp(&mut self, expiry: Expiry) {
        self.expiry = Some(Box::new(expiry));
    }

    pub const fn is_amqp(&self) -> bool {
        self.expiry.is_some()
    }

    /// Say what becomes of expired messages. The next look judges all heads anew.
    pub fn follow_expiry(&mut self, then: Then) {
        if let Some(expiry) = &mut self.expiry {
            (expiry.then, expiry.heads) = (then, [None; 4]);
        }
    }

    /// When to [look at the heads](Self::look_at_heads) although nothing has changed, in node time.
    pub(super) fn next_look(&self) -> Option<u64> {
        let looks = self.expiry.as_ref()?.heads.iter().flatten().map(|head| head.look_at);
        looks.min().filter(|at| *at < u64::MAX)
    }

    /// Whether a message has to be left out of a delivery. `frames` begins with it.
    pub(super) fn is_overdue(&self, sequence: u64, frames: &[u8], tail: &Tail) -> bool {
        self.is_amqp() && matches!(self.life(sequence, frames, tail), Life::Over(Ruling::Act | Ruling::Wait))
    }

    /// How many of `frames` come before the first that is overdue, and their size in bytes. The first one is known to be not.
    pub(super) fn living(&self, first: u64, frames: &[u8], tail: &Tail) -> (u64, usize) {
        let living = (first..)
            .zip(nsq::message_frames(frames))
            .take_while(|(sequence, frame)| *sequence == first || !self.is_overdue(*sequence, frame, tail));
        living.fold((0, 0), |(count, len), (_, frame)| (count + 1, len + frame.len()))
    }

    /// A step of a take that has met an overdue message: expire the first ones of `record`, which `reader` has next.
    pub(super) fn pass_overdue(&mut self, reader: Reader, record: Current, tail: &Tail) -> Result<u64, Stop> {
        let line = match reader {
            Reader::Again => Line::Requeued,
            Reader::Redeliveries => Line::Redeliveries,
            Reader::Cursor => Line::Cursor,
        };
        match self.front_of(line, tail).map_or(0, |front| self.expire_first(&front, record, tail)) {
            0 => Err(Stop::Overdue),
            _ if self.ends_turn() => Err(Stop::Turn),
            _ => Ok(0),
        }
    }

    /// Expire what is overdue at the head of each line, and note when the next ones are. Call this after every change, and
    /// [in time](Self::next_deadline). It costs next to nothing while the heads are the same.
    pub fn look_at_heads(&mut self, now: u64, tail: &Tail) -> Looked {
        let mut looked = Looked::default();
        for line in Line::ALL {
            let Some(known) = self.expiry.as_ref().map(|it| it.heads[line as usize]) else { break };
            let head = self.look_at_line(line, known, now, tail, &mut looked);
            self.expiry.iter_mut().for_each(|it| it.heads[line as usize] = head);
        }
        if looked.has_expired {
            self.free_idle_cache();
        }
        looked
    }

    /// Free what the looks have read, unless one is about to need it. A backlog without consumers costs no memory.
    pub fn forget_looked_at(&mut self, now: u64) {
        let is_awaited = |at: u64| at <= now + LOOK_OVERDUE;
        if self.sorter.is_none() && !self.next_look().is_some_and(is_awaited) {
            self.forget_records();
        }
    }

    fn look_at_line(
        &mut self,
        line: Line,
        known: Option<Head>,
        now: u64,
        tail: &Tail,
        looked: &mut Looked,
    ) -> Option<Head> {
        let mut not_before = self.expiry.as_ref()?.first_look;
        loop {
            let front = self.front_of(line, tail)?;
            let sequence = front.first;
            let known = known.filter(|it| it.sequence == sequence);
            let look_at = known.map_or(0, |it| it.look_at).max(not_before);
            if now < look_at {
                return Some(Head { sequence, look_at });
            }

            let record = match self.record_at(&front, tail) {
                Next::Record(record) => record,
                Next::Gap => continue,
                Next::Cold(run) => {
                    looked.cold.get_or_insert((run, line.reader()));
                    return None;
                }
                // It is damaged, which a delivery deals with.
                Next::End => return Some(Head { sequence, look_at: u64::MAX }),
            };
            let own = match self.life(sequence, &record.frames, tail) {
                Life::Over(Ruling::Act) => {
                    looked.has_expired = true;
                    if self.expire_first(&front, record, tail) == 0 || self.ends_turn() {
                        not_before = now + 1;
                    }
                    continue;
                }
                Life::Over(Ruling::Wait) => Some(LOOK_IN_DOUBT),
                Life::Over(Ruling::Spare) => Some(LOOK_OVERDUE),
                Life::Left(left) => Some(left),
                Life::Endless => None,
            };
            let by_policy = self.look_by_policy(&record, known.is_some(), tail, looked);
            if line.reader() != Reader::Again {
                self.go_on(line.reader(), record);
            }
            let wait = own.into_iter().chain(by_policy).min();
            let look_at = wait.map_or(u64::MAX, |wait| now + wait.clamp(LOOK_MIN, LOOK_MAX));
            return Some(Head { sequence, look_at });
        }
    }

    /// In how many ms the policy `expire` needs another look at a head. What is too old leaves by a search of the journal, so only a
    /// head that `was_seen` before is reported. A steady flow would otherwise begin each search as the last one ends.
    fn look_by_policy(
        &self,
        head: &Current,
        was_seen: bool,
        tail: &Tail,
        looked: &mut Looked,
    ) -> Option<u64> {
        let ((age, then), ages) = (self.bounds.expire?, &self.expiry.as_ref()?.ages);
        let lowest = ages.lowest(age);
        let left = self.time_left(head.next, &first_message(&head.frames)?, lowest, tail);
        if left > 0 || !was_seen {
            return Some(left);
        }
        if ages.ruling(then) == Ruling::Act {
            looked.too_old.get_or_insert((head.next, lowest.stamp));
        }
        Some(LOOK_OVERDUE)
    }

    fn front_of(&self, line: Line, tail: &Tail) -> Option<Front> {
        let (place, first, end, attempts) = match line {
            Line::Requeued | Line::Track => {
                let (place, held) = match line {
                    Line::Track => (Place::Sorted, self.next_sorted()?),
                    _ => self.requeued.front()?,
                };
                (place, held.first, held.first + held.count, held.attempts)
            }
            Line::Redeliveries => {
                let (first, end) = self.redeliveries.ready().next()?;
                (Place::Unsorted, first, end, 0)
            }
            Line::Cursor => (Place::Unsorted, self.cursor.next, tail.mark(), 0),
        };
        (first < end).then_some(Front { line, place, first, end, attempts })
    }

    fn record_at(&mut self, front: &Front, tail: &Tail) -> Next {
        match front.line.reader() {
            Reader::Again => match self.record_of(front.first, tail) {
                Ok(Some(record)) => Next::Record(record),
                Err(Stop::Cold(run, _)) => Next::Cold(run),
                Ok(None) | Err(_) => Next::End,
            },
            reader => self.next_record(reader, tail),
        }
    }

    /// Take the expired messages that `record` begins with out of the channel, and return how many there were.
    fn expire_first(&mut self, front: &Front, mut record: Current, tail: &Tail) -> u64 {
        let first = front.first;
        let numbers = first..front.end.min(record.end).min(first + TURN);
        let expired = numbers
            .zip(nsq::message_frames(&record.frames))
            .take_while(|(sequence, frame)| self.life(*sequence, frame, tail) == Life::Over(Ruling::Act));
        let (count, len) = expired.fold((0, 0), |(count, len), (_, frame)| (count + 1, len + frame.len()));
        let end = first + count;
        (record.next, record.frames) = (end, record.frames.slice(len..));
        match front.line.reader() {
            Reader::Again if count > 0 => drop(self.requeued.remove(front.place, first..end)),
            Reader::Again => {}
            reader => self.go_on(reader, record),
        }

        let Some(expiry) = self.expiry.as_mut().filter(|_| count > 0) else { return 0 };
        expiry.spent += count;
        let cause = (expiry.then == Then::Dead).then_some(Cause::Expired);
        if cause.is_none() {
            self.expired_count += count;
        }
        // A topic in memory keeps nothing apart of what the cursor has yet to reach.
        if front.line != Line::Cursor || self.storage.journalled {
            self.complete_range(first, end, front.attempts, cause);
        }
        count
    }

    /// Whether so many messages have expired that others have their turn now.
    fn ends_turn(&mut self) -> bool {
        self.expiry.as_mut().filter(|it| it.spent >= TURN).map(|it| it.spent = 0).is_some()
    }

    fn life(&self, sequence: u64, frames: &[u8], tail: &Tail) -> Life {
        let Some((expiry, message)) = self.expiry.as_ref().zip(first_message(frames)) else {
            return Life::Endless;
        };
        let Some(age) = time_to_live(&message) else { return Life::Endless };
        match self.time_left(sequence, &message, expiry.ages.lowest(age), tail) {
            0 => Life::Over(expiry.ages.ruling(expiry.then)),
            left => Life::Left(left),
        }
    }

    /// The ms until a message is below `lowest`. Its age begins as it does for [the policy](Self::is_too_old).
    fn time_left(&self, sequence: u64, message: &MessageView<'_>, lowest: Lowest, tail: &Tail) -> u64 {
        let left = |time: u64, lowest| time.saturating_add(1).saturating_sub(lowest);
        match self.redeliveries.since(sequence) {
            Some(since) => left(since, lowest.stamp),
            None => {
                let stamp = u64::try_from(message.timestamp / 1_000_000).unwrap_or(u64::MAX);
                left(stamp, lowest.stamp).max(left(tail.due(sequence), lowest.due))
            }
        }
    }
}

fn first_message(frames: &[u8]) -> Option<MessageView<'_>> {
    nsq::message_frames(frames).next().and_then(MessageView::parse_frame)
}

/// In ms. Any protocol can set the header, so it may hold anything.
fn time_to_live(message: &MessageView<'_>) -> Option<u64> {
    let digits = message.headers.get(EXPIRATION).filter(|it| it.iter().all(u8::is_ascii_digit))?;
    let age = str::from_utf8(digits).ok()?.parse().ok()?;
    Some(if age == 0 { SHORTEST } else { age })
}

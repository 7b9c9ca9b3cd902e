//! Looks at each message before it is delivered: for consumers that want a sample, and channels that want only some or one after
//! the other. Pure.

use std::{ops::Range, sync::Arc};

use bruit_journal::{Span, ranges::RangeSet};
use bruit_policy::{Gate, Only, Policies, standing::Ruling};
use bruit_wire::{
    TopicKey,
    nsq::{self, MessageView},
};
use bytes::Bytes;

use super::{
    Output, Queue,
    delivery::{Stop, Want},
    dropped::DropPolicy,
    key_order::{KeyOrder, Turn},
    source::Current,
    turns::{FRONT, Reader},
};
use crate::{
    key_cache::{KeyCache, KeyReader, Message},
    tail::Tail,
    window::Slot,
};

/// Bytes of messages to look at in vain before others have their turn.
const TURN: usize = 256 * 1024;
/// About how many unwanted messages a channel sets aside while `only` may be out of date. Each takes memory.
const ASIDE_MAX: usize = 50_000;

/// Which messages a channel wants.
#[derive(Debug, Clone, PartialEq)]
pub struct Filter {
    only: Arc<Only>,
    /// Whether messages may have lost their headers: they come from copies, and those that 0.1.0 has stored have none.
    may_lack_headers: bool,
}

/// What a channel looks for in messages.
#[derive(Debug, Default)]
pub struct Rules {
    /// `None` if it wants all.
    filter: Option<Filter>,
    /// Those that it delivers one after the other; `None` if it delivers them as they come.
    key_order: Option<KeyOrder>,
    /// Holds messages back while older ones are unfinished at other nodes. Only an ordered channel has one.
    gate: Option<Gate>,
    /// Unwanted messages that are set aside. They wait in [`Queue::parked`].
    unwanted: Vec<u64>,
    /// Whether unwanted messages are set aside instead of finished.
    sets_aside: bool,
    /// Bytes that it may still look at in this turn.
    room: usize,
}

/// What becomes of a message.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Fate {
    Deliver,
    /// Nobody wants it.
    Finish,
    /// It waits behind another, or is postponed.
    Wait,
    /// It stays where it is, and what comes after it too.
    Stay,
}

impl Filter {
    /// Whether the channel does not want the `message` in `frame`.
    pub fn withholds(&self, frame: &[u8], message: Message<'_>) -> bool {
        // To filter such a message out might be to lose it.
        let is_unknown = || self.only.needs_headers() && self.may_lack_headers && !nsq::has_headers(frame);
        !self.only.fits(message) && !is_unknown()
    }
}

impl Rules {
    /// What the policies want of a channel, if it has to look at its messages for that.
    pub fn of(policies: &Policies, topic: &TopicKey, channel: &str) -> Option<Self> {
        let (may_lack_headers, topic) = (topic.is_replica(), topic.name().as_str());
        let (only, order) = (policies.only(topic, channel), policies.order(topic, channel));
        let is_needed = only.is_some() || order.is_some();
        let gate = order.as_ref().and_then(|_| policies.gate(topic, channel));
        let key_order = order.map(KeyOrder::new);
        let filter = only.map(|only| Filter { only, may_lack_headers });
        is_needed.then(|| Self { filter, key_order, gate, ..Self::default() })
    }

    /// Decide about a message. One that the channel `has_passed` cannot stay where it is.
    fn decide(&mut self, sequence: u64, frame: &[u8], keys: &KeyReader, has_passed: bool) -> Fate {
        let message = keys.message(sequence, frame);
        if self.filter.as_ref().is_some_and(|filter| filter.withholds(frame, message)) {
            return self.turn_down(sequence);
        }
        match self
            .key_order
            .as_mut()
            .map_or(Turn::Now, |key_order| key_order.enter(sequence, message, has_passed))
        {
            Turn::Now => Fate::Deliver,
            Turn::Later => Fate::Wait,
            Turn::Postponed => {
                self.key_order.iter_mut().for_each(|keys| keys.look_ahead.postpone(sequence, frame.len()));
                Fate::Wait
            }
            Turn::Stuck => Fate::Stay,
        }
    }

    /// Decide about a message that the filter withholds.
    fn turn_down(&mut self, sequence: u64) -> Fate {
        if self.sets_aside {
            self.unwanted.push(sequence);
            return Fate::Wait;
        }
        Fate::Finish
    }
}

impl Queue {
    /// Whether a policy picks the next message.
    pub const fn is_selective(&self) -> bool {
        self.rules.is_some() || self.sorter.is_some()
    }

    /// Look for this in messages from now on.
    pub fn follow(&mut self, rules: Option<Rules>) {
        self.reconsider_unwanted();
        let gate = rules.as_ref().and_then(|rules| rules.gate);
        let before = self.rules.take().and_then(|rules| rules.key_order);
        self.rules = rules.map(Box::new);
        let mut key_order = self.rules.as_mut().and_then(|rules| rules.key_order.as_mut());
        if self.storage.in_memory {
            key_order.iter_mut().for_each(|key_order| key_order.set_in_memory());
        }
        match (key_order, before) {
            // Another policy has changed.
            (Some(key_order), Some(before)) if key_order.order == before.order => *key_order = before,
            (None, None) => {}
            (key_order, _) => {
                let is_ordered = key_order.is_some();
                for (sequence, attempts) in std::mem::take(&mut self.parked) {
                    self.requeued.put(FRONT, sequence, 1, attempts);
                }
                if is_ordered {
                    self.line_up();
                }
            }
        }
        self.follow_gate(gate);
    }

    /// Parse bodies together with the topic's other channels, if the policies that it follows now parse any.
    pub fn share_keys(&mut self, tail: &mut Tail, cache: &KeyCache) {
        let reads_json = self.filter().is_some_and(|filter| filter.only.reads_json())
            || self.key_order().is_some_and(|keys| keys.order.reads_json())
            || self.sorts_by_json();
        self.keys = if reads_json { tail.keys.join(cache) } else { KeyReader::default() };
    }

    /// Whether the channel wants only some messages.
    pub fn has_filter(&self) -> bool {
        self.filter().is_some()
    }

    /// Which messages it wants; `None` for all.
    pub fn filter(&self) -> Option<&Filter> {
        self.rules.as_ref()?.filter.as_ref()
    }

    /// Its filter, if it has one and that is not this one.
    pub fn other_filter(&self, only: Option<&Only>) -> Option<Arc<Only>> {
        self.filter().map(|own| Arc::clone(&own.only)).filter(|own| Some(&**own) != only)
    }

    /// Decide what the next take does with unwanted messages. Return false if it has to wait.
    ///
    /// Once there is no room to set more aside, they are finished after all. Otherwise the survivor of two nodes would stop
    /// delivering, or hand consumers what is meant for others.
    pub fn prepare_filter(&mut self, ruling: Ruling) -> bool {
        let Some(rules) = &mut self.rules else { return true };
        // They count as deferred, and must leave room for REQ.
        let has_room = rules.unwanted.len() < ASIDE_MAX.min(self.storage.deferred_max / 2);
        rules.sets_aside = ruling != Ruling::Act && has_room;
        ruling != Ruling::Wait || has_room
    }

    /// Treat failed messages that the filter withholds as a delivery would: finish them, or set them aside. Those that have to
    /// wait go back into the channel.
    pub fn withhold_failed(&mut self, withheld: &RangeSet, ruling: Ruling) {
        for held in self.failed.take(withheld) {
            for sequence in held.first..held.first + held.count {
                let may_go_on = self.prepare_filter(ruling);
                match self.rules.as_mut().filter(|_| may_go_on).map(|rules| rules.turn_down(sequence)) {
                    Some(Fate::Finish) => {
                        self.note_filtered(sequence);
                        self.complete(sequence);
                        self.done_count += 1;
                    }
                    Some(_) => drop(self.parked.insert(sequence, held.attempts)),
                    None => self.requeued.put(FRONT, sequence, 1, held.attempts),
                }
            }
        }
    }

    /// Look again at the messages that were set aside.
    pub fn reconsider_unwanted(&mut self) {
        let Some(rules) = self.rules.as_mut().filter(|rules| !rules.unwanted.is_empty()) else { return };
        rules.key_order.iter_mut().for_each(KeyOrder::wake);
        for sequence in std::mem::take(&mut rules.unwanted) {
            if let Some(attempts) = self.parked.remove(&sequence) {
                self.requeued.put(FRONT, sequence, 1, attempts);
            }
        }
    }

    /// Have what waits for a delivery out of line come in the order of its numbers. What is in flight or put off keeps its time,
    /// and holds up its key once that is found. Redeliveries keep their pace.
    fn line_up(&mut self) {
        let early = std::mem::take(&mut self.requeued);
        early.iter().for_each(|held| self.requeued.put(FRONT, held.first, held.count, held.attempts));
        self.fetched.remove(0, self.cursor.next);
        for (first, end) in self.redeliveries.take_passed(&self.fetched) {
            self.requeued.put(FRONT, first, end - first, 0);
        }

        let retries = self.deferred.iter().filter(|(_, it)| it.attempts > 0).map(|(key, _)| key.sequence);
        let out = Vec::from_iter(self.flight.window.iter().map(|(sequence, _)| sequence).chain(retries));
        out.into_iter().for_each(|sequence| self.expect_key(sequence));
    }

    /// Note a message that is in flight or put off, although this queue may not have delivered it. Later ones of its key wait.
    pub(super) fn expect_key(&mut self, sequence: u64) {
        if let Some(key_order) = self.key_order_mut() {
            key_order.expect(sequence);
        }
    }

    /// Whether some message is out whose key is not known. Nothing can be delivered until it is.
    pub(super) fn lacks_keys(&self) -> bool {
        self.key_order().is_some_and(|key_order| key_order.first_unknown().is_some())
    }

    /// Read the first message whose key is not known.
    ///
    /// # Errors
    /// It has to be read back first, or others have their turn.
    pub(super) fn find_next_key(&mut self, tail: &Tail) -> Result<(), Stop> {
        let Some(sequence) = self.key_order().and_then(KeyOrder::first_unknown) else { return Ok(()) };
        let record = self.record_of(sequence, tail)?;
        let frame = record.as_ref().and_then(|record| nsq::message_frames(&record.frames).next());
        if let Some(key_order) = self.rules.as_mut().and_then(|rules| rules.key_order.as_mut()) {
            let readable = frame.filter(|frame| MessageView::parse_frame(frame).is_some());
            key_order.enter_out(sequence, readable.map(|frame| self.keys.message(sequence, frame)));
        }
        if self.spend_turn(frame.map_or(0, <[u8]>::len)) { Ok(()) } else { Err(Stop::Turn) }
    }

    pub(super) fn key_order(&self) -> Option<&KeyOrder> {
        self.rules.as_ref()?.key_order.as_ref()
    }

    pub(super) fn key_order_mut(&mut self) -> Option<&mut KeyOrder> {
        self.rules.as_mut()?.key_order.as_mut()
    }

    /// Whether messages with the same key are delivered one after the other.
    pub(super) fn is_ordered(&self) -> bool {
        self.key_order().is_some()
    }

    /// Whether nothing can be delivered for the first time before the channel is done with some message.
    pub(super) fn is_stuck(&self) -> bool {
        self.key_order().is_some_and(KeyOrder::is_stuck)
    }

    /// Whether a message has its turn that has waited behind another of its key.
    pub(super) fn has_key_turn(&self) -> bool {
        self.key_order().is_some_and(KeyOrder::has_next)
    }

    /// Number of messages that wait behind others of their key.
    pub(super) fn blocked_by_key(&self) -> usize {
        self.key_order().map_or(0, KeyOrder::waiting)
    }

    /// Those of them that are among `numbers`, in order.
    pub(super) fn blocked_among(&self, numbers: Range<u64>) -> impl Iterator<Item = u64> + '_ {
        let untimed = self.parked.range(numbers.start..).map(|(sequence, _)| *sequence);
        // The others are unwanted, and set aside.
        let is_blocked = |sequence: &u64| self.key_order().is_some_and(|keys| keys.knows(*sequence));
        let has_any = self.blocked_by_key() > 0;
        untimed.take_while(move |sequence| has_any && *sequence < numbers.end).filter(is_blocked)
    }

    /// Let those have their turn that wait behind these messages.
    pub(super) fn release_keys(&mut self, first: u64, end: u64) {
        if let Some(key_order) = self.key_order_mut() {
            key_order.complete(first, end);
        }
    }

    /// Return whether a consumer has to be woken, and clear that flag.
    pub fn take_wakeup(&mut self) -> bool {
        self.key_order_mut().is_some_and(KeyOrder::take_wakeup)
    }

    /// Begin a consumer's take.
    pub(super) fn begin_turn(&mut self, whole_keys: bool) {
        if let Some(rules) = &mut self.rules {
            rules.room = TURN;
            rules.key_order.iter_mut().for_each(|key_order| key_order.begin_take(whole_keys));
        }
        self.ready_next_of_keys();
    }

    /// Deliver the messages of a record that are wanted, as far as the consumer has room, and finish the others. Neighbours
    /// are delivered together.
    pub(super) fn choose(
        &mut self,
        reader: Reader,
        mut rest: Current,
        now: u64,
        tail: &Tail,
        want: &mut Want<'_>,
        out: &mut Output,
    ) -> Result<u64, Stop> {
        if self.rules.as_ref().is_some_and(|rules| rules.room == 0) {
            self.go_on(reader, rest);
            return Err(Stop::Turn);
        }
        let slot = Slot { client: want.client, attempts: 1, delivered: now, timeout: want.timeout };
        let (mut delivered, mut count, mut len) = (0, 0, 0);
        loop {
            let has_room = want.messages > 0 && want.bytes > 0 && rest.next + count < rest.end;
            let next = rest.frames.get(len..).filter(|_| has_room);
            let next = next.and_then(|next| nsq::message_frames(next).next());
            // The next step sees to it.
            let is_overdue = next.is_some_and(|frame| self.is_overdue(rest.next + count, frame, tail));
            let next = next.filter(|_| !is_overdue);
            let fate = next.map(|frame| self.decide(rest.next + count, frame, want));
            if let (Some(frame), Some(Fate::Deliver)) = (next, fate) {
                count += 1;
                len += frame.len();
                want.messages -= 1;
                want.bytes = want.bytes.saturating_sub(frame.len());
                continue;
            }
            let size = next.map_or(0, <[u8]>::len);
            if count > 0 {
                let frames = rest.frames.split_to(len);
                self.deliver(rest.next, count, slot, &frames);
                out.push_back(frames);
                rest.next += count;
                delivered += count;
                (count, len) = (0, 0);
            }
            let Some(fate) = fate else {
                if has_room && !is_overdue {
                    // The frames are malformed, although the checksum matches. Skip them.
                    rest.next = rest.end;
                }
                break;
            };
            if fate == Fate::Stay {
                self.go_on(reader, rest);
                return if delivered > 0 { Ok(delivered) } else { Err(Stop::Empty) };
            }
            let frame = rest.frames.split_to(size);
            self.put_away(rest.next, &frame, fate);
            rest.next += 1;
            if !self.pass_in_look(size).unwrap_or_else(|| self.spend_turn(size)) {
                break;
            }
        }
        self.go_on(reader, rest);
        Ok(delivered)
    }

    fn decide(&mut self, sequence: u64, frame: &[u8], want: &mut Want<'_>) -> Fate {
        if want.sample.as_mut().is_some_and(|keep| !keep()) {
            return Fate::Finish;
        }
        self.apply_rules(sequence, frame, false)
    }

    fn apply_rules(&mut self, sequence: u64, frame: &[u8], has_passed: bool) -> Fate {
        let fate = self
            .rules
            .as_mut()
            .map_or(Fate::Deliver, |rules| rules.decide(sequence, frame, &self.keys, has_passed));
        if fate == Fate::Finish {
            self.note_filtered(sequence);
        }
        fate
    }

    fn note_filtered(&mut self, sequence: u64) {
        self.filtered_count += 1;
        self.note_dropped(DropPolicy::Only, sequence..sequence + 1);
    }

    /// Have a message that was never delivered meet its fate.
    fn put_away(&mut self, sequence: u64, frame: &Bytes, fate: Fate) {
        self.done_count += u64::from(fate == Fate::Finish);
        if fate == Fate::Wait {
            self.parked.insert(sequence, 0);
            self.keep_read_ahead(sequence);
            if let Some(kept) = &mut self.kept {
                kept.copy(Span { first: sequence, count: 1 }, frame);
            }
        } else if self.storage.journalled {
            self.pending.finish(sequence, 1);
        }
    }

    /// Count what was looked at, and return whether to go on.
    fn spend_turn(&mut self, looked_at: usize) -> bool {
        let Some(rules) = &mut self.rules else { return true };
        rules.room = rules.room.saturating_sub(looked_at);
        rules.room > 0
    }

    /// If the take looks ahead: count a message that it has passed, and return whether to go on. The look has a limit of its
    /// own, and leaves the turn for filling the batch.
    fn pass_in_look(&mut self, size: usize) -> Option<bool> {
        let look = &mut self.key_order_mut().filter(|keys| keys.look_ahead.is_looking())?.look_ahead;
        look.pass(size);
        Some(look.is_looking())
    }

    /// Deliver the oldest requeued message, unless it has to wait or the channel does not want it.
    pub(super) fn retry_wanted(
        &mut self,
        now: u64,
        tail: &Tail,
        want: &mut Want<'_>,
        out: &mut Output,
    ) -> Result<u64, Stop> {
        let Some((_, next)) = self.requeued.front() else { return Err(Stop::Empty) };
        let record = self.record_of(next.first, tail)?;
        if self.kept.is_none() {
            self.cache.set_bookmark(record.clone());
        }
        let frame = record.as_ref().and_then(|record| nsq::message_frames(&record.frames).next());
        if next.attempts > 0
            && let Some(key_order) = self.rules.as_mut().and_then(|rules| rules.key_order.as_mut())
            && let Some(frame) = frame.filter(|frame| MessageView::parse_frame(frame).is_some())
        {
            key_order.enter_given_back(next.first, self.keys.message(next.first, frame));
        }
        match frame.map(|frame| self.apply_rules(next.first, frame, true)) {
            Some(Fate::Finish) => self.forget_requeued(),
            Some(Fate::Wait) => {
                self.requeued.pass(1);
                self.parked.insert(next.first, next.attempts);
            }
            _ => return self.retry(now, tail, want, out, 1),
        }
        self.pass_in_look(frame.map_or(0, <[u8]>::len));
        Ok(0)
    }
}

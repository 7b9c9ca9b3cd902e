//! What one owner's link has brought: messages that wait for a consumer, and messages that consumers hold. Pure.

use std::{
    collections::{BTreeMap, VecDeque},
    sync::atomic::Ordering::Relaxed,
};

use bruit_delivery::{
    client::Client,
    queue::{Output, delivery::Want, flight::Flight, unanswered::Suspects},
    window::{NotYours, Slot},
};
use bruit_wire::{
    MessageId, NodeMs, nsq,
    relay::{Ask, FINISH_MAX, GiveBack, InvalidRelay},
};
use bytes::{Bytes, BytesMut};

use super::{grant::Grant, returned::Returned};

/// While more bytes than this wait to be sent, the owner is not told of TOUCH. Every other request is bounded by
/// the messages that the owner has sent.
const ASKS_MAX: usize = 256 * 1024;
/// The node with the consumer ends a delivery that takes too long. If it fails to, the owner does so this much
/// later, in ms.
pub(super) const GRACE: u32 = 2_000;

/// This node's side of a link to an owner.
#[derive(Debug)]
pub(super) struct Inbound {
    /// What the owner's message ids begin with.
    tag: u16,
    /// What they begin with for consumers here: the same, unless that is taken.
    alias: u16,
    pub(super) grant: Grant,
    /// Messages that wait at the owner for credit, as it last said.
    pub(super) waiting: u64,
    /// Whether consumers that come before those here also take these messages.
    pub(super) served: bool,
    /// The highest priority among them.
    pub(super) priority: i64,
    /// When messages last arrived, by the feed's count of deliveries.
    pub(super) turn: u64,
    /// Whether the last messages went back, or their credit, because no consumer had room for them any more.
    pub(super) came_too_late: bool,
    /// Only on links that keep the owner's order.
    pub(super) returned: Option<Returned>,
    arrived: VecDeque<Arrived>,
    arrived_count: u64,
    flight: Flight,
    /// The messages here whose last attempt was unanswered.
    pub(super) suspects: Suspects,
    /// Finished messages that are not in [`Self::asks`] yet.
    finishing: Option<(u64, u32)>,
    asks: Vec<u8>,
    /// Whether any of those is not a FIN.
    is_urgent: bool,
    /// Messages that consumers here have finished.
    pub(super) finished: u64,
}

/// Messages that have arrived, with consecutive ids.
#[derive(Debug)]
struct Arrived {
    first: u64,
    count: u64,
    frames: Bytes,
}

impl Inbound {
    pub(super) fn new(tag: u16, alias: u16) -> Self {
        Self {
            tag,
            alias,
            grant: Grant::default(),
            waiting: 0,
            served: false,
            priority: i64::MIN,
            turn: 0,
            came_too_late: false,
            returned: None,
            arrived: VecDeque::new(),
            arrived_count: 0,
            flight: Flight::default(),
            suspects: Suspects::default(),
            finishing: None,
            asks: Vec::new(),
            is_urgent: false,
            finished: 0,
        }
    }

    pub(super) const fn alias(&self) -> u16 {
        self.alias
    }

    /// Whether messages wait at the owner that no consumer takes there, and none of them is on its way.
    pub(super) const fn is_due(&self) -> bool {
        self.waiting > 0 && !self.served && self.grant.outstanding() == 0
    }

    /// Whether messages wait that could lose the race against those of quicker owners for ever.
    pub(super) const fn is_overtaken(&self) -> bool {
        self.came_too_late && self.waiting > 0 && !self.served
    }

    /// Messages that wait for a consumer.
    pub(super) const fn arrived(&self) -> u64 {
        self.arrived_count
    }

    /// Messages that consumers hold.
    pub(super) const fn in_flight(&self) -> u64 {
        self.flight.window.len()
    }

    /// When [`Self::expire`] has something to do.
    pub(super) fn next_deadline(&self) -> Option<NodeMs> {
        self.flight.next_deadline().map(NodeMs)
    }

    /// Take messages that arrived over the link.
    ///
    /// # Errors
    /// The messages are not as announced, or more than were allowed. The link is of no further use.
    pub(super) fn arrive(&mut self, mut frames: Bytes, count: u32) -> Result<(), InvalidRelay> {
        self.grant.receive(u64::from(count))?;
        self.waiting = self.waiting.saturating_sub(u64::from(count));
        self.arrived_count += u64::from(count);
        let mut left = u64::from(count);
        while !frames.is_empty() {
            let run = nsq::consecutive_messages(&frames).filter(|(first, ..)| first.node() == self.tag);
            let (first, count, len) = run.ok_or(InvalidRelay)?;
            left = left.checked_sub(count).ok_or(InvalidRelay)?;
            self.keep(first.sequence(), count, frames.split_to(len));
            if self
                .returned
                .as_mut()
                .is_some_and(|returned| returned.is_overtaken_by(first.sequence(), count))
            {
                self.give_back(count);
            }
        }
        if left == 0 { Ok(()) } else { Err(InvalidRelay) }
    }

    fn keep(&mut self, first: u64, count: u64, frames: Bytes) {
        let frames = if self.alias == self.tag { frames } else { self.renamed(first, &frames) };
        self.arrived.push_back(Arrived { first, count, frames });
    }

    /// Copy messages, with ids that no other link's messages have.
    fn renamed(&self, first: u64, frames: &[u8]) -> Bytes {
        let (mut copy, mut at) = (BytesMut::from(frames), 0);
        for (frame, sequence) in nsq::message_frames(frames).zip(first..) {
            nsq::set_id(&mut copy[at..], MessageId::new(self.alias, sequence));
            at += frame.len();
        }
        copy.freeze()
    }

    /// Give a consumer messages that have arrived, appended to `out`. Return how many, and how many each consumer
    /// lost because the owner sent them again.
    pub(super) fn hand_over(
        &mut self,
        now: NodeMs,
        want: &mut Want<'_>,
        out: &mut Output,
    ) -> (u64, BTreeMap<u64, u64>) {
        let (mut given, mut lost) = (0, BTreeMap::new());
        while want.messages > 0 && want.bytes > 0 {
            let Some(mut run) = self.arrived.pop_front() else { break };
            while run.count > 0 && want.messages > 0 && want.bytes > 0 {
                let (count, len) = match want.sample {
                    Some(_) => (1, nsq::message_frame_len(&run.frames).unwrap_or(0)),
                    None => want.fitting(run.count, &run.frames),
                };
                let frames = run.frames.split_to(len);
                let first = run.first;
                run.first += count;
                run.count -= count;
                self.arrived_count -= count;
                for (_, slot) in self.flight.window.extract(first, first + count, |_| true) {
                    *lost.entry(slot.client).or_default() += 1;
                }
                if want.sample.as_mut().is_some_and(|keep| !keep()) {
                    self.report_finished(first, 1);
                    continue;
                }
                let slot = Slot { client: want.client, attempts: 1, delivered: now.0, timeout: want.timeout };
                self.flight.deliver(first, count, slot);
                want.messages -= count;
                want.bytes = want.bytes.saturating_sub(len);
                out.push_back(frames);
                given += count;
            }
            if run.count > 0 {
                self.arrived.push_front(run);
            }
        }
        self.came_too_late &= given == 0;
        (given, lost)
    }

    /// Give up to `count` messages that wait for a consumer back to the owner, the latest first. Return how many
    /// were given back.
    pub(super) fn give_back(&mut self, count: u64) -> u64 {
        let mut left = count;
        self.returned.iter_mut().for_each(Returned::begin_turn);
        while left > 0 {
            let Some(mut run) = self.arrived.pop_back() else { break };
            let back = run.count.min(left);
            run.count -= back;
            left -= back;
            self.arrived_count -= back;
            for sequence in run.first + run.count..run.first + run.count + back {
                self.put(Ask::GiveBack { sequence, how: GiveBack::Unseen });
                self.returned.iter_mut().for_each(|returned| returned.add(sequence));
            }
            if run.count > 0 {
                run.frames.truncate(nsq::messages_len(&run.frames, run.count).unwrap_or(0));
                self.arrived.push_back(run);
            }
        }
        self.came_too_late |= left < count;
        count - left
    }

    /// Finish a consumer's messages, and return how many. `refused` gets those that it does not hold.
    pub(super) fn finish(
        &mut self,
        sequences: &[u64],
        client: u64,
        refused: impl FnMut(u64, NotYours),
    ) -> u64 {
        let before = self.finished;
        for range in self.flight.window.take_all(sequences, client, refused) {
            self.finished += range.end - range.start;
            self.report_finished(range.start, (range.end - range.start) as u32);
        }
        self.finished - before
    }

    /// Have the owner requeue a consumer's message.
    ///
    /// # Errors
    /// The consumer does not hold the message.
    pub(super) fn requeue(&mut self, sequence: u64, client: u64, delay: u64) -> Result<(), NotYours> {
        self.flight.window.take(sequence, client)?;
        self.put(Ask::Requeue { sequence, delay });
        Ok(())
    }

    /// Give a consumer's message back to the owner.
    ///
    /// # Errors
    /// The consumer does not hold the message.
    pub(super) fn return_held(&mut self, sequence: u64, client: u64, how: GiveBack) -> Result<(), NotYours> {
        self.flight.window.take(sequence, client)?;
        self.put(Ask::GiveBack { sequence, how });
        Ok(())
    }

    /// The delivery of a message, if the consumer holds it.
    pub(super) fn delivery(&mut self, sequence: u64, client: u64) -> Option<Slot> {
        self.flight.window.owned(sequence, client).ok().copied()
    }

    /// The consumer that holds a message.
    pub(super) fn holder(&self, sequence: u64) -> Option<u64> {
        self.flight.window.range(sequence, sequence.saturating_add(1)).next().map(|(_, slot)| slot.client)
    }

    /// Give a consumer more time for a message.
    ///
    /// # Errors
    /// The consumer does not hold the message.
    pub(super) fn touch(
        &mut self,
        now: NodeMs,
        sequence: u64,
        client: u64,
        timeout: u32,
        max: u32,
    ) -> Result<(), NotYours> {
        self.flight.touch(now.0, sequence, client, timeout, max)?;
        if self.asks.len() < ASKS_MAX {
            self.put(Ask::Touch { sequence, timeout });
        }
        Ok(())
    }

    /// Give timed-out messages back to the owner. Return how many each consumer lost.
    pub(super) fn expire(&mut self, now: NodeMs) -> BTreeMap<u64, u64> {
        let mut lost = BTreeMap::new();
        for (sequence, slot) in self.flight.expire(now.0) {
            *lost.entry(slot.client).or_default() += 1;
            self.put(Ask::GiveBack { sequence, how: GiveBack::TimedOut });
        }
        lost
    }

    /// Give the messages of a consumer that is gone back to the owner.
    pub(super) fn release(&mut self, client: u64) {
        for (sequence, _) in self.flight.window.extract(0, u64::MAX, |slot| slot.client == client) {
            self.put(Ask::GiveBack { sequence, how: GiveBack::Lost });
        }
    }

    /// Drop a consumer's deliveries without telling the owner.
    pub(super) fn forget(&mut self, client: u64) {
        self.flight.window.extract(0, u64::MAX, |slot| slot.client == client);
    }

    /// Have the owner keep the deliveries for which `wanted` holds without this link, and return them. `lasts` turns the ms
    /// that are left of one into those that the owner is to wait.
    pub(super) fn detach(
        &mut self,
        now: NodeMs,
        lasts: impl Fn(u32) -> u32,
        wanted: impl FnMut(&Slot) -> bool,
    ) -> Vec<(u64, Slot)> {
        let detached = self.flight.window.extract(0, u64::MAX, wanted);
        for (sequence, slot) in &detached {
            let left = lasts(u32::try_from(NodeMs(slot.deadline()).since(now)).unwrap_or(u32::MAX));
            self.put(Ask::Detach { sequence: *sequence, left });
        }
        detached
    }

    /// The same for all deliveries of a consumer that gives receipts. Return how many they are.
    pub(super) fn detach_from(&mut self, now: NodeMs, client: &Client) -> u64 {
        let most = client.detached_max.load(Relaxed);
        self.detach(now, |left| left.min(most), |slot| slot.client == client.id).len() as u64
    }

    /// The state of the next link, in which consumers still have these deliveries.
    pub(super) fn successor(&self, deliveries: &[(u64, Slot)]) -> Self {
        let mut next = Self::new(self.tag, self.alias);
        deliveries.iter().for_each(|(sequence, slot)| next.flight.deliver(*sequence, 1, *slot));
        next
    }

    /// Whether some consumer holds a message.
    pub(super) fn is_held(&mut self, sequence: u64) -> bool {
        // No client has the number 0.
        self.flight.window.owned(sequence, 0) == Err(NotYours::OtherClient)
    }

    /// How many messages of this link each consumer holds.
    pub(super) fn holders(&self) -> BTreeMap<u64, u64> {
        let mut held = BTreeMap::new();
        self.flight.window.iter().for_each(|(_, slot)| *held.entry(slot.client).or_default() += 1);
        held
    }

    /// Queue a request to the owner.
    pub(super) fn put(&mut self, ask: Ask) {
        if let Ask::Requeue { sequence, .. } | Ask::GiveBack { sequence, .. } | Ask::Detach { sequence, .. } =
            ask
        {
            self.suspects.remove(sequence, sequence + 1);
        }
        self.flush_finished();
        ask.put(&mut self.asks);
        self.is_urgent = true;
    }

    /// Whether there are requests to send.
    pub(super) const fn has_asks(&self) -> bool {
        self.finishing.is_some() || !self.asks.is_empty()
    }

    /// Whether there are some, and all of them are FINs.
    pub(super) const fn has_only_finishes(&self) -> bool {
        self.has_asks() && !self.is_urgent
    }

    /// Take the requests to send.
    pub(super) fn take_asks(&mut self) -> Vec<u8> {
        self.is_urgent = false;
        self.flush_finished();
        std::mem::take(&mut self.asks)
    }

    fn report_finished(&mut self, sequence: u64, more: u32) {
        self.suspects.remove(sequence, sequence + u64::from(more));
        match &mut self.finishing {
            Some((first, count)) if *first + u64::from(*count) == sequence && *count + more <= FINISH_MAX => {
                *count += more
            }
            _ => {
                self.flush_finished();
                self.finishing = Some((sequence, more));
            }
        }
    }

    fn flush_finished(&mut self) {
        if let Some((first, count)) = self.finishing.take() {
            Ask::Finish { first, count }.put(&mut self.asks);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use bruit_wire::nsq::MessageView;

    const TAG: u16 = 7;

    fn frames(sequences: &[u64]) -> Bytes {
        let mut bytes = BytesMut::new();
        for sequence in sequences {
            nsq::put_message(&mut bytes, 1, 1, MessageId::new(TAG, *sequence), b"body");
        }
        bytes.freeze()
    }

    fn inbound(alias: u16, sequences: &[u64]) -> Inbound {
        let mut inbound = Inbound::new(TAG, alias);
        inbound.grant.raise(100, 1_000);
        inbound.arrive(frames(sequences), sequences.len() as u32).unwrap();
        inbound
    }

    fn want(client: u64, messages: u64) -> Want<'static> {
        Want { client, messages, bytes: 10_000, timeout: 1_000, sample: None, whole_keys: false }
    }

    fn asks(inbound: &mut Inbound) -> Vec<Ask> {
        let bytes = inbound.take_asks();
        let (mut at, mut asks) = (0, Vec::new());
        while let Some((ask, len)) = Ask::decode(&bytes[at..]).unwrap() {
            at += len;
            asks.push(ask);
        }
        assert_eq!(at, bytes.len());
        asks
    }

    fn ids(out: &Output) -> Vec<MessageId> {
        let mut ids = Vec::new();
        for frames in out {
            let mut rest = &frames[..];
            while let Some(len) = nsq::message_frame_len(rest) {
                ids.push(MessageId::from_hex(MessageView::parse_frame(&rest[..len]).unwrap().id).unwrap());
                rest = &rest[len..];
            }
        }
        ids
    }

    fn finish(inbound: &mut Inbound, sequence: u64, client: u64) -> Result<(), NotYours> {
        let mut outcome = Ok(());
        inbound.finish(&[sequence], client, |_, why| outcome = Err(why));
        outcome
    }

    #[test]
    fn messages_go_to_who_wants_them_and_answers_to_the_owner() {
        let mut inbound = inbound(TAG, &[5, 6, 7, 9]);
        let mut out = Output::new();
        assert_eq!(inbound.hand_over(NodeMs::ZERO, &mut want(1, 2), &mut out), (2, BTreeMap::new()));
        assert_eq!(inbound.hand_over(NodeMs::ZERO, &mut want(2, 9), &mut out), (2, BTreeMap::new()));
        assert_eq!(ids(&out), [5, 6, 7, 9].map(|sequence| MessageId::new(TAG, sequence)));
        assert_eq!((inbound.arrived(), inbound.in_flight()), (0, 4));
        assert_eq!(finish(&mut inbound, 7, 1), Err(NotYours::OtherClient));
        finish(&mut inbound, 5, 1).unwrap();
        finish(&mut inbound, 6, 1).unwrap();
        assert_eq!(finish(&mut inbound, 6, 1), Err(NotYours::NotInFlight));
        inbound.requeue(7, 2, 30).unwrap();
        inbound.touch(NodeMs(10), 9, 2, 500, 800).unwrap();
        inbound.release(2);
        let lost = GiveBack::Lost;
        let expected = [
            Ask::Finish { first: 5, count: 2 },
            Ask::Requeue { sequence: 7, delay: 30 },
            Ask::Touch { sequence: 9, timeout: 500 },
            Ask::GiveBack { sequence: 9, how: lost },
        ];
        assert_eq!(asks(&mut inbound), expected);
        assert_eq!((inbound.in_flight(), inbound.finished), (0, 2));
    }

    #[test]
    fn ids_of_two_owners_with_one_tag_differ() {
        let mut inbound = inbound(8, &[1, 2]);
        let mut out = Output::new();
        inbound.hand_over(NodeMs::ZERO, &mut want(1, 9), &mut out);
        assert_eq!(ids(&out), [1, 2].map(|sequence| MessageId::new(8, sequence)));
        finish(&mut inbound, 2, 1).unwrap();
        assert_eq!(asks(&mut inbound), [Ask::Finish { first: 2, count: 1 }]);
    }

    #[test]
    fn what_nobody_can_take_goes_back_unseen_the_latest_first() {
        let mut inbound = inbound(TAG, &[1, 2, 3]);
        assert_eq!(inbound.give_back(2), 2);
        let unseen = |sequence| Ask::GiveBack { sequence, how: GiveBack::Unseen };
        assert_eq!(asks(&mut inbound), [unseen(2), unseen(3)]);
        let mut out = Output::new();
        assert_eq!(inbound.hand_over(NodeMs::ZERO, &mut want(1, 9), &mut out).0, 1);
        assert_eq!(ids(&out), [MessageId::new(TAG, 1)]);
        assert_eq!(inbound.give_back(2), 0);
    }

    #[test]
    fn what_overtakes_returned_messages_goes_back_once_and_only_where_order_is_kept() {
        // What arrives after 2 and 3 went back, and what a consumer then gets.
        for (keeps_order, batches, expected) in [
            (true, &[&[4, 5][..], &[2, 3], &[6], &[4, 5, 6], &[7]][..], &[1, 2, 3, 4, 5, 6, 7][..]),
            (true, &[&[4], &[4], &[5]], &[1, 4, 5]),
            (false, &[&[4], &[2, 3]], &[1, 4, 2, 3]),
        ] {
            let (mut inbound, mut out) = (inbound(TAG, &[1, 2, 3]), Output::new());
            inbound.returned = keeps_order.then(Returned::default);
            inbound.give_back(2);
            batches.iter().for_each(|batch| inbound.arrive(frames(batch), batch.len() as u32).unwrap());
            inbound.hand_over(NodeMs::ZERO, &mut want(1, 99), &mut out);
            assert_eq!(Vec::from_iter(ids(&out).iter().map(|id| id.sequence())), expected);
        }
    }

    #[test]
    fn a_delivery_times_out_and_a_touched_one_later() {
        let mut inbound = inbound(TAG, &[1, 2]);
        inbound.hand_over(NodeMs::ZERO, &mut want(1, 9), &mut Output::new());
        inbound.touch(NodeMs(900), 2, 1, 1_000, 5_000).unwrap();
        asks(&mut inbound);
        assert_eq!(inbound.expire(NodeMs(1_100)), BTreeMap::from([(1, 1)]));
        assert_eq!(asks(&mut inbound), [Ask::GiveBack { sequence: 1, how: GiveBack::TimedOut }]);
        assert_eq!(inbound.expire(NodeMs(2_000)), BTreeMap::from([(1, 1)]));
    }

    #[test]
    fn what_the_owner_sends_again_is_taken_from_whoever_had_it() {
        let mut inbound = inbound(TAG, &[1]);
        inbound.hand_over(NodeMs::ZERO, &mut want(1, 9), &mut Output::new());
        inbound.arrive(frames(&[1]), 1).unwrap();
        assert_eq!(
            inbound.hand_over(NodeMs::ZERO, &mut want(2, 9), &mut Output::new()),
            (1, BTreeMap::from([(1, 1)]))
        );
        assert_eq!(finish(&mut inbound, 1, 1), Err(NotYours::OtherClient));
    }

    #[test]
    fn a_sample_finishes_what_it_leaves_out() {
        let mut inbound = inbound(TAG, &[1, 2, 3]);
        let mut keep = [true, false, true].into_iter();
        let mut sample = || keep.next().unwrap();
        let mut want = Want { sample: Some(&mut sample), ..want(1, 9) };
        assert_eq!(inbound.hand_over(NodeMs::ZERO, &mut want, &mut Output::new()).0, 2);
        assert_eq!(asks(&mut inbound), [Ask::Finish { first: 2, count: 1 }]);
        assert_eq!(inbound.holders(), BTreeMap::from([(1, 2)]));
    }

    #[test]
    fn what_was_not_announced_or_allowed_is_refused() {
        let fresh = || {
            let mut inbound = Inbound::new(TAG, TAG);
            inbound.grant.raise(3, 1_000);
            inbound
        };
        assert_eq!(fresh().arrive(frames(&[1, 2]), 1), Err(InvalidRelay));
        assert_eq!(fresh().arrive(frames(&[1]), 2), Err(InvalidRelay));
        assert_eq!(fresh().arrive(frames(&[1, 2, 3, 4]), 4), Err(InvalidRelay));
        assert_eq!(fresh().arrive(Bytes::from_static(b"nonsense"), 1), Err(InvalidRelay));
        let mut other = BytesMut::new();
        nsq::put_message(&mut other, 1, 1, MessageId::new(9, 1), b"");
        assert_eq!(fresh().arrive(other.freeze(), 1), Err(InvalidRelay));
        assert_eq!(fresh().arrive(Bytes::new(), 0), Ok(()));
    }
}

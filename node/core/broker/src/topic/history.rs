//! Picks messages of a topic: to look at them, to have a channel skip them, or to have it deliver them again.

use std::{io, sync::Arc};

use bruit_delivery::{dead_letters::Cause, queued_at::QueuedAt};
use bruit_journal::{LEFT_OUT, ranges::RangeSet};
use bruit_policy::{Conditions, Keep, Only};
use bruit_wire::nsq::MessageView;
use bytes::Bytes;
use memchr::memmem::Finder;

use super::Topic;
use crate::{
    channel::{
        Channel,
        picked::Delays,
        unfinished::{MessageState, Whereabouts},
    },
    topic::parts::History,
    turns::Turns,
};

/// Bytes that one search looks through. The answer says where to go on.
const SEARCHED_MAX: usize = 64 << 20;
/// Bytes and messages to read at once while searching.
const STRETCH: (usize, usize) = (10_000, 1 << 20);

/// Which messages are meant. All that is set has to hold.
#[derive(Debug, Default, Clone)]
pub struct Selector {
    /// Published at this time or later, in milliseconds since 1970.
    pub from_ms: u64,
    /// Published before this time.
    pub to_ms: Option<u64>,
    /// With one of these numbers.
    pub numbers: Option<Vec<u64>>,
    /// With these bytes in the body.
    pub contains: Vec<u8>,
    /// With headers and a body that meet these conditions.
    pub only: Option<Arc<Conditions>>,
    /// That this filter of a channel lets through.
    pub filter: Option<Arc<Only>>,
}

/// How many messages were picked.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
pub struct Picked {
    /// Messages that were finished or redelivered, or would have been.
    pub messages: u64,
    /// How many of the finished ones were not due yet, or how many of the promoted ones were scheduled.
    pub deferred: u64,
    /// Where the search for a text goes on, if it has not come to the end: when the next message was published, in
    /// milliseconds since 1970.
    pub next_ms: Option<u64>,
    /// Scheduled messages that could not be cancelled, because no channel has received them yet.
    pub unreached: u64,
}

/// A message of a topic, and where it is in a channel.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Seen {
    /// Its number.
    pub sequence: u64,
    /// The frame that a consumer would get.
    pub frame: Bytes,
    /// Where it is in the channel; `None` if no channel was named.
    pub whereabouts: Option<Whereabouts>,
    /// How often the channel has delivered it.
    pub attempts: u16,
    /// Why it is a dead letter and since when, in milliseconds since 1970, if it is one.
    pub died: Option<(Cause, u64)>,
}

impl Selector {
    /// Whether the message has the time and content that are wanted.
    pub fn fits(&self, message: &MessageView<'_>) -> bool {
        self.matcher()(message)
    }

    /// [`Self::fits`] for many messages. Preparing the search for a text can take longer than searching a body.
    pub(super) fn matcher(&self) -> impl Fn(&MessageView<'_>) -> bool {
        let text = (!self.contains.is_empty()).then(|| Finder::new(&self.contains));
        move |message| {
            let at = published_ms(message);
            self.from_ms <= at
                && self.to_ms.is_none_or(|to| at < to)
                && text.as_ref().is_none_or(|text| text.find(message.body).is_some())
                && self.only.as_ref().is_none_or(|only| only.fit(message.content()))
                && self.filter.as_ref().is_none_or(|filter| filter.fits(message.content()))
        }
    }

    /// Whether messages have to be read to tell which are meant.
    const fn needs_content(&self) -> bool {
        !self.contains.is_empty() || self.only.is_some() || self.filter.is_some()
    }
}

fn published_ms(message: &MessageView<'_>) -> u64 {
    u64::try_from(message.timestamp / 1_000_000).unwrap_or(0)
}

impl History<'_> {
    /// Have a channel drop the selected messages, except those that a consumer has. With `dry`, only count them.
    ///
    /// # Errors
    /// The disk cannot be read.
    pub async fn skip(&self, channel: &Arc<Channel>, wanted: &Selector, dry: bool) -> io::Result<Picked> {
        let (ranges, next_ms) = self.select(wanted).await?;
        let deferred = channel.holding_within(&ranges).ranges(Some(MessageState::Deferred), u64::MAX).count();
        Ok(Picked { messages: channel.skip(ranges, dry), deferred, next_ms, ..Picked::default() })
    }

    /// Have all channels drop those of the selected messages that were published for a time which has not come yet. With `dry`,
    /// only count them. A message counts once, however many channels have it. Also return their numbers.
    ///
    /// # Errors
    /// The disk cannot be read.
    pub async fn cancel(&self, wanted: &Selector, dry: bool) -> io::Result<(Picked, RangeSet)> {
        let (ranges, next_ms) = self.select(wanted).await?;
        let (scheduled, unreached) = self.scheduled_among(&ranges);

        let mut cancelled = RangeSet::default();
        for channel in self.topic.channels().iter().filter(|channel| channel.follows()) {
            let held = channel.idle(&scheduled);
            cancelled.extend(held.iter());
            channel.skip(held, dry);
        }
        let waiting = self.topic.unclaimed().numbers().intersection(&scheduled);
        let waiting = RangeSet::from_iter(waiting.within(0, self.topic.messages().unseen_from()));
        if !dry {
            self.topic.unclaimed().stop_waiting(&mut self.topic.core.lock(), &waiting);
        }
        cancelled.extend(waiting.iter());
        Ok((Picked { messages: cancelled.count(), next_ms, unreached, ..Picked::default() }, cancelled))
    }

    /// Make those of the selected messages due now that wait for one of these `delays`: in one channel, or in all. With `dry`,
    /// only count them. A message counts once, however many channels have it.
    ///
    /// # Errors
    /// The disk cannot be read.
    pub async fn promote(
        &self,
        delays: Delays,
        channel: Option<&Arc<Channel>>,
        wanted: &Selector,
        dry: bool,
    ) -> io::Result<Picked> {
        // A search does not find the scheduled messages of a topic in memory: only its channels have them.
        let is_by_number = !wanted.needs_content() && wanted.from_ms == 0 && wanted.to_ms.is_none();
        let (ranges, next_ms) =
            if is_by_number { (self.between(wanted).await, None) } else { self.select(wanted).await? };
        let unreached = if delays == Delays::All { self.scheduled_among(&ranges).1 } else { 0 };

        let (mut all, mut scheduled) = (RangeSet::default(), RangeSet::default());
        for channel in channel.map_or_else(|| self.topic.channels(), |one| vec![Arc::clone(one)]) {
            let promoted = channel.promote(&ranges, delays, dry);
            all.extend(promoted.all.iter());
            scheduled.extend(promoted.scheduled.iter());
        }
        Ok(Picked { messages: all.count(), deferred: scheduled.count(), next_ms, unreached })
    }

    /// The messages in `ranges` that were published for a time to come, and how many of them no channel has received yet.
    fn scheduled_among(&self, ranges: &RangeSet) -> (RangeSet, u64) {
        let ahead = self.topic.shared().clock.wall() + 1;
        let scheduled: RangeSet = self
            .topic
            .with_tail(|tail| ranges.ranges().flat_map(|range| tail.due_from(ahead, range)).collect());
        let unreached = scheduled
            .within(self.topic.messages().unseen_from(), u64::MAX)
            .map(|(first, end)| end - first)
            .sum();
        (scheduled, unreached)
    }

    /// Have a channel deliver those of the selected messages again that it is done with: `rate` of them a second, or at
    /// once if that is 0. With `dry`, only count them. They are safe once everything so far is committed.
    ///
    /// # Errors
    /// The disk cannot be read.
    pub async fn replay(
        &self,
        channel: &Arc<Channel>,
        wanted: &Selector,
        rate: u64,
        dry: bool,
    ) -> io::Result<Picked> {
        let (ranges, next_ms) = self.select(wanted).await?;
        let ranges = ranges.difference(&self.cut_by_quota());
        let messages = channel.redeliver(&ranges, rate, dry);
        Ok(Picked { messages, next_ms, ..Picked::default() })
    }

    /// Count the selected messages that the topic still has: what a new channel would get from a replay.
    ///
    /// # Errors
    /// The disk cannot be read.
    pub async fn count(&self, wanted: &Selector) -> io::Result<Picked> {
        let (ranges, next_ms) = self.select(wanted).await?;
        let ranges = ranges.difference(&self.cut_by_quota());
        let messages = self.topic.with_tail(|tail| {
            let existing = ranges.ranges().flat_map(|range| tail.existing(range));
            existing.map(|range| range.end - range.start).sum()
        });
        Ok(Picked { messages, next_ms, ..Picked::default() })
    }

    /// The history that a quota has given up. It stays on disk until its segment goes, but a replay of it could be many times the quota.
    fn cut_by_quota(&self) -> RangeSet {
        match self.topic.shared().quotas.floor(self.topic.key()) {
            0 => RangeSet::default(),
            floor => self.topic.retention().backlog().missing(0, floor).collect(),
        }
    }

    /// The time before which a replay misses messages for that reason, in milliseconds since 1970.
    pub async fn cut_before_ms(&self) -> Option<u64> {
        let (_, next) = self.cut_by_quota().iter().last()?;
        Some(self.published_or_now_ms(next).await)
    }

    /// When a message was published, or the present time if that is not known.
    async fn published_or_now_ms(&self, sequence: u64) -> u64 {
        let published = self.topic.messages().published_ms(sequence).await;
        published.unwrap_or_else(|| self.topic.shared().clock.wall())
    }

    /// Look at the first `count` selected messages, or about `bytes` of them: those of the topic, or those that are in
    /// `state` in a channel. Without a state, these are all that the channel is not done with. If bytes or
    /// the length of the search have ended it, also return where to go on, as in [`Picked::next_ms`].
    ///
    /// # Errors
    /// The disk cannot be read.
    pub async fn look(
        &self,
        channel: Option<(&Channel, Option<MessageState>)>,
        wanted: &Selector,
        (count, bytes): (usize, usize),
    ) -> io::Result<(Vec<Seen>, Option<u64>)> {
        let mut selected = self.between(wanted).await;
        let at_once = if wanted.needs_content() { STRETCH.0 } else { count.clamp(1, STRETCH.0) };
        let (mut seen, mut room, mut left_out) = (Vec::new(), bytes, None);
        // A channel may hold millions, so only as many are copied as may be needed. A search by content may need all.
        let mut page = if wanted.needs_content() { usize::MAX } else { count.max(1) };
        while let Some(from) = selected.first() {
            let end = channel.and_then(|(channel, _)| channel.page_end(from, page)).unwrap_or(u64::MAX);
            let mut ranges = RangeSet::from_iter(selected.within(from, end));
            selected.remove(from, end);
            page = page.saturating_mul(4);

            let holding = channel.map(|(channel, state)| {
                let holding = channel.holding_within(&ranges);
                ranges = holding.ranges(state, self.topic.messages().end()).intersection(&ranges);
                holding
            });
            let search = self.search(&ranges, wanted, at_once, |sequence, frame| {
                if room == 0 {
                    left_out = MessageView::parse_frame(&frame).map(|message| published_ms(&message));
                    return false;
                }
                let (whereabouts, attempts) = holding.as_ref().map(|it| it.find(sequence)).unzip();
                let died = holding.as_ref().and_then(|it| QueuedAt::decode(it.since.at(sequence)?).death());
                room = room.saturating_sub(frame.len());
                seen.push(Seen {
                    sequence,
                    frame,
                    whereabouts,
                    attempts: attempts.unwrap_or_default(),
                    died,
                });
                seen.len() < count
            });
            let next_ms = search.await?.or(left_out);
            if next_ms.is_some() || seen.len() >= count {
                return Ok((seen, next_ms));
            }
        }
        Ok((seen, None))
    }

    /// [Look](Self::look) at the first messages that wait in a channel, for a reader that finishes them without a delivery.
    /// Damaged ones among them cease to wait, and are quarantined if they may come back.
    ///
    /// # Errors
    /// The disk cannot be read.
    #[bruit_env::compiled_once]
    pub async fn read_waiting(&self, channel: &Channel, most: (usize, usize)) -> io::Result<Vec<Seen>> {
        let (waiting, all) = (Some(MessageState::Waiting), Selector::default());
        let mut missed = channel.holding().ranges(waiting, self.topic.messages().end());
        let (seen, _) = self.look(Some((channel, waiting)), &all, most).await?;
        if let Some(last) = seen.last() {
            missed.remove(last.sequence, u64::MAX);
            missed = missed.difference(&seen.iter().map(|it| (it.sequence, it.sequence + 1)).collect());
        }
        channel.pass_damaged(&missed).await?;
        if missed.is_empty() {
            return Ok(seen);
        }
        // Those that could be read after all must not be overtaken.
        Ok(self.look(Some((channel, waiting)), &all, most).await?.0)
    }

    /// The time before which the topic may no longer have all that was published, in milliseconds since 1970. `None` if it has
    /// everything. When the missing messages were published is not known, only that they came before the next one that is there.
    pub async fn gone_before_ms(&self) -> Option<u64> {
        // A replica has not counted what was finished before it began.
        let published = self.topic.with_tail(|tail| tail.message_count);
        self.gone_before_ms_of((!self.topic.key().is_replica()).then_some(published)).await
    }

    /// The same for a topic that has had so many `published` messages. Without their number, any gap may have had some.
    pub async fn gone_before_ms_of(&self, published: Option<u64>) -> Option<u64> {
        let keep = self.topic.shared().policies().history(self.topic.name().as_str());
        let kept_from = match keep {
            Some(keep) => self.history_from(keep).await,
            None => u64::MAX,
        };
        let (gaps, end) = self.topic.with_tail(|tail| (tail.gaps(0..tail.end()), tail.end()));
        let is_whole = published.is_some_and(|published| end - gaps.count() >= published);
        if !self.topic.is_journalled() || is_whole {
            return None;
        }
        // No message has the number 0. Each start leaves a wide gap too, but among retained messages that is all it can be.
        let had_messages =
            |&(first, end): &(u64, u64)| end > 1 && (end - first < LEFT_OUT || first <= kept_from);
        let (_, next) = gaps.iter().filter(had_messages).last()?;
        Some(self.published_or_now_ms(next).await)
    }

    /// The lowest number that is kept although everybody is done with it.
    #[bruit_env::compiled_once]
    pub(crate) async fn kept_from(&self, keep: Keep) -> u64 {
        let young = match keep.age {
            Some(age) => {
                self.topic
                    .positions()
                    .sequence_at(self.topic.shared().stamp_before(self.topic.key(), age))
                    .await
            }
            None => 0,
        };
        let is_replica = self.topic.key().is_replica();
        young.max(
            keep.bytes.map_or(0, |bytes| self.topic.with_tail(|tail| tail.last_bytes(bytes, is_replica))),
        )
    }

    /// The same for history, which covers the window of `dedupe` unless a quota has cut it.
    pub(crate) async fn history_from(&self, keep: Keep) -> u64 {
        let window = self.topic.shared().policies().kept_for_dedupe(self.topic.name().as_str());
        self.kept_with(keep, window).await.max(self.topic.shared().quotas.floor(self.topic.key()))
    }

    /// The lowest number that is kept for `keep`, or for the `window` of `dedupe`.
    pub(crate) async fn kept_with(&self, keep: Keep, window: Option<Keep>) -> u64 {
        let from = self.kept_from(keep).await;
        match window.filter(|window| *window != keep && from > 0) {
            Some(window) => from.min(self.kept_from(window).await),
            None => from,
        }
    }

    /// The messages on disk that the policy `keep` retains, finished or not.
    #[bruit_env::compiled_once]
    pub async fn retained(&self) -> RangeSet {
        let Some(keep) = self.topic.shared().policies().history(self.topic.name().as_str()) else {
            return RangeSet::default();
        };
        let from = self.history_from(keep).await;
        self.topic.with_tail(|tail| tail.existing(from..u64::MAX)).into_iter().collect()
    }

    /// The retained messages that every channel has finished.
    #[bruit_env::compiled_once]
    pub async fn finished(&self) -> RangeSet {
        let retained = self.retained().await;
        if retained.is_empty() { retained } else { retained.difference(&self.topic.retention().backlog()) }
    }

    /// The numbers that are selected, and where to go on if there may be more.
    pub(crate) async fn select(&self, wanted: &Selector) -> io::Result<(RangeSet, Option<u64>)> {
        let ranges = self.between(wanted).await;
        // A topic in memory has no index of times.
        if !wanted.needs_content() && self.topic.is_journalled() {
            return Ok((ranges, None));
        }
        let mut found = RangeSet::default();
        let next = self.search(&ranges, wanted, STRETCH.0, |sequence, _| {
            found.insert(sequence, sequence + 1);
            true
        });
        let next = next.await?;
        Ok((found, next))
    }

    /// Those of the messages in `ranges` that pass a test, however long it takes to read them.
    pub(crate) async fn sieve(
        &self,
        mut ranges: RangeSet,
        passes: impl Fn(&MessageView<'_>) -> bool,
    ) -> io::Result<RangeSet> {
        let all = Selector::default();
        let mut found = RangeSet::default();
        loop {
            let mut next = 0;
            let search = self.search(&ranges, &all, STRETCH.0, |sequence, frame| {
                next = sequence + 1;
                if MessageView::parse_frame(&frame).is_some_and(|message| passes(&message)) {
                    found.insert(sequence, next);
                }
                true
            });
            if search.await?.is_none() {
                return Ok(found);
            }
            ranges.remove(0, next);
        }
    }

    /// The numbers that are selected by time and number.
    pub(super) async fn between(&self, wanted: &Selector) -> RangeSet {
        let mut ranges = RangeSet::from_iter([(0, self.topic.messages().end())]);
        if self.topic.is_journalled() {
            if let Some(to_ms) = wanted.to_ms {
                ranges = self.topic.positions().stamped_before(to_ms).await;
            }
            if wanted.from_ms > 0 {
                let earlier = self.topic.positions().stamped_before(wanted.from_ms).await;
                earlier.iter().for_each(|(first, end)| ranges.remove(first, end));
            }
        }
        match &wanted.numbers {
            None => ranges,
            Some(numbers) => {
                let among = numbers.iter().filter(|number| ranges.contains(**number));
                among.map(|&number| (number, number + 1)).collect()
            }
        }
    }

    /// Call `take` with the wanted messages in `ranges`, until it returns false. Read `at_once` of them at a time. Return when
    /// the message was published at which a search that takes too long has stopped.
    pub(crate) async fn search(
        &self,
        ranges: &RangeSet,
        wanted: &Selector,
        at_once: usize,
        mut take: impl FnMut(u64, Bytes) -> bool,
    ) -> io::Result<Option<u64>> {
        let mut searched = 0;
        let mut next = 0;
        let fits = wanted.matcher();
        let mut turns = Turns::new(wanted.only.as_deref());
        let first_from = |from| ranges.overlapping(from, u64::MAX).next().map(|(first, ..)| first);
        while let Some(at) = first_from(next) {
            // Retries and dead letters are a range each, and thousands of them lie in one run.
            let near = ranges.overlapping(at, at.saturating_add(at_once as u64)).last();
            let count = near.map_or(1, |(_, end, ())| (end - at) as usize);
            let browsed = self.topic.messages().browse(at, count, STRETCH.1).await?;
            for (sequence, frame) in
                browsed.messages.iter().filter(|(sequence, _)| ranges.contains(*sequence))
            {
                let Some(message) = MessageView::parse_frame(frame) else { continue };
                // A topic in memory is searched from its beginning each time, and has to get further.
                if published_ms(&message) < wanted.from_ms {
                    continue;
                }
                if searched >= SEARCHED_MAX {
                    return Ok(Some(published_ms(&message)));
                }
                searched += frame.len();
                turns.count(frame.len()).await;
                if fits(&message) && !take(*sequence, frame.clone()) {
                    return Ok(None);
                }
            }
            if browsed.next <= at {
                break;
            }
            next = browsed.next;
        }
        Ok(None)
    }
}

impl Topic {
    /// Give a new channel the history with which its policy has it begin: what was published before number `end`. A crash at
    /// this moment may lose that.
    pub(crate) fn begin_in_the_past(self: &Arc<Self>, channel: &Arc<Channel>, end: u64) {
        let shared = self.shared();
        let start = shared.policies().start(self.name().as_str(), channel.name().as_str());
        let Some(ago) = start.filter(|_| channel.follows() && self.is_journalled()) else { return };
        self.give_past_except(channel, shared.clock.wall().saturating_sub(ago), end, |topic| {
            topic.history().cut_by_quota()
        });
    }

    /// Have a new channel deliver what was published from `from_ms` on and before number `end`.
    pub(crate) fn give_past(self: &Arc<Self>, channel: &Arc<Channel>, from_ms: u64, end: u64) {
        self.give_past_except(channel, from_ms, end, |_| RangeSet::default());
    }

    fn give_past_except(
        self: &Arc<Self>,
        channel: &Arc<Channel>,
        from_ms: u64,
        end: u64,
        left_out: fn(&Self) -> RangeSet,
    ) {
        let wanted = Selector { from_ms, ..Selector::default() };
        let (topic, channel) = (Arc::clone(self), Arc::clone(channel));
        self.shared().env.background.spawn(Box::pin(async move {
            let mut past =
                topic.history().between(&wanted).await.difference(&left_out(&topic).union(topic.cancelled()));
            past.remove(end, u64::MAX);
            channel.redeliver(&past, 0, false);
        }));
    }
}

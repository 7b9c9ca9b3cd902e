//! Begins and ends channels at positions in the topic's log. The cluster decides which.

use std::{
    collections::BTreeMap,
    sync::{Arc, atomic::Ordering},
};

use bruit_delivery::{dead_letters::dead_letter_channel, queue::Queue};
use bruit_journal::{LEFT_OUT, Op, Run, Span, admission::Refused, checkpoint::TopicState, ranges::RangeSet};
use bruit_wire::ChannelName;

use super::{Topic, waiting::HOLDER};
use crate::{
    channel::{Channel, boundaries::Reentries},
    topic::parts::{Boundaries, Positions},
};

/// How far one owner's log of a topic had got at some moment. The default has seen nothing.
#[derive(Debug, Default, Clone)]
pub struct Position {
    /// Channels saw the messages below this number.
    pub mark: u64,
    /// The number behind the last message.
    pub end: u64,
    /// The numbers that stood for messages. The gaps that starts leave are not among them: a node that is restored from a
    /// backup may yet use those.
    pub used: RangeSet,
    /// From the first to behind the last dead letter of the channel in question.
    pub dead_letters: (u64, u64),
    /// See [`Unclaimed::numbers`](crate::Unclaimed::numbers).
    pub waiting: RangeSet,
    pub(crate) reentries: BTreeMap<ChannelName, Reentries>,
}

impl Position {
    /// Whether any channel had redriven, replayed or dead messages.
    pub fn has_reentries(&self) -> bool {
        self.reentries.values().any(|reentries| !reentries.is_empty())
    }
}

/// The numbers of `stored` messages, and of those between them that are gone.
pub(crate) fn used_numbers(stored: &RangeSet) -> RangeSet {
    let (first, end) = hull(stored.iter());
    stored
        .iter()
        .chain(stored.missing(first, end).filter(|(first, end)| end - first < LEFT_OUT / 2))
        .collect()
}

/// The number below which the channels of a recovered topic saw its messages. That is journalled only when it stops moving.
pub(crate) fn mark_of(state: &TopicState) -> u64 {
    let flows = !state.paused && state.channels.iter().any(|channel| channel.next < u64::MAX);
    if flows { state.next } else { state.mark }
}

/// The smallest range that contains all these.
pub(crate) fn hull(ranges: impl Iterator<Item = (u64, u64)>) -> (u64, u64) {
    ranges.reduce(|all, one| (all.0.min(one.0), all.1.max(one.1))).unwrap_or_default()
}

impl Topic {
    /// The channel of this name, or with `None` all of them.
    pub fn channels_named(&self, name: Option<&ChannelName>) -> Vec<Arc<Channel>> {
        name.map_or_else(|| self.channels(), |name| self.channel(name.as_str()).into_iter().collect())
    }

    fn position_at(
        &self,
        mark: u64,
        end: u64,
        channel: Option<&ChannelName>,
        read: fn(&Channel) -> Reentries,
    ) -> Position {
        let reentries = self.channels_named(channel).iter().map(|it| (it.name().clone(), read(it))).collect();
        Position {
            mark,
            end,
            used: used_numbers(&self.positions().stored(end)),
            reentries,
            ..Position::default()
        }
    }

    /// Give a channel messages from before its beginning, except those that were `removed` or cancelled.
    pub fn extend_channel(&self, channel: &Arc<Channel>, numbers: std::ops::Range<u64>, removed: &RangeSet) {
        if numbers.is_empty() || !channel.follows() {
            return;
        }
        channel.reopen_damaged(&RangeSet::from_iter([numbers.clone()]).difference(removed));
        let stored = RangeSet::from_iter(self.with_tail(|tail| tail.existing(numbers.clone())));
        let mut missed = stored.difference(removed).difference(&self.cancelled());
        if missed.is_empty() {
            return;
        }

        // Reclaim asks the channels what they need, and must not act on an answer from before this.
        let _core = self.core.lock();
        tracing::debug!("channel {} of {} is extended by {missed:?}", channel.name(), self.key);
        channel.begin_at(numbers.start.max(1));
        let runs: Vec<Run> = self.with_tail(|tail| {
            tail.redeliveries += 1;
            tail.runs()
                .filter(|run| numbers.start < run.span.end() && run.span.first < numbers.end)
                .copied()
                .collect()
        });

        // Messages that were fetched from a replica meanwhile have reached the channel already.
        let (cursor, held) = channel.cursor_and_held();
        held.iter().for_each(|(first, end)| missed.remove(first, end));
        for run in runs {
            // A cursor passes over deferred messages.
            let end = if run.due > 0 { run.span.end() } else { cursor.clamp(run.span.first, run.span.end()) };
            let parts = missed.within(run.span.first, end);
            for span in parts.flat_map(|(first, end)| Span::over(first, end)) {
                channel.restore(&Run { span, ..run }, Some(&RangeSet::default()), false);
            }
        }
        // A replica that knows only where the channel began would call these messages finished.
        channel.note_earlier_messages(&RangeSet::from_iter([numbers]));
        self.shared.has_backdated.store(true, Ordering::Relaxed);
    }

    /// Find a channel, or create it with the messages from `first` on that were not `removed`. An ephemeral one leaves those
    /// before `since` [waiting](super::waiting), and the first lasting one gets them.
    pub(super) fn channel_or_create_at(
        self: &Arc<Self>,
        name: &ChannelName,
        first: u64,
        removed: &RangeSet,
        since: u64,
    ) -> Result<Arc<Channel>, Refused> {
        let mut core = self.core.lock();
        if let Some(channel) = core.channels.get(name) {
            return Ok(Arc::clone(channel));
        }
        if core.deleted {
            return Err(Refused::Exiting);
        }
        if core.channels.len() >= self.shared.limits.max_channels {
            return Err(Refused::TooMany("channels"));
        }

        if name.as_str() == HOLDER {
            return Err(Refused::Failed("this channel name is reserved: choose another".into()));
        }

        if name.is_ephemeral() {
            self.unclaimed().keep_from_listener(&mut core, since);
        }
        let is_lasting = self.storage(name).follows && !name.is_ephemeral();
        let waiting = core.waiting.first().filter(|_| is_lasting && !core.has_lasting_channel());
        let own_start = first.max(1).min(self.messages().unseen_from());
        let (start, queue) = self.queue_from(name, waiting.map_or(first, |it| it.min(first)));
        tracing::debug!("channel {name} of {} begins at {start}", self.key);
        let channel = self.make_channel(name.clone(), queue);
        let earlier: RangeSet = self.with_tail(|tail| tail.damaged.within(0, start).collect());
        channel.note_damaged(&earlier, &earlier);
        core.channels.insert(name.clone(), Arc::clone(&channel));
        channel.follow_policies(&self.shared.policies());
        self.change(&mut core, Some(name), Op::ChannelCreated { first: start, follows: channel.follows() });
        self.advance(&core);

        // No consumer finds the channel before the lock is released.
        channel.finish_ranges(removed);
        if waiting.is_some() {
            // What lies between was published for listeners.
            channel.finish_ranges(&core.waiting.numbers.missing(start.min(own_start), own_start).collect());
            self.unclaimed().note_taken(&mut core, &channel);
        }
        if let Some(finished) = core.finished_elsewhere.remove(name) {
            channel.finish_ranges(&finished);
        } else if (self.key.is_replica() || waiting.is_some()) && channel.follows() {
            // An owner that begins the channel at the same message then believes what is finished here.
            let end = self.tail.lock().end();
            channel.note_backlog(end);
        }
        if waiting.is_some() {
            // It may yet turn out to be owed some of those.
            channel.begin_behind(own_start);
        }
        channel.start();
        drop(core);

        self.note_change(name);
        // An ephemeral channel that resumes has had its history.
        if !(name.is_ephemeral() && removed.contains(0)) {
            self.begin_in_the_past(&channel, if waiting.is_some() { own_start } else { start });
        }
        Ok(channel)
    }

    /// A new channel's queue, and its first number: `first`, but none that channels do not see yet.
    fn queue_from(&self, name: &ChannelName, first: u64) -> (u64, Queue) {
        let storage = self.storage(name);
        let mut tail = self.tail.lock();
        let first =
            if self.key.is_replica() || name.is_ephemeral() { first } else { tail.first_obtainable(first) };
        // No message has the number 0, which stands for a beginning that is not known.
        let first = first.max(1);
        if first >= tail.mark() || !storage.follows || !(storage.journalled || name.is_ephemeral()) {
            return (tail.mark(), Queue::new(&tail, storage));
        }

        // Reclaim and the replicas may take these messages for finished.
        tail.redeliveries += 1;
        self.shared.has_backdated.fetch_or(storage.journalled, Ordering::Relaxed);
        let clock = &self.shared.clock;
        let monotonic = |due| (due > clock.wall()).then(|| clock.monotonic(due));
        (first, Queue::beginning_at(first, &tail, storage, monotonic))
    }
}

impl Positions<'_> {
    /// The position now, for one channel or for all.
    pub(crate) fn position(&self, channel: Option<&ChannelName>) -> Position {
        let (mark, end) = self.topic.with_tail(|tail| (tail.mark(), tail.end()));
        let dead_channel = channel
            .and_then(|name| self.topic.channel(dead_letter_channel(self.topic.name(), name)?.as_str()));
        let dead = dead_channel.map(|channel| channel.cursor_and_held().1).unwrap_or_default();
        let dead_letters = hull(dead.iter());
        let waiting = self.topic.unclaimed().numbers();
        Position { dead_letters, waiting, ..self.topic.position_at(mark, end, channel, Channel::reentries) }
    }

    /// The position at which the node's previous process left the topic.
    pub fn position_at_start(&self, channel: Option<&ChannelName>) -> Position {
        let hidden = self.topic.core.lock().hidden_at_start.clone();
        self.topic.position_at(hidden.start, hidden.end, channel, Channel::recovered_reentries)
    }

    /// Whether it has no message on disk, finished or not.
    pub fn is_bare(&self) -> bool {
        self.topic.with_tail(|tail| tail.run_from(0).is_none())
    }

    /// The messages on disk with numbers below `end`, finished or not.
    pub fn stored(&self, end: u64) -> RangeSet {
        self.topic.with_tail(|tail| tail.existing(0..end)).into_iter().collect()
    }

    /// The messages that a channel has yet to finish, or that none sees yet. Unlike the [backlog](crate::Replicated::backlog), this leaves out
    /// scheduled messages that were finished ahead of a channel's cursor.
    pub fn wanted(&self) -> RangeSet {
        let mut wanted = RangeSet::from_iter([(self.topic.messages().unseen_from(), u64::MAX)])
            .union(self.topic.unclaimed().numbers());
        for channel in self.topic.channels() {
            wanted.extend(channel.holding().ranges(None, u64::MAX).iter());
        }
        wanted.intersection(&self.stored(u64::MAX))
    }

    /// Where the messages begin that may have come after a replica had seen the log up to `end`. That is earlier if this node
    /// was restored from a backup, and has numbered its messages below those of the life that it lost.
    pub fn first_after(&self, end: u64) -> u64 {
        let core = self.topic.core.lock();
        let is_set_back = end > self.topic.tail.lock().end() || !core.reissued.is_empty();
        if is_set_back && !self.topic.key.is_replica() { end.min(core.first) } else { end }
    }

    /// Where the messages of the last `age_ms` begin. Only for the node's own topics, which its own clock has stamped.
    pub async fn first_within(&self, age_ms: u64) -> u64 {
        self.first_since(self.topic.shared.clock.stamp_before(age_ms)).await
    }

    /// Note how far a served copy reaches now.
    pub fn note_end(&self) {
        self.topic.with_tail(|tail| tail.progress.note(tail.end(), self.topic.shared.clock.now()));
    }

    /// How far it is known to have reached `age_ms` ago. That needs no timestamps, which another node's clock has made.
    pub fn noted_end(&self, age_ms: u64) -> Option<u64> {
        self.topic.with_tail(|tail| tail.progress.end_before(age_ms, self.topic.shared.clock.now()))
    }

    /// Where the messages begin that were stamped `time_ms` or later.
    pub async fn first_since(&self, time_ms: u64) -> u64 {
        self.came_before(0, time_ms).await
    }
}

impl Boundaries<'_> {
    /// Drop these `numbers` from a channel, and return how many messages that were. Redriven, replayed and dead messages
    /// go only if they were there at the position that was `seen`. So doing it again takes nothing more.
    pub fn cut_channel(&self, channel: &Arc<Channel>, numbers: &RangeSet, seen: &Position) -> u64 {
        let mut core = self.topic.core.lock();
        let (count, below) =
            channel.cut(numbers, seen.reentries.get(channel.name()).unwrap_or(&Reentries::default()));
        let end = below.min(self.topic.tail.lock().mark());
        if end >= channel.began() {
            channel.begin_at(0);
        }
        // Unlike FINs, this record is synced, and speaks for the numbers that only a replica has.
        if end > 0 || (count > 0 && !self.topic.key.is_replica()) {
            self.topic.change(&mut core, Some(channel.name()), Op::ChannelEmptied { end });
        }
        count
    }

    /// Drop the oldest messages that no channel sees yet, as far as they are among `numbers`. Return how many that were.
    pub fn cut_hidden(&self, numbers: &RangeSet) -> u64 {
        let waiting = self.topic.unclaimed().stop_waiting(&mut self.topic.core.lock(), numbers);
        let mark = self.topic.messages().unseen_from();
        let mut later = self.topic.positions().stored(u64::MAX).difference(numbers).within(mark, u64::MAX);
        let limit = later.next().map_or(u64::MAX, |(first, _)| first);
        let Some((_, end)) = numbers.within(mark, limit.min(self.topic.messages().end())).last() else {
            return waiting;
        };

        let count = match self.topic.is_journalled() {
            true => {
                self.topic.positions().stored(end).within(mark, end).map(|(first, end)| end - first).sum()
            }
            false => self.topic.stats().depth,
        };
        self.topic.empty_below(if self.topic.is_journalled() { end } else { u64::MAX });
        waiting + count
    }

    /// Remove those of `numbers` from the history that every channel has finished. No publish repeats any of them from now on.
    pub fn cut_history(&self, numbers: &RangeSet) {
        self.topic.with_dedupe(|dedupe| dedupe.forget(numbers));

        let retention = self.topic.retention();
        let gone = self
            .topic
            .positions()
            .stored(retention.mark)
            .intersection(numbers)
            .difference(&self.topic.positions().wanted());
        let mut core = self.topic.core.lock();
        for (from, to) in gone.iter() {
            let mut tail = self.topic.tail.lock();
            if tail.redeliveries != retention.redeliveries {
                // A replay has just made some of them unfinished.
                return;
            }
            tail.forget_finished(from..to);
            drop(tail);
            self.topic.change(&mut core, None, Op::TopicEmptied { from, to });
        }
    }

    /// Have a channel begin with the message `first`, and leave out those that were `removed` since. A channel that exists gets
    /// what lies before its beginning so far.
    ///
    /// # Errors
    /// The topic is being deleted, or has reached its limit of channels.
    pub fn begin_channel(
        &self,
        name: &ChannelName,
        first: u64,
        removed: &RangeSet,
    ) -> Result<Arc<Channel>, Refused> {
        let is_new = self.topic.channel(name.as_str()).is_none();
        let unwanted = self.topic.cancelled().union(removed.clone());
        let channel = self.topic.channel_or_create_at(name, first, &unwanted, u64::MAX)?;
        if is_new
            && !self.topic.key.is_replica()
            && self.topic.with_tail(|tail| tail.run_from(first).is_some())
        {
            // A replica may have these messages, and begin the same channel behind them. It would call them finished.
            let end = self.topic.stage.lock().next();
            channel.note_backlog(end);
        }
        self.topic.extend_channel(&channel, first..channel.began(), removed);
        channel.note_beginning();
        Ok(channel)
    }

    /// Go on as a new topic with the messages that have outlived a deletion, and with the `lasting` channels.
    pub fn outlive_deletion(&self, lasting: &[ChannelName]) {
        self.renew(0, lasting);
        let mut stage = self.topic.stage.lock();
        stage.dedupe = None;
        self.topic.follow_dedupe(&mut stage, &self.topic.shared.policies());
    }

    /// Drop the messages below `end` and all channels but the `lasting` ones, as if the topic had been deleted there.
    pub(crate) fn renew(&self, end: u64, lasting: &[ChannelName]) {
        self.topic.empty_below(end);
        for channel in self.topic.channels() {
            self.topic.empty_channel_below(&channel, end);
        }
        let unfinished = self.topic.retention().lowest();

        let stays = |name: &ChannelName| {
            lasting
                .iter()
                .any(|one| one == name || dead_letter_channel(self.topic.name(), one).as_ref() == Some(name))
        };
        let mut core = self.topic.core.lock();
        let (staying, going): (_, BTreeMap<_, _>) =
            std::mem::take(&mut core.channels).into_iter().partition(|(name, _)| stays(name));
        core.channels = staying;
        going.values().for_each(|channel| channel.delete());

        // As in any topic without channels, what is left waits for the first one.
        if !core.channels.values().any(|channel| channel.follows()) {
            self.topic.tail.lock().rewind(unfinished.max(end));
        }
        let mark = self.topic.tail.lock().mark();
        for name in going.keys() {
            self.topic.change(&mut core, Some(name), Op::ChannelDeleted { mark });
        }
        core.restored.clear();
        core.renewals += 1;
        if !self.topic.key.is_replica() {
            self.topic.shared.changes.note(self.topic.name(), None);
        }
    }

    /// How often the topic has outlived a deletion. Each time, it is a new instance for the mesh.
    pub fn renewals(&self) -> u64 {
        self.topic.core.lock().renewals
    }
}

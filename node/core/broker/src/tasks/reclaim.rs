//! Frees disk space, and keeps backlogs quick to read.
//!
//! Each pass takes a [`census`] of what the logs [need](needs), and then does what it can of these:
//!
//! | | when | so that |
//! |---|---|---|
//! | drop a segment | nobody needs it | |
//! | regroup a segment's backlogs | they are scattered, and have rested a while or [readers ask](crate::regrouping) | each is read once |
//! | clean a segment | most of it is dead, or when space is short, [any fair part](choice) | it can be dropped |
//! | [evict](eviction) spare history | cleaning will not make enough room | publishes go on |
//!
//! Regrouping and cleaning are the same work of the [`cleaner`]. While a pass gets anywhere, the next follows at once.

mod census;
mod choice;
mod cleaner;
mod eviction;
mod needs;

use std::{
    collections::VecDeque,
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use bruit_env::exit::Exiting;
use bruit_journal::Op;
use bruit_policy::Keep;
use tokio::time::Instant;

pub(super) use self::choice::level;
#[cfg(test)]
pub(crate) use self::needs::retention_of;
use self::{
    census::Census,
    choice::{Segment, Space},
    cleaner::{Selection, clean, window},
    eviction::{Whose, evict},
};
use crate::{
    log::{commits::Change, rest},
    parts::LateNews,
    registry::Broker,
};

/// Pause between two passes, and while publishes are refused. Each checkpoint and each request of a reader ends it too.
const INTERVAL: Duration = Duration::from_secs(5);
const FULL_INTERVAL: Duration = Duration::from_secs(1);
/// A backlog that nobody reads is regrouped this long after its segment has ended. Consumers may only be a moment behind.
const COLD_AFTER: Duration = Duration::from_secs(10);
/// Segments for which there is to be room, beside what has to stay free, before topics keep anything.
const ROOM: u64 = 4;

/// What passes remember.
#[derive(Default)]
struct Reclaimer {
    /// When segments were first seen to be written, as far as that is recent. Those below `cold_below` had ended before.
    begun: VecDeque<(Instant, u64)>,
    cold_below: u64,
    /// Segments up to this one are cleaned even for a small gain. Later ones may be the cleaner's own work, whose padding and
    /// indexes it would chase for ever. So this moves only with the space and the needed bytes that are noted beside it.
    horizon: u64,
    horizon_at: (Space, u64),
    /// After a census that found nothing to do, the timer starts none until then, unless space gets short.
    rests_until: Option<Instant>,
}

/// The disk at the beginning of a pass.
struct Survey {
    census: Census,
    segments: Vec<Segment>,
    /// Only the segments below this one may be dropped.
    droppable_below: u64,
    free: u64,
    space: Space,
}

/// Drop and clean segments until the node exits, from the time on at which the policies are known.
pub(crate) async fn run(broker: Arc<Broker>, exit: Exiting) {
    // Until then, nobody knows what topics should keep.
    tokio::select! {
        biased;
        () = exit.told() => return,
        () = broker.shared().have_policies.notified() => {}
    }
    let passes = async {
        let mut reclaimer = Reclaimer::default();
        loop {
            tokio::select! {
                biased;
                () = broker.checkpoint_written() => reclaimer.rests_until = None,
                () = broker.shared().regrouping.requested.notified() => {}
                () = broker.shared().env.tick(if broker.intake().is_disk_full() { FULL_INTERVAL } else { INTERVAL }) => {}
            }
            while reclaimer.pass(&broker).await {
                tokio::task::yield_now().await;
            }
        }
    };
    tokio::select! {
        biased;
        () = exit.told() => {}
        () = passes => {}
    }
}

#[cfg(test)]
pub(crate) async fn pass(broker: &Arc<Broker>) {
    Reclaimer::default().pass(broker).await;
}

/// Clean or regroup the `nth` newest of the segments that have ended, whether or not that pays.
#[cfg(test)]
pub(crate) async fn copy_forward(broker: Arc<Broker>, nth: usize, regroups: bool) {
    let _cleaning = broker.cleaning.lock().await;
    let ended = broker.shared().store.sealed_below(broker.segment_begun.now());
    if let Some(segment) = ended.iter().rev().cycle().nth(nth) {
        clean(&broker, segment.number, if regroups { Selection::AllRuns } else { Selection::Needed }).await;
    }
}

impl LateNews<'_> {
    /// Keep the finished messages that any of `keeps` names, for channels that this node has yet to hear of. They
    /// give way before the disk is full.
    pub fn await_channels(&self, keeps: Vec<Keep>) {
        *self.broker.shared().kept_for_channels.lock() = keeps;
    }

    /// Whether all messages are [kept for channels](Self::await_channels).
    pub fn awaits_channels(&self) -> bool {
        self.broker.shared().kept_for_channels.lock().contains(&Keep::default())
    }
}

impl Broker {
    /// Whether the needed messages took less space than was still free, at the last pass. What is kept just in case has to go
    /// long before the disk is full.
    pub fn has_room_to_spare(&self) -> bool {
        self.has_room_to_spare.load(Ordering::Relaxed)
    }

    /// Bytes left for other nodes' history. They run out before this node declines replicas or refuses publishes.
    pub async fn room_for_history(&self) -> u64 {
        self.shared().store.free_bytes().await.saturating_sub(self.wanted_free(Whose::Others))
    }

    /// The free bytes below which history gives way.
    fn wanted_free(&self, whose: Whose) -> u64 {
        let shared = self.shared();
        let own = shared.journal.min_free_bytes.saturating_add(ROOM * shared.store.full_size());
        if whose == Whose::Others { own.saturating_mul(2) } else { own }
    }
}

impl Survey {
    async fn take(broker: &Broker) -> Self {
        let store = &broker.shared().store;
        // Before the census: a segment that ends later may get messages after their log was counted.
        let droppable_below = store.sealed_below(broker.replay_from()).last().map_or(0, |it| it.number + 1);
        let mut written = store.written_bytes();
        let free = store.free_bytes().await;
        let census = Census::take(broker).await;
        // After the census, which does not count the messages that have gone into quarantine before it.
        broker.repairs().still_quarantined();
        let kept = broker.quarantine.lock().segments();
        written.retain(|(number, _)| !kept.contains(number));

        let live = census.live_bytes();
        let room = free.saturating_sub(broker.wanted_free(Whose::Others));
        broker.live_bytes.store(live, Ordering::Relaxed);
        broker.has_room_to_spare.store(live < room, Ordering::Relaxed);
        let space = match room {
            _ if broker.intake().is_disk_full() => Space::Full,
            0 => Space::Short,
            _ => Space::Plenty,
        };
        let evicted = &mut broker.evictions.lock().segments;
        evicted.retain(|number| space != Space::Plenty && store.size_of(*number) > 0);
        let segment = |(number, written): (u64, u64)| {
            let usage = census.segments.get(&number).copied().unwrap_or_default();
            Segment {
                number,
                size: written.max(store.size_of(number)),
                written,
                usage,
                has_evicted: evicted.contains(&number),
            }
        };
        Self { segments: written.into_iter().map(segment).collect(), census, droppable_below, free, space }
    }

    fn droppable(&self) -> &[Segment] {
        &self.segments[..self.segments.partition_point(|it| it.number < self.droppable_below)]
    }

    /// Whether regrouping a part of a segment pays, and leaves the disk with room enough.
    fn regroups(&self, broker: &Broker, segment: &Segment, selection: Selection) -> bool {
        let layout = if selection == Selection::Backlog { segment.usage.backlog } else { segment.usage.all };
        let wanted =
            broker.shared().journal.min_free_bytes.saturating_add(2 * broker.shared().store.full_size());
        layout.is_worth_regrouping(segment, window(broker) as u64)
            && self.free.saturating_sub(layout.bytes) > wanted
    }
}

impl Reclaimer {
    /// Return whether it has got anywhere.
    async fn pass(&mut self, broker: &Arc<Broker>) -> bool {
        let shared = broker.shared();
        let _cleaning = broker.cleaning.lock().await;
        let active = broker.segment_begun.now();
        self.note_age(active);
        let requests = shared.regrouping.requests();
        let rests = self.rests_until.is_some_and(|until| Instant::now() < until)
            && broker.room_for_history().await > 0;
        let is_needless = rests || shared.store.sealed_below(broker.replay_from()).is_empty();
        if is_needless && requests.is_empty() && !broker.intake().is_disk_full() {
            // Drops become final all the same.
            for channel in broker.topics().flat_map(|topic| topic.channels()) {
                channel.lowest_dropped();
            }
            return false;
        }

        self.rests_until = None;
        let survey = Survey::take(broker).await;
        let mut has_dropped = false;
        for segment in survey.droppable() {
            if !survey.census.segments.contains_key(&segment.number) {
                has_dropped |= drop_segment(broker, segment.number, survey.space).await;
            }
        }
        if let Some(&(number, wasted)) = requests.first() {
            answer(broker, &survey, number, wasted).await;
            return true;
        }
        // What follows goes by the free space.
        if has_dropped && survey.space != Space::Plenty {
            return true;
        }
        let goes_on = self.make_room(broker, &survey).await
            || self.clean(broker, &survey).await
            || self.regroup(broker, &survey).await;
        let mut recent = survey.segments.iter().filter(|it| (self.cold_below..active).contains(&it.number));
        if !goes_on && !recent.any(|it| survey.regroups(broker, it, Selection::Backlog)) {
            self.rests_until = Some(Instant::now() + rest::after(survey.census.entries));
        }
        goes_on
    }

    fn note_age(&mut self, active: u64) {
        if self.begun.back().map_or(self.cold_below, |(_, number)| *number) < active {
            self.begun.push_back((Instant::now(), active));
        }
        while let Some(&(_, number)) = self.begun.front().filter(|(at, _)| at.elapsed() >= COLD_AFTER) {
            self.cold_below = number;
            self.begun.pop_front();
        }
    }

    /// When space is short: evict what cleaning will not give back, and have the last segments made droppable. Return whether
    /// any history has gone.
    async fn make_room(&mut self, broker: &Broker, survey: &Survey) -> bool {
        let Survey { census, segments, free, space, .. } = survey;
        let full_size = broker.shared().store.full_size();
        let newest = segments.last().map_or(0, |it| it.number);
        let live = census.live_bytes();
        if self.horizon_at.0 != *space || self.horizon_at.1.abs_diff(live) > full_size / 4 {
            self.horizon = newest;
            self.horizon_at = (*space, live);
        }
        if *space == Space::Plenty {
            broker.evictions.lock().below.clear();
            broker.shared().admission.set_disk_remedy(None);
            return false;
        }

        let within = || segments.iter().filter(|it| it.number <= self.horizon);
        let has_waste =
            |it: &&Segment| it.has_evicted || it.written.saturating_sub(it.usage.live) > it.size / 8;
        if let Some(last) = within().rfind(has_waste).filter(|_| *space == Space::Full) {
            broker.wanted_below.store(last.number + 1, Ordering::Relaxed);
            broker.commits().changed.notify_one();
        }

        // Of the last segments, only what was written counts: unused room does not make them droppable.
        let gain = |it: &Segment| match it.number < survey.droppable_below {
            true => it.gain(*space).filter(|_| it.usage.live < *free),
            false => has_waste(&it).then(|| it.written.saturating_sub(it.usage.live)),
        };
        let expected = free.saturating_add(within().filter_map(gain).sum());
        for whose in [Whose::Others, Whose::Served] {
            let lacking = broker.wanted_free(whose).saturating_sub(expected);
            if lacking > 0 && evict(broker, &census.history, whose, lacking.max(full_size)).await {
                self.horizon = newest;
                return true;
            }
        }
        false
    }

    /// Clean segments until about one has been written. Return whether any message has moved.
    async fn clean(&self, broker: &Arc<Broker>, survey: &Survey) -> bool {
        let full_size = broker.shared().store.full_size();
        let mut used = survey.droppable().to_vec();
        used.retain(|it| survey.census.segments.contains_key(&it.number));

        let mut moved = 0;
        for segment in choice::to_clean(&used, survey.space, self.horizon, full_size) {
            if moved >= full_size || !broker.shared().regrouping.requests().is_empty() {
                break;
            }
            // The disk has to hold both copies for a moment.
            if moved + segment.usage.live < survey.free - survey.free / 4 {
                let Some(bytes) = clean(broker, segment.number, Selection::Needed).await else { break };
                moved += bytes;
            }
        }
        moved > 0
    }

    /// Regroup the oldest cold segment that is worth it. Return whether any message has moved.
    async fn regroup(&self, broker: &Arc<Broker>, survey: &Survey) -> bool {
        for segment in &survey.segments {
            if segment.number < self.cold_below && survey.regroups(broker, segment, Selection::Backlog) {
                match clean(broker, segment.number, Selection::Backlog).await {
                    Some(0) => {}
                    moved => return moved.is_some(),
                }
            }
        }
        false
    }
}

/// Regroup a segment of which readers have `wasted` so many bytes, if that pays, and let them go on.
async fn answer(broker: &Arc<Broker>, survey: &Survey, number: u64, wasted: u64) {
    let mut limit = Some(2 * wasted);
    if let Some(segment) = survey.segments.iter().find(|it| it.number == number) {
        // History is mostly read once or never. It is regrouped when a second reader comes through.
        let for_history = segment.written + segment.written / 2;
        let selection = if wasted > for_history { Selection::AllRuns } else { Selection::Backlog };
        if survey.regroups(broker, segment, selection) && clean(broker, number, selection).await > Some(0) {
            limit = None;
        } else if selection == Selection::Backlog {
            limit = Some(for_history);
        }
    }
    broker.shared().regrouping.answer(number, limit);
}

/// Journal that a segment is gone, then release its file. The next start then does not report the segment as
/// missing. Return whether that has worked.
async fn drop_segment(broker: &Arc<Broker>, number: u64, space: Space) -> bool {
    let shared = broker.shared();
    // From here on no checkpoint lists the segment. If the node dies now, the next start removes the file.
    let Some(retired) = shared.store.retire(number) else { return false };
    let op = Op::SegmentDropped { segment: number };
    let change = Change::new(String::new(), String::new(), op, shared.commits.next_change());
    let ticket = shared.commits.change(change);
    if broker.settled(ticket).await.is_err() {
        shared.store.restore(retired);
        return false;
    }
    shared.regrouping.answer(number, None);
    let released = match space {
        Space::Full => shared.store.remove(&retired).await,
        Space::Plenty | Space::Short => shared.store.release(&retired).await,
    };
    if let Err(error) = released {
        tracing::warn!("cannot remove segment {number}: {error}; the next start will");
    }
    true
}

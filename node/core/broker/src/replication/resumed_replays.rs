//! Continues the replays and redrives that another node has left unfinished.
//!
//! An owner *adopts* those that it has not heard of: it queues their messages, and takes their ids. A replica that names one of
//! them later then has no news. A served topic gets ids [through its copy](super::missed_replays) instead.
//!
//! Copies that releases up to 0.5.0 have stored name no replays. What is marked there as queued in a failover is continued under
//! a new id.

use std::sync::Arc;

use bruit_delivery::{dead_letters::is_dead_letter_channel, queued_at::QueuedAt};
use bruit_journal::{
    admission::Refused,
    known_replays::{ByChannel, KnownReplays},
    ranges::{RangeMap, RangeSet},
};
use bruit_wire::ChannelName;

use super::description::{ChannelDescription, Description};
use crate::{channel::Channel, parts::Failovers, topic::Topic};

/// What a channel has to take over from the other node.
struct Rest<'a> {
    channel: Arc<Channel>,
    described: &'a ChannelDescription,
    /// The messages to queue, with their due times.
    due: RangeMap<u64>,
    /// The replays to adopt with them.
    adopted: &'a KnownReplays,
}

impl Failovers<'_> {
    /// Return the channels that have got messages.
    pub(super) async fn resume_replays(
        &self,
        topic: &Arc<Topic>,
        theirs: &Description,
        is_deleted: impl Fn(&ChannelName) -> bool,
    ) -> Result<Vec<Arc<Channel>>, Refused> {
        let resume = |rest: Rest<'_>| {
            let is_news =
                rest.channel.resume_redeliveries(&rest.due, &rest.described.delivered, rest.adopted);
            is_news.then_some(rest.channel)
        };
        let has_dead_letters = |rest: &Rest<'_>| !rest.channel.follows() && !rest.due.is_empty();

        let (mut rests, mut resumed) = (self.rests(topic, theirs, &is_deleted)?, Vec::new());
        if rests.iter().any(has_dead_letters) {
            // An id also stands for the messages of its replay that have died, so those reach the disk first.
            resumed.extend(rests.into_iter().filter(has_dead_letters).filter_map(resume));
            self.broker.outgoing().wait_until_written(topic).await?;
            rests = self.rests(topic, theirs, &is_deleted)?;
        }
        resumed.extend(rests.into_iter().filter_map(resume));
        Ok(resumed)
    }

    /// Find what each channel has to take over, and create those that are missing for it.
    fn rests<'a>(
        &self,
        topic: &Arc<Topic>,
        theirs: &'a Description,
        is_deleted: impl Fn(&ChannelName) -> bool,
    ) -> Result<Vec<Rest<'a>>, Refused> {
        let is_owner = !topic.key().is_replica();
        let unheard = if is_owner { unheard_at(topic, theirs) } else { ByChannel::new() };
        // With the ids, this node would say that whatever it leaves out was finished after its replay.
        let mut may_adopt = is_owner;
        let mut rests = Vec::new();
        for (name, described) in theirs.channels.iter().filter(|(name, _)| !is_deleted(name)) {
            let replayed = theirs
                .replayed(name, |name, _| unheard.get(name).map(KnownReplays::messages).unwrap_or_default());
            let mut due = self.marked(topic, theirs, name, &replayed);
            if due.is_empty() && replayed.is_empty() {
                continue;
            }
            // Marked messages that this node has reclaimed are fetched next. Then it merges again.
            let marked = RangeSet::from_iter(described.redeliveries.iter());
            let is_stored = |range| topic.with_tail(|tail| tail.gaps(range).is_empty());
            may_adopt &= marked.intersection(&replayed).ranges().all(is_stored);

            let unmarked = self.unmarked(topic, theirs, name, &unheard);
            if !due.is_empty() {
                topic.channel_or_create(name)?;
            } else if !unmarked.is_empty() {
                topic.restore_channel(name);
            }
            let Some(channel) = topic.channel(name.as_str()) else { continue };

            // History that was just fetched counts as finished there, even if it is listed.
            let unfinished = replayed.difference(&described.finished).union(unmarked.iter().collect());
            for range in channel.finished_among(&unfinished.difference(&marked)).ranges() {
                for (first, end, time) in unmarked.each_part(range.start, range.end) {
                    match time {
                        Some(time) => due.set(first, end, time),
                        None => may_adopt = false,
                    }
                }
            }
            rests.push(Rest { channel, described, due, adopted: &described.replays });
        }
        if !may_adopt {
            rests.iter_mut().for_each(|rest| rest.adopted = KnownReplays::NONE);
        }
        Ok(rests)
    }

    /// The stored messages that a channel has queued in a failover there, except for the replays that are known here.
    fn marked(
        &self,
        topic: &Topic,
        theirs: &Description,
        name: &ChannelName,
        unheard: &RangeSet,
    ) -> RangeMap<u64> {
        let described = &theirs.channels[name];
        let mut due = stored(topic, &described.redeliveries);
        if topic.key().is_replica() {
            // The owner knows best what is left of its own replays.
            let inherited = stored(topic, &described.inherited);
            inherited.overlapping(0, u64::MAX).for_each(|(first, end, time)| due.set(first, end, time));
        }
        // Damage may have taken the messages of a replay, and left its id.
        if !self.broker.replicas().is_in_doubt(topic.key()) {
            let known = theirs.missed_here(&ByChannel::new(), name).difference(unheard);
            known.iter().for_each(|(first, end)| due.remove(first, end));
        }
        due
    }

    /// The other stored messages that the `unheard` replays have left unfinished in a channel, with a due time for each.
    fn unmarked(
        &self,
        topic: &Topic,
        theirs: &Description,
        name: &ChannelName,
        unheard: &ByChannel,
    ) -> RangeMap<u64> {
        // A channel that was deleted and made again has forgotten its replays.
        let among = |pick: fn(&KnownReplays) -> RangeSet| {
            theirs.replayed(name, |name, _| {
                let replayed = unheard.get(name).map(pick).unwrap_or_default();
                theirs
                    .removed_here
                    .get(name)
                    .map_or_else(|| replayed.clone(), |removed| replayed.difference(removed))
            })
        };
        let (described, replayed) = (&theirs.channels[name], among(KnownReplays::messages));
        let mut due = RangeMap::default();
        if replayed.is_empty() {
            return due;
        }
        let mut set = |(first, end), time| {
            replayed.within(first, end).for_each(|(first, end)| due.set(first, end, time))
        };
        let wall = self.broker.clock().wall_without_lead();

        if is_dead_letter_channel(name) {
            for (cause, dead) in &described.dead {
                dead.iter()
                    .for_each(|range| set(range, QueuedAt::before(wall, Some(*cause), false).encode()));
            }
            return due;
        }
        let now = QueuedAt::before(wall, None, false).encode();
        // A replay in a failover marks only what was finished there, and this node may have finished more. Other ids may stand for
        // a channel that a replica has begun too early, so they bring back only what has been queued again or delivered.
        for range in among(KnownReplays::begun_in_failover).difference(&described.finished).ranges() {
            topic.with_tail(|tail| {
                tail.existing(range.clone()).into_iter().for_each(|part| set((part.start, part.end), now));
                for part in tail.due_from(wall + 1, range) {
                    set(
                        (part.start, part.end),
                        QueuedAt::after(tail.due(part.start).saturating_add(1), false).encode(),
                    );
                }
            });
        }
        described
            .delivered
            .iter()
            .for_each(|held| set((held.sequence, held.sequence.saturating_add(1)), now));
        let inherited = stored(topic, &described.inherited);
        inherited.overlapping(0, u64::MAX).for_each(|(first, end, time)| set((first, end), time));
        due
    }
}

/// The replays that the owner of a topic has to be told of.
fn unheard_at(topic: &Topic, theirs: &Description) -> ByChannel {
    let named = theirs.channels.iter().filter(|(_, described)| !described.replays.is_empty());
    let unheard = named.map(|(name, described)| {
        let ours = topic.channel(name.as_str()).map(|it| it.known_replays()).unwrap_or_default();
        (name.to_string(), described.replays.news_for_owner(&ours))
    });
    unheard.collect()
}

/// Those of another node's redeliveries whose messages are here.
fn stored(topic: &Topic, redeliveries: &RangeMap<u64>) -> RangeMap<u64> {
    let mut here = RangeMap::default();
    for (first, end, due) in redeliveries.overlapping(0, u64::MAX) {
        let Some(marked) = QueuedAt::marked(due) else { continue };
        topic.with_tail(|tail| {
            // The due time of a deferred publish can look like a redelivery's.
            let existing = tail.existing(first..end).into_iter().filter(|range| tail.due(range.start) != due);
            existing.for_each(|range| here.set(range.start, range.end, marked));
        });
    }
    here
}

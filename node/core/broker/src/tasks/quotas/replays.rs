//! Finds the messages that are unfinished only because somebody has asked for them again.
//!
//! The journal does not tell a replay from a redrive or a promotion, so those are among them.

use bruit_journal::{
    Run,
    checkpoint::{ChannelState, HeldRange},
    ranges::RangeSet,
};

use crate::{registry::Broker, tasks::logs::Log};

/// The numbers that some channel replays, and that none needs otherwise. `runs` are all of the log's.
pub(super) fn only_replayed(broker: &Broker, log: &Log, runs: &[Run]) -> RangeSet {
    match log {
        Log::Own(topic) => among(
            &topic.channels(),
            |channel| channel.replayed(),
            |channel| {
                let (cursor, mut unfinished) = channel.cursor_and_held();
                unfinished.insert(cursor, u64::MAX);
                unfinished
            },
        ),
        Log::Copy(key) => {
            let channels = broker.replicas.lock().state(key).map(|it| it.channels).unwrap_or_default();
            among(&channels, |channel| replayed_in_copy(channel, runs), unfinished_in_copy)
        }
    }
}

fn among<C>(
    channels: &[C],
    replayed: impl Fn(&C) -> RangeSet,
    unfinished: impl Fn(&C) -> RangeSet,
) -> RangeSet {
    let each = Vec::from_iter(channels.iter().map(replayed));
    let mut only: RangeSet = each.iter().flat_map(RangeSet::iter).collect();
    for (channel, replayed) in channels.iter().zip(&each) {
        if !only.is_empty() {
            only = only.difference(&unfinished(channel).difference(replayed));
        }
    }
    only
}

/// A replica knows a replayed message by a due time that neither its publisher nor a failure has given it.
fn replayed_in_copy(channel: &ChannelState, runs: &[Run]) -> RangeSet {
    let is_scheduled = |held: &HeldRange| {
        runs.get(runs.partition_point(|run| run.span.end() <= held.first))
            .is_some_and(|run| run.due == held.due)
    };
    let holds_dead_letters = channel.next == u64::MAX;
    let untried = channel.held.iter().filter(|held| !holds_dead_letters && held.attempts == 0);
    untried.filter(|held| held.due > 0 && !is_scheduled(held)).map(numbers).collect()
}

fn unfinished_in_copy(channel: &ChannelState) -> RangeSet {
    let finished: RangeSet = channel.finished.iter().copied().collect();
    finished.missing(channel.next, u64::MAX).chain(channel.held.iter().map(numbers)).collect()
}

const fn numbers(held: &HeldRange) -> (u64, u64) {
    (held.first, held.first.saturating_add(held.count))
}

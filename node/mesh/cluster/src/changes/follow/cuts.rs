//! Takes the messages of a removal out of one owner's log.

use std::sync::Arc;

use bruit_broker::{Position, Topic};
use bruit_delivery::dead_letters::is_dead_letter_channel;
use bruit_gossip::{Boundary, Entry, Name, NodeId, Verb};
use bruit_journal::ranges::RangeSet;

use crate::{changes::Changes, core::Core};

/// Drop `numbers` from a queue, as far as it had them at the position that was `seen`. Return how many messages went.
pub(crate) fn cut(log: &Arc<Topic>, name: &Name, verb: Verb, numbers: &RangeSet, seen: &Position) -> u64 {
    let from_channels = || -> u64 {
        log.channels_named(name.channel.as_ref())
            .iter()
            .map(|it| log.boundaries().cut_channel(it, numbers, seen))
            .sum()
    };
    match (&name.channel, verb) {
        (Some(_), _) => from_channels(),
        (None, Verb::Delete) => {
            let count = from_channels() + log.boundaries().cut_hidden(numbers);
            log.boundaries().cut_history(numbers);
            count
        }
        (None, _) => log.boundaries().cut_hidden(numbers),
    }
}

/// Carry out the removals of a name that a log has missed.
pub(super) fn catch_up(changes: &Arc<Changes>, log: &Arc<Topic>, name: &Name) {
    let core = &changes.core;
    let owner = core.owner_of(log.key());
    let boundaries = core.state.lock().mesh.boundaries(name, owner);
    for boundary in boundaries.iter().filter(|it| it.id.verb.removes()) {
        // No FIN says that a topic was deleted, so every log that turns up is compared with that.
        let deletes_topic = boundary.id.verb == Verb::Delete && name.channel.is_none();
        let is_open = boundary.missed.is_some() && !boundary.is_done;
        if !is_open && !deletes_topic {
            continue;
        }

        let (numbers, seen) = evidence(changes, log, name, boundary);
        let mut dropped = if deletes_topic { cut_ended_channels(core, log, &numbers) } else { 0 };
        dropped += cut(log, name, boundary.id.verb, &numbers, &seen);
        if dropped > 0 {
            tracing::info!(
                "a user has {} while {} was away: {dropped} messages dropped, by command or by policy",
                described(name, boundary.id.verb),
                core.hosts.label(owner)
            );
        }

        // A copy is never done: it may yet fetch more from another replica.
        if is_open && owner == core.id() {
            let found = numbers.difference(&boundary.before.iter().copied().collect());
            let found = found.iter().map(|(first, end)| Entry::Before { owner, first, end });
            core.with_mesh(|mesh, now| mesh.record(now, name, boundary.id, &Vec::from_iter(found)));
            changes.record_when_stored(name, boundary.id, vec![Entry::Done { owner, by: owner }]);
        }
    }
}

/// The numbers of a log that are known to have come before a removal, and what was seen of its channels then.
fn evidence(changes: &Changes, log: &Topic, name: &Name, boundary: &Boundary) -> (RangeSet, Position) {
    let mut numbers = RangeSet::from_iter(boundary.before.iter().copied());
    if log.key().is_replica() {
        return (numbers, changes.agenda.lock().position(boundary.id, log.key()));
    }

    let mut seen = Position::default();
    if changes.membership.previous_life.had_ended_at(boundary) {
        seen = log.positions().position_at_start(name.channel.as_ref());
        numbers.extend(seen.used.within(0, if name.channel.is_some() { seen.mark } else { seen.end }));
    }

    if boundary.id.verb == Verb::Delete && name.channel.is_none() {
        // The copies may have dropped finished messages that are still here. The next topic's channels would get those.
        numbers.extend(predecessors(&numbers, &log.positions().stored(u64::MAX)).iter());
    }

    // A message that has died in a failover is still in its channel here, and has to become a dead letter from there. The
    // replica's FINs take the others.
    let (first, end) = boundary.missed.unwrap_or_default().dead_letters;
    numbers.remove(first, end);
    (numbers, seen)
}

/// The `stored` messages that lead up to one of `numbers` without a gap, and so were published before it. A gap proves nothing: a
/// node that was restored from a backup may have used lower numbers later.
fn predecessors(numbers: &RangeSet, stored: &RangeSet) -> RangeSet {
    let leading_up = |(first, end)| numbers.within(first, end).last().map(|(_, known)| (first, known));
    stored.iter().filter_map(leading_up).collect()
}

/// Drop a deleted topic's messages from the channels in which nobody can have put them since on purpose.
fn cut_ended_channels(core: &Core, log: &Topic, numbers: &RangeSet) -> u64 {
    let ended = log.channels().into_iter().filter(|channel| {
        is_dead_letter_channel(channel.name())
            || !core.exists(&Name::channel(log.name().clone(), channel.name().clone()))
    });
    ended.map(|channel| channel.finish_ranges(numbers)).sum()
}

/// An owner's messages that the catalogue says were removed from a channel, or deleted with their topic.
pub(crate) fn removed(core: &Core, name: &Name, owner: NodeId) -> RangeSet {
    let mesh = &core.state.lock().mesh;
    let mut removals = mesh.boundaries(&Name::topic(name.topic.clone()), owner);
    removals.retain(|it| it.id.verb == Verb::Delete);
    if name.channel.is_some() {
        removals.extend(mesh.boundaries(name, owner).into_iter().filter(|it| it.id.verb.removes()));
    }
    removals.into_iter().flat_map(|it| it.before).collect()
}

/// `emptied channel c of topic t`
pub(crate) fn described(name: &Name, verb: Verb) -> String {
    let did = if verb == Verb::Delete { "deleted" } else { "emptied" };
    match &name.channel {
        None => format!("{did} topic {}", name.topic),
        Some(channel) => format!("{did} channel {channel} of topic {}", name.topic),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_deleted_message_speaks_for_earlier_ones_up_to_a_gap_and_for_no_later_one() {
        let stored = RangeSet::from_iter([(1, 3), (4, 12), (20, 30)]);
        let found = predecessors(&RangeSet::from_iter([(7, 9)]), &stored);
        assert_eq!(Vec::from_iter(found.iter()), [(4, 9)]);
    }
}

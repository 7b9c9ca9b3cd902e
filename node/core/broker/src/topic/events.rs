//! How the events topic differs from others: only the node publishes to it, and its messages never wait for a first channel.

use std::sync::{Arc, atomic::Ordering};

use bruit_journal::{Op, admission::Refused, ranges::RangeSet};
use bruit_policy::EVENTS;

use super::{Topic, stager::Stager};
use crate::log::commits::Ticket;

impl Topic {
    /// Whether this is the events topic, and not a user's topic of that name.
    pub fn is_reserved(&self) -> bool {
        self.name().as_str() == EVENTS && self.shared.reserves_events.load(Ordering::Relaxed)
    }

    /// Refuse the publishes of clients, or take them again. The node may then [publish](Self::publish_events) to it.
    pub fn claim(&self, is_claimed: bool) {
        self.is_claimed.store(is_claimed, Ordering::Relaxed);
    }

    /// Whether lists leave this topic out. The events topic appears once somebody consumes it.
    pub fn is_hidden(&self) -> bool {
        self.is_reserved() && self.core.lock().channels.is_empty()
    }

    /// Publish events, and wait until they are on this node's disk. A node that is stopping, draining, alone or low on disk space
    /// refuses clients, but still records events: that is when they matter most.
    ///
    /// # Errors
    /// The journal cannot be written, or the topic was deleted.
    pub async fn publish_events(self: &Arc<Self>, bodies: &[Vec<u8>]) -> Result<(), Refused> {
        match self.shared.admission.check_running() {
            Ok(()) | Err(Refused::Exiting) => {}
            Err(refused) => return Err(refused),
        }
        let ticket = {
            let stage = Some(self.stage.lock()).filter(|stage| !stage.closed).ok_or(Refused::Exiting)?;
            let mut stager = Stager::new(self, stage, self.shared.clock.timestamp());
            stager.push(0, bodies.iter().map(Vec::as_slice));
            stager.finish(None)
        };
        self.shared.commits.wait(Ticket::here(ticket.batch)).await?;
        self.make_history();
        Ok(())
    }

    /// Turn the messages that wait for a first channel into history, so that they are no backlog and expire by `keep`.
    pub fn make_history(&self) {
        self.make_history_of(&RangeSet::all());
    }

    /// The same for some `numbers`. The messages before and between them go on waiting.
    pub fn make_history_of(&self, numbers: &RangeSet) {
        let mut core = self.core.lock();
        if core.deleted || core.channels.values().any(|channel| channel.follows()) {
            return;
        }
        self.unclaimed().stop_waiting(&mut core, numbers);
        let end = numbers.iter().last().map_or(0, |(_, end)| end);
        if self.with_tail(|tail| tail.mark() >= tail.end().min(end)) {
            return;
        }
        let passed = RangeSet::from_iter(self.with_tail(|tail| tail.existing(tail.mark()..end)));
        self.unclaimed().keep_waiting(&mut core, &passed.difference(numbers));

        let mark = self.with_tail(|tail| {
            tail.advance();
            if end < tail.mark() {
                tail.rewind(end);
            }
            tail.mark()
        });
        // An empty range moves the fan-out mark and drops nothing.
        self.change(&mut core, None, Op::TopicEmptied { from: mark, to: mark });
    }
}

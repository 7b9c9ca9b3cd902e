//! Records an event when publishers have got their `OK` on too few disks.

use std::time::Duration;

use bruit_wire::human::counted;
use tokio::time::Instant;

use super::Watch;
use crate::events::event::{Event, Level};

/// Least time between two such events. A node without a replica goes on accepting.
const APART: Duration = Duration::from_secs(60);

#[derive(Default)]
pub(super) struct LoneOks {
    /// How many there were at the last event, and when that was.
    told: u64,
    at: Option<Instant>,
}

impl LoneOks {
    pub(super) fn update(&mut self, watch: &Watch) {
        let count = watch.broker.commits().outbox.lone_messages();
        if watch.replication.is_standalone() {
            self.told = count;
        }
        if count == self.told || self.at.is_some_and(|at| at.elapsed() < APART) {
            return;
        }
        let messages = count - self.told;
        let text = format!(
            "{} acknowledged {} on too few disks",
            watch.events.name(None),
            counted(messages, "message")
        );
        watch
            .events
            .record(Event { messages: Some(messages), ..Event::new("lone_oks", Level::Warning, text) });
        (self.told, self.at) = (count, Some(Instant::now()));
    }
}

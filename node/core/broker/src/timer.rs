//! One timer for the deadlines of all channels.

use std::{
    collections::BTreeMap,
    sync::{Arc, Weak},
};

use parking_lot::Mutex;
use tokio::sync::Notify;

use crate::clock::Clock;

/// What the timer needs of a channel.
pub(super) trait Timed: std::fmt::Debug + Send + Sync {
    fn number(&self) -> u64;
    /// Handle the deadlines that have passed.
    fn expire(self: Arc<Self>);
}

/// Channels, by the time of their next deadline.
#[derive(Debug, Default)]
pub(crate) struct Timer {
    entries: Mutex<BTreeMap<(u64, u64), Weak<dyn Timed>>>,
    changed: Notify,
}

impl Timer {
    /// Call `channel` at `at`, node time in ms. Previous entries of the channel stay.
    pub(super) fn schedule(&self, at: u64, channel: &Arc<impl Timed + 'static>) {
        let mut entries = self.entries.lock();
        let earliest = entries.first_key_value().is_none_or(|((first, _), _)| at < *first);
        entries.insert((at, channel.number()), Arc::downgrade(channel) as Weak<dyn Timed>);
        drop(entries);
        if earliest {
            self.changed.notify_one();
        }
    }

    /// Call the channels whose deadlines have passed, forever.
    pub(super) async fn run(self: Arc<Self>, clock: Clock) {
        loop {
            let next = self.entries.lock().first_key_value().map(|((at, _), _)| *at);
            let until = clock.instant(next.unwrap_or_default());
            tokio::select! {
                biased;
                () = self.changed.notified() => {}
                () = tokio::time::sleep_until(until), if next.is_some() => {
                    for channel in self.take_due(clock.now()) {
                        channel.expire();
                    }
                }
            }
        }
    }

    fn take_due(&self, now: u64) -> Vec<Arc<dyn Timed>> {
        let mut entries = self.entries.lock();
        let later = entries.split_off(&(now + 1, 0));
        let due = std::mem::replace(&mut *entries, later);
        due.into_values().filter_map(|channel| channel.upgrade()).collect()
    }
}

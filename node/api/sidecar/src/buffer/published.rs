//! Tells the mesh when each message was published.
//!
//! `dedupe` goes by that time. So a message has to have the same one whenever it is sent, and two messages have to keep their
//! distance, also if this host's clock was wrong. The error of each [`Period`] is therefore estimated once, and saved.

use bruit_broker::{Seen, Topic};
use serde::{Deserialize, Serialize};

use super::{
    Buffer,
    stamp::{Clock, Now, Period, Stamp},
};

const FILE: &str = "clock";
const FILE_MAX: usize = 64 << 10;
/// Most corrections that are saved. A start adds one, and the oldest give way.
const CORRECTIONS_MAX: usize = 64;

/// What to add to the stamps of each period, in ms. Later releases have to read this.
#[derive(Clone, Default, Serialize, Deserialize)]
pub(super) struct Corrections(Vec<(Period, i64)>);

/// The times of one batch.
pub(super) struct Times {
    clock: Clock,
    now: Now,
    corrections: Corrections,
}

impl Corrections {
    fn of(&self, stamp: Stamp) -> Option<i64> {
        stamp.doubtful_period()?;
        self.0.iter().find(|(period, _)| period.has(stamp)).map(|(_, error_ms)| *error_ms)
    }
}

impl Times {
    pub(super) fn age_ms(&self, stamp: Stamp) -> u64 {
        self.clock.age_ms(stamp, self.now)
    }

    pub(super) fn published_ms(&self, stamp: Stamp) -> u64 {
        stamp.time_ms.saturating_add_signed(self.corrections.of(stamp).unwrap_or(0))
    }
}

impl Buffer {
    /// Without the file, the worst is a duplicate. So a disk that is full or damaged does not hold the messages.
    pub(super) async fn times_of(&self, waiting: &[Seen]) -> Times {
        let mut saved = self.corrections.lock().await;
        if saved.is_none() {
            let content = self.env.disk.read_small(self.dir(), FILE, FILE_MAX).await.ok().flatten();
            *saved = content.and_then(|it| serde_json::from_slice(&it).ok());
        }
        let saved = saved.get_or_insert_default();

        let (clock, mut corrections) = (self.state.lock().clock, saved.clone());
        for Seen { frame, .. } in waiting {
            if let Some(stamp) = Stamp::of(frame)
                && let Some(period) = stamp.doubtful_period()
                && corrections.of(stamp).is_none()
            {
                let mut error_ms = clock.error_ms(stamp, self.now());
                // A stamp whose age is unknown counts as made at this start. That would put its successors into the future.
                if error_ms != 0
                    && let Some(last) = self.last_of(period).await
                {
                    error_ms = clock.error_ms(last, self.now());
                }
                corrections.0.push((period, error_ms));
            }
        }

        if corrections.0.len() > saved.0.len() && clock.has_heard() {
            saved.0 = corrections.0[corrections.0.len().saturating_sub(CORRECTIONS_MAX)..].to_vec();
            let content = serde_json::to_vec(saved).unwrap_or_default();
            if let Err(error) = self.env.disk.replace_small(self.dir(), FILE, &content).await {
                tracing::debug!("cannot write the file {FILE}: {error}");
            }
        }
        Times { clock, now: self.now(), corrections }
    }

    /// The last stamp of a period. All topics count, since they share its correction.
    async fn last_of(&self, period: Period) -> Option<Stamp> {
        let mut stamps = Vec::new();
        for (topic, _) in Vec::from_iter(self.backlogs()) {
            stamps.extend(last_in(&topic, period).await);
        }
        stamps.into_iter().max_by_key(|stamp| stamp.time_ms)
    }
}

/// A topic's last stamp of a period. Periods have no order to search by, so this steps over the earlier ones.
async fn last_in(topic: &Topic, wanted: Period) -> Option<Stamp> {
    let mut from = 0;
    for _ in 0..CORRECTIONS_MAX {
        let (sequence, last) = end_of_period(topic, stamp_from(topic, from).await?).await;
        if wanted.has(last) {
            return Some(last);
        }
        from = sequence + 1;
    }
    None
}

/// Search for the last message of the period that has this one.
async fn end_of_period(topic: &Topic, (mut within, mut last): (u64, Stamp)) -> (u64, Stamp) {
    let (period, mut beyond) = (last.period(), topic.messages().end());
    while within + 1 < beyond {
        let middle = within.midpoint(beyond);
        match stamp_from(topic, middle).await.filter(|(_, stamp)| period.has(*stamp)) {
            Some(found) => (within, last) = found,
            None => beyond = middle,
        }
    }
    (within, last)
}

/// The sequence number and the stamp of the first stored message from this number on.
async fn stamp_from(topic: &Topic, from: u64) -> Option<(u64, Stamp)> {
    let (sequence, frame) = topic.messages().browse(from, 1, 1).await.ok()?.messages.pop()?;
    Some((sequence, Stamp::of(&frame)?))
}

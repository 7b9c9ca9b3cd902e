//! Spares a neighbour the backlog that it knows already. Pure.
//!
//! A node numbers the *editions* of its [backlog](super::Watch::backlog), and a neighbour names the one that it has. If that is
//! still current, the response leaves out all that grows with the queues. Ages rise by themselves, so they make a new edition only if
//! they have not kept step with the clock, and the neighbour advances its own.

use std::{iter::zip, mem::take};

use super::{neighbours::QueueReport, rows::TopicRow};

/// By how much an age may be out of step, ms. Rows are reused for a second.
const SLACK_MS: u64 = 2_000;

/// The latest edition of this node's backlog.
#[derive(Default)]
pub(super) struct Edition {
    number: u64,
    /// As JSON, with all ages at zero.
    content: Vec<u8>,
    ages: Vec<u64>,
    made_ms: u64,
}

impl Edition {
    /// Give `report` its edition, and abridge it if that is the `known` one.
    pub(super) fn issue(&mut self, report: &mut QueueReport, known: Option<&str>) {
        if report.topics.is_empty() && report.sample.is_empty() {
            return;
        }
        let current = Vec::from_iter(ages(&mut report.topics).map(take));
        let content = serde_json::to_vec(&(&report.topics, &report.newest, &report.unread, &report.sample));
        zip(ages(&mut report.topics), &current).for_each(|(age, current)| *age = *current);
        let Ok(content) = content else { return };

        let passed = report.now_ms.wrapping_sub(self.made_ms).cast_signed();
        let keeps_step =
            |(then, now): (&u64, &u64)| then.saturating_add_signed(passed).abs_diff(*now) <= SLACK_MS;
        if content != self.content || !zip(&self.ages, &current).all(keeps_step) {
            *self = Self { number: self.number + 1, content, ages: current, made_ms: report.now_ms };
        }
        // Each process counts from the start.
        report.edition = Some(format!("{:x}.{}", report.started_ms, self.number));
        if report.edition.as_deref() == known {
            report.is_abridged = true;
            (report.topics, report.newest, report.unread, report.sample) = Default::default();
        }
    }
}

impl QueueReport {
    /// Add what an abridged report leaves out, from the `earlier` one.
    pub(super) fn complete(&mut self, earlier: &Self) {
        if !take(&mut self.is_abridged) {
            return;
        }
        self.topics.clone_from(&earlier.topics);
        self.newest.clone_from(&earlier.newest);
        self.unread.clone_from(&earlier.unread);
        self.sample.clone_from(&earlier.sample);
        let passed = self.now_ms.wrapping_sub(earlier.now_ms).cast_signed();
        ages(&mut self.topics).for_each(|age| *age = age.saturating_add_signed(passed));
    }
}

/// The figures of these rows that rise with the clock.
fn ages(topics: &mut [TopicRow]) -> impl Iterator<Item = &mut u64> {
    topics.iter_mut().flat_map(|topic| {
        let of_channels = topic.channels.iter_mut().flat_map(|row| {
            // `idle_ms` stays 0 beside consumers.
            let lasted = row.served_ms.as_mut().or(row.idle_ms.as_mut());
            [row.oldest_ms.as_mut(), row.dead_ms.as_mut(), lasted]
        });
        of_channels.chain([topic.oldest_ms.as_mut()]).flatten()
    })
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, from_value, json, to_value};

    use super::*;

    /// The backlog of a node at which nothing moves, at this second.
    fn resting(second: u64) -> Value {
        let ms = second * 1000;
        let channels = json!([
            { "channel": "c", "depth": 3, "oldest_ms": ms + 7, "idle_ms": 0, "served_ms": ms },
            { "channel": "c.dead", "depth": 1, "idle_ms": ms + 1, "dead_ms": ms + 2 },
        ]);
        json!({
            "started_ms": 5,
            "now_ms": ms,
            "topics": [{ "topic": "t", "depth": 1, "oldest_ms": ms + 9, "channels": channels }],
            "newest": { "t": [2, 4] },
            "unread": { "t": { "messages": 4, "numbers": [[0, 4]] } },
            "sample": { "queues": { "t/c": [0.0, 3] } },
        })
    }

    /// Whether a neighbour that has asked at second 0 is spared this backlog at second 60. It has to know it either way.
    fn is_spared(later: Value) -> bool {
        let mut edition = Edition::default();
        let [mut first, mut whole, mut second] =
            [resting(0), later.clone(), later].map(|it| from_value::<QueueReport>(it).unwrap());
        edition.issue(&mut first, None);
        edition.issue(&mut second, first.edition.as_deref());
        edition.issue(&mut whole, None);

        let is_spared = second.topics.is_empty();
        second.complete(&first);
        assert_eq!(to_value(second).unwrap(), to_value(whole).unwrap());
        is_spared
    }

    #[test]
    fn a_backlog_travels_again_only_if_more_than_time_has_passed() {
        assert!(is_spared(resting(60)));
        for figure in [
            "/started_ms",
            "/now_ms",
            "/topics/0/depth",
            "/topics/0/oldest_ms",
            "/topics/0/channels/0/served_ms",
            "/topics/0/channels/1/idle_ms",
            "/newest/t/1",
            "/unread/t/messages",
            "/sample/queues/t~1c/1",
        ] {
            let mut changed = resting(60);
            *changed.pointer_mut(figure).unwrap() = 20.into();
            assert!(!is_spared(changed), "{figure}");
        }
    }
}

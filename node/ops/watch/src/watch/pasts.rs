//! Keeps the charts of a node after its process has ended, so that the drop can be seen. Pure.
//!
//! A node's own charts are in its memory. So the two [neighbours](super::neighbours) that ask for its backlog also get a [`Sample`] of
//! its busiest queues, and chart those. Once that process has ended, they add a [`Past`] to their reports, and the node that was
//! asked counts one of the two.

use std::collections::BTreeMap;

use bruit_gossip::NodeId;
use serde::{Deserialize, Serialize};

use super::{
    charts::{DAY_STEPS, STEP_MS, Series},
    report::{Life, Lines, Past, ReportQuery},
    rows::add_series,
};

/// Most queues that are charted for one process, and most processes that have ended. With 2.8 KB a queue, that makes 3 MB at most.
pub(super) const QUEUES_MAX: usize = 100;
const ENDED_MAX: usize = 8;

/// The queues of a node that move or have a backlog, as `TOPIC` or `TOPIC/CHANNEL`. An idle node sends nothing.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Sample {
    /// How many messages a second are published to the topic or finished in the channel, and how many wait there.
    pub(super) queues: BTreeMap<String, (f32, u64)>,
    /// Whether some are left out.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub(super) is_partial: bool,
}

impl Sample {
    pub(super) fn is_empty(&self) -> bool {
        self.queues.is_empty()
    }
}

/// What this node has charted of others.
#[derive(Default)]
pub(super) struct Pasts(BTreeMap<Life, Record>);

struct Record {
    first_step: u64,
    last_step: u64,
    is_partial: bool,
    /// The rate and the depth of each queue.
    queues: BTreeMap<String, [Series; 2]>,
}

/// The topic and the channel in the name of a queue. The channel may be empty.
pub(super) fn split_queue(queue: &str) -> (&str, &str) {
    queue.split_once('/').unwrap_or((queue, ""))
}

impl Pasts {
    /// Note what a neighbour has reported at `now_ms` by its own clock.
    pub(super) fn note(&mut self, life: Life, now_ms: u64, sample: &Sample) {
        let step = now_ms / STEP_MS;
        let new = || Record { first_step: step, last_step: step, is_partial: false, queues: BTreeMap::new() };
        let record = self.0.entry(life).or_insert_with(new);
        if !Series::can_follow(record.last_step, step) {
            *record = new();
        }
        record.last_step = step;

        for queue in sample.queues.keys() {
            if record.queues.len() < QUEUES_MAX && !record.queues.contains_key(queue) {
                record.queues.insert(queue.clone(), [Series::new(step), Series::new(step)]);
            }
            record.is_partial |= sample.is_partial || !record.queues.contains_key(queue);
        }
        for (queue, [rates, depths]) in &mut record.queues {
            let (rate, depth) = sample.queues.get(queue).copied().unwrap_or_default();
            rates.note(step, rate.into());
            depths.note(step, depth as f64);
        }
    }

    /// Forget the processes that run on and are not `watched` any more, and the oldest of those that have ended.
    pub(super) fn retain(&mut self, now_ms: u64, watched: &[NodeId], has_ended: impl Fn(Life) -> bool) {
        self.0.retain(|life, record| match has_ended(*life) {
            true => {
                !record.queues.is_empty() && (now_ms / STEP_MS).abs_diff(record.last_step) < 2 * DAY_STEPS
            }
            false => watched.contains(&life.0),
        });
        let ended = self.0.iter().filter(|(life, _)| has_ended(**life));
        let mut ended = Vec::from_iter(ended.map(|(life, record)| (record.last_step, *life)));
        ended.sort_unstable();
        for (_, life) in ended.iter().rev().skip(ENDED_MAX) {
            self.0.remove(life);
        }
    }

    /// The charts of the processes that have ended within the range of a screen, with the queues that `is_shown`.
    pub(super) fn read(
        &self,
        wanted: &ReportQuery,
        has_ended: impl Fn(Life) -> bool,
        is_shown: impl Fn(&str) -> bool,
    ) -> Vec<Past> {
        let is_recent = |record: &Record| record.last_step + wanted.range.steps() > wanted.until;
        let ended =
            self.0.iter().filter(|(life, it)| has_ended(**life) && is_recent(it) && !it.queues.is_empty());
        ended.map(|(life, record)| record.read(*life, wanted, &is_shown)).collect()
    }
}

impl Record {
    fn read(&self, life: Life, wanted: &ReportQuery, is_shown: impl Fn(&str) -> bool) -> Past {
        let whole_from_ms = (!self.is_partial).then_some(self.first_step * STEP_MS);
        let (sums, backlog, queues) = Default::default();
        let mut past = Past { life, whole_from_ms, sums, backlog, queues };
        for (queue, series) in self.queues.iter().filter(|(queue, _)| is_shown(queue)) {
            let [rates, mut waited] =
                series.each_ref().map(|it| it.ended().points(wanted.range, wanted.until));
            // The last point is what waits now, which a replica may have taken over.
            waited.last_mut().into_iter().for_each(|now| *now = 0.0);
            let (topic, channel) = split_queue(queue);
            add_series(
                if channel.is_empty() { &mut past.sums.published } else { &mut past.sums.finished },
                &rates,
            );
            add_series(&mut past.sums.waited, &waited);
            if !channel.ends_with(".dead") {
                add_series(&mut past.backlog.waited, &waited);
            }

            // The topics of a list are chosen only after this report.
            if wanted.topics.iter().any(|it| it == topic) || (wanted.leaders > 0 && channel.is_empty()) {
                past.queues.insert(queue.clone(), Lines { rates, waited });
            }
        }
        past
    }
}

/// One past for each process that has not reported itself: the one that goes back furthest.
pub(super) fn choose<'a>(
    all: impl Iterator<Item = &'a Past>,
    has_reported: impl Fn(Life) -> bool,
) -> Vec<Past> {
    let mut all = Vec::from_iter(all.filter(|past| !has_reported(past.life)));
    all.sort_by_key(|past| (past.life, past.whole_from_ms.unwrap_or(u64::MAX)));
    all.dedup_by_key(|past| past.life);
    all.into_iter().cloned().collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::watch::report::Sums;

    const NOON: u64 = 1_795_262_400_000;
    const LIFE: Life = (NodeId::new(1), 7);

    fn charted(steps: std::ops::Range<u64>, queues: &[(&str, f32, u64)]) -> Pasts {
        let queues = queues.iter().map(|(name, rate, depth)| ((*name).to_owned(), (*rate, *depth))).collect();
        let (mut pasts, sample) = (Pasts::default(), Sample { queues, is_partial: false });
        steps.for_each(|step| pasts.note(LIFE, NOON + step * STEP_MS, &sample));
        pasts
    }

    fn query(step: u64) -> ReportQuery {
        ReportQuery { topics: vec!["t".to_owned()], until: NOON / STEP_MS + step, ..ReportQuery::default() }
    }

    #[test]
    fn a_chart_falls_to_zero_where_its_process_has_ended() {
        let pasts =
            charted(0..3, &[("t", 8.0, 0), ("t/c", 4.0, 16), ("t/c.dead", 0.0, 2), ("other", 1.0, 0)]);
        assert!(pasts.read(&query(4), |_| false, |_| true).is_empty());
        assert!(pasts.read(&query(70), |_| true, |_| true).is_empty());

        let [past] = &pasts.read(&query(4), |_| true, |_| true)[..] else { panic!("not one past") };
        assert_eq!(past.queues["t"].rates[54..], [0.0, 8.0, 8.0, 8.0, 0.0, 0.0]);
        let Sums { published, finished, waited, .. } = &past.sums;
        assert_eq!(
            [published, finished, waited, &past.backlog.waited].map(|it| it[57]),
            [9.0, 4.0, 18.0, 16.0]
        );
        assert!(!past.queues.contains_key("other"));
        assert_eq!(pasts.read(&query(2), |_| true, |_| true)[0].queues["t/c"].waited[58..], [16.0, 0.0]);
        assert_eq!(pasts.read(&query(4), |_| true, |queue| queue != "other")[0].sums.published[57], 8.0);
    }

    #[test]
    fn of_two_neighbours_the_one_that_knows_more_counts_unless_the_node_has_reported() {
        let both = [2, 0]
            .map(|first| charted(first..3, &[("t", 8.0, 0)]).read(&query(4), |_| true, |_| true))
            .concat();
        assert_eq!(
            Vec::from_iter(choose(both.iter(), |_| false).iter().map(|it| it.whole_from_ms)),
            [Some(NOON)]
        );
        assert!(choose(both.iter(), |life| life == LIFE).is_empty());
    }

    #[test]
    fn queues_and_processes_have_limits() {
        let names = Vec::from_iter((0..=QUEUES_MAX).map(|it| it.to_string()));
        let mut pasts = charted(0..1, &Vec::from_iter(names.iter().map(|it| (it.as_str(), 1.0, 0))));
        assert_eq!(pasts.read(&query(1), |_| true, |_| true)[0].whole_from_ms, None);

        let sample = Sample { queues: [("t".to_owned(), (1.0, 0))].into(), is_partial: false };
        (10..30)
            .for_each(|generation| pasts.note((LIFE.0, generation), NOON + generation * STEP_MS, &sample));
        pasts.retain(NOON, &[], |_| true);
        assert_eq!(Vec::from_iter(pasts.0.keys().map(|life| life.1)), Vec::from_iter(22..30));
    }
}

//! A day of time series for each queue, in bounded memory.
//!
//! All series have one shape: 360 steps of 10 s, then 288 of 5 min, on the grid of the wall clock, so that those of
//! several nodes add up step by step. A series begins when its value first differs from 0, and goes on as it was while nobody
//! notes it, so idle queues cost nothing.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

/// Length of a step, ms.
pub const STEP_MS: u64 = 10_000;
const FINE: u64 = 360;
const COARSE: u64 = 288;
/// Fine steps in a coarse one.
const FOLD: u64 = 30;
pub(super) const DAY_STEPS: u64 = COARSE * FOLD;
/// Most series. With 1.4 KB each, they take 16 MiB.
const SERIES_MAX: usize = 12_000;

/// The number of the series with what waits at the whole node, without dead letters.
pub(crate) const BACKLOG: u64 = u64::MAX;

/// What a series measures.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Measure {
    /// Messages published per second.
    Published,
    /// Messages that consumers have finished, per second.
    Finished,
    /// Messages that wait.
    Waiting,
    /// Messages per second that consumers requeued, or did not answer in time.
    Failed,
    /// New dead letters per second.
    Died,
}

/// How far back a chart goes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub enum ChartRange {
    #[default]
    #[serde(rename = "10m")]
    Minutes,
    #[serde(rename = "1h")]
    Hour,
    #[serde(rename = "1d")]
    Day,
}

/// The charts of one node, by the number of the queue; those of the node as a whole have number 0.
#[derive(Debug, Default)]
pub(crate) struct Charts {
    series: BTreeMap<(u64, Measure), Series>,
    /// The step that is being noted.
    step: u64,
    /// The first recorded step. From then on, a missing series means 0.
    began: u64,
    /// The first step after series were forgotten for lack of room.
    whole_from: u64,
    /// Whether this step samples every queue, so that any series without a sample can be dropped.
    is_full_scan: bool,
}

#[derive(Debug, Clone)]
pub(super) struct Series {
    began: u64,
    /// When the value last changed.
    moved: u64,
    end: u64,
    fine: Box<[u16; FINE as usize]>,
    coarse: Box<[u16; COARSE as usize]>,
}

impl ChartRange {
    pub fn parse(text: &str) -> Option<Self> {
        match text {
            "10m" => Some(Self::Minutes),
            "1h" => Some(Self::Hour),
            "1d" => Some(Self::Day),
            _ => None,
        }
    }

    /// How many points a chart has, and how many steps each of them stands for.
    const fn points(self) -> (u64, u64) {
        match self {
            Self::Minutes => (60, 1),
            Self::Hour => (120, 3),
            Self::Day => (COARSE, FOLD),
        }
    }

    pub(super) const fn steps(self) -> u64 {
        self.points().0 * self.points().1
    }

    /// Time between two points, ms.
    pub(crate) const fn pace_ms(self) -> u64 {
        self.points().1 * STEP_MS
    }
}

impl Charts {
    /// Begin the step at `now_ms`; a clock jump resets all series. Return whether this step must sample every queue, and not
    /// only those that changed.
    pub(crate) fn begin(&mut self, now_ms: u64) -> bool {
        let step = now_ms / STEP_MS;
        if !Series::can_follow(self.step, step) {
            self.series.clear();
            self.began = step;
        }
        self.is_full_scan = step / FOLD != self.step / FOLD;
        self.step = step;
        self.is_full_scan
    }

    /// Note a value of the current step.
    pub(crate) fn note(&mut self, number: u64, measure: Measure, value: f64) {
        let step = self.step;
        match self.series.get_mut(&(number, measure)) {
            Some(series) => series.note(step, value),
            None if pack(value) == 0 => {}
            None => {
                let mut series = Series::new(step);
                series.note(step, value);
                self.series.insert((number, measure), series);
            }
        }
    }

    /// Add the past of a channel whose failover has `ended` to that of this node's own, or the outage would vanish from the charts.
    pub(super) fn pass_on(&mut self, ended: u64, heir: u64) {
        for measure in [Measure::Finished, Measure::Waiting, Measure::Failed, Measure::Died] {
            if let Some(past) = self.series.remove(&(ended, measure)) {
                let own = self.series.entry((heir, measure)).or_insert_with(|| Series::new(self.step));
                own.add_past(past, self.step);
            }
        }
    }

    /// End the step: forget queues that are gone and, if there are too many, those that have not moved for longest.
    pub(crate) fn end(&mut self) {
        let step = self.step;
        self.series.retain(|_, series| series.end == step || !self.is_full_scan);
        if self.series.len() > SERIES_MAX {
            let mut moved: Vec<u64> = self.series.values().map(|series| series.moved).collect();
            moved.sort_unstable_by(|one, other| other.cmp(one));
            self.whole_from = step + 1;
            let least = moved.get(SERIES_MAX * 9 / 10).copied().unwrap_or_default();
            let mut room = SERIES_MAX;
            self.series.retain(|_, series| {
                let stays = series.moved >= least && room > 0;
                room -= usize::from(stays);
                stays
            });
        }
    }

    /// The points of a chart that ends with the step `until`. Empty if nothing is known.
    pub(crate) fn read(&self, number: u64, measure: Measure, range: ChartRange, until: u64) -> Vec<f32> {
        self.series.get(&(number, measure)).map(|series| series.points(range, until)).unwrap_or_default()
    }

    /// The same for a queue's depth, ending with what waits `now`. The last step may be 20 seconds old, and a failover since would
    /// set the chart apart from the figure above it.
    pub(crate) fn read_waiting(&self, number: u64, range: ChartRange, until: u64, now: u64) -> Vec<f32> {
        let mut points = self.read(number, Measure::Waiting, range, until);
        if now > 0 {
            points.resize(range.points().0 as usize, 0.0);
        }
        if let Some(last) = points.last_mut() {
            *last = now as f32;
        }
        points
    }

    /// The value at a step of the last hour; `None` if nobody measured then.
    pub(crate) fn at(&self, number: u64, measure: Measure, step: u64) -> Option<f32> {
        let series = self.series.get(&(number, measure)).filter(|series| step >= series.began);
        let is_known = step >= self.began.max(self.whole_from);
        series.map(|series| series.fine(step)).or_else(|| is_known.then_some(0.0))
    }

    /// A channel's depth at a step. It is exactly `now` if the two differ only by the chart's rounding.
    pub(crate) fn depth_at(&self, number: u64, step: u64, now: u64) -> Option<u64> {
        let then = self.at(number, Measure::Waiting, step)?;
        Some(if then == unpack(pack(now as f64)) { now } else { then as u64 })
    }

    /// The total of a per-second series over the steps after `from`, up to and including `to`.
    pub(crate) fn sum(&self, number: u64, measure: Measure, from: u64, to: u64) -> f64 {
        let Some(series) = self.series.get(&(number, measure)) else { return 0.0 };
        let steps = from.max(to.saturating_sub(FINE - 1)) + 1..=to.min(series.end);
        steps.map(|step| f64::from(series.fine(step))).sum::<f64>() * (STEP_MS / 1000) as f64
    }

    /// For how long a missing series has meant 0.
    pub(crate) fn whole_ms(&self, now_ms: u64) -> u64 {
        now_ms.saturating_sub(self.began.max(self.whole_from) * STEP_MS)
    }

    /// For how long everything has been measured.
    pub(crate) const fn age_ms(&self, now_ms: u64) -> u64 {
        (now_ms / STEP_MS).saturating_sub(self.began) * STEP_MS
    }
}

impl Series {
    pub(super) fn new(step: u64) -> Self {
        let (fine, coarse) = (Box::new([0; FINE as usize]), Box::new([0; COARSE as usize]));
        Self { began: step, moved: step, end: step, fine, coarse }
    }

    /// Whether a series can go on from the `last` step to the `next`, or the clock has jumped.
    pub(super) fn can_follow(last: u64, next: u64) -> bool {
        (last..=last + FINE).contains(&next)
    }

    /// The same, and then zeros.
    pub(super) fn ended(&self) -> Self {
        let mut series = self.clone();
        // As far as the next coarse point, which would otherwise lack the last minutes.
        (self.end + 1..=self.end / FOLD * FOLD + FOLD).for_each(|step| series.put(step, 0));
        series
    }

    /// Add what another series had before this `step`.
    fn add_past(&mut self, mut past: Self, step: u64) {
        self.note(step, self.fine(self.end).into());
        past.note(step, 0.0);
        let add = |own: &mut u16, more: &u16| *own = pack(f64::from(unpack(*own) + unpack(*more)));
        // Both end with the same step, so their slots stand for the same times.
        self.fine.iter_mut().zip(past.fine.iter()).for_each(|(own, more)| add(own, more));
        self.coarse.iter_mut().zip(past.coarse.iter()).for_each(|(own, more)| add(own, more));
        self.began = self.began.min(past.began);
    }

    /// The points of a chart that ends with the step `until`.
    pub(super) fn points(&self, range: ChartRange, until: u64) -> Vec<f32> {
        let (count, width) = range.points();
        let last = until / width;
        (0..count).map(|back| self.point(range, (last + 1 + back).saturating_sub(count))).collect()
    }

    pub(super) fn note(&mut self, step: u64, value: f64) {
        let (before, value) = (self.fine[(self.end % FINE) as usize], pack(value));
        // Steps at which nothing moved, or the node did not run.
        for missed in self.end + 1..step {
            self.put(missed, before);
        }
        if value != before {
            self.moved = step;
        }
        self.put(step, value);
    }

    fn put(&mut self, step: u64, value: u16) {
        self.fine[(step % FINE) as usize] = value;
        self.end = step;
        if (step + 1).is_multiple_of(FOLD) {
            let sum: f32 = (0..FOLD).map(|back| self.fine(step.saturating_sub(back))).sum();
            self.coarse[(step / FOLD % COARSE) as usize] = pack(f64::from(sum) / FOLD as f64);
        }
    }

    fn fine(&self, step: u64) -> f32 {
        if step < self.began { 0.0 } else { unpack(self.fine[(step.min(self.end) % FINE) as usize]) }
    }

    /// A point of a chart. One that has not ended yet is the latest value.
    fn point(&self, range: ChartRange, point: u64) -> f32 {
        let (_, width) = range.points();
        let (from, to) = (point * width, point * width + width - 1);
        if to > self.end {
            return self.fine(self.end);
        }
        match range {
            ChartRange::Day if to < self.began => 0.0,
            ChartRange::Day => unpack(self.coarse[(point % COARSE) as usize]),
            _ => (from..=to).map(|step| self.fine(step)).sum::<f32>() / width as f32,
        }
    }
}

/// The upper half of an `f32`, rounded: at most 0.4 % off, which is less than the width of a line.
fn pack(value: f64) -> u16 {
    ((value as f32).to_bits().saturating_add(0x8000) >> 16) as u16
}

fn unpack(packed: u16) -> f32 {
    f32::from_bits(u32::from(packed) << 16)
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOON: u64 = 1_795_262_400_000;

    fn noted(values: impl IntoIterator<Item = (u64, f64)>) -> Charts {
        let mut charts = Charts::default();
        for (step, value) in values {
            charts.begin(NOON + step * STEP_MS);
            charts.note(7, Measure::Waiting, value);
            charts.end();
        }
        charts
    }

    fn near(found: f32, wanted: f32) -> bool {
        (found - wanted).abs() <= wanted * 0.004
    }

    #[test]
    fn the_past_of_a_failover_is_added_to_the_own_channel() {
        for (own, expected) in [(0.0, [0.0, 8.0, 8.0, 0.0]), (2.0, [0.0, 8.0, 10.0, 2.0])] {
            let mut charts = noted([(1, 8.0)]);
            charts.begin(NOON + 2 * STEP_MS);
            charts.note(9, Measure::Waiting, own);
            charts.begin(NOON + 3 * STEP_MS);
            charts.pass_on(7, 9);
            let read =
                |number| charts.read(number, Measure::Waiting, ChartRange::Minutes, NOON / STEP_MS + 3);
            assert_eq!((&read(9)[56..], read(7).len()), (&expected[..], 0));
        }
    }

    #[test]
    fn rounding_does_not_look_like_growth() {
        let depth = |now| noted([(0, 1001.0)]).depth_at(7, NOON / STEP_MS, now);
        assert_eq!((depth(1001), depth(1010)), (Some(1001), Some(1000)));
    }

    #[test]
    fn a_chart_ends_with_the_step_that_was_asked_for() {
        let charts = noted((0..100).map(|step| (step, step as f64)));
        let chart = charts.read(7, Measure::Waiting, ChartRange::Minutes, NOON / STEP_MS + 99);
        assert_eq!(chart.len(), 60);
        assert!(near(chart[59], 99.0) && near(chart[0], 40.0), "{chart:?}");
        // A node that has not measured yet shows its latest value.
        let ahead = charts.read(7, Measure::Waiting, ChartRange::Minutes, NOON / STEP_MS + 100);
        assert!(near(ahead[59], 99.0) && near(ahead[58], 99.0), "{ahead:?}");
    }

    #[test]
    fn a_day_is_told_in_means_of_five_minutes() {
        let charts = noted((0..8_640).map(|step| (step, if step < 4_320 { 100.0 } else { 300.0 })));
        let chart = charts.read(7, Measure::Waiting, ChartRange::Day, NOON / STEP_MS + 8_639);
        assert_eq!(chart.len(), 288);
        assert!(near(chart[1], 100.0) && near(chart[143], 100.0), "{chart:?}");
        assert!(near(chart[144], 300.0) && near(chart[287], 300.0), "{chart:?}");
        let hour = charts.read(7, Measure::Waiting, ChartRange::Hour, NOON / STEP_MS + 8_639);
        assert!(hour.len() == 120 && hour.iter().all(|value| near(*value, 300.0)));
    }

    #[test]
    fn idle_queues_cost_nothing_and_deleted_ones_are_forgotten() {
        let mut charts = noted([(0, 0.0)]);
        assert!(charts.series.is_empty());
        assert!(!charts.begin(NOON + STEP_MS));
        charts.note(7, Measure::Waiting, 5.0);
        charts.end();
        // Nobody notes what does not move.
        for step in 2..FOLD {
            assert!(!charts.begin(NOON + step * STEP_MS));
            charts.end();
        }
        let step = NOON / STEP_MS + FOLD - 1;
        assert_eq!(charts.at(7, Measure::Waiting, step), Some(5.0));
        assert_eq!(
            charts.read(7, Measure::Waiting, ChartRange::Minutes, step)[30..],
            [&[0.0][..], &[5.0; 29]].concat()
        );
        assert!(charts.begin(NOON + FOLD * STEP_MS));
        charts.end();
        assert!(charts.series.is_empty());
    }

    #[test]
    fn a_gap_is_filled_and_a_jump_of_the_clock_begins_anew() {
        let gap = noted([(0, 8.0), (5, 16.0)]);
        assert_eq!(gap.at(7, Measure::Waiting, NOON / STEP_MS + 3), Some(8.0));
        assert_eq!(gap.at(7, Measure::Waiting, NOON / STEP_MS - 1), None);
        for jump in [-1, 1_000_000] {
            let mut charts = noted([(2, 8.0)]);
            charts.begin(NOON.saturating_add_signed((2 + jump) * STEP_MS as i64));
            assert!(charts.series.is_empty(), "{jump}");
        }
    }

    #[test]
    fn the_number_of_series_has_a_limit_and_the_least_moved_go_first() {
        let mut charts = Charts::default();
        for step in 0..2 {
            charts.begin(NOON + step * STEP_MS);
            for number in 0..SERIES_MAX as u64 + 10 {
                let moves = number < 100 && step == 1;
                charts.note(number, Measure::Finished, if moves { 2.0 } else { 1.0 });
            }
            if step == 1 {
                charts.end();
            }
        }
        assert!(charts.series.len() <= SERIES_MAX, "{}", charts.series.len());
        assert!((0..100).all(|number| charts.series.contains_key(&(number, Measure::Finished))));
    }
}

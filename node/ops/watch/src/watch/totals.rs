//! The sums in this node's report: of all queues, which the node keeps, or of a team's, which it adds up on request.

use std::sync::Arc;

use bruit_delivery::dead_letters::is_dead_letter_channel;

use super::{
    Watch,
    active::{DEAD_LETTER_QUEUES_MAX, Tally},
    charts::{BACKLOG, Measure, STEP_MS},
    report::{Backlog, DeadLetters, NodeReport, ReportQuery, Sums},
    rows::add_series,
    team::Team,
};

impl Watch {
    pub(super) fn add_totals(&self, wanted: &ReportQuery, report: &mut NodeReport) {
        let (active, rates) = (self.active(), Arc::clone(&self.rates.lock()));
        let Tally { waiting, in_flight, deferred, dead, .. } = active.sums;
        let Backlog { change_per_s, waited, .. } = self.backlog_of(0, waiting, wanted);
        report.backlog = Some(self.backlog_of(BACKLOG, waiting - dead, wanted));
        report.letters.clone_from(&active.dead_letters);
        report.sums = Sums {
            published_per_s: rates.published_per_s,
            finished_per_s: rates.finished_per_s,
            waiting,
            in_flight,
            deferred,
            connections: self.broker.connections().count() as u64,
            change_per_s,
            published: self.series_of(0, Measure::Published, wanted),
            finished: self.series_of(0, Measure::Finished, wanted),
            waited,
        };
    }

    pub(super) fn add_team_totals(&self, team: &Team, wanted: &ReportQuery, report: &mut NodeReport) {
        let (rates, sums) = (Arc::clone(&self.rates.lock()), &mut report.sums);
        let (mut backlog, mut dead, mut letters) = (Backlog::empty(), Backlog::empty(), Vec::new());
        for topic in self.served(None).iter().filter(|topic| team.sees(topic.name().as_str())) {
            let is_own = |channel: &str| team.owns(topic.name().as_str(), channel);
            sums.published_per_s += rates.counts.rate(topic.number());
            add_series(&mut sums.published, &self.series_of(topic.number(), Measure::Published, wanted));
            backlog.add(&self.backlog_of(topic.number(), topic.stats().depth, wanted));
            letters.extend(self.dead_letters(topic).into_iter().filter(|it| is_own(&it.channel)));

            for channel in topic.channels().iter().filter(|channel| is_own(channel.name().as_str())) {
                let (number, stats) = (channel.number(), channel.stats());
                sums.finished_per_s += rates.succeeded.rate(number);
                sums.in_flight += stats.in_flight_count;
                sums.deferred += stats.deferred_count;
                sums.connections += stats.client_count;
                add_series(&mut sums.finished, &self.series_of(number, Measure::Finished, wanted));
                let sum = if is_dead_letter_channel(channel.name()) { &mut dead } else { &mut backlog };
                sum.add(&self.backlog_of(number, stats.depth, wanted));
            }
        }
        let mut all = dead;
        all.add(&backlog);
        (sums.waiting, sums.change_per_s, sums.waited) = (all.waiting, all.change_per_s, all.waited);
        (report.backlog, report.letters) =
            (Some(backlog), DeadLetters::merge(letters, DEAD_LETTER_QUEUES_MAX));
    }

    fn series_of(&self, number: u64, measure: Measure, wanted: &ReportQuery) -> Vec<f32> {
        self.charts.lock().read(number, measure, wanted.range, wanted.until)
    }

    /// The chart and the trend of a depth that is `waiting` now.
    fn backlog_of(&self, number: u64, waiting: u64, wanted: &ReportQuery) -> Backlog {
        let charts = self.charts.lock();
        let measured = charts.at(number, Measure::Waiting, self.now_ms() / STEP_MS).unwrap_or_default();
        Backlog {
            waiting,
            change_per_s: self.growth(&charts, number, f64::from(measured), None),
            waited: charts.read_waiting(number, wanted.range, wanted.until, waiting),
        }
    }
}

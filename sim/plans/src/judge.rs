//! Turns the ledger into figures and findings. Pure.

mod buffers;
mod conduct;
mod copies;
mod coverage;
mod failures;
mod jobs;
mod keys;
mod life;
mod seen;
mod work;

use bruit_wire::human::{bytes, count, counted, grouped};

pub use self::jobs::times_meant;
use crate::{
    figure::Figure,
    ledger::{Backlog, Delivered, Event, Ledger, is_made_up},
    loss::{self, Broadcast, Loss},
    outside::Via,
    plan::Plan,
    report::{ChannelReport, Report, Series},
    story,
    waits::{Axis, Waits, catch_ups, recovery},
};

/// A channel is behind while a message has been waiting for longer than this.
const LATE_MS: u64 = 1000;
/// About how many points a chart has.
const STEPS: u64 = 300;

/// A run at the moment when it is judged.
struct Run<'a> {
    plan: &'a Plan,
    ledger: &'a Ledger,
    now: u64,
    axis: Axis,
}

/// Judge a run. `done` is the file in which the program has logged its work.
pub fn report(plan: &Plan, seed: u64, ledger: &Ledger, now: u64, done: &str) -> Report {
    // The faults of `jobs` wait for the program, also beyond the plan's length.
    let overrun = ledger.ended.filter(|_| plan.aims_at_jobs()).unwrap_or(0);
    let (length_ms, bundle) = (overrun.max(plan.length.as_millis() as u64), plan.bundle());
    let step_ms = length_ms.div_ceil(STEPS * 1000).max(1) * 1000;
    let axis = Axis { step_ms, steps: (now / step_ms).clamp(1, 10 * STEPS) as usize };
    let run = Run { plan, ledger, now, axis };
    let mut report = Report {
        plan: plan.name.clone(),
        simulated: plan.is_simulated(),
        seed,
        length_ms,
        nodes: plan.nodes.iter().map(|(name, _)| name.clone()).collect(),
        bundle,
        faults: ledger.faults.values().map(|(fault, _)| fault.line()).collect(),
        struck: ledger.faults.values().map(|(fault, _)| fault.kind).collect(),
        published: ledger.acknowledged.values().flatten().map(|it| it.bodies.len() as u64 * bundle).sum(),
        refused: ledger.refused,
        slowest_publish_ms: ledger.slowest_publish,
        events: unscaled_events(plan, ledger),
        repeated_messages: ledger.repeats.clone(),
        ..Report::default()
    };
    report.timeline.step_ms = step_ms;
    report.timeline.outages.clone_from(&ledger.outages);
    let faults = ledger.faults.values().map(|(it, end)| (it.at.as_millis() as u64, *end, it.to_string()));
    report.timeline.faults = faults.collect();
    for queue in &loss::channels(plan, ledger) {
        report.judge_channel(&run, queue);
    }
    report.judge_buffers(&run);
    report.judge_copies(&run);
    report.events.sort_by_key(|event| event.at_ms);
    report.judge_conduct(&run);
    let mut log = work::Log::parse(done);
    log.resolve_keys(&run);
    report.judge_work(&run, &log);
    if plan.tests_program() {
        report.note_unconfirmed(&run);
        report.judge_failures(&run);
        report.judge_coverage(&run, &log);
        report.note_unfinished(&run);
    }
    report.judge_figures(plan);
    report.verdict = verdict(plan, &report, ledger);
    report
}

/// A node whose disk is scaled down quotes sizes that the plan does not have.
fn unscaled_events(plan: &Plan, ledger: &Ledger) -> Vec<Event> {
    let mut events = ledger.events.clone();
    for (event, name) in ledger.full_disks.iter().filter(|_| plan.disk_scale() > 1) {
        let Some(node) = plan.nodes.iter().position(|(it, _)| it == name) else { continue };
        let min_free = plan.config_of(node).journal.min_free_bytes >> 20;
        events[*event].text =
            format!("{name} refuses publishes: disk full, since {min_free} MiB are to stay free");
    }
    events
}

/// Whether advice about NSQ's libraries applies to a channel. The user's program counts before the plan's consumers.
fn is_consumed_over_nsq(ledger: &Ledger, queue: &str) -> bool {
    if let Some(via) = ledger.outside.consumed.get(queue) {
        return *via == Via::Nsq;
    }
    let speak_http = ledger.conduct.channels.get(queue).is_some_and(|it| it.speak_http);
    !speak_http && !ledger.messages(queue).any(|it| is_made_up(&it.id))
}

fn verdict(plan: &Plan, report: &Report, ledger: &Ledger) -> String {
    let outcome = match (report.counts_losses(), report.not_counted.is_empty()) {
        (true, true) => "Nothing is lost",
        (true, false) => "Some channels are not counted, and the others lose nothing",
        (false, _) => "Losses are not counted, and all else goes as expected",
    };
    match ledger.faults.values().map(|(fault, _)| fault).max_by_key(|fault| fault.lasts) {
        Some(longest) if ledger.faults.len() <= 3 => {
            let is_of_region = longest.nodes().iter().any(|node| plan.is_in_region(*node, &longest.name));
            format!("{outcome} when {}.", longest.clause(is_of_region))
        }
        Some(_) => format!("{outcome} through {} faults.", ledger.faults.len()),
        None => format!("{outcome} while nothing fails."),
    }
}

impl Report {
    /// Tell what has happened to the messages of one job, unless an earlier finding has an example.
    fn illustrate(&mut self, run: &Run<'_>, queue: &str, job: &[&Delivered]) {
        self.example.get_or_insert_with(|| story::of_job(run.ledger, queue, job));
    }

    fn note_unconfirmed(&mut self, run: &Run<'_>) {
        for (topic, messages) in &run.ledger.amqp.unconfirmed {
            self.notes.push(format!(
                "{topic}: {} published without confirms. Such a message may be lost unnoticed, and is not in \
                 CHAOS_PUBLISHED_FILE: turn on publisher confirms",
                counted(*messages, "message")
            ));
        }
    }

    fn judge_figures(&mut self, plan: &Plan) {
        if self.published == 0 && self.channels.values().all(|channel| channel.published == 0) {
            let hint = if plan.is_simulated() {
                ""
            } else {
                ": have the program publish, or add [producers] to a plan"
            };
            self.fail("tested", &format!("nothing was published, so nothing was tested{hint}"));
        }
        for (&figure, &(worst, _)) in &plan.expect {
            self.expected.insert(figure, worst);
            if self.figure(figure) > worst && figure != Figure::Lost {
                let (found, worst) = (figure.show(self.figure(figure)), figure.show(worst));
                self.fail(figure.key(), &format!("{}: {found}, expected at most {worst}", figure.key()));
            }
        }
    }

    fn judge_channel(&mut self, run: &Run<'_>, queue: &String) {
        let (ledger, bundle) = (run.ledger, self.bundle);
        let backlog = ledger.backlogs.as_ref().and_then(|all| all.get(queue)).copied().unwrap_or_default();
        let those = |holds: fn(&Delivered) -> bool| {
            ledger.messages(queue).filter(|it| holds(it)).count() as u64 * bundle
        };
        let acknowledged: u64 = ledger.publishes(queue).iter().map(|it| it.bodies.len() as u64).sum();
        let mut channel = ChannelReport {
            published: those(|_| true).max(acknowledged.max(backlog.left) * bundle),
            finished: those(|it| it.finished.is_some()),
            repeated: those(|it| it.repeated),
            lost: self.judge_losses(run, queue),
            dead: backlog.dead * bundle,
            left: backlog.left * bundle,
            ..ChannelReport::default()
        };
        let mut left = loss::waiting(run.plan, ledger, queue);
        if backlog.scheduled > 0 {
            left.retain(|it| it.sent.saturating_add(it.defer) <= run.now);
            self.notes
                .push(format!("{queue}: {} scheduled for later", counted(backlog.scheduled, "message")));
        }
        if backlog.is_behind || (backlog.is_paused && backlog.left > 0) {
            self.judge_backlog(run, queue, backlog);
        }
        if let Some(stripped) = ledger.stripped.get(queue) {
            let many = counted(stripped.len() as u64 * bundle, "message");
            self.fail("lost", &format!("{queue}: {many} arrived without the header of their publish"));
        }
        let late = those(|it| it.finished.is_some_and(|(_, attempt)| attempt > 5));
        if late > 0 && is_consumed_over_nsq(ledger, queue) {
            self.notes.push(format!(
                "{queue}: {} finished after five attempts. By default, pynsq and go-nsq drop those unhandled",
                counted(late, "message")
            ));
        }
        let waits = ledger.messages(queue).map(|it| (it.published, it.waited_until()));
        let waits = Waits::new(waits.chain(left.iter().map(|it| (it.sent, run.now))).collect());
        let series = series(run, queue, &waits);
        if ledger.channels.contains_key(queue) && !backlog.is_paused {
            channel.longest_wait_ms = waits.longest();
            channel.caught_up_ms = self.judge_recovery(run, queue, &waits, &series);
        }
        self.repeated += channel.repeated;
        self.longest_wait_ms = self.longest_wait_ms.max(channel.longest_wait_ms);
        self.caught_up_ms = self.caught_up_ms.max(channel.caught_up_ms);
        self.channels.insert(queue.clone(), channel);
        self.timeline.channels.insert(queue.clone(), series);
    }

    /// Return how many messages the channel has lost, if that can be told.
    fn judge_losses(&mut self, Run { plan, ledger, .. }: &Run<'_>, queue: &str) -> Option<u64> {
        let loss = loss::judge_and_tally(plan, ledger, queue, &mut self.checks);
        if let Loss::NotCounted(reason) = &loss {
            self.notes.push(format!("{queue}: losses are not counted, because {reason}"));
            self.not_counted.insert(queue.to_owned(), reason.to_string());
        }
        if let Some(Broadcast { published, missed }) = loss::of_broadcast(ledger, queue) {
            let [published, missed] = [published, missed].map(|messages| messages * self.bundle);
            self.notes.push(format!(
                "{queue}: its consumer has missed {} of the {} published since it first subscribed",
                count(missed),
                counted(published, "message")
            ));
        }
        let lost = loss.count()? * self.bundle;
        if lost > 0 {
            let bound = if matches!(loss, Loss::AtLeast(_)) { "at least " } else { "" };
            self.fail("lost", &format!("{queue}: {bound}{} acknowledged and lost", counted(lost, "message")));
        }
        self.lost += lost;
        Some(lost)
    }

    fn judge_backlog(&mut self, Run { plan, ledger, .. }: &Run<'_>, queue: &str, backlog: Backlog) {
        let full_line = plan.overloaded_line().map(|(node, rate)| {
            let load = bytes(plan.line_load());
            format!("The line of {node} may be full: it carries {rate}, and copies and deliveries need up to {load} a second")
        });
        let slow_consumers = if plan.is_simulated() {
            "Its consumers are too few or too slow to catch up within the plan"
        } else {
            "Its consumers are too slow, back off, or have deferred them"
        };
        let (why, matters) = match (ledger.channels.contains_key(queue), backlog.consumers) {
            _ if backlog.is_paused => ("It is paused", false),
            // A test of a producer needs no consumer, and a simulation has only those that it was given.
            (false, _) => ("It never had a consumer", !plan.producers.is_empty() && !plan.is_simulated()),
            (true, 0) if !is_consumed_over_nsq(ledger, queue) => ("Its consumers have not reconnected", true),
            (true, 0) => (
                "Its consumers have not reconnected; some libraries wait a minute (bruit help consuming)",
                true,
            ),
            _ if backlog.is_at_rate && ledger.policies_of(queue).any(|it| it.policy.key == "rate") => {
                ("The rate that the program has declared holds them back", false)
            }
            _ => (full_line.as_deref().unwrap_or(slow_consumers), true),
        };
        let text = format!("{queue}: {} left. {why}", counted(backlog.left * self.bundle, "message"));
        if matters { self.fail("left", &text) } else { self.notes.push(text) }
    }

    /// Say when a channel was behind, and why. Return the longest time that it took to catch up.
    fn judge_recovery(&mut self, run: &Run<'_>, queue: &str, waits: &Waits, series: &Series) -> u64 {
        let takes = run.plan.consumers.iter().filter(|it| it.queue == queue).map(|it| it.takes).max();
        let periods = waits
            .behind(LATE_MS.max(takes.unwrap_or_default().mul_f64(self.bundle as f64).as_millis() as u64));
        let over =
            catch_ups(&periods, 2 * LATE_MS, &self.timeline.faults).into_iter().filter(|at| *at < run.now);
        self.events.extend(over.map(|at_ms| Event { at_ms, text: format!("{queue} has caught up") }));
        let Some(worst) = periods.iter().max_by_key(|it| recovery(it, &self.timeline.faults)) else {
            return 0;
        };
        let took = recovery(worst, &self.timeline.faults);
        if worst.end >= run.now {
            self.still_behind_ms = self.still_behind_ms.max(took);
        }
        let [first, last] =
            [worst.start, worst.end].map(|at| ((at / run.axis.step_ms) as usize).min(run.axis.steps));
        let peak =
            (first..last).max_by_key(|step| series.waiting[*step]).filter(|peak| *peak > first && took > 0);
        // `jobs` makes a backlog on purpose.
        if let Some(peak) = peak.filter(|_| !run.plan.aims_at_jobs()) {
            let mean = |rates: &[u64]| {
                grouped(rates[first..=peak].iter().sum::<u64>() as f64 / (peak + 1 - first) as f64)
            };
            let end = match worst.end {
                end if end >= run.now => "It does not catch up".to_owned(),
                end if end > self.length_ms => "It catches up only after the plan has ended".to_owned(),
                _ => format!("It catches up {} after the fault", Figure::CaughtUp.show(took)),
            };
            self.notes.push(format!(
                "{queue} falls behind by {}: its consumers finish {} a second, and {} arrive. {end}.",
                counted(series.waiting[peak], "message"),
                mean(&series.finished),
                mean(&series.published),
            ));
        }
        took
    }
}

fn series(Run { plan, ledger, axis, .. }: &Run<'_>, queue: &str, waits: &Waits) -> Series {
    let bundle = plan.bundle();
    let per_second =
        |counts: Vec<u64>| counts.iter().map(|count| count * bundle * 1000 / axis.step_ms).collect();
    let published = ledger.publishes(queue).iter().flat_map(|it| it.bodies.iter().map(|_| it.answered));
    Series {
        published: per_second(axis.tally(published)),
        finished: per_second(axis.tally(ledger.messages(queue).filter_map(|it| Some(it.finished?.0)))),
        waiting: waits.waiting(*axis).iter().map(|count| count * bundle).collect(),
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::{
        fault::{Fault, Kind, Target},
        plan::Mode,
        scene::Scene,
    };

    #[test]
    fn only_a_consumer_over_nsq_hears_of_nsqs_libraries() {
        for via in [Via::Nsq, Via::Http, Via::Fifo, Via::Amqp] {
            let mut scene = Scene::new("");
            scene.ledger.outside.note_consumer("orders/billing", via, 0);
            let (id, _) = scene.deliver("orders/billing", "a");
            scene.ledger.channel("orders/billing").entry(id).and_modify(|it| it.finished = Some((0, 6)));
            let notes = report(&scene.plan, 1, &scene.ledger, 0, "").notes;
            assert_eq!(notes.concat().contains("pynsq"), via == Via::Nsq);
        }
    }

    #[test]
    fn a_fault_that_has_waited_beyond_the_plan_has_its_real_time() {
        let mut scene = Scene::in_mode(Mode::Real { nodes: 3, has_program: true }, "faults = 'jobs'");
        let kill = Fault::new(Duration::from_hours(2), Kind::Kill, "program", Target::Program);
        scene.ledger.faults.insert(0, (kill, 7_200_000));
        scene.ledger.ended = Some(7_201_000);
        let report = report(&scene.plan, 1, &scene.ledger, 7_202_000, "");
        assert_eq!((report.faults, report.length_ms), (vec!["2h kill program".to_owned()], 7_201_000));
    }
}

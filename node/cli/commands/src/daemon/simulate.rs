//! `bruit simulate`: run a plan on simulated hosts, and report what its faults did.

use std::{
    path::{Path, PathBuf},
    process::ExitCode,
    sync::atomic::{AtomicU64, Ordering},
    thread,
    time::Duration,
};

use anyhow::{Context, Result, anyhow};
use bruit_plans::{
    plan::{Mode, Plan},
    render::annotations,
    report::Report,
};
use bruit_settings::SettingsError;
use bruit_simulate::command::{self, Effort, Outcome};
use bruit_tools::private;
use bruit_wire::{human::counted, show_duration};
use clap::Args;
use indicatif::{ProgressBar, ProgressStyle};
use parking_lot::Mutex;

use crate::terminal::{
    exit::{NOT_FOUND, UNHEALTHY},
    table::print,
};

/// The ending of a plan that was shrunk.
const SHRUNK: &str = "failed.toml";

/// Arguments of `bruit simulate`.
#[derive(Debug, Args)]
#[command(
    after_help = "Exits with 5 if an expectation is missed. See `bruit help simulating` and `bruit help plans`."
)]
pub(crate) struct SimulateArgs {
    /// A plan file, such as `bruit export --plan` writes
    plan: PathBuf,
    /// The seed to run, or the first of several [default: that of the plan, or 1]
    #[arg(long, value_name = "N")]
    seed: Option<u64>,
    /// Run this many seeds, on all cores
    #[arg(long, value_name = "N", default_value_t = 1, value_parser = clap::value_parser!(u64).range(1..=100_000))]
    seeds: u64,
    /// Show the results of another plan beside them
    #[arg(long, value_name = "PLAN")]
    compare: Option<PathBuf>,
    /// Tell the story of one message instead: longest_wait, repeated, lost, or a message's id
    #[arg(long, value_name = "WHAT", value_parser = subject, conflicts_with_all = ["seeds", "compare", "report"])]
    explain: Option<String>,
    /// Also write the report as .html, .json, .md or .xml (JUnit); may be repeated
    #[arg(long, value_name = "FILE", value_parser = report_path)]
    report: Vec<PathBuf>,
    /// Begin as soon as the nodes have started, while their copies are still on those that started first
    #[arg(long)]
    cold_start: bool,
    /// After a failure, do not look for the smallest plan that fails
    #[arg(long)]
    no_shrink: bool,
}

fn subject(text: &str) -> Result<String, &'static str> {
    let is_id = text.len() == 16 && text.bytes().all(|byte| byte.is_ascii_hexdigit());
    let is_known = is_id || ["longest_wait", "repeated", "lost"].contains(&text);
    is_known
        .then(|| text.to_lowercase())
        .ok_or("write longest_wait, repeated, lost, or an id of 16 hex digits")
}

fn report_path(text: &str) -> Result<PathBuf, &'static str> {
    let is_known = Path::new(text)
        .extension()
        .is_some_and(|ending| ["html", "json", "md", "xml"].iter().any(|it| ending == *it));
    is_known.then(|| text.into()).ok_or("the name has to end in .html, .json, .md or .xml")
}

/// Simulate a plan.
///
/// # Errors
/// A plan is invalid, its mesh does not come up, or a report cannot be written.
pub(crate) fn run(args: &SimulateArgs) -> Result<ExitCode> {
    let load = |path: &Path| {
        Plan::load(path, Mode::Simulation).map(|plan| if args.cold_start { plan } else { plan.warmed_up() })
    };
    let (plan, other) = match (load(&args.plan), args.compare.as_deref().map(load).transpose()) {
        (Err(one), Err(other)) => return Err(SettingsError([one.0, other.0].concat()).into()),
        (plan, other) => (plan?, other?),
    };
    for plan in [&plan].into_iter().chain(&other) {
        warn_of_cost(plan, args.seeds);
    }
    let first = args.seed.or(plan.seed).unwrap_or(1);
    if let Some(subject) = &args.explain {
        let Some(story) = command::run(&plan, first, Some(subject))?.story else {
            remark!("bruit: the run of seed {first} has no message to explain {subject} with");
            return Ok(NOT_FOUND.into());
        };
        return print(&story).map(|()| ExitCode::SUCCESS);
    }
    let mut report = sweep(&plan, first, args.seeds, |report| report.findings.is_empty())?;
    if let Some(other) = other {
        report.compared = Some(Box::new(sweep(&other, first, args.seeds, |it| it.seed != report.seed)?));
    }
    let has_passed = report.findings.is_empty();
    print(&format!("{}{}\n", report.to_text(), if has_passed { "passed" } else { "failed" }))?;
    save(&plan, &report, &args.report)?;
    if !has_passed
        && !args.no_shrink
        && !report.faults.is_empty()
        && !plan.name.ends_with(&format!(".{SHRUNK}"))
    {
        shrink(&plan, &report, &args.plan.with_extension(SHRUNK))?;
    }
    Ok(if has_passed { ExitCode::SUCCESS } else { UNHEALTHY.into() })
}

/// Say so before a simulation takes long. Without a terminal, nothing else is printed until it ends.
fn warn_of_cost(plan: &Plan, seeds: u64) {
    let seconds = plan.cost().as_secs_f64() * seeds.div_ceil(cores() as u64) as f64;
    let about = match seconds as u64 {
        0..120 => return,
        seconds @ 120..7200 => counted(seconds / 60, "minute"),
        seconds => counted(seconds / 3600, "hour"),
    };
    remark!(
        "bruit: {} may take about {about}: {} of {} for {}. Fewer nodes save the most time and memory",
        plan.name,
        counted(seeds, "run"),
        counted(plan.nodes.len() as u64, "node"),
        show_duration(plan.length),
    );
}

fn cores() -> usize {
    thread::available_parallelism().map_or(1, usize::from)
}

/// Write a report to each of `paths`. On GitHub, also mark its findings in the plan.
///
/// # Errors
/// A file cannot be written.
pub(crate) fn save(plan: &Plan, report: &Report, paths: &[PathBuf]) -> Result<()> {
    if std::env::var_os("GITHUB_ACTIONS").is_some_and(|value| value == "true") {
        print(&annotations(plan, report))?;
    }
    paths.iter().try_for_each(|path| write(path, &report.to_file(path)))
}

fn write(path: &Path, text: &str) -> Result<()> {
    // A report can quote bodies.
    private::write(path, text.as_bytes()).with_context(|| format!("cannot write {}", path.display()))
}

/// Run `count` seeds. Return the first report that is not `dull`, or else the first, with the spread of all.
fn sweep(plan: &Plan, first: u64, count: u64, dull: impl Fn(&Report) -> bool + Sync) -> Result<Report> {
    let (next, summaries, shown) = (AtomicU64::new(0), Mutex::new(Vec::new()), Mutex::new(None));
    let progress =
        progress(count, if count > 1 { "{pos} of {len} runs, {eta} left" } else { "simulating, {elapsed}" })?;
    let work = || {
        while let Some(nth) = Some(next.fetch_add(1, Ordering::Relaxed)).filter(|nth| *nth < count) {
            let Outcome { report, .. } = command::run(plan, first.wrapping_add(nth), None)?;
            summaries.lock().push(report.summary());
            let mut shown = shown.lock();
            *shown = shown.take().into_iter().chain([report]).min_by_key(|it| (dull(it), it.seed));
            progress.inc(1);
        }
        Ok(())
    };
    thread::scope(|scope| {
        let workers = Vec::from_iter((0..cores().min(count as usize)).map(|_| scope.spawn(work)));
        workers
            .into_iter()
            .try_for_each(|it| it.join().unwrap_or_else(|_| Err(anyhow!("the simulation has crashed"))))
    })?;
    let mut report = shown.into_inner().context("no seed has run")?;
    report.set_spread(&summaries.into_inner());
    Ok(report)
}

fn shrink(plan: &Plan, report: &Report, path: &Path) -> Result<()> {
    remark!(
        "bruit: looking for the smallest plan that fails, which takes many more runs; --no-shrink skips this"
    );
    let progress = progress(0, "shrinking, {elapsed}")?;
    let smallest =
        command::shrink(plan, report, Effort::Quick, &|plan| command::run(plan, report.seed, None));
    progress.finish_and_clear();
    let events = smallest.outcome.as_ref().map(|it| it.report.event_lines()).unwrap_or_default();
    print(&format!("\n{smallest}{events}"))?;
    match write(path, &smallest.plan.to_toml(report.seed)) {
        Ok(()) => drop(print(&format!("The smallest plan that still fails is in {}.\n", path.display()))?),
        // A read-only checkout must not turn a finding into a broken run.
        Err(error) => remark!("bruit: {error:#}"),
    }
    Ok(())
}

/// A line on standard error, if that is a terminal. It disappears when it is dropped.
fn progress(count: u64, template: &str) -> Result<ProgressBar> {
    let bar = ProgressBar::new(count).with_style(ProgressStyle::with_template(template)?);
    bar.enable_steady_tick(Duration::from_millis(500));
    Ok(bar)
}

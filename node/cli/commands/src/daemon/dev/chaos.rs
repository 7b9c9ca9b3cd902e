//! `bruit dev --chaos`: run a plan of faults against the user's program, and report how it coped.

use std::{
    ffi::OsString,
    hash::{BuildHasher, RandomState},
    path::{Path, PathBuf},
    process::{ExitCode, ExitStatus},
    time::Duration,
};

use anyhow::{Result, ensure};
use bruit_chaos::{Nemesis, Ports, Program};
use bruit_env::exit;
use bruit_plans::{
    fault::{Fault, Kind},
    plan::{Mode, Plan},
    report::Report,
};
use bruit_wire::{
    human::{count, counted, span},
    show_duration,
};
use clap::Args;
use tokio::{
    select,
    sync::oneshot,
    time::{Instant, sleep, timeout},
};

use super::{
    DevArgs,
    check::Check,
    command,
    nodes::{self, DataRoot},
    work_log::WorkLog,
};
use crate::{
    daemon::simulate,
    settings::SettingsError,
    terminal::{
        exit::UNHEALTHY,
        table::{self, Table},
    },
};

/// How long the program may take to connect.
const START_TIMEOUT: Duration = Duration::from_secs(60);

/// The flags of a run with faults.
#[derive(Debug, Args)]
#[command(next_help_heading = "Chaos testing (bruit help chaos)")]
pub(super) struct ChaosArgs {
    /// Inject faults: rough (the default), mild, jobs, or those of a plan file. demo also brings traffic
    #[arg(long = "chaos", id = "chaos", value_name = "PLAN", num_args = 0..=1, default_missing_value = "rough")]
    pub(super) plan: Option<PathBuf>,
    /// A shell command that checks the program's data once it has stopped. CHAOS_PUBLISHED_FILE lists the acknowledged messages
    #[arg(long, value_name = "COMMAND", requires = "chaos", value_parser = shell_command)]
    check: Option<OsString>,
    /// Fail the run if the check takes longer
    #[arg(long, value_name = "TIME", default_value = "60s", requires = "check", value_parser = bruit_wire::parse_duration)]
    check_timeout: Duration,
    /// Draw the same faults as an earlier run
    #[arg(long, value_name = "N", requires = "chaos")]
    seed: Option<u64>,
    /// Also write the report as JSON, or as .html, .md or .xml (JUnit); may be repeated
    #[arg(long, value_name = "FILE", requires = "chaos")]
    report: Vec<PathBuf>,
    /// Wait until the program exits by itself, as a test suite does, and send it no SIGTERM
    #[arg(long, requires = "command")]
    wait: bool,
}

/// An unset variable in a script must not make a check that always passes.
fn shell_command(text: &str) -> Result<OsString, &'static str> {
    if text.trim().is_empty() { Err("the command is empty") } else { Ok(text.into()) }
}

/// Run the plan at `path`.
///
/// # Errors
/// The plan is invalid, or the nodes or the program cannot be started.
pub(super) async fn run(
    args: &DevArgs,
    path: &Path,
    root: &DataRoot,
    mut signal: oneshot::Receiver<()>,
) -> Result<ExitCode> {
    let plan =
        Plan::load(path, Mode::Real { nodes: args.nodes.into(), has_program: !args.command.is_empty() })?;
    let plan =
        if plan.faults.iter().any(|it| depends_on_placement(&plan, it)) { plan.warmed_up() } else { plan };
    if plan.destroys_data() && args.data_path.is_some() {
        return Err(SettingsError(vec![format!(
            "{} destroys a data directory: leave out --data-path",
            plan.name
        )])
        .into());
    }
    let seed = args.chaos.seed.or(plan.seed).unwrap_or_else(|| RandomState::new().hash_one(0) % 1_000_000);
    let configs = plan.configs().zip(1..).map(|(planned, number)| {
        let mut config = nodes::on_loopback(planned.clone(), root.of_node(number), None);
        (config.hostname, config.mesh.profile) = (planned.hostname, planned.mesh.profile);
        config
    });
    let (nemesis, ports) = bruit_chaos::start(&plan, seed, configs.collect(), args.port).await?;
    say(&format!("{} in one process, {root}", counted(plan.nodes.len() as u64, "node")));
    let (length, msg_timeout) = (show_duration(plan.length), show_duration(plan.config.limits.msg_timeout));
    let length = if plan.aims_at_jobs() { format!("at least {length}") } else { length };
    say(&format!("{}, {length}, seed {seed}. A message times out after {msg_timeout} here.", path.display()));
    if args.chaos.wait {
        nemesis.examiner().note_wait();
    }
    let outcome = async {
        if !plan.warm_up().is_zero() {
            remark!("waiting {} for the copies to spread over the zones", show_duration(plan.warm_up()));
            ensure!(timeout(plan.warm_up(), &mut signal).await.is_err(), "interrupted before the plan began");
        }
        nemesis.prepare().await?;
        say(&format!("NSQD_TCP_ADDRESS={} NSQLOOKUPD_HTTP_ADDRESS={}", ports[0].tcp, ports[0].http));
        say(&format!("AMQP_URL={}", command::amqp_url(ports[0].tcp)));
        match nemesis.serve_viewers().await {
            Ok(address) => say(&super::map_at(address)),
            Err(error) => say(&format!("there is no map of this run: {error}")),
        }
        exercise(args, &plan, &nemesis, &ports, signal).await
    };
    let outcome = outcome.await;
    nemesis.stop().await?;
    let (mut report, status) = outcome?;
    let code = status.and_then(failure);
    show(&report, code);
    // The terminal has it beside the verdict, and files among their notes.
    report.notes.extend(report.unchecked());
    if let Some(code) = code {
        report.fail("program", &format!("the program exited with code {code}"));
    }
    simulate::save(&plan, &report, &args.chaos.report)?;
    Ok(code.unwrap_or(if report.findings.is_empty() { 0 } else { UNHEALTHY }).into())
}

/// Whether a fault takes a disk, or a whole zone while other nodes go on. Only that is worth a minute's wait for the copies.
fn depends_on_placement(plan: &Plan, fault: &Fault) -> bool {
    let is_hit = |node: usize| fault.nodes().contains(&node);
    let spared = Vec::from_iter((0..plan.nodes.len()).filter(|it| !is_hit(*it)).map(|it| &plan.nodes[it].1));
    match fault.kind {
        Kind::Destroy | Kind::Replace | Kind::Restore => true,
        Kind::Kill | Kind::PowerOff | Kind::Partition => {
            !spared.is_empty() && plan.nodes.iter().any(|(_, zone)| !spared.contains(&zone))
        }
        _ => false,
    }
}

/// Run the program through the faults. Return the report, and how the program exited.
async fn exercise(
    args: &DevArgs,
    plan: &Plan,
    nemesis: &Nemesis,
    ports: &[Ports],
    mut signal: oneshot::Receiver<()>,
) -> Result<(Report, Option<ExitStatus>)> {
    let done = WorkLog::new()?;
    let program = start_program(&args.command, ports, done.path())?;
    let (cut, cut_short) = exit::channel();
    let mut exited = false;
    let watch = async {
        exited = select! {
            biased;
            _ = &mut signal => false,
            Some(()) = async { program.as_ref()?.exited().await; Some(()) } => true,
        };
        cut.tell();
        std::future::pending().await
    };
    let play = async {
        select! {
            biased;
            () = cut_short.told() => {}
            () = nemesis.first_client() => {}
            () = async {}, if program.is_none() && plan.has_consumers() => {}
            () = sleep(START_TIMEOUT), if program.is_some() => {}
        }
        let began = Instant::now();
        nemesis.run(program.as_ref(), &cut_short, say).await?;
        let over = format!("the faults are over after {}", span(began.elapsed().as_millis() as u64));
        let was_cut = cut_short.is_told();
        if program.is_none() && !args.once {
            say(&format!("{over}; Ctrl-C ends the mesh and shows the report"));
            cut_short.told().await;
        }
        if args.chaos.wait && !was_cut {
            say(&format!("{over}; waiting for the program to exit"));
            cut_short.told().await;
        }
        if !cut_short.is_told() {
            say(&format!("{over}; up to {} to finish what is left", show_duration(plan.settle)));
            nemesis.examiner().awaited().iter().for_each(|line| say(line));
        }
        nemesis.settle(&cut_short).await?;
        nemesis.examiner().examine(&cut_short, say).await;
        anyhow::Ok(was_cut)
    };
    let was_cut = select! {
        biased;
        played = play => played?,
        never = watch => never,
    };
    let status = async { nemesis.examiner().terminate(program.as_ref()?).await }.await;
    if program.is_some() {
        nemesis.count_again().await;
    }
    if done.was_opened() {
        nemesis.examiner().note_opened_log();
    }
    let check =
        args.chaos.check.as_deref().map(|line| Check::prepare(line, args.chaos.check_timeout, nemesis));
    let check = check.transpose()?;
    // Before the check, whose own requests are not the program's.
    let mut log = done.read()?;
    if let Some(program) = &program {
        log = program.without_rewritten(&log);
    }
    let mut report = nemesis.report(&log, exited && was_cut);

    // Work on the plan's messages speaks for itself. A program that brings its own may be a test suite, which only its exit
    // code or a check can judge.
    let has_verdict = status.is_some_and(|status| status.success() || failure(status).is_some());
    let needs_verdict = args.chaos.wait || !(plan.has_producers() || check.is_some());
    if program.is_some() && needs_verdict && !has_verdict {
        report.fail(
            "program",
            "the program was cut off, so its result is unknown. Run a test suite to its end with --wait, and have a \
             service exit with 0 on SIGTERM",
        );
    }
    if program.is_some() && signal.is_terminated() {
        let remark = "the run was interrupted, so it says little about the program";
        // Without `--check`, a signal is an ordinary way to end a run.
        match check {
            Some(_) => report.fail("run", remark),
            None => report.notes.push(remark.to_owned()),
        }
    }
    if exited && was_cut && status.and_then(failure).is_some() {
        let advice = "if a supervisor restarts your program in production, run it as: sh -c 'until PROGRAM; do :; done'";
        report.notes.extend((!report.faults.is_empty()).then(|| advice.to_owned()));
    }
    if let Some(check) = check {
        say("running the check");
        let interrupted =
            async { if signal.is_terminated() { std::future::pending().await } else { signal.await } };
        check.run(ports, interrupted, &mut report).await?;
    }
    Ok((report, status))
}

fn start_program(words: &[OsString], ports: &[Ports], done: &Path) -> Result<Option<Program>> {
    let Some(mut command) = command::with_addresses(words, ports) else { return Ok(None) };
    command.env("CHAOS_DONE_FILE", done);
    Ok(Some(Program::new(command, Some(done))?))
}

/// The exit code of a program that failed. Ending on SIGTERM is not a failure.
fn failure(status: ExitStatus) -> Option<u8> {
    command::exit_code(status).filter(|code| ![0, 143].contains(code))
}

fn show(report: &Report, code: Option<u8>) {
    let mut table = Table::new(&["CHANNEL", "PUBLISHED", "FINISHED", "REPEATED", "DEAD", "LEFT"]);
    for (name, it) in &report.channels {
        let [published, finished, repeated, dead, left] =
            [it.published, it.finished, it.repeated, it.dead, it.left].map(count);
        table.row([name.clone(), published, finished, repeated, dead, left]);
    }
    say(&format!(
        "\n{}refused publishes: {}; longest wait: {}",
        table.render(),
        count(report.refused),
        span(report.longest_wait_ms)
    ));
    say(&format!(
        "on one disk only: {}; caught up after: {}{}",
        count(report.on_one_disk),
        if report.is_still_behind() { "not in " } else { "" },
        span(report.caught_up_ms)
    ));
    report.notes.iter().chain(&report.traffic()).chain(&report.coverage()).for_each(|line| say(line));
    if !report.findings.is_empty() {
        say(&format!("\n{}", report.findings.join("\n")));
    }
    if let Some(example) = &report.example {
        say(example.trim_end());
    }
    if report.failed.contains(&"check") {
        say(&format!("--seed {} draws these faults again, though their times may differ:", report.seed));
        report.faults.iter().for_each(|fault| say(&format!("  {fault}")));
    }
    if let Some(unchecked) = report.unchecked().filter(|_| code.is_none() && report.findings.is_empty()) {
        say(&unchecked);
    }
    match code {
        Some(code) => say(&format!("failed: the program exited with code {code}")),
        None => say(if report.findings.is_empty() { "passed" } else { "failed" }),
    }
}

fn say(line: &str) {
    // A closed pipe must not end the run: the exit code and the report's file still count.
    let _ = table::print(&format!("{line}\n"));
}

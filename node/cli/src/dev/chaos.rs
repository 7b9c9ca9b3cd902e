//! `bruit dev --chaos`: run a plan of faults against the user's program, and report how it coped.

use std::{
    collections::BTreeMap,
    ffi::OsString,
    hash::{BuildHasher, RandomState},
    net::SocketAddr,
    os::unix::process::ExitStatusExt,
    path::{Path, PathBuf},
    process::{Command, ExitCode, ExitStatus},
    time::Duration,
};

use anyhow::{Context, Result, ensure};
use bruit_access::http_client::HttpServer;
use bruit_chaos::{Backlog, Nemesis, Plan, Program, Report, Surroundings};
use bruit_env::exit::{self, Exiting};
use bruit_node::Config;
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
    nodes::{self, DataRoot},
};
use crate::{
    UNHEALTHY, definitions,
    http::Http,
    queues,
    settings::{Flags, Settings, SettingsError},
    table::{self, Table},
    text,
};

const PLAN_MAX: u64 = 1 << 20;
/// Largest file of message bodies, or of logged work.
const FILE_MAX: u64 = 1 << 30;
/// How long the nodes may take to find each other, and the program to connect.
const START_TIMEOUT: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// Words in the names of settings that would tie a plan to a machine, or hide the traffic from the report.
const FORBIDDEN: [&str; 14] = [
    "address", "port", "endpoint", "join", "path", "file", "config", "secret", "tls", "auth", "snappy",
    "deflate", "gossip", "drain",
];

/// The flags of a run with faults.
#[derive(Debug, Args)]
#[command(next_help_heading = "Chaos testing (bruit help testing)")]
pub(super) struct ChaosArgs {
    /// Inject faults: rough (the default), mild, or those of a plan file
    #[arg(long = "chaos", id = "chaos", value_name = "PLAN", num_args = 0..=1, default_missing_value = "rough")]
    pub(super) plan: Option<PathBuf>,
    /// Draw the same faults as an earlier run
    #[arg(long, value_name = "N", requires = "chaos")]
    seed: Option<u64>,
    /// TCP port of the first node; its HTTP port and those of the other nodes follow
    #[arg(long, requires = "chaos", value_parser = clap::value_parser!(u16).range(1..=65_000))]
    port: Option<u16>,
    /// Also write the report as JSON
    #[arg(long, value_name = "FILE", requires = "chaos")]
    report: Option<PathBuf>,
    /// Your program. It finds the first node in NSQD_TCP_ADDRESS and NSQLOOKUPD_HTTP_ADDRESS
    #[arg(last = true, requires = "chaos")]
    command: Vec<OsString>,
}

/// Run the plan at `path`.
///
/// # Errors
/// The plan is invalid, or the nodes or the program cannot be started.
pub(super) async fn run(
    args: &DevArgs,
    path: &Path,
    root: &DataRoot,
    signal: oneshot::Receiver<()>,
) -> Result<ExitCode> {
    let (plan, text) = read_plan(args, path)?;
    let seed = args.chaos.seed.unwrap_or_else(|| RandomState::new().hash_one(0) % 1_000_000);
    let base = resolve(&plan.settings)?.config;
    let configs = plan.nodes.iter().zip(1..).map(|((name, zone), number)| {
        let config = nodes::on_loopback(base.clone(), root.of_node(number), None);
        Config { hostname: name.clone(), topology_zone: zone.clone(), ..config }
    });
    let nemesis = Nemesis::start(&plan, seed, configs.collect(), args.chaos.port).await?;
    say(&format!("{} in one process, {root}", counted(plan.nodes.len() as u64, "node")));
    let (length, msg_timeout) = (show_duration(plan.length), show_duration(base.limits.msg_timeout));
    say(&format!("{}, {length}, seed {seed}. A message times out after {msg_timeout} here.", path.display()));
    let outcome = async {
        timeout(START_TIMEOUT, prepare(&nemesis, &text))
            .await
            .context("the nodes do not find each other")??;
        exercise(args, &plan, &nemesis, signal).await
    };
    let outcome = outcome.await;
    nemesis.stop().await?;
    let (report, status) = outcome?;
    let code = status.and_then(failure);
    show(&report, code);
    if let Some(path) = &args.chaos.report {
        std::fs::write(path, serde_json::to_vec_pretty(&report)?)
            .with_context(|| format!("cannot write {}", path.display()))?;
    }
    Ok(code.unwrap_or(if report.findings.is_empty() { 0 } else { UNHEALTHY }).into())
}

fn read_plan(args: &DevArgs, path: &Path) -> Result<(Plan, String), SettingsError> {
    let name = path.display();
    let text = match path.to_str() {
        Some(built_in @ ("mild" | "rough")) => Ok(format!("faults = {built_in:?}")),
        _ => text::read(path, PLAN_MAX),
    };
    let text = text.map_err(|error| {
        SettingsError(vec![format!("cannot read {name}: {error}; name a plan file, mild or rough")])
    })?;
    let around = Surroundings {
        nodes: args.nodes.into(),
        has_program: !args.chaos.command.is_empty(),
        read: &|file| text::read(&path.with_file_name(file), FILE_MAX),
        check: &|settings| resolve(settings).map_or_else(|problems| problems.0, |resolved| resolved.warnings),
    };
    let locate = |(line, problem)| format!("{name}:{line}: {problem}");
    let plan = Plan::parse(&text, &around)
        .map_err(|problems| SettingsError(problems.into_iter().map(locate).collect()))?;
    if plan.destroys_data() && args.data_path.is_some() {
        return Err(SettingsError(vec![format!("{name} destroys a data directory: leave out --data-path")]));
    }
    Ok((plan, text))
}

/// Read a plan's settings as a node reads its environment.
fn resolve(settings: &BTreeMap<String, String>) -> Result<Settings, SettingsError> {
    let forbidden = settings.keys().filter(|name| {
        name.to_lowercase().split('_').any(|word| FORBIDDEN.iter().any(|it| word.starts_with(it)))
    });
    let problems = Vec::from_iter(forbidden.map(|name| format!("{name} cannot be set in a plan")));
    if !problems.is_empty() {
        return Err(SettingsError(problems));
    }
    let mut all = BTreeMap::from([("msg_timeout", "5s"), ("snappy", "false"), ("deflate", "false")]);
    all.extend(settings.iter().map(|(name, value)| (name.as_str(), value.as_str())));
    let variable =
        |(name, value): (&str, &str)| (format!("BRUIT_{}", name.to_uppercase()).into(), value.into());
    Settings::resolve(&Flags::default(), all.into_iter().map(variable))
}

/// Wait until the nodes know each other, and give each the plan's topics and policies.
async fn prepare(nemesis: &Nemesis<'_>, plan: &str) -> Result<()> {
    for http in nemesis.direct().into_iter().map(client) {
        while !is_whole(nemesis, &http).await? {
            sleep(POLL_INTERVAL).await;
        }
        definitions::create(&http, plan).await.map_err(|error| SettingsError(vec![format!("{error:#}")]))?;
    }
    Ok(())
}

async fn is_whole(nemesis: &Nemesis<'_>, http: &Http) -> Result<bool> {
    Ok(http.json("/nodes").await?["producers"].as_array().map(Vec::len) == Some(nemesis.tcp.len()))
}

/// Run the program through the faults. Return the report, and how the program exited.
async fn exercise(
    args: &DevArgs,
    plan: &Plan,
    nemesis: &Nemesis<'_>,
    signal: oneshot::Receiver<()>,
) -> Result<(Report, Option<ExitStatus>)> {
    let done = tempfile::NamedTempFile::new()?;
    let program = start_program(&args.chaos.command, nemesis, done.path())?;
    let (cut, cut_short) = exit::channel();
    let mut exited = false;
    let watch = async {
        exited = select! {
            biased;
            _ = signal => false,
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
        nemesis.run(program.as_ref(), &cut_short, say).await?;
        let was_cut = cut_short.is_told();
        if program.is_none() && !args.once {
            say("the faults are over; Ctrl-C ends the mesh and shows the report");
            cut_short.told().await;
        }
        anyhow::Ok((settle(plan, nemesis, &cut_short).await?, was_cut))
    };
    let (backlogs, was_cut) = select! {
        biased;
        played = play => played?,
        never = watch => never,
    };
    let status = async { program.as_ref()?.terminate().await }.await;
    Ok((nemesis.report(&backlogs, &text::read(done.path(), FILE_MAX)?, exited && was_cut), status))
}

fn start_program(words: &[OsString], nemesis: &Nemesis<'_>, done: &Path) -> Result<Option<Program>> {
    let (tcp, http) =
        (Vec::from_iter(nemesis.tcp.iter().map(ToString::to_string)), nemesis.http[0].to_string());
    say(&format!("NSQD_TCP_ADDRESS={} NSQLOOKUPD_HTTP_ADDRESS={http}", tcp[0]));
    let [name, arguments @ ..] = words else { return Ok(None) };
    let mut command = Command::new(name);
    command.args(arguments).env("NSQD_TCP_ADDRESS", &tcp[0]).env("NSQD_TCP_ADDRESSES", tcp.join(","));
    command
        .env("NSQLOOKUPD_HTTP_ADDRESS", &http)
        .env("NSQD_HTTP_ADDRESS", &http)
        .env("CHAOS_DONE_FILE", done);
    Program::new(command).map(Some)
}

/// Give consumers time to catch up, and return what is left then.
async fn settle(
    plan: &Plan,
    nemesis: &Nemesis<'_>,
    cut_short: &Exiting,
) -> Result<BTreeMap<String, Backlog>> {
    if !cut_short.is_told() {
        say(&format!("the faults are over; up to {} to finish what is left", show_duration(plan.settle)));
    }
    let (http, began) = (client(*nemesis.direct().first().context("no node is running")?), Instant::now());
    loop {
        sleep(POLL_INTERVAL).await;
        let since_ms = began.elapsed().as_millis() as u64;
        let (is_whole, queues) = (is_whole(nemesis, &http).await?, queues::all(&http).await?);
        let mut backlogs: BTreeMap<String, Backlog> = BTreeMap::new();
        for (topic, channel) in queues.channels() {
            let (left, load) = (channel.load.unread(), &channel.load);
            let living = channel.name.strip_suffix(".dead");
            let backlog =
                backlogs.entry(format!("{}/{}", topic.name, living.unwrap_or(&channel.name))).or_default();
            if living.is_some() {
                backlog.dead = left;
            } else {
                let is_behind = left > 0 && load.oldest_ms.is_none_or(|age| age + 100 >= since_ms);
                *backlog = Backlog { left, is_behind, consumers: load.consumers, dead: backlog.dead };
            }
        }
        let is_over = cut_short.is_told() || began.elapsed() >= plan.settle;
        let is_done = queues.missing.is_empty() && backlogs.values().all(|backlog| !backlog.is_behind);
        if is_whole && (is_over || is_done) {
            return Ok(backlogs);
        }
        ensure!(began.elapsed() < plan.settle + START_TIMEOUT, "the nodes have not found each other again");
    }
}

fn client(address: SocketAddr) -> Http {
    Http::new(HttpServer::plain(address.into()))
}

/// The exit code of a program that failed. Ending on SIGTERM is not a failure.
fn failure(status: ExitStatus) -> Option<u8> {
    let code = status.code().or(status.signal().map(|signal| 128 + signal))?;
    u8::try_from(code).ok().filter(|code| ![0, 143].contains(code))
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
    report.notes.iter().chain(&report.findings).for_each(|line| say(line));
    match code {
        Some(code) => say(&format!("failed: the program exited with code {code}")),
        None => say(if report.findings.is_empty() { "passed" } else { "failed" }),
    }
}

fn say(line: &str) {
    // A closed pipe must not end the run: the exit code and the report's file still count.
    let _ = table::print(&format!("{line}\n"));
}

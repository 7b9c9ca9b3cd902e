//! One simulated run: a plan and a seed in, a report out.

use std::{
    future::pending,
    panic::{AssertUnwindSafe, catch_unwind},
    pin::Pin,
    rc::Rc,
    sync::Arc,
    time::Duration,
};

use anyhow::{Context, Result, ensure};
use bruit_chaos::{Nemesis, Plan, Report};
use bruit_env::exit;
use bruit_machine::{dice::Dice, disk::SimDisk, panics::PanicWatch};
use bruit_wire::human::span;
use futures_util::FutureExt;
use tokio::{
    runtime::Builder,
    select,
    task::LocalSet,
    time::{Instant, sleep, timeout},
    try_join,
};

use crate::{
    host::{SimHost, World, place},
    inspection::Inspection,
    mesh::Mesh,
};

/// How much longer than its plan a run may take, in simulated time.
const OVERTIME: Duration = Duration::from_secs(600);
const CHECK_INTERVAL: Duration = Duration::from_millis(250);
/// Most bytes on all disks together. They take twice as much memory.
const STORED_MAX: u64 = 1 << 30;
/// Above this many messages a second at one node, its CPU may matter.
const RATE_MAX: u64 = 50_000;

/// A user's test.
pub(crate) type Test<'a> = &'a dyn Fn(Mesh) -> Pin<Box<dyn Future<Output = ()>>>;

/// The result of a run.
#[derive(Debug)]
pub struct Outcome {
    pub report: Report,
    /// The story that was asked for, if there is such a message.
    pub story: Option<String>,
}

/// Simulate `plan` on this thread, and `explain` a figure or a message.
///
/// # Errors
/// The mesh does not come up.
pub fn run(plan: &Plan, seed: u64, explain: Option<&str>) -> Result<Outcome> {
    run_with(plan, seed, explain, None)
}

pub(crate) fn run_with(
    plan: &Plan,
    seed: u64,
    explain: Option<&str>,
    test: Option<Test<'_>>,
) -> Result<Outcome> {
    let panics = PanicWatch::new();
    let runtime = Builder::new_current_thread().enable_time().start_paused(true).build()?;
    let _context = runtime.enter();
    LocalSet::new().block_on(&runtime, async {
        let world = World::new();
        let started = timeout(OVERTIME, start(plan, seed, &world)).await.unwrap_or_else(|late| Err(late.into()));
        let (nemesis, disks) = started.context("the simulated mesh does not come up")?;
        let mut inspection = Inspection::new(SimHost::new(&world, "the audit", Dice::new(seed), None).env(), &disks);
        world.begin_plan();
        let (nemesis, mut guard) = (Rc::new(nemesis), Guard { world: &world, panics: &panics, disks, fullest: (0, 0) });
        let trouble = select! {
            biased;
            trouble = guard.watch(plan) => Some(trouble),
            never = nemesis.audit(&mut inspection).then(|()| pending()) => never,
            played = play(plan, seed, &nemesis, &world, test) => played.err().map(|error| Trouble::Failed(format!("{error:#}"))),
        };
        let mut report = nemesis.report("", false);
        if let Some(trouble) = guard.panic().or(trouble) {
            // What else went wrong follows from this.
            (report.findings, report.failed) = (vec![trouble.describe(&report, test.is_some())], vec!["run"]);
        }
        let (used, node) = guard.fullest;
        report.set_fullest_disk(&plan.nodes[node].0, used * plan.disk_scale(), plan.disk_of(node));
        if plan.messages() > RATE_MAX * plan.nodes.len() as u64 * plan.length.as_secs().max(1) {
            report.notes.push("CPU is not simulated, and a node may not manage this rate: bruit help sizing".to_owned());
        }
        Ok(Outcome { report, story: explain.and_then(|subject| nemesis.explain(subject)) })
    })
}

async fn start(plan: &Plan, seed: u64, world: &Arc<World>) -> Result<(Nemesis, Vec<SimDisk>)> {
    let (dice, scale, mut disks) = (Dice::new(seed), plan.disk_scale(), Vec::new());
    let mut nemesis =
        Nemesis::new(plan.clone(), seed, SimHost::new(world, "a client", dice.fork(0), None).env());
    for (config, position) in plan.configs().zip(1_u16..) {
        let host = SimHost::new(
            world,
            &config.hostname,
            dice.fork(position.into()),
            plan.disk_of(disks.len()).map(|size| size / scale),
        );
        disks.push(host.disk.clone());
        nemesis.add(place(config, position, scale), Box::new(host)).await?;
    }
    nemesis.prepare().await?;
    // Each seed's faults meet the nodes' timers in another phase.
    sleep(dice.fork(u64::MAX).millis(0, 1000)).await;
    Ok((nemesis, disks))
}

async fn play(
    plan: &Plan,
    seed: u64,
    nemesis: &Rc<Nemesis>,
    world: &Arc<World>,
    test: Option<Test<'_>>,
) -> Result<()> {
    let ((_kept, never), (end, ended)) = (exit::channel(), exit::channel());
    let faults = async { nemesis.run(None, &never, |_| {}).await.map(|()| end.tell()) };
    let test = async {
        let Some(test) = test else { return Ok(()) };
        let (mesh, began) = (Mesh::new(nemesis, world, ended), Instant::now());
        let running =
            catch_unwind(AssertUnwindSafe(|| test(mesh.clone()))).ok().context("the test has panicked")?;
        mesh.spawn("the test", running).await?;
        let has_met_faults = plan.schedule(seed).first().is_none_or(|first| first.at <= began.elapsed());
        ensure!(
            has_met_faults,
            "the test ended before the first fault: await mesh.settled() before asserting"
        );
        Ok(())
    };
    try_join!(biased; faults, test)?;
    nemesis.settle(&never).await
}

/// Ends a run that panics, outgrows the memory, or would never end.
struct Guard<'a> {
    world: &'a World,
    panics: &'a PanicWatch,
    disks: Vec<SimDisk>,
    /// The most bytes that a disk has held, and its position.
    fullest: (u64, usize),
}

enum Trouble {
    Failed(String),
    Panic(String),
    Spinning(Arc<str>),
    Overdue,
    TooBig,
}

impl Guard<'_> {
    async fn watch(&mut self, plan: &Plan) -> Trouble {
        // A rolling restart takes its time for each node.
        let deadline = Instant::now() + plan.length * plan.nodes.len() as u32 + plan.settle + OVERTIME;
        while Instant::now() < deadline {
            let used = Vec::from_iter(self.disks.iter().map(SimDisk::used_bytes));
            self.fullest = used.iter().copied().zip(0..).fold(self.fullest, Ord::max);
            let too_big = (used.iter().sum::<u64>() > STORED_MAX).then_some(Trouble::TooBig);
            if let Some(trouble) =
                self.panic().or(self.world.spinning.get().cloned().map(Trouble::Spinning)).or(too_big)
            {
                return trouble;
            }
            sleep(CHECK_INTERVAL).await;
        }
        Trouble::Overdue
    }

    fn panic(&self) -> Option<Trouble> {
        self.panics.take().into_iter().next().map(Trouble::Panic)
    }
}

impl Trouble {
    fn describe(self, report: &Report, is_test: bool) -> String {
        let blame = if is_test {
            ""
        } else {
            "\nThis is a bug in bruit. Please report it with the plan and the seed."
        };
        match self {
            Self::Failed(text) => text,
            Self::Panic(text) => text + blame,
            Self::Spinning(who) => format!("simulated time stands still, because {who} never waits{blame}"),
            Self::Overdue => {
                let who = if is_test {
                    "the test is still running"
                } else {
                    "a node is still stopping or starting"
                };
                format!(
                    "{who} more than {} after the plan has ended{blame}",
                    span(OVERTIME.as_millis() as u64)
                )
            }
            Self::TooBig => {
                let deepest =
                    report.channels.iter().max_by_key(|(_, it)| it.published.saturating_sub(it.finished));
                let name = deepest.map_or("a topic without channels", |(queue, _)| queue);
                format!(
                    "the simulated disks need more than 2 GiB of memory; the largest backlog is that of {name}"
                )
            }
        }
    }
}

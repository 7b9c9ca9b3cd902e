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
use bruit_chaos::Nemesis;
use bruit_env::exit;
use bruit_gossip::Secret;
use bruit_machine::{dice::Dice, disk::SimDisk, panics::PanicWatch};
use bruit_plans::{plan::Plan, report::Report};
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
    host::{DATA, SimHost, World, place},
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

    // With a paused clock, tokio jumps to the next timer whenever all tasks wait.
    let runtime = Builder::new_current_thread().enable_time().start_paused(true).build()?;
    let _context = runtime.enter();
    LocalSet::new().block_on(&runtime, simulate(plan, seed, explain, test, &panics))
}

async fn simulate(
    plan: &Plan,
    seed: u64,
    explain: Option<&str>,
    test: Option<Test<'_>>,
    panics: &PanicWatch,
) -> Result<Outcome> {
    let world = World::new();
    let started = timeout(OVERTIME, start(plan, seed, &world)).await.unwrap_or_else(|late| Err(late.into()));
    let (nemesis, disks) = started.context("the simulated mesh does not come up")?;
    let nemesis = Rc::new(nemesis);
    let auditor = SimHost::new(&world, "the audit", Dice::new(seed), None).env();
    let mut inspection = Inspection::new(auditor, &disks);
    world.begin_plan();

    // The run lasts until the plan is played out, unless the guard ends it. The audit only reads along.
    let mut guard = Guard { world: &world, panics, disks, fullest: Usage::default() };
    let trouble = select! {
        biased;
        trouble = guard.watch(plan) => Some(trouble),
        never = nemesis.audit(&mut inspection).then(|()| pending()) => never,
        played = play(plan, seed, &nemesis, &world, test) => played.err().map(Trouble::from),
    };

    let mut report = nemesis.report("", false);
    if let Some(trouble) = guard.panic().or(trouble) {
        // What else went wrong follows from this.
        report.findings = vec![trouble.describe(&report, test.is_some())];
        report.failed = vec!["run"];
    }
    let Usage { bytes, node } = guard.fullest;
    report.set_fullest_disk(&plan.nodes[node].0, bytes * plan.disk_scale(), plan.disk_of(node));
    if plan.messages() > RATE_MAX * plan.nodes.len() as u64 * plan.length.as_secs().max(1) {
        let note = "CPU is not simulated, and a node may not manage this rate: bruit help sizing";
        report.notes.push(note.to_owned());
    }
    Ok(Outcome { report, story: explain.and_then(|subject| nemesis.explain(subject)) })
}

/// Start the nodes and clients. Return them with the nodes' disks, in the order of the plan.
async fn start(plan: &Plan, seed: u64, world: &Arc<World>) -> Result<(Nemesis, Vec<SimDisk>)> {
    // Each host draws from dice of its own, so that one more node does not change what the others do.
    let dice = Dice::new(seed);
    let clients = SimHost::new(world, "a client", dice.fork(0), None).env();
    let mut nemesis = Nemesis::new(plan.clone(), seed, clients);

    // A large plan runs with fewer and smaller messages, and with disks that are smaller by the same factor. The report scales back.
    let scale = plan.disk_scale();
    let mut disks = Vec::new();
    let nodes = plan.configs().count();
    let begins_alone = nodes > 1 && (0..nodes).filter(|node| !plan.adds(*node)).count() == 1;
    for (mut config, position) in plan.configs().zip(1_u16..) {
        // Real hosts need one. Nothing else tells a node without peers that it is meant to have some.
        config.mesh.secret = begins_alone.then(|| Secret::new([1; 32]));
        let disk_size = plan.disk_of(disks.len()).map(|size| size / scale);
        let host = SimHost::new(world, &config.hostname, dice.fork(position.into()), disk_size);
        disks.push(host.disk.clone());
        nemesis.add(place(config, position, scale), Box::new(host)).await?;
    }
    nemesis.add_buffers(|name| {
        let dice = dice.fork(bruit_plans::ledger::fingerprint(name.as_bytes()));
        Ok((Box::new(SimHost::new(world, &format!("{name}.buffer"), dice, None)), DATA.into()))
    })?;
    // Even a sleep of no time would change the runs that are recorded.
    if !plan.warm_up().is_zero() {
        sleep(plan.warm_up()).await;
    }
    nemesis.prepare().await?;

    // Each seed's faults meet the nodes' timers in another phase.
    sleep(dice.fork(u64::MAX).millis(0, 1000)).await;
    Ok((nemesis, disks))
}

/// Run the faults and the user's test side by side, and then let the mesh settle.
async fn play(
    plan: &Plan,
    seed: u64,
    nemesis: &Rc<Nemesis>,
    world: &Arc<World>,
    test: Option<Test<'_>>,
) -> Result<()> {
    // Nobody presses Ctrl-C in a simulation. Dropping the sender would count as that.
    let (_interrupt, interrupted) = exit::channel();
    let (end_faults, faults_ended) = exit::channel();
    let faults = async { nemesis.run(None, &interrupted, |_| {}).await.map(|()| end_faults.tell()) };

    let test = async {
        let Some(test) = test else { return Ok(()) };
        let mesh = Mesh::new(nemesis, world, faults_ended);
        let began = Instant::now();
        let running =
            catch_unwind(AssertUnwindSafe(|| test(mesh.clone()))).ok().context("the test has panicked")?;
        mesh.spawn("the test", running).await?;

        // Such a test would pass whatever the faults do.
        let has_met_faults = plan.schedule(seed).first().is_none_or(|first| first.at <= began.elapsed());
        ensure!(
            has_met_faults,
            "the test ended before the first fault: await mesh.settled() before asserting"
        );
        Ok(())
    };

    try_join!(biased; faults, test)?;
    nemesis.settle(&interrupted).await
}

/// Ends a run that panics, outgrows the memory, or would never end.
struct Guard<'a> {
    world: &'a World,
    panics: &'a PanicWatch,
    disks: Vec<SimDisk>,
    /// The most that any disk has held.
    fullest: Usage,
}

/// How many bytes a node's disk holds. The larger one compares as greater.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Usage {
    bytes: u64,
    /// The node's position in the plan.
    node: usize,
}

/// Why a run has ended early.
enum Trouble {
    Failed(String),
    Panic(String),
    /// The tasks of this host run without ever waiting.
    Spinning(Arc<str>),
    Overdue,
    TooBig,
}

impl From<anyhow::Error> for Trouble {
    fn from(error: anyhow::Error) -> Self {
        Self::Failed(format!("{error:#}"))
    }
}

impl Guard<'_> {
    async fn watch(&mut self, plan: &Plan) -> Trouble {
        // A rolling restart takes its time for each node.
        let deadline = Instant::now() + plan.length * plan.nodes.len() as u32 + plan.settle + OVERTIME;
        while Instant::now() < deadline {
            let stored = self.measure_disks();
            let spinning = self.world.spinning.get().cloned().map(Trouble::Spinning);
            let too_big = (stored > STORED_MAX).then_some(Trouble::TooBig);
            if let Some(trouble) = self.panic().or(spinning).or(too_big) {
                return trouble;
            }
            sleep(CHECK_INTERVAL).await;
        }
        Trouble::Overdue
    }

    /// Note the fullest disk, and return the bytes on all of them.
    fn measure_disks(&mut self) -> u64 {
        let mut stored = 0;
        for (node, disk) in self.disks.iter().enumerate() {
            let bytes = disk.used_bytes();
            self.fullest = self.fullest.max(Usage { bytes, node });
            stored += bytes;
        }
        stored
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

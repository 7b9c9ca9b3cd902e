//! Run one seed, or many of them in parallel, and sum up the results. Shared by the commands that run seeds.

use std::{
    fmt,
    io::{self, Write},
    process::ExitCode,
    sync::{
        Mutex, PoisonError,
        atomic::{AtomicU64, Ordering},
    },
    thread,
    time::Duration,
};

use clap::Args;

/// A violation of an invariant.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Finding {
    /// The invariant.
    pub invariant: &'static str,
    /// What happened.
    pub text: String,
}

impl Finding {
    pub fn new(invariant: &'static str, text: impl Into<String>) -> Self {
        Self { invariant, text: text.into() }
    }
}

impl fmt::Display for Finding {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.invariant, self.text)
    }
}

/// Which seeds to run, and how.
#[derive(Debug, Args)]
pub struct Seeds {
    /// The seed to run, or the first one with --seeds.
    #[arg(long)]
    seed: Option<u64>,
    /// How many seeds to run, starting at --seed or 1.
    #[arg(long, conflicts_with = "trace")]
    seeds: Option<u64>,
    /// How many seeds to run in parallel.
    #[arg(long, default_value_t = 2)]
    workers: u64,
    /// Print every event of the run.
    #[arg(long)]
    trace: bool,
}

/// The result of a run, as a sweep needs it.
pub trait Outcome: fmt::Display {
    /// Totals over several runs, shown after the numbers of passed and failed runs.
    type Sum: Default + Send + fmt::Display;

    /// Whether there are no findings.
    fn is_good(&self) -> bool;

    /// Simulated time.
    fn took(&self) -> Duration;

    fn add_to(&self, sum: &mut Self::Sum);
}

impl Seeds {
    pub fn first(&self) -> u64 {
        self.seed.unwrap_or(1)
    }

    /// Return the number of seeds, if the command line gives one.
    pub const fn count(&self) -> Option<u64> {
        self.seeds
    }

    pub const fn workers(&self) -> u64 {
        self.workers
    }

    /// Return the default scenario. Many seeds take all scenarios in turn.
    pub const fn usual_scenario(&self) -> &'static str {
        if self.seeds.is_some() { "every" } else { "all" }
    }

    /// Run each seed with the next of the `scenarios`, of which there is at least one. `run` gets a seed, its
    /// scenario, and whether to print every event.
    ///
    /// # Errors
    /// When standard output cannot be written.
    pub fn run<S: Copy + Sync, V: Outcome>(
        &self,
        scenarios: &[S],
        run: impl Fn(u64, &S, bool) -> V + Sync,
    ) -> io::Result<ExitCode> {
        let jobs: Vec<(u64, S)> =
            (self.first()..).zip(scenarios.iter().copied().cycle()).take(self.wanted()).collect();
        match jobs.as_slice() {
            [(seed, scenario)] => {
                let verdict = run(*seed, scenario, self.trace);
                write!(io::stdout(), "{verdict}")?;
                Ok(exit_code(usize::from(!verdict.is_good())))
            }
            jobs => self.sweep(jobs, |(seed, scenario)| run(*seed, scenario, false)),
        }
    }

    fn wanted(&self) -> usize {
        usize::try_from(self.seeds.unwrap_or(1)).unwrap_or(usize::MAX)
    }

    /// Run all `jobs`, some in parallel. Each run is deterministic by itself, whatever its thread and whatever
    /// runs beside it.
    fn sweep<J: Sync, V: Outcome>(&self, jobs: &[J], run: impl Fn(&J) -> V + Sync) -> io::Result<ExitCode> {
        let next = AtomicU64::new(0);
        let done = Mutex::new(Done::<V::Sum>::default());
        let work = || -> io::Result<()> {
            loop {
                let index = usize::try_from(next.fetch_add(1, Ordering::Relaxed)).unwrap_or(usize::MAX);
                let Some(job) = jobs.get(index) else { return Ok(()) };
                let verdict = run(job);
                done.lock().unwrap_or_else(PoisonError::into_inner).add(&verdict, jobs.len())?;
            }
        };
        thread::scope(|scope| {
            let threads: Vec<_> = (0..self.workers.max(1)).map(|_| scope.spawn(work)).collect();
            // A panic outside a simulation is a bug in this program.
            let mut joined = threads.into_iter().map(|thread| thread.join());
            joined
                .try_for_each(|joined| joined.unwrap_or_else(|_| Err(io::Error::other("a worker panicked"))))
        })?;
        let Done { runs, failed, sum, seconds } = done.into_inner().unwrap_or_else(PoisonError::into_inner);
        writeln!(io::stdout(), "{} passed, {failed} failed; {sum}, {seconds:.0} s simulated", runs - failed)?;
        Ok(exit_code(failed))
    }
}

#[derive(Default)]
struct Done<S> {
    runs: usize,
    failed: usize,
    sum: S,
    seconds: f64,
}

impl<S> Done<S> {
    fn add<V: Outcome<Sum = S>>(&mut self, verdict: &V, of: usize) -> io::Result<()> {
        self.runs += 1;
        self.failed += usize::from(!verdict.is_good());
        self.seconds += verdict.took().as_secs_f64();
        verdict.add_to(&mut self.sum);
        if !verdict.is_good() {
            write!(io::stdout(), "{verdict}")?;
        }
        if self.runs.is_multiple_of(20) {
            writeln!(io::stdout(), "{} of {of} seeds, {} failed", self.runs, self.failed)?;
        }
        Ok(())
    }
}

fn exit_code(failed: usize) -> ExitCode {
    if failed == 0 { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}

/// Return the error for a scenario that does not exist.
pub fn no_scenario(name: &str) -> io::Error {
    io::Error::other(format!("there is no scenario {name:?}; see `bruit-sim list`"))
}

/// How many findings a verdict shows; the first is usually the cause of the others.
const SHOWN: usize = 8;

/// Write the first of a run's `findings`, and the command that repeats the run.
pub fn write_findings(f: &mut fmt::Formatter<'_>, findings: &[Finding], replay: &str) -> fmt::Result {
    for finding in findings.iter().take(SHOWN) {
        writeln!(f, "  {finding}")?;
    }
    if findings.len() > SHOWN {
        writeln!(f, "  and {} more", findings.len() - SHOWN)?;
    }
    if findings.is_empty() { Ok(()) } else { writeln!(f, "  replay: {replay}") }
}

//! Run one seed, or many of them in parallel, and sum up the results. Shared by the commands that run seeds.

use std::{
    env, fmt,
    io::{self, Write},
    iter,
    process::{Command, ExitCode},
    sync::{
        atomic::{AtomicU64, Ordering},
        mpsc,
    },
    thread,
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
    workers: usize,
    /// Print every event of the run.
    #[arg(long)]
    trace: bool,
}

/// The result of a run, as a sweep needs it.
pub trait Outcome: fmt::Display + Send {
    /// Whether there are no findings.
    fn is_good(&self) -> bool;

    /// The figures that a sweep adds up, each with the words that follow its total.
    fn figures(&self) -> Vec<(f64, &'static str)>;
}

impl Seeds {
    /// Return the number of seeds, if the command line gives one.
    pub const fn count(&self) -> Option<u64> {
        self.seeds
    }

    /// Return the seed, or the first one, if the command line gives it.
    pub const fn first(&self) -> Option<u64> {
        self.seed
    }

    /// Whether every event is to be printed.
    pub const fn is_traced(&self) -> bool {
        self.trace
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
    pub fn run<S: Sync, V: Outcome>(
        &self,
        scenarios: &[S],
        run: impl Fn(u64, &S, bool) -> V + Sync,
    ) -> io::Result<ExitCode> {
        let (first, count) = (self.seed.unwrap_or(1), self.seeds.unwrap_or(1));
        let run = |seed| run(seed, &scenarios[(seed - first) as usize % scenarios.len()], self.trace);
        if count == 1 {
            let verdict = run(first);
            write!(io::stdout(), "{verdict}")?;
            return Ok(exit_code(usize::from(!verdict.is_good())));
        }
        let (mut runs, mut failed, mut totals) = (0_usize, 0, Vec::new());
        self.each(count, run, |verdict| {
            runs += 1;
            let mut figures = verdict.figures();
            figures.iter_mut().zip(&totals).for_each(|((figure, _), (total, _))| *figure += total);
            totals = figures;
            if !verdict.is_good() {
                failed += 1;
                write!(io::stdout(), "{verdict}")?;
            }
            if runs.is_multiple_of(20) {
                writeln!(io::stdout(), "{runs} of {count} seeds, {failed} failed")?;
            }
            Ok(())
        })?;
        let totals: Vec<_> = totals.iter().map(|(total, what)| format!("{total:.0} {what}")).collect();
        writeln!(io::stdout(), "{} passed, {failed} failed; {}", runs - failed, totals.join(", "))?;
        Ok(exit_code(failed))
    }

    /// Run `count` seeds, some in parallel, and `take` the results as they come, until that fails. Each run is
    /// deterministic by itself, whatever its thread and whatever runs beside it.
    pub fn each<T: Send>(
        &self,
        count: u64,
        run: impl Fn(u64) -> T + Sync,
        take: impl FnMut(T) -> io::Result<()>,
    ) -> io::Result<()> {
        let (next, (sender, results)) = (AtomicU64::new(0), mpsc::channel());
        let work = |sender: mpsc::Sender<T>| {
            let indices = iter::repeat_with(|| next.fetch_add(1, Ordering::Relaxed));
            let mut seeds = indices.take_while(|at| *at < count).map(|at| self.seed.unwrap_or(1) + at);
            seeds.try_for_each(|seed| sender.send(run(seed)))
        };
        thread::scope(|scope| {
            for sender in vec![sender; self.workers.max(1)] {
                scope.spawn(|| work(sender));
            }
            results.into_iter().try_for_each(take)
        })
    }
}

fn exit_code(failed: usize) -> ExitCode {
    if failed == 0 { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}

/// How much of a long test to run: `long` if `ALL_TESTS` is set, as by `tests/run all`.
pub fn short_or_long<T>(short: T, long: T) -> T {
    if env::var_os("ALL_TESTS").is_some() { long } else { short }
}

/// The cases of a long test: all of them if `ALL_TESTS` is set, and otherwise every twelfth.
pub fn sample<T>(cases: impl IntoIterator<Item = T>) -> impl Iterator<Item = T> {
    cases.into_iter().step_by(short_or_long(12, 1))
}

/// A binary of the running test's package. `.cargo/rustc-wrapper` cannot pass `CARGO_BIN_EXE_*` on if the name has a hyphen.
pub fn own_binary(name: &str) -> Command {
    let test = env::current_exe().expect("the running test has a path");
    Command::new(
        test.ancestors().nth(5).expect("a test lies in <profile>/build/<package>/<hash>/out").join(name),
    )
}

/// Return the error for a scenario that does not exist.
pub fn no_scenario(name: &str) -> io::Error {
    io::Error::other(format!("there is no scenario {name:?}; see `bruit-sim list`"))
}

/// How many findings a verdict shows; the first is usually the cause of the others.
const SHOWN: usize = 8;

/// Write the first of a run's `findings`, and the command that repeats the run, with `replay` as its arguments.
pub fn write_findings(f: &mut fmt::Formatter<'_>, findings: &[Finding], replay: &str) -> fmt::Result {
    for finding in findings.iter().take(SHOWN) {
        writeln!(f, "  {finding}")?;
    }
    if findings.len() > SHOWN {
        writeln!(f, "  and {} more", findings.len() - SHOWN)?;
    }
    if findings.is_empty() { Ok(()) } else { writeln!(f, "  replay: cargo run --bin bruit-sim -- {replay}") }
}

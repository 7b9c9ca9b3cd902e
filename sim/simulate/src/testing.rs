//! Runs a user's test with many seeds, and explains the first that fails.

use std::{cell::RefCell, env, path::Path, rc::Rc};

use anyhow::{Context, Result, bail, ensure};
use bruit_plans::plan::{Mode, Plan};

use crate::{
    mesh::Mesh,
    run::{Test, run_with},
    shrink::{Effort, shrink},
};

/// Words of the panics of things that cannot work inside a simulation, and what to do instead.
const HINTS: [(&str, &str); 2] = [
    (
        "IO is disabled",
        "tokio::net does not work in a simulation. Give your client the stream of Net::connect, or test it on real \
         sockets with bruit dev --chaos.",
    ),
    (
        "scoped thread local",
        "turmoil's sockets do not work inside simulate. The crate bruit-turmoil adds nodes to a turmoil simulation.",
    ),
];

/// Run `test` against the mesh and the faults of a plan, once for each of `seeds` seeds.
///
/// `plan` is the path of a plan file, or `"mild"` or `"rough"` for three nodes with random faults. `BRUIT_SEED=17` in
/// the environment runs that seed alone. Call this from a plain `#[test]`: it brings its own runtime.
///
/// # Panics
/// The plan is invalid, the test or a handler panics, or the run misses an expectation of the plan. The message names
/// the seed and the faults that the failure needs.
#[track_caller]
pub fn simulate<F: Future<Output = ()> + 'static>(
    plan: impl AsRef<Path>,
    seeds: u64,
    test: impl Fn(Mesh) -> F,
) {
    simulate_adjusted(plan.as_ref(), |_| {}, seeds, test);
}

/// [`simulate`], with a change that no plan's file may make.
///
/// # Panics
/// As [`simulate`].
#[track_caller]
pub fn simulate_adjusted<F: Future<Output = ()> + 'static>(
    plan: &Path,
    adjust: fn(&mut Plan),
    seeds: u64,
    test: impl Fn(Mesh) -> F,
) {
    if let Err(failure) = search(plan, adjust, seeds, &|mesh| Box::pin(test(mesh))) {
        panic!("{failure:#}");
    }
}

fn search(path: &Path, adjust: fn(&mut Plan), count: u64, test: Test<'_>) -> Result<()> {
    ensure!(
        tokio::runtime::Handle::try_current().is_err(),
        "simulate brings its own runtime: call it from a plain #[test]. For nodes inside turmoil, use the crate \
         bruit-turmoil"
    );
    ensure!(count > 0, "0 seeds would test nothing");
    let mut plan = Plan::load(path, Mode::Test)?;
    adjust(&mut plan);
    let (first, count) = match env::var("BRUIT_SEED") {
        Ok(seed) => (seed.parse().context("BRUIT_SEED is not a number")?, 1),
        Err(_) => (plan.seed.unwrap_or(1), count),
    };
    for seed in (0..count).map(|nth| first.wrapping_add(nth)) {
        let names = RefCell::new(Rc::default());
        let test = |mesh: Mesh| {
            names.replace(mesh.names());
            test(mesh)
        };
        let run = |plan: &Plan| run_with(plan, seed, Some("repeated"), Some(&test));
        let outcome = run(&plan)?;
        let findings = outcome.report.findings.join("\n");

        // These mistakes are the test's own, so no search for the fewest faults would help.
        if let Some((_, hint)) = HINTS.iter().find(|(words, _)| findings.contains(words)) {
            bail!("seed {seed} fails: {findings}\n{hint}");
        }
        if let Some(mistake) = names.take().borrow().misspelt(&plan, &outcome.report) {
            bail!("{}", format!("seed {seed} fails: {mistake}\n{findings}").trim_end());
        }

        if outcome.report.findings.is_empty() {
            continue;
        }
        if run(&plan)?.report.to_text() != outcome.report.to_text() {
            bail!(
                "seed {seed} fails: {findings}\nA second run of that seed went differently, so the test is not deterministic. \
                 The usual causes are SystemTime, the order of a HashMap, select! without biased, and state that outlives a run."
            );
        }
        let smallest = shrink(&plan, &outcome.report, Effort::Quick, &run);
        let story = smallest.outcome.as_ref().unwrap_or(&outcome).story.as_deref().unwrap_or_default();
        bail!("seed {seed} fails (BRUIT_SEED={seed} repeats it): {findings}\n{smallest}{story}");
    }
    Ok(())
}

//! Compares one broker and its journal with plain lists, through random commands and crashes.
//!
//! A seed draws the [`steps`] of a case. The [`driver`] takes each step twice: in the [`lists`], and in a broker on a simulated
//! [`machine`]. [`compare`] says when the two agree.

mod compare;
mod driver;
mod lists;
mod machine;
mod steps;

use std::panic::catch_unwind;

use bruit_machine::{panics::PanicWatch, shrink};
use proptest::test_runner::{Config, RngSeed};

use self::{driver::Driver, steps::Step};

#[test]
fn a_broker_agrees_with_plain_lists() {
    // The variables of all property tests: PROPTEST_RNG_SEED and PROPTEST_CASES.
    let Config { rng_seed, cases, .. } = Config::default();
    let first = if let RngSeed::Fixed(seed) = rng_seed { seed } else { 1 };
    for seed in (first..).take(cases as usize) {
        let steps = steps::draw(seed);
        if let Some(why) = failure(seed, &steps) {
            panic!("{}", shrunk(seed, steps, why));
        }
    }
}

/// Run a case, and return the first panic of any of its tasks.
fn failure(seed: u64, steps: &[Step]) -> Option<String> {
    let watch = PanicWatch::new();
    drop(catch_unwind(|| {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_time().start_paused(true).build();
        runtime.unwrap().block_on(Driver::run(seed, steps));
    }));
    watch.take().into_iter().next()
}

/// Describe a failure by as few of its steps as still fail.
fn shrunk(seed: u64, mut steps: Vec<Step>, mut why: String) -> String {
    // Leaving out a step moves the crashes after it, so another round may get further.
    let mut before = usize::MAX;
    while steps.len() < before {
        before = steps.len();
        steps = shrink::fewest(steps, |fewer| failure(seed, fewer).map(|new| why = new).is_some());
    }
    let steps = Vec::from_iter(steps.iter().map(|step| format!("  {step:?}"))).join("\n");
    format!(
        "PROPTEST_RNG_SEED={seed} PROPTEST_CASES=1 fails, and these of its steps are enough:\n{steps}\n{why}"
    )
}

//! I22: the same seed is the same run, to the byte, in this process and in any other.

use bruit_node::Policy;
use bruit_sim::{
    process::{Life, Process, bruit},
    run::{Verdict, run, run_software},
    scenario::{Scenario, regressions::REGRESSIONS},
};
use bruit_sweep::{Outcome, sample};

use crate::processes;

/// Assert that each scenario of a kind gives the same run twice.
fn assert_same_twice(kind: &str) {
    for (seed, scenario) in sample((1..).zip(Scenario::named(kind))) {
        let once = || {
            let verdict = run(seed, &scenario, false);
            (verdict.trace_hash, verdict.events, verdict.tally)
        };
        assert_eq!(once(), once(), "seed {seed} of {}", scenario.name);
    }
}

#[test]
fn a_seed_is_the_same_run_twice_in_one_process() {
    assert_same_twice("node");
}

#[test]
fn a_seed_is_the_same_mesh_twice_in_one_process() {
    assert_same_twice("mesh");
}

#[test]
fn a_seed_is_the_same_relay_twice_in_one_process() {
    assert_same_twice("relay");
}

#[test]
fn a_seed_is_the_same_run_in_two_processes() {
    processes::assert_same(&["run"], ["7", "8"]);
}

#[test]
#[ignore = "long: tests/run all runs it"]
fn a_seed_is_the_same_mesh_in_two_processes() {
    processes::assert_same(&["run", "--scenario", "mesh-all"], ["1", "6"]);
}

/// A node with policies for names that nobody uses.
fn with_policies(mut process: Process) -> Life {
    let policies = [
        ("nobody", "keep", "1h"),
        ("nobody", "dedupe", "5m by body"),
        ("nobody/*", "max-attempts", "1"),
        ("nobody/*", "expire", "1ms"),
        ("nobody/*", "max-depth", "1 refuse"),
        ("nobody/*", "only", "body = x"),
        ("nobody/*", "order", "all"),
        ("nobody/*", "start", "first"),
    ];
    process.config.policies = policies
        .map(|(pattern, key, value)| Policy {
            pattern: pattern.to_owned(),
            key: key.to_owned(),
            value: value.to_owned(),
        })
        .into();
    bruit(process)
}

/// I34.
#[test]
fn policies_for_other_names_change_nothing() {
    // Clients of the others ask which policies there are.
    let scenarios = Scenario::named("node").into_iter();
    let scenarios = scenarios.filter(|scenario| !["letters", "keys"].contains(&scenario.name));
    for (seed, scenario) in sample((1..).zip(scenarios)) {
        let (with, without) =
            (run_software(seed, &scenario, false, with_policies), run(seed, &scenario, false));
        let seen = |verdict: &Verdict| (verdict.events, verdict.trace_hash, verdict.tally);
        assert_eq!(seen(&with), seen(&without), "seed {seed} of {}", scenario.name);
    }
}

#[test]
fn what_was_once_broken_stays_fixed() {
    for scenario in sample(REGRESSIONS) {
        for seed in sample(1..=3) {
            let verdict = run(seed, &scenario, false);
            assert!(verdict.is_good(), "{}: {verdict}", scenario.about);
        }
    }
}

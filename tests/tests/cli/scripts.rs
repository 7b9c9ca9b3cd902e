//! Plans on real and simulated nodes, signals and files: runs the Python tests of this folder.

use std::process::Command;

use bruit_tests::{
    needs::{Need, runs_all_tests},
    script::{python, run},
};

const CHAOS: &[Need] = &[Need::Python, Need::JavaScript];

/// A short run has only the cases that match one of `few`.
fn simulations(args: &[&str], few: &[&str]) {
    let few = few.iter().filter(|_| !runs_all_tests()).flat_map(|pattern| ["-k", pattern]);
    run(Command::new("python3"), &Vec::from_iter(args.iter().copied().chain(few)));
}

#[test]
fn chaos_passes_correct_consumers() {
    python(&["cli/chaos.py", "Correct"], CHAOS);
}

#[test]
fn chaos_catches_broken_consumers_and_plans() {
    python(&["cli/chaos.py", "Broken"], CHAOS);
}

#[test]
fn chaos_names_what_a_consumer_does_wrong() {
    python(&["cli/chaos.py", "Conduct"], CHAOS);
}

#[test]
fn chaos_follows_workers_over_http() {
    python(&["cli/chaos.py", "OverHttp"], CHAOS);
}

#[test]
fn chaos_judges_programs_on_our_own_clients() {
    python(&["cli/chaos.py", "OwnClients"], CHAOS);
}

#[test]
fn chaos_checks_the_databases_of_applications() {
    python(&["cli/short_twins.py", "Checks"], &[Need::Python, Need::JavaScript, Need::Django]);
}

#[test]
#[ignore = "long: tests/run all runs it"]
fn jobs_does_the_common_harms() {
    python(&["cli/short_twins.py", "Jobs"], &[]);
}

#[test]
#[ignore = "long: tests/run all runs it"]
fn jobs_aims_at_every_step_of_a_jobs_life() {
    python(&["cli/job_life.py"], &[Need::Python]);
}

#[test]
fn chaos_loses_acks_over_every_protocol() {
    python(&["cli/protocols.py", "Faults"], CHAOS);
}

#[test]
#[ignore = "long: tests/run all runs it"]
fn chaos_gives_a_program_time_to_start_and_to_stop() {
    python(&["cli/protocols.py", "Waits"], CHAOS);
}

#[test]
fn chaos_judges_workers_over_amqp() {
    python(&["cli/amqp_workers.py"], &[Need::Python]);
}

#[test]
fn chaos_raises_no_false_alarm() {
    python(&["cli/chaos.py", "Allowed"], CHAOS);
}

#[test]
fn chaos_runs_the_users_check() {
    python(&["cli/check_command.py"], &[]);
}

#[test]
fn plans_are_exported_simulated_and_shrunk() {
    simulations(&["cli/simulate.py"], &["shrunk", "refused"]);
}

#[test]
fn each_fault_has_its_effect_in_a_simulation() {
    simulations(&["cli/faults.py", "Operators", "Hosts", "Networks", "Waiting"], &["a_failing_disk"]);
}

#[test]
#[ignore = "long: tests/run all runs it"]
fn real_nodes_suffer_the_same_faults() {
    python(&["cli/faults.py", "Real"], &[]);
}

#[test]
fn a_producer_that_cannot_go_on_ends_the_run() {
    simulations(&["cli/stuck_producers.py"], &["Real", "headers", "full"]);
}

#[test]
fn sighup_reloads_every_service_and_ends_none() {
    python(&["cli/hangups.py"], &[Need::Program("openssl")]);
}

#[test]
fn pub_outlasts_restarts_and_says_where_to_go_on() {
    python(&["cli/publishing.py"], &[]);
}

#[test]
fn every_kind_of_file_reports_mistakes_alike() {
    python(&["cli/mistakes.py"], &[]);
}

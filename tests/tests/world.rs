//! bruit among the things around it: networks, `openssl`, proxies and NSQ's programs. The tests are in `tests/world`.

use std::process::Command;

use bruit_tests::{
    binary, libraries,
    needs::{Need, lacks},
    tree,
};

/// What a script needs besides Python itself.
fn needs_of(script: &str) -> &'static [Need] {
    match script {
        "certificates.py" => &[Need::Program("openssl")],
        "chaos.py" => &[Need::Python, Need::JavaScript],
        "frameworks.py" => &[Need::Python, Need::JavaScript, Need::Namespaces, Need::Program("nginx")],
        "live.py" => &[Need::Browser, Need::Namespaces],
        "names.py" => &[Need::Namespaces],
        "network.py" => &[Need::Namespaces, Need::Program("curl")],
        "nsqadmin.py" => &[Need::Browser],
        "pods.py" => &[Need::Namespaces, Need::Program("openssl")],
        "tools.py" => &[Need::Program("curl")],
        "tutorial.py" => &[Need::Python, Need::JavaScript, Need::Namespaces],
        _ => &[],
    }
}

fn python(args: &[&str]) {
    if !lacks(needs_of(args[0])) {
        run(Command::new("python3"), args);
    }
}

/// `sidecar.py` imports SDKs, which have an environment of their own.
fn sidecar(class: &str) {
    if !lacks(&[Need::Python, Need::Namespaces]) {
        run(Command::new(libraries().join("http/bin/python")), &["sidecar.py", class]);
    }
}

/// The scripts for SQS import Amazon's SDK: the current one, or with `speaks_query` one from before its JSON protocol.
fn sqs(args: &[&str], speaks_query: bool) {
    if !lacks(&[Need::Python, Need::JavaScript, Need::Namespaces]) {
        let mut command = Command::new(libraries().join("sqs/bin/python"));
        command.envs(speaks_query.then(|| ("PYTHONPATH", libraries().join("sqs/query"))));
        run(command, args);
    }
}

/// Simulations take all the CPU that they get and have no deadlines, so they give way to the other tests. A short run has
/// only the cases that match one of `few`.
fn simulations(args: &[&str], few: &[&str]) {
    let few =
        few.iter().filter(|_| std::env::var_os("SHORT_SWEEPS").is_some()).flat_map(|pattern| ["-k", pattern]);
    let mut command = Command::new("nice");
    command.args(["-n", "10", "python3"]);
    run(command, &Vec::from_iter(args.iter().copied().chain(few)));
}

fn run(mut command: Command, args: &[&str]) {
    command
        .arg("-B")
        .args(args)
        .current_dir(tree::root().join("tests/world"))
        .env("BRUIT_BIN", binary::bruit());
    let ended = command.env("LIBRARIES", libraries()).output().expect("python3 can be started");
    print!("{}", String::from_utf8_lossy(&ended.stdout));
    assert!(ended.status.success(), "{}", String::from_utf8_lossy(&ended.stderr));
}

#[test]
fn hosts_files_late_networks_and_dead_addresses() {
    python(&["network.py", "Addresses"]);
}

#[test]
fn clients_that_vanish() {
    python(&["network.py", "Vanishing"]);
}

#[test]
fn certificates_as_openssl_makes_them() {
    python(&["certificates.py"]);
}

#[test]
fn tools_among_redirects_crashes_and_old_command_lines() {
    python(&["tools.py"]);
}

#[test]
fn in_the_place_of_nsqadmin() {
    python(&["nsqadmin.py"]);
}

#[test]
fn chaos_passes_correct_consumers() {
    python(&["chaos.py", "Correct"]);
}

#[test]
fn chaos_catches_broken_consumers_and_plans() {
    python(&["chaos.py", "Broken"]);
}

#[test]
fn chaos_names_what_a_consumer_does_wrong() {
    python(&["chaos.py", "Conduct"]);
}

#[test]
fn chaos_follows_workers_over_http() {
    python(&["chaos.py", "OverHttp"]);
}

#[test]
fn chaos_raises_no_false_alarm() {
    python(&["chaos.py", "Allowed"]);
}

#[test]
fn plans_are_exported_simulated_and_shrunk() {
    simulations(&["simulate.py"], &["shrunk", "a_loss_is_found", "refused", "exported"]);
}

#[test]
fn each_fault_has_its_effect_in_a_simulation() {
    simulations(
        &["faults.py", "Operators", "Hosts", "Waiting"],
        &["a_drained_node", "a_failing_disk", "queues_up"],
    );
}

#[test]
fn real_nodes_suffer_the_same_faults() {
    python(&["faults.py", "Real"]);
}

#[test]
fn srv_records_by_the_rules_of_resolv_conf() {
    python(&["names.py"]);
}

#[test]
fn the_hook_of_a_pod_beside_proxies_and_certificates() {
    python(&["pods.py"]);
}

#[test]
fn pushes_to_express_through_a_deploy_an_outage_and_a_crash() {
    python(&["frameworks.py", "Express"]);
}

#[test]
fn pushes_to_fastapi_through_a_deploy_an_outage_and_a_crash() {
    python(&["frameworks.py", "FastApi"]);
}

#[test]
fn pushes_to_flask_through_a_deploy_an_outage_and_a_crash() {
    python(&["frameworks.py", "Flask"]);
}

#[test]
fn the_recipes_of_the_manual() {
    sidecar("Recipes");
}

#[test]
fn the_recipe_for_live_updates_in_a_browser() {
    python(&["live.py"]);
}

#[test]
fn the_recipes_for_fair_groups_and_keda() {
    sqs(&["sqs_recipes.py"], false);
}

#[test]
fn the_whole_tutorial_in_python() {
    python(&["tutorial.py", "Python"]);
}

#[test]
fn the_tutorial_in_typescript_and_rust() {
    python(&["tutorial.py", "TypeScript", "Rust"]);
}

#[test]
fn the_tutorial_in_go() {
    if !lacks(&[Need::Python, Need::Program("go")]) {
        python(&["tutorial.py", "Go"]);
    }
}

#[test]
fn traces_and_events_of_real_sdks_cross_two_nodes() {
    sidecar("Sdks");
}

#[test]
fn generators_and_fuzzers_work_from_the_openapi_document() {
    sidecar("OpenApi");
}

#[test]
fn sqs_queues_and_messages_in_json() {
    sqs(&["sqs.py", "Queues", "Messages"], false);
}

#[test]
fn sqs_queues_and_messages_in_the_query_protocol() {
    sqs(&["sqs.py", "Queues", "Messages"], true);
}

#[test]
fn sqs_dead_letters_in_json() {
    sqs(&["sqs.py", "DeadLetters"], false);
}

#[test]
fn sqs_dead_letters_in_the_query_protocol() {
    sqs(&["sqs.py", "DeadLetters"], true);
}

#[test]
fn sqs_signatures() {
    sqs(&["sqs.py", "Signatures"], false);
}

#[test]
fn sqs_requests_that_no_sdk_sends() {
    sqs(&["sqs.py", "ByHand"], false);
}

#[test]
fn sqs_fifo_queues() {
    sqs(&["sqs_mesh.py", "Fifo"], false);
}

#[test]
fn sqs_when_nodes_go() {
    sqs(&["sqs_mesh.py", "Failures"], false);
}

#[test]
fn sqs_programs_that_know_nothing_of_bruit() {
    sqs(&["sqs_programs.py"], false);
}

#[test]
fn sqs_leaves_room_for_other_policies() {
    sqs(&["sqs.py", "Room"], false);
}

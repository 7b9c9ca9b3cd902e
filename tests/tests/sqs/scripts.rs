//! The SQS API: runs the Python tests of this folder.

use std::process::Command;

use bruit_tests::{
    libraries,
    needs::{Need, lacks},
    script::run,
};

/// The scripts for SQS import Amazon's SDK: the current one, or with `speaks_query` one from before its JSON protocol.
fn sqs(args: &[&str], speaks_query: bool) {
    if !lacks(&[Need::Python, Need::JavaScript, Need::Namespaces]) {
        let mut command = Command::new(libraries().join("sqs/bin/python"));
        command.envs(speaks_query.then(|| ("PYTHONPATH", libraries().join("sqs/query"))));
        run(command, args);
    }
}

#[test]
fn the_recipes_for_fair_groups_and_keda() {
    sqs(&["sqs/recipes.py"], false);
}

#[test]
fn sqs_queues_and_messages_in_json() {
    sqs(&["sqs/api.py", "Queues", "Messages"], false);
}

#[test]
fn sqs_queues_and_messages_in_the_query_protocol() {
    sqs(&["sqs/api.py", "Queues", "Messages"], true);
}

#[test]
fn sqs_dead_letters_in_json() {
    sqs(&["sqs/api.py", "DeadLetters"], false);
}

#[test]
fn sqs_dead_letters_in_the_query_protocol() {
    sqs(&["sqs/api.py", "DeadLetters"], true);
}

#[test]
fn sqs_at_a_buffer_in_json() {
    sqs(&["sqs/buffered.py"], false);
}

#[test]
fn sqs_at_a_buffer_in_the_query_protocol() {
    sqs(&["sqs/buffered.py"], true);
}

#[test]
fn sqs_signatures() {
    sqs(&["sqs/api.py", "Signatures"], false);
}

#[test]
fn sqs_requests_that_no_sdk_sends() {
    sqs(&["sqs/api.py", "ByHand"], false);
}

#[test]
fn sqs_fifo_queues() {
    sqs(&["sqs/mesh.py", "Fifo"], false);
}

#[test]
fn sqs_when_nodes_go() {
    sqs(&["sqs/mesh.py", "Failures"], false);
}

#[test]
fn sqs_programs_that_know_nothing_of_bruit() {
    sqs(&["sqs/programs.py"], false);
}

#[test]
fn sqs_leaves_room_for_other_policies() {
    sqs(&["sqs/api.py", "Room"], false);
}

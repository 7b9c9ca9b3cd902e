//! AMQP 0-9-1: runs the Python tests of this folder.

use std::process::Command;

use bruit_tests::{
    libraries,
    needs::{Need, is_left_to_all, lacks},
    script::{python, run},
};

/// These wait for timers or restart nodes, so `cargo test` leaves them out, though they need no download.
fn long(args: &[&str], needs: &[Need]) {
    if !is_left_to_all() {
        python(args, needs);
    }
}

/// Run a script with the Python that has `RabbitMQ`'s clients and frameworks.
fn with_libraries(args: &[&str], needs: &[Need]) {
    if !lacks(&[Need::Python, Need::JavaScript, Need::Namespaces]) && !lacks(needs) {
        run(Command::new(libraries().join("amqp/bin/python")), args);
    }
}

#[test]
fn queues_are_declared_filled_and_consumed_across_nodes() {
    python(&["amqp/queues.py"], &[]);
}

#[test]
fn exchanges_route_across_nodes() {
    python(&["amqp/exchanges.py", "Routing"], &[]);
}

#[test]
fn temporary_queues_and_direct_replies() {
    long(&["amqp/exchanges.py", "Temporary", "Cost"], &[]);
}

#[test]
fn priorities_limits_and_dead_letters() {
    long(&["amqp/arguments.py", "Limits", "DeadLetters"], &[]);
}

#[test]
fn what_is_not_done_is_refused_by_name() {
    python(&["amqp/arguments.py", "Refusals"], &[]);
}

#[test]
fn bad_input_ends_only_its_own_channel_or_connection() {
    python(&["amqp/bad_input.py"], &[]);
}

#[test]
fn one_client_costs_no_message_and_no_other_client() {
    long(&["amqp/neighbours.py"], &[]);
}

#[test]
fn a_removed_binding_gets_what_was_confirmed_while_it_stood() {
    long(&["amqp/unbinding.py", "Apart"], &[]);
}

#[test]
fn removed_bindings_and_exchanges_repeat_nothing_and_leave_nothing() {
    long(&["amqp/unbinding.py", "Together"], &[]);
}

#[test]
fn large_limits_hold_and_the_node_goes_on() {
    long(&["amqp/limits.py"], &[]);
}

#[test]
fn other_protocols_share_the_queues() {
    python(&["amqp/protocols.py"], &[]);
}

#[test]
fn commands_show_tasks_by_their_ids_and_queues_by_their_names() {
    python(&["amqp/views.py", "Names"], &[]);
}

#[test]
fn only_dead_letters_that_stay_are_reported() {
    long(&["amqp/views.py", "Letters"], &[]);
}

#[test]
fn trust_logins_and_tls() {
    python(&["amqp/access.py", "Entrance"], &[Need::Namespaces, Need::Program("openssl")]);
}

#[test]
fn a_token_does_no_more_than_over_http() {
    long(&["amqp/access.py", "Tokens"], &[Need::Namespaces]);
}

#[test]
fn nodes_stop_and_crash() {
    long(&["amqp/outages.py", "Restarts"], &[Need::Namespaces]);
}

#[test]
fn a_full_disk_or_quota_blocks_publishers() {
    long(&["amqp/outages.py", "Room"], &[Need::Namespaces]);
}

#[test]
fn libraries_and_frameworks_that_know_nothing_of_bruit() {
    with_libraries(&["amqp/programs.py", "Libraries"], &[]);
}

#[test]
fn rabbitmqs_client_for_java() {
    with_libraries(&["amqp/programs.py", "Java"], &[Need::Java]);
}

#[test]
fn celery_with_flower() {
    with_libraries(&["amqp/programs.py", "Celery"], &[]);
}

#[test]
fn celery_through_restarts_a_kill_a_partition_and_a_scale_in() {
    with_libraries(&["amqp/celery_faults.py"], &[Need::Program("curl")]);
}

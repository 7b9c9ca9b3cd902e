//! Real networks and name servers: runs the Python tests of this folder.

use bruit_tests::{needs::Need, script::python};

#[test]
fn hosts_files_and_addresses_that_change_or_are_dead() {
    python(&["mesh/network.py", "Addresses"], &[Need::Namespaces, Need::Program("curl")]);
}

#[test]
fn which_node_has_which_channel() {
    python(&["mesh/channels.py"], &[]);
}

#[test]
fn clients_that_vanish() {
    python(&["mesh/network.py", "Vanishing"], &[Need::Namespaces, Need::Program("curl")]);
}

#[test]
fn srv_records_by_the_rules_of_resolv_conf() {
    python(&["mesh/srv_records.py"], &[Need::Namespaces]);
}

#[test]
fn hosts_that_start_without_a_network() {
    python(&["mesh/fleet.py", "Offline"], &[Need::Namespaces, Need::Program("curl")]);
}

#[test]
fn hosts_behind_firewalls_and_nat() {
    python(&["mesh/fleet.py", "Obstacles"], &[Need::Namespaces, Need::Program("curl"), Need::Program("nft")]);
}

#[test]
fn a_first_node_behind_nat() {
    python(&["mesh/fleet.py", "FirstNode"], &[Need::Namespaces, Need::Program("curl"), Need::Program("nft")]);
}

#[test]
fn what_a_dead_host_leaves_to_do() {
    python(&["mesh/fleet.py", "DeadHost"], &[Need::Namespaces, Need::Program("curl")]);
}

#[test]
fn the_name_of_a_host_in_statsd() {
    python(&["mesh/fleet.py", "Statsd"], &[Need::Namespaces]);
}

#[test]
fn the_recipe_for_a_fleet() {
    python(
        &["mesh/fleet.py", "Recipe"],
        &[Need::Namespaces, Need::Program("curl"), Need::Program("openssl")],
    );
}

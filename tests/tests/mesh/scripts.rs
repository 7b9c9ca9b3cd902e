//! Real networks and name servers: runs the Python tests of this folder.

use bruit_tests::{needs::Need, script::python};

#[test]
fn hosts_files_late_networks_and_dead_addresses() {
    python(&["mesh/network.py", "Addresses"], &[Need::Namespaces, Need::Program("curl")]);
}

#[test]
fn clients_that_vanish() {
    python(&["mesh/network.py", "Vanishing"], &[Need::Namespaces, Need::Program("curl")]);
}

#[test]
fn srv_records_by_the_rules_of_resolv_conf() {
    python(&["mesh/srv_records.py"], &[Need::Namespaces]);
}

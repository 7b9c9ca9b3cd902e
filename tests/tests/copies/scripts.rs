//! Runs the Python tests of this folder.

use bruit_tests::script::python;

#[test]
fn publishes_wait_for_a_replica() {
    python(&["copies/waiting.py", "Waiting"], &[]);
}

#[test]
fn a_node_that_knows_it_is_alone_waits_for_nobody() {
    python(&["copies/waiting.py", "Alone"], &[]);
}

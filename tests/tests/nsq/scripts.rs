//! NSQ's tools and nsqadmin: runs the Python tests of this folder.

use bruit_tests::{needs::Need, script::python};

#[test]
fn tools_among_redirects_crashes_and_old_command_lines() {
    python(&["nsq/tools.py"], &[Need::Program("curl")]);
}

#[test]
fn in_the_place_of_nsqadmin() {
    python(&["nsq/nsqadmin.py"], &[Need::Browser]);
}

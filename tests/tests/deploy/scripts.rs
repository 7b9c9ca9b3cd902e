//! The hook of a pod: runs the Python tests of this folder.

use bruit_tests::{needs::Need, script::python};

#[test]
fn the_hook_of_a_pod_beside_proxies_and_certificates() {
    python(&["deploy/pods.py"], &[Need::Namespaces, Need::Program("openssl")]);
}

//! A node that restarts takes publishes as soon as it has its mesh's policies.

use bruit_tests::{Mesh, Options, wait};

const ARRIVED: &str = "the mesh's names and policies have arrived";
const TIMED_OUT: &str = "the mesh's policies have not arrived in time";

/// One thread waits for the policies, and another one gets them. So this takes real processes, and many tries.
#[test]
fn a_node_that_has_the_policies_does_not_wait_for_its_timeout() {
    let mut mesh = Mesh::start_with(4, &Options::new().arg("--log-level=debug"));
    for node in (1..4).cycle().take(24) {
        mesh[node].restart();
        wait::until("it has joined", || mesh[node].log().contains(ARRIVED));
        let log = mesh[node].log();
        let (_, after) = log.rsplit_once(ARRIVED).unwrap();
        assert!(!after.contains(TIMED_OUT), "{log}");
        mesh.wait_until_whole();
    }
}

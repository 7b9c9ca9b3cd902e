//! Hosts that go for good.

use bruit_tests::{Mesh, Options, copies::replace, health::doctor_says, wait};

#[test]
fn a_host_is_forgotten_after_its_time_and_returns_with_its_messages() {
    let mut mesh = Mesh::start(2);
    mesh.push(Options::new().arg("--forget-after=1s").join(&mesh[0]).start());
    mesh.wait_until_whole();
    mesh[2].terminate();
    wait::until("it is no member", || (0..2).all(|at| mesh[at].members().len() == 2));
    doctor_says(&mesh[0], 0, "Nothing is wrong");

    mesh[2].start_again();
    mesh[2].client().publish_all("t", &["back"]);
    assert_eq!(mesh[0].consumer("t", "c", 1).message().text(), "back");
}

#[test]
fn hosts_whose_address_was_reused_are_not_inherited() {
    let mut mesh = Mesh::start(3);
    for _ in 0..3 {
        mesh[2].terminate();
        replace(&mut mesh, 2, 0);
        mesh.wait_until_whole();
    }
    mesh.push(Options::new().join(&mesh[0]).start());

    // A fact that arrives after its host was replaced stays for over a minute, like that of any stranger.
    let limit = wait::TIMEOUT * 3;
    wait::until_within(limit, "only members are known", || {
        mesh.iter().all(|node| node.mesh_stats()["fact_owners"] == 4)
    });
}

#[test]
fn a_time_beyond_six_days_is_refused() {
    let directory = tempfile::tempdir().unwrap();
    let (status, log) = Options::new().data_path(directory.path()).arg("--forget-after=7d").start_refused();
    assert!(!status.success() && log.contains("--forget-after is"), "{log}");
}

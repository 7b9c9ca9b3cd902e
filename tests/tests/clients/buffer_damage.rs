//! A buffer whose files are damaged. Blocks that cannot be read are in `storage::bad_blocks`.

use std::{fs, path::Path};

use bruit_tests::{
    Node, Options,
    buffers::{bodies, buffered, cut_off, wait_for},
    command::{asked, said},
    data_directory::flip,
    health::doctor_says,
    metrics::figure,
    sidecars::{beside, ready},
    wait,
};
use tempfile::tempdir;

/// Have `harm` done to the segment of a sidecar after its `end`, at the second of three messages.
fn damage_is_reported_until_dismissed(end: fn(&mut Node), harm: fn(&Path, u64), spared: &[&str]) {
    let (dir, node) = (tempdir().unwrap(), Options::new().arg("--warn-after=0s").start());
    let mut sidecar = ready(cut_off(&dir));
    for body in ["before", &format!("{:.<9000}", "spoilt"), "after"] {
        sidecar.http().post_ok("/pub?topic=t", body);
    }
    end(&mut sidecar);
    let segment = dir.path().join("buffer/00000000000000000001.segment");
    let at = fs::read(&segment).unwrap().windows(6).position(|it| it == b"spoilt").unwrap();
    harm(&segment, at as u64);

    let mut sidecar = ready(buffered(beside(&node), &dir));
    sidecar.http().post_ok("/pub?topic=t", "new");
    wait_for(&sidecar, "/messages", 0);
    assert_eq!(bodies(&node), spared);
    doctor_says(&node, 5, "sidecar pod-7 may have lost messages");
    sidecar.terminate();
    doctor_says(&node, 5, "which is damaged");

    sidecar.start_again();
    wait::until("the damaged segment is gone", || !segment.exists());
    sidecar.crash();
    assert_eq!(figure(&sidecar, "bruit_sidecar_buffer_damaged"), 1);
    assert!(asked(&sidecar, &["health", "empty"]).stdout.contains("bruit doctor --dismiss buffer"));
    said(&sidecar, &["doctor", "--dismiss", "buffer"]);
    said(&sidecar, &["health", "empty"]);
    sidecar.restart();
    said(&sidecar, &["health", "empty"]);
    assert_eq!(asked(&sidecar, &["doctor", "--dismiss", "buffer"]).code, Some(3));
}

fn stop(sidecar: &mut Node) {
    assert!(sidecar.terminate().success());
}

#[test]
fn a_bit_that_flips_after_a_crash() {
    damage_is_reported_until_dismissed(Node::kill, flip, &["before", "after", "new"]);
}

#[test]
fn a_bit_that_flips_after_a_stop() {
    damage_is_reported_until_dismissed(stop, flip, &["before", "after", "new"]);
}

#[test]
fn a_segment_that_is_cut_short() {
    let cut = |file: &Path, at: u64| fs::write(file, &fs::read(file).unwrap()[..at as usize]).unwrap();
    damage_is_reported_until_dismissed(Node::kill, cut, &["before", "new"]);
}

#[test]
fn no_file_beside_the_journal_keeps_it_from_starting() {
    let (dir, node) = (tempdir().unwrap(), Node::start());
    for content in ["", "\0\0\0"] {
        let mut sidecar = ready(cut_off(&dir));
        sidecar.http().post_ok("/pub?topic=t", "kept");
        sidecar.kill();
        for name in ["node", "place", "runs", "clock", "names"] {
            fs::write(dir.path().join("buffer").join(name), content).unwrap();
        }
    }
    said(&ready(buffered(beside(&node), &dir)), &["health", "empty", "--wait"]);
    assert_eq!(bodies(&node), ["kept", "kept"]);
}

//! `bruit-sim run --out`.

use std::{path::Path, process::Output};

fn run_into(folder: &Path) -> Output {
    let mut command = bruit_sweep::own_binary("bruit-sim");
    command.args(["run", "--seed", "1", "--scenario", "power", "--out"]).arg(folder).output().unwrap()
}

#[test]
fn a_run_is_written_into_a_new_folder_and_a_bad_folder_is_named() {
    let folder = tempfile::tempdir().unwrap();
    let out = folder.path().join("new");
    let written = run_into(&out);
    assert!(written.status.success(), "{written:?}");
    let plan = std::fs::read_to_string(out.join("power-1.toml")).unwrap();
    assert!(plan.contains(" power-off node0 for ") && out.join("power-1.html").exists(), "{plan}");

    let refused = run_into(&out.join("power-1.toml"));
    assert_eq!(refused.status.code(), Some(2));
    assert!(String::from_utf8_lossy(&refused.stderr).contains("cannot write to"), "{refused:?}");
}

//! Runs the plans that are kept in `plans/`. Unlike a seed, a plan stays the same when the drawing changes.

use std::{
    collections::BTreeSet,
    fs,
    path::{Path, PathBuf},
};

use bruit_chaos::{Mode, Plan, Report};

use crate::paths;

fn kept(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("plans").join(name)
}

fn plans_in(folder: &str) -> impl Iterator<Item = PathBuf> {
    let files = fs::read_dir(kept(folder)).unwrap().map(|entry| entry.unwrap().path());
    let plans = files.filter(|path| path.extension().is_some_and(|ending| ending == "toml"));
    bruit_sweep::sample(BTreeSet::from_iter(plans))
}

fn run(path: &Path) -> Report {
    let plan = Plan::load(path, Mode::Simulation).unwrap();
    paths::simulate(&plan, plan.seed.unwrap_or(1), false).unwrap().0
}

#[test]
fn what_was_mended_passes() {
    for path in plans_in("mended") {
        let report = run(&path);
        assert!(report.failed.is_empty(), "{}: {}", path.display(), report.to_text());
    }
}

#[test]
fn dormant_faults_have_not_come_back() {
    for path in plans_in("dormant") {
        let failed = run(&path).failed;
        assert!(
            failed.is_empty(),
            "{} fails {failed:?}: fix that, or move it to plans/failing",
            path.display()
        );
    }
}

#[test]
fn known_faults_still_fail_the_check_that_they_are_named_after() {
    for path in plans_in("failing") {
        let name = path.display().to_string();
        let failed = run(&path).failed;
        assert!(
            failed.iter().any(|check| name.ends_with(&format!("-{check}.failed.toml"))),
            "{name} now fails {failed:?}: if its fault is mended, move it to plans/mended"
        );
    }
}

#[test]
fn doctor_reports_what_a_restore_has_lost() {
    assert_eq!(run(&kept("restore-without-a-copy.toml")).failed, ["lost"]);
}

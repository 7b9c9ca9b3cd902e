//! Makes a test of each plan in `plans/`. Unlike a seed, a plan stays the same when the drawing changes.

use std::{
    collections::BTreeSet,
    fs, io,
    path::{Path, PathBuf},
    process::ExitCode,
};

use bruit_plans::{
    plan::{Mode, Plan},
    report::Report,
};
use bruit_simulate::command;
use libtest_mimic::{Arguments, Trial};
use tracing::subscriber::with_default;

/// Asserts what a plan of this name has to report.
type Check = fn(&str, &Report);

fn main() -> ExitCode {
    let plans = Path::new(env!("CARGO_MANIFEST_DIR")).join("plans");
    let folders: [(&str, Check); 3] =
        [("mended", passes), ("dormant", stays_dormant), ("failing", still_fails)];

    let mut tests = vec![test("kept", plans.join("restore-without-a-copy.toml"), reports_the_loss)];
    for (folder, check) in folders {
        let paths = plans_in(&plans.join(folder));
        tests.extend(paths.into_iter().map(|path| test(&format!("kept::{folder}"), path, check)));
    }

    let sampled = BTreeSet::from_iter(bruit_sweep::sample(0..tests.len()));
    let tests =
        tests.into_iter().enumerate().map(|(index, test)| test.with_ignored_flag(!sampled.contains(&index)));
    libtest_mimic::run(&Arguments::from_args(), tests.collect()).exit_code()
}

fn plans_in(folder: &Path) -> BTreeSet<PathBuf> {
    let files = fs::read_dir(folder).unwrap().map(|entry| entry.unwrap().path());
    files.filter(|path| path.extension().is_some_and(|ending| ending == "toml")).collect()
}

fn test(module: &str, path: PathBuf, check: Check) -> Trial {
    let name = path.file_stem().unwrap().to_str().unwrap().to_owned();
    Trial::test(format!("{module}::{name}"), move || {
        let mut plan = Plan::load(&path, Mode::Simulation)?;
        plan.judges_recovery = true;
        // Nobody reads this log, but the code that writes it has to run as on a real node.
        let log = tracing_subscriber::fmt().with_writer(io::sink).finish();
        let run = with_default(log, || command::run(&plan, plan.seed.unwrap_or(1), None))?;
        check(&name, &run.report);
        Ok(())
    })
}

fn passes(name: &str, report: &Report) {
    assert!(report.failed.is_empty(), "{name}: {}", report.to_text());
}

fn stays_dormant(name: &str, Report { failed, .. }: &Report) {
    assert!(failed.is_empty(), "{name} fails {failed:?}: fix that, or move it to plans/failing");
}

/// A known fault fails the check that its plan is named after.
fn still_fails(name: &str, Report { failed, .. }: &Report) {
    assert!(
        failed.iter().any(|check| name.ends_with(&format!("-{check}.failed"))),
        "{name} now fails {failed:?}: if its fault is fixed, move it to plans/mended"
    );
}

/// The messages are gone, and every other check passes only if `doctor` says so.
fn reports_the_loss(_: &str, report: &Report) {
    assert_eq!(report.failed, ["lost"]);
}

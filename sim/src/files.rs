//! Writes a run into a folder, as the plan file and the page that users know.

use std::{fs, io, path::Path};

use bruit_plans::{fault::Kind, report::Report};

use crate::{
    check::{Ledger, record},
    history::{Down, Event},
    plan::{Plan, export},
    run::Verdict,
};

/// How many findings the page lists.
const FINDINGS_MAX: usize = 8;

/// Write the run of `plan` that ended with `verdict`. Return lines that name the files.
///
/// # Errors
/// The folder or a file cannot be written.
pub fn write(folder: &Path, plan: &Plan, verdict: &Verdict) -> io::Result<String> {
    let Verdict { seed, scenario, .. } = verdict;
    let [plan_file, page_file] =
        ["toml", "html"].map(|ending| folder.join(format!("{scenario}-{seed}.{ending}")));
    let text = format!(
        "# From `bruit-sim run --seed {seed} --scenario {scenario}`, which alone repeats that run exactly.\n\
         # Here the load is steady, all nodes start together, and clients only publish and consume.\n{}",
        export::to_toml(plan, *seed, &verdict.history)
    );
    let report = report(plan, export::parsed(&text, &plan_file.display().to_string()), verdict);

    let named = |error: io::Error| io::Error::other(format!("cannot write to {}: {error}", folder.display()));
    fs::create_dir_all(folder).map_err(named)?;
    fs::write(&plan_file, text).map_err(named)?;
    fs::write(&page_file, report.to_file(&page_file)).map_err(named)?;
    Ok(format!("  plan: {}\n  page: {}\n", plan_file.display(), page_file.display()))
}

/// Return the report of the run itself. A run of the `exported` plan would be another.
fn report(plan: &Plan, exported: bruit_plans::plan::Plan, verdict: &Verdict) -> Report {
    let mut recording = record(&Ledger::new(plan, &verdict.history), exported);
    plan.faults
        .list
        .iter()
        .filter(|fault| fault.at < plan.faults.end)
        .for_each(|fault| recording.fault(fault));

    for record in verdict.history.iter().filter(|record| record.node < plan.nodes.members) {
        match record.event {
            Event::Down(Down::Power) => recording.down(record.node, Kind::PowerOff, record.at),
            Event::Down(Down::Stopped) => recording.down(record.node, Kind::Restart, record.at),
            Event::Down(Down::Crash | Down::GaveUp) => recording.down(record.node, Kind::Kill, record.at),
            Event::Serving => recording.up(record.node, record.at),
            _ => {}
        }
    }

    let mut report = recording.report(verdict.seed, verdict.took);
    for finding in verdict.findings.iter().take(FINDINGS_MAX) {
        report.fail(finding.invariant, &finding.to_string());
    }
    report
        .notes
        .push("bruit-sim does not measure what is on one disk only, nor when nodes take over.".to_owned());
    report
}

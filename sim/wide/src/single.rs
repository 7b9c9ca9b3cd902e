//! Runs one plan, and shrinks its failure to a plan file and a page.

use std::{
    fs,
    io::{self, Write},
    path::Path,
};

use anyhow::{Context, Result};
use bruit_plans::{plan::Plan, report::Report};
use bruit_simulate::command::{self, Effort};

use crate::paths;

/// Return whether the run has passed.
pub(crate) fn run(
    plan: &Plan,
    seed: u64,
    trace: bool,
    check: Option<&str>,
    out: Option<&Path>,
) -> Result<bool> {
    let (mut report, _) = paths::simulate(plan, seed, trace)?;
    let has_passed = report.findings.is_empty();
    let Some(folder) = out.filter(|_| !has_passed) else {
        let verdict = if has_passed { "passed" } else { "failed" };
        writeln!(io::stdout(), "{}\n{}{verdict}", report.checks, report.to_text())?;
        return Ok(has_passed);
    };

    if let Some(check) = check {
        put_first(&mut report, check)?;
    }
    let smallest = command::shrink(plan, &report, Effort::Thorough, &|plan| command::run(plan, seed, None));
    let shown = smallest.outcome.as_ref().map_or(&report, |outcome| &outcome.report);
    writeln!(io::stdout(), "{}\n{smallest}", shown.to_text())?;

    let name = folder.join(format!("wide-{seed}-{}", report.failed[0]));
    let [file, page] = ["failed.toml", "html"].map(|ending| name.with_extension(ending));
    let save = || {
        fs::create_dir_all(folder)?;
        fs::write(&file, smallest.plan.to_toml(seed))?;
        fs::write(&page, shown.to_file(&page))
    };
    save().with_context(|| format!("cannot write to {}", folder.display()))?;
    let (file, page) = (file.display(), page.display());
    writeln!(
        io::stdout(),
        "page: {page}\nagain: bruit simulate --cold-start {file}\non real nodes: bruit dev --chaos {file} --once"
    )?;
    Ok(false)
}

/// Shrinking preserves the first failure of a report.
fn put_first(report: &mut Report, check: &str) -> Result<()> {
    let index = report.failed.iter().position(|failed| *failed == check);
    let index =
        index.with_context(|| format!("this run fails {}, but not {check}", report.failed.join(", ")))?;
    report.failed.swap(0, index);
    report.findings.swap(0, index);
    Ok(())
}

#[cfg(test)]
mod tests {
    use bruit_plans::plan::Mode;

    use super::*;

    #[test]
    fn the_clause_with_is_carried_out() {
        let run = |fault: &str| {
            let text = format!(
                r#"
                length = "6s"
                faults = ["1s {fault}"]
                nodes = 2
                topics.orders.channels = ["billing"]
                consumers.billing.channel = "orders/billing"
                producers.web = {{ topic = "orders", rate = "10/s" }}
                "#
            );
            let plan = Plan::parse(&text, "plan".as_ref(), Mode::Simulation).unwrap();
            let (report, paths) = paths::simulate(&plan, 1, false).unwrap();
            assert!(report.findings.is_empty(), "{}", report.to_text());
            (serde_json::to_value(&report).unwrap()["timeline"]["outages"][0].clone(), paths)
        };
        let time = |fault, key| run(fault).0[key].as_u64().unwrap();
        let reaches = |fault, path| run(fault).1.contains(path);

        assert!(time("kill n1 with operation=20", "from_ms") > time("kill n1 with operation=1", "from_ms"));
        assert!(time("kill n1 with recoveries=5,20", "until_ms") > time("kill n1", "until_ms"));
        assert_eq!(time("damage n1 with bits=1", "from_ms"), 1000);
        assert!(reaches("fail-disk n1 with writes=once", "a write fails"));
        assert!(!reaches("fail-disk n1 for 2s with reads=always", "a write fails"));
        assert!(!reaches("fill-disk n1 for 4s with room=4000000000", "a disk is full"));
    }

    /// Only `mail` has consumers on n2, which therefore does not hear of `billing` until the partition ends.
    #[test]
    fn a_channel_that_is_made_beyond_a_long_partition_gets_what_the_other_side_has_finished() {
        let text = r#"
            length = "90s"
            faults = ["1s kill billing for 80s", "10s delete orders/billing for 2s", "11s partition n2 for 60s"]
            nodes.a = ["n1", "n2"]
            settings.segment_size = "64KiB"
            topics.orders.channels = ["billing", "mail"]
            consumers.mail = { channel = "orders/mail", count = 2 }
            consumers.billing.channel = "orders/billing"
            producers.web = { topic = "orders", rate = "5/s", size = "2000", at = "n2" }
        "#;
        let plan = Plan::parse(text, "plan".as_ref(), Mode::Simulation).unwrap();
        for seed in bruit_sweep::sample(1..=3) {
            let (report, _) = paths::simulate(&plan, seed, false).unwrap();
            assert!(report.published > 0 && report.findings.is_empty(), "{}", report.to_text());
        }
    }

    /// A first run says when the takeover comes, so the deletions stay around it when the node's timing changes.
    #[test]
    fn a_takeover_serves_no_channel_that_is_deleted_at_that_moment() {
        let run = |deletion: &str| {
            let text = format!(
                r#"
                length = "25s"
                faults = ["1s kill billing for 20s", "3s kill n1 for 20s", {deletion}]
                audit = true
                nodes.a = ["n1", "n2", "n3"]
                hosts = {{ sync = "5ms", distance = "2ms" }}
                topics.orders.channels = ["billing"]
                consumers.billing.channel = "orders/billing"
                producers.web = {{ topic = "orders", rate = "5/s", at = "n1" }}
                "#
            );
            let plan = Plan::parse(&text, "plan".as_ref(), Mode::Simulation).unwrap();
            let (report, _) = paths::simulate(&plan, 1, false).unwrap();
            assert!(report.findings.is_empty(), "{}", report.to_text());
            let json: serde_json::Value = serde_json::to_value(&report).unwrap();
            (
                json["timeline"]["outages"][0]["failover_ms"].as_u64().unwrap(),
                report.channels["orders/billing"].finished,
            )
        };

        let (takeover_ms, without_deletion) = run("");
        for earlier_ms in [1000, 520, 260, 40, 10, 0] {
            let (_, finished) = run(&format!("'{}ms delete orders/billing at n2'", takeover_ms - earlier_ms));
            assert!(
                finished < without_deletion,
                "the backlog of n1 has outlived a deletion {earlier_ms} ms before"
            );
        }
    }

    /// n1 has the copies of n3 when it stops. They are finished while it is away, and only tombstones are left.
    #[test]
    fn a_replica_that_returns_does_not_repeat_what_a_retired_owner_has_left() {
        let text = r#"
            length = "45s"
            faults = ["1s kill billing for 15s", "10s restart n1 for 25s", "12s drain n3 for 5s"]
            audit = true
            nodes.a = ["n1"]
            nodes.b = ["n2", "n3", "n4"]
            hosts.sync = "5ms"
            topics.orders.channels = ["billing"]
            consumers.billing = { channel = "orders/billing", count = 3 }
            producers.web = { topic = "orders", rate = "5/s", at = "n3" }
        "#;
        let plan = Plan::parse(text, "plan".as_ref(), Mode::Simulation).unwrap();
        for seed in bruit_sweep::sample(1..=6) {
            let (report, _) = paths::simulate(&plan, seed, false).unwrap();
            assert!(
                report.published > 0 && report.repeated == 0 && report.findings.is_empty(),
                "{}",
                report.to_text()
            );
        }
    }
}

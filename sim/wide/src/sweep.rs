//! Runs many seeds, and sums up which checks fail, what excuses them, which paths are reached and which pairs are drawn.

use std::{
    collections::{BTreeMap, BTreeSet},
    io::{self, Write},
};

use anyhow::Result;
use bruit_plans::excuse::Tally;
use bruit_sweep::Seeds;

use crate::{
    faults::Size,
    pairs::Pairs,
    paths::{self, Paths},
    recipe::Recipe,
};

/// A smaller sweep may miss a path or a check by chance.
const LARGE: u64 = 200;
/// How many of a check's seeds the summary names.
const NAMED: usize = 6;

/// What is kept of one run.
#[derive(Default)]
struct Run {
    seed: u64,
    /// Each check that has failed, and its finding.
    findings: Vec<(&'static str, String)>,
    paths: Paths,
    pairs: Pairs,
    acknowledged: u64,
    checks: Tally,
}

#[derive(Default)]
struct Totals {
    /// Short plans take no disk, so they cannot reach all paths.
    is_short: bool,
    /// Narrow ones, and those about buffers or a lost disk, are not meant to draw all pairs.
    is_narrow: bool,
    /// See [`expected_checks`].
    expected_checks: Vec<&'static str>,
    runs: u64,
    failed: u64,
    acknowledged: u64,
    checks: Tally,
    pairs: Pairs,
    seeds_by_check: BTreeMap<&'static str, BTreeSet<u64>>,
    runs_by_path: BTreeMap<&'static str, u64>,
}

/// Return whether every run has passed, every path was reached, and every check has judged something.
pub(crate) fn run(seeds: &Seeds, count: u64, recipe: &Recipe) -> Result<bool> {
    let Recipe { size, slow, .. } = *recipe;
    let mut totals = Totals {
        is_short: size != Size::Full,
        is_narrow: matches!(
            size,
            Size::Narrow | Size::Buffers | Size::LostDisk | Size::NarrowLostDisk | Size::NarrowPubSub
        ),
        expected_checks: match size {
            Size::Narrow if recipe.amqp => vec!["lost", "bindings", "exclusive"],
            Size::Narrow if slow.replacements => vec!["lost", "false_alarm", "growth"],
            Size::Narrow if slow.stalls => vec!["lost", "recovery"],
            _ => expected_checks(size),
        },
        ..Totals::default()
    };
    let simulate = |seed| simulate(seed, recipe);
    seeds.each(count, simulate, |run| {
        for (_, finding) in &run.findings {
            writeln!(io::stdout(), "seed {}: {}", run.seed, finding.replace('\n', " "))?;
        }
        totals.add(&run);
        Ok(())
    })?;
    write!(io::stdout(), "{}", totals.summary())?;
    Ok(totals.is_good())
}

/// The checks that plans of this size are meant to exercise.
fn expected_checks(size: Size) -> Vec<&'static str> {
    match size {
        // `told_lost` needs a loss, so a plan of its own tests it.
        Size::Full => Tally::all_checks().filter(|check| *check != "told_lost").collect(),
        Size::Short => vec!["lost", "stored", "finished", "removed", "order", "once", "progress"],
        Size::Storage => vec!["lost", "stored", "finished", "copies", "damage"],
        Size::Narrow => vec!["lost", "removed", "policies", "progress", "recovery"],
        Size::Buffers => vec!["lost", "buffer_order", "buffer_keys", "buffer_progress"],
        Size::LostDisk => vec!["lost", "stored", "two_disks", "finished", "replayed"],
        Size::NarrowPubSub => {
            vec!["lost", "broadcast", "broadcast_start", "in_use", "unused", "backlog", "unclaimed"]
        }
        Size::NarrowLostDisk => vec!["lost", "replayed"],
    }
}

fn simulate(seed: u64, recipe: &Recipe) -> Run {
    match recipe.plan(seed).and_then(|plan| Ok((paths::simulate(&plan, seed, false)?, Pairs::of(&plan)))) {
        Ok(((report, paths), pairs)) => {
            let findings = report.failed.into_iter().zip(report.findings).collect();
            Run { seed, findings, paths, pairs, acknowledged: report.published, checks: report.checks }
        }
        Err(error) => Run { seed, findings: vec![("run", format!("{error:#}"))], ..Run::default() },
    }
}

impl Totals {
    fn add(&mut self, run: &Run) {
        self.runs += 1;
        self.failed += u64::from(!run.findings.is_empty());
        self.acknowledged += run.acknowledged;
        self.pairs.add(&run.pairs);
        self.checks.add(&run.checks);
        for (check, _) in &run.findings {
            self.seeds_by_check.entry(check).or_default().insert(run.seed);
        }
        for path in &run.paths {
            *self.runs_by_path.entry(path).or_default() += 1;
        }
    }

    /// The paths that this many seeds should have reached, and did not.
    fn missed(&self) -> Vec<&'static str> {
        let expected = if self.runs >= LARGE && !self.is_short { paths::all() } else { Paths::new() };
        expected.into_iter().filter(|path| !self.runs_by_path.contains_key(path)).collect()
    }

    /// The checks that this many seeds should have exercised, and that had no case or excused all.
    fn idle_checks(&self) -> Vec<&'static str> {
        let expected = self.expected_checks.iter().copied().filter(|_| self.runs >= LARGE);
        expected.filter(|check| !self.checks.has_judged(check)).collect()
    }

    fn is_good(&self) -> bool {
        self.failed == 0 && self.missed().is_empty() && self.idle_checks().is_empty()
    }

    fn summary(&self) -> String {
        let mut text = "\n RUNS  PATH\n".to_owned();
        for path in paths::all() {
            text += &format!("{:5}  {path}\n", self.runs_by_path.get(path).unwrap_or(&0));
        }
        if !self.is_narrow {
            text += &format!("\n{}", self.pairs);
        }
        text += &format!("\n{}", self.checks);
        if self.failed > 0 {
            text += "\n RUNS  FAILED CHECK    SEEDS\n";
            for (check, seeds) in &self.seeds_by_check {
                let first = Vec::from_iter(seeds.iter().take(NAMED).map(u64::to_string)).join(" ");
                text += &format!("{:5}  {check:15} {first}\n", seeds.len());
            }
            text += "shrink one: cargo run --bin bruit-wide -- [--short|--storage|--narrow|--buffers] [--slow-links|--slow-cpus|--stalls|--replacements|--lost-disk|--pub-sub] [--amqp] --seed SEED --check CHECK --out FOLDER\n";
        }
        text.extend(
            self.missed().iter().map(|path| format!("FAILED: no seed has reached this path: {path}\n")),
        );
        text.extend(
            self.idle_checks()
                .iter()
                .map(|check| format!("FAILED: this check has judged nothing: {check}\n")),
        );
        let Self { runs, failed, acknowledged, .. } = self;
        text + &format!("\n{} passed, {failed} failed; {acknowledged} messages acknowledged\n", runs - failed)
    }
}

#[cfg(test)]
mod tests {
    use bruit_plans::excuse::Excuse;

    use super::*;

    #[test]
    fn a_large_sweep_fails_if_a_check_has_no_case_or_excuses_all() {
        let mut totals =
            Totals { is_short: true, expected_checks: expected_checks(Size::Full), ..Totals::default() };
        Tally::all_checks().filter(|check| *check != "order").for_each(|check| totals.checks.judge(check, 1));
        (1..LARGE).for_each(|_| totals.add(&Run::default()));
        assert!(totals.is_good());
        totals.add(&Run::default());
        assert!(!totals.is_good() && totals.summary().contains("has judged nothing: order"));

        totals.checks.judge("order", 1);
        totals.checks.excuse("order", Excuse::TwoHomes, 1);
        assert!(!totals.is_good());
        totals.checks.judge("order", 1);
        assert!(totals.is_good());
    }

    #[test]
    fn a_large_sweep_fails_if_no_seed_reaches_a_path() {
        let mut others = paths::all();
        let last = others.pop_last().unwrap();
        let run = |paths: &Paths| Run { paths: paths.clone(), ..Run::default() };
        let mut totals = Totals::default();
        (1..LARGE).for_each(|_| totals.add(&run(&others)));
        assert!(totals.is_good());
        totals.add(&run(&others));
        assert!(!totals.is_good() && totals.summary().contains(&format!("reached this path: {last}")));
        totals.add(&run(&[last].into()));
        assert!(totals.is_good());
    }
}

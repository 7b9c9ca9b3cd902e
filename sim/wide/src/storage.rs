//! Plans that aim crashes at the cleaner, while it regroups a backlog of several topics or empties segments.
//!
//! In other plans nearly every disk operation is a commit. Here the producers stop early, and most consumers come late. So the
//! operations in between are the cleaner's, and the checkpoints and new segments that it brings about.

use bruit_machine::dice::Dice;

use crate::draft::Draft;

/// When the first backlog is about to count as cold, and when the late consumers come, ms.
const COLD: u64 = 14_000;
const CONSUMED: u64 = 40_000;

pub(crate) fn draw(seed: u64) -> Draft {
    let mut dice = Dice::new(seed);
    let nodes = dice.between(1, 3);
    let mut draft = Draft::wide(seed, 50_000);
    draft.set("nodes", nodes);
    draft.table("settings", "segment_size = '256KiB', cache_size = '256KiB'");
    draft.fault(6_000, "kill producers for 43s");
    for topic in 0..dice.between(6, 9) {
        draft.set(&format!("topics.t{topic}.channels"), ["c"]);
        draft.set(&format!("consumers.c{topic}.channel"), format!("t{topic}/c"));
        draft.table(
            &format!("producers.p{topic}"),
            &format!("topic = 't{topic}', rate = '8/s', size = '2000'"),
        );
        // What the other consumers finish leaves segments to be cleaned.
        if dice.chance(750) {
            draft.fault_for(0, &format!("kill c{topic}"), CONSUMED - dice.between(0, 20_000));
        }
        if dice.chance(200) {
            draft.set(&format!("policies.t{topic}.keep"), "1h");
        }
    }
    for node in 1..=nodes {
        let verb = if dice.chance(700) { "power-off" } else { "kill" };
        let (pause, operation) = (dice.between(100, 8_000), dice.between(1, 40));
        draft.fault(COLD, format!("{verb} n{node} for {pause}ms with operation={operation}"));
    }
    draft
}

#[cfg(test)]
mod tests {
    use crate::{faults::Size, paths, recipe::Recipe};

    #[test]
    #[ignore = "long: tests/run all runs it"]
    fn damage_clones_and_crashes_of_the_cleaner_lose_nothing() {
        let mut reached = paths::Paths::new();
        for seed in 1..=10 {
            let (report, paths) =
                paths::simulate(&Recipe::of(Size::Storage).plan(seed).unwrap(), seed, false).unwrap();
            assert!(report.published > 0 && report.findings.is_empty(), "{}", report.to_text());
            reached.extend(paths);
        }
        assert!(reached.contains("a backlog is regrouped") && reached.contains("a segment is cleaned"));
        assert!(reached.contains("damage is noticed"));
    }
}

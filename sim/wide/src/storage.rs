//! Plans that aim crashes at the cleaner, while it regroups a backlog of several topics or empties segments.
//!
//! In other plans nearly every disk operation is a commit. Here the producers stop early, and most consumers come late. So the
//! operations in between are the cleaner's, and the checkpoints and new segments that it brings about.

use bruit_machine::dice::Dice;

/// When the first backlog is about to count as cold, and when the late consumers come, ms.
const COLD: u64 = 14_000;
const CONSUMED: u64 = 40_000;

pub(crate) fn draw(seed: u64) -> String {
    let mut dice = Dice::new(seed);
    let nodes = dice.between(1, 3);
    let mut faults = vec!["6s kill producers for 43s".to_owned()];
    let mut queues = String::new();
    for topic in 0..dice.between(6, 9) {
        queues += &format!(
            "topics.t{topic}.channels = ['c']\n\
             consumers.c{topic}.channel = 't{topic}/c'\n\
             producers.p{topic} = {{ topic = 't{topic}', rate = '8/s', size = '2000' }}\n"
        );
        // What the other consumers finish leaves segments to be cleaned.
        if dice.chance(750) {
            faults.push(format!("0s kill c{topic} for {}ms", CONSUMED - dice.between(0, 20_000)));
        }
        if dice.chance(200) {
            queues += &format!("policies.t{topic}.keep = '1h'\n");
        }
    }
    for node in 1..=nodes {
        let verb = if dice.chance(700) { "power-off" } else { "kill" };
        let (pause, operation) = (dice.between(100, 8_000), dice.between(1, 40));
        faults.push(format!("{COLD}ms {verb} n{node} for {pause}ms with operation={operation}"));
    }

    format!(
        "seed = {seed}\nlength = '50s'\nsettle = '10m'\naudit = true\nnodes = {nodes}\nfaults = {faults:#?}\n\
         settings = {{ segment_size = '256KiB', cache_size = '256KiB' }}\n{queues}"
    )
}

#[cfg(test)]
mod tests {
    use crate::{faults::Size, mesh, paths};

    #[test]
    #[ignore = "long: tests/run all runs it"]
    fn damage_clones_and_crashes_of_the_cleaner_lose_nothing() {
        let mut reached = paths::Paths::new();
        for seed in 1..=10 {
            let (report, paths) =
                paths::simulate(&mesh::plan(seed, Size::Storage).unwrap(), seed, false).unwrap();
            assert!(report.published > 0 && report.findings.is_empty(), "{}", report.to_text());
            reached.extend(paths);
        }
        assert!(reached.contains("a backlog is regrouped") && reached.contains("a segment is cleaned"));
        assert!(reached.contains("damage is noticed"));
    }
}

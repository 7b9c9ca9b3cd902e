//! Plans in which long jobs run while all nodes restart or retire in turn.

use bruit_machine::dice::Dice;
use bruit_plans::plan::Mode;

use crate::{draft::Draft, paths};

/// The jobs take most of their leases, so every stop meets some.
fn draw(seed: u64) -> Draft {
    let mut dice = Dice::new(seed);
    let mut draft = Draft::new(seed, 8_000 + dice.below(3_000));
    for node in 1..=3 {
        // A replica takes over after five seconds.
        let away_ms = dice.one_of(&[200, 2_000, 5_200, 9_000]);
        let kind = if dice.chance(250) { "drain" } else { "restart" };
        draft.fault_for(draft.length_ms, &format!("{kind} n{node}"), away_ms);
        // A node first waits for what it has pushed.
        draft.length_ms += away_ms + 15_000 + dice.below(2_000);
    }

    draft.set("audit", true);
    draft.set("nodes.a", ["n1", "n2", "n3"]);
    draft.set("hosts.sync", format!("{}ms", dice.between(1, 10)));
    draft.set("hosts.distance", format!("{}ms", dice.between(1, 10)));
    draft.set("settings.msg_timeout", "14s");
    draft.set("topics.jobs.channels", ["nsq", "http", "push", "sqs"]);
    draft.set("topics.'jobs.fifo'.channels", ["sqs"]);
    draft.set("policies.'jobs.fifo'.keep", "1h");
    draft.table("producers.web", "topic = 'jobs', rate = '15/m'");
    draft.table("producers.sender", "topic = 'jobs.fifo', rate = '15/m', protocol = 'sqs'");
    draft.table(
        "consumers.fifo",
        "channel = 'jobs.fifo/sqs', protocol = 'sqs', count = 3, takes = '4s', ready = 1",
    );
    for protocol in ["nsq", "http", "push", "sqs"] {
        let takes = dice.between(2, 6);
        draft.table(
            &format!("consumers.{protocol}"),
            &format!("channel = 'jobs/{protocol}', protocol = '{protocol}', count = 3, takes = '{takes}s', ready = 1"),
        );
    }
    draft
}

/// `ROLLOUT_SEEDS=1000` runs more.
#[test]
fn a_rollout_repeats_no_job() {
    let seeds = std::env::var("ROLLOUT_SEEDS")
        .map_or(bruit_sweep::short_or_long(1, 4), |count| count.parse().unwrap());
    let mut failures = Vec::new();
    for seed in 1..=seeds {
        let draft = draw(seed);
        let plan = draft.plan(Mode::Simulation).unwrap();
        let (report, _) = paths::simulate(&plan, seed, false).unwrap();
        assert!(report.checks.to_string().contains("calm_acks"), "no ack was judged");
        // Only NSQ's consumers lose their messages, with their own node.
        let mut others = report.channels.iter().filter(|(queue, _)| *queue != "jobs/nsq");
        if !report.findings.is_empty()
            || others.any(|(_, channel)| channel.finished == 0 || channel.repeated > 0)
        {
            failures.push(format!("{draft}\n{}", report.to_text()));
        }
    }
    assert!(failures.is_empty(), "{} of {seeds} fail:\n{}", failures.len(), failures.join("\n"));
}

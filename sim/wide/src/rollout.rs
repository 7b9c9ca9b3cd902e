//! Plans in which long jobs run while all nodes restart or retire in turn.

use bruit_chaos::{Mode, Plan};
use bruit_machine::dice::Dice;

use crate::paths;

/// The jobs take most of their leases, so every stop meets some.
fn draw(seed: u64) -> String {
    let mut dice = Dice::new(seed);
    let (mut faults, mut at_ms) = (Vec::new(), 8_000 + dice.index(3_000));
    for node in 1..=3 {
        // A replica takes over after five seconds.
        let away_ms = [200, 2_000, 5_200, 9_000][dice.index(4)];
        let kind = if dice.chance(250) { "drain" } else { "restart" };
        faults.push(format!("{at_ms}ms {kind} n{node} for {away_ms}ms"));
        // A node first waits for what it has pushed.
        at_ms += away_ms + 15_000 + dice.index(2_000);
    }

    let mut text = format!(
        r#"
        length = "{at_ms}ms"
        faults = {faults:?}
        audit = true
        nodes.a = ["n1", "n2", "n3"]
        hosts = {{ sync = "{}ms", distance = "{}ms" }}
        settings.msg_timeout = "14s"
        topics.jobs.channels = ["nsq", "http", "push", "sqs"]
        topics.'jobs.fifo'.channels = ["sqs"]
        policies.'jobs.fifo'.keep = "1h"
        producers.web = {{ topic = "jobs", rate = "15/m" }}
        producers.sender = {{ topic = "jobs.fifo", rate = "15/m", protocol = "sqs" }}
        consumers.fifo = {{ channel = "jobs.fifo/sqs", protocol = "sqs", count = 3, takes = "4s", ready = 1 }}
        "#,
        1 + dice.index(10),
        1 + dice.index(10),
    );
    for protocol in ["nsq", "http", "push", "sqs"] {
        let takes = 2 + dice.index(5);
        text += &format!(
            "consumers.{protocol} = {{ channel = 'jobs/{protocol}', protocol = '{protocol}', count = 3, takes = '{takes}s', ready = 1 }}\n"
        );
    }
    text
}

/// `ROLLOUT_SEEDS=1000` runs more.
#[test]
fn a_rollout_repeats_no_job() {
    let seeds = std::env::var("ROLLOUT_SEEDS")
        .map_or(bruit_sweep::short_or_long(1, 4), |count| count.parse().unwrap());
    let mut failures = Vec::new();
    for seed in 1..=seeds {
        let text = draw(seed);
        let plan = Plan::parse(&text, "plan".as_ref(), Mode::Simulation).unwrap();
        let (report, _) = paths::simulate(&plan, seed, false).unwrap();
        assert!(report.checks.to_string().contains("calm_acks"), "no ack was judged");
        // Only NSQ's consumers lose their messages, with their own node.
        let mut others = report.channels.iter().filter(|(queue, _)| *queue != "jobs/nsq");
        if !report.findings.is_empty()
            || others.any(|(_, channel)| channel.finished == 0 || channel.repeated > 0)
        {
            failures.push(format!("seed = {seed}{text}\n{}", report.to_text()));
        }
    }
    assert!(failures.is_empty(), "{} of {seeds} fail:\n{}", failures.len(), failures.join("\n"));
}

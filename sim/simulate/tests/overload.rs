//! Hosts that are short of CPU: an overload passes by itself, and one slow host holds up no other.

use std::time::Duration;

use bruit_plans::plan::{Mode, Plan};
use bruit_simulate::{Mesh, command, simulate};
use serde_json::Value;
use tokio::time::sleep;

const HOSTS: u64 = 12;

/// What all hosts have done since the plan began.
#[derive(Debug)]
struct Counts {
    dials: u64,
    bytes: u64,
    published: u64,
    finished: u64,
}

impl Counts {
    async fn after(seconds: u64, mesh: &Mesh) -> Self {
        sleep(Duration::from_secs(seconds)).await;
        let report = mesh.report();
        let dials = &serde_json::to_value(&report).unwrap()["traffic"]["dials"];
        Self {
            dials: number(&dials["quic"]) + number(&dials["tcp"]),
            bytes: mesh.bytes_sent("all", "all"),
            published: report.published,
            finished: report.channels.values().map(|channel| channel.finished).sum(),
        }
    }
}

pub(crate) fn number(value: &Value) -> u64 {
    value.as_u64().unwrap()
}

/// While they are starved, all hosts subscribe to a channel of their own, and then each publishes a message. After 30 s they have
/// enough CPU for that work, but not for a storm of retries.
fn starved_fanout() -> String {
    let each = |line: fn(u64) -> String| String::from_iter((1..=HOSTS).map(line));
    let subscriptions = each(|host| format!("'0s create t/c{host} at n{host} over nsq', "));
    let channels = each(|host| format!("'c{host}', "));
    let consumers = each(|host| format!("consumers.c{host} = {{ channel = 't/c{host}', at = 'n{host}' }}\n"));
    format!(
        "
        length = '70s'
        nodes = {HOSTS}
        faults = [
            '0s slow-cpu all to 0.05% for 30s', '0s slow-cpu all to 0.3%',
            '0s kill p for 10s', '16100ms kill p for 70s',
            {subscriptions}
        ]
        topics.t.channels = [{channels}]
        producers.p = {{ topic = 't', rate = '2/s', size = 200 }}
        {consumers}
        "
    )
}

#[test]
fn an_overload_of_hosts_with_a_channel_each_passes_by_itself() {
    let path = concat!(env!("CARGO_TARGET_TMPDIR"), "/overload.toml");
    std::fs::write(path, starved_fanout()).unwrap();

    simulate(path, 1, |mesh| async move {
        let busy = Counts::after(60, &mesh).await;
        let idle = Counts::after(10, &mesh).await;
        let counts = format!("{busy:?}, and then {idle:?}");

        assert!(busy.dials <= HOSTS * (HOSTS - 1), "too many dials: {counts}");
        assert!(busy.bytes <= HOSTS * 400_000, "too many bytes: {counts}");
        assert!(
            busy.published >= HOSTS && busy.finished >= busy.published * HOSTS,
            "messages wait: {counts}"
        );

        // A host may still go back to the replica that it prefers.
        assert!(
            idle.dials - busy.dials <= HOSTS && idle.bytes - busy.bytes <= HOSTS * 40_000,
            "not idle: {counts}"
        );
        mesh.settled().await;
    });
}

/// The report of a `plan` with the channel `t/c`, which has to pass.
pub(crate) fn report_of(plan: &str) -> Value {
    let plan = format!("topics.t.channels = ['c']\n{plan}");
    let plan = Plan::parse(&plan, "plan".as_ref(), Mode::Simulation).unwrap();
    let report = command::run(&plan, 1, None).unwrap().report;
    assert!(report.findings.is_empty(), "{}", report.to_text());
    serde_json::to_value(&report).unwrap()
}

/// The host `slow1` is alone in its zone, so all others want it as their replica.
fn beside_a_slow_host(faults: &[&str]) -> Value {
    report_of(&format!(
        "
        length = '25s'
        nodes = {{ quick = 4, slow = 1 }}
        faults = {faults:?}
        producers.p = {{ topic = 't', rate = '10/s', at = 'quick' }}
        consumers.c = {{ channel = 't/c', count = 4, at = 'quick' }}
        "
    ))
}

#[test]
fn one_slow_host_holds_up_neither_publishes_nor_deliveries_at_the_others() {
    for share in ["0.1%", "0.02%"] {
        let report = beside_a_slow_host(&[&format!("2s slow-cpu slow to {share}")]);
        let [publish_ms, wait_ms] = ["slowest_publish_ms", "longest_wait_ms"].map(|key| number(&report[key]));
        assert!(publish_ms < 600 && wait_ms < 100, "{share}: {publish_ms} ms and {wait_ms} ms");
        assert_eq!(report["refused"], 0);
    }
}

#[test]
fn one_slow_host_does_not_put_off_the_failover_for_another() {
    let report = beside_a_slow_host(&["2s slow-cpu slow to 0.02%", "15s power-off quick1"]);
    assert!(report["timeline"]["outages"][0]["failover_ms"].is_u64(), "{}", report["events"]);
}

/// One node, with so many producers of two messages a second.
fn under_load(fault: &str, producers: u64) -> Value {
    let producers = (0..producers).map(|it| format!("producers.p{it} = {{ topic = 't', rate = '2/s' }}\n"));
    let producers = String::from_iter(producers);
    report_of(&format!(
        "length = '4s'\nnodes = 1\nfaults = '{fault}'\nconsumers.c.channel = 't/c'\n{producers}"
    ))
}

#[test]
fn load_delays_a_slow_host_until_the_fault_ends() {
    let publish_ms = |fault, producers| number(&under_load(fault, producers)["slowest_publish_ms"]);
    assert!(publish_ms("slow-cpu n1 to 0.5%", 30) > 3 * publish_ms("slow-cpu n1 to 0.5%", 1));
    assert!(publish_ms("slow-cpu n1 to 0.01% for 300ms", 30) < 30);
}

#[test]
fn a_seed_decides_a_run_with_slow_hosts() {
    let run = || beside_a_slow_host(&["2s slow-cpu all to 0.1%", "5s kill quick1", "8s stall quick2 for 1s"]);
    assert_eq!(run(), run());
}

#[test]
fn a_dial_counts_once_however_often_its_packets_are_sent() {
    let report = report_of(
        "
        length = '8s'
        nodes = 2
        faults = ['1s kill n1', '1s delay all by 700ms']
        producers.p = { topic = 't', rate = '1/s' }
        ",
    );
    let dials = number(&report["traffic"]["dials"]["quic"]);
    assert!((1..=2).contains(&dials), "{dials}");
}

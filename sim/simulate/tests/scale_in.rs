//! Nodes that are told to stop pass their last copies on. They stay away for longer than each story looks, as if their disks were gone.

use serde_json::Value;

use crate::doubts::{User, story_of_plan};

/// Either may be n1's replica.
const OTHERS: [(&str, &str); 2] = [("n2", "n3"), ("n3", "n2")];
/// More bytes than a stand-in gets at once.
const BACKLOG: usize = 50;
/// What to [`count`].
const WAITING: &str = "channel=c&state=waiting";
const SCHEDULED: &str = "channel=c&state=deferred";
const DEAD: &str = "channel=c.dead&state=waiting";

fn story(
    name: &str,
    (nodes, settings): (usize, &str),
    faults: &[String],
    tell: impl AsyncFn(&User) + Copy + 'static,
) {
    let nodes = &["n1", "n2", "n3", "n4", "n5"][..nodes];
    let plan = format!(
        "length = '45s'\nfaults = {faults:?}\nnodes.all = {nodes:?}\nsettings = {{ events = true, {settings} }}\n\
         topics.other = {{}}\nproducers.other = {{ topic = 'other', rate = '6/m' }}"
    );
    story_of_plan(&plan, |_| {}, &format!("scale-in-{name}"), tell);
}

/// The faults that stop these nodes, each at its time in ms, and start them again near the end.
fn stops(times: &[(&str, u64)]) -> Vec<String> {
    times.iter().map(|(node, ms)| format!("{ms}ms restart {node} for {}ms", 42_000 - ms)).collect()
}

async fn publish(user: &User, node: &str, bytes: usize) {
    user.ask(node, "POST /mpub?topic=t", &format!("{}\n", "x".repeat(bytes)).repeat(BACKLOG)).await;
}

async fn count(user: &User, node: &str, which: &str) -> usize {
    let page = user.ask(node, &format!("GET /messages?topic=t&{which}&n=1000"), "").await;
    page["messages"].as_array().unwrap().len()
}

/// How many unfinished messages a node keeps for others.
async fn copies_at(user: &User, node: &str) -> u64 {
    let report = user.ask(node, "GET /mesh/copies?nodes=here", "").await;
    report["owners"].as_array().unwrap().iter().map(|it| it["messages"].as_u64().unwrap()).sum()
}

async fn left_behind(user: &User, node: &str) -> Vec<Value> {
    let page = user.ask(node, "GET /events?n=1000", "").await;
    page["events"]
        .as_array()
        .unwrap()
        .iter()
        .filter(|it| it["event"] == "messages_left_behind")
        .cloned()
        .collect()
}

#[test]
fn an_owner_and_its_replica_stop_together_or_seconds_apart() {
    stop_a_pair(&[7_000, 10_000, 12_000]);
}

#[test]
#[ignore = "long: tests/run all runs it"]
fn they_stop_within_a_round_trip_or_around_the_failover() {
    stop_a_pair(&[9_999, 10_001, 10_005, 10_020, 15_010, 17_000]);
}

/// n1 stops at 10 s, so its failover would begin at 15 s. Another node stops at one of these `times`, in ms.
fn stop_a_pair(times: &[u64]) {
    for &ms in times {
        for (going, staying) in OTHERS {
            story("pair", (3, ""), &stops(&[("n1", 10_000), (going, ms)]), async move |user| {
                publish(user.at(5).await, "n1", 2000).await;
                assert_eq!(count(user.at(30).await, staying, WAITING).await, BACKLOG, "{going} at {ms} ms");
                assert_eq!(left_behind(user, staying).await, [Value::Null; 0]);
            });
        }
    }
}

#[test]
fn all_but_one_stop_and_so_do_those_that_have_just_got_the_messages() {
    // With the delay, the stops fall into each other's handshakes and transfers.
    for apart in [0, 30, 150, 2_000] {
        let going =
            Vec::from_iter((0..).zip(["n1", "n2", "n3", "n4"]).map(|(nth, it)| (it, 10_000 + nth * apart)));
        let faults = [stops(&going), vec!["8s delay all by 10ms for 20s".to_owned()]].concat();
        story("chain", (5, ""), &faults, async move |user| {
            for node in ["n1", "n2", "n3", "n4"] {
                publish(user.at(5).await, node, 2000).await;
            }
            assert_eq!(count(user.at(35).await, "n5", WAITING).await, 4 * BACKLOG, "{apart} ms apart");
        });
    }
}

#[test]
fn a_stop_notices_that_the_other_copy_has_just_vanished() {
    for (going, staying) in OTHERS {
        for (vanishes, stopped) in [("n1", going), (going, "n1")] {
            let faults =
                [stops(&[(stopped, 10_100)]), vec![format!("10s power-off {vanishes} for 32s")]].concat();
            story("vanished", (3, ""), &faults, async move |user| {
                publish(user.at(5).await, "n1", 2000).await;
                assert_eq!(count(user.at(35).await, staying, WAITING).await, BACKLOG, "{vanishes} vanished");
            });
        }
    }
}

#[test]
fn leases_schedules_and_dead_letters_go_along_and_nothing_is_repeated_when_the_disks_return() {
    for (going, staying) in OTHERS {
        story("states", (3, ""), &stops(&[("n1", 10_000), (going, 10_000)]), async move |user| {
            let pull = async |node: &str, more: &str| {
                let page = user.ask(node, &format!("POST /pull?topic=t&channel=c&wait=1s&{more}"), "").await;
                let messages = page["messages"].as_array().unwrap().iter();
                Vec::from_iter(messages.map(|it| it["receipt"].as_str().unwrap().to_owned()))
            };
            user.set("n1", "max-attempts", "1").await;
            user.at(2).await.publish().await;
            user.ask("n1", "POST /pub?topic=t&defer=600000", "later").await;
            pull("n1", "n=1&lease=1s").await;
            let leased = pull(staying, "n=1&lease=5m").await;

            assert_eq!(count(user.at(25).await, staying, SCHEDULED).await, 1);
            assert_eq!(count(user, staying, DEAD).await, 1);
            let waiting = pull(staying, "n=9").await;
            assert_eq!(waiting.len(), 1);
            pull(staying, &format!("ack={},{}", leased[0], waiting[0])).await;

            user.at(43).await;
            assert!(pull("n1", "n=9").await.is_empty());
            assert_eq!((count(user, "n1", SCHEDULED).await, count(user, "n1", DEAD).await), (1, 1));
            user.ask("n1", "POST /channel/empty?topic=t&channel=c", "").await;
        });
    }
}

#[test]
fn a_rolling_restart_moves_no_backlog_and_waits_for_nothing() {
    let faults =
        [("n1", 10), ("n2", 14), ("n3", 18)].map(|(node, at)| format!("{at}s restart {node} for 1500ms"));
    story("rolling", (3, ""), &faults, async |user| {
        publish(user.at(5).await, "n1", 2000).await;
        let has_none = copies_at(user.at(9).await, "n2").await < BACKLOG as u64;
        let spare = if has_none { "n2" } else { "n3" };
        for (node, back) in [("n1", 12), ("n2", 16), ("n3", 20)] {
            user.at(back).await.ask(node, "GET /ping", "").await;
            assert!(copies_at(user, spare).await < BACKLOG as u64, "after {node}");
        }
        assert_eq!(left_behind(user, "n1").await, [Value::Null; 0]);
    });
}

#[test]
fn when_all_stop_none_waits_and_each_names_its_messages() {
    const NODES: [&str; 5] = ["n1", "n2", "n3", "n4", "n5"];
    story("all", (5, ""), &NODES.map(|node| format!("10s restart {node} for 1500ms")), async |user| {
        for node in NODES {
            publish(user.at(5).await, node, 2000).await;
        }
        for node in NODES {
            // A start without peers takes a second.
            user.at(13).await.ask(node, "GET /ping", "").await;
        }
        assert_eq!(count(user.at(20).await, "n1", WAITING).await, 5 * BACKLOG);
        let events = left_behind(user, "n1").await;
        for node in NODES {
            let own = events.iter().find(|it| it["host"] == node && it["subject"].is_null());
            assert!(own.unwrap()["text"].as_str().unwrap().contains("(50 in t"), "{events:?}");
        }
    });
}

#[test]
fn what_does_not_get_through_in_time_is_named_at_a_node_that_stays() {
    let slow = "9s throttle n1 to 1Mbit/s for 20s".to_owned();
    // n3 joins late, so the replica is n2.
    let faults = ["7s add n3", &slow, "10s restart n2 for 32s", "11s restart n1 for 25s"].map(str::to_owned);
    story("slow", (3, "stop_timeout = '4s'"), &faults, async |user| {
        for _ in 0..BACKLOG {
            user.at(5).await.ask("n1", "POST /pub?topic=t", &"x".repeat(20_000)).await;
        }
        let events = left_behind(user.at(30).await, "n3").await;
        assert_eq!(events.len(), 1, "{events:?}");
        assert!(events[0]["text"].as_str().unwrap().contains("(50 in t"), "{events:?}");
        assert!(events[0]["text"].as_str().unwrap().contains("--stop-timeout ran out"), "{events:?}");
    });
}

#[test]
fn messages_that_are_to_have_one_copy_are_named_and_not_sent() {
    story("one-copy", (2, "copies = 1"), &["10s restart n1 for 1500ms".to_owned()], async |user| {
        publish(user.at(5).await, "n1", 2000).await;
        let events = left_behind(user.at(12).await, "n1").await;
        assert!(events[0]["text"].as_str().unwrap().contains("they are not replicated"), "{events:?}");
        assert_eq!(copies_at(user, "n2").await, 0);
    });
}

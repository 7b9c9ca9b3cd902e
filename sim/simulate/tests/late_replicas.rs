//! A replica that is late, far away or behind a thin line is not taken for lost. n1 is the owner, and prefers n2.

use std::{cell::Cell, rc::Rc, time::Duration};

use bruit_simulate::{Mesh, simulate};

use crate::doubts::{User, accept_alone, with_choice_when_alone};

/// The messages of a backlog, and its bytes.
const COUNT: u64 = 400;
const BACKLOG: u64 = COUNT * 5000;
const THIN: &str = "hosts.n1.link_rate = '2Mbit/s'\nround_trips.n1.all = '40ms'";
const TRANSPORTS: [&str; 2] = ["settings.mesh_tcp = true", "settings.mesh_tcp = false"];
const REFUSE: &str = "settings.when_alone = 'refuse'";

/// Run a story of at most 50 seconds, with further `lines` in its plan.
fn story(name: &str, lines: &[&str], tell: impl AsyncFn(&User, &Mesh) + Copy + 'static) {
    let path = format!("{}/late-replicas-{name}.toml", env!("CARGO_TARGET_TMPDIR"));
    let plan = "length = '50s'\nnodes = { a = ['n1', 'n3'], b = ['n2'] }\ntopics.other = {}\n\
                producers.other = { topic = 'other', rate = '2/s', at = 'n1' }";
    std::fs::write(&path, with_choice_when_alone(&format!("{plan}\n{}", lines.join("\n")))).unwrap();

    simulate(path, 1, move |mesh: Mesh| async move {
        let has_ended = Rc::new(Cell::new(false));
        let (end, seen) = (Rc::clone(&has_ended), mesh.clone());
        mesh.host("user", move |net| {
            let (end, mesh) = (Rc::clone(&end), seen.clone());
            async move {
                let user = User::new(net);
                user.ask("n1", "POST /topic/create?topic=t", "").await;
                user.ask("n1", "POST /channel/create?topic=t&channel=c", "").await;
                tell(&user, &mesh).await;
                end.set(true);
            }
        });
        mesh.settled().await;
        assert!(has_ended.get());
    });
}

async fn fill(user: &User) {
    let messages = format!("{}\n", "x".repeat(5000)).repeat(20);
    for _ in 0..COUNT / 20 {
        user.ask("n1", "POST /mpub?topic=t", &messages).await;
    }
}

async fn figure(user: &User, name: &str) -> u64 {
    user.ask("n1", "GET /mesh/copies?nodes=here", "").await[name].as_u64().unwrap()
}

/// Finish messages until none has come for a while. Return how many there were.
async fn finish_all(user: &User, node: &str) -> u64 {
    let (mut count, mut acks) = (0, String::new());
    loop {
        let page = user.ask(node, &format!("POST /pull?topic=t&channel=c&n=40&wait=8s&ack={acks}"), "").await;
        let messages = page["messages"].as_array().unwrap();
        if messages.is_empty() {
            return count;
        }
        count += messages.len() as u64;
        acks = Vec::from_iter(messages.iter().map(|it| it["receipt"].as_str().unwrap())).join(",");
    }
}

#[test]
fn a_replica_that_pauses_or_restarts_gets_only_what_it_has_missed() {
    for fault in ["faults = ['5s stall n2 for 1900ms']", "faults = ['5s restart n2 for 5s']"] {
        for transport in TRANSPORTS {
            story("pause", &[fault, transport, REFUSE], async |user, mesh| {
                fill(user).await;
                let before = mesh.bytes_sent("n1", "all");
                user.at(6).await.publish().await;
                assert_eq!(figure(user.at(45).await, "at_risk").await, 0);
                let sent = mesh.bytes_sent("n1", "all") - before;
                assert!(sent < BACKLOG / 4, "{sent}");
            });
        }
    }
}

#[test]
fn a_stand_in_is_not_complete_until_it_has_replaced_a_replica_that_stays_away() {
    story("gone", &["faults = ['5s kill n2 for 40s']"], async |user, _| {
        fill(user).await;
        assert!(figure(user.at(15).await, "at_risk").await >= COUNT);
        assert_eq!(figure(user.at(23).await, "at_risk").await, 0);
        assert_eq!(figure(user, "lone_oks").await, 0);
    });
}

#[test]
fn a_stand_in_gets_the_backlog_of_an_ordered_channel_at_once() {
    story("ordered", &["faults = ['5s kill n2 for 40s']"], async |user, _| {
        user.ask("n1", "POST /policies/set?pattern=t&key=home&value=any", "").await;
        user.set("n1", "order", "all").await;
        fill(user).await;
        assert_eq!(figure(user.at(9).await, "at_risk").await, 0);
    });
}

#[test]
fn what_only_a_stand_in_has_is_delivered_after_the_owner_is_lost() {
    story("lost", &["faults = ['5s kill n2 for 10s', '9s destroy n1 for 35s']"], async |user, _| {
        fill(user).await;
        user.at(7).await.publish().await;
        assert_eq!(finish_all(user.at(30).await, "n2").await, COUNT + 3);
    });
}

/// What keeps `/health/safe` from passing at a node.
async fn hazards(user: &User, node: &str) -> String {
    user.response_to(node, "GET /health/safe", "").await
}

/// Whether a text counts the backlog and the plan's own first messages, but none that a stand-in has.
fn names_backlog(said: &str, which: &str) -> bool {
    (COUNT..=COUNT + 11).any(|count| said.contains(&format!("had {count} unfinished messages {which}")))
}

#[test]
fn an_owners_messages_are_unserved_only_while_its_late_replica_is_away() {
    story("unserved", &["faults = ['5s kill n2 for 22s', '13s kill n1 for 35s']"], async |user, _| {
        fill(user).await;
        user.at(7).await.publish().await;
        let said = hazards(user.at(25).await, "n3").await;
        assert!(names_backlog(&said, "that no node serves"), "{said}");
        let queues = user.ask("n3", "GET /mesh/queues?topic=t", "").await;
        let owner = queues["missing"].as_array().unwrap().iter().find(|it| it["host"] == "n1").unwrap();
        assert_eq!(owner["topics"][0]["channels"][0]["depth"], COUNT);

        assert_eq!(finish_all(user.at(36).await, "n3").await, COUNT + 3);
        let said = hazards(user, "n3").await;
        assert!(said.contains("n1 is down") && !said.contains("unserved"), "{said}");
        assert_eq!(user.ask("n3", "GET /mesh/queues", "").await["missing"], serde_json::json!([]));
        user.ask("n3", "POST /mesh/forget?node=n1", "").await;
        assert!(!user.at(47).await.is_told("n3", "may have had no copy").await);
    });
}

#[test]
fn a_loss_ends_only_if_the_late_replica_returns_with_its_disk() {
    const LOSS: &str = "that may have had no copy";
    for (fault, is_lost) in [("kill", false), ("destroy", true)] {
        let faults = format!("faults = ['5s {fault} n2 for 25s', '13s destroy n1 for 1s']");
        story("loss", &[&faults], async move |user, _| {
            fill(user).await;
            user.at(7).await.publish().await;
            let said = hazards(user.at(28).await, "n3").await;
            assert!(names_backlog(&said, LOSS), "{said}");
            let said = hazards(user.at(45).await, "n3").await;
            assert_eq!(said.contains(LOSS), is_lost, "{said}");
        });
    }
}

#[test]
fn a_large_message_crosses_a_thin_line_once() {
    for (transport, when_alone) in TRANSPORTS.into_iter().flat_map(|it| [(it, ""), (it, REFUSE)]) {
        story("thin", &[THIN, transport, when_alone], async |user, mesh| {
            for second in [5, 12, 19, 26, 33] {
                user.at(second).await.ask("n1", "POST /pub?topic=t", &"x".repeat(400_000)).await;
            }
            assert_eq!(figure(user.at(40).await, "at_risk").await, 0);
            let sent = mesh.bytes_sent("n1", "all");
            assert!(sent < 2_600_000, "{sent}");
        });
    }
}

/// Publish a message of 1 MB until it gets `OK`. Return how many simulated seconds that took.
async fn insist_on_a_huge_message(user: &User) -> u64 {
    let began = tokio::time::Instant::now();
    for _ in 0..25 {
        if user.response_to("n1", "POST /pub?topic=t", &"x".repeat(1_000_000)).await.ends_with("OK") {
            return began.elapsed().as_secs();
        }
        tokio::time::sleep(Duration::from_secs(1)).await;
    }
    panic!("it is refused every time");
}

#[test]
fn a_publish_that_is_refused_while_it_crosses_a_slow_link_gets_more_time_at_its_retry() {
    for transport in TRANSPORTS {
        story("huge", &["hosts.n1.link_rate = '1Mbit/s'", transport, REFUSE], async |user, _| {
            let seconds = insist_on_a_huge_message(user.at(3).await).await;
            assert!(seconds < 35, "{seconds}");
        });
    }
}

#[test]
fn a_publisher_does_not_wait_for_a_replicas_slow_link_if_another_node_is_quicker() {
    story("huge-to-slow", &["hosts.n2.link_rate = '256kbit/s'", REFUSE], async |user, _| {
        let seconds = insist_on_a_huge_message(user.at(3).await).await;
        assert!(seconds < 8, "{seconds}");
    });
}

#[test]
fn a_large_message_on_a_thin_line_does_not_put_the_backlog_at_risk() {
    accept_alone();
    story("risk", &[THIN], async |user, _| {
        user.ask("n1", "POST /mpub?topic=t", &"x\n".repeat(1000)).await;
        user.at(5).await.ask("n1", "POST /pub?topic=t", &"x".repeat(900_000)).await;
        let at_risk = figure(user.at(7).await, "at_risk").await;
        assert!((1..10).contains(&at_risk), "{at_risk}");
    });
}

#[test]
fn a_burst_on_a_thin_line_is_at_risk_until_it_has_crossed_and_is_not_sent_twice() {
    accept_alone();
    for transport in TRANSPORTS {
        story("burst", &[THIN, transport], async |user, mesh| {
            for _ in 0..15 {
                user.at(5).await.ask("n1", "POST /pub?topic=t", &"x".repeat(400_000)).await;
            }
            assert!(figure(user, "at_risk").await > 0);
            assert_eq!(figure(user.at(48).await, "at_risk").await, 0);
            let sent = mesh.bytes_sent("n1", "all");
            assert!(sent < 9_000_000, "{sent}");
        });
    }
}

/// 1.3 times what the line carries. A copy and a delivery of each message take it 130 s.
const OVERLOAD: &str = "settle = '5m'\nhosts.n1.link_rate = '128kbit/s'\ntopics.orders.channels = ['billing']\n\
                        producers.orders = { topic = 'orders', rate = '10/s', size = 2000, at = 'n1' }\n\
                        consumers.billing = { channel = 'orders/billing', at = 'n2', ready = 16 }";

#[test]
fn an_overloaded_line_carries_one_copy_and_the_deliveries() {
    accept_alone();
    for transport in TRANSPORTS {
        story("overload", &[OVERLOAD, transport, "expect.longest_wait = '140s'"], async |user, mesh| {
            let sent = || ["n2", "n3"].map(|node| mesh.bytes_sent("n1", node));
            user.at(20).await;
            let before = sent();
            assert!(user.at(40).await.is_told("n1", "seems to have a full network line").await);
            let channel = user.at(48).await.ask("n1", "GET /mesh/queues?topic=orders&nodes=here", "").await;
            assert!(channel["topics"][0]["channels"][0]["depth"].as_u64().unwrap() < 400, "{channel}");
            let [replica, other] = [0, 1].map(|node| sent()[node] - before[node]);
            assert!(4 * other < replica, "{other} and {replica}");
        });
    }
}

const OUTAGE: &str = "faults = ['2s partition n1 from n2,n3 for 10s']";

#[test]
fn replicas_catch_up_one_at_a_time_and_behind_new_publishes() {
    accept_alone();
    story("turns", &[THIN, OUTAGE, "settings.copies = 3"], async |user, mesh| {
        fill(user.at(8).await).await;
        let lone = figure(user.at(20).await, "lone_oks").await;
        let sent = ["n2", "n3"].map(|node| mesh.bytes_sent("n1", node));
        assert!(sent[0].max(sent[1]) > 4 * sent[0].min(sent[1]), "{sent:?}");
        assert_eq!(figure(user.at(40).await, "at_risk").await, 0);
        assert_eq!(figure(user, "lone_oks").await, lone);
    });
}

#[test]
fn a_backlog_that_is_being_consumed_elsewhere_is_not_copied_as_well() {
    accept_alone();
    story("consumed", &[THIN, OUTAGE], async |user, mesh| {
        fill(user.at(8).await).await;
        fill(user).await;
        assert_eq!(finish_all(user.at(12).await, "n3").await, 2 * COUNT);
        let sent = mesh.bytes_sent("n1", "all");
        assert!(sent < 3 * BACKLOG, "{sent}");
    });
}

#[test]
fn a_far_replica_needs_no_stand_in_and_a_far_stand_in_is_waited_for() {
    let far = "round_trips.n1.all = '600ms'\nsettings.gossip_profile = 'wan'";
    story("far", &[far, "faults = ['35s kill n2 for 10s']"], async |user, _| {
        let lone = figure(user.at(20).await, "lone_oks").await;
        for second in 25..34 {
            let copies = user.at(second).await.ask("n1", "GET /mesh/copies?nodes=here", "").await;
            assert_eq!(copies["holders"].as_array().unwrap().len(), 1, "{copies}");
        }
        assert_eq!(figure(user.at(48).await, "lone_oks").await, lone);
    });
}

//! The policy `unused` deletes the channels that nobody consumes, and no others. Each story begins with the channel `t/c`.

use std::{cell::RefCell, io, rc::Rc, time::Duration};

use serde_json::{Value, json};
use tokio::{
    io::{AsyncRead, AsyncReadExt, AsyncWriteExt},
    task::JoinHandle,
    time::sleep,
};

use crate::{
    doubts::{User, accept_alone, story_of_plan},
    sqs,
};

/// An NSQ consumer of the topic `t`. It never reconnects, and hangs up when it is dropped.
pub(crate) struct Consumer {
    pub(crate) bodies: Rc<RefCell<Vec<String>>>,
    task: JoinHandle<io::Result<()>>,
}

impl Consumer {
    pub(crate) fn is_connected(&self) -> bool {
        !self.task.is_finished()
    }
}

impl Drop for Consumer {
    fn drop(&mut self) {
        self.task.abort();
    }
}

async fn frame(conn: &mut (impl AsyncRead + Unpin)) -> io::Result<Vec<u8>> {
    let mut frame = vec![0; conn.read_u32().await? as usize];
    conn.read_exact(&mut frame).await?;
    Ok(frame)
}

impl User {
    pub(crate) async fn start_consumer(&self, node: &str, channel: &str, ready: u32) -> Consumer {
        let mut conn = self.net.connect(node).await.unwrap();
        conn.write_all(format!("  V2SUB t {channel}\nRDY {ready}\n").as_bytes()).await.unwrap();
        assert_eq!(frame(&mut conn).await.unwrap(), b"\0\0\0\0OK");

        let bodies = Rc::new(RefCell::new(Vec::new()));
        let received = Rc::clone(&bodies);
        let task = self.net.spawn(async move {
            loop {
                if let [0, 0, 0, 2, message @ ..] = &frame(&mut conn).await?[..] {
                    let (id, body) = message[10..].split_at(16);
                    received.borrow_mut().push(String::from_utf8_lossy(body).trim().to_owned());
                    conn.write_all(&[b"FIN ", id, b"\n"].concat()).await?;
                } else {
                    conn.write_all(b"NOP\n").await?;
                }
            }
        });
        Consumer { bodies, task }
    }

    pub(crate) async fn set_unused(&self, limit: &str) {
        self.post("n1", &format!("/policies/set?pattern=t/*&key=unused&value={limit}")).await;
    }

    pub(crate) async fn channel_names(&self, node: &str) -> Vec<String> {
        serde_json::from_value(self.ask(node, "GET /channels?topic=t", "").await["channels"].take()).unwrap()
    }
}

fn story(name: &str, seconds: u64, mesh: &str, faults: &[&str], tell: impl AsyncFn(&User) + Copy + 'static) {
    let load = "topics.other = {}\nproducers.other = { topic = 'other', rate = '6/m' }";
    let plan = format!("length = '{seconds}s'\nfaults = {faults:?}\n{mesh}\n{load}");
    story_of_plan(&plan, |_| {}, &format!("unused-{name}"), tell);
}

/// Assert that `node` knows just these channels at some `second`.
async fn expect(user: &User, second: u64, node: &str, channels: &[&str]) {
    assert_eq!(user.at(second).await.channel_names(node).await, channels, "at {second} s");
}

async fn events(user: &User, field: &str, value: &str) -> Vec<Value> {
    let page = user.ask("n2", "GET /events?n=1000", "").await;
    page["events"].as_array().unwrap().iter().filter(|it| it[field] == value).cloned().collect()
}

#[test]
fn a_channel_goes_with_one_event_and_only_under_the_policy() {
    story("plain", 70, "", &[], async |user| {
        let unready = user.start_consumer("n3", "unready", 0).await;
        user.publish().await;
        user.ask("n2", "POST /pub?topic=t", "d").await;
        user.at(20).await.set_unused("10s").await;
        expect(user, 29, "n2", &["c", "unready"]).await;
        expect(user, 34, "n2", &["unready"]).await;

        let [event] = &events(user.at(50).await, "who", "policy unused").await[..] else {
            panic!("not one event")
        };
        assert_eq!((event["channel"].as_str(), event["messages"].as_u64()), (Some("c"), Some(4)));
        assert!(unready.is_connected());
        drop(unready);
        expect(user, 59, "n2", &["unready"]).await;
        expect(user, 64, "n2", &[]).await;
    });
}

#[test]
fn a_consumer_of_a_moment_is_a_use() {
    story("moment", 50, "", &[], async |user| {
        user.set_unused("10s").await;
        for (second, node) in [(9, "n1"), (18, "n2"), (27, "n3")] {
            drop(user.at(second).await.start_consumer(node, "c", 0).await);
        }
        assert!(events(user.at(36).await, "who", "policy unused").await.is_empty());
        expect(user, 42, "n1", &[]).await;
    });
}

#[test]
fn a_lease_is_a_use_also_after_its_node_has_restarted() {
    story("lease", 130, "", &["10s restart n3 for 1s"], async |user| {
        user.publish().await;
        user.post("n3", "/pull?topic=t&channel=c&lease=100s&wait=2s").await;
        user.set_unused("10s").await;
        expect(user, 109, "n1", &["c"]).await;
        expect(user, 125, "n1", &[]).await;
    });
}

#[test]
fn an_sqs_worker_is_a_use_although_it_receives_nothing() {
    story("sqs", 190, "", &[], async |user| {
        sqs::call(&user.net, "n1", "CreateQueue", &json!({ "QueueName": "t" })).await.unwrap();
        user.set_unused("10s").await;
        // For longer than the minute by which a node's consumer outlasts a request.
        for second in (5..=100).step_by(5) {
            sqs::call(&user.at(second).await.net, "n3", "ReceiveMessage", &json!({ "QueueUrl": "t" }))
                .await
                .unwrap();
        }
        expect(user, 109, "n1", &["sqs"]).await;
        assert_eq!(events(user, "who", "policy unused").await.len(), 1, "only t/c has gone");
        expect(user, 185, "n1", &[]).await;
    });
}

#[test]
fn the_count_begins_when_a_pause_ends() {
    story("paused", 80, "", &[], async |user| {
        user.ask("n2", "POST /pub?topic=t", "m").await;
        user.set_unused("10s").await;
        let pauses = [
            "/channel/pause?topic=t&channel=c",
            "/topic/pause?topic=t",
            "/channel/pause?topic=t&channel=c&nodes=here",
        ];
        for (end, pause) in [20, 40, 60].into_iter().zip(pauses) {
            user.post("n2", pause).await;
            user.at(end).await.post("n2", &pause.replace("pause", "unpause")).await;
        }
        expect(user, 69, "n1", &["c"]).await;
        expect(user, 75, "n1", &[]).await;
    });
}

#[test]
fn dead_letters_go_only_after_their_channel() {
    story("dead", 60, "", &[], async |user| {
        let consumer = user.start_consumer("n2", "c", 0).await;
        user.set("n1", "expire", "1s+dead").await;
        user.publish().await;
        user.set_unused("10s").await;
        user.post("n1", "/policies/set?pattern=t/*.dead&key=unused&value=10s").await;
        let has_dead_letters = async |second| {
            user.at(second).await.response_to("n1", "GET /stats?topic=t", "").await.contains("c.dead")
        };
        assert!(has_dead_letters(30).await);
        drop(consumer);
        expect(user, 45, "n1", &[]).await;
        assert_eq!([has_dead_letters(49).await, has_dead_letters(58).await], [true, false]);
    });
}

#[test]
fn a_consumer_that_comes_during_the_deletion_stays_connected_and_misses_nothing_later() {
    story("race", 175, "round_trips.all.all = '300ms'", &[], async |user| {
        user.at(5).await.set_unused("2s").await;
        let mut consumer = user.start_consumer("n1", "c", 9).await;
        for round in 0..20 {
            user.at(10 + 8 * round).await;
            drop(consumer);
            sleep(Duration::from_millis(2500 + 120 * round)).await;
            consumer = user.start_consumer(["n1", "n2", "n3"][round as usize % 3], "c", 9).await;
            user.ask("n1", "POST /pub?topic=t", &round.to_string()).await;

            user.at(18 + 8 * round).await;
            assert!(consumer.is_connected(), "round {round}");
            assert_eq!(consumer.bodies.borrow().last(), Some(&round.to_string()));
        }
        assert!(
            (3..18).contains(&events(user, "who", "policy unused").await.len()),
            "each side has to win some"
        );
    });
}

#[test]
fn neither_clocks_nor_an_outage_of_all_nodes_add_to_the_count() {
    let faults = ["5s clock all by 2h for 10s", "20s kill all for 40s", "70s stall n1,n2,n3 for 40s"];
    story("outage", 160, "", &faults, async |user| {
        user.set_unused("30s").await;
        expect(user, 135, "n1", &["c"]).await;
        expect(user, 158, "n1", &[]).await;
    });
}

#[test]
fn the_count_outlasts_a_restart_of_each_node() {
    let faults = ["15s restart n1 for 1s", "25s kill n2 for 1s", "35s restart n3 for 1s"];
    story("rolling", 60, "", &faults, async |user| {
        user.set_unused("45s").await;
        expect(user, 44, "n1", &["c"]).await;
        expect(user, 52, "n1", &[]).await;
    });
}

#[test]
fn a_minority_of_those_that_keep_copies_deletes_nothing_and_says_why() {
    let mesh = "nodes = 5\nsettings = { n4.hold_copies = false, n5.hold_copies = false }";
    story("minority", 100, mesh, &["5s partition n1,n4,n5 from n2,n3 for 70s"], async |user| {
        let consumer = user.start_consumer("n2", "c", 1).await;
        user.set_unused("10s").await;
        expect(user, 74, "n1", &["c"]).await;

        let told = events(user.at(99).await, "event", "unused_suspended").await;
        assert!(told[0]["text"].as_str().unwrap().contains("only 1 of the 3"), "{told:?}");
        assert_eq!((told.len(), events(user, "event", "unused_resumed").await.len()), (1, 1));
        assert!(consumer.is_connected());
    });
}

#[test]
fn stopped_nodes_are_missed_too() {
    story("stopped", 70, "", &["3s restart n2 for 45s", "6s restart n3 for 42s"], async |user| {
        user.set_unused("10s").await;
        expect(user, 56, "n1", &["c"]).await;
        expect(user, 69, "n1", &[]).await;
    });
}

#[test]
fn vanished_hosts_may_outnumber_the_living() {
    let faults = [
        "5s power-off n1",
        "25s add n4",
        "30s restart n2 for 99s",
        "40s add n5",
        "45s power-off n3",
        "65s add n6",
    ];
    story("pile", 100, "nodes = 6", &faults, async |user| {
        user.set_unused("90s").await;
        expect(user, 89, "n6", &["c"]).await;
        expect(user, 98, "n6", &[]).await;
    });
}

/// n3 has to be away from 25 s to 75 s.
async fn lose_and_return(user: &User) {
    assert_eq!(bodies_after_return(user).await, ["later"]);
}

async fn bodies_after_return(user: &User) -> Vec<String> {
    user.set_unused("20s").await;
    let _other = user.start_consumer("n1", "other", 9).await;
    let first = user.at(18).await.start_consumer("n3", "c", 9).await;
    user.at(30).await.publish().await;
    expect(user, 44, "n1", &["c", "other"]).await;
    expect(user, 70, "n1", &["other"]).await;

    let second = user.at(88).await.start_consumer("n3", "c", 9).await;
    user.ask("n3", "POST /pub?topic=t", "later").await;
    let gaps = events(user.at(99).await, "event", "channel_gap").await;
    assert_eq!(Vec::from_iter(gaps.iter().map(|it| [&it["host"], &it["channel"]])), [["n3", "c"]]);
    // If its host was only cut off, the first is still connected.
    [first.bodies.take(), second.bodies.take()].concat()
}

#[test]
fn a_host_that_returns_gets_a_new_channel_and_is_told_of_the_gap() {
    story("off", 100, "", &["25s power-off n3 for 50s"], async |user| lose_and_return(user).await);
}

#[test]
fn a_connected_consumer_of_a_returning_host_keeps_its_backlog_unless_an_operator_has_deleted_it() {
    accept_alone();
    for is_by_operator in [false, true] {
        story("cut", 125, "", &["25s partition n3 from n1,n2 for 50s"], async move |user| {
            user.set_unused("20s").await;
            let _other = user.start_consumer("n1", "other", 9).await;
            let slow = user.at(18).await.start_consumer("n3", "c", 0).await;
            user.at(35).await.ask("n3", "POST /pub?topic=t", "local").await;
            if is_by_operator {
                user.response_to("n1", "POST /channel/delete?topic=t&channel=c", "").await;
            }
            expect(user, 70, "n1", &["other"]).await;

            user.at(110).await;
            assert_eq!(slow.is_connected(), !is_by_operator);
            assert_eq!(events(user, "event", "channel_gap").await.len(), usize::from(!is_by_operator));
            let next = user.start_consumer("n2", "c", 9).await;
            user.at(120).await;
            assert!(is_by_operator || next.bodies.borrow().contains(&"local".to_owned()));
        });
    }
}

#[test]
fn wide_patterns_spare_the_targets_of_dead_letters_until_their_sources_have_gone() {
    story("targets", 90, "", &[], async |user| {
        let call = async |action, arguments| sqs::call(&user.net, "n1", action, &arguments).await.unwrap();
        let redrive = json!({ "deadLetterTargetArn": "arn:aws:sqs:local:000000000000:dlq" }).to_string();
        call("CreateQueue", json!({ "QueueName": "dlq" })).await;
        call("CreateQueue", json!({ "QueueName": "t", "Attributes": { "RedrivePolicy": redrive } })).await;
        let mut consumers = vec![user.start_consumer("n2", "sqs", 0).await];
        for (source, target) in [("c", "bare"), ("d", "named")] {
            consumers.push(user.start_consumer("n2", source, 0).await);
            user.post("n1", &format!("/policies/set?pattern=t/{source}&key=dead-to&value={target}")).await;
        }
        for topic in ["dlq", "bare", "named"] {
            user.ask("n3", &format!("POST /pub?topic={topic}"), "letter").await;
        }
        for (pattern, key) in [("*/*", "unused"), ("b*", "unclaimed"), ("named", "unclaimed")] {
            user.post("n1", &format!("/policies/set?pattern={pattern}&key={key}&value=10s")).await;
        }

        let letters = async |second| {
            let mut counts = Vec::new();
            for topic in ["dlq", "bare", "named"] {
                let stats = user
                    .at(second)
                    .await
                    .ask("n3", &format!("GET /stats?format=json&topic={topic}"), "")
                    .await;
                let topic = &stats["topics"][0];
                counts.push(topic["channels"][0]["depth"].as_u64().or_else(|| topic["depth"].as_u64()));
            }
            counts
        };
        assert_eq!(letters(40).await, [1, 1, 0].map(Some));
        drop(consumers);
        assert_eq!(letters(80).await, [Some(0); 3]);
    });
}

#[test]
fn a_consumer_without_a_relay_counts_until_its_host_vanishes() {
    let faults = ["25s kill n3 for 50s"];
    story("unrelayed", 100, "settings.relay = 'off'", &faults, async |user| lose_and_return(user).await);
}

#[test]
#[ignore = "takes seventeen nodes"]
fn a_deletion_without_positions_also_reaches_a_host_that_returns() {
    let others = Vec::from_iter((4..=17).map(|node| format!("n{node}"))).join(",");
    story(
        "many",
        110,
        "nodes = 17",
        &[&format!("25s partition n3 from n1,n2,{others} for 50s")],
        async |user| {
            for node in 1..=17 {
                user.ask(&format!("n{node}"), "POST /pub?topic=t", "early").await;
            }
            assert!(bodies_after_return(user).await.contains(&"later".to_owned()));
        },
    );
}

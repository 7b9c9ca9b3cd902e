//! A stop passes on more than messages, works until its time is up, and makes an incident of what is left.

use std::time::Duration;

use serde_json::Value;
use tokio::time::Instant;

use crate::doubts::{User, accept_alone, story_of_plan};

const BACKLOG: usize = 50;
/// So many topics that each node is the home of some.
const TOPICS: usize = 8;

/// Hosts that `replace` hits stay away for the rest of a story.
fn story(
    name: &str,
    (seconds, settings): (u64, &str),
    faults: &[String],
    tell: impl AsyncFn(&User) + Copy + 'static,
) {
    let nodes = if faults.concat().contains("n6") { 6 } else { 4 };
    let plan = format!(
        "length = '{seconds}s'\nfaults = {faults:?}\nnodes = {nodes}\nsettings = {{ events = true, warn_after = '5s', {settings} }}\n\
         topics.other = {{}}\nproducers.other = {{ topic = 'other', rate = '1/m', at = 'n4' }}"
    );
    story_of_plan(&plan, |_| {}, &format!("stop-duties-{name}"), tell);
}

fn goes(nodes: &str, at_ms: u64) -> String {
    format!("{at_ms}ms restart {nodes} for 100s")
}

impl User {
    async fn publish_backlog(&self, node: &str, topic: &str, bytes: usize) {
        let bodies = String::from_iter((0..BACKLOG).map(|number| format!("{number:0bytes$}\n")));
        self.ask(node, &format!("POST /mpub?topic={topic}"), &bodies).await;
    }

    async fn count(&self, node: &str, queue: &str) -> usize {
        let page = self.ask(node, &format!("GET /messages?n=1000&state=waiting&topic={queue}"), "").await;
        page["messages"].as_array().unwrap().len()
    }

    async fn events(&self, node: &str, kind: &str) -> Vec<Value> {
        let page = self.ask(node, "GET /events?n=1000", "").await;
        page["events"].as_array().unwrap().iter().filter(|it| it["event"] == kind).cloned().collect()
    }

    /// The bodies that each topic with a home delivers now, and that are then finished.
    async fn finish_ordered(&self, node: &str) -> Vec<Vec<String>> {
        let mut all = Vec::new();
        for topic in 0..TOPICS {
            let (mut bodies, mut ack) = (Vec::new(), String::new());
            loop {
                let request = format!("POST /pull?topic=pay{topic}&channel=c&wait=300ms{ack}");
                let page = self.ask(node, &request, "").await;
                let Some(message) = page["messages"].get(0) else { break };
                bodies.push(message["body"].as_str().unwrap().to_owned());
                ack = format!("&ack={}", message["receipt"].as_str().unwrap());
            }
            all.push(bodies);
        }
        all
    }

    async fn publish_ordered(&self, node: &str, body: &str) {
        for topic in 0..TOPICS {
            self.ask(node, &format!("POST /publish?topic=pay{topic}"), body).await;
        }
    }
}

#[test]
fn a_home_and_its_replica_stop_together_and_the_topic_goes_on() {
    stop_homes(&[0, 100]);
}

#[test]
#[ignore = "long: tests/run all runs it"]
fn a_home_and_its_replica_stop_up_to_three_seconds_apart() {
    stop_homes(&[2, 10, 400, 1000, 3000]);
}

/// Two of four nodes stop so many ms `apart`. Among the pairs is each home with its replica, in either order.
fn stop_homes(aparts: &[u64]) {
    for &apart in aparts {
        for (first, second, staying) in [("n1", "n2", "n3"), ("n3", "n1", "n2"), ("n2", "n3", "n1")] {
            let faults = [goes(first, 15_000 - apart), goes(second, 15_000)];
            story("homes", (30, ""), &faults, async move |user| {
                user.ask("n1", "POST /policies/set?pattern=pay*&key=dedupe&value=1h+by+body", "").await;
                user.ask("n1", "POST /policies/set?pattern=pay*/c&key=order&value=all", "").await;
                user.at(2).await.publish_ordered(first, "finished").await;
                assert_eq!(user.finish_ordered(staying).await, [["finished"]; TOPICS]);

                // This is simulated time.
                user.at(15).await;
                let signalled = Instant::now();
                user.publish_ordered(staying, "next").await;
                let took = signalled.elapsed();
                assert!(took < Duration::from_secs(2), "{first} and {second}, {apart} ms apart: {took:?}");
                user.publish_ordered("n4", "finished").await;
                user.publish_ordered("n4", "last").await;
                assert_eq!(
                    user.finish_ordered("n4").await,
                    [["next", "last"]; TOPICS],
                    "{first} and {second}"
                );
            });
        }
    }
}

#[test]
fn a_stop_outlasts_a_short_outage() {
    for going in ["n1,n2", "n1,n3"] {
        let staying = if going == "n1,n2" { "n3,n4" } else { "n2,n4" };
        let faults = [format!("10s partition {going} from {staying} for 8s"), goes(going, 14_000)];
        story("outage", (40, ""), &faults, async |user| {
            user.at(5).await.publish_backlog("n1", "t", 2000).await;
            user.at(11).await.publish_backlog("n1", "t", 2000).await;
            assert_eq!(user.at(35).await.count("n4", "t&channel=c").await, 2 * BACKLOG);
            assert_eq!(user.events("n4", "messages_left_behind").await, [Value::Null; 0]);
        });
    }
}

#[test]
fn all_old_hosts_stop_as_the_new_ones_start() {
    for after in [50, 150, 400, 1100] {
        let faults = ["10s add n4,n5,n6".to_owned(), goes("n1,n2,n3", 10_000 + after)];
        story("new-hosts", (40, ""), &faults, async move |user| {
            for node in ["n1", "n2", "n3"] {
                user.at(5).await.publish_backlog(node, "t", 2000).await;
            }
            assert_eq!(user.at(35).await.count("n4", "t&channel=c").await, 3 * BACKLOG, "after {after} ms");
        });
    }
}

#[test]
fn a_stop_takes_the_routes_and_fills_the_channels_that_it_has_missed() {
    accept_alone();
    for signal in [15_000, 18_000, 18_500, 19_200] {
        let faults = ["10s partition n1 from n2,n3,n4 for 8s".to_owned(), goes("n1", signal)];
        story("late", (45, ""), &faults, async move |user| {
            user.ask("n1", "POST /policies/set?pattern=source&key=store&value=off", "").await;
            user.ask("n1", "POST /topic/create?topic=own", "").await;
            let consumer = "POST /pull?topic=own&channel=first&n=100&wait=1s";
            user.ask("n1", consumer, "").await;
            user.at(11).await.add_route().await;
            user.ask("n2", "POST /channel/create?topic=own&channel=second", "").await;

            user.at(13).await.publish_backlog("n1", "source", 10).await;
            user.publish_backlog("n1", "own", 10).await;
            user.ask("n1", "POST /messages/finish?topic=own&channel=first&nodes=here", "").await;

            assert_eq!(user.at(40).await.count("n4", "t&channel=c").await, BACKLOG, "signal at {signal}");
            assert_eq!(user.count("n4", "own&channel=second").await, BACKLOG, "signal at {signal}");
        });
    }
}

#[test]
fn a_full_target_holds_a_stop_only_for_its_time_and_the_rest_is_named() {
    accept_alone();
    let faults = ["5s partition n1 from n2,n3,n4 for 8s".to_owned(), goes("n1", 25_000)];
    story("full-target", (60, "stop_timeout = '5s'"), &faults, async |user| {
        user.ask("n1", "POST /policies/set?pattern=source&key=store&value=off", "").await;
        user.set("n1", "max-depth", "1+refuse").await;
        user.ask("n1", "POST /policies/set?pattern=t&key=home&value=one", "").await;
        user.ask("n1", "POST /pub?topic=t", "fills it").await;
        user.at(6).await.add_route().await;
        user.at(8).await.publish_backlog("n1", "source", 10).await;

        assert!(user.at(35).await.net.connect_http("n1").await.is_err());
        let events = user.at(45).await.events("n4", "messages_left_behind").await;
        assert!(events.iter().any(|it| it.to_string().contains("missed a route")), "{events:?}");
        assert!(user.at(55).await.is_told("n4", "had yet to take a route").await);
    });
}

/// n2 is the replica of n1, and goes before it. n1 then gets only a part of its backlog to n3 or n4.
fn leave_messages_behind(
    name: &str,
    settings: &str,
    comes_back: &str,
    tell: impl AsyncFn(&User) + Copy + 'static,
) {
    let stop = format!("11s restart n1 for {comes_back}");
    let faults = ["7s add n3,n4", "9s throttle n1 to 1Mbit/s for 20s", "10s restart n2 for 300s", &stop];
    story(
        name,
        (120, &format!("stop_timeout = '4s', {settings}")),
        &faults.map(str::to_owned),
        async move |user| {
            user.at(5).await.publish_backlog("n1", "t", 20_000).await;
            assert!(user.at(39).await.is_told("n3", "that no running node has").await);
            assert!(user.failing(&["n3", "n4"]).await.contains(&"accounted".to_owned()));
            tell(user).await;
        },
    );
}

#[test]
fn what_is_left_behind_is_an_incident_until_the_node_returns() {
    leave_messages_behind("returns", "", "40s", async |user| {
        assert!(!user.at(80).await.failing(&["n1", "n3", "n4"]).await.contains(&"accounted".to_owned()));
        assert_eq!(user.count("n3", "t&channel=c").await, BACKLOG);
        assert_eq!(user.events("n3", "messages_lost").await, [Value::Null; 0]);
    });
}

#[test]
fn it_is_a_loss_once_the_nodes_that_had_it_are_forgotten() {
    leave_messages_behind("forgotten", "", "300s", async |user| {
        let members = user.ask("n3", "GET /mesh/members", "").await;
        for member in members["members"].as_array().unwrap().iter().filter(|it| it["state"] != "alive") {
            assert_eq!(user.events("n3", "messages_lost").await, [Value::Null; 0]);
            user.ask("n3", &format!("POST /mesh/forget?node={}", member["id"].as_str().unwrap()), "").await;
        }

        let (kept, losses) =
            (user.at(100).await.count("n3", "t&channel=c").await, user.events("n3", "messages_lost").await);
        assert_eq!(Vec::from_iter(losses.iter().map(|it| &it["messages"])), [BACKLOG - kept], "{losses:?}");
        assert!(user.failing(&["n3", "n4"]).await.contains(&"accounted".to_owned()));
    });
}

#[test]
fn a_stop_moves_on_from_a_receiver_that_is_too_slow() {
    for slow in ["n3", "n4"] {
        let throttle = format!("9s throttle {slow} to 200kbit/s for 30s");
        let faults = ["7s add n3,n4".to_owned(), throttle, goes("n2", 10_000), goes("n1", 10_000)];
        story("receivers", (60, ""), &faults, async move |user| {
            user.at(5).await.publish_backlog("n1", "t", 20_000).await;
            assert_eq!(user.at(55).await.count("n3", "t&channel=c").await, BACKLOG, "{slow} is slow");
        });
    }
}

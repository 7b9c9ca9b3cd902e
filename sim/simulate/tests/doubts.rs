//! No node destroys messages by an outdated policy or a wrong clock. Each test is a story with fixed times.

use std::{cell::Cell, collections::BTreeSet, rc::Rc, time::Duration};

use bruit_plans::plan::Plan;
use bruit_simulate::{Mesh, Net, command::simulate_adjusted};
use serde_json::Value;
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    time::{Instant, sleep, sleep_until},
};

/// A user of the channel `t/c`.
pub(crate) struct User {
    pub(crate) net: Net,
    began: Instant,
}

impl User {
    pub(crate) fn new(net: Net) -> Self {
        Self { net, began: Instant::now() }
    }

    pub(crate) async fn at(&self, second: u64) -> &Self {
        sleep_until(self.began + Duration::from_secs(second)).await;
        self
    }

    /// Wait for the first moment at which a node takes connections.
    pub(crate) async fn once_up(&self, node: &str) -> &Self {
        while self.net.connect_http(node).await.is_err() {
            sleep(Duration::from_millis(1)).await;
        }
        self
    }

    /// The whole response, whatever its status.
    pub(crate) async fn response_to(&self, node: &str, request: &str, body: &str) -> String {
        self.exchange(node, request, &format!("Content-Length: {}\r\n\r\n{body}", body.len())).await
    }

    /// The JSON of the response to a request with further `headers`, and without a body.
    pub(crate) async fn ask_with(&self, node: &str, request: &str, headers: &str) -> Value {
        let response = self.exchange(node, request, &format!("{headers}Content-Length: 0\r\n\r\n")).await;
        serde_json::from_str(response.split_once("\r\n\r\n").unwrap().1).unwrap()
    }

    async fn exchange(&self, node: &str, request: &str, rest: &str) -> String {
        let request = format!("{request} HTTP/1.0\r\nHost: localhost\r\n{rest}");
        let mut conn = self.net.connect_http(node).await.unwrap();
        conn.write_all(request.as_bytes()).await.unwrap();
        let mut answer = String::new();
        conn.read_to_string(&mut answer).await.unwrap();
        answer
    }

    pub(crate) async fn ask(&self, node: &str, request: &str, body: &str) -> Value {
        let answer = self.response_to(node, request, body).await;
        let (head, body) = answer.split_once("\r\n\r\n").unwrap();
        assert!(head.contains(" 200 "), "{request}: {answer}");
        serde_json::from_str(body).unwrap_or_default()
    }

    pub(crate) async fn set(&self, node: &str, key: &str, value: &str) {
        self.ask(node, &format!("POST /policies/set?pattern=t/c&key={key}&value={value}"), "").await;
    }

    /// Publish three messages at n1.
    pub(crate) async fn publish(&self) {
        self.ask("n1", "POST /mpub?topic=t", "a\nb\nc").await;
    }

    /// How many messages wait, in the part of the mesh that `node` reaches.
    pub(crate) async fn waiting(&self, node: &str) -> usize {
        self.ask(node, "GET /messages?topic=t&channel=c&state=waiting", "").await["messages"]
            .as_array()
            .unwrap()
            .len()
    }

    async fn pull(&self, node: &str) -> Vec<Value> {
        self.ask(node, "POST /pull?topic=t&channel=c&n=9&wait=2s", "").await["messages"]
            .as_array()
            .unwrap()
            .clone()
    }

    /// The conditions of `bruit doctor` that fail, by the metrics of these nodes.
    pub(crate) async fn failing(&self, nodes: &[&str]) -> Vec<String> {
        let mut failing = BTreeSet::new();
        for node in nodes {
            let metrics = self.response_to(node, "GET /metrics", "").await;
            let lines =
                metrics.lines().filter_map(|it| it.strip_prefix("bruit_condition_fails{condition=\""));
            failing.extend(lines.filter_map(|it| it.strip_suffix("\"} 1")).map(str::to_owned));
        }
        failing.into_iter().collect()
    }

    pub(crate) async fn is_told(&self, node: &str, finding: &str) -> bool {
        self.ask(node, "GET /ui/data", "").await.to_string().contains(finding)
    }
}

thread_local! {
    static ACCEPTS_ALONE: Cell<bool> = const { Cell::new(false) };
}

/// Give the nodes of the running test `when_alone = 'accept'`. It is for stories of messages that a node takes while it is cut off.
pub(crate) fn accept_alone() {
    ACCEPTS_ALONE.set(true);
}

pub(crate) fn with_choice_when_alone(plan: &str) -> String {
    // TOML cannot add to an inline table.
    let plan = plan.replace("settings = {  }", "");
    match (ACCEPTS_ALONE.get(), plan.contains("settings = {")) {
        (false, _) => plan,
        (true, true) => plan.replace("settings = {", "settings = { when_alone = 'accept',"),
        (true, false) => format!("settings.when_alone = 'accept'\n{plan}"),
    }
}

/// Run a story of at most 90 seconds.
pub(crate) fn story(name: &str, nodes: usize, faults: &[&str], tell: impl AsyncFn(&User) + Copy + 'static) {
    story_with("", name, nodes, faults, tell);
}

/// The same with `settings` for the nodes.
pub(crate) fn story_with(
    settings: &str,
    name: &str,
    nodes: usize,
    faults: &[&str],
    tell: impl AsyncFn(&User) + Copy + 'static,
) {
    let nodes = &["n1", "n2", "n3", "n4", "n5"][..nodes];
    story_on(&format!("nodes.all = {nodes:?}\nsettings = {{ {settings} }}"), name, faults, tell);
}

/// The same on a `mesh` that these lines of a plan describe.
pub(crate) fn story_on(mesh: &str, name: &str, faults: &[&str], tell: impl AsyncFn(&User) + Copy + 'static) {
    // A run has to publish something that its report can follow.
    let load = "topics.other = {}\nproducers.other = { topic = 'other', rate = '1/s' }";
    story_of_plan(&format!("length = '90s'\nfaults = {faults:?}\n{mesh}\n{load}"), |_| {}, name, tell);
}

/// Run a story beside a whole `plan`.
pub(crate) fn story_of_plan(
    plan: &str,
    adjust: fn(&mut Plan),
    name: &str,
    tell: impl AsyncFn(&User) + Copy + 'static,
) {
    let path = format!("{}/doubts-{name}.toml", env!("CARGO_TARGET_TMPDIR"));
    std::fs::write(&path, with_choice_when_alone(plan)).unwrap();

    simulate_adjusted(path.as_ref(), adjust, 1, move |mesh: Mesh| async move {
        let has_ended = Rc::new(Cell::new(false));
        let end = Rc::clone(&has_ended);
        mesh.host("user", move |net| {
            let end = Rc::clone(&end);
            async move {
                let user = User::new(net);
                user.ask("n1", "POST /topic/create?topic=t", "").await;
                user.ask("n1", "POST /channel/create?topic=t&channel=c", "").await;
                tell(&user).await;
                end.set(true);
            }
        });
        mesh.settled().await;
        assert!(has_ended.get());
    });
}

#[test]
fn a_node_that_starts_out_of_reach_waits_for_the_policies() {
    story("start", 3, &["5s restart n1 for 20s", "20s partition n1 from n2,n3 for 20s"], async |user| {
        user.set("n1", "expire", "15s").await;
        user.publish().await;
        user.at(10).await.set("n2", "expire", "70s").await;
        assert_eq!(user.at(60).await.waiting("n2").await, 3);
        assert_eq!(user.at(80).await.waiting("n2").await, 0);
    });
}

#[test]
fn a_restart_delivers_nothing_that_has_expired_meanwhile() {
    story("restart", 3, &["5s kill all for 20s"], async |user| {
        user.set("n1", "expire", "15s").await;
        user.publish().await;
        user.at(24).await;
        while user.net.connect_http("n1").await.is_err() {}
        for _ in 0..8 {
            assert!(user.pull("n1").await.is_empty());
        }
        assert_eq!(user.waiting("n1").await, 0);
    });
}

#[test]
fn a_node_beyond_a_partition_drops_nothing_and_says_so() {
    accept_alone();
    story("partition", 3, &["5s partition n1 from n2,n3 for 40s"], async |user| {
        user.set("n1", "expire", "25s").await;
        user.set("n1", "max-depth", "3+drop").await;
        user.publish().await;
        user.at(8).await.set("n2", "expire", "1d").await;
        user.set("n2", "max-depth", "5+drop").await;
        user.at(30).await.publish().await;
        assert_eq!(user.at(40).await.waiting("n1").await, 6);
        assert!(user.is_told("n1", "policies_held").await && !user.is_told("n2", "policies_held").await);
        assert_eq!(user.at(85).await.waiting("n2").await, 5);
    });
}

#[test]
#[ignore = "long: tests/run all runs it"]
fn what_a_node_drops_before_it_knows_that_it_is_cut_off_comes_back_if_the_policy_was_relaxed() {
    accept_alone();
    const UNSET: &str = "POST /policies/unset?pattern=t/c&key=";
    for partition in ["10s partition n1 from n2,n3 for 6s", "10s partition n1 from n2,n3 for 50s"] {
        story("relaxed", 3, &[partition], async |user| {
            user.set("n1", "expire", "4s").await;
            user.publish().await;
            user.at(9).await.publish().await;
            user.at(10).await.ask("n2", &format!("{UNSET}expire"), "").await;
            assert_eq!(user.at(85).await.waiting("n2").await, 3);
        });
    }

    for (key, value) in [("max-depth", "1+drop"), ("only", "body+%3D+x"), ("max-attempts", "1+drop")] {
        story("unset", 3, &["10s partition n1 from n2,n3 for 30s"], async move |user| {
            user.set("n1", key, value).await;
            user.set("n1", "lease", "1s").await;
            user.at(10).await.ask("n2", &format!("{UNSET}{key}"), "").await;
            user.publish().await;
            user.pull("n1").await;
            assert_eq!(user.at(70).await.waiting("n2").await, 3, "{key}");
            user.ask("n2", "POST /messages/finish?topic=t&channel=c", "").await;
        });
    }
}

#[test]
fn a_replica_that_is_cut_off_expires_nothing_of_the_nodes_that_it_takes_for_down() {
    story("replica", 2, &["10s partition n1 from n2 for 30s"], async |user| {
        user.set("n1", "expire", "5s").await;
        user.at(9).await.publish().await;
        user.at(10).await.set("n1", "expire", "1d").await;
        assert_eq!(user.at(70).await.waiting("n1").await, 3);
    });
}

#[test]
fn nothing_comes_back_by_a_policy_that_is_in_time_or_stricter() {
    story("stricter", 3, &["10s partition n1 from n2,n3 for 30s"], async |user| {
        user.set("n1", "max-depth", "1+drop").await;
        user.publish().await;
        user.set("n2", "max-depth", "9+drop").await;
        assert_eq!(user.at(3).await.waiting("n2").await, 1);

        user.set("n1", "expire", "10s").await;
        user.publish().await;
        user.at(10).await.set("n2", "expire", "9s").await;
        for second in 20..70 {
            assert_eq!(user.at(second).await.waiting("n1").await, 0);
        }
    });
}

#[test]
fn the_survivor_of_two_delivers_and_expires_again_once_the_other_is_forgotten() {
    accept_alone();
    story("survivor", 2, &["5s kill n2 for 80s"], async |user| {
        let other = user.ask("n2", "GET /mesh/queues", "").await["node"].as_str().unwrap().to_owned();
        user.set("n1", "expire", "5s").await;
        user.set("n1", "lease", "5s").await;
        user.at(20).await.publish().await;
        assert_eq!(user.at(30).await.pull("n1").await.len(), 3);
        user.publish().await;
        user.ask("n1", &format!("POST /mesh/forget?node={other}"), "").await;
        assert_eq!(user.at(45).await.waiting("n1").await, 0);
    });
}

#[test]
fn a_clock_that_is_ahead_expires_nothing() {
    for nodes in [2, 3] {
        story("ahead", nodes, &["5s clock n1 by 2h for 25s", "6s restart n1"], async |user| {
            user.set("n1", "expire", "60s").await;
            user.publish().await;
            assert!(user.at(20).await.is_told("n2", "expiry_held").await);
            assert_eq!(user.at(50).await.waiting("n2").await, 3);
            assert_eq!(user.at(70).await.waiting("n2").await, 0);
        });
    }
}

#[test]
fn what_a_slow_clock_has_stamped_is_not_old_at_a_replica_nor_after_a_restart() {
    story("behind", 3, &["2s clock n1 by -2h for 20s", "15s kill n1 for 30s"], async |user| {
        user.set("n1", "expire", "1h").await;
        user.at(8).await.publish().await;
        assert_eq!(user.at(40).await.waiting("n2").await, 3);
        assert_eq!(user.at(70).await.waiting("n1").await, 3);
    });
}

#[test]
fn what_a_fast_clock_has_queued_for_now_comes_now() {
    story("queued", 2, &["2s clock n1 by 1h for 20s", "15s kill n1 for 30s"], async |user| {
        user.publish().await;
        user.at(8).await.ask("n1", "POST /messages/finish?topic=t&channel=c", "").await;
        user.ask("n1", "POST /messages/give?topic=t&channel=c&from=first", "").await;
        assert_eq!(user.at(40).await.waiting("n2").await, 3);
        assert_eq!(user.at(70).await.waiting("n1").await, 3);
    });
}

#[test]
fn what_a_replica_with_a_fast_clock_has_replayed_comes_when_the_owner_is_back() {
    story("replayed", 2, &["2s clock n2 by 1h", "15s kill n1 for 30s"], async |user| {
        user.ask("n1", "POST /policies/set?pattern=t&key=keep&value=1d", "").await;
        user.publish().await;
        user.at(8).await.ask("n1", "POST /messages/finish?topic=t&channel=c", "").await;
        user.at(35).await.ask("n2", "POST /messages/give?topic=t&channel=c&from=first", "").await;
        assert_eq!(user.at(40).await.waiting("n2").await, 3);
        assert_eq!(user.at(70).await.waiting("n1").await, 3);
    });
}

#[test]
fn a_retry_that_a_fast_clock_has_put_off_comes_in_time() {
    story("retry", 3, &["2s clock n1 by 1h", "15s kill n1 for 50s"], async |user| {
        user.publish().await;
        for message in user.at(8).await.pull("n1").await {
            let receipt = message["receipt"].as_str().unwrap();
            user.ask("n1", &format!("POST /nack?topic=t&channel=c&delay=40s&receipt={receipt}"), "").await;
        }
        assert_eq!(user.at(45).await.waiting("n2").await, 0);
        assert_eq!(user.at(52).await.waiting("n2").await, 3);
        user.at(80).await.ask("n2", "POST /messages/finish?topic=t&channel=c", "").await;
    });
}

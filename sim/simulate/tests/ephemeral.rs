//! A connected consumer of an `#ephemeral` channel gets all that is published, and nothing older. Each test is a story with
//! fixed times.

use std::{cell::RefCell, rc::Rc, time::Duration};

use serde_json::Value;
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    task::JoinHandle,
    time::{Instant, sleep},
};

use crate::doubts::{User, accept_alone, story, story_of_plan, story_with};

/// One with a durable channel, one with no other channel, and one in memory.
const TOPICS: [&str; 3] = ["t", "bare", IN_MEMORY];
const IN_MEMORY: &str = "live#ephemeral";

/// An NSQ consumer that finishes each message.
struct Listener {
    name: String,
    bodies: Rc<RefCell<Vec<String>>>,
    task: JoinHandle<()>,
}

impl Listener {
    async fn new(user: &User, node: &str, topic: &str, channel: &str) -> Self {
        Self::ready_after(0, user, node, topic, channel).await
    }

    /// It has RDY 0 for so many `seconds`.
    async fn ready_after(seconds: u64, user: &User, node: &str, topic: &str, channel: &str) -> Self {
        let mut conn = user.net.connect(node).await.unwrap();
        conn.write_all(format!("  V2SUB {topic} {channel}\n").as_bytes()).await.unwrap();
        conn.read_exact(&mut [0; 10]).await.unwrap();

        let bodies = Rc::<RefCell<Vec<String>>>::default();
        let got = Rc::clone(&bodies);
        let task = user.net.spawn(async move {
            for _ in 0..seconds {
                sleep(Duration::from_secs(1)).await;
                conn.write_all(b"NOP\n").await.unwrap();
            }
            conn.write_all(b"RDY 50\n").await.unwrap();
            while let Ok(size) = conn.read_u32().await {
                let mut frame = vec![0; size as usize];
                conn.read_exact(&mut frame).await.unwrap();
                let mut response = b"NOP\n".to_vec();
                if frame[3] == 2 {
                    got.borrow_mut().push(String::from_utf8_lossy(&frame[30..]).into());
                    response = [b"FIN ", &frame[14..30], b"\n"].concat();
                }
                conn.write_all(&response).await.unwrap();
            }
        });
        Self { name: format!("{topic}/{channel} at {node}"), bodies, task }
    }

    /// It has got each of these once, and no other.
    #[track_caller]
    fn expect(&self, bodies: &str) {
        let mut got = self.bodies.borrow().clone();
        got.sort();
        assert_eq!(got.join(" "), bodies, "{}", self.name);
    }
}

impl Drop for Listener {
    fn drop(&mut self) {
        self.task.abort();
    }
}

/// For each topic, a channel at n1 and one at n2. The durable channel is consumed too, so it keeps no message.
async fn listen(user: &User, topics: &[&str]) -> (Vec<Listener>, Listener) {
    let mut all = Vec::new();
    for (topic, node) in topics.iter().flat_map(|topic| [(topic, "n1"), (topic, "n2")]) {
        all.push(Listener::new(user, node, topic, &format!("{node}#ephemeral")).await);
    }
    (all, Listener::new(user, "n1", "t", "c").await)
}

/// Publish each word at n3.
async fn publish(user: &User, topics: &[&str], bodies: &str) {
    for (body, topic) in bodies.split(' ').flat_map(|body| topics.iter().map(move |topic| (body, topic))) {
        user.ask("n3", &format!("POST /pub?topic={}", topic.replace('#', "%23")), body).await;
    }
}

async fn missed(user: &User, node: &str) -> u64 {
    let metrics = user.response_to(node, "GET /metrics", "").await;
    metrics.lines().find_map(|line| line.strip_prefix("bruit_ephemeral_missed_total ")?.parse().ok()).unwrap()
}

/// A worker of `t` at n1 that pulls with a bookmark.
struct Worker {
    bookmark: String,
    receipts: Vec<String>,
    missed: u64,
}

impl Worker {
    async fn new(user: &User) -> Self {
        let mut worker = Self { bookmark: "new".to_owned(), receipts: Vec::new(), missed: 0 };
        worker.pull(user).await;
        worker
    }

    /// Acknowledge the last batch, and return the bodies of the next.
    async fn pull(&mut self, user: &User) -> Vec<String> {
        let acks =
            String::from_iter(self.receipts.first().map(|_| format!("&ack={}", self.receipts.join(","))));
        let target = format!("POST /pull?topic=t&channel=w%23ephemeral&n=100&wait=2s{acks}");
        let pulled = user.ask_with("n1", &target, &format!("Bruit-Bookmark: {}\r\n", self.bookmark)).await;
        let text = |value: &Value| value.as_str().unwrap().to_owned();
        let messages = pulled["messages"].as_array().unwrap();
        self.bookmark = text(&pulled["bookmark"]);
        self.missed += pulled["missed"].as_u64().unwrap_or(0);
        self.receipts = Vec::from_iter(messages.iter().map(|it| text(&it["receipt"])));
        Vec::from_iter(messages.iter().map(|it| text(&it["body"])))
    }
}

async fn has(user: &User, node: &str, name: &str) -> bool {
    user.ask(node, "GET /stats?format=json", "").await["topics"].to_string().contains(name)
}

/// A story of three minutes and a half.
fn long_story(name: &str, faults: &[&str], tell: impl AsyncFn(&User) + Copy + 'static) {
    let load = "topics.other = {}\nproducers.other = { topic = 'other', rate = '6/m', at = 'n2' }";
    let plan = format!("length = '210s'\nfaults = {faults:?}\nnodes.all = ['n1', 'n2', 'n3']\n{load}");
    story_of_plan(&plan, |_| {}, name, tell);
}

#[test]
fn the_first_messages_of_a_new_or_restarted_host_come() {
    for fault in ["restart", "kill", "power-off", "destroy"] {
        story("ephemeral-start", 3, &[&format!("20s {fault} n3 for 10s")], async |user| {
            let (all, _durable) = listen(user.at(5).await, &TOPICS).await;
            publish(user, &TOPICS, "a b c").await;
            publish(user.at(30).await.once_up("n3").await, &TOPICS, "d e f").await;
            user.at(50).await;
            all.iter().for_each(|it| it.expect("a b c d e f"));
            assert_eq!(missed(user, "n3").await, 0);
        });
    }
}

#[test]
fn what_is_published_beyond_a_partition_comes_after_it() {
    accept_alone();
    for fault in
        ["n3 from n1,n2 for 10s", "n3 from n1,n2 for 60s", "n1 from n2,n3 for 60s", "n3 to n1 for 60s"]
    {
        story("ephemeral-cut", 3, &[&format!("10s partition {fault}")], async |user| {
            let (all, _durable) = listen(user.at(5).await, &TOPICS).await;
            publish(user, &TOPICS, "a").await;
            publish(user.at(11).await, &TOPICS, "b c").await;
            publish(user.at(60).await, &TOPICS, "d e").await;
            user.at(89).await;
            all.iter().for_each(|it| it.expect("a b c d e"));
        });
    }
}

#[test]
fn a_slow_consumer_gets_what_waited_at_a_host_that_has_stopped() {
    for fault in [
        "restart n3 for 2s",
        "kill n3 for 2s",
        "kill n3 for 40s",
        "drain n3 for 70s",
        "restart n3 for 69s",
        "destroy n3",
    ] {
        story("ephemeral-slow", 3, &[&format!("20s {fault}")], async |user| {
            let _durable = Listener::new(user.at(5).await, "n1", "t", "c").await;
            let mut slow = Vec::new();
            for topic in &TOPICS[..2] {
                slow.push(Listener::ready_after(30, user, "n1", topic, "slow#ephemeral").await);
            }
            publish(user, &TOPICS[..2], "a b c").await;
            user.at(80).await;
            slow.iter().for_each(|it| it.expect("a b c"));
        });
    }
}

#[test]
fn what_a_host_has_left_during_a_partition_comes_from_its_replica() {
    // One of these nodes is the replica itself, and has only the earlier messages.
    for (node, leaves) in [("n1", "restart"), ("n2", "kill"), ("n4", "restart"), ("n1", "drain")] {
        let (cut, gone) = (format!("10s partition {node} for 40s"), format!("35s {leaves} n3 for 54s"));
        story("ephemeral-left", 4, &[&cut, &gone], async move |user| {
            let _durable = Listener::new(user.at(5).await, "n3", "t", "c").await;
            let _quick = Listener::new(user, "n3", "bare", "quick#ephemeral").await;
            let mut cut_off = Vec::new();
            for topic in &TOPICS[..2] {
                cut_off.push(Listener::new(user, node, topic, "far#ephemeral").await);
            }
            publish(user, &TOPICS[..2], "a").await;
            publish(user.at(20).await, &TOPICS[..2], "b c").await;

            let later = Listener::new(user.at(70).await, "n1", "t", "later#ephemeral").await;
            user.at(85).await;
            cut_off.iter().for_each(|it| it.expect("a b c"));
            later.expect("");
        });
    }
}

#[test]
fn nothing_from_before_the_subscription_comes_whatever_the_clocks_say() {
    for fault in ["clock n3 by 20s", "clock n3 by -20s", "partition n1 from n2,n3 for 30s"] {
        story("ephemeral-older", 3, &[&format!("6s {fault}"), "50s kill n3 for 2s"], async |user| {
            let _durable = Listener::new(user.at(5).await, "n2", "t", "c").await;
            let earlier = Listener::new(user, "n1", "t", "same#ephemeral").await;
            user.at(19).await;
            drop(earlier);

            publish(user.at(20).await, &["t"], "old").await;
            let later = Listener::new(user, "n1", "t", "same#ephemeral").await;
            publish(user, &["t"], "new").await;
            user.at(70).await;
            later.expect("new");
        });
    }
}

#[test]
fn a_clock_that_is_set_back_makes_no_message_young() {
    const FAST: &str = "6s clock n3 by 8s for 14s";
    for faults in [&[FAST][..], &[FAST, "19500ms restart n3 for 1s"]] {
        story("ephemeral-set-back", 3, faults, async |user| {
            let _durable = Listener::new(user.at(5).await, "n2", "t", "c").await;
            publish(user.at(19).await, &["t"], "old").await;
            let listener = Listener::new(user.at(23).await, "n1", "t", "c#ephemeral").await;
            publish(user, &["t"], "new").await;
            user.at(70).await;
            listener.expect("new");
        });
    }
}

#[test]
fn a_restart_repeats_nothing_that_another_consumer_has_finished_or_a_command_has_removed() {
    story("ephemeral-shared", 3, &["20s kill n3 for 2s"], async |user| {
        let _durable = Listener::new(user.at(5).await, "n2", "t", "c").await;
        let idle = Listener::ready_after(25, user, "n1", "t", "shared#ephemeral").await;
        let emptied = Listener::ready_after(25, user, "n1", "t", "emptied#ephemeral").await;
        let busy = Listener::new(user, "n2", "t", "shared#ephemeral").await;
        publish(user, &["t"], "a b").await;
        user.at(10).await.ask("n2", "POST /channel/empty?topic=t&channel=emptied%23ephemeral", "").await;
        busy.expect("a b");
        drop(busy);

        publish(user.at(15).await, &["t"], "c").await;
        user.at(40).await;
        [idle, emptied].iter().for_each(|it| it.expect("c"));
    });
}

#[test]
fn the_limit_holds_through_a_partition_and_the_gap_is_counted() {
    story_with("mem_queue_size = 3", "ephemeral-gap", 3, &["10s partition n1 for 40s"], async |user| {
        let _durable = Listener::new(user.at(5).await, "n2", "t", "c").await;
        let cut_off = Listener::new(user, "n1", "t", "far#ephemeral").await;
        let slow = Listener::ready_after(50, user, "n3", "t", "slow#ephemeral").await;
        publish(user.at(40).await, &["t"], "a b c d e").await;
        assert_eq!(missed(user, "n3").await, 2);

        assert_eq!(missed(user.at(80).await, "n3").await, 4);
        [cut_off, slow].iter().for_each(|it| it.expect("c d e"));
    });
}

#[test]
fn a_worker_hears_of_the_gap_at_a_replica_and_of_none_in_an_ordinary_failover() {
    for (bodies, has_gap) in [("a b c", false), ("x y a b c", true)] {
        let faults = ["10s partition n1 for 30s", "30s destroy n3"];
        story_with("mem_queue_size = 3", "ephemeral-replica", 4, &faults, async move |user| {
            let _durable = Listener::new(user.at(5).await, "n3", "t", "c").await;
            let mut worker = Worker::new(user).await;
            publish(user.at(25).await, &["t"], bodies).await;

            user.at(50).await;
            let mut got = Vec::new();
            for _ in 0..10 {
                got.extend(worker.pull(user).await);
            }
            assert_eq!((got.join(" "), worker.missed > 0), ("a b c".to_owned(), has_gap));
        });
    }
}

#[test]
fn a_publisher_that_dies_with_a_backlog_holds_up_no_other() {
    story("ephemeral-dead", 3, &["20s power-off n3 for 60s"], async |user| {
        let mut worker = Worker::new(user.at(5).await).await;
        user.ask("n2", "POST /pub?topic=t", "first").await;
        user.ask("n3", "POST /mpub?topic=t", &"backlog\n".repeat(1000)).await;
        worker.pull(user.at(10).await).await;
        worker.receipts.clear();

        user.at(20).await;
        sleep(Duration::from_millis(50)).await;
        let began = Instant::now();
        let publishing = async {
            sleep(Duration::from_millis(50)).await;
            user.ask("n1", "POST /pub?topic=t", "other").await;
        };
        let pulling = async {
            while !worker.pull(user).await.contains(&"other".to_owned()) {}
            began.elapsed()
        };
        let ((), waited) = tokio::join!(biased; publishing, pulling);
        assert!(waited < Duration::from_millis(500), "{waited:?}");
    });
}

#[test]
fn what_a_host_takes_along_for_good_is_counted() {
    long_story("ephemeral-vanished", &["10s power-off n3 for 190s"], async |user| {
        let slow = Listener::ready_after(30, user.at(5).await, "n1", IN_MEMORY, "slow#ephemeral").await;
        user.ask("n3", "POST /mpub?topic=live%23ephemeral", "a\nb\nc").await;
        assert_eq!(missed(user.at(195).await, "n1").await, 3);
        slow.expect("");
    });
}

#[test]
fn a_channel_goes_with_its_last_consumer_and_leaves_the_backlog_to_the_next() {
    long_story("ephemeral-gone", &["20s power-off n1 for 170s"], async |user| {
        let mut lost = Vec::new();
        for topic in ["bare", IN_MEMORY, "quiet#ephemeral"] {
            lost.push(Listener::new(user.at(5).await, "n1", topic, "lost#ephemeral").await);
        }
        let leaving = Listener::new(user, "n1", "reply#ephemeral", "caller#ephemeral").await;
        publish(user, &["bare", IN_MEMORY, "quiet#ephemeral", "reply#ephemeral"], "a").await;
        assert!(has(user.at(10).await, "n3", "caller#ephemeral").await);
        drop(leaving);
        assert!(!has(user.at(12).await, "n3", "reply#ephemeral").await);

        assert!(!has(user.at(40).await, "n3", "lost#ephemeral").await);
        publish(user, &TOPICS[1..], "b").await;
        assert!(!has(user.at(150).await, "n3", "quiet#ephemeral").await);
        for topic in &TOPICS[1..] {
            let next = Listener::new(user, "n2", topic, "next").await;
            sleep(Duration::from_secs(5)).await;
            next.expect("b");
        }
    });
}

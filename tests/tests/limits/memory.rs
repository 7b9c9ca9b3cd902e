//! What clients can make a node keep in memory is bounded in bytes.

use std::io::Write;

use bruit_tests::{Client, Mesh, Node, Options, accept_alone, command, read_reply, wait};
use serde_json::json;

const MIB: usize = 1 << 20;

/// A figure of the node's process, such as `RssAnon`, in bytes.
fn memory(node: &Node, figure: &str) -> usize {
    let status = std::fs::read_to_string(format!("/proc/{}/status", node.pid())).expect("the node runs");
    let line = status.lines().find_map(|line| line.strip_prefix(figure)?.strip_prefix(':'));
    line.and_then(|line| line.split_whitespace().next()?.parse::<usize>().ok()).expect("Linux has the figure")
        * 1024
}

#[test]
fn overlong_names_are_cut_and_the_client_is_served() {
    let node = Node::start();
    let (mut client, long) = (node.client(), "€".repeat(10_000));
    let keys = ["client_id", "hostname", "user_agent", "topology_region", "topology_zone"];
    let names: serde_json::Map<_, _> = keys.iter().map(|key| ((*key).to_owned(), json!(long))).collect();
    assert_eq!(client.identify(&json!(names).to_string()), "OK");
    client.subscribe("t", "c");
    let stats = node.channel_stats("t", "c").expect("the channel exists");
    for key in keys {
        assert!(stats["clients"][0][key] == "€".repeat(170), "{key}");
    }
}

#[test]
fn an_idle_client_does_not_keep_the_memory_of_its_last_command() {
    let node = Options::new().arg("--mem-queue-size=1").arg("--max-msg-size=4MiB").start();
    let (before, body) = (memory(&node, "RssAnon"), vec![b'x'; 4 * MIB]);
    let idle = |_| {
        let mut client = node.client();
        client.send([command("PUB t#ephemeral", &body), b"NO".to_vec()].concat());
        client.expect_ok();
        client
    };
    let _idle: Vec<Client> = (0..40).map(idle).collect();
    let grown = memory(&node, "RssAnon").saturating_sub(before);
    assert!(grown < 80 * MIB, "{} MiB", grown / MIB);
}

#[test]
fn many_readers_at_once_take_turns() {
    let node = Options::new().arg("--max-memory=128MiB").start();
    let batch = vec!["x".repeat(1000); 1000];
    (0..8).for_each(|_| node.client().publish_all("t", &batch));
    let before = memory(&node, "VmHWM");

    let request =
        b"POST /read?topic=t&from=-1h&n=10&wait=60s HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n";
    let mut readers = Vec::from_iter((0..200).map(|_| node.http().connect()));
    readers.iter_mut().for_each(|reader| reader.write_all(request).unwrap());
    assert!(readers.iter_mut().all(|reader| read_reply(reader).status == 200));
    let grown = memory(&node, "VmHWM").saturating_sub(before);
    assert!(grown < 64 * MIB, "{} MiB", grown / MIB);
}

#[test]
fn a_publisher_does_not_collect_the_names_of_deleted_topics() {
    let node = Node::start();
    let mut publisher = node.client();
    publisher.publish("stays", "x");
    for number in 0..300 {
        let topic = format!("reply{number}#ephemeral");
        let _asker = node.consumer(&topic, "c#ephemeral", 0);
        publisher.publish(&topic, "x");
    }
    let stats = node.http().get("/stats?format=json").json();
    let counts = stats["producers"][0]["pub_counts"].as_array().expect("the publisher is listed");
    assert!(counts.len() < 300 && counts.iter().any(|count| count["topic"] == "stays"), "{counts:?}");
}

#[test]
fn ephemeral_topics_keep_the_newest_messages_that_fit() {
    let node = Options::new().variable("BRUIT_MEM_QUEUE_BYTES", "1MiB".to_owned()).start();
    let (mut publisher, mut consumer) = (node.client(), node.consumer("t#ephemeral", "c", 0));
    let body = |number: u64| number.to_string() + &" ".repeat(100_000);
    (0..30).for_each(|number| publisher.publish("t#ephemeral", body(number)));
    let depth = node
        .channel_stats("t%23ephemeral", "c")
        .and_then(|stats| stats["depth"].as_u64())
        .expect("it has a depth");
    assert!((8..=10).contains(&depth), "{depth}");
    consumer.ready(100);
    consumer.collect((30 - depth..30).map(body));
    wait::until("the log names the setting", || node.log().contains("exceed --mem-queue-bytes"));
}

#[test]
fn publishes_are_refused_while_consumers_hold_too_much_of_ephemeral_topics() {
    let node = Options::new().variable("BRUIT_MEM_QUEUE_BYTES", "1MiB".to_owned()).start();
    let publish = |query: &str| node.http().post(&format!("/pub?topic={query}"), vec![b'x'; 100_000]);
    let mut consumer = node.consumer("t#ephemeral", "c", 100);
    // In flight, requeued and deferred, by turns.
    let refused = (0..20).find_map(|number| {
        let reply = publish(["t%23ephemeral", "t%23ephemeral", "t%23ephemeral&defer=600000"][number % 3]);
        if reply.status == 200 && number % 3 < 2 {
            let id = consumer.message().id;
            if number % 3 == 1 {
                consumer.requeue(&id, 600_000);
            }
        }
        (reply.status != 200).then_some(reply)
    });
    let refused = refused.expect("two megabytes do not fit");
    assert!(refused.status == 503 && refused.text().contains("--mem-queue-bytes"), "{}", refused.text());
    assert_eq!(publish("lasting").status, 200);
    node.http().post_ok("/channel/empty?topic=t%23ephemeral&channel=c", "");
    assert_eq!(publish("t%23ephemeral").status, 200);
}

#[test]
fn publishers_are_slowed_down_to_what_fits_the_memory() {
    const EACH: usize = 300;
    accept_alone();
    let mesh = Mesh::start_with(2, &Options::new().variable("BRUIT_MAX_MEMORY", "128MiB".to_owned()));
    let node = &mesh[0];
    node.client().publish("t", "first");
    let publish = command("PUB t", &vec![b'x'; 100_000]);
    // A replica that confirms nothing for a while is the worst case.
    mesh[1].signal("STOP");
    std::thread::scope(|scope| {
        for mut client in [(); 8].map(|()| node.client()) {
            let publish = &publish;
            scope.spawn(move || {
                (0..EACH).for_each(|_| client.send(publish));
                (0..EACH).for_each(|_| client.expect_ok());
            });
        }
    });
    assert_eq!(node.topic_stats("t").expect("the topic exists")["message_count"], 8 * EACH + 1);
    // The program's own pages are left out: there are many in a build for tests, and the kernel can drop them.
    let peak = memory(node, "VmHWM").saturating_sub(memory(node, "RssFile"));
    assert!(peak < 80 * MIB, "{} MiB", peak / MIB);
}

#[test]
fn answers_about_many_queues_are_whole_and_are_made_while_they_are_sent() {
    const TOPICS: usize = 600;
    let mesh = Mesh::start(2);
    let name = |number: usize| format!("t{number:03}");
    // A third of the topics is on both nodes.
    for (node, skipped) in [(&mesh[0], 0), (&mesh[1], 1)] {
        let mut client = node.client();
        (0..TOPICS)
            .filter(|number| number % 3 != skipped)
            .for_each(|number| client.publish(&name(number), "x"));
    }
    let streamed = |target: &str| {
        let reply = mesh[0].http().get(target);
        assert_eq!(reply.header("transfer-encoding"), Some("chunked"), "{target}");
        reply
    };

    let mut queues = json!({});
    wait::until("both nodes answer", || {
        queues = streamed("/mesh/queues").json();
        queues["missing"] == json!([])
    });
    let rows = queues["topics"].as_array().expect("a list").iter();
    let found =
        rows.map(|row| (row["topic"].clone(), row["depth"].clone(), row["nodes"].as_array().map(Vec::len)));
    let parts = |number| if number % 3 == 2 { 2 } else { 1 };
    let expected = (0..TOPICS).map(|number| (json!(name(number)), json!(parts(number)), Some(parts(number))));
    assert_eq!(Vec::from_iter(found), Vec::from_iter(expected));

    let stats = streamed("/stats?format=json").json();
    assert_eq!(stats["topics"].as_array().map(Vec::len), Some(TOPICS * 2 / 3));
    assert!(stats["journal"].is_object(), "the keys behind the topics are there");
}

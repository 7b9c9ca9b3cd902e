//! A backlog that has left memory is read from the disk about once, in whatever order its messages are delivered.

use std::time::Duration;

use bruit_tests::{Node, Options, metrics::bytes_read, texts, wait};

#[test]
fn what_a_skip_by_content_has_left_is_read_once() {
    const PAIRS: usize = 2_000;
    const SIZE: usize = 200;
    let mut node = Node::start();
    node.http().post_ok("/topic/create?topic=t", "");
    node.http().post_ok("/channel/create?topic=t&channel=c", "");
    let pair = ["good", "bad"].map(|word| format!("{word:.<SIZE$}"));
    node.client().publish_all("t", &Vec::from_iter(pair.iter().cycle().take(2 * PAIRS)));

    // That leaves the messages on disk only, as a longer backlog would.
    node.restart();
    node.http().post_ok("/messages/finish?topic=t&channel=c&contains=bad", "");
    let before = bytes_read(&node);
    let came = node.consumer("t", "c", 500).finish_messages(PAIRS);
    assert!(came.iter().all(|message| message.text() == pair[0]));

    let read = bytes_read(&node) - before;
    assert!(read < 10 * 2 * PAIRS * SIZE, "{read} bytes were read");
}

#[test]
fn unequal_tenants_that_take_turns_do_not_cost_a_read_for_each_message() {
    const COUNT: usize = 50_000;
    const SIZE: usize = 200;
    let node = Options::new().arg("--cache-size=0").start();
    node.http().post_ok("/declare?topic=t&channel=c&fair=by%20upto:%7C", "");
    // The n-th of 1,000 tenants has a share of about 1/n.
    let tenant = |number: usize| 1000_f64.powf((number as f64 * 0.618_033_988_75).fract()) as usize;
    let bodies = Vec::from_iter((0..COUNT).map(|it| format!("{:.<SIZE$}", format!("{}|{it}", tenant(it)))));
    for batch in bodies.chunks(2_000) {
        node.http().post_ok("/mpub?topic=t", batch.join("\n"));
    }

    let before = bytes_read(&node);
    let came = node.consumer("t", "c", 500).finish_messages(COUNT);
    let read = bytes_read(&node) - before;
    let (mut came, mut bodies) = (texts(&came), bodies);
    assert!(came[..5_000].iter().filter(|it| it.starts_with("1|")).count() < 250, "the largest has a tenth");
    came.sort();
    bodies.sort();
    assert!(came == bodies);
    assert!(read < 7 * COUNT * SIZE, "{read} bytes were read");
}

#[test]
fn asking_again_and_again_where_history_begins_does_not_read_the_journal_again() {
    const TOPICS: usize = 20;
    let node = Node::start();
    let mut publisher = node.client();
    for number in 0..10 * TOPICS {
        publisher.publish(&format!("t{}", number % TOPICS), [b'x'; 1_000]);
    }
    // This makes the search that retention makes every few seconds.
    let ask = |keep: &str| {
        let before = bytes_read(&node);
        assert_eq!(
            node.http().get(&format!("/policies/losses?pattern=t*&key=keep&value={keep}")).status,
            200
        );
        (bytes_read(&node) - before) / TOPICS
    };
    assert!(ask("7d") < 50_000, "all messages are young");
    wait::pause(Duration::from_secs(2));
    ask("1s");
    assert!(ask("2s") < 50_000, "all are old, and were read before");
}

#[test]
fn a_reader_with_small_pages_reads_a_topic_about_twice() {
    const COUNT: usize = 8_000;
    const SIZE: usize = 200;
    let mut node = Node::start();
    let bodies = Vec::from_iter((0..COUNT).map(|number| format!("{number:0SIZE$}")));
    bodies.chunks(500).for_each(|bodies| node.client().publish_all("t", bodies));
    node.restart();

    let (before, mut position, mut got) = (bytes_read(&node), "first".to_owned(), Vec::new());
    while got.len() < COUNT {
        let page = node.http().post(&format!("/read?topic=t&from={position}&n=50"), "").json();
        page["position"].as_str().unwrap().clone_into(&mut position);
        let messages = page["messages"].as_array().unwrap();
        assert!(!messages.is_empty(), "{page}");
        got.extend(messages.iter().map(|it| it["body"].as_str().unwrap().to_owned()));
    }
    assert!(got == bodies);
    let read = bytes_read(&node) - before;
    assert!(read < 6 * COUNT * SIZE, "{read} bytes were read");
}

#[test]
fn the_error_of_one_dead_letter_is_found_without_reading_all_others() {
    const COUNT: usize = 400;
    let mut node = Node::start();
    node.http().post_ok("/declare?topic=t&channel=c", "");
    let fail = |node: &Node, count: usize| {
        node.client().publish_all("t", &vec!["x"; count]);
        Vec::from_iter((0..count).map(|_| {
            let message = &node.http().post("/pull?topic=t&channel=c&wait=10s", "").json()["messages"][0];
            let [id, receipt] = ["id", "receipt"].map(|it| message[it].as_str().unwrap());
            let error = format!("{id}{}", ".".repeat(1_500));
            node.http()
                .post_ok(&format!("/nack?topic=t&channel=c&receipt={receipt}&dead=true&error={error}"), "");
            id.to_owned()
        }))
    };
    let has_error = |node: &Node, id: &str| {
        let page = node.http().get(&format!("/messages?topic=t&channel=c.dead&id={id}")).json();
        page["messages"][0]["error"].as_str().is_some_and(|it| it.starts_with(id))
    };
    let ids = fail(&node, COUNT);
    wait::until("all errors are stored", || {
        node.topic_stats("bruit.errors").is_some_and(|it| it["message_count"] == COUNT)
    });
    node.restart();

    wait::until("the first has its error", || has_error(&node, &ids[0]));
    let before = bytes_read(&node);
    assert!(ids.iter().step_by(COUNT / 10).all(|id| has_error(&node, id)));
    let read = bytes_read(&node) - before;
    assert!(read < 3 * COUNT * 1_500, "{read} bytes were read");

    let later = fail(&node, 1);
    wait::until("a later one has its error too", || has_error(&node, &later[0]));
}

//! A backlog that has left memory is read from the disk about once, in whatever order its messages are delivered.

use std::time::Duration;

use bruit_tests::{Node, metrics::bytes_read, wait};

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

//! Pushes and pulls stay within the node's memory, descriptors and connections.

#![expect(clippy::disallowed_types, reason = "an application and workers beside a real node")]

use std::{
    io::{Read, Write},
    net::{TcpListener, TcpStream},
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::SeqCst},
    },
};

use bruit_tests::{
    Node, Options,
    metrics::figure,
    pull::waiting_pull,
    push::{App, accepts},
    read_reply, wait,
};

const MIB: u64 = 1 << 20;

fn pull_unread(node: &Node, wait: &str) -> TcpStream {
    let mut worker = node.http().connect();
    let request = format!("POST /pull?topic=t&channel=c&wait={wait} HTTP/1.1\r\nHost: x\r\n\r\n");
    worker.write_all(request.as_bytes()).unwrap();
    worker
}

#[test]
fn a_pattern_leaves_descriptors_for_the_journal_and_every_topic_gets_its_turn() {
    let may_answer = Arc::new(AtomicBool::new(false));
    let told = Arc::clone(&may_answer);
    let app = App::start(move |request| {
        wait::until("it may answer", || told.load(SeqCst));
        accepts(request)
    });
    let node = app.options("shop.*/c").arg("--policy=shop.*/c: lease=1h").open_files_max(256).start();
    let mut client = node.client();
    (0..20).for_each(|topic| client.publish_all(&format!("shop.{topic}"), &["x"; 16]));
    app.wait_for(32);
    assert!(node.log().contains("at most 32 pushes are open at a time"));
    (0..4).for_each(|_| client.publish("other", vec![b'x'; 1_000_000]));
    assert_eq!(app.all("body").len(), 32);

    may_answer.store(true, SeqCst);
    app.wait_for(320);
}

#[test]
fn an_application_that_reads_nothing_holds_half_of_the_output_at_most() {
    // The kernel takes connections, and as much of each request as its buffers hold.
    let deaf = TcpListener::bind("127.0.0.1:0").unwrap();
    let push = format!("--push=shop.*/c=http://{}/", deaf.local_addr().unwrap());
    let sizes = ["--max-msg-size=8MiB", "--max-body-size=8MiB", "--max-waiting-output=20MiB"];
    let node = sizes.into_iter().fold(Options::new().arg(push), Options::arg).start();
    let mut client = node.client();
    (0..6).for_each(|number| client.publish(&format!("shop.{}", number % 3), vec![b'x'; 8_000_000]));
    wait::until("it counts them", || figure(&node, "bruit_waiting_output_bytes") > 10 * MIB);
    assert!(figure(&node, "bruit_waiting_output_bytes") < 20 * MIB);

    drop(deaf);
    wait::until("nothing waits any more", || figure(&node, "bruit_waiting_output_bytes") == 0);
}

#[test]
fn pulls_wait_while_others_have_not_read_their_answers() {
    let node = Options::new().arg("--max-waiting-output=8MiB").start();
    node.http().post_ok("/topic/create?topic=t", "");
    let workers = Vec::from_iter((0..6).map(|_| pull_unread(&node, "60s")));
    // JSON makes each six times as large.
    (0..6).for_each(|_| node.client().publish("t", vec![1; 1_000_000]));
    wait::until("the output is full", || figure(&node, "bruit_waiting_output_bytes") > 8 * MIB);
    let refused = node.http().post("/pull?topic=t&channel=c&wait=0", "");
    assert!(refused.status == 503 && refused.text().contains("--max-waiting-output"), "{}", refused.status);
    assert!(figure(&node, "bruit_waiting_output_bytes") < 14 * MIB);

    std::thread::scope(|scope| {
        for mut worker in workers {
            scope.spawn(move || assert!(read_reply(&mut worker).body.len() > 6_000_000));
        }
    });
}

#[test]
fn probes_are_answered_however_many_workers_wait() {
    let node = Options::new().arg("--max-http-connections=8").start();
    let mut workers = Vec::from_iter((1..=6).map(|count| waiting_pull(&node, count)));
    let mut refused = pull_unread(&node, "60s");
    let reply = read_reply(&mut refused);
    assert_eq!((reply.status, reply.header("retry-after")), (503, Some("1")));
    assert_eq!(refused.read(&mut [0]).expect("it is closed"), 0);

    // These are busy with their jobs, and keep their connections.
    workers.extend((0..4).map(|_| node.http().connect()));
    assert_eq!(node.http().get("/health/live").status, 200);
    wait::until("the log says so", || node.log().contains("too many HTTP connections"));
}

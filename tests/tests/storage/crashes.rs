//! A crash undoes nothing that had a response, and a start believes only its records.

use bruit_tests::{
    Mesh, Node, Options,
    command::said,
    pull::{answer, done, pull, pull_one},
    sqs::sqs,
    texts, wait,
};
use serde_json::json;

/// An owner and another node. FINs would wait for ten seconds, and no replica can tell the owner of them.
fn slow_to_write() -> Mesh {
    Mesh::start_with(2, &Options::new().arg("--finish-delay=10s").arg("--copies=1"))
}

fn depth(node: &Node, topic: &str, channel: &str) -> u64 {
    node.channel_stats(topic, channel).and_then(|stats| stats["depth"].as_u64()).expect("it has the channel")
}

fn syncs(node: &Node) -> u64 {
    let metrics = node.http().get("/metrics").text();
    let line = metrics.lines().find(|line| line.starts_with("bruit_journal_syncs_total"));
    line.and_then(|line| line.rsplit(' ').next()?.parse().ok()).expect("it counts its syncs")
}

#[test]
fn an_ack_outlasts_a_crash_of_the_owner_wherever_the_worker_is() {
    let mut mesh = slow_to_write();
    said(&mesh[0], &["channel", "create", "t", "c"]);
    for worker in [1, 0] {
        mesh[0].http().post_ok("/pub?topic=t", "job");
        let job = pull_one(&mesh[worker], "");
        assert_eq!(answer(&mesh[worker], "/ack", &[job]), done(1));
        mesh[0].crash();
        assert_eq!(depth(&mesh[0], "t", "c"), 0, "the worker was at node {worker}");
    }
}

#[test]
fn the_delete_of_a_fifo_message_is_synced_before_its_response() {
    let mesh = slow_to_write();
    let queue = json!({ "QueueName": "q.fifo", "Attributes": { "FifoQueue": "true" } });
    let url = &sqs(&mesh[0], "CreateQueue", &queue)["QueueUrl"];
    for (id, worker) in ["a", "b"].into_iter().zip(mesh.iter()) {
        let send = json!({ "QueueUrl": url, "MessageBody": id, "MessageGroupId": "g", "MessageDeduplicationId": id });
        sqs(worker, "SendMessage", &send);
        let mut receipt = json!(null);
        wait::until("the message comes", || {
            let received = sqs(worker, "ReceiveMessage", &json!({ "QueueUrl": url, "WaitTimeSeconds": 1 }));
            receipt = received["Messages"][0]["ReceiptHandle"].clone();
            !receipt.is_null()
        });
        let before: u64 = mesh.iter().map(syncs).sum();
        sqs(worker, "DeleteMessage", &json!({ "QueueUrl": url, "ReceiptHandle": receipt }));
        assert!(mesh.iter().map(syncs).sum::<u64>() > before, "{id}");
    }
}

#[test]
fn a_deleted_channel_stays_deleted_at_a_node_that_crashes_after_the_response() {
    let mut mesh = Mesh::start_with(2, &Options::new().arg("--copies=1"));
    said(&mesh[1], &["channel", "create", "t", "stays"]);
    said(&mesh[1], &["channel", "create", "t", "goes"]);
    mesh[1].http().post_ok("/pub?topic=t", "deleted");
    // An orderly stop saves the channel's name.
    mesh[1].restart();
    mesh.wait_until_whole();

    let reply = mesh[0].http().post("/channel/delete?topic=t&channel=goes&format=json", "");
    mesh[1].kill();
    // Nobody reminds it of the deletion.
    mesh[0].kill();
    mesh[1].start_again();
    // On a busy machine, the response may name it as missing.
    if !reply.text().contains("why") {
        assert_eq!(mesh[1].channel_names("t"), ["stays".to_owned()].into(), "{reply:?}");
        assert_eq!(mesh[1].channel_stats("t", "goes"), None);
    }
}

#[test]
fn a_crash_costs_no_attempt_to_jobs_that_were_overtaken() {
    let mut node = Node::start();
    said(&node, &["channel", "create", "t", "c"]);
    said(&node, &["policy", "set", "t/c", "priority=by json:/rank"]);
    node.client().publish_all("t", &[r#"{"rank":0}"#, r#"{"rank":5}"#, r#"{"rank":9}"#]);
    for verb in ["/ack", "/nack?delay=1ms"] {
        assert_eq!(answer(&node, verb, &pull(&node, "n=1&wait=20s")), done(1));
    }
    node.crash();

    let mut jobs = node.consumer("t", "c", 2).finish_messages(2);
    jobs.sort_by(|one, other| one.id.cmp(&other.id));
    assert_eq!(texts(&jobs), [r#"{"rank":0}"#, r#"{"rank":5}"#]);
    assert_eq!([jobs[0].attempts, jobs[1].attempts], [1, 2]);
}

//! Rust's `Worker`, through the driver of the behaviours.

use std::{
    io::Write,
    process::{Child, Command, Stdio},
};

use bruit_tests::{
    Node, Options, binary,
    command::asked,
    pull::{answer, pull},
    wait,
};
use serde_json::{Value, json};
use tempfile::NamedTempFile;

struct Worker {
    process: Child,
    said: NamedTempFile,
}

impl Worker {
    fn start(node: &Node) -> Self {
        let said = NamedTempFile::new().unwrap();
        let mut command = Command::new(binary::bruit().with_file_name("behaviour-driver"));
        let process = command.stdin(Stdio::piped()).stdout(said.reopen().unwrap()).spawn().unwrap();
        let worker = Self { process, said };
        worker.send(
            &json!({ "do": "connect", "nodes": [node.http_address().to_string()], "timeout_ms": 30_000 }),
        );
        wait::until("it has connected", || !worker.lines_with("ok").is_empty());
        worker.send(
            &json!({ "do": "work", "topic": "t", "channel": "c", "concurrency": 8, "lease_ms": 600_000 }),
        );
        worker
    }

    fn send(&self, command: &Value) {
        writeln!(self.process.stdin.as_ref().unwrap(), "{command}").unwrap();
    }

    fn lines_with(&self, field: &str) -> Vec<Value> {
        let text = std::fs::read_to_string(&self.said).unwrap();
        let lines = text.lines().filter_map(|line| serde_json::from_str::<Value>(line).ok());
        lines.filter(|line| line.get(field).is_some()).collect()
    }

    /// Wait for a job to start. The first has the number 1.
    fn job(&self, number: usize) -> Value {
        wait::until("a job starts", || self.lines_with("body").len() >= number);
        self.lines_with("body").swap_remove(number - 1)
    }

    /// End a job, and return its attempt.
    fn finish(&self, number: usize, mut how: Value) -> Value {
        let mut job = self.job(number);
        (how["do"], how["job"]) = ("finish".into(), job["job"].take());
        self.send(&how);
        job["attempts"].take()
    }
}

impl Drop for Worker {
    fn drop(&mut self) {
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}

#[test]
fn suspects_run_one_at_a_time_beside_other_jobs() {
    // The second node refuses the delay of those that go back.
    for longest_delay in ["1h", "1ms"] {
        let node = Options::new().arg(format!("--max-req-timeout={longest_delay}")).start();
        node.client().publish_all("t", &["suspect"; 3]);
        answer(&node, "/extend?lease=0", &pull(&node, "n=3"));
        node.wait_for("t", "c", "depth", 3);

        let worker = Worker::start(&node);
        worker.job(1);
        node.client().publish("t", "ordinary");
        assert_eq!(worker.job(2)["body"], "ordinary");
        for number in [1, 3, 4] {
            assert_eq!(worker.finish(number, json!({ "how": "ack" })), 2);
        }
    }
}

#[test]
fn neither_a_refused_delay_nor_a_cause_is_lost() {
    let node = Options::new().arg("--policy=t/c: max-attempts=2").start();
    node.client().publish("t", "x");
    let worker = Worker::start(&node);
    let retry = |after_ms: u64, count| json!({ "how": "retry", "after_ms": after_ms, "count": count, "text": "busy" });
    assert_eq!(worker.finish(1, retry(10, false)), 1);
    assert_eq!(worker.finish(2, retry(10, true)), 1);
    assert_eq!(worker.finish(3, retry(86_400_000, false)), 2);

    node.client().publish("t", "y");
    worker.finish(4, retry(10, true));
    worker.finish(5, json!({ "how": "wrapped", "text": "no route" }));
    let groups = "1  a delay of 86400s was refused: busy\n1  request failed: no route\n";
    wait::until(groups, || asked(&node, &["dead", "t/c", "-o", "table"]).stdout == groups);
}

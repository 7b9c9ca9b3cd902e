//! What the mesh makes of the reports of buffering sidecars. Here the tests write the reports.

use std::{fs, time::Duration};

use bruit_tests::{
    Mesh, Node, Options,
    command::{asked, bruit_with},
    health::{self, doctor_says},
    teams::{ask, guarded},
    wait,
};
use serde_json::{Value, json};

fn impatient() -> Options {
    Options::new().arg("--warn-after=0s")
}

fn report(key: &str, sequence: u64, contents: &Value) -> Value {
    json!({ "run": { "key": key, "sequence": sequence }, "name": "till", "contents": contents })
}

fn stopped(key: &str, sequence: u64, waiting: u64) -> Value {
    let mut last = report(key, sequence, &json!({ "waiting": waiting }));
    last["stopped"] = true.into();
    last
}

/// Post a report, and return the sidecar's id.
fn post(node: &Node, token: &str, report: &Value) -> String {
    let reply = ask(node.http(), token, "POST /mesh/buffers", "", &report.to_string());
    assert_eq!(reply.status, 200, "{}", reply.text());
    reply.json()["id"].as_str().unwrap().to_owned()
}

fn counts(node: &Node, token: &str, state: &str, count: usize) -> bool {
    let line = format!("\nbruit_buffers{{state=\"{state}\"}} {count}\n");
    ask(node.http(), token, "GET /metrics", "", "").text().contains(&line)
}

fn wait_for_all(mesh: &Mesh, state: &str, count: usize) {
    wait::until(&format!("{count} are {state}"), || mesh.iter().all(|node| counts(node, "", state, count)));
}

#[test]
fn every_node_names_a_host_in_trouble_wherever_it_reports() {
    let mesh = Mesh::start(3);
    let troubles = [
        (
            "behind",
            json!({ "waiting": 7, "oldest_ms": 40_000 }),
            "sidecar till is 40 s behind, with 7 messages",
        ),
        ("refused", json!({ "waiting": 1, "refusal": "no\nroom" }), "with 1 message in its buffer: no room."),
        ("dead_letters", json!({ "dead_letters": 2 }), "sidecar till has 2 dead letters"),
    ];
    for (at, (state, contents, text)) in troubles.iter().enumerate() {
        post(&mesh[at], "", &report("k", at as u64, contents));
        wait_for_all(&mesh, state, 1);
        doctor_says(&mesh[(at + 1) % 3], 5, text);
        health::wait_for(&mesh[at], "safe", &[]);
        health::wait_for(&mesh[at], "ready", &[]);
    }

    post(&mesh[0], "", &stopped("k", 9, 0));
    post(&mesh[1], "", &report("k", 8, &json!({ "dead_letters": 2 })));
    wait_for_all(&mesh, "dead_letters", 0);
    doctor_says(&mesh[1], 0, "Nothing is wrong");
}

#[test]
fn silence_outlasts_restarts_until_it_is_dismissed() {
    let mut mesh = Mesh::start_with(3, &impatient());
    let id = post(&mesh[0], "", &report("quiet", 1, &json!({ "waiting": 3 })));
    // Another host of that name is behind a balancer.
    let mut sequence = 0;
    wait::until("only one is silent", || {
        sequence += 1;
        post(&mesh[sequence % 3], "", &report("moving", sequence as u64, &json!({})));
        wait::pause(Duration::from_millis(200));
        mesh.iter().all(|node| counts(node, "", "silent", 1) && counts(node, "", "ok", 1))
    });
    post(&mesh[0], "", &stopped("moving", u64::MAX, 0));
    wait_for_all(&mesh, "ok", 0);

    for at in 0..3 {
        mesh[at].terminate();
        // So only the others can tell it.
        drop(fs::remove_file(mesh[at].data_path().join("buffers")));
        mesh[at].start_again();
        mesh.wait_until_whole();
        wait_for_all(&mesh, "silent", 1);
    }
    doctor_says(&mesh[0], 5, "Its buffer last had 3 messages.");
    let command = format!("bruit doctor --node {} --dismiss {id}", mesh[1].http_address());
    doctor_says(&mesh[1], 5, &format!("If it is gone for good, run: {command}"));
    health::wait_for(&mesh[1], "safe", &[]);

    mesh[2].terminate();
    assert_eq!(asked(&mesh[1], &["doctor", "--dismiss", &id]).code, Some(0));
    mesh[2].start_again();
    wait_for_all(&mesh, "silent", 0);
    post(&mesh[2], "", &stopped("quiet", 2, 3));
    wait_for_all(&mesh, "stopped", 1);
}

#[test]
fn a_lone_node_remembers_and_starts_with_a_damaged_file() {
    let mut node = impatient().start();
    let file = node.data_path().join("buffers");
    post(&node, "", &stopped("k", 1, 5));
    wait::until("it is saved", || file.exists());
    node.restart();
    doctor_says(&node, 5, "has stopped with 5 messages");

    node.terminate();
    fs::write(&file, "{").unwrap();
    node.start_again();
    wait::wait_for_log(&node, "cannot read the file buffers");
    assert_eq!(node.http().post("/mesh/buffers", "{}").status, 400);
    assert_eq!(node.http().post("/mesh/buffers", " ".repeat(17_000)).status, 413);
}

#[test]
fn a_team_sees_and_dismisses_only_its_own() {
    let (options, _tokens) = guarded(impatient());
    let node = options.start();
    let send = |token, request: &str| ask(node.http(), token, request, "", "");
    let id = post(&node, "shop", &stopped("k", 1, 11));
    post(&node, "pay", &stopped(&id, 2, 22));
    // Two tokens without an identity are two teams.
    post(&node, "user", &stopped("u", 1, 33));
    assert_eq!(send("unknown", "POST /mesh/buffers").status, 401);
    assert_eq!(send("pay", "GET /mesh/buffers?nodes=here").status, 403);

    let address = format!("--node={}", node.http_address());
    for (token, seen) in [("shop", &[11][..]), ("pay", &[22]), ("mail", &[]), ("root", &[11, 22, 33])] {
        let said = bruit_with(&["doctor", "-o", "table", &address], &[("BRUIT_TOKEN", token)], b"").stdout;
        let named = [11, 22, 33].into_iter().filter(|count| said.contains(&format!("with {count} messages")));
        assert_eq!(Vec::from_iter(named), seen, "{said}");
        assert_eq!(send(token, "GET /mesh/buffers").json()["buffers"].as_array().unwrap().len(), seen.len());
        assert!(counts(&node, token, "stopped", seen.len()));
    }

    let dismiss = format!("POST /mesh/dismiss?node={id}");
    assert_eq!(["pay", "user", "shop"].map(|token| send(token, &dismiss).status), [403, 403, 200]);
    assert!(counts(&node, "root", "stopped", 2));
}

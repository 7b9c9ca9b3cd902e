//! What released versions have promised: their data directories open whole, and what they accept stays accepted,
//! unless `breaks.txt` lists it with its upgrade step.
//!
//! `releases` holds what their own binaries wrote or listed. The nodes had ended without warning. `holds.txt` is what such
//! a binary then made of its directory.
//!
//! The last release also has lists of what it accepts. `requests.txt` has requests with their status, and each paragraph is
//! for a new node. `commands.txt` has the manual's commands that need only a node, each with its outcome: the exit code, the
//! queues and policies afterwards, and the keys of its JSON.

use std::{collections::BTreeSet, fs, io::Write as _, process::Command};

use bruit_tests::{
    Node, Options, binary,
    command::{asked, bruit, bruit_started, bruit_with, run, said},
    messages::publish,
    pull::pull_one,
    push::http_server,
    read_reply,
    releases::{BREAKABLE, breaks, lines, recorded, unpack},
    sidecars::{beside, ready},
    tree, wait,
};
use serde_json::Value;

const RELEASES: [&str; 10] = [
    "3d1ae9f", "b85ef82", "3795c73", "5d12dc6", "8e7a05d", "2e00695", "40b4e93", "83b3bd1", "1448bb8",
    "00aabd7",
];
const LAST: &str = RELEASES[RELEASES.len() - 1];
/// What a node has before each command.
const UNCHANGED: &str = "billing:3, reports:3, stale";

/// The queues of a node as `holds.txt` has them: waiting, deferred, published, paused; of a topic waiting, published,
/// bytes, paused.
fn queues(node: &Node) -> BTreeSet<String> {
    let stats = node.http().get("/stats?format=json").json();
    let line = |name: String, figures: [&Value; 4]| {
        let number = |figure: &Value| figure.as_u64().unwrap_or_else(|| u64::from(figure == true));
        format!("queue {name} {}", figures.map(|figure| number(figure).to_string()).join(" "))
    };
    let mut lines = BTreeSet::new();
    for topic in stats["topics"].as_array().unwrap() {
        let name = topic["topic_name"].as_str().unwrap();
        let figures = ["depth", "message_count", "message_bytes", "paused"];
        lines.insert(line(name.to_owned(), figures.map(|key| &topic[key])));
        for channel in topic["channels"].as_array().unwrap() {
            let name = format!("{name}/{}", channel["channel_name"].as_str().unwrap());
            let figures = ["depth", "deferred_count", "message_count", "paused"];
            lines.insert(line(name, figures.map(|key| &channel[key])));
        }
    }
    lines
}

/// Consume all messages that `expected` has of one channel, and return them as it has them.
fn consume(node: &Node, queue: &str, count: usize) -> Vec<String> {
    let (topic, channel) = queue.split_once('/').unwrap();
    let mut consumer = node.consumer(topic, channel, 100);
    let messages = consumer.finish_messages(count);
    let mut lines: Vec<String> = messages
        .iter()
        .map(|message| {
            let body: String = message.body.iter().map(|byte| format!("{byte:02x}")).collect();
            format!("message {queue} {} {} {} {body}", message.id, message.attempts, message.timestamp)
        })
        .collect();
    lines.sort();
    lines
}

fn opens_whole(release: &str) {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("data");
    unpack(release, &path);
    let node = Options::new().data_path(&path).arg("--max-req-timeout=876000h").start();
    let holds = lines(release, "holds.txt");
    let of =
        |kind: &str| holds.iter().filter(|line| line.starts_with(kind)).cloned().collect::<BTreeSet<_>>();
    wait::until("late routes are made up for", || !path.join("late-routes").exists());
    // The node may have begun to serve the copies of an absent owner by now.
    let mut own = queues(&node);
    own.retain(|line| !line.starts_with("queue theirs"));
    assert_eq!(own, of("queue "));
    let http = node.http();
    for line in of("due ") {
        let [_, queue, due, body] = line.splitn(4, ' ').collect::<Vec<_>>()[..] else { panic!("{line}") };
        let (topic, channel) = queue.split_once('/').unwrap();
        let list = http.get(&format!("/messages?topic={topic}&channel={channel}&state=deferred")).json();
        let found = list["messages"].as_array().unwrap().iter().find(|message| message["body"] == body);
        assert_eq!(found.unwrap()["due_ms"].to_string(), due, "{line}");
    }
    for line in of("answer ") {
        let [_, target, pointer, value] = line.splitn(4, ' ').collect::<Vec<_>>()[..] else {
            panic!("{line}")
        };
        assert_eq!(http.get(target).json().pointer(pointer).and_then(Value::as_str), Some(value), "{line}");
    }
    let policies = http.get("/policies").json();
    for line in of("policy ") {
        let shown = policies["policies"].as_array().unwrap().iter().map(|policy| {
            let text = |key: &str| policy[key].as_str().unwrap().to_owned();
            format!("policy {} {} {}", text("pattern"), text("key"), text("value"))
        });
        assert!(shown.into_iter().any(|shown| shown == line), "{line} is not in {policies}");
    }
    if let Some(copies) = of("copies ").first() {
        let owners = &http.get("/mesh/copies").json()["nodes"][0]["owners"];
        let shown = |it: &Value| format!("copies {} {}", it["node"].as_str().unwrap(), it["messages"]);
        assert!(owners.as_array().unwrap().iter().any(|it| shown(it) == *copies), "{copies}: {owners}");
    }
    http.post_ok("/topic/unpause?topic=halted", "");
    http.post_ok("/channel/unpause?topic=plain&channel=stopped", "");
    let messages: Vec<String> = of("message ").into_iter().collect();
    for channel in messages.chunk_by(|one, other| one.split(' ').nth(1) == other.split(' ').nth(1)) {
        let queue = channel[0].split(' ').nth(1).unwrap();
        assert_eq!(consume(&node, queue, channel.len()), channel);
    }
}

#[test]
fn a_directory_of_the_first_release_opens_whole() {
    opens_whole(RELEASES[0]);
}

#[test]
fn a_directory_of_the_second_release_opens_whole() {
    opens_whole(RELEASES[1]);
}

#[test]
fn a_directory_of_the_third_release_opens_whole() {
    opens_whole(RELEASES[2]);
}

#[test]
fn a_directory_of_the_fourth_release_opens_whole() {
    opens_whole(RELEASES[3]);
}

#[test]
fn a_directory_of_the_fifth_release_opens_whole() {
    opens_whole(RELEASES[4]);
}

#[test]
fn a_directory_of_the_sixth_release_opens_whole() {
    opens_whole(RELEASES[5]);
}

#[test]
fn a_directory_of_the_seventh_release_opens_whole() {
    opens_whole(RELEASES[6]);
}

#[test]
fn a_directory_of_the_eighth_release_opens_whole() {
    opens_whole(RELEASES[7]);
}

/// It has the ids of replays: in checkpoints, after the last one, of a redrive, and in the copies of another node.
#[test]
fn a_directory_of_the_ninth_release_opens_whole() {
    opens_whole(RELEASES[8]);
}

/// It has a `dedupe` with two keys, the write-off of a forgotten host, and a spare segment.
#[test]
fn a_directory_of_the_tenth_release_opens_whole() {
    opens_whole(RELEASES[9]);
}

/// A message and the creation of a channel are damaged. 0.5.0 has started on that without its replica, so its checkpoints mark all
/// topics as in doubt.
#[test]
fn a_damaged_directory_of_the_eighth_release_opens_with_all_that_is_left() {
    opens_whole("83b3bd1/damaged");
}

/// Publishes over HTTP, NSQ and SQS wait in it, and two were too large for the mesh. `forwards.txt` is what 0.5.0 delivered of it.
#[test]
fn a_buffer_of_the_eighth_release_opens_whole() {
    let directory = tempfile::tempdir().unwrap();
    unpack("83b3bd1/buffer", &directory.path().join("buffer"));
    let node = Node::start();
    node.http().post_ok("/declare?topic=jobs&channel=sqs", "");
    let sidecar = ready(beside(&node).arg(format!("--buffer={}", directory.path().display())));
    let status = || sidecar.http().get("/buffer").json();
    wait::until("those that wait are forwarded", || status()["forwarded"] == 7);
    assert_eq!(status()["dead_letters"], 2);
    assert!(said(&sidecar, &["dead", "--buffer", "t/upstream"]).contains("may have 200 bytes"));
    said(&sidecar, &["dead", "redrive", "--buffer", "t/upstream", "--yes"]);
    wait::until("the dead letters are forwarded", || status()["forwarded"] == 9);
    has_forwards(&node, "83b3bd1/buffer", &["t", "jobs"]);
}

/// Two of its messages were taken by a clock that was 400 days behind. Only the file `clock` has the times that 0.6.0 gave them.
#[test]
fn a_buffer_of_the_ninth_release_keeps_the_times_of_its_publishes() {
    forwards_all("1448bb8/buffer");
}

/// Two runs of the sidecar have filled it, over HTTP and NSQ. The second was killed.
#[test]
fn a_buffer_of_the_tenth_release_opens_whole() {
    forwards_all("00aabd7/buffer");
}

/// Start a sidecar on a recorded buffer, all of whose messages are for the topic `t`.
fn forwards_all(buffer: &str) {
    let directory = tempfile::tempdir().unwrap();
    unpack(buffer, &directory.path().join("buffer"));
    let node = Node::start();
    let sidecar = ready(beside(&node).arg(format!("--buffer={}", directory.path().display())));
    let count = lines(buffer, "forwards.txt").len();
    wait::until("all are forwarded", || sidecar.http().get("/buffer").json()["forwarded"] == count);
    has_forwards(&node, buffer, &["t"]);
}

/// Compare the messages of `topics` with the `forwards.txt` of a recorded buffer.
fn has_forwards(node: &Node, buffer: &str, topics: &[&str]) {
    let recorded = lines(buffer, "forwards.txt");
    for topic in topics {
        let expected = recorded.iter().filter_map(|line| line.strip_prefix(topic));
        let expected = Vec::from_iter(expected.map(|json| serde_json::from_str::<Value>(json).unwrap()));
        let mut found = node.http().get(&format!("/messages?topic={topic}")).json()["messages"].take();
        for message in found.as_array_mut().unwrap() {
            message.as_object_mut().unwrap().retain(|key, _| key.starts_with("body") || key == "headers");
        }
        assert_eq!(found, Value::Array(expected));
    }
}

/// 0.4.0 has regrouped its newest segment into itself, so one stretch has a topic's records out of order. Each of 30 topics got 95
/// messages, and consumers finished the first 25 of all but three. 0.3.0 finds only 80 in each of those.
#[test]
fn a_regrouped_directory_of_the_seventh_release_opens_whole() {
    let directory = tempfile::tempdir().unwrap();
    unpack("40b4e93/regrouped", directory.path());
    let node = Options::new().data_path(directory.path()).start();
    for number in (0..30).rev() {
        let topic = format!("t{number}");
        let left = if number < 27 { 25..95 } else { 0..95 };
        let messages = node.consumer(&topic, "c", 100).finish_messages(left.len());
        for (message, at) in messages.iter().zip(left) {
            assert_eq!(
                String::from_utf8_lossy(&message.body),
                format!("{:x<1000}", format!("{topic} {at} "))
            );
        }
    }
}

#[test]
fn policies_that_a_release_has_accepted_are_exported_and_imported_with_a_warning() {
    let directory = tempfile::tempdir().unwrap();
    unpack("5d12dc6", directory.path());
    let upgraded = Options::new().data_path(directory.path()).start();
    let export = asked(&upgraded, &["export"]).stdout;
    assert!(export.contains("de or at"), "{export}");

    let empty = Node::start();
    let address = format!("--node={}", empty.http_address());
    let imported = bruit_with(&["import", "-", &address], &[], export.as_bytes());
    assert!(imported.code == Some(0) && imported.stderr.contains("none/b is doubtful"), "{imported:?}");
    wait::until("both have the same", || asked(&empty, &["export"]).stdout == export);
}

#[test]
fn each_deliberate_break_has_its_upgrade_step_in_the_changelog() {
    let changelog = tree::text("CHANGELOG.md");
    let steps = Vec::from_iter(changelog.split("\n##").filter(|it| it.starts_with("# Upgrade steps for ")));
    assert!(!steps.is_empty());
    let known = BTreeSet::from_iter(BREAKABLE.into_iter().flat_map(|file| recorded(LAST, file)));

    for it in breaks() {
        let is_told = !it.step.is_empty() && steps.iter().any(|section| section.contains(&it.step));
        assert!(is_told, "no section \"Upgrade steps\" of the changelog says: {}", it.step);
        for (line, _) in &it.replaced {
            assert!(known.contains(line), "no release has recorded: {line}");
        }
        for path in &it.edited {
            let is_there = tree::root().join("tests/releases").join(path).is_file();
            assert!(is_there && path.contains("/manual/"), "{path} is no file of a recorded manual");
        }
    }
}

#[test]
fn settings_of_a_release_are_known_and_have_its_defaults() {
    let shown = bruit(&["config", "show", "-o", "json"]).stdout;
    let shown: Value = serde_json::from_str(&shown).unwrap();
    for line in lines(LAST, "accepts.txt") {
        if let Some((name, default)) = line.strip_prefix("setting ").and_then(|line| line.split_once(' ')) {
            assert_eq!(shown[name]["value"].to_string(), default, "{name}");
        }
    }
}

#[test]
fn requests_that_a_release_has_taken_are_answered_with_the_same_status() {
    for paragraph in lines(LAST, "requests.txt").split(String::is_empty) {
        let node = Node::start();
        let http = node.http();
        for line in paragraph {
            let mut parts = line.split(' ');
            let mut next = || parts.next().unwrap_or_default();
            let (status, method, path, body) = (next(), next(), next(), next());
            let byte = |pair: &[u8]| u8::from_str_radix(str::from_utf8(pair).unwrap(), 16).unwrap();
            let body = match body.strip_prefix("x*") {
                Some(count) => vec![b'x'; count.parse().unwrap()],
                None => body.as_bytes().chunks(2).map(byte).collect(),
            };
            assert_eq!(http.request(method, path, &body).status.to_string(), status, "{line}");
        }
    }
}

/// The queues and policies of a node as `commands.txt` has them.
fn state(node: &Node) -> String {
    let text = |value: &Value| value.as_str().unwrap().to_owned();
    let mut parts = BTreeSet::new();
    for topic in node.http().get("/stats?format=json").json()["topics"].as_array().unwrap() {
        let channels = topic["channels"].as_array().unwrap();
        parts.extend(channels.is_empty().then(|| text(&topic["topic_name"])));
        for channel in channels {
            let paused = if channel["paused"] == true { ":paused" } else { "" };
            parts.insert(format!("{}:{}{paused}", text(&channel["channel_name"]), channel["depth"]));
        }
    }
    for policy in node.http().get("/policies").json()["policies"].as_array().unwrap() {
        parts.insert(format!("{}={}", text(&policy["key"]), text(&policy["value"])));
    }
    Vec::from_iter(parts).join(", ")
}

#[test]
fn commands_of_released_manuals_do_what_they_did() {
    let directory = tempfile::tempdir().unwrap();
    let directory = directory.path();
    binary::linked("bruit", directory);
    fs::write(directory.join("lines.txt"), "a\nb\n").unwrap();
    let mut unchanged = None;
    for line in lines(LAST, "commands.txt") {
        let (script, outcome) = line.split_once(" => ").unwrap();
        let [code, after, keys] = outcome.split('|').map(str::trim).collect::<Vec<_>>()[..] else {
            panic!("{line}")
        };
        let node = unchanged.take().unwrap_or_else(|| {
            let node = Options::new().arg("--segment-size=64KiB").start();
            for target in ["/topic/create?topic=orders", "/topic/create?topic=stale"] {
                node.http().post_ok(target, "");
            }
            for channel in ["billing", "reports"] {
                node.http().post_ok(&format!("/channel/create?topic=orders&channel={channel}"), "");
            }
            node.client().publish_all("orders", &[r#"{"id":4711}"#, r#"{"id":2}"#, r#"{"id":3}"#]);
            wait::until("the messages wait", || state(&node) == UNCHANGED);
            node
        });
        fs::write(directory.join("mesh.toml"), "[topics.orders]\nchannels = ['billing', 'mail', 'reports']")
            .unwrap();
        let mut shell = Command::new("/bin/sh");
        shell.args(["-c", script]).current_dir(directory).env_clear().env("PATH", directory);
        shell.env("BRUIT_NODE", node.http_address().to_string());
        shell.env("TCP", node.tcp_address().to_string()).env("DATA", node.data_path());
        shell.env("MANUAL", tree::root().join("tests/releases/00aabd7/manual"));
        let ended = run(shell, b"");
        assert_eq!(ended.code, code.parse().ok(), "{line}: {ended:?}");
        let document: Value = serde_json::from_str(&ended.stdout).unwrap_or_default();
        assert!(keys.split_terminator(',').all(|key| document.get(key).is_some()), "{line}: {document}");
        wait::until(&line, || state(&node) == after);
        unchanged = (after == UNCHANGED).then_some(node);
    }
}

#[test]
fn a_script_prunes_what_holds_no_messages_without_saying_yes() {
    let node = Node::start();
    node.http().post_ok("/topic/create?topic=stale", "");
    node.http().post_ok("/policies/set?pattern=stale&key=keep&value=1d", "");
    let address = format!("--node={}", node.http_address());
    let pruned = bruit_with(&["import", "-", "--prune", &address], &[], b"[topics.orders]");
    assert_eq!(pruned.code, Some(0), "{pruned:?}");
    assert!(!asked(&node, &["export"]).stdout.contains("stale"));
}

#[test]
fn finishing_without_a_selection_drops_all_that_wait() {
    let node = Node::start();
    let http = node.http();
    http.post_ok("/topic/create?topic=t", "");
    http.post_ok("/channel/create?topic=t&channel=c", "");
    http.post_ok("/mpub?topic=t", "a\nb");
    let finished = http.post("/messages/finish?topic=t&channel=c", "");
    assert_eq!(finished.status, 200, "{}", finished.text());
    node.wait_for("t", "c", "depth", 0);
}

#[test]
fn to_http_sends_every_header_of_a_name_and_one_content_type() {
    let node = Node::start();
    let (server, requests) = http_server(&[]);
    node.client().publish("t", "x");
    let (from, to) =
        (format!("--nsqd-tcp-address={}", node.tcp_address()), format!("--post=http://{server}/"));
    let headers = ["--header=X-Tag: a", "--header=Content-Type: text/csv", "--header=x-tag: b"];
    let tool = bruit_started(&[&["to-http", "--topic=t", &from, &to][..], &headers].concat(), b"");
    let request = requests.recv_timeout(wait::TIMEOUT);
    tool.signal("TERM");
    assert_eq!(tool.end().code, Some(0));
    let request = request.unwrap();
    let values = |name| request.lines().filter_map(|line| line.strip_prefix(name)).collect::<Vec<_>>();
    assert_eq!((values("X-Tag: "), values("Content-Type: ")), (vec!["a", "b"], vec!["text/csv"]));
}

#[test]
fn a_request_that_only_reads_may_have_parameters_of_its_own() {
    let node = Node::start();
    let http = node.http();
    http.post_ok("/pub?topic=t", "x");
    let paths = [
        "/mesh/members?",
        "/mesh/queues?",
        "/policies?",
        "/messages?topic=t&",
        "/mesh/messages?topic=t&last=1&",
    ];
    for (path, surplus) in paths.iter().flat_map(|path| [(path, "_=17"), (path, "format=text")]) {
        let answer = http.get(&format!("{path}{surplus}"));
        assert_eq!(answer.status, 200, "{path}{surplus}: {}", answer.text());
        assert!(answer.header("x-bruit-hint").is_some_and(|hint| hint.contains(surplus)), "{path}{surplus}");
    }
    assert_eq!(http.post("/policies/set?pattern=t&key=keep&value=1d&dry_run=1", "").status, 400);
}

#[test]
fn http_clients_get_the_descriptors_that_other_clients_do_not_use() {
    let node = Options::new().open_files_max(400).start();
    let served = |_| {
        let mut connection = node.http().connect();
        connection.write_all(b"GET /ping HTTP/1.1\r\nHost: x\r\n\r\n").unwrap();
        assert_eq!(read_reply(&mut connection).status, 200);
        connection
    };
    let held: Vec<_> = (0..150).map(served).collect();
    node.client().publish("t", "beside them");
    drop(held);
    // Together with those, these would be too many.
    let mut clients = Vec::new();
    while clients.len() < 150 {
        wait::until("a descriptor is free", || {
            let mut client = node.silent_client();
            let _ = client.try_send(b"  V2IDENTIFY\n\0\0\0\x02{}");
            let is_served = client.frame_or_end().is_some();
            clients.extend(is_served.then_some(client));
            is_served
        });
    }
}

#[test]
fn a_publisher_may_name_the_encoding_a_second_time_to_have_it_kept() {
    let node = Node::start();
    let headers = ["Content-Encoding: gzip", "Bruit-Header-Content-Encoding: gzip"];
    assert_eq!(publish(&node, "", &headers, "x").status, 200);
    assert_eq!(pull_one(&node, "n=1")["headers"]["content-encoding"], "gzip");
}

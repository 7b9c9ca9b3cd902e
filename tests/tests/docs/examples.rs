//! The examples in README and the manual, run as printed, give the results shown there.

use std::{
    fs,
    path::Path,
    process::{Child, Command, Stdio},
};

use bruit_tests::{
    Node, binary,
    command::{bruit, run},
    libraries,
    needs::{Need, lacks},
    tree, wait,
};

/// The code block in `language` that contains `text`, and the output shown below it.
fn example(paper: &str, language: &str, text: &str) -> (String, String) {
    let page = tree::text(paper);
    let blocks: Vec<&str> = page.split("```").collect();
    // Every other part is a code block, with its language on the first line.
    let code: Vec<(&str, &str)> =
        blocks.iter().skip(1).step_by(2).filter_map(|b| b.split_once('\n')).collect();
    let at = code.iter().position(|(found, code)| *found == language && code.contains(text));
    let at = at.unwrap_or_else(|| panic!("{paper} has no {language} block with {text:?}"));
    let printed = code.get(at + 1).filter(|(language, _)| *language == "text");
    (code[at].1.to_owned(), printed.map(|(_, text)| (*text).to_owned()).unwrap_or_default())
}

/// Run a block of shell commands in `directory`, with `node` as the local node.
fn shell(script: &str, node: &Node, directory: &Path) -> String {
    let bruit = binary::bruit().display();
    let prelude = format!(
        "set -e -o pipefail\n\
         bruit() {{ case $1 in pub | tail) {bruit} \"$@\" --nsqd-tcp-address {};; *) {bruit} \"$@\";; esac; }}\n",
        node.tcp_address()
    );
    let script = script.replace("127.0.0.1:4151", &node.http_address().to_string());
    let mut command = Command::new("bash");
    command.args(["-c", &format!("{prelude}{script}")]).current_dir(directory).env_remove("BRUIT_BIN");
    let ended = run(command, b"");
    assert_eq!(ended.code, Some(0), "{script}\n{ended:?}");
    ended.stdout
}

/// The words of a text, with a placeholder for every number and every id.
fn shape(text: &str) -> Vec<String> {
    let word = |word: &str| {
        let is_id = |part: &str| part.len() == 16 && part.chars().all(|c| c.is_ascii_hexdigit());
        let parts = word.split_inclusive(|c: char| !c.is_ascii_alphanumeric());
        let parts = parts.map(|part| match part.trim_end_matches(|c: char| !c.is_ascii_alphanumeric()) {
            id if is_id(id) => part.replace(id, "ID"),
            number if number.parse::<u64>().is_ok() => part.replace(number, "0"),
            _ => part.to_owned(),
        });
        parts.collect()
    };
    text.split_whitespace().map(word).collect()
}

fn assert_shown(printed: &str, output: &str) {
    let shown: Vec<_> = output.lines().map(shape).collect();
    for line in printed.lines().map(shape) {
        assert!(shown.contains(&line), "the paper promises {line:?}, and this came:\n{output}");
    }
}

#[test]
fn the_first_command_of_readme_shows_a_mesh() {
    let (_, printed) = example("README.md", "sh", "-- dev");
    let ended = bruit(&["dev", "--once"]);
    assert_eq!(ended.code, Some(0), "{ended:?}");
    assert!(printed.lines().count() > 2);
    assert_shown(&printed, &ended.stdout);
}

#[test]
fn five_minutes_with_readme_go_as_it_says() {
    if lacks(&[Need::Program("curl")]) {
        return;
    }
    let directory = tempfile::tempdir().expect("a directory can be made");
    let mut node = Node::start();
    let (script, printed) = example("README.md", "sh", "bruit pub orders");
    assert_eq!(shell(&script, &node, directory.path()), printed);
    node.wait_for("orders", "billing", "depth", 99_997);
    node.kill();
    node.start_again();
    let (look, printed) = example("README.md", "sh", "grep billing");
    assert!(printed.contains("depth: 99997 "), "{printed}");
    assert_shown(&printed, &shell(&look, &node, directory.path()));
}

#[test]
fn the_sidecar_of_readme_acknowledges_its_message() {
    if lacks(&[Need::Program("curl"), Need::Program("jq")]) {
        return;
    }
    let directory = tempfile::tempdir().expect("a directory can be made");
    let node = Node::start();
    let (script, printed) = example("README.md", "sh", "job.json");
    assert_eq!(shell(&script, &node, directory.path()), printed.trim());
}

#[test]
fn the_plan_of_readme_loses_nothing() {
    let directory = tempfile::tempdir().expect("a directory can be made");
    let path = directory.path().join("lost-disk.toml");
    let (plan, printed) = example("README.md", "toml", "lost-disk.toml");
    fs::write(&path, plan).expect("a file can be written");
    let ended = bruit(&["simulate", &path.display().to_string()]);
    assert_eq!(ended.code, Some(0), "{ended:?}");
    // Which node takes over depends on the ids that the seed draws.
    let any_replica = |text: &str| text.replace("n3 takes", "n2 takes");
    assert_shown(&printed.replace("...\n", ""), &any_replica(&ended.stdout));
}

/// A running example. Dropping it kills it.
struct Example(Child);

impl Example {
    /// Start the program in `language` that `paper` shows and that contains `text`, with `node` as the local node.
    fn start(paper: &str, language: &str, text: &str, node: &Node) -> Self {
        let (code, _) = example(paper, language, text);
        let code = code.replace("127.0.0.1:4150", &node.tcp_address().to_string());
        let code = code.replace("127.0.0.1:4151", &node.http_address().to_string());
        // nsqjs takes the port of a producer apart from the host.
        let code = code.replace(", 4150)", &format!(", {})", node.tcp_address().port()));
        let mut program = match language {
            "js" => Command::new("node"),
            _ => Command::new(libraries().join("py/bin/python")),
        };
        program.arg(if language == "js" { "-e" } else { "-c" }).arg(code);
        program.env("NODE_PATH", libraries().join("js/node_modules")).stdout(Stdio::null());
        Self(program.spawn().expect("the program can be started"))
    }
}

impl Drop for Example {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

#[test]
fn the_clients_of_the_manual_consume() {
    if lacks(&[Need::Python, Need::JavaScript]) {
        return;
    }
    for language in ["python", "js"] {
        let node = Node::start();
        let _client = Example::start("node/manual/consuming.md", language, "mail", &node);
        node.wait_for("orders", "mail", "client_count", 1);
        node.client().publish("orders", "hello");
        node.wait_for("orders", "mail", "message_count", 1);
        node.wait_for("orders", "mail", "in_flight_count", 0);
        node.wait_for("orders", "mail", "depth", 0);
    }
}

#[test]
fn curl_and_python_consume_over_http_as_the_manual_shows() {
    if lacks(&[Need::Program("curl"), Need::Program("jq"), Need::Python]) {
        return;
    }
    let node = Node::start();
    let (script, printed) = example("node/manual/pull.md", "sh", "RECEIPT");
    assert_eq!(shell(&script, &node, &std::env::temp_dir()), format!("OK{}", printed.trim()));

    let _worker = Example::start("node/manual/pull.md", "python", "nack", &node);
    node.wait_for("orders", "mail", "client_count", 1);
    node.client().publish_all("orders", &["{}", "no JSON"]);
    node.wait_for("orders", "mail", "deferred_count", 1);
    node.wait_for("orders", "mail", "in_flight_count", 0);
}

#[test]
fn the_producers_of_the_manual_publish() {
    if lacks(&[Need::Python, Need::JavaScript]) {
        return;
    }
    for language in ["python", "js"] {
        let node = Node::start();
        let _client = Example::start("node/manual/consuming.md", language, "Writer", &node);
        wait::until("it has published", || {
            node.topic_stats("orders").is_some_and(|stats| stats["message_count"] != 0)
        });
    }
}

#[test]
fn a_message_that_always_fails_is_put_aside_as_the_manual_shows() {
    if lacks(&[Need::Python]) {
        return;
    }
    let node = Node::start();
    node.client().publish("orders", "poison");
    let mut failing = node.consumer("orders", "mail", 1);
    for _ in 0..20 {
        let message = failing.message();
        failing.requeue(&message.id, 0);
    }
    drop(failing);
    let _client = Example::start("node/manual/consuming.md", "python", "giving_up", &node);
    wait::until("it is in the topic for such messages", || {
        node.topic_stats("orders.failed").is_some_and(|stats| stats["message_count"] == 1)
    });
    node.wait_until_done("orders", "mail");
}

#[test]
fn the_example_of_settings_shows_where_each_comes_from() {
    let directory = tempfile::tempdir().expect("a directory can be made");
    let (file, _) = example("node/manual/settings.md", "toml", "bruit.toml");
    fs::write(directory.path().join("bruit.toml"), file).expect("a file can be written");
    let (show, printed) = example("node/manual/settings.md", "sh", "config show");
    let node = Node::start();
    let output = shell(&show, &node, directory.path());
    for line in printed.lines() {
        assert!(
            output.lines().any(|shown| shown.split_whitespace().eq(line.split_whitespace())),
            "{line}\n{output}"
        );
    }
}

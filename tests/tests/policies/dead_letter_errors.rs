//! The application's error beside each dead letter.

use bruit_tests::{
    Mesh, Node, Options,
    command::{asked, said},
    copies::{bring_back, copies, copying, destroy, wait_until_safe},
    pull::{answer, done, pull_one},
    push::App,
    wait,
};

fn wait_for_groups(node: &Node, expected: &str) {
    wait::until(expected, || asked(node, &["dead", "t/c", "-o", "table"]).stdout == expected);
}

#[test]
fn dead_letters_are_grouped_by_the_answer_and_a_group_is_redriven() {
    let app = App::start(|request| match request["body"].parse::<u32>() {
        Err(_) => (200, "", String::new()),
        Ok(number) if number < 1100 => (500, "", format!("KeyError in order {number}\nTraceback")),
        _ => (422, "", "<b>unknown</b> \x1b[2Jcurrency".to_owned()),
    });
    let policy = "--policy=t/c: max-attempts=2,t/c: backoff=1ms";
    let mut mesh = Mesh::start_with(1, &Options::new().arg(policy));
    mesh.push(app.options("t/c").arg(policy).join(&mesh[0]).start());
    mesh[0].wait_for_channel_name("t", "c");
    // Messages are blamed only while others succeed.
    let bodies = (0..1112).flat_map(|number| [number.to_string(), "good".to_owned(), "good".to_owned()]);
    mesh[0].client().publish_all("t", &Vec::from_iter(bodies));
    for dead in [300, 600, 900, 1112] {
        wait::until("more bad ones are dead letters", || {
            mesh[0].client().publish("t", "good");
            mesh[0].channel_stats("t", "c.dead").is_some_and(|stats| stats["depth"].as_u64() >= Some(dead))
        });
    }
    let groups = "1100  500 KeyError in order 0\n  12  422 <b>unknown</b> [2Jcurrency\n";
    wait_for_groups(&mesh[0], groups);
    let first =
        || mesh[0].http().get("/messages?topic=t&channel=c.dead&n=1").json()["messages"][0]["error"].clone();
    wait::until("a dead letter has its whole text", || first() == "500 KeyError in order 0\nTraceback");

    let redrive = |error| asked(&mesh[1], &["dead", "redrive", "t/c", "--into", "fixed", "--error", error]);
    assert!(redrive("no such text").stderr.contains("no dead letter has the error"));
    assert_eq!(redrive("500 KeyError in order 7").stdout, "delivering 1,100 messages of t/fixed\n");
    wait_for_groups(&mesh[1], "12  422 <b>unknown</b> [2Jcurrency\n");
    assert_eq!(asked(&mesh[0], &["dead", "t/misspelt"]).code, Some(3));
}

#[test]
fn two_errors_in_html_are_two_groups() {
    let app = App::start(|request| match request["body"].as_str() {
        "good" => (200, "", String::new()),
        error => (
            500,
            "",
            format!(
                "<!DOCTYPE html>\n<html><head><title>Error</title></head><body><pre>{error}<br> at x</pre></body></html>"
            ),
        ),
    });
    let node = app.options("t/c").arg("--policy=t/c: max-attempts=1").start();
    node.client().publish_all("t", &["good", "TypeError", "good", "RangeError", "good"]);
    // Messages are blamed only while others succeed.
    wait::until("both have died", || {
        node.client().publish("t", "good");
        asked(&node, &["dead", "t/c", "-o", "table"]).stdout == "1  500 RangeError\n1  500 TypeError\n"
    });
}

#[test]
fn dead_letters_do_not_count_as_finished() {
    let node = Node::start();
    let channel = || node.http().get("/ui/data?topic=t&channel=c").json()["topics"][0]["channels"][0].clone();
    let mut seen = channel();
    wait::until("deaths are measured", || {
        node.client().publish("t", "x");
        answer(&node, "/nack?dead=true", &[pull_one(&node, "")]);
        wait::pause(std::time::Duration::from_millis(50));
        seen = channel();
        seen["died_per_s"].as_f64() > Some(0.0)
    });
    // One may be on its way to the dead letters just then.
    assert!(seen["finished_per_s"].as_f64().map(|rate| 2.0 * rate) <= seen["died_per_s"].as_f64(), "{seen}");
}

#[test]
fn texts_survive_a_crash_and_the_loss_of_their_node() {
    let mut mesh = copying(2, &Options::new());
    mesh[0].client().publish_all("t", &["a", "b"]);
    for verb in ["/nack?dead=true&error=no+such+user", "/nack?dead=true"] {
        assert_eq!(answer(&mesh[0], verb, &[pull_one(&mesh[0], "")]), done(1));
    }
    let groups = "1  no such user\n1  (no error text)\n";
    wait_for_groups(&mesh[0], groups);
    mesh[0].kill();
    bring_back(&mut mesh);
    wait_for_groups(&mesh[0], groups);
    assert_eq!(mesh[0].topic_stats("bruit.errors").expect("it is there")["depth"], 0, "texts are no backlog");

    wait::until("it has a replica", || copies(&mesh[0])["holders"][0]["complete"] == true);
    wait_until_safe(&mesh[0]);
    destroy(&mut mesh[0]);
    wait_for_groups(&mesh[1], groups);
}

#[test]
fn a_topic_of_that_name_stays_its_users() {
    let node = Node::start();
    node.client().publish("bruit.errors", "mine");
    node.client().publish("t", "x");
    answer(&node, "/nack?dead=true&error=why", &[pull_one(&node, "")]);
    wait::until("the node says so", || node.log().contains("has messages of a client"));
    node.client().publish("bruit.errors", "mine too");
    node.consumer("bruit.errors", "c", 5).collect(["mine", "mine too"]);
    node.wait_for("t", "c.dead", "depth", 1);
    assert_eq!(said(&node, &["dead", "t/c", "-o", "table"]), "1  (no error text)\n");
}

#[test]
fn a_redrive_takes_one_status_and_leaves_the_others() {
    let node = Node::start();
    for (order, status) in [(401, 404), (402, 503), (403, 503)] {
        node.client().publish("t", "x");
        let verb = format!("/nack?dead=true&error=order+{order}+failed+with+status+code+{status}");
        answer(&node, &verb, &[pull_one(&node, "")]);
    }
    let rest = "1  order 401 failed with status code 404\n";
    wait_for_groups(&node, &format!("2  order 402 failed with status code 503\n{rest}"));
    said(&node, &["dead", "redrive", "t/c", "--error", "order 7 failed with status code 503"]);
    wait_for_groups(&node, rest);
}

#[test]
fn a_letter_says_that_its_worker_vanished_and_not_what_an_earlier_one_said() {
    let mesh = Mesh::start_with(2, &Options::new().arg("--policy=t/c: max-attempts=1"));
    let node = &mesh[1];
    mesh[0].client().publish("t", "x");
    answer(node, "/nack?error=earlier", &[pull_one(node, "")]);
    wait_for_groups(node, "1  earlier\n");

    said(node, &["dead", "redrive", "t/c"]);
    node.consumer("t", "c", 1).message();
    wait_for_groups(node, "1  the worker vanished: the connection to it was lost without an answer\n");

    said(node, &["dead", "redrive", "t/c", "--error", "vanished"]);
    answer(node, "/extend?lease=0", &[pull_one(node, "")]);
    let text = "the worker vanished or hung: its lease ran out without an answer";
    wait_for_groups(node, &format!("1  {text}\n"));
    let letter = node.http().get("/messages?topic=t&channel=c.dead").json()["messages"][0].take();
    assert_eq!([&letter["died"], &letter["error"]], ["timed out", text]);
    assert!(asked(node, &["find", "t", "x", "-o", "table"]).stdout.contains(text));

    said(node, &["channel", "create", "failures/c"]);
    said(node, &["policy", "set", "t/c", "dead-to=failures"]);
    let moved = node.http().post("/pull?topic=failures&channel=c&wait=60s", "").json();
    assert_eq!(moved["messages"][0]["headers"]["bruit.dead-error"], text);
}

#[test]
fn the_error_of_an_uncounted_retry_explains_no_death() {
    let node = Options::new().arg("--policy=t/c: max-attempts=1").start();
    node.client().publish("t", "x");
    for verb in ["/nack?unseen=true&error=busy", "/nack"] {
        answer(&node, verb, &[pull_one(&node, "")]);
    }
    wait_for_groups(&node, "1  (no error text)\n");
}

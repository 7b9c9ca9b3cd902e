//! Push tells a sick application from a bad message, and says what it sees.

use std::{
    collections::BTreeSet,
    sync::{
        Arc, Mutex,
        atomic::{AtomicBool, AtomicU16, AtomicUsize, Ordering::SeqCst},
    },
    time::Duration,
};

use bruit_tests::{
    Node, Options,
    certificates::Authority,
    command::asked,
    metrics::figure,
    push::{Answer, App, HANG_UP, Request, accepts, status},
    sidecars::beside,
    wait,
};

const BAD: &str = r#"{"bad":1}"#;
const GOOD: &str = r#"{"bad":0}"#;

fn numbers(count: usize) -> Vec<String> {
    (0..count).map(|number| number.to_string()).collect()
}

fn requests(node: &Node, status: &str) -> u64 {
    let series = format!(r#"bruit_push_requests_total{{topic="t",channel="c",status="{status}"}} "#);
    let metrics = node.http().get("/metrics").text();
    metrics.lines().find_map(|line| line.strip_prefix(&series)?.parse().ok()).unwrap_or(0)
}

#[test]
fn whatever_answers_in_the_place_of_the_application_uses_no_attempt() {
    for (code, messages) in [(502, 100), (HANG_UP, 100), (500, 100), (429, 3), (503, 1)] {
        let answer = Arc::new(AtomicU16::new(code));
        let told = Arc::clone(&answer);
        let app = App::start(move |_| status(told.load(SeqCst)));
        let node = app.options("t/c").arg("--policy=t/c: max-attempts=1").start();
        node.client().publish_all("t", &numbers(messages));
        wait::until("it pauses", || node.log().contains("t/c waits for the application"));
        app.wait_for(app.all("body").len() + 2);
        // A request that fails as the application comes back is not told from a bad one.
        node.http().post_ok("/policies/set?pattern=t/c&key=max-attempts&value=2", "");
        assert_eq!(node.channel_stats("t", "c.dead"), None, "{code}");
        assert!(app.all("bruit-attempts").iter().all(|attempts| attempts == "1"), "{code}");

        answer.store(200, SeqCst);
        node.wait_until_done("t", "c");
        assert_eq!(requests(&node, "200"), messages as u64, "{code}");
    }
}

#[test]
fn a_tls_handshake_that_fails_uses_no_attempt_and_is_named() {
    let (trusted, unknown) = (Authority::new("trusted"), Authority::new("unknown"));
    let stranger = unknown.certify("stranger").options().start();
    let push = format!("--push=t/c=https://{}/", stranger.https_address());
    let node = Options::new().arg(push).arg("--policy=t/c: max-attempts=1");
    let node = node.variable("SSL_CERT_FILE", trusted.file().display().to_string()).start();
    node.client().publish("t", "x");
    wait::until("it has tried again", || requests(&node, "unreachable") >= 3);
    assert!(
        asked(&node, &["doctor", "-o", "table"])
            .stdout
            .contains("the TLS handshake failed: invalid peer certificate")
    );
    assert_eq!(node.channel_stats("t", "c.dead"), None);
}

#[test]
fn a_message_that_cuts_off_all_open_requests_dies_and_takes_no_neighbour() {
    let crashes = Arc::new(AtomicUsize::new(0));
    let counted = Arc::clone(&crashes);
    let app = App::start(move |request| {
        let before = counted.load(SeqCst);
        let is_poison = request["body"] == "20";
        wait::pause(Duration::from_millis(if is_poison { 20 } else { 50 }));
        let has_crashed = counted.fetch_add(is_poison.into(), SeqCst) > before;
        status(if is_poison || has_crashed { HANG_UP } else { 200 })
    });
    let node = app.options("t/c").arg("--policy=t/c: max-attempts=1").start();
    node.client().publish_all("t", &numbers(100));
    wait::until("it is a dead letter", || {
        node.client().publish("t", "more");
        node.channel_stats("t", "c.dead").is_some_and(|stats| stats["depth"] != 0)
    });
    node.wait_until_done("t", "c");
    let dead = node.http().get("/messages?topic=t&channel=c.dead").json();
    assert_eq!(Vec::from_iter(dead["messages"].as_array().unwrap().iter().map(|it| &it["body"])), ["20"]);
    // Its one attempt is posted once, and some requests find out which message it is.
    assert!((2..=4).contains(&crashes.load(SeqCst)), "{crashes:?}");
}

#[test]
fn a_retry_waits_also_if_the_application_asks_for_no_wait() {
    let app = App::start(|request| match &*request["body"] {
        "bad" => (500, "Retry-After: 0\r\n", String::new()),
        _ => accepts(request),
    });
    let node = app.options("t/c").arg("--policy=t/c: max-attempts=11").start();
    let watch = wait::Stopwatch::start();
    node.client().publish("t", "bad");
    node.wait_for("t", "c.dead", "depth", 1);
    assert!(watch.elapsed() >= Duration::from_secs(1));
}

#[test]
fn an_application_with_one_worker_gets_through_a_backlog() {
    let (worker, line) = std::sync::mpsc::channel::<std::sync::mpsc::Sender<()>>();
    let line = Mutex::new(line);
    let turn = Mutex::new(());
    let app = App::start(move |request| {
        let (done, is_done) = std::sync::mpsc::channel();
        worker.send(done).unwrap();
        // Whoever has the turn works on the oldest request, whether or not the node still waits for it.
        let _turn = turn.lock().unwrap();
        wait::pause(Duration::from_millis(100));
        line.lock().unwrap().recv().unwrap().send(()).unwrap();
        drop(_turn);
        is_done.recv().unwrap();
        accepts(request)
    });
    let node = app.options("t/c").arg("--policy=t/c: lease=1s,t/c: backoff=10ms").start();
    node.client().publish_all("t", &numbers(40));
    node.wait_until_done("t", "c");
    assert!(figure(&node, r#"bruit_push_concurrency{topic="t",channel="c"}"#) < 16);
}

#[test]
fn an_application_whose_health_check_fails_gets_nothing_and_its_channel_collects() {
    let is_well = Arc::new(AtomicBool::new(false));
    let told = Arc::clone(&is_well);
    let app = App::start(move |request| match (&*request["path"], &*request["body"]) {
        ("/ready", _) if !told.load(SeqCst) => status(503),
        (_, "poison") => status(502),
        _ => status(200),
    });
    let push = format!("--push=t/c=http://{}/ health=/ready", app.address);
    let node = Options::new().arg(push).arg("--policy=t/c: max-attempts=1").start();
    node.wait_for("t", "c", "depth", 0);
    node.client().publish("t", "good");
    let says = "its health check fails: 503 Service Unavailable";
    wait::until("doctor says so", || asked(&node, &["doctor", "-o", "table"]).stdout.contains(says));
    node.wait_for("t", "c", "depth", 1);
    assert_eq!(app.all("body"), [""; 0]);

    is_well.store(true, SeqCst);
    node.wait_until_done("t", "c");
    // The check vouches for the application where no other message can.
    node.client().publish("t", "poison");
    node.wait_for("t", "c.dead", "depth", 1);
    assert_eq!(BTreeSet::from_iter(app.all("bruit-attempts")), ["1".to_owned()].into());
}

#[test]
fn a_wrong_path_shows_in_the_log_in_doctor_and_in_the_metrics() {
    let page = "<!doctype html>\n<html lang=en>\n<title>404 Not Found</title>\n<p>private</p>";
    let app = App::start(move |_| (404, "", page.to_owned()));
    let node = app.options("t/c").arg("--policy=t/c: max-attempts=1").start();
    let doctor_says =
        |text: &str| wait::until(text, || asked(&node, &["doctor", "-o", "table"]).stdout.contains(text));
    node.client().publish("t", "lone");
    doctor_says(&format!("has failed to push t/c to http://{}: 404 Not Found.", app.address));
    wait::until("it is grouped by the title", || {
        asked(&node, &["dead", "t/c", "-o", "table"]).stdout == "1  404 Not Found\n"
    });

    node.client().publish_all("t", &numbers(20));
    doctor_says(&format!("cannot push t/c to http://{}: 404 Not Found.", app.address));
    assert!(requests(&node, "404") > 1);
    assert_eq!(figure(&node, r#"bruit_push_paused{topic="t",channel="c"}"#), 1);
    let log = node.log();
    assert!(log.contains("has failed: 404 Not Found") && !log.contains("private"), "{log}");
}

#[test]
fn a_stop_gives_back_what_it_cuts_off_and_that_is_no_attempt() {
    let has_stopped = Arc::new(AtomicBool::new(false));
    let told = Arc::clone(&has_stopped);
    let app = App::start(move |request| {
        wait::until("the node has stopped", || told.load(SeqCst));
        accepts(request)
    });
    let mut node = app.options("t/c").arg("--policy=t/c: lease=1h").start();
    node.client().publish("t", "long");
    app.wait_for(1);
    node.restart();
    has_stopped.store(true, SeqCst);
    node.wait_until_done("t", "c");
    assert_eq!(app.all("bruit-attempts"), ["1", "1"]);
}

/// Run `test` with a node that pushes `t/c` to a new application, and with one whose sidecar does. It also gets the pusher.
fn at_node_and_sidecar(
    handler: fn(&Request) -> Answer,
    entry: &str,
    flags: &[&str],
    test: impl Fn(&Node, &Node, &App),
) {
    for has_sidecar in [false, true] {
        let app = App::start(handler);
        let node = has_sidecar.then(Node::start);
        let options = node.as_ref().map_or_else(Options::new, beside);
        let options = options.arg(format!("--push=t/c=http://{}/ {entry}", app.address));
        let pusher = flags.iter().fold(options, |options, flag| options.arg(*flag)).start();
        test(node.as_ref().unwrap_or(&pusher), &pusher, &app);
    }
}

#[test]
fn a_429_for_one_message_delays_only_that_one() {
    let handler = |request: &Request| match &*request["body"] {
        "0" => (429, "Retry-After: 3600\r\n", String::new()),
        _ => accepts(request),
    };
    at_node_and_sidecar(handler, "concurrency=1", &[], |node, pusher, app| {
        node.client().publish_all("t", &numbers(20));
        app.wait_for(20);
        assert!(!pusher.log().contains("waits for the application"));
    });
}

fn fails_if_bad(request: &Request) -> Answer {
    status(if request["body"] == BAD { 500 } else { 200 })
}

/// Publish so many bad messages and then a good one, and wait until that has arrived.
fn get_past(bad: usize, policy: &str, node: &Node, app: &App) {
    asked(node, &["policy", "set", "t/c", "max-attempts=1", policy]);
    node.client().publish_all("t", &[vec![BAD; bad], vec![GOOD]].concat());
    wait::until("the good one has come", || app.all("body").iter().any(|body| body == GOOD));
}

#[test]
fn a_probe_gets_past_urgent_messages_that_fail() {
    at_node_and_sidecar(fails_if_bad, "concurrency=4", &[], |node, _, app| {
        get_past(50, "priority=by json:/bad", node, app);
    });
}

#[test]
fn an_outage_uses_no_attempt_although_the_health_check_passes() {
    at_node_and_sidecar(fails_if_bad, "health=/ready", &[], |node, _, app| {
        asked(node, &["policy", "set", "t/c", "max-attempts=1"]);
        node.client().publish_all("t", &[BAD; 20]);
        // So many probes outlast several checks.
        app.wait_for(28);
        // On a busy machine, the first can look like a lone bad one.
        assert!(node.channel_stats("t", "c.dead").is_none_or(|dead| dead["depth"].as_u64() <= Some(1)));
    });
}

#[test]
fn without_a_grace_period_all_errors_use_attempts_while_the_health_check_passes() {
    at_node_and_sidecar(fails_if_bad, "health=/ready", &["--push-grace-period=0s"], |node, _, _| {
        asked(node, &["policy", "set", "t/c", "max-attempts=1"]);
        node.client().publish_all("t", &[BAD; 16]);
        node.wait_for("t", "c.dead", "depth", 16);
    });
}

#[test]
fn a_health_check_passes_with_a_redirect_until_it_has_once_succeeded() {
    let codes = Arc::new(Mutex::new(Vec::new()));
    let told = Arc::clone(&codes);
    let app = App::start(move |request| match &*request["path"] {
        "/ready" => status(told.lock().unwrap().pop().unwrap_or(302)),
        _ => status(200),
    });
    let node = Options::new().arg(format!("--push=t/c=http://{}/ health=/ready", app.address)).start();
    node.client().publish("t", "x");
    wait::until("it is posted", || requests(&node, "200") == 1);

    codes.lock().unwrap().push(200);
    wait::until("it holds back", || node.log().contains("its health check fails: 302"));
}

#[test]
fn errors_that_block_a_key_use_attempts_while_the_health_check_passes() {
    at_node_and_sidecar(fails_if_bad, "health=/ready", &[], |node, _, app| {
        get_past(2, "order=all", node, app)
    });
}

#[test]
fn errors_in_a_row_use_attempts_after_the_grace_period() {
    at_node_and_sidecar(fails_if_bad, "", &["--push-grace-period=500ms"], |node, _, app| {
        get_past(2, "order=all", node, app);
    });
}

#[test]
fn a_message_that_only_gets_502_holds_up_its_key_for_the_grace_period() {
    let handler = |request: &Request| status(if request["body"] == BAD { 502 } else { 200 });
    at_node_and_sidecar(handler, "", &["--push-grace-period=500ms"], |node, _, app| {
        get_past(1, "order=all", node, app);
    });
}

fn refuses_if_bad(request: &Request) -> Answer {
    if request["body"] == BAD { (429, "Retry-After: 3600\r\n", String::new()) } else { accepts(request) }
}

#[test]
fn a_message_that_gets_429_takes_no_place_under_concurrency() {
    let check = |owner: &Node, app: &App| {
        get_past(1, "concurrency=1", owner, app);
        owner.wait_for("t", "c", "deferred_count", 1);
    };
    at_node_and_sidecar(refuses_if_bad, "", &[], |node, _, app| check(node, app));

    let app = App::start(refuses_if_bad);
    let owner = Node::start();
    let _pusher = Options::new().join(&owner).arg(format!("--push=t/c=http://{}/", app.address)).start();
    check(&owner, &app);
}

//! A team watches its own queues with its own token, and findings name its workers.

use bruit_tests::{
    Node, Options,
    command::bruit_with,
    teams::{ask, guarded},
    wait,
};
use serde_json::{Value, json};

const OVERVIEW: &str = "/ui/data?rows=1&sort=both&clients=1&activity=1&events=1&fresh=1&again=1";

fn get(node: &Node, token: &str, target: &str) -> String {
    let reply = ask(node.http(), token, &format!("GET {target}"), "", "");
    assert_eq!(reply.status, 200, "{target}");
    reply.text()
}

fn document(node: &Node, token: &str, target: &str) -> Value {
    serde_json::from_str(&get(node, token, target)).expect("JSON")
}

/// Post as a pod, whose name begins with its token.
fn post(node: &Node, pod: &str, target: &str, body: &str) -> String {
    let token = pod.split('-').next().unwrap_or_default();
    let reply = ask(node.http(), token, &format!("POST {target}"), &format!("Bruit-Client: {pod}\r\n"), body);
    assert_eq!(reply.status, 200, "{target}: {}", reply.text());
    reply.text()
}

/// Pull a message at the first node, and answer at the second.
fn work([from, to]: [&Node; 2], pod: &str, topic: &str, answer: &str) {
    let queue = format!("topic={topic}&channel=work");
    let pulled: Value = serde_json::from_str(&post(from, pod, &format!("/pull?{queue}"), "")).expect("JSON");
    let receipt = pulled["messages"][0]["receipt"].as_str().expect("there is a message");
    post(to, pod, &format!("{answer}{queue}&receipt={receipt}"), "");
}

#[test]
fn a_team_watches_its_own_queues_and_workers_on_all_nodes() {
    let (options, _folder) = guarded(Options::new().arg("--warn-after=0s"));
    let owner = options.clone().start();
    let other = options.join(&owner).start();
    for node in [&owner, &other] {
        wait::until("both answer", || document(node, "root", "/mesh/ping")["nodes"][1].is_object());
    }
    for (team, count) in [("shop", 10), ("pay", 500)] {
        let (pod, topic) = (format!("{team}-web"), format!("{team}.a"));
        for queue in ["a&channel=work", "a&channel=mail", "idle&channel=work"] {
            post(&owner, &pod, &format!("/declare?topic={team}.{queue}"), "");
        }
        post(&owner, &pod, &format!("/policies/set?pattern={team}.*&key=keep&value=1h"), "");
        post(&owner, &pod, &format!("/mpub?topic={topic}"), &"x\n".repeat(count));
        work([&owner, &other], &format!("{team}-sound"), &topic, "/ack?");
        let broken = format!("{team}-broken");
        work([&other, &other], &broken, &topic, "/nack?dead=true&");
        (0..5).for_each(|_| work([&owner, &other], &broken, &topic, "/nack?delay=50m&"));
    }

    let node = format!("--node={}", other.http_address());
    let doctor = |token| bruit_with(&["doctor", "-v", "-o", "table", &node], &[("BRUIT_TOKEN", token)], b"");
    wait::until("the pod is named, and that is an event", || {
        wait::pause(wait::QUIET);
        get(&other, "shop", "/events?contains=finding_began").contains("failing")
            && doctor("shop").stdout.contains("shop-broken (shop)")
    });
    assert_eq!([doctor("shop").code, doctor("mail").code], [Some(5), Some(0)]);

    for (node, target) in [(&other, OVERVIEW), (&other, "/events"), (&owner, "/metrics")] {
        let shown = get(node, "shop", target);
        assert!(shown.contains("shop.a") && !shown.contains("pay"), "{target}: {shown}");
        // This token has one channel in the topics of others.
        let shown = get(node, "mail", target);
        assert!(
            shown.contains("mail") && !shown.contains("work") && !shown.contains("shop-"),
            "{target}: {shown}"
        );
    }
    assert!(get(&other, "shop", "/events").contains("set the policy shop.*"));
    assert_eq!(document(&other, "shop", "/events?contains=pay&n=0")["more"], false);
    let fails = |token| get(&owner, token, "/metrics").contains("{condition=\"consumers\"} 1");
    assert!(fails("shop") && !fails("mail") && !get(&owner, "shop", "/metrics").contains("journal"));

    for (token, waiting, dead) in [("shop", 13, 1), ("mail", 510, 0), ("root", 1006, 2)] {
        let overview = document(&other, token, OVERVIEW);
        assert_eq!(
            ["backlog", "sums"].map(|key| overview[key]["waiting"].clone()),
            [waiting, waiting + dead]
        );
        assert_eq!(
            overview["nodes"].to_string().contains("\"messages\""),
            token == "root",
            "counts of copies"
        );
    }

    let channel =
        &document(&other, "shop", "/ui/data?topic=shop.a&channel=work&again=1")["topics"][0]["channels"][0];
    let workers = channel["clients"].as_array().expect("a list").iter().filter(|it| it["via"] == "HTTP");
    let stats = workers.map(|it| json!([it["id"], it["finished"], it["requeued"], it["fails"]]));
    assert_eq!(Value::from_iter(stats), json!([["shop-broken", 0, 6, true], ["shop-sound", 1, 0, false]]));
    assert_eq!(channel["consumers"], 2);

    post(&owner, "pay-web", "/mpub?topic=pay.a", &format!("{}\n", "x".repeat(600_000)).repeat(2));
    post(&owner, "root", "/policies/set?pattern=*&key=quota&value=1MiB", "");
    wait::until("it is told", || get(&other, "shop", OVERVIEW).contains("the shared quota * is full"));
    assert!(!get(&other, "shop", OVERVIEW).contains("pay"));
}

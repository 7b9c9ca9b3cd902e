//! Peeking, skipping and replaying, as requests to one node.

use bruit_cluster::ask::Request;
use proptest::prelude::*;
use serde_json::Value;

use super::*;
use crate::http::fixture::{Fixture, error};

#[tokio::test]
async fn messages_are_shown_skipped_and_given_again() {
    let node = Fixture::start().await;
    node.post("/topic/create?topic=t", "").await;
    node.post("/channel/create?topic=t&channel=c", "").await;
    node.post("/mpub?topic=t", "one\ntwo\nthree").await;
    let json = |(status, body): (u16, String)| -> Value {
        assert_eq!(status, 200, "{body}");
        serde_json::from_str(&body).unwrap()
    };
    let look = json(node.read("/messages?topic=t&channel=c&n=2").await);
    assert_eq!(
        (&look["messages"][1]["body"], &look["messages"][1]["state"]),
        (&"two".into(), &"waiting".into())
    );
    assert_eq!(look["messages"].as_array().unwrap().len(), 2);
    let id = look["messages"][1]["id"].as_str().unwrap();
    let count = |answer: Value| answer["done"][0]["messages"].as_u64().unwrap();
    let target = format!("/messages/finish?topic=t&channel=c&id={id}");
    assert_eq!(count(json(node.post(&format!("{target}&dry=true"), "").await)), 1);
    assert_eq!(count(json(node.post(&target, "").await)), 1);
    assert_eq!(count(json(node.post(&target, "").await)), 0);
    assert_eq!(node.topics("").await[0]["channels"][0]["depth"], 2);
    assert_eq!(count(json(node.post("/messages/give?topic=t&channel=c&from=-1h", "").await)), 1);
    assert_eq!(node.topics("").await[0]["channels"][0]["depth"], 3);
    let new = "/messages/give?topic=t&channel=new&create=true&contains=t";
    assert_eq!(count(json(node.post(&format!("{new}&dry=true"), "").await)), 2);
    assert_eq!(node.topics("").await[0]["channels"].as_array().unwrap().len(), 1, "counting makes nothing");
    assert_eq!(count(json(node.post(new, "").await)), 2);
}

#[tokio::test]
async fn a_wrong_value_is_answered_with_what_to_write() {
    let node = Fixture::start().await;
    node.post("/topic/create?topic=t", "").await;
    for (query, says) in [
        ("topic=t&from=someday", "-2h"),
        ("topic=t&from=10", "10 digits"),
        ("topic=t&from=now&to=-1h", "is not before"),
        ("topic=t&from=10:15&zone=here", "Europe/Berlin"),
        ("topic=t&id=12", "16 hexadecimal"),
        ("topic=t&state=gone", "in-flight"),
        ("topic=t&n=x", "not a number"),
    ] {
        let (status, body) = node.read(&format!("/messages?{query}")).await;
        assert!(status == 400 && body.contains(says), "{query}: {status} {body}");
    }
    assert_eq!(node.read("/messages?topic=none").await, error(404, "TOPIC_NOT_FOUND"));
    assert_eq!(node.read("/messages?topic=t&channel=none").await, error(404, "CHANNEL_NOT_FOUND"));
    assert_eq!(node.post("/messages/give?topic=t", "").await, error(400, "MISSING_ARG_CHANNEL"));
}

#[tokio::test]
async fn a_dry_run_drops_nothing_however_it_is_written() {
    let node = Fixture::start().await;
    node.post("/topic/create?topic=t", "").await;
    node.post("/channel/create?topic=t&channel=c", "").await;
    node.post("/pub?topic=t", "one").await;
    // `to=now` leaves out what was published in this very millisecond.
    tokio::time::sleep(std::time::Duration::from_millis(2)).await;
    let target = "/messages/finish?topic=t&channel=c";
    for dry in ["true", "True", "yes", "on", "1"] {
        let (status, body) = node.post(&format!("{target}&to=now&dry={dry}"), "{}").await;
        let answer: Value = serde_json::from_str(&body).unwrap();
        assert!(status == 200 && answer["dry"] == true && answer["done"][0]["messages"] == 1, "{body}");
        assert!(answer["to"].as_str().is_some_and(|to| to.ends_with("+00:00")), "{body}");
    }
    for (query, body) in [
        ("&to=now&dry=", ""),
        ("&to=now&dry=perhaps", ""),
        ("&to=now&dry_run=true", ""),
        ("&to=now", "dry=true"),
        ("", "to=-1h"),
        ("&contain=x", ""),
        ("&contains=", ""),
        ("&id=", ""),
        ("&ids=0001000000000001", ""),
        ("&until=now", ""),
        ("&to=", ""),
        ("&to=1030", ""),
    ] {
        let (status, why) = node.post(&format!("{target}{query}"), body).await;
        assert!(status == 400 && why.contains(' '), "{query}: {status} {why}");
    }
    assert_eq!(node.topics("").await[0]["channels"][0]["depth"], 1);
    let (_, body) = node.post(&format!("{target}&from=first&dry=no"), "").await;
    assert!(body.contains(r#""dry":false"#), "{body}");
    assert_eq!(node.topics("").await[0]["channels"][0]["depth"], 0);
}

#[tokio::test]
async fn the_endpoints_of_nsq_do_not_drop_more_than_was_meant() {
    let node = Fixture::start().await;
    node.post("/topic/create?topic=t", "").await;
    node.post("/channel/create?topic=t&channel=c", "").await;
    node.post("/pub?topic=t", "one").await;
    for path in ["/channel/empty", "/channel/delete", "/topic/empty", "/topic/delete"] {
        for word in ["dry=true", "dry_run=1", "to=-1h", "contains=", "id=0001000000000001"] {
            let target = format!("{path}?topic=t&channel=c&{word}");
            assert_eq!(node.post(&target, "").await.0, 400, "{target}");
            assert!(path.ends_with("empty") || node.lookup_post(&target).await.0 == 400, "{target}");
        }
    }
    assert_eq!(node.post("/channel/pause?topic=t&channel=c&dry=yes", "").await.0, 400);
    assert_eq!(node.topics("").await[0]["channels"][0]["depth"], 1);
    assert_eq!(node.post("/channel/empty?topic=t&channel=c&dry=False&to=now&_=1", "").await.0, 200);
}

#[tokio::test]
async fn what_other_nodes_ask_is_understood() {
    let node = Fixture::start().await;
    node.post("/topic/create?topic=t", "").await;
    node.post("/channel/create?topic=t&channel=c", "").await;
    node.post("/pub?topic=t", "one").await;
    for (method, target, says) in [
        ("GET", "/messages?nodes=here&topic=t&from=0&channel=c&n=5", r#""body":"one""#),
        ("GET", "/messages?nodes=here&topic=t&from=17&to=1030", r#""messages":[]"#),
        ("GET", "/mesh/messages?nodes=here&nodes=all&topic=t&last=9&later=1", r#""body":"one""#),
        ("GET", "/mesh/queues?nodes=here&waiting=1", "{"),
        ("POST", "/messages/finish?nodes=here&topic=t&from=0&channel=c&dry=True", r#""messages":1"#),
        ("POST", "/messages/finish?nodes=here&topic=t&from=0&channel=c", r#""messages":1"#),
    ] {
        let (status, body) = node.app.answer_peer(method, target, Default::default()).await;
        let body = String::from_utf8_lossy(&body);
        assert!(status == 200 && body.contains(says), "{target}: {status} {body}");
    }
}

#[tokio::test]
async fn with_conditions_other_nodes_are_told_the_topic_under_another_key() {
    let node = Fixture::start().await;
    node.post("/topic/create?topic=t", "").await;
    node.post("/channel/create?topic=t&channel=c", "").await;
    node.post("/mpub?topic=t", "one\ntwo").await;
    let request = http::Request::post("/messages/finish?topic=t&channel=c&only=body%20=%20one");
    let (parts, ()) = request.body(()).unwrap().into_parts();
    let call = Call::new(node.app.state.clone(), Query::of(&parts.uri).unwrap(), parts, Default::default());
    let sent = parse_change(&call, Verb::Skip).unwrap().0.target().1;
    assert!(sent.split('&').all(|pair| !pair.starts_with("topic=")), "{sent}");

    let target = format!("/messages/finish?nodes=here&{sent}");
    assert_eq!(node.app.answer_peer("POST", &target, Default::default()).await.0, 200);
    assert_eq!(node.topics("").await[0]["channels"][0]["depth"], 1);
}

proptest! {
    #[test]
    fn nodes_of_any_kind_read_a_selection_as_it_was_sent(
        (from, long) in (1_000_000_000_000..4_000_000_000_000_u64, 1..1_000_000_000_u64),
        (from_given, to_given) in any::<(bool, bool)>(),
        ids in prop::option::of(prop::collection::vec(0..1_u64 << 48, 1..4)),
        contains in prop::option::of(".{1,9}"),
    ) {
        let meant = Selection {
            from_ms: from_given.then_some(from),
            to_ms: to_given.then_some(from + long),
            ids: ids.map(|ids| ids.into_iter().map(|id| MessageId::new(7, id)).collect()),
            contains,
            only: None,
        };
        let uri = format!("/messages?topic=t{}", meant.query()).parse().unwrap();
        for client in [(false, false), (false, true), (true, false)] {
            let read = selected(&Query::of(&uri).unwrap(), 0, client);
            prop_assert_eq!(&read.unwrap().0, &meant);
        }
    }
}

/// All of it runs on one thread and in memory, so the count follows from the search's pauses, and not from its speed.
#[tokio::test]
async fn metrics_are_answered_while_a_search_has_many_conditions() {
    let node = Fixture::start().await;
    let bodies = "{\"id\":199}\n".repeat(500) + "{\"id\":777}\n" + &"{\"id\":199}\n".repeat(499);
    assert_eq!(node.post("/mpub?topic=t", &bodies).await.0, 200);
    let only = Vec::from_iter((0..200).map(|id| format!("id!%3D{id}"))).join("+%26%26+");

    for search in [
        "/messages?topic=t&only",
        "/messages/find?pattern=t&q=id&only",
        "/mesh/messages?topic=t&last=9&filter",
    ] {
        let (target, mut answered) = (format!("{search}={only}"), 0);
        let scrape = async {
            loop {
                assert_eq!(node.read("/metrics").await.0, 200);
                answered += 1;
                tokio::task::yield_now().await;
            }
        };
        let (status, found) = tokio::select! {
            biased;
            response = node.read(&target) => response,
            never = scrape => never,
        };
        assert!(status == 200 && found.contains(":777}"), "{search}: {found}");
        // The conditions go through about 9 MB, which is over 30 turns.
        assert!(answered >= 20, "{search}: {answered} responses meanwhile");
    }
}

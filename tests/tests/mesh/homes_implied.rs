//! `order` and `dedupe` hold in the whole mesh without the policy `home`.

use bruit_tests::{
    Mesh, Options,
    command::said,
    homes::home_row,
    messages::{first_deliveries, numbers, publish_once},
    wait,
};
use serde_json::{Value, json};

const DEDUPE: &str = "dedupe=1h by header:Idempotency-Key";

#[test]
fn dedupe_recognises_a_repeat_at_another_node_unless_the_topic_opts_out_or_has_no_copies() {
    let mesh = Mesh::start(2);
    said(&mesh[0], &["policy", "set", "t", DEDUPE]);
    let is_recognised = |key| {
        assert!(publish_once(&mesh[0], key)["id"].is_string());
        publish_once(&mesh[1], key) == json!({ "duplicate": true })
    };
    assert!(is_recognised("implied"));

    said(&mesh[0], &["policy", "set", "t", "home=any"]);
    assert!(!is_recognised("opted out"));
    said(&mesh[0], &["policy", "unset", "t", "home"]);
    assert!(is_recognised("implied again"));
    said(&mesh[0], &["policy", "set", "t", "copies=1"]);
    assert!(!is_recognised("uncopied"));
}

#[test]
fn order_gives_a_topic_a_home_for_as_long_as_it_has_a_lasting_channel() {
    let mesh = Mesh::start(3);
    said(&mesh[0], &["policy", "set", "*/*", "order=all"]);
    let mut listener = mesh[0].consumer("t", "tail#ephemeral", 1);
    mesh[0].client().publish("t", "broadcast");
    listener.collect(["broadcast"]);
    assert_eq!(home_row(&mesh[0], "t"), Value::Null);
    drop(listener);

    said(&mesh[0], &["channel", "create", "u", "c"]);
    let bodies = numbers(0..30);
    bodies.iter().enumerate().for_each(|(at, body)| mesh[at % 3].client().publish("u", body));
    assert_eq!(first_deliveries(&mut mesh[1].consumer("u", "c", 10), 30), bodies);

    mesh[0].http().post_ok("/channel/delete?topic=u&channel=c", "");
    wait::until("the home is gone", || mesh.iter().all(|node| home_row(node, "u").is_null()));
}

#[test]
fn a_node_whose_settings_alone_have_dedupe_goes_on_taking_publishes() {
    let mut mesh = Mesh::start(2);
    let node = Options::new().arg(format!("--policy=*: {DEDUPE}")).join(&mesh[0]).start();
    mesh.push(node);
    mesh.wait_until_whole();
    // Other nodes are asked to be the homes of most of these.
    for topic in ["a", "b", "c", "d", "t"] {
        mesh[2].client().publish(topic, "x");
    }
    assert!(publish_once(&mesh[2], "key")["id"].is_string());
    assert_eq!(publish_once(&mesh[2], "key"), json!({ "duplicate": true }));
}

//! Conditions with `<`, `>` and `!=`: what they select in commands, searches and the live tail.

use bruit_tests::{
    Node, Options,
    command::{asked, said},
    copies::copying,
    find::{bodies, found},
};

#[test]
fn a_date_drops_only_what_is_before_it_however_it_is_typed() {
    let mesh = copying(2, &Options::new());
    said(&mesh[0], &["channel", "create", "t/c"]);
    let days = Vec::from_iter((1..=12).map(|month| format!(r#"{{"day":"2026-{month:02}-01T10:00:00Z"}}"#)));
    mesh[0].http().post_ok("/mpub?topic=t", days.join("\n"));
    let skip = |date: &str, how| asked(&mesh[1], &["skip", "t/c", "--only", &format!("day < {date}"), how]);

    for date in
        ["2026-5-1", "2026-May-01", "2026-05-01T9:45", "2026/05/01", "'2026/05/01'", "2026-05-01T11:00+02:00"]
    {
        let counted = skip(date, "--dry-run");
        assert!(counted.stdout.starts_with("4 messages"), "{date}: {counted:?}");
    }
    assert!(skip("2026-31-05", "--yes").stderr.contains("a date such as 2026-05-01"));
    let refused = skip("2026-05-01 11:00 Europe/Berlin", "--yes").stderr;
    assert!(refused.contains("+02:00") && !refused.contains("quotation marks"), "{refused}");
    assert_eq!(skip("2026-5-1", "--yes").code, Some(0));
    mesh[0].wait_for("t", "c", "depth", 8);
}

/// So many conditions for a URL, each with its number in the place of `N`.
fn joined(count: usize, condition: &str) -> String {
    Vec::from_iter((0..count).map(|number| condition.replace('N', &number.to_string()))).join("+%26%26+")
}

#[test]
fn conditions_are_limited_but_one_key_may_differ_from_many_values() {
    let node = Node::start();
    node.client().publish_all("t", &[r#"{"id":999}"#, r#"{"id":1000}"#]);
    let peek = |only: String| node.http().get(&format!("/messages?topic=t&only={only}"));
    assert_eq!(peek(joined(1000, "id!%3DN")).json()["messages"][0]["body"], r#"{"id":1000}"#);
    assert_eq!(peek(joined(256, "keyN!%3D1")).status, 200);
    let refused = peek(joined(257, "keyN!%3D1"));
    assert!(refused.status == 400 && refused.text().contains("at most 256"), "{}", refused.text());
}

#[test]
fn the_live_tail_guesses_what_a_command_that_drops_must_not() {
    let node = Node::start();
    said(&node, &["channel", "create", "t/c"]);
    let meant = r#"{"day":"2026-05-01","tags":["new"],"paid":false}"#;
    let others =
        [r#"{"day":"2025-05-01","tags":["new","vip"],"paid":true}"#, r#"{"day":null}"#, r#"{"day":"n/a"}"#];
    node.client().publish_all("t", &[&others[..], &[meant]].concat());
    for filter in ["day+%3E+2026", "tags+!%3D+vip", "paid+!%3D+1"] {
        let shown = node.http().get(&format!("/mesh/messages?topic=t&last=9&filter={filter}")).json();
        assert_eq!(bodies(&shown), [meant], "{filter}");
        let dropped =
            node.http().post(&format!("/messages/finish?topic=t&channel=c&only={filter}"), "").json();
        assert_eq!(dropped["done"][0]["messages"], 0, "{filter}");
    }
}

#[test]
fn a_search_finds_both_the_field_and_the_text_and_a_skip_takes_only_the_field() {
    let mesh = copying(2, &Options::new());
    said(&mesh[0], &["channel", "create", "t/c"]);
    let all = [r#"{"a":4}"#, r#"{"a":5,"rule":"a > 3"}"#, r#"{"b":1,"rule":"a > 3"}"#, "a ~ f(x)"];
    for body in all {
        mesh[0].client().publish("t", body);
    }
    for node in mesh.iter() {
        assert_eq!(bodies(&found(node, &["t", "a > 3"])), all[..3]);
        assert_eq!(bodies(&node.http().get("/messages/find?pattern=t&q=a+%3E+3").json()), all[..3]);
        assert_eq!(bodies(&found(node, &["t", "a > 3", "--only", "b = 1"])), [all[2]]);
        assert_eq!(bodies(&found(node, &["t", "a ~ f(x)"])), [all[3]]);
    }
    assert_eq!(
        said(&mesh[1], &["skip", "t/c", "--only", "a > 3", "--yes"]).trim(),
        "skipped 2 messages of t/c"
    );
}

//! Tests of which policy decides, and of what is refused.

use super::*;

pub(super) fn policy(text: &str) -> Policy {
    let mut words = text.splitn(3, ' ').map(str::to_owned);
    let mut word = || words.next().unwrap();
    Policy { pattern: word(), key: word(), value: word() }
}

fn parsed(key: &str, value: &str) -> Option<Value> {
    (Kind::named(key)?.parse)(value)
}

#[test]
fn the_most_specific_pattern_decides_each_key_alone() {
    let policies = Policies::new(
        [
            "* keep 1d",
            "orders keep 7d",
            "*/* max-attempts 20",
            "orders/* max-attempts 5 drop",
            "orders/billing max-attempts 3",
            "*/*.dead max-attempts 9",
            "orders/* keep 1d",
            "orders/* later-key 1",
        ]
        .into_iter()
        .map(policy),
    );
    let max = |topic, channel| {
        let MaxAttempts { attempts, drop } = policies.max_attempts(topic, channel);
        (attempts, drop)
    };
    assert_eq!(max("orders", "billing"), (3, false));
    assert_eq!(max("orders", "mail"), (5, true));
    assert_eq!(max("other", "mail"), (20, false));
    assert_eq!(
        max("orders", "billing.dead"),
        (9, false),
        "only a pattern that says so speaks of dead letters"
    );
    assert_eq!(
        (policies.start("orders", "c"), parsed("start", "first")),
        (None, Some(Value::Start(u64::MAX)))
    );
    let age = |topic| policies.keep(topic).and_then(|keep| keep.age);
    assert_eq!((age("orders"), age("o")), (Some(604_800_000), Some(86_400_000)));
    let about: Vec<&str> =
        policies.about("orders", Some("mail")).iter().map(|policy| policy.pattern.as_str()).collect();
    assert_eq!(about, ["orders", "*", "orders/*", "*/*"]);
}

#[test]
fn a_regular_expression_is_told_from_a_pattern() {
    for (pattern, glob) in [
        ("ev.*/.*", Some("ev*/*")),
        ("^orders$/.+", Some("orders/*")),
        ("eu\\.orders", Some("eu.orders")),
        ("(a|b)/.*", None),
        ("ev*/*", None),
        ("eu.orders", None),
    ] {
        assert_eq!(glob_for(pattern).as_deref(), glob, "{pattern}");
    }
    assert!(policy("^ev/.* expire 5m").check().unwrap_err().contains("as in ev/*"));
}

#[test]
fn a_value_is_read_or_the_error_says_what_to_write() {
    let keep = |value| {
        parsed("keep", value).map(|value| match value {
            Value::Keep(Keep { age, bytes }) => (age, bytes),
            _ => unreachable!(),
        })
    };
    assert_eq!(keep("90s"), Some((Some(90_000), None)));
    assert_eq!(keep("50GiB"), Some((None, Some(50 << 30))));
    assert_eq!(keep("7d 1MiB"), Some((Some(604_800_000), Some(1 << 20))));
    for wrong in ["", "7", "0s", "7d 7d", "11000d", "7d ", "99999999999999999TiB"] {
        assert_eq!(keep(wrong), None, "{wrong}");
    }
    for (wrong, says) in [
        ("orders keep x", "7d"),
        ("orders max-attempts 5", "orders/*"),
        ("orders/c keep 5d", "topics"),
        ("orders/c max-attempts 0", "such as 5"),
        ("orders/c max-attempts 5 twice", "drop"),
        ("a/b/c max-attempts 5", "TOPIC/CHANNEL"),
        ("orders/c start 1h", "-1h"),
        ("orders max 5", "max-attempts"),
    ] {
        let error = policy(wrong).check().unwrap_err();
        assert!(error.contains(says), "{wrong}: {error}");
    }
}

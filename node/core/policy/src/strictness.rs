//! Whether one value of a policy loses what another one keeps. Pure.

use super::{DEAD_SUFFIX, Only, Policy, Value, bounds::Then, plain_key};

/// Whether a queue may lose something under `value` that it keeps under the `other`. No value stands for no policy. `None` for a
/// policy that never drops or deletes.
pub fn is_stricter(pattern: &str, key: &str, value: Option<&str>, other: Option<&str>) -> Option<bool> {
    let parse = |value: Option<&str>| {
        Policy { pattern: pattern.into(), key: key.into(), value: value?.into() }.parse().ok()
    };
    let (value, other) = (parse(value), parse(other));
    let is_lower = |one: Option<u64>, other: Option<u64>| one.unwrap_or(u64::MAX) < other.unwrap_or(u64::MAX);

    Some(match (plain_key(key), value.as_ref(), other.as_ref()) {
        (_, Some(Value::Only(one)), Some(Value::Only(other))) => !one.includes(other),
        ("only", one, _) => one.is_some(),
        (_, Some(Value::Keep(one)), Some(Value::Keep(other))) => {
            is_lower(one.age, other.age) || is_lower(one.bytes, other.bytes)
        }
        ("keep", _, other) => other.is_some(),
        // A longer window drops more publishes, and a shorter one forgets keys.
        ("dedupe", one, other) => one != other,
        ("expire" | "max-depth" | "max-attempts", one, other) => {
            is_lower(dropping_limit(pattern, one), dropping_limit(pattern, other))
        }
        _ => return None,
    })
}

/// The age, depth or attempt at which messages are dropped.
fn dropping_limit(pattern: &str, value: Option<&Value>) -> Option<u64> {
    let (limit, then) = match value? {
        Value::Expire(limit, then) | Value::MaxDepth(limit, then) => (*limit, *then),
        Value::MaxAttempts(max) => (max.attempts.into(), if max.drop { Then::Drop } else { Then::Dead }),
        _ => return None,
    };
    // Dead letters have no dead letters.
    (then == Then::Drop || (then == Then::Dead && pattern.ends_with(DEAD_SUFFIX))).then_some(limit)
}

impl Only {
    /// Whether it is plain that every message fits that fits the `other`.
    fn includes(&self, other: &Self) -> bool {
        // Only a `*` of a pattern here matches one there, and so it matches whatever that stands for.
        let is_included = |value: &String| {
            self.accepts(value.as_bytes())
                && (self.are_patterns || !other.are_patterns || !value.contains('*'))
        };
        self.key == other.key && other.values.iter().all(is_included)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_value_is_stricter_if_it_may_lose_what_the_other_keeps() {
        let (first, both, neither) = ([true, false], [true, true], [false, false]);
        for (pattern, key, one, other, expected) in [
            ("t/c", "only", "body = a", "body = b,a", first),
            ("t/c", "only", "body = a", "", first),
            ("t/c", "only", "body = a*", "body ~ a*", first),
            ("t/c", "only", "body ~ ab*", "body ~ a*", first),
            ("t/c", "only", "body = a", "header:x = a", both),
            ("t/c", "expire", "1m", "1h", first),
            ("t/c", "expire", "1h", "1m dead", first),
            ("t/c", "max-depth", "9 drop", "1 refuse", first),
            ("t/c", "max-attempts", "3 drop", "", first),
            ("t/c", "max-attempts", "3", "9", neither),
            ("t/c.dead", "max-attempts", "3", "9", first),
            ("t", "keep", "", "1d", first),
            ("t", "keep", "1d 1GiB", "1d", first),
            ("t", "keep", "1GiB", "1d", both),
            ("t", "dedupe", "1m by body", "2m by body", both),
        ] {
            let [one, other] = [one, other].map(|value| Some(value).filter(|it| !it.is_empty()));
            let found = [is_stricter(pattern, key, one, other), is_stricter(pattern, key, other, one)];
            assert_eq!(found, expected.map(Some), "{key}: {one:?} and {other:?}");
        }
        assert_eq!(is_stricter("t/c", "rate", Some("1/s"), None), None);
    }
}

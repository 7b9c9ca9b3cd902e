//! Whether one value of a policy loses what another one keeps, and which value loses neither. Pure.

use bruit_journal::replay::DEAD_SUFFIX;

use super::{
    Keep, Only, Policy, SIZES, TIME_MAX, TIMES, Value,
    bounds::Then,
    deduplication,
    keyed::{EITHER, OR, alternatives},
    kinds::{Kind, Strictness},
    written::in_units,
};

/// Whether a queue may lose something under `value` that it keeps under the `other`. No value stands for no policy. `None` for a
/// policy that never drops or deletes.
pub fn is_stricter(pattern: &str, key: &str, value: Option<&str>, other: Option<&str>) -> Option<bool> {
    let [value, other] = [value, other].map(|it| parse(pattern, key, it));
    let is_lower = |one: Option<u64>, other: Option<u64>| one.unwrap_or(u64::MAX) < other.unwrap_or(u64::MAX);

    Some(match (Kind::of(key)?.strictness, value.as_ref(), other.as_ref()) {
        (Strictness::Keeps, ..) => return None,
        (Strictness::Limit, one, other) => {
            is_lower(dropping_limit(pattern, one), dropping_limit(pattern, other))
        }
        (Strictness::Filter, Some(Value::Only(one)), Some(Value::Only(other))) => !one.includes(other),
        (Strictness::Filter, Some(Value::Dedupe(one)), Some(Value::Dedupe(other))) => one.is_stricter(other),
        (Strictness::Filter, one, _) => one.is_some(),
        (Strictness::History, Some(Value::Keep(one)), Some(Value::Keep(other))) => {
            is_lower(one.age, other.age) || is_lower(one.bytes, other.bytes)
        }
        (Strictness::History, _, other) => other.is_some(),
    })
}

/// The strictest value that keeps all that the `present` or the `wanted` one does. `None` if it takes having no policy, as when
/// two filters, or two keys of `dedupe`, do not fit into `room` bytes.
pub fn widened(
    pattern: &str,
    key: &str,
    present: Option<&str>,
    wanted: Option<&str>,
    room: usize,
) -> Option<String> {
    let keeps_both = |value: Option<&str>| {
        [present, wanted].iter().all(|it| is_stricter(pattern, key, value, *it) != Some(true))
    };
    if let Some(laxer) = [present, wanted].into_iter().find(|it| keeps_both(*it)) {
        return laxer.map(str::to_owned);
    }

    let joined = match (parse(pattern, key, present)?, parse(pattern, key, wanted)?) {
        (Value::Keep(one), Value::Keep(other)) => return Some(longer_history(one, other)),
        (Value::Only(_), Value::Only(_)) => {
            format!("{EITHER}{}", [present?, wanted?].map(alternatives).concat().join(OR))
        }
        (Value::Dedupe(_), Value::Dedupe(_)) => deduplication::joined(present?, wanted?)?,
        _ => return None,
    };
    // A part may itself contain the sign between parts.
    let is_right = parse(pattern, key, Some(&joined)).is_some() && keeps_both(Some(&joined));
    (is_right && joined.len() <= room).then_some(joined)
}

/// Whether a value of `only` or `dedupe` was [`widened`] to include this `part`.
pub fn is_part_of(part: &str, whole: &str) -> bool {
    alternatives(whole).contains(&part) || deduplication::parts(whole).contains(&part)
}

fn parse(pattern: &str, key: &str, value: Option<&str>) -> Option<Value> {
    Policy { pattern: pattern.into(), key: key.into(), value: value?.into() }.parse().ok()
}

/// The value of `keep` with the higher of each limit.
fn longer_history(one: Keep, other: Keep) -> String {
    let higher = |one: Option<u64>, other: Option<u64>| Some(one?.max(other?));
    let age = higher(one.age, other.age).map(|it| in_units(it, &TIMES));
    let bytes = higher(one.bytes, other.bytes).map(|it| in_units(it, &SIZES));
    match (age, bytes) {
        (Some(age), Some(bytes)) => format!("{age} {bytes}"),
        (age, bytes) => age.or(bytes).unwrap_or_else(|| in_units(TIME_MAX, &TIMES)),
    }
}

/// The age, depth or attempt at which messages are dropped.
fn dropping_limit(pattern: &str, value: Option<&Value>) -> Option<u64> {
    let (limit, then) = value?.dropping_limit()?;
    // Dead letters have no dead letters.
    (then == Then::Drop || (then == Then::Dead && pattern.ends_with(DEAD_SUFFIX))).then_some(limit)
}

impl Only {
    /// Whether it is plain that every message fits that fits the `other`.
    fn includes(&self, other: &Self) -> bool {
        other.conditions().all(|theirs| self.conditions().any(|ours| ours.includes_condition(theirs)))
    }

    fn conditions(&self) -> impl Iterator<Item = &Self> {
        self.others.iter().chain([self])
    }

    fn includes_condition(&self, other: &Self) -> bool {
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
            ("t", "dedupe", "2m by body", "1m by body", first),
            ("t", "dedupe", "1m by body", "", first),
            ("t", "dedupe", "1m by body", "1m by header:x", both),
            ("t", "dedupe", "1m by body", "both 1m by body && 1h by header:x", first),
            ("t", "dedupe", "1s by body", "both 1m by body && 1h by header:x", both),
            (
                "t",
                "dedupe",
                "both 1m by header:x && 1m by body",
                "both 1m by body && 1h by header:x",
                neither,
            ),
        ] {
            let [one, other] = [one, other].map(|value| Some(value).filter(|it| !it.is_empty()));
            let found = [is_stricter(pattern, key, one, other), is_stricter(pattern, key, other, one)];
            assert_eq!(found, expected.map(Some), "{key}: {one:?} and {other:?}");
        }
        assert_eq!(is_stricter("t/c", "rate", Some("1/s"), None), None);
    }

    #[test]
    fn dedupe_gets_the_keys_of_all_versions() {
        let join = |present, wanted, room| widened("t", "dedupe", Some(present), Some(wanted), room);
        let two = "both 1h by body && 5m by header:x";
        for (present, wanted, expected) in [
            ("1h by body", "5m by header:x", two),
            (two, "2h by body", two),
            (two, "1m by body", "both 1m by body && 5m by header:x"),
            (two, "1d by json:/id", "both 1h by body && 5m by header:x && 1d by json:/id"),
        ] {
            assert_eq!(join(present, wanted, expected.len()).as_deref(), Some(expected));
        }
        assert_eq!(join("1h by body", "5m by header:x", two.len() - 1), None);
        for present in ["1h by upto:a && b", "1h by upto:a && 1h by body"] {
            assert_eq!(join(present, "5m by header:x", 100), None, "{present}");
        }
    }

    #[test]
    fn filters_that_cannot_be_joined_give_way_to_none() {
        let join = |present, room| widened("t/c", "only", Some(present), Some("header:x ~ a*"), room);
        let either = "either body = a || header:x ~ a*";
        assert_eq!(join("body = a", either.len()).as_deref(), Some(either));
        assert_eq!(join("body = a", either.len() - 1), None);
        for present in ["body = a || b", "body = a || body = b"] {
            assert_eq!(join(present, 100), None, "{present}");
        }
        // Alternatives are for a channel's filter alone, and not for a condition or a route.
        assert_eq!(Only::parse(either), None);
        assert!(crate::routes::written(either).is_err());
    }
}

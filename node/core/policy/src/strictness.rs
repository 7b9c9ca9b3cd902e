//! Whether one value of a policy loses what another one keeps, and which value loses neither. Pure.

use super::{
    DEAD_SUFFIX, Keep, Only, Policy, SIZES, TIME_MAX, TIMES, Value,
    bounds::Then,
    keyed::{EITHER, OR, alternatives},
    plain_key,
    written::in_units,
};

/// Whether a queue may lose something under `value` that it keeps under the `other`. No value stands for no policy. `None` for a
/// policy that never drops or deletes.
pub fn is_stricter(pattern: &str, key: &str, value: Option<&str>, other: Option<&str>) -> Option<bool> {
    let [value, other] = [value, other].map(|it| parse(pattern, key, it));
    let is_lower = |one: Option<u64>, other: Option<u64>| one.unwrap_or(u64::MAX) < other.unwrap_or(u64::MAX);

    Some(match (plain_key(key), value.as_ref(), other.as_ref()) {
        (_, Some(Value::Only(one)), Some(Value::Only(other))) => !one.includes(other),
        (_, Some(Value::Dedupe(one)), Some(Value::Dedupe(other))) => {
            one.key != other.key || one.within > other.within
        }
        ("only" | "dedupe", one, _) => one.is_some(),
        (_, Some(Value::Keep(one)), Some(Value::Keep(other))) => {
            is_lower(one.age, other.age) || is_lower(one.bytes, other.bytes)
        }
        ("keep", _, other) => other.is_some(),
        ("expire" | "max-depth" | "max-attempts" | "unclaimed" | "unused", one, other) => {
            is_lower(dropping_limit(pattern, one), dropping_limit(pattern, other))
        }
        _ => return None,
    })
}

/// The strictest value that keeps all that the `present` or the `wanted` one does. A new filter has at most `room` bytes. `None` if
/// it takes having no policy, as for `dedupe` by two keys.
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

    match (parse(pattern, key, present)?, parse(pattern, key, wanted)?) {
        (Value::Keep(one), Value::Keep(other)) => Some(longer_history(one, other)),
        (Value::Only(_), Value::Only(_)) => {
            let either = format!("{EITHER}{}", [present?, wanted?].map(alternatives).concat().join(OR));
            // A condition may itself contain the sign between alternatives.
            let is_right = Only::parse_filter(&either).is_some() && keeps_both(Some(&either));
            (is_right && either.len() <= room).then_some(either)
        }
        _ => None,
    }
}

/// Whether a `filter` was [`widened`] to pass this `condition`.
pub fn is_part_of(condition: &str, filter: &str) -> bool {
    alternatives(filter).contains(&condition)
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
    let (limit, then) = match value? {
        Value::Expire(limit, then) | Value::MaxDepth(limit, then) => (*limit, *then),
        Value::Unclaimed(limit) | Value::Unused(limit) => return *limit,
        Value::MaxAttempts(max) => (max.attempts.into(), if max.drop { Then::Drop } else { Then::Dead }),
        _ => return None,
    };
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
        ] {
            let [one, other] = [one, other].map(|value| Some(value).filter(|it| !it.is_empty()));
            let found = [is_stricter(pattern, key, one, other), is_stricter(pattern, key, other, one)];
            assert_eq!(found, expected.map(Some), "{key}: {one:?} and {other:?}");
        }
        assert_eq!(is_stricter("t/c", "rate", Some("1/s"), None), None);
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
        // As in releases that know no alternatives.
        assert_eq!(Only::parse(either), None);
        assert!(crate::routes::written(either).is_err());
    }
}

//! Durations as Go writes them, which all of NSQ's settings do, and as people write them.

use std::time::Duration;

use crate::quantity::Quantity;

/// The units in nanoseconds, longest first, each with its names. The first name is the one that Go knows, if it does.
const UNITS: [(u64, &[&str]); 8] = [
    (604_800_000_000_000, &["w", "week", "weeks"]),
    (86_400_000_000_000, &["d", "day", "days"]),
    (3_600_000_000_000, &["h", "hr", "hrs", "hour", "hours"]),
    (60_000_000_000, &["m", "min", "mins", "minute", "minutes"]),
    (1_000_000_000, &["s", "sec", "secs", "second", "seconds"]),
    (1_000_000, &["ms", "msec", "millis", "millisecond", "milliseconds"]),
    (1_000, &["us", "µs", "μs", "usec", "microsecond", "microseconds"]),
    (1, &["ns", "nsec", "nanosecond", "nanoseconds"]),
];
/// The longest unit that Go knows.
const HOUR: u64 = 3_600_000_000_000;

/// Why a text is not a duration. The message completes a sentence that begins with the text.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum InvalidDuration {
    /// The text is not a row of numbers with units.
    #[error("is not a duration: write a number and a unit (ms, s, m, h, d or w), as in 250ms, 1h30m or 7d")]
    Malformed,
    /// The text is this number alone.
    #[error("needs a unit: write {0}s for seconds, or {0}ms for milliseconds")]
    NeedsUnit(u64),
    /// The duration does not fit into Go's 63 bits of nanoseconds.
    #[error("is too long: the longest duration is 292 years")]
    TooLong,
}

/// Read a duration such as `250ms`, `1h30m`, `7d` or `90 seconds`.
///
/// # Errors
/// The text is not a duration, or the duration is too long.
pub fn parse_duration(text: &str) -> Result<Duration, InvalidDuration> {
    let text = text.trim();
    if let Ok(number) = text.parse() {
        return if number == 0 { Ok(Duration::ZERO) } else { Err(InvalidDuration::NeedsUnit(number)) };
    }
    let mut rest = text.strip_prefix('+').unwrap_or(text);
    let mut nanos = 0_u64;
    loop {
        let (quantity, tail) = Quantity::take(rest).ok_or(InvalidDuration::Malformed)?;
        let scale = scale(quantity.unit()).ok_or(InvalidDuration::Malformed)?;
        let sum = quantity.times(scale).and_then(|part| nanos.checked_add(part));
        nanos = sum.filter(|nanos| i64::try_from(*nanos).is_ok()).ok_or(InvalidDuration::TooLong)?;
        if tail.is_empty() {
            return Ok(Duration::from_nanos(nanos));
        }
        rest = tail;
    }
}

/// The nanoseconds of a unit.
fn scale(unit: &str) -> Option<u64> {
    // Elsewhere, M stands for months or for a million.
    let unit = if unit == "M" { return None } else { unit.to_lowercase() };
    UNITS.iter().find(|(_, names)| names.contains(&unit.as_str())).map(|(scale, _)| *scale)
}

/// Write a duration so that [`parse_duration`] reads it back, and so do Go programs.
#[must_use]
pub fn show_duration(duration: Duration) -> String {
    let (mut nanos, mut shown) = (duration.as_nanos(), String::new());
    for (scale, names) in UNITS.iter().filter(|(scale, _)| *scale <= HOUR) {
        let scale = u128::from(*scale);
        if nanos >= scale {
            shown.push_str(&format!("{}{}", nanos / scale, names.first().unwrap_or(&"")));
            nanos %= scale;
        }
    }
    if shown.is_empty() { "0s".to_owned() } else { shown }
}

#[cfg(test)]
mod tests {
    use proptest::{prelude::*, sample::select};

    use super::*;

    const MINUTE: u64 = 60;
    const DAY: u64 = 86_400;

    #[test]
    fn durations_are_written_as_in_go() {
        for (text, expected) in [
            ("1h30m", Duration::from_secs(5400)),
            ("250ms", Duration::from_millis(250)),
            ("1m", Duration::from_secs(60)),
            ("1.5s", Duration::from_millis(1500)),
            (".5s", Duration::from_millis(500)),
            ("+5s", Duration::from_secs(5)),
            ("3us", Duration::from_micros(3)),
            ("3µs", Duration::from_micros(3)),
            ("7ns", Duration::from_nanos(7)),
            ("0", Duration::ZERO),
            ("0s", Duration::ZERO),
        ] {
            assert_eq!(parse_duration(text), Ok(expected), "{text}");
            assert_eq!(parse_duration(&show_duration(expected)), Ok(expected), "{text} shown and read again");
        }
        assert_eq!(show_duration(Duration::from_millis(3_661_001)), "1h1m1s1ms");
        assert_eq!(show_duration(Duration::from_secs(2 * DAY)), "48h", "Go has no days");
    }

    #[test]
    fn and_as_people_write_them() {
        for (text, seconds) in [
            ("1d", DAY),
            ("1d12h", DAY + DAY / 2),
            ("1.5d", DAY + DAY / 2),
            ("2w", 14 * DAY),
            ("10min", 10 * MINUTE),
            ("90 s", 90),
            (" 2 days ", 2 * DAY),
            ("1 hour 30 minutes", 90 * MINUTE),
            ("1H 30Min", 90 * MINUTE),
            ("5\u{a0}m", 5 * MINUTE),
        ] {
            assert_eq!(parse_duration(text), Ok(Duration::from_secs(seconds)), "{text}");
        }
    }

    #[test]
    fn the_rest_is_refused_with_what_to_write() {
        for text in [
            "", " ", "s", "-1s", "1s5", "1h30", ".s", "1..2s", "xs", "10M", "1:30", "1,5s", "1y", "5s,",
            "–5s", "٣s",
        ] {
            assert_eq!(parse_duration(text), Err(InvalidDuration::Malformed), "{text}");
        }
        let error = parse_duration("60").unwrap_err().to_string();
        assert_eq!(error, "needs a unit: write 60s for seconds, or 60ms for milliseconds");
        for text in
            ["9999999h", "99999999999999999999999999999h", "200000d 200000d", "18446744073709551615ns"]
        {
            assert_eq!(parse_duration(text), Err(InvalidDuration::TooLong), "{text}");
        }
    }

    proptest! {
        #[test]
        fn what_was_typed_is_what_is_understood(
            parts in prop::collection::vec((0_u64..5_000, select(&UNITS[..]), any::<prop::sample::Index>()), 1..4),
            space in select(&["", " ", "\u{202f}"][..]),
            between in select(&["", " "][..]),
        ) {
            let typed: Vec<String> = parts
                .iter()
                .map(|(number, (_, names), name)| format!("{number}{space}{}", name.get(names)))
                .collect();
            let meant = parts.iter().map(|(number, (scale, _), _)| number * scale).sum();
            let understood = parse_duration(&typed.join(between));
            prop_assert_eq!(understood, Ok(Duration::from_nanos(meant)));
            prop_assert_eq!(parse_duration(&show_duration(Duration::from_nanos(meant))), understood);
        }

        #[test]
        fn no_text_causes_a_panic(text in "[0-9.]{0,22}\\PC{0,6}[0-9.]{0,22}\\PC{0,3}") {
            let _ = parse_duration(&text);
        }
    }
}

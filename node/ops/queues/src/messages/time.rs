//! Points in time as people write them: `-2h`, `10:15`, `yesterday 10:15`, `2026-12-10T10:15:00Z`. Pure.
//!
//! **Invariant:** a text is read whole, or refused. jiff's parsers of dates and times of day drop a zone or a time that follows,
//! so they get only the digits that are theirs.

use std::time::Duration;

use bruit_wire::parse_duration;
use jiff::{
    Timestamp, ZonedDateTime,
    civil::{Date, DateTime, Time, Weekday},
    fmt::{strtime::BrokenDownTime, temporal::DateTimeParser},
    tz::{Offset, TimeZone, TimeZoneDatabase},
};

/// Chat programs and word processors replace the hyphen with other dashes.
const DASHES: [char; 3] = ['-', '\u{2013}', '\u{2212}'];
/// Furthest that a number of seconds may lie ahead: two years, in ms. Beyond that it is a date in disguise, such as `2026060110`.
const AHEAD_MAX: u64 = 2 * 366 * 86_400_000;
/// The year 2200, in ms: no time that somebody means lies ahead of it.
const LATE_MS: u64 = 7_258_118_400_000;
/// Seconds that scripts write for "no end", besides round numbers: the ends of 31 bits, 32 bits and ten digits, and the year 2100.
const NO_END: [u64; 4] = [2_147_483_647, 4_294_967_295, 9_999_999_999, 4_102_444_800];

/// A parsed time. Messages were published in the past, so at 00:10, `23:45` means yesterday.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct ParsedTime {
    /// Milliseconds since 1970.
    pub(crate) ms: u64,
    /// The next occurrence of that time of day or weekday, if it lies in the future.
    pub(crate) next_ms: Option<u64>,
}

/// Parse a point in time. `now_ms` is the time now, in milliseconds since 1970. A time without a zone is one of `zone`.
///
/// # Errors
/// The text is not a time. The error says what to write.
pub(crate) fn parse(text: &str, now_ms: u64, zone: &TimeZone) -> Result<ParsedTime, String> {
    let text = text.trim();
    let found = match text {
        // Scripts write 0 for the first message.
        "first" | "0" => Some(fixed(0)),
        "now" => Some(fixed(now_ms)),
        "" => None,
        _ if is_digits(text) => of_digits(text, zone),
        _ if with_fraction(text).is_some() => with_fraction(text).map(fixed),
        _ => match ago(text) {
            Some(ago) => parse_duration(ago).ok().map(|ago| fixed(before(now_ms, ago))),
            None => of_calendar(text, now_ms, zone),
        },
    };
    if let Some(ParsedTime { ms, .. }) = found.filter(|_| text.len() == 10 && is_digits(text))
        && ms > now_ms.saturating_add(AHEAD_MAX)
        && !(NO_END.contains(&(ms / 1000)) || text.ends_with("00000000"))
    {
        return Err(format!(
            "{text} seconds since 1970 would be {}, years from now: write a date as 2026-12-10T10:15",
            shown(ms, zone)
        ));
    }
    found.ok_or_else(|| {
        format!(
            "{text:?} is not a time: write how long ago, such as -2h or -3d, a time of day, such as 10:15, a date, such as \
             2026-12-10 or 2026-12-10T10:15, a day, such as yesterday or \"monday 10:15\", first, now, or a number of \
             seconds (10 digits) or milliseconds (13 digits) since 1970"
        )
    })
}

/// Parse a time zone: `Europe/Berlin`, `+01:00` or `UTC`.
///
/// # Errors
/// The zone is unknown. The error says what to write.
pub fn zone(text: &str) -> Result<TimeZone, String> {
    // An unescaped plus sign is a space in a URL.
    let text = text.replace(' ', "+");
    // The database of the system may be missing, and would have to be read.
    let found = DateTimeParser::new().parse_time_zone_with(&TimeZoneDatabase::bundled(), &text);
    found.map_err(|_| format!("{text:?} is not a time zone: write one such as Europe/Berlin, +01:00 or UTC"))
}

/// Parse a time that means the same whenever it is read, in UTC unless it names a zone. Return milliseconds since 1970.
///
/// # Errors
/// The text is no such time. The error says what to write.
pub fn absolute(text: &str) -> Result<u64, String> {
    // `10:15` and `monday` would be read as the last such time, and the message would be due at once.
    let has_year =
        text.trim().as_bytes().first_chunk::<4>().is_some_and(|year| year.iter().all(u8::is_ascii_digit));
    let at = |now_ms| parse(text, now_ms, &TimeZone::UTC).ok().map(|time| time.ms);
    let same = at(LATE_MS).filter(|ms| has_year && at(LATE_MS + 8 * 86_400_000) == Some(*ms));
    same.ok_or_else(|| {
        format!("{text:?} is no date with a time: write 2027-01-04T09:00Z, or seconds since 1970. For a delay, write delay=90s")
    })
}

/// Parse when something is to happen: `+2h`, the next `10:15`, `tomorrow 9:00`, or a date. Return milliseconds since 1970.
///
/// # Errors
/// The text is no time, or a past one. The error says what to write.
pub fn ahead(text: &str, now_ms: u64, zone: &TimeZone) -> Result<u64, String> {
    let text = text.trim();
    let due_ms = match (text.strip_prefix('+'), text.strip_prefix("tomorrow")) {
        (Some(delay), _) => {
            parse_duration(delay).ok().map(|delay| now_ms.saturating_add(bruit_broker::millis(delay)))
        }
        (_, Some(time)) => {
            let date = at_zone(now_ms, zone).date().tomorrow().ok();
            date.and_then(|date| parse(&format!("{date}{time}"), now_ms, zone).ok()).map(|time| time.ms)
        }
        _ => parse(text, now_ms, zone).ok().map(|time| time.next_ms.unwrap_or(time.ms)),
    };
    match due_ms {
        Some(ms) if ms >= now_ms => Ok(ms),
        Some(ms) => {
            Err(format!("{} has passed: write a later time, or none to deliver now", shown(ms, zone)))
        }
        None => {
            Err(format!("{text:?} is not a time: write +90m, 17:30, \"tomorrow 9:00\" or 2027-01-04T09:00"))
        }
    }
}

/// A point in time with its date and zone: `2026-12-22 23:45 +01:00`.
pub(crate) fn shown(ms: u64, zone: &TimeZone) -> String {
    let format = if ms.is_multiple_of(60_000) { "%Y-%m-%d %H:%M %:z" } else { "%Y-%m-%d %H:%M:%S %:z" };
    at_zone(ms, zone).strftime(format).to_string()
}

/// A time for programs: `2026-12-22T23:45:00+01:00`.
pub fn exact(ms: u64, zone: &TimeZone) -> String {
    at_zone(ms, zone).strftime("%Y-%m-%dT%H:%M:%S%.f%:z").to_string()
}

fn at_zone(ms: u64, zone: &TimeZone) -> ZonedDateTime {
    let time = Timestamp::from_millisecond(i64::try_from(ms).unwrap_or(i64::MAX));
    time.unwrap_or(Timestamp::MAX).to_zoned_datetime(zone.clone())
}

fn before(now_ms: u64, ago: Duration) -> u64 {
    now_ms.saturating_sub(u64::try_from(ago.as_millis()).unwrap_or(u64::MAX))
}

const fn fixed(ms: u64) -> ParsedTime {
    ParsedTime { ms, next_ms: None }
}

fn is_digits(text: &str) -> bool {
    text.bytes().all(|byte| byte.is_ascii_digit())
}

/// The duration in `-2h`, `now-2h` or `2h ago`.
fn ago(text: &str) -> Option<&str> {
    let signed = text.strip_prefix("now").map_or(text, str::trim_start);
    signed.strip_prefix(DASHES).or_else(|| text.strip_suffix(" ago"))
}

/// A Unix time, whose length gives its unit. Message timestamps are in nanoseconds.
fn of_digits(text: &str, zone: &TimeZone) -> Option<ParsedTime> {
    let number: u64 = text.parse().ok()?;
    Some(fixed(match text.len() {
        8 => at(text.parse::<Date>().ok()?.to_datetime(Time::midnight()), zone)?,
        10 => number * 1000,
        13 => number,
        16 => number / 1000,
        19 => number / 1_000_000,
        _ => return None,
    }))
}

/// Seconds since 1970 with a fraction, as Python's `time.time()` gives them, in ms.
fn with_fraction(text: &str) -> Option<u64> {
    let (seconds, fraction) = text.split_once('.')?;
    let is_number = seconds.len() == 10 && is_digits(seconds) && is_digits(fraction);
    format!("{seconds}{fraction:0<3.3}").parse().ok().filter(|_| is_number)
}

/// A date or a day, a time, or both, and perhaps a zone.
fn of_calendar(text: &str, now_ms: u64, zone: &TimeZone) -> Option<ParsedTime> {
    if let Ok(exact) = text.parse::<Timestamp>() {
        return u64::try_from(exact.as_millisecond()).ok().map(fixed);
    }
    let (day, rest) = split_day(text);
    let is_dated = day.starts_with(|c: char| c.is_ascii_digit());
    let rest = rest.trim_start();
    let rest = rest
        .strip_prefix(['T', 't'])
        .filter(|time| time.starts_with(|c: char| c.is_ascii_digit()))
        .unwrap_or(rest);
    let (clock, rest) = split_while(rest, |c| c.is_ascii_digit() || ":.,".contains(c));
    let time = match clock {
        "" if !day.is_empty() => Time::midnight(),
        // Digits alone are a time only behind a date.
        _ if is_dated || clock.contains(':') => time_of_day(clock)?,
        _ => return None,
    };
    let zone = &match rest.trim_start() {
        "" => zone.clone(),
        name if clock.is_empty() => named_zone(name)?,
        // An unescaped plus sign is a space in a URL. Without a date or a full time, the digits may mean anything.
        digits if digits.starts_with(|c: char| c.is_ascii_digit()) => {
            offset_zone(1, digits).filter(|_| is_dated && clock.len() > 2)?
        }
        other => match (other.strip_prefix('+'), other.strip_prefix(DASHES)) {
            (Some(digits), _) => offset_zone(1, digits)?,
            (_, Some(digits)) => offset_zone(-1, digits)?,
            _ => named_zone(other)?,
        },
    };
    let now = Timestamp::from_millisecond(i64::try_from(now_ms).ok()?).ok()?;
    let today = ZonedDateTime::new(now, zone.clone()).date();
    let day_before = |days: i8| today.checked_sub(jiff::Span::new().days(days)).ok();
    let (last, again) = match day.to_ascii_lowercase().as_str() {
        "" => (today, Some(1)),
        "today" => (today, None),
        "yesterday" => (day_before(1)?, None),
        name => match weekday(name) {
            Some(weekday) => (day_before(weekday.until(today.weekday()))?, Some(7)),
            None if is_dated => (name.replace('/', "-").parse().ok()?, None),
            None => return None,
        },
    };
    let ms = at(last.to_datetime(time), zone)?;
    match again.filter(|_| ms > now_ms) {
        None => Some(fixed(ms)),
        Some(days) => {
            let earlier = last.checked_sub(jiff::Span::new().days(days)).ok()?;
            Some(ParsedTime { ms: at(earlier.to_datetime(time), zone)?, next_ms: Some(ms) })
        }
    }
}

/// The date or the word at the start of `text`, which may be empty, and the rest.
fn split_day(text: &str) -> (&str, &str) {
    let fits = |shape: &&str| {
        let mut bytes = text.bytes();
        let is_like =
            |(wanted, byte): (u8, u8)| if wanted == b'0' { byte.is_ascii_digit() } else { wanted == byte };
        shape.bytes().all(|wanted| bytes.next().is_some_and(|byte| is_like((wanted, byte))))
            && !bytes.next().is_some_and(|byte| byte.is_ascii_digit())
    };
    if let Some(shape) = ["0000-00-00", "0000/00/00", "00000000"].into_iter().find(fits) {
        return text.split_at(shape.len());
    }
    let (word, rest) = split_while(text, |c| c.is_ascii_alphabetic());
    // The T of `T10:15` begins the time.
    let is_marked = word.ends_with('T') && rest.starts_with(|c: char| c.is_ascii_digit());
    text.split_at(word.len() - usize::from(is_marked))
}

fn split_while(text: &str, matches: impl Fn(char) -> bool) -> (&str, &str) {
    text.split_at(text.find(|c: char| !matches(c)).unwrap_or(text.len()))
}

/// `Z`, `UTC`, `Europe/Berlin` or `[Europe/Berlin]`. Abbreviations such as `CST` stand for several zones.
fn named_zone(text: &str) -> Option<TimeZone> {
    match text.strip_prefix('[').and_then(|name| name.strip_suffix(']')) {
        Some(name) => zone(name).ok(),
        None if ["Z", "UTC", "GMT"].iter().any(|name| name.eq_ignore_ascii_case(text)) => Some(TimeZone::UTC),
        None if text.contains('/') && !text.contains(' ') => zone(text).ok(),
        None => None,
    }
}

/// `05:30`, `0530` or `05` behind its sign. Some programs add the zone's name or abbreviation, which says the same.
fn offset_zone(sign: i32, text: &str) -> Option<TimeZone> {
    let (digits, name) = split_while(text, |c| c.is_ascii_digit() || c == ':');
    let name = name.trim_start();
    let (hours, minutes) = digits.split_at_checked(2)?;
    let hours = hours.parse::<i32>().ok().filter(|number| is_digits(hours) && *number <= 14)?;
    // No zone has other minutes, and `10:00-10:15` is not one.
    let minutes = match minutes {
        "" | "00" | ":00" => 0,
        "30" | ":30" => 30,
        "45" | ":45" => 45,
        _ => return None,
    };
    let is_abbreviation = (3..=5).contains(&name.len()) && name.bytes().all(|byte| byte.is_ascii_uppercase());
    let offset = Offset::from_seconds(sign * (hours * 60 + minutes) * 60).ok()?;
    (name.is_empty() || is_abbreviation || named_zone(name).is_some()).then(|| TimeZone::fixed(offset))
}

fn at(time: DateTime, zone: &TimeZone) -> Option<u64> {
    u64::try_from(time.to_zoned_datetime(zone.clone()).ok()?.timestamp().as_millisecond()).ok()
}

/// `6:30` is 06:30.
fn time_of_day(text: &str) -> Option<Time> {
    let missing = if text.find(':') == Some(1) { "0" } else { "" };
    format!("T{missing}{text}").parse().ok()
}

fn weekday(name: &str) -> Option<Weekday> {
    let read = |format| BrokenDownTime::parse(format, name).ok()?.weekday();
    read("%A").or_else(|| read("%a"))
}

#[cfg(test)]
mod tests {
    use proptest::{prelude::*, sample::select};

    use super::*;

    /// Friday, 2027-01-15T08:00:00Z.
    const NOW: u64 = 1_800_000_000_000;
    const MINUTE: u64 = 60_000;
    const DAY: u64 = 86_400_000;

    #[test]
    fn a_time_is_read_as_people_write_it() {
        for (text, ago) in [
            ("now", 0),
            (" now ", 0),
            ("-2h", 120 * MINUTE),
            ("\u{2013}2h", 120 * MINUTE),
            ("-1d", DAY),
            ("-1h30m", 90 * MINUTE),
            ("2 days ago", 2 * DAY),
            ("07:30", 30 * MINUTE),
            ("7:30", 30 * MINUTE),
            ("7:30:30", 30 * MINUTE - 30_000),
            ("today 7:30", 30 * MINUTE),
            ("today", 480 * MINUTE),
            ("yesterday", DAY + 480 * MINUTE),
            ("Yesterday 07:30", DAY + 30 * MINUTE),
            ("friday 07:30", 30 * MINUTE),
            ("Fri 08:30", 7 * DAY - 30 * MINUTE),
            ("thursday", DAY + 480 * MINUTE),
            ("saturday", 6 * DAY + 480 * MINUTE),
            ("2027-01-14", DAY + 480 * MINUTE),
            ("20270114", DAY + 480 * MINUTE),
            ("2027-01-15T07:30", 30 * MINUTE),
            ("2027-01-15 7:30", 30 * MINUTE),
            ("2027-01-15 07:30:01", 30 * MINUTE - 1000),
            ("2027-01-15T09:00:00+01:00", 0),
            ("2027-01-15T09:00:00 01:00", 0),
            ("2027-01-15T08:00:00Z", 0),
            ("2027-01-15 08:00:00 +0000", 0),
            ("2027-01-15 08:00:00  0000", 0),
            ("2027-01-15 09:00:00.000 +0100 CET", 0),
            ("2027-01-15T09:00:00 01:00[Europe/Berlin]", 0),
            ("2027/01/15 07:30:00", 30 * MINUTE),
            ("2027-01-15T03:00[America/New_York]", 0),
            ("2027-01-15[Asia/Tokyo]", 17 * 60 * MINUTE),
            ("2027-01-15T07", 60 * MINUTE),
            ("20270115T0730", 30 * MINUTE),
            ("T07:30", 30 * MINUTE),
            ("02:30-05:00", 30 * MINUTE),
            ("yesterday 13:30+05:30", DAY),
            ("07:30Z", 30 * MINUTE),
            ("07:30 UTC", 30 * MINUTE),
            ("08:30 Europe/Berlin", 30 * MINUTE),
            ("now-2h", 120 * MINUTE),
            ("now - 2h", 120 * MINUTE),
            ("1799999999", 1000),
            ("1799999999999", 1),
            ("1799999999999000", 1),
            ("1799999999999000000", 1),
        ] {
            assert_eq!(parse(text, NOW, &TimeZone::UTC).map(|found| found.ms), Ok(NOW - ago), "{text}");
        }
        assert_eq!(parse("first", NOW, &TimeZone::UTC), parse("0", NOW, &TimeZone::UTC));
    }

    #[test]
    fn what_is_not_a_time_is_refused_with_what_to_write() {
        for wrong in [
            "",
            "-",
            "-2",
            "2h",
            "-2y",
            "25:00",
            "10",
            "1030",
            "17999999999",
            "20271399",
            "tomorrow",
            "someday",
            "-99999999999999999999h",
            "1960-01-01T00:00",
            "99999999999999999999999999",
            "10:15 monday",
            ":",
            "7:3",
            "10:15 PM",
            "10:15 CST",
            "10:15 UTC+2",
            "10:00-10:15",
            "10:00 10:30",
            "20250601-1015",
            "2027-01-15 10 12",
            "2027-01-15T10:15[Nowhere/Town]",
            "yesterday 10",
            "now+2h",
        ] {
            let refused = parse(wrong, NOW, &TimeZone::UTC);
            assert!(refused.as_ref().is_err_and(|why| why.contains("-2h")), "{wrong}: {refused:?}");
        }
    }

    #[test]
    fn seconds_that_lie_years_ahead_are_refused_unless_they_say_no_end() {
        for date in ["2026060110", "2606011015"] {
            assert!(parse(date, NOW, &TimeZone::UTC).unwrap_err().contains("years from now"), "{date}");
        }
        for meant in ["1830000000", "9999999999", "2147483647", "2000000000", "4102444800000", "2100-01-01"] {
            assert!(parse(meant, NOW, &TimeZone::UTC).is_ok(), "{meant}");
        }
    }

    #[test]
    fn a_time_is_shown_with_its_date_and_zone() {
        let east = zone("+05:30").unwrap();
        assert_eq!(shown(NOW, &east), "2027-01-15 13:30 +05:30");
        assert_eq!(shown(NOW + 1500, &TimeZone::UTC), "2027-01-15 08:00:01 +00:00");
        assert_eq!(shown(u64::MAX, &TimeZone::UTC).len(), "9999-12-30 22:00:00 +00:00".len());
        assert_eq!(zone(" 05:30").unwrap(), east);
        assert_eq!(zone("UTC").unwrap(), TimeZone::UTC);
        assert_eq!(zone("Europe/Berlin").unwrap().iana_name(), Some("Europe/Berlin"));
        assert!(zone("here").is_err() && zone("").is_err());
    }

    /// Ways to write a day and a time, and a zone behind them.
    const CLOCKS: [&str; 10] = [
        "%Y-%m-%dT%H:%M",
        "%Y-%m-%d %H:%M:%S",
        "%Y-%m-%d %-H:%M",
        "%Y%m%dT%H%M",
        "%Y%m%dT%H%M%S",
        "%Y/%m/%d %H:%M:%S%.3f",
        "%H:%M",
        "%-H:%M:%S",
        "%A %H:%M",
        "%a %H:%M",
    ];
    const ZONES: [&str; 8] = ["", "%:z", "%z", " %:z", " %z", " %z ABC", "[%Q]", " %Q"];
    /// None of these has changed its clocks in the days before `NOW`.
    const PLACES: [&str; 6] = [
        "UTC",
        "America/New_York",
        "America/St_Johns",
        "Asia/Kathmandu",
        "Europe/Berlin",
        "Pacific/Kiritimati",
    ];

    /// A time of the last day as somebody at `place` writes it, and the reader's zone: another one if the text names its own.
    fn typed() -> impl Strategy<Value = (u64, String, TimeZone)> {
        (0..1440_u64, select(&CLOCKS[..]), select(&ZONES[..]), select(&PLACES[..])).prop_map(
            |(ago, clock, suffix, place)| {
                let (ms, place) = (NOW - ago * MINUTE, zone(place).unwrap());
                let text = at_zone(ms, &place).strftime(&format!("{clock}{suffix}")).to_string();
                (ms, text, if suffix.is_empty() { place } else { zone("-07:00").unwrap() })
            },
        )
    }

    proptest! {
        #[test]
        fn a_zone_is_never_dropped((ms, text, reader) in typed()) {
            prop_assert_eq!(parse(&text, NOW, &reader).map(|found| found.ms), Ok(ms), "{}", text);
        }

        #[test]
        fn no_beginning_of_a_text_is_taken_for_the_whole(
            (_, text, reader) in typed(),
            tail in "( ?[a-y]{1,2}| ?\\[[a-z]{1,2}/[a-z]\\]| ?[-+]0[1-9]:[1-2][1-9]| ?[!#;=?é])",
        ) {
            let longer = format!("{text}{tail}");
            prop_assert!(parse(&longer, NOW, &reader).is_err() || longer.parse::<Timestamp>().is_ok(), "{}", longer);
        }

        #[test]
        fn no_text_causes_a_panic(text in "[0-9/-]{0,11}[ T]?[0-9:.]{0,9} ?[-+\\[]?\\PC{0,6}") {
            let _ = parse(&text, NOW, &TimeZone::UTC);
        }
    }
}

//! Points in time as people write them: `-2h`, `10:15`, `yesterday 10:15`, `2026-12-10T10:15:00Z`. Pure.

use std::time::{Duration, SystemTime};

use bruit_wire::parse_duration;
use jiff::{
    Timestamp, Zoned,
    civil::{Date, DateTime, Time, Weekday},
    fmt::{strtime::BrokenDownTime, temporal::DateTimeParser},
    tz::{TimeZone, TimeZoneDatabase},
};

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
        _ if text.bytes().all(|byte| byte.is_ascii_digit()) => of_digits(text, zone),
        // Chat programs and word processors replace the hyphen with other dashes.
        _ => match text.strip_prefix(['-', '\u{2013}', '\u{2212}']).or_else(|| text.strip_suffix(" ago")) {
            Some(ago) => parse_duration(ago).ok().map(|ago| fixed(before(now_ms, ago))),
            None => of_calendar(text, now_ms, zone),
        },
    };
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
pub(crate) fn zone(text: &str) -> Result<TimeZone, String> {
    // An unescaped plus sign is a space in a URL.
    let text = text.replace(' ', "+");
    // The database of the system may be missing, and would have to be read.
    let found = DateTimeParser::new().parse_time_zone_with(&TimeZoneDatabase::bundled(), &text);
    found.map_err(|_| format!("{text:?} is not a time zone: write one such as Europe/Berlin, +01:00 or UTC"))
}

/// A point in time with its date and zone: `2026-12-22 23:45 +01:00`.
pub(crate) fn shown(ms: u64, zone: &TimeZone) -> String {
    let format = if ms.is_multiple_of(60_000) { "%Y-%m-%d %H:%M %:z" } else { "%Y-%m-%d %H:%M:%S %:z" };
    at_zone(ms, zone).strftime(format).to_string()
}

/// The same for programs: `2026-12-22T23:45:00+01:00`.
pub(crate) fn exact(ms: u64, zone: &TimeZone) -> String {
    at_zone(ms, zone).strftime("%Y-%m-%dT%H:%M:%S%.f%:z").to_string()
}

pub(crate) fn unix_seconds(time: SystemTime) -> u64 {
    time.duration_since(SystemTime::UNIX_EPOCH).map_or(0, |since| since.as_secs())
}

fn at_zone(ms: u64, zone: &TimeZone) -> Zoned {
    let time = Timestamp::from_millisecond(i64::try_from(ms).unwrap_or(i64::MAX));
    time.unwrap_or(Timestamp::MAX).to_zoned(zone.clone())
}

fn before(now_ms: u64, ago: Duration) -> u64 {
    now_ms.saturating_sub(u64::try_from(ago.as_millis()).unwrap_or(u64::MAX))
}

const fn fixed(ms: u64) -> ParsedTime {
    ParsedTime { ms, next_ms: None }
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

/// A date or a day, a time, or both.
fn of_calendar(text: &str, now_ms: u64, zone: &TimeZone) -> Option<ParsedTime> {
    // An unescaped plus sign is a space in a URL.
    let with_plus = || text.rsplit_once(' ').map(|(time, offset)| format!("{time}+{offset}"));
    let exact = text.parse::<Timestamp>().ok().or_else(|| with_plus()?.parse().ok());
    if let Some(exact) = exact {
        return u64::try_from(exact.as_millisecond()).ok().map(fixed);
    }
    if text.contains('-')
        && let Ok(time) = text.parse::<DateTime>()
    {
        return at(time, zone).map(fixed);
    }
    let (day, time) = match text.rsplit_once([' ', 'T']) {
        _ if !text.contains(':') => (text, Time::midnight()),
        Some((day, time)) => (day.trim(), time_of_day(time)?),
        None => ("", time_of_day(text)?),
    };
    let now = Timestamp::from_millisecond(i64::try_from(now_ms).ok()?).ok()?;
    let today = Zoned::new(now, zone.clone()).date();
    let day_before = |days: i8| today.checked_sub(jiff::Span::new().days(days)).ok();
    let (last, again) = match day.to_ascii_lowercase().as_str() {
        "" => (today, Some(1)),
        "today" => (today, None),
        "yesterday" => (day_before(1)?, None),
        name => match weekday(name) {
            Some(weekday) => (day_before(weekday.until(today.weekday()))?, Some(7)),
            None => (name.parse().ok()?, None),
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

fn at(time: DateTime, zone: &TimeZone) -> Option<u64> {
    u64::try_from(time.to_zoned(zone.clone()).ok()?.timestamp().as_millisecond()).ok()
}

/// `6:30` is 06:30.
fn time_of_day(text: &str) -> Option<Time> {
    let missing = if text.find(':') == Some(1) { "0" } else { "" };
    format!("{missing}{text}").parse().ok()
}

fn weekday(name: &str) -> Option<Weekday> {
    let read = |format| BrokenDownTime::parse(format, name).ok()?.weekday();
    read("%A").or_else(|| read("%a"))
}

#[cfg(test)]
mod tests {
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
        ] {
            let refused = parse(wrong, NOW, &TimeZone::UTC);
            assert!(refused.as_ref().is_err_and(|why| why.contains("-2h")), "{wrong}: {refused:?}");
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
}

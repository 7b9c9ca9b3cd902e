//! Dates in conditions and in messages: the year first, and then as much of month, day, time and zone as is given. Pure.
//!
//! Compared as texts, every day of the year would come before `2026-5-1`, and the command may be one that drops messages.

use std::cmp::Ordering;

const MONTHS: &str = "january february march april may june july august september october november december";

#[derive(Debug, PartialEq, Eq)]
pub(super) struct Date {
    /// Year, month, day, hour, minute, second and nanosecond, as far as they are given.
    numbers: Vec<i64>,
    /// Minutes ahead of UTC.
    offset: Option<i64>,
    /// As it was written, with two digits from month to second. Texts that are no dates are compared with this.
    pub(super) padded: String,
}

impl Date {
    pub(super) fn parse(text: &str) -> Option<Self> {
        Self::split(text).filter(|(_, rest)| rest.is_empty()).map(|(date, _)| date)
    }

    /// The date with which a text begins, and the rest.
    fn split(text: &str) -> Option<(Self, &str)> {
        let (year, rest) = split_digits(text);
        let separator = rest.chars().next().filter(|it| year.len() == 4 && "-/.".contains(*it))?;
        let (month, mut rest) = split_month(&rest[1..])?;
        let mut numbers = vec![year.parse().ok()?, month];
        let mut padded = format!("{year}{separator}{month:02}");

        for separators in [&[separator][..], &['T', 't', ' '], &[':'], &[':']] {
            let Some((number, behind)) = rest.strip_prefix(separators).and_then(split_number) else { break };
            numbers.push(number);
            padded = format!("{padded}{}{number:02}", rest[..1].to_ascii_uppercase());
            rest = behind;
        }
        // `2026.5` is a number.
        if separator == '.' && numbers.len() < 3 {
            return None;
        }

        if let Some((fraction, behind)) =
            rest.strip_prefix('.').map(split_digits).filter(|_| numbers.len() == 6)
        {
            numbers.push(format!("{fraction:0<9.9}").parse().ok()?);
            padded = format!("{padded}.{fraction}");
            rest = behind;
        }
        let offset = offset(rest).filter(|_| numbers.len() > 3);
        if offset.is_some() {
            padded.push_str(std::mem::take(&mut rest));
        }
        Some((Self { numbers, offset, padded }, rest))
    }

    pub(super) const fn has_day(&self) -> bool {
        self.numbers.len() >= 3
    }

    /// Zones count if both have one. A day comes before all its times.
    pub(super) fn compare(&self, other: &Self) -> Ordering {
        match self.instant().zip(other.instant()) {
            Some((one, other)) => one.cmp(&other),
            None => self.numbers.cmp(&other.numbers),
        }
    }

    /// Minutes since a day long ago in UTC, seconds and nanoseconds.
    fn instant(&self) -> Option<[i64; 3]> {
        let [year, month, day, hour, minute, second, nanosecond] =
            std::array::from_fn(|at| self.numbers.get(at).copied().unwrap_or(0));
        // A year that begins in March has its leap day at the end, and 153 days in every five months.
        let (year, month) = if month < 3 { (year - 1, month + 9) } else { (year, month - 3) };
        let days = year * 365 + year / 4 - year / 100 + year / 400 + (153 * month + 2) / 5 + day;
        Some([(days * 24 + hour) * 60 + minute - self.offset?, second, nanosecond])
    }
}

/// Whether a text begins like `2026-`, as dates and many serial numbers do.
pub(super) fn begins_with_year(text: &str) -> bool {
    let (year, rest) = split_digits(text);
    year.len() == 4 && rest.starts_with('-')
}

/// Whether a text is meant as a date, and cannot be read as one. `2026-0042` and `2026-05-01_b` sort well among their like.
pub(super) fn is_miswritten(text: &str) -> bool {
    match Date::split(text) {
        Some((_, "")) => false,
        Some((date, rest)) => {
            let has_word_after_time = date.numbers.len() > 3 && rest.starts_with(char::is_alphabetic);
            date.has_day() && (has_word_after_time || !text.starts_with(&date.padded))
        }
        None => {
            let [_, month, day] = Vec::from_iter(text.splitn(3, '-'))[..] else { return false };
            (month.len() <= 2 || month.chars().all(char::is_alphabetic)) && split_number(day).is_some()
        }
    }
}

/// Whether two texts have digits and separators in the same places, up to the minute. Only then does their order mean anything.
pub(super) fn are_written_alike(one: &str, other: &str) -> bool {
    let mut pairs = one.bytes().zip(other.bytes()).take("2026-05-01T09:45".len());
    !one.is_empty()
        && pairs.all(|(one, other)| one == other || (one.is_ascii_digit() && other.is_ascii_digit()))
}

fn split_digits(text: &str) -> (&str, &str) {
    text.split_at(text.bytes().take_while(u8::is_ascii_digit).count())
}

/// A number of one or two digits, and the rest.
fn split_number(text: &str) -> Option<(i64, &str)> {
    let (digits, rest) = split_digits(text);
    Some((digits.parse().ok().filter(|_| digits.len() <= 2)?, rest))
}

/// `5`, `05`, `May` or `Sept`, and the rest.
fn split_month(text: &str) -> Option<(i64, &str)> {
    let (name, rest) = text.split_at(text.bytes().take_while(u8::is_ascii_alphabetic).count());
    if name.len() < 3 {
        return split_number(text).filter(|(month, _)| *month <= 12);
    }
    let name = name.to_ascii_lowercase();
    MONTHS.split(' ').zip(1..).find(|(month, _)| month.starts_with(&name)).map(|(_, number)| (number, rest))
}

/// `Z`, `+02`, `+0200` or `+02:00` in minutes.
fn offset(zone: &str) -> Option<i64> {
    let zone = zone.trim_start();
    if ["Z", "z", "UTC"].contains(&zone) {
        return Some(0);
    }
    let digits = zone.strip_prefix(['+', '-'])?.replacen(':', "", 1);
    let number = i64::from(digits.parse::<u16>().ok()?);
    let minutes = if digits.len() <= 2 { number * 60 } else { number / 100 * 60 + number % 100 };
    Some(if zone.starts_with('-') { -minutes } else { minutes })
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn zones_count_across_months_and_years() {
        for same in [
            ["2026-01-01T01:00+02:00", "2025-12-31T23:00:00Z"],
            ["2028-03-01 05:00 +0530", "2028-02-29T23:30:00.000Z"],
            ["2100-02-28T23:00-02", "2100-03-01 01:00 UTC"],
            ["2026-07-31T23:00:01.5-1:00", "2026-08-01T00:00:01.500Z"],
        ] {
            let [one, other] = same.map(|text| Date::parse(text).unwrap());
            assert_eq!(one.compare(&other), Ordering::Equal, "{same:?}");
        }
    }

    proptest! {
        #[test]
        fn other_nodes_read_the_same_date(text in "2026[-/.]([0-9]{1,2}|May)(-[0-9](T[0-9](:[0-9]){0,2})?)?[-+:.0-9Zé ]{0,4}") {
            if let Some(date) = Date::parse(&text) {
                prop_assert!(!is_miswritten(&text));
                prop_assert_eq!(Date::parse(&date.padded), Some(date));
            }
        }
    }
}

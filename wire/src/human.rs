//! Formats numbers for people. Commands, findings and log lines all use these; the web UI's `format.js` matches them.

/// Format a whole number with commas between its thousands.
#[must_use]
pub fn grouped(number: f64) -> String {
    let digits = format!("{number:.0}");
    let mut text = String::new();
    for (i, digit) in digits.chars().enumerate() {
        if i > 0 && (digits.len() - i).is_multiple_of(3) {
            text.push(',');
        }
        text.push(digit);
    }
    text
}

/// `1 topic`, `4,113 messages`
#[must_use]
pub fn counted(n: u64, singular: &str) -> String {
    format!("{} {singular}{}", grouped(n as f64), if n == 1 { "" } else { "s" })
}

/// `9,412`, `48.2 k`, `1.24 M`
#[must_use]
pub fn count(n: u64) -> String {
    match n {
        0..10_000 => grouped(n as f64),
        10_000..999_500 => format!("{} k", three_digits(n as f64 / 1e3)),
        999_500..999_500_000 => format!("{} M", three_digits(n as f64 / 1e6)),
        _ => format!("{} G", three_digits(n as f64 / 1e9)),
    }
}

/// `4.2`, then as a count
#[must_use]
pub fn rate(per_s: f64) -> String {
    if per_s > 0.0 && per_s < 9.95 { format!("{per_s:.1}") } else { count(per_s.round() as u64) }
}

/// `62 ms`, `8.1 s`, `6 min 12 s`, `3 h 4 min`, `2 days`
#[must_use]
pub fn span(ms: u64) -> String {
    let seconds = ms / 1000;
    match seconds {
        0 => format!("{ms} ms"),
        1..10 => format!("{:.1} s", ms as f64 / 1000.0),
        10..60 => format!("{seconds} s"),
        60..600 => format!("{} min {} s", seconds / 60, seconds % 60),
        600..3_600 => format!("{} min", seconds / 60),
        3_600..36_000 => format!("{} h {} min", seconds / 3_600, seconds % 3_600 / 60),
        36_000..172_800 => format!("{} h", seconds / 3_600),
        _ => format!("{} days", seconds / 86_400),
    }
}

/// A duration in a single unit, for narrow columns: `90 s`, `2 min`, `3 days`.
#[must_use]
pub fn age(ms: u64) -> String {
    match ms / 1000 {
        seconds @ 0..120 => format!("{seconds} s"),
        seconds @ 120..7_200 => format!("{} min", seconds / 60),
        seconds @ 7_200..172_800 => format!("{} h", seconds / 3_600),
        _ => span(ms),
    }
}

/// `1.4 GB`
#[must_use]
pub fn bytes(n: u64) -> String {
    match n {
        0..1_000 => format!("{n} B"),
        1_000..1_000_000 => format!("{} KB", three_digits(n as f64 / 1e3)),
        1_000_000..1_000_000_000 => format!("{} MB", three_digits(n as f64 / 1e6)),
        _ => format!("{} GB", three_digits(n as f64 / 1e9)),
    }
}

fn three_digits(n: f64) -> String {
    let decimals = if n < 9.995 { 2 } else { usize::from(n < 99.95) };
    format!("{n:.decimals$}")
}

/// Shorten a text to whole characters of at most `max` bytes, and free the rest of its memory.
pub fn cut(text: &mut String, max: usize) {
    if text.len() > max {
        text.truncate((0..=max).rfind(|len| text.is_char_boundary(*len)).unwrap_or(0));
        text.shrink_to_fit();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn thousands_are_set_apart() {
        for (number, text) in [(0.0, "0"), (999.4, "999"), (1000.0, "1,000"), (1_234_567.0, "1,234,567")] {
            assert_eq!(grouped(number), text);
        }
    }

    #[test]
    fn numbers_are_exact_while_they_are_short() {
        let counted = [7, 9_412, 48_200, 999_400, 1_240_000, 2_000_000_000].map(count);
        assert_eq!(counted, ["7", "9,412", "48.2 k", "999 k", "1.24 M", "2.00 G"]);
        let spans = [62, 8_100, 12_000, 372_000, 1_260_000, 11_040_000, 200_000_000].map(span);
        assert_eq!(spans, ["62 ms", "8.1 s", "12 s", "6 min 12 s", "21 min", "3 h 4 min", "2 days"]);
        assert_eq!([5_000, 130_000, 7_300_000, 200_000_000].map(age), ["5 s", "2 min", "2 h", "2 days"]);
        assert_eq!([512, 1_400_000_000].map(bytes), ["512 B", "1.40 GB"]);
    }
}

//! A number with its unit, as people write it: durations and sizes are made of these.

/// A number and the word after it.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Quantity<'a> {
    whole: &'a str,
    fraction: &'a str,
    unit: &'a str,
}

impl<'a> Quantity<'a> {
    /// Take the quantity at the start of `text`, and return the rest of the text. There may be white space before
    /// the number, the unit, and the rest. `None` if there is no number.
    pub(crate) fn take(text: &'a str) -> Option<(Self, &'a str)> {
        let (whole, rest) = split_while(text.trim_start(), |c| c.is_ascii_digit());
        let (fraction, rest) = match rest.strip_prefix('.') {
            Some(rest) => split_while(rest, |c| c.is_ascii_digit()),
            None => ("", rest),
        };
        let (unit, rest) = split_while(rest.trim_start(), char::is_alphabetic);
        let found = Self { whole, fraction, unit };
        (!whole.is_empty() || !fraction.is_empty()).then_some((found, rest.trim_start()))
    }

    /// The unit; empty if there is none.
    pub(crate) const fn unit(&self) -> &'a str {
        self.unit
    }

    /// Whether there are digits after a point.
    pub(crate) const fn is_fractional(&self) -> bool {
        !self.fraction.is_empty()
    }

    /// The number times `scale`, rounded. `None` on overflow.
    pub(crate) fn times(&self, scale: u64) -> Option<u64> {
        let whole: u64 = if self.whole.is_empty() { 0 } else { self.whole.parse().ok()? };
        let fraction: f64 = format!("0.{}0", self.fraction).parse().ok()?;
        whole.checked_mul(scale)?.checked_add((fraction * scale as f64).round() as u64)
    }
}

fn split_while(text: &str, matches: impl Fn(char) -> bool) -> (&str, &str) {
    text.split_at(text.find(|c: char| !matches(c)).unwrap_or(text.len()))
}

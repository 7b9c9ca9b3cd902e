//! How fast a channel may deliver, and how many of its messages may be in flight, in the whole mesh. Pure.

use super::{Policies, Value, patterns::Channels, span};

/// The highest count that either policy may name.
const COUNT_MAX: u64 = 1_000_000_000;
/// The longest time of a rate, in ms: a week.
const PER_MAX: u64 = 7 * 86_400_000;
/// The words that people write for the time of a rate, without an `s` at their end.
const UNITS: [(&str, &[&str]); 4] =
    [("s", &["", "sec", "second"]), ("m", &["min", "minute"]), ("h", &["hr", "hour"]), ("d", &["day"])];

/// So many deliveries in so much time.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Rate {
    pub count: u64,
    pub per_ms: u64,
}

/// The limits on one channel's deliveries. At least one is set.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Throttle {
    pub rate: Option<Rate>,
    pub concurrency: Option<u64>,
}

impl Rate {
    /// The whole deliveries that fit into a time, and at least one.
    pub fn within(self, ms: u64) -> u64 {
        (self.count.saturating_mul(ms) / self.per_ms).max(1)
    }
}

impl Throttle {
    /// The rate's count and time, and the concurrency, with 0 for what is not set.
    pub fn to_numbers(self) -> [u64; 3] {
        let rate = self.rate.unwrap_or(Rate { count: 0, per_ms: 0 });
        [rate.count, rate.per_ms, self.concurrency.unwrap_or(0)]
    }

    /// The reverse of [`Self::to_numbers`]. A limit that no policy could set counts as not set.
    pub fn from_numbers([count, per_ms, concurrency]: [u64; 3]) -> Option<Self> {
        let is_count = |count: &u64| (1..=COUNT_MAX).contains(count);
        let rate = (is_count(&count) && (1..=PER_MAX).contains(&per_ms)).then_some(Rate { count, per_ms });
        let concurrency = Some(concurrency).filter(is_count);
        (rate.is_some() || concurrency.is_some()).then_some(Self { rate, concurrency })
    }
}

impl Policies {
    pub fn throttle(&self, topic: &str, channel: &str) -> Option<Throttle> {
        let (mut rate, mut concurrency) = (None, None);
        for (policy, value) in self.index.candidates(topic, Channels::One(channel)) {
            match value {
                Value::Rate(it) if policy.is_about(topic, Some(channel)) => rate = rate.or(Some(*it)),
                Value::Concurrency(it) if policy.is_about(topic, Some(channel)) => {
                    concurrency = concurrency.or(Some(*it))
                }
                _ => {}
            }
        }
        (rate.is_some() || concurrency.is_some()).then_some(Throttle { rate, concurrency })
    }
}

/// Parse `100/s` or `5/10m`.
pub(super) fn rate(value: &str) -> Option<Value> {
    let (number, per) = value.split_once('/')?;
    let per_ms = span(per).or_else(|| span(&format!("1{per}"))).filter(|per| (1..=PER_MAX).contains(per))?;
    Some(Value::Rate(Rate { count: count(number)?, per_ms }))
}

pub(super) fn concurrency(value: &str) -> Option<Value> {
    count(value).map(Value::Concurrency)
}

fn count(text: &str) -> Option<u64> {
    text.parse().ok().filter(|count| (1..=COUNT_MAX).contains(count))
}

/// Understand `100 per second`, `30/min` and `0.5/s`. What is no rate stays as it is.
pub(super) fn written_rate(text: &str) -> String {
    let plain = text.to_lowercase().replace(" per ", "/").replace(' ', "");
    let Some((number, per)) = plain.split_once('/') else { return text.to_owned() };
    let (times, unit) = per.split_at(per.bytes().take_while(u8::is_ascii_digit).count());
    let word = unit.strip_suffix('s').unwrap_or(unit);
    let unit = UNITS
        .iter()
        .find(|(_, words)| !unit.is_empty() && words.contains(&word))
        .map_or(unit, |(unit, _)| unit);

    // A fraction becomes a whole number in a longer time.
    let (whole, fraction) = number.split_once('.').unwrap_or((number, ""));
    let scale = 10_u64.checked_pow(fraction.len() as u32);
    let times = if times.is_empty() { Some(1) } else { times.parse::<u64>().ok() };
    match (format!("{whole}{fraction}").parse::<u64>(), times.zip(scale).and_then(|(a, b)| a.checked_mul(b)))
    {
        // `1.000/s` is a thousand to some, and one to others.
        _ if fraction.len() == 3 && whole != "0" => text.to_owned(),
        (Ok(count), Some(1)) => format!("{count}/{unit}"),
        (Ok(count), Some(times)) => format!("{count}/{times}{unit}"),
        _ => text.to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::{super::tests::policy, *};

    #[test]
    fn a_rate_is_understood_as_people_write_it_or_the_error_says_what_to_write() {
        let typed = |value: &str| policy(&format!("t/c rate {value}")).typed().map(|policy| policy.value);
        for (value, written) in [
            ("100/s", "100/s"),
            ("100 per second", "100/s"),
            ("30 / Min", "30/m"),
            ("5/10 seconds", "5/10s"),
            ("1000/hour", "1000/h"),
            ("0.5/s", "5/10s"),
            ("1/100ms", "1/100ms"),
        ] {
            assert_eq!(typed(value).as_deref(), Ok(written));
        }
        for wrong in ["100", "100/", "/s", "0/s", "-1/s", "fast", "1/0s", "1/month", "1.000/s", "1/5", "100s"]
        {
            assert!(typed(wrong).is_err_and(|error| error.contains("such as 100/s")), "{wrong}");
        }
    }

    #[test]
    fn each_limit_comes_from_the_most_specific_pattern() {
        let texts = ["*/* rate 1/s", "t/* rate 90/m", "t/c concurrency 5", "t/d concurrency 0"];
        let policies = Policies::new(texts.into_iter().map(policy));
        let rate = Some(Rate { count: 90, per_ms: 60_000 });
        assert_eq!(policies.throttle("t", "c"), Some(Throttle { rate, concurrency: Some(5) }));
        assert_eq!(policies.throttle("t", "d"), Some(Throttle { rate, concurrency: None }));
        assert_eq!(policies.throttle("t", "c.dead"), None);
    }
}

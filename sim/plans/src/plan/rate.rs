//! A producer's rate: `100/s`, `0.1/s`, `6/min`, `1,000/h` or `1/10s`.

use std::time::Duration;

use bruit_wire::{human::grouped, parse_duration};

/// One message a day, which is the length of the longest plan.
const SLOWEST: f64 = 1.0 / 86_400.0;

/// Read a rate of up to `fastest`, in messages a second. A number without a unit is per second.
pub(super) fn parse(text: &str, fastest: f64) -> Result<f64, String> {
    let (messages, period) = text.split_once('/').unwrap_or((text, "s"));
    let (Some(messages), Some(period)) = (amount(messages.trim()), self::period(period.trim())) else {
        return Err("write messages per time, such as \"100/s\", \"0.5/s\" or \"6/m\"".to_owned());
    };

    let per_second = messages / period.as_secs_f64();
    if (SLOWEST..=fastest).contains(&per_second) {
        Ok(per_second)
    } else {
        Err(format!("write a rate from 1/d to {}/s", grouped(fastest)))
    }
}

fn amount(text: &str) -> Option<f64> {
    // A comma may only stand between thousands, so that `0,5` is not taken for 5.
    let whole = text.split('.').next()?;
    let is_grouped = !whole.starts_with(['0', ',']) && whole.split(',').skip(1).all(|group| group.len() == 3);
    let digits = if is_grouped { whole.replace(',', "") + &text[whole.len()..] } else { text.to_owned() };
    digits.replace('_', "").parse().ok()
}

/// A unit alone, such as `min`, is one of it.
fn period(text: &str) -> Option<Duration> {
    let is_unit = text.starts_with(char::is_alphabetic);
    parse_duration(&if is_unit { format!("1{text}") } else { text.to_owned() }).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_rate_is_read_as_people_write_it() {
        for (per_second, texts) in [
            (1000.0, &["1000", "1000/s", "1_000/s", "1,000/s", "1000 / sec", "60,000/min", "1/ms"][..]),
            (0.1, &["0.1/s", "6/m", "6/minute", "360/h", "8,640/day", "1/10s"]),
        ] {
            texts.iter().for_each(|text| assert_eq!(parse(text, 1e6), Ok(per_second), "{text}"));
        }
    }

    #[test]
    fn what_could_be_misread_is_refused() {
        for text in ["", "/s", "5/", "0,5/s", "0,500/s", "1,5/s", "1.000,5/s", "5/M", "5/10", "fast"] {
            assert!(parse(text, 1e6).unwrap_err().contains("such as \"100/s\""), "{text}");
        }
        for text in ["0/s", "-1/s", "1/2d", "1/0", "NaN", "inf/s", "1000001/s"] {
            assert_eq!(parse(text, 1e6).unwrap_err(), "write a rate from 1/d to 1,000,000/s", "{text}");
        }
    }
}

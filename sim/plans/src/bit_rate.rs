//! The rate of a host's line: `512kbit/s`, `2Mbit/s` or `1.5Gbit/s`. Pure.

use std::{fmt, time::Duration};

const UNITS: [(&str, u64); 3] = [("G", 1_000_000_000), ("M", 1_000_000), ("k", 1000)];
/// Below this, one packet would fill a line's queue.
const SLOWEST: BitRate = BitRate(64_000);
const FASTEST: BitRate = BitRate(1_000_000_000_000);

/// Bits a second, in whole thousands.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct BitRate(u64);

impl BitRate {
    pub(crate) fn parse(text: &str) -> Result<Self, String> {
        // Case matters only where "bit" is not spelled out, because `MB/s` and `MBps` would be bytes.
        let lower = text.to_lowercase();
        let spelled = ["bit/s", "bits/s", "bit"].iter().find_map(|unit| lower.strip_suffix(unit));
        let amount = spelled.or_else(|| ["bps", "b/s"].iter().find_map(|unit| text.strip_suffix(unit)));
        let bits = UNITS.iter().find_map(|(prefix, scale)| {
            let amount = amount?.to_lowercase();
            let number: f64 = amount.strip_suffix(&prefix.to_lowercase())?.trim_end().parse().ok()?;
            Some(number * *scale as f64)
        });
        let bits = bits.ok_or("write bits a second, such as 512kbit/s or 2Mbit/s")?;

        if !(SLOWEST.0 as f64..=FASTEST.0 as f64).contains(&bits) {
            return Err(format!("write a rate from {SLOWEST} to {FASTEST}"));
        }
        Ok(Self((bits / 1000.0).round() as u64 * 1000))
    }

    pub(crate) fn time_for(self, bytes: usize) -> Duration {
        Duration::from_secs_f64(8.0 * bytes as f64 / self.0 as f64)
    }

    pub(crate) fn bytes_in(self, time: Duration) -> usize {
        (time.as_secs_f64() * self.0 as f64 / 8.0) as usize
    }
}

impl fmt::Display for BitRate {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (prefix, scale) =
            UNITS.into_iter().find(|(_, scale)| self.0.is_multiple_of(*scale)).unwrap_or(("", 1));
        write!(f, "{}{prefix}bit/s", self.0 / scale)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_rate_is_in_bits_and_what_could_be_bytes_is_refused() {
        for text in ["1500kbit/s", "1.5Mbit/s", "1.5 Mbps", "1.5mbit", "1.5Mb/s", "1.5MBit/s", "0.0015Gbit/s"]
        {
            assert_eq!(BitRate::parse(text).unwrap().to_string(), "1500kbit/s");
        }
        for text in ["", "2", "2M", "2MB/s", "2MBps", "Mbit/s", "1,5Mbit/s"] {
            assert!(BitRate::parse(text).unwrap_err().contains("such as"), "{text}");
        }
        for text in ["0kbit/s", "-2Mbit/s", "NaNMbit/s", "1e30Gbit/s"] {
            assert_eq!(BitRate::parse(text).unwrap_err(), "write a rate from 64kbit/s to 1000Gbit/s");
        }
    }
}

//! The settings of statsd, latencies and warnings: their forms and checks.

use std::time::Duration;

use bruit_config::Config;

use super::{
    check::{at_least, within},
    form::{GoDuration, count},
};

/// Most quantiles that can be shown.
const PERCENTILES_MAX: usize = 16;
/// Bounds of a statsd datagram, bytes: one line fits, and UDP carries it.
const PACKET_SIZES: std::ops::RangeInclusive<usize> = 256..=65_507;
/// Shortest interval between two passes of statsd.
const INTERVAL_MIN: Duration = Duration::from_millis(100);
/// Longest latency window.
const WINDOW_MAX: Duration = Duration::from_secs(7 * 86_400);

/// Longest time before a node judges: it keeps figures of single moments for an hour.
const SETTLED_MAX: Duration = Duration::from_secs(30 * 60);

/// Report invalid settings in `problems`.
pub(super) fn check(config: &Config, problems: &mut Vec<String>) {
    let (statsd, latency) = (&config.statsd, &config.latency);
    at_least("statsd-interval", statsd.interval, INTERVAL_MIN, problems);
    problems.extend(within(count, "statsd-udp-packet-size", statsd.packet_size, PACKET_SIZES));
    at_least("e2e-processing-latency-window-time", latency.window, Duration::from_secs(1), problems);
    if latency.window > WINDOW_MAX {
        let windows = Duration::from_secs(1)..=WINDOW_MAX;
        problems.extend(within(GoDuration, "e2e-processing-latency-window-time", latency.window, windows));
    }
    let alarms = &config.alarms;
    problems.extend(within(count, "warn-failing", alarms.failing, 1..=100));
    problems.extend(within(GoDuration, "warn-after", alarms.settled, Duration::ZERO..=SETTLED_MAX));
    if latency.percentiles.len() > PERCENTILES_MAX {
        problems.push(format!(
            "--e2e-processing-latency-percentile is given {} times: write the {PERCENTILES_MAX} that matter",
            latency.percentiles.len()
        ));
    }
}

/// A number above 0 and up to 1.
pub(super) fn percentile(text: &str) -> Result<f64, String> {
    let number = text.parse::<f64>().ok().filter(|number| *number > 0.0 && *number <= 1.0);
    number.ok_or_else(|| format!("has {text:?} in it: write numbers over 0 and up to 1, as in 0.99,0.95"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::form::{Form, List};

    #[test]
    fn values_are_read_and_shown() {
        assert_eq!(List(percentile).parse("1.0, 0.99,0.5"), Ok(vec![1.0, 0.99, 0.5]));
        assert_eq!(List(percentile).show(&vec![1.0, 0.995]), "1,0.995");
        for text in ["0", "1.1", "-1", "99", "NaN", "x"] {
            assert!(List(percentile).parse(text).unwrap_err().contains("up to 1"), "{text}");
        }
    }

    #[test]
    fn sizes_and_times_have_bounds() {
        let mut config = Config::default();
        config.statsd.interval = Duration::ZERO;
        config.statsd.packet_size = 10;
        config.latency.window = Duration::from_secs(30 * 86_400);
        config.latency.percentiles = vec![0.5; 17];
        (config.alarms.failing, config.alarms.settled) = (0, Duration::from_secs(3600));
        let mut problems = Vec::new();
        check(&config, &mut problems);
        let expected = [
            "--statsd-interval is 0s: write 100ms or more",
            "--statsd-udp-packet-size is 10: write something from 256 to 65507",
            "--e2e-processing-latency-window-time is 720h: write something from 1s to 168h",
            "--warn-failing is 0: write something from 1 to 100",
            "--warn-after is 1h: write something from 0s to 30m",
            "--e2e-processing-latency-percentile is given 17 times: write the 16 that matter",
        ];
        assert_eq!(problems, expected);
    }
}

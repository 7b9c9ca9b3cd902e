//! The part of a core that a slow host's threads get. Pure.

use std::time::Duration;

/// In hundredths of a percent, and never zero.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, derive_more::Display)]
#[display("{}%", f64::from(*_0) / 100.0)]
pub struct CpuShare(u32);

impl CpuShare {
    const WHOLE: u32 = 10_000;

    pub(crate) fn parse(text: &str) -> Result<Self, String> {
        let percent = text.strip_suffix('%').and_then(|number| number.trim().parse::<f64>().ok());
        match percent {
            Some(percent) if (0.01..=100.0).contains(&percent) => Ok(Self((percent * 100.0).round() as u32)),
            _ => Err(format!("{text} is not a share of a core from 0.01% to 100%")),
        }
    }

    /// How long it takes to do what a whole core does in the time of `work`.
    pub fn time_for(self, work: Duration) -> Duration {
        work * Self::WHOLE / self.0
    }
}

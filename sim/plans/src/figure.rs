//! The six figures of a report.

use bruit_wire::human::{count, span};
use serde::Serialize;

/// A figure that a plan can have expectations of.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Figure {
    Lost,
    OnOneDisk,
    Refused,
    Repeated,
    LongestWait,
    CaughtUp,
}

impl Figure {
    pub(crate) const ALL: [Self; 6] =
        [Self::Lost, Self::OnOneDisk, Self::Refused, Self::Repeated, Self::LongestWait, Self::CaughtUp];

    /// Its name in a plan.
    pub(crate) const fn key(self) -> &'static str {
        ["lost", "on_one_disk", "refused", "repeated", "longest_wait", "caught_up"][self as usize]
    }

    pub(crate) const fn label(self) -> &'static str {
        ["lost", "on one disk only", "refused", "repeated", "longest wait", "caught up after"][self as usize]
    }

    pub(crate) const fn is_time(self) -> bool {
        matches!(self, Self::LongestWait | Self::CaughtUp)
    }

    pub(crate) fn show(self, value: u64) -> String {
        match value {
            0 if self.is_time() => "0 s".to_owned(),
            _ if self.is_time() => span(value).replace(" min 0 s", " min"),
            _ => count(value),
        }
    }
}

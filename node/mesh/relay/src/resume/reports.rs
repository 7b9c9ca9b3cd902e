//! When an owner tells a link how far its `#ephemeral` channel has got. Pure.
//!
//! The other end counts its own FINs, so a trickle needs hardly any report. It cannot know what other consumers, policies and
//! commands have taken.
//!
//! A replica reports only what the channel has missed. Its copy passes over messages that the owner may still have, so its position
//! would hide them.

use bruit_broker::Consumed;

use super::messages::Report;

/// After so many messages there is a report in any case, which repairs what the other end has left out.
const UNREPORTED_MAX: u64 = 32;

/// The counts at the last report.
#[derive(Debug, Default)]
pub(crate) struct Reports {
    /// The numbers that were consumed; `None` before the first report.
    consumed: Option<u64>,
    finished: u64,
    missed: u64,
}

impl Reports {
    /// For a link that need not hear of the first `missed` messages.
    pub(crate) fn beyond(missed: u64) -> Self {
        Self { missed, ..Self::default() }
    }

    /// A replica's report, if one is due.
    pub(crate) fn due_of_copy(&mut self, missed: u64) -> Option<Report> {
        let more = missed.saturating_sub(std::mem::replace(&mut self.missed, missed));
        (more > 0).then(|| Report { consumed: Consumed::default(), missed: more })
    }

    /// The report that is due, if any. `finished` counts the FINs of this link, and `missed` is the channel's total.
    pub(crate) fn due(&mut self, consumed: Consumed, finished: u64, missed: u64) -> Option<Report> {
        let (count, own) = (consumed.0.count(), finished - self.finished);
        let is_explained = own < UNREPORTED_MAX && self.consumed.is_some_and(|last| last + own == count);
        if is_explained && missed == self.missed {
            return None;
        }
        let last = std::mem::replace(self, Self { consumed: Some(count), finished, missed });
        Some(Report { consumed, missed: missed.saturating_sub(last.missed) })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_what_the_other_end_cannot_know_is_reported_at_once() {
        let mut reports = Reports::beyond(4);
        let mut due = |below, finished, missed| {
            reports.due(Consumed([(0, below)].into_iter().collect()), finished, missed).map(|it| it.missed)
        };
        assert_eq!(due(10, 0, 4), Some(0));
        assert_eq!(due(13, 3, 4), None);
        assert_eq!(due(14, 3, 4), Some(0));
        assert_eq!(due(14, 3, 9), Some(5));
        assert_eq!(due(54, 43, 9), Some(0));
    }
}

//! When a message was published and when it is due, on a host whose clock may be wrong. Pure.
//!
//! Within one run of the sidecar, the monotonic clock tells a message's age. Across runs only wall clocks can, and the nodes'
//! `Date` corrects this host's. In doubt a message counts as younger, so that its delay does not end early.

use std::time::Duration;

use bruit_broker::millis;
use bruit_http::local::Due;
use bruit_wire::nsq::MessageView;
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

/// The header in which a stamp is stored. It never leaves this host.
pub(super) const STAMP: &str = "bruit.stamp";
/// `Date` has whole seconds and takes time to arrive, so a clock this close to it is the better one.
const TOLERANCE_MS: u64 = 3_000;
/// A stamp that looks older comes from a clock that was not set.
const AGE_MAX_MS: u64 = 366 * 86_400_000;

const IS_COMPARED: u8 = 1;
const IS_ABSOLUTE: u8 = 2;
const IS_OVERRULED: u8 = 4;

#[derive(Debug, Clone, Copy)]
pub(super) struct Now {
    pub(super) instant: Instant,
    pub(super) wall_ms: u64,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Stamp {
    run: u64,
    uptime_ms: u64,
    pub(super) time_ms: u64,
    /// Whether `time_ms` was checked against the mesh's clock.
    is_compared: bool,
    /// Whether this host's clock said otherwise. It was right if the host had been suspended.
    is_overruled: bool,
    pub(super) due: Due,
}

/// A part of a run in which the clock has not jumped. Its stamps are all wrong by the same amount.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub(super) struct Period {
    run: u64,
    /// When the run began, by that clock.
    started_ms: i64,
    is_compared: bool,
}

impl Period {
    pub(super) fn has(self, stamp: Stamp) -> bool {
        let its = stamp.period();
        (its.run, its.is_compared) == (self.run, self.is_compared)
            && its.started_ms.abs_diff(self.started_ms) <= TOLERANCE_MS
    }
}

#[derive(Debug, Clone, Copy)]
pub(super) struct Clock {
    /// Drawn at each start.
    run: u64,
    started: Instant,
    /// The mesh's time at some moment.
    heard: Option<Now>,
}

impl Stamp {
    pub(super) fn of(frame: &[u8]) -> Option<Self> {
        Self::decode(MessageView::parse_frame(frame)?.headers.get(STAMP)?)
    }

    /// `None` if this host and the mesh agreed on the time.
    pub(super) fn doubtful_period(self) -> Option<Period> {
        (!self.is_compared || self.is_overruled).then(|| self.period())
    }

    pub(super) const fn period(self) -> Period {
        let Self { run, is_compared, .. } = self;
        Period { run, started_ms: self.time_ms.wrapping_sub(self.uptime_ms).cast_signed(), is_compared }
    }

    /// Four numbers of 64 bits, little-endian, and the flags. Later releases have to read this, and may append to it.
    pub(super) fn encode(self) -> [u8; 33] {
        let (due, kind) = match self.due {
            Due::After(delay) => (millis(delay), 0),
            Due::At(time_ms) => (time_ms, IS_ABSOLUTE),
        };
        let mut bytes = [0; 33];
        bytes[..32].copy_from_slice(
            [self.run, self.uptime_ms, self.time_ms, due].map(u64::to_le_bytes).as_flattened(),
        );
        bytes[32] = kind
            | if self.is_compared { IS_COMPARED } else { 0 }
            | if self.is_overruled { IS_OVERRULED } else { 0 };
        bytes
    }

    pub(super) fn decode(bytes: &[u8]) -> Option<Self> {
        let number = |index: usize| Some(u64::from_le_bytes(*bytes.get(index * 8..)?.first_chunk()?));
        let (due, flags) = (number(3)?, *bytes.get(32)?);
        Some(Self {
            run: number(0)?,
            uptime_ms: number(1)?,
            time_ms: number(2)?,
            is_compared: flags & IS_COMPARED != 0,
            is_overruled: flags & IS_OVERRULED != 0,
            due: if flags & IS_ABSOLUTE == 0 { Due::After(Duration::from_millis(due)) } else { Due::At(due) },
        })
    }
}

impl Clock {
    pub(super) const fn new(run: u64, started: Instant) -> Self {
        Self { run, started, heard: None }
    }

    pub(super) const fn hear(&mut self, mesh: Now) {
        self.heard = Some(mesh);
    }

    /// The mesh's time, as far as it is known.
    pub(super) fn time_ms(&self, now: Now) -> u64 {
        let of_mesh = self.heard.map(|then| then.wall_ms + millis(now.instant - then.instant));
        of_mesh.filter(|time| time.abs_diff(now.wall_ms) > TOLERANCE_MS).unwrap_or(now.wall_ms)
    }

    pub(super) fn stamp(&self, now: Now, due: Due) -> Stamp {
        let uptime_ms = millis(now.instant - self.started);
        let (time_ms, is_compared) = (self.time_ms(now), self.has_heard());
        Stamp { run: self.run, uptime_ms, time_ms, is_compared, is_overruled: time_ms != now.wall_ms, due }
    }

    pub(super) const fn has_heard(&self) -> bool {
        self.heard.is_some()
    }

    /// What has to be added to a stamp's time, by all that is known now.
    pub(super) fn error_ms(&self, stamp: Stamp, now: Now) -> i64 {
        let published_ms = self.time_ms(now).saturating_sub(self.age_ms(stamp, now));
        let error_ms = published_ms.wrapping_sub(stamp.time_ms).cast_signed();
        if error_ms.unsigned_abs() > TOLERANCE_MS { error_ms } else { 0 }
    }

    pub(super) fn age_ms(&self, stamp: Stamp, now: Now) -> u64 {
        let uptime_ms = millis(now.instant - self.started);
        if stamp.run == self.run {
            return uptime_ms.saturating_sub(stamp.uptime_ms);
        }

        // An unchecked clock may have been as wrong then as it is now.
        let by_host = now.wall_ms.checked_sub(stamp.time_ms).filter(|_| !stamp.is_compared);
        let by_mesh = self.time_ms(now).checked_sub(stamp.time_ms);
        let age = by_host.into_iter().chain(by_mesh).min();
        age.filter(|age| stamp.is_compared || *age <= AGE_MAX_MS).unwrap_or(0).max(uptime_ms)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TODAY: u64 = 1_800_000_000_000;
    const HOUR: u64 = 3_600_000;

    #[test]
    fn the_stored_form_stays_as_it_is() {
        let stamp = Stamp {
            run: 1,
            uptime_ms: 2,
            time_ms: 3,
            is_compared: true,
            is_overruled: false,
            due: Due::At(4),
        };
        let bytes = b"\x01\0\0\0\0\0\0\0\x02\0\0\0\0\0\0\0\x03\0\0\0\0\0\0\0\x04\0\0\0\0\0\0\0\x03";
        assert_eq!((&stamp.encode(), Stamp::decode(bytes)), (bytes, Some(stamp)));
        assert_eq!(Stamp::decode(&bytes[..32]), None);
    }

    #[test]
    fn setting_the_clock_does_not_age_a_message() {
        let instant = Instant::now();
        let clock = Clock::new(1, instant);
        let stamp = clock.stamp(Now { instant, wall_ms: 0 }, Due::NOW);
        let later = Now { instant: instant + Duration::from_secs(5), wall_ms: TODAY };
        assert_eq!(clock.age_ms(stamp, later), 5_000);
    }

    #[test]
    fn a_publish_after_a_suspension_is_corrected_apart_from_earlier_ones() {
        let instant = Instant::now();
        let [before, after] = [TODAY, TODAY + HOUR].map(|wall_ms| Now { instant, wall_ms });
        let mut clock = Clock::new(1, instant);
        let first = clock.stamp(before, Due::NOW).doubtful_period().unwrap();
        clock.hear(before);
        assert!(clock.stamp(before, Due::NOW).doubtful_period().is_none());

        let stamp = Stamp::decode(&clock.stamp(after, Due::NOW).encode()).unwrap();
        clock.hear(after);
        assert!(stamp.doubtful_period().is_some() && !first.has(stamp));
        assert_eq!(clock.error_ms(stamp, after), HOUR.cast_signed());
    }

    #[test]
    fn an_hour_passes_between_two_runs() {
        let instant = Instant::now();
        for (case, then, now, age) in [
            ("right", TODAY, TODAY + HOUR, HOUR),
            ("unset at this boot", TODAY, 0, HOUR),
            ("unset at that boot", 0, TODAY + HOUR, 0),
            ("always behind", TODAY - 9 * HOUR, TODAY - 8 * HOUR, HOUR),
            ("always ahead", TODAY + 8 * HOUR, TODAY + 9 * HOUR, HOUR),
            ("ahead at this boot", TODAY, TODAY + 9 * HOUR, HOUR),
        ] {
            let stamp = Clock::new(1, instant).stamp(Now { instant, wall_ms: then }, Due::NOW);
            let mut clock = Clock::new(2, instant);
            clock.hear(Now { instant, wall_ms: TODAY + HOUR });
            assert_eq!(clock.age_ms(stamp, Now { instant, wall_ms: now }), age, "{case}");
        }
    }
}

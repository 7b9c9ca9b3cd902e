//! How many requests an application gets at a time. Pure.
//!
//! The limit begins at the setting, since nothing tells long jobs from an overloaded application before the first answers. It
//! halves when the application says or shows that it has too many, and then rises by a step for each round of successes.
//!
//! A time-out comes late: by then a server with one worker has a whole line of requests that it will work on in vain. So the limit
//! also follows Little's law. If `n` requests succeed while one takes `t`, the application gets through `n / t` in a second, and is
//! given no more than it gets through in three quarters of their time limit.
//!
//! After a pause, a [`Ramp`] leads from one request back to the limit.

use std::time::Duration;

use tokio::time::Instant;

use super::{Request, Serial};

/// The rounds of successes in which the limit rises from 1 to the setting, at most.
const STEPS: usize = 16;
/// How often a ramp doubles while nothing fails, so that long jobs do not make it long.
const DOUBLES_EVERY: Duration = Duration::from_secs(1);

#[derive(Debug, Default)]
pub(super) struct Limit {
    setting: usize,
    most: usize,
    /// Successes since the limit last changed.
    in_round: usize,
    /// Requests up to this one were sent before the limit was last halved. Their failures are no news.
    halved_after: Serial,
    /// How long a request takes that waits for no other, as far as recent ones show.
    shortest: Option<Duration>,
    ramp: Option<Ramp>,
}

/// Allows one request at first, and one more for each success.
#[derive(Debug)]
struct Ramp {
    /// Its first request. Earlier ones do not count against it.
    first: Option<Serial>,
    successes: usize,
    /// Whether it also doubles with time, and since when.
    trusts_silence: bool,
    since: Option<Instant>,
}

/// The circumstances of a success.
#[derive(Debug, Clone, Copy)]
pub(super) struct Load {
    pub(super) others_open: usize,
    pub(super) time_limit: Duration,
}

impl Limit {
    pub(super) fn new(setting: usize) -> Self {
        Self { setting, most: setting, ..Self::default() }
    }

    pub(super) const fn most(&self) -> usize {
        self.most
    }

    /// How many requests may join those that are `open`.
    pub(super) fn room(&self, open: impl ExactSizeIterator<Item = Serial>, now: Instant) -> usize {
        let room = self.most.saturating_sub(open.len());
        let Some(ramp) = &self.ramp else { return room };
        let on_ramp = open.filter(|serial| ramp.first.is_some_and(|first| *serial >= first)).count();
        room.min(ramp.width(now).saturating_sub(on_ramp))
    }

    /// When there will be more room, if nothing else happens.
    pub(super) fn widens_at(&self, now: Instant) -> Option<Instant> {
        let ramp = self.ramp.as_ref().filter(|ramp| ramp.width(now) < self.most)?;
        Some(ramp.since? + DOUBLES_EVERY * (ramp.doublings(now) + 1))
    }

    /// Go back to one request. If it `trusts_silence`, requests that merely stay open make room for more.
    pub(super) const fn start_over(&mut self, trusts_silence: bool) {
        self.ramp = Some(Ramp { first: None, successes: 0, trusts_silence, since: None });
    }

    pub(super) fn sent(&mut self, serial: Serial, now: Instant) {
        if let Some(ramp) = self.ramp.as_mut().filter(|ramp| ramp.first.is_none()) {
            (ramp.first, ramp.since) = (Some(serial), ramp.trusts_silence.then_some(now));
        }
    }

    /// Note that the request `serial` was one too many. `newest` is the last one that was sent.
    pub(super) fn halve(&mut self, serial: Serial, newest: Serial) {
        if serial > self.halved_after {
            (self.most, self.in_round, self.halved_after) = (self.most.div_ceil(2), 0, newest);
        }
    }

    /// Note the success of a request, after `successes` others in all.
    pub(super) fn succeeded(&mut self, request: &Request, successes: u64, load: Load, now: Instant) {
        if let Some(ramp) =
            self.ramp.as_mut().filter(|ramp| ramp.first.is_some_and(|it| request.serial >= it))
        {
            ramp.successes += 1;
            ramp.since.get_or_insert(now);
        }
        self.ramp.take_if(|ramp| ramp.width(now) >= self.setting);

        let took = now - request.sent;
        let meanwhile = u128::from(successes - request.successes + 1);
        let bearable = meanwhile * (load.time_limit * 3 / 4).as_micros() / took.as_micros().max(1);
        let bearable = usize::try_from(bearable).unwrap_or(usize::MAX).max(1);
        // Jobs that are all long, or that have the application to themselves, get no shorter under a lower limit.
        let has_queued = self.shortest.is_some_and(|shortest| took > shortest * 3 / 2);
        let is_loaded = load.others_open >= self.most / 2;
        // It creeps up, so that one quick answer does not stand for all that follow.
        self.shortest = Some(self.shortest.map_or(took, |shortest| took.min(shortest + took / 16)));

        self.in_round += 1;
        if bearable < self.most && has_queued && is_loaded {
            (self.most, self.in_round) = (bearable, 0);
        } else if self.in_round >= self.most && (bearable > self.most || !has_queued) {
            (self.most, self.in_round) = ((self.most + self.setting.div_ceil(STEPS)).min(self.setting), 0);
        }
        debug_assert!((1..=self.setting).contains(&self.most));
    }
}

impl Ramp {
    fn width(&self, now: Instant) -> usize {
        (1 + self.successes).saturating_mul(1 << self.doublings(now))
    }

    fn doublings(&self, now: Instant) -> u32 {
        // Beyond any setting.
        const ENOUGH: u128 = 16;
        let elapsed = self.since.map_or(Duration::ZERO, |since| now - since);
        (elapsed.as_millis() / DOUBLES_EVERY.as_millis()).min(ENOUGH) as u32
    }
}

//! What a link carries so that a channel can resume. Pure.
//!
//! ```text
//! open      ... | ranges | microseconds                what the channel has consumed, and since when its node has it
//! tell      134 length u16 | missed | ranges           a report, in postcard
//! ```
//!
//! [`Tell`](bruit_wire::relay::Tell) reads a report as `Later`.

use std::time::Duration;

use bruit_broker::Consumed;
use bruit_wire::relay::Ask;
use serde::{Deserialize, Serialize};

const REPORT: u8 = 134;

/// So many fit an open. The messages of further ranges are delivered again.
const RANGES_MAX: usize = 128;

/// Each range as its distance from the one before, and its length. Small numbers take few bytes.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Ranges(Vec<(u64, u64)>);

impl Ranges {
    /// The lowest `most` of them.
    pub(crate) fn of(consumed: &Consumed, most: usize) -> Self {
        let mut last = 0;
        let relative = |(first, end)| (first - std::mem::replace(&mut last, end), end - first);
        Self(consumed.0.iter().take(most).map(relative).collect())
    }

    pub(crate) fn consumed(&self) -> Consumed {
        let mut end = 0_u64;
        let absolute = |(distance, length): &(u64, u64)| {
            let first = end.saturating_add(*distance);
            end = first.saturating_add(*length);
            (first, end)
        };
        Consumed(self.0.iter().map(absolute).collect())
    }
}

/// What an owner says of its channel.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Report {
    pub(crate) consumed: Consumed,
    /// The messages that it has missed since the last report.
    pub(crate) missed: u64,
}

impl Report {
    pub(crate) fn put(&self, out: &mut Vec<u8>) {
        let body = encode(&(self.missed, Ranges::of(&self.consumed, RANGES_MAX)));
        out.push(REPORT);
        out.extend((body.len() as u16).to_le_bytes());
        out.extend(body);
    }

    /// Read a whole tell. `None` if it is of another kind.
    pub(crate) fn parse(tell: &[u8]) -> Option<Self> {
        let [REPORT, _, _, body @ ..] = tell else { return None };
        let (missed, ranges): (u64, Ranges) = postcard::from_bytes(body).ok()?;
        Some(Self { consumed: ranges.consumed(), missed })
    }
}

/// What a caller says of the channel that it resumes.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Resuming {
    pub(crate) consumed: Consumed,
    /// For how long its node has had the channel without a break. Zero if the open ends before it.
    pub(crate) listening: Duration,
}

pub(crate) fn end_of_open(Resuming { consumed, listening }: &Resuming) -> Vec<u8> {
    encode(&(Ranges::of(consumed, RANGES_MAX), u64::try_from(listening.as_micros()).unwrap_or(u64::MAX)))
}

/// `None` if the caller does not resume.
pub(crate) fn parse_end_of_open(bytes: &[u8]) -> Option<Resuming> {
    let (ranges, rest): (Ranges, _) = postcard::take_from_bytes(bytes).ok()?;
    let listening = Duration::from_micros(postcard::from_bytes(rest).unwrap_or(0));
    Some(Resuming { consumed: ranges.consumed(), listening })
}

pub(crate) fn age(age: Duration) -> Vec<u8> {
    bytes_of(Ask::Age(u64::try_from(age.as_micros()).unwrap_or(u64::MAX)))
}

pub(crate) fn bytes_of(ask: Ask) -> Vec<u8> {
    let mut bytes = Vec::new();
    ask.put(&mut bytes);
    bytes
}

pub(crate) fn encode(value: &impl Serialize) -> Vec<u8> {
    postcard::to_vec(value).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use bruit_wire::relay::{OPEN_MAX, Tell};

    use super::*;

    #[test]
    fn the_bytes_never_change_and_the_plain_decoder_skips_a_report() {
        let report = Report { consumed: Consumed([(0, 5), (7, 8)].into_iter().collect()), missed: 3 };
        let mut tell = Vec::new();
        report.put(&mut tell);
        assert_eq!(tell, [134, 6, 0, 3, 2, 0, 5, 2, 1]);
        assert_eq!(Tell::decode(&tell), Ok(Some((Tell::Later, tell.len()))));
        assert_eq!(Report::parse(&tell), Some(report));

        let ask = age(Duration::from_micros(258));
        assert_eq!(ask, [132, 8, 0, 2, 1, 0, 0, 0, 0, 0, 0]);
        assert_eq!(Ask::decode(&ask), Ok(Some((Ask::Age(258), ask.len()))));
        assert_eq!(bytes_of(Ask::Goodbye), [133, 0, 0]);
    }

    #[test]
    fn any_position_fits_an_open_and_none_is_not_an_empty_one() {
        let scattered = Consumed((0..255_u64).map(|it| (it << 56, (it << 56) + (1 << 55))).collect());
        let bytes = end_of_open(&Resuming { consumed: scattered, listening: Duration::MAX });
        assert!(1_288 + bytes.len() <= OPEN_MAX);
        assert_eq!(parse_end_of_open(&bytes).unwrap().consumed.first_wanted(), Some(1 << 55));

        let new = Resuming { listening: Duration::from_secs(3), ..Resuming::default() };
        assert_eq!(parse_end_of_open(&end_of_open(&new)), Some(new));
        assert_eq!(parse_end_of_open(&[0]), Some(Resuming::default()), "it may end behind the ranges");
        assert_eq!(parse_end_of_open(&[]), None);
    }
}

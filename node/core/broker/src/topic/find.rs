//! Searches a topic from its newest message backwards, a part at a time. There is no index: it reads every message.

use std::{io, time::Duration};

use bruit_wire::nsq::MessageView;
use tokio::time::Instant;

use super::history::Selector;
use crate::{topic::parts::Messages, turns::Turns};

/// Most stretches that one sweep goes through. Each costs a read.
const SPANS_MAX: usize = 16 * 1024;
/// What a read costs at least, in bytes.
const READ_MIN: usize = 4096;
/// After so many messages, a thread that waits for this core gets it. Otherwise each step of a publish waits for a whole time slice.
const TURN: u64 = 64;
/// A sweep ends after this time, so that a busy host still answers before its asker gives up.
const SWEEP_MAX: Duration = Duration::from_secs(1);

/// How far a search has got.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
pub struct Sweep {
    /// How many messages it has looked at.
    pub messages: u64,
    /// About how many bytes it has read.
    pub bytes: usize,
    /// The number below which it has to go on. `None` if it has reached the oldest message, or was told to end.
    pub rest: Option<u64>,
}

impl Messages<'_> {
    /// Call `take` with the selected messages whose numbers are `below` one, newest first, until it returns false or about
    /// `bytes` are read. A message of the wanted time and number may have any content if it `is_also_meant`.
    ///
    /// # Errors
    /// The disk cannot be read.
    pub async fn search_back(
        &self,
        wanted: &Selector,
        is_also_meant: impl Fn(u64, &MessageView<'_>) -> bool,
        (below, bytes): (u64, usize),
        mut take: impl FnMut(u64, &MessageView<'_>) -> bool,
    ) -> io::Result<Sweep> {
        let mut ranges = self.topic.history().between(wanted).await;
        ranges.remove(below, u64::MAX);
        let (mut sweep, began) = (Sweep::default(), Instant::now());
        let Some(((lowest, _), (_, end))) = ranges.iter().next().zip(ranges.iter().last()) else {
            return Ok(sweep);
        };

        let fits = wanted.matcher();
        let mut turns = Turns::new(wanted.only.as_deref());
        let spans = self.topic.with_tail(|tail| tail.spans_below(end, SPANS_MAX));
        for span in spans.iter().take_while(|span| span.end() > lowest) {
            if sweep.bytes >= bytes || began.elapsed() >= SWEEP_MAX {
                return Ok(Sweep { rest: Some(span.end().min(end)), ..sweep });
            }
            let inside = Vec::from_iter(ranges.within(span.first, span.end()));
            let Some(((first, _), (_, end))) = inside.first().zip(inside.last()) else { continue };
            let browsed =
                self.browse(*first, usize::try_from(end - first).unwrap_or(usize::MAX), usize::MAX).await?;

            sweep.bytes += READ_MIN;
            let is_meant = |sequence| sequence < *end && (inside.len() == 1 || ranges.contains(sequence));
            for (sequence, frame) in browsed.messages.iter().rev().filter(|(sequence, _)| is_meant(*sequence))
            {
                let Some(message) = MessageView::parse_frame(frame) else { continue };
                sweep.messages += 1;
                if sweep.messages.is_multiple_of(TURN) {
                    std::thread::yield_now();
                }
                sweep.bytes += frame.len();
                turns.count(frame.len()).await;
                if (fits(&message) || is_also_meant(*sequence, &message)) && !take(*sequence, &message) {
                    return Ok(sweep);
                }
            }
            // What is in memory is read without a pause, and other questions share this thread.
            tokio::task::yield_now().await;
        }
        let last = spans.last().filter(|last| spans.len() == SPANS_MAX && last.first > lowest);
        Ok(Sweep { rest: last.map(|last| last.first), ..sweep })
    }
}

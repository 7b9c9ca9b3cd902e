//! Messages of one topic that wait for the next commit, already encoded as the wire frames to journal and deliver.

use std::sync::Arc;

use bruit_consumer::Signal;
use bruit_journal::Span;
use bruit_policy::Dedupe;
use bruit_wire::{MessageId, nsq};
use bytes::{Bytes, BytesMut};

use super::dedupe::DedupeWindow;

/// A record takes no further publish once it holds this many bytes. This bounds what one damaged byte can cost.
const RECORD_SOFT_MAX: usize = 256 * 1024;

/// The staging buffer.
#[derive(Debug)]
pub(crate) struct Stage {
    node: u16,
    frames: BytesMut,
    /// Frames of the parts before the last one.
    full: Vec<Bytes>,
    /// Bytes in `full`.
    base: usize,
    parts: Vec<Part>,
    /// The sequence number of the next message.
    next: u64,
    /// The batch that will take the staged messages; 0 if there are none.
    pub(crate) batch: u64,
    waiters: Vec<Arc<Signal>>,
    /// Deferred messages that may still be staged before the waiting ones must be counted again.
    pub(crate) deferrable: usize,
    /// Whether the topic is deleted and takes no more messages.
    pub(crate) closed: bool,
    /// Finds publishes that repeat an earlier one, if the topic has such a policy.
    pub(crate) dedupe: Option<Box<DedupeWindow>>,
}

/// Messages that become one record.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Part {
    span: Span,
    /// Due time in ms since the epoch; 0 if not deferred.
    due: u64,
    /// Where the frames end in the buffer, bytes.
    end: usize,
}

/// The content of a staging buffer, taken for a commit.
#[derive(Debug)]
pub(crate) struct Staged {
    frames: Vec<Bytes>,
    parts: Vec<Part>,
    /// Woken after the commit.
    pub(crate) waiters: Vec<Arc<Signal>>,
}

impl Stage {
    pub(crate) fn new(node: u16, next: u64) -> Self {
        Self {
            node,
            frames: BytesMut::new(),
            full: Vec::new(),
            base: 0,
            parts: Vec::new(),
            next,
            batch: 0,
            waiters: Vec::new(),
            deferrable: 0,
            closed: false,
            dedupe: None,
        }
    }

    /// Leave out publishes that repeat an earlier one, or no longer.
    pub(crate) fn follow(&mut self, policy: Option<Arc<Dedupe>>, secret: &[u8; 16]) {
        let is_known = self.dedupe.as_ref().map(|dedupe| &dedupe.policy) == policy.as_ref();
        if !is_known {
            self.dedupe = policy.map(|policy| Box::new(DedupeWindow::new(policy, *secret)));
        }
    }

    pub(crate) const fn next(&self) -> u64 {
        self.next
    }

    /// Stage `bodies` as one unit: they go into one record, of which a crash keeps all or nothing.
    pub(crate) fn push<'a>(&mut self, timestamp: i64, due: u64, bodies: impl Iterator<Item = &'a [u8]>) {
        let fits = self.parts.last().is_some_and(|part| {
            let start = self.parts.iter().nth_back(1).map_or(0, |part| part.end);
            part.due == due && part.end - start < RECORD_SOFT_MAX
        });
        if !fits {
            if self.frames.len() >= RECORD_SOFT_MAX / 2 {
                self.turn(0);
            }
            let span = Span { first: self.next, count: 0 };
            self.parts.push(Part { span, due, end: self.base + self.frames.len() });
        }
        let before = self.next;
        for body in bodies {
            let id = MessageId::new(self.node, self.next);
            nsq::put_message(&mut self.frames, timestamp, 1, id, body);
            self.next += 1;
        }
        let count = self.next - before;
        if due > 0 {
            self.deferrable = self.deferrable.saturating_sub(count as usize);
        }
        if let Some(part) = self.parts.last_mut() {
            part.span.count += u32::try_from(count).unwrap_or(u32::MAX);
            part.end = self.base + self.frames.len();
        }
    }

    /// Reserve room for `count` messages whose bodies take `bytes` in total, so that staging them moves no memory.
    pub(crate) fn reserve(&mut self, count: usize, bytes: usize) {
        let begins = self.parts.iter().nth_back(1).map_or(0, |part| part.end);
        if self.parts.last().is_some_and(|part| part.end - begins >= RECORD_SOFT_MAX) {
            self.turn(bytes + count * nsq::MESSAGE_OVERHEAD);
        }
        self.frames.reserve(bytes + count * nsq::MESSAGE_OVERHEAD);
    }

    /// Begin another buffer, since the next message begins another record.
    fn turn(&mut self, room: usize) {
        if !self.frames.is_empty() {
            let next = BytesMut::with_capacity(RECORD_SOFT_MAX + room.max(64 * 1024));
            let full = std::mem::replace(&mut self.frames, next);
            self.base += full.len();
            self.full.push(full.freeze());
        }
    }

    /// Number of staged bytes.
    pub(crate) fn bytes(&self) -> usize {
        self.base + self.frames.len()
    }

    /// Wake `signal` once the batch is settled.
    pub(crate) fn wait(&mut self, signal: &Arc<Signal>) {
        // One connection often publishes several times in a row.
        if self.waiters.last().is_none_or(|last| !Arc::ptr_eq(last, signal)) {
            self.waiters.push(Arc::clone(signal));
        }
    }

    /// Take everything for a commit.
    pub(crate) fn take(&mut self) -> Staged {
        self.batch = 0;
        self.base = 0;
        let mut frames = std::mem::take(&mut self.full);
        frames.push(self.frames.split().freeze());
        Staged { frames, parts: std::mem::take(&mut self.parts), waiters: std::mem::take(&mut self.waiters) }
    }
}

impl Staged {
    /// Bytes of all frames.
    pub(crate) fn bytes(&self) -> usize {
        self.frames.iter().map(Bytes::len).sum()
    }

    /// The future records: sequence numbers, due time and frames of each.
    pub(crate) fn parts(&self) -> impl Iterator<Item = (Span, u64, Bytes)> + '_ {
        let (mut start, mut base, mut buffers) = (0, 0, self.frames.iter().peekable());
        self.parts.iter().filter(|part| part.span.count > 0).map(move |part| {
            while let Some(buffer) = buffers.next_if(|buffer| base + buffer.len() <= start) {
                base += buffer.len();
            }
            let buffer = buffers.peek().expect("parts end where frames end");
            let frames = buffer.slice(start - base..part.end - base);
            start = part.end;
            (part.span, part.due, frames)
        })
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn one(body: &[u8]) -> impl Iterator<Item = &[u8]> {
        std::iter::once(body)
    }

    #[test]
    fn publishes_share_a_record_until_it_is_large() {
        let mut stage = Stage::new(7, 100);
        let body = vec![b'x'; 100 * 1024];
        for _ in 0..5 {
            stage.push(1, 0, one(&body));
        }
        let staged = stage.take();
        let spans: Vec<_> =
            staged.parts().map(|(span, _, frames)| (span.first, span.count, frames.len())).collect();
        let frame = body.len() + nsq::MESSAGE_OVERHEAD;
        assert_eq!(spans, [(100, 3, 3 * frame), (103, 2, 2 * frame)]);
    }

    #[test]
    fn one_unit_is_never_cut() {
        let mut stage = Stage::new(7, 1);
        let bodies = vec![vec![b'x'; 64 * 1024]; 16];
        stage.push(1, 0, bodies.iter().map(Vec::as_slice));
        stage.push(1, 0, one(b"y"));
        let counts: Vec<_> = stage.take().parts().map(|(span, ..)| span.count).collect();
        assert_eq!(counts, [16, 1]);
    }

    #[test]
    fn another_due_time_is_another_record() {
        let mut stage = Stage::new(7, 1);
        for due in [0, 5, 5, 6, 0] {
            stage.push(1, due, one(b"x"));
        }
        let parts: Vec<_> =
            stage.take().parts().map(|(span, due, _)| (span.first, span.count, due)).collect();
        assert_eq!(parts, [(1, 1, 0), (2, 2, 5), (4, 1, 6), (5, 1, 0)]);
    }

    proptest! {
        /// Whichever buffers they went through, reserved or not.
        #[test]
        fn every_part_has_the_frames_of_its_messages(
            publishes in prop::collection::vec((1..4_usize, 0..200_000_usize, 0..3_u64, any::<bool>()), 0..30),
        ) {
            let mut stage = Stage::new(7, 1);
            let mut expected = Vec::new();
            for &(count, len, due, reserves) in &publishes {
                let body = vec![u8::try_from(expected.len() % 251).unwrap(); len];
                if reserves {
                    stage.reserve(count, count * len);
                }
                stage.push(1, due, std::iter::repeat_n(body.as_slice(), count));
                expected.extend(std::iter::repeat_n((due, body), count));
            }
            let staged = stage.take();
            let mut left = expected.iter();
            let mut next = 1;
            for (span, due, frames) in staged.parts() {
                prop_assert_eq!(span.first, next);
                next = span.end();
                let mut rest = &frames[..];
                for (expected_due, body) in left.by_ref().take(span.count as usize) {
                    let (frame, behind) = rest.split_at(nsq::message_frame_len(rest).unwrap());
                    prop_assert_eq!((due, nsq::MessageView::parse_frame(frame).unwrap().body), (*expected_due, &body[..]));
                    rest = behind;
                }
                prop_assert!(rest.is_empty());
            }
            prop_assert!(left.next().is_none());
            prop_assert_eq!(staged.bytes(), expected.iter().map(|(_, body)| body.len() + nsq::MESSAGE_OVERHEAD).sum::<usize>());
        }
    }
}

//! Messages of one topic that wait for the next commit, already encoded as the wire frames to journal and deliver.

use std::sync::Arc;

use bruit_delivery::{Signal, tail::Committed};
use bruit_journal::Span;
use bruit_policy::Dedupe;
use bruit_wire::{
    MessageId,
    nsq::{self, Content},
};
use bytes::BytesMut;

use super::{dedupe::DedupeWindow, key_room::KeyRoom};

/// A record takes no further publish once it holds this many bytes. This bounds what one damaged byte can cost.
const RECORD_SOFT_MAX: usize = 256 * 1024;

/// The staging buffer.
#[derive(Debug, Default)]
pub(crate) struct Stage {
    node: u16,
    /// The records that are complete, and their size in bytes.
    parts: Vec<Committed>,
    parts_len: usize,
    /// The record that is being filled: its frames, the number of its first message, and what they have in common.
    frames: BytesMut,
    first: u64,
    kind: RecordKind,
    /// Size of the previous record, which is the best guess for the next one.
    expected_len: usize,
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

/// What all messages of a record have in common.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct RecordKind {
    /// When they are due, in ms since the epoch; 0 for at once.
    pub(crate) due: u64,
    /// Whether their frames have header blocks.
    pub(crate) has_headers: bool,
}

/// The content of a staging buffer, taken for a commit.
#[derive(Debug)]
pub(crate) struct Staged {
    /// The records to write. The commit loop fills in their places.
    pub(crate) parts: Vec<Committed>,
    /// Woken after the commit.
    pub(crate) waiters: Vec<Arc<Signal>>,
}

impl Stage {
    pub(crate) fn new(node: u16, next: u64) -> Self {
        Self { node, first: next, next, ..Self::default() }
    }

    /// Leave out publishes that repeat an earlier one, or no longer.
    pub(crate) fn follow(&mut self, policy: Option<Arc<Dedupe>>, secret: &[u8; 16], room: &Arc<KeyRoom>) {
        match (&mut self.dedupe, policy) {
            (Some(window), Some(policy)) if window.policy.keys == policy.keys => window.resize(policy),
            (window, policy) => {
                *window = policy.map(|policy| Box::new(DedupeWindow::new(policy, *secret, room.hold())))
            }
        }
    }

    pub(crate) const fn next(&self) -> u64 {
        self.next
    }

    /// Leave out the numbers below `next`.
    pub(crate) fn skip_to(&mut self, next: u64) {
        debug_assert!(next >= self.next, "numbers never go back");
        self.end_record();
        (self.first, self.next) = (next, next);
    }

    /// Stage `messages` as one unit: they go into one record, of which a crash keeps all or nothing.
    pub(crate) fn push<'a>(
        &mut self,
        timestamp: i64,
        kind: RecordKind,
        messages: impl Iterator<Item = impl Into<Content<'a>>>,
    ) {
        if kind != self.kind {
            self.end_record();
            self.kind = kind;
        }
        self.reserve(0, 0);
        let before = self.next;
        for content in messages.map(Into::into) {
            let id = MessageId::new(self.node, self.next);
            if kind.has_headers {
                nsq::put_message_with_headers(&mut self.frames, timestamp, 1, id, content);
            } else {
                debug_assert!(content.headers.is_empty(), "they would be lost");
                nsq::put_message(&mut self.frames, timestamp, 1, id, content.body);
            }
            self.next += 1;
        }
        if kind.due > 0 {
            self.deferrable = self.deferrable.saturating_sub((self.next - before) as usize);
        }
        if self.frames.len() >= RECORD_SOFT_MAX {
            self.end_record();
        }
    }

    /// Reserve room for `count` messages whose bodies take `bytes` in total, so that staging them moves no memory.
    pub(crate) fn reserve(&mut self, count: usize, bytes: usize) {
        let needed = bytes + count * nsq::MESSAGE_OVERHEAD;
        self.frames.reserve(needed.max(std::mem::take(&mut self.expected_len)));
    }

    fn end_record(&mut self) {
        let Some(span) = Span::over(self.first, self.next).next() else { return };
        let frames = self.frames.split().freeze();
        self.first = self.next;
        self.parts_len += frames.len();
        self.expected_len = frames.len().min(2 * RECORD_SOFT_MAX);
        self.parts.push(Committed { span, due: self.kind.due, frames, run: None });
    }

    /// Number of staged bytes.
    pub(crate) fn bytes(&self) -> usize {
        self.parts_len + self.frames.len()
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
        self.end_record();
        (self.batch, self.parts_len) = (0, 0);
        Staged { parts: std::mem::take(&mut self.parts), waiters: std::mem::take(&mut self.waiters) }
    }
}

impl Staged {
    /// Bytes of all frames.
    pub(crate) fn bytes(&self) -> usize {
        self.parts.iter().map(|part| part.frames.len()).sum()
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
            stage.push(1, RecordKind { due: 0, has_headers: false }, one(&body));
        }
        let staged = stage.take();
        let spans: Vec<_> = staged
            .parts
            .iter()
            .map(|Committed { span, frames, .. }| (span.first, span.count, frames.len()))
            .collect();
        let frame = body.len() + nsq::MESSAGE_OVERHEAD;
        assert_eq!(spans, [(100, 3, 3 * frame), (103, 2, 2 * frame)]);
    }

    #[test]
    fn one_unit_is_never_cut() {
        let mut stage = Stage::new(7, 1);
        let bodies = vec![vec![b'x'; 64 * 1024]; 16];
        stage.push(1, RecordKind { due: 0, has_headers: false }, bodies.iter().map(Vec::as_slice));
        stage.push(1, RecordKind { due: 0, has_headers: false }, one(b"y"));
        let counts: Vec<_> = stage.take().parts.iter().map(|part| part.span.count).collect();
        assert_eq!(counts, [16, 1]);
    }

    #[test]
    fn another_due_time_is_another_record() {
        let mut stage = Stage::new(7, 1);
        for due in [0, 5, 5, 6, 0] {
            stage.push(1, RecordKind { due, has_headers: false }, one(b"x"));
        }
        let parts: Vec<_> = stage
            .take()
            .parts
            .into_iter()
            .map(|Committed { span, due, .. }| (span.first, span.count, due))
            .collect();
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
                stage.push(1, RecordKind { due, has_headers: false }, std::iter::repeat_n(body.as_slice(), count));
                expected.extend(std::iter::repeat_n((due, body), count));
            }
            let staged = stage.take();
            let mut left = expected.iter();
            let mut next = 1;
            for &Committed { span, due, ref frames, .. } in &staged.parts {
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

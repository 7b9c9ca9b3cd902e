//! A message as the frame that carries it to a consumer. The journal stores the same frame, so a delivery copies
//! bytes and formats nothing.
//!
//! ```text
//!  0   4  size, which counts all that follows it
//!  4   3  h, the length of the header block
//!  7   1  frame type, 2
//!  8   8  timestamp, nanoseconds since 1970, set when published
//! 16   2  attempts, 1 on the first delivery
//! 18  16  id, lower-case hex
//! 34   h  [headers](super::Headers)
//!      n  body
//! ```
//!
//! With h = 0 this is NSQ's frame, and NSQ's clients get no other. No publisher controls h, so no body can pass for headers.
//!
//! **Invariant:** the frames of a journal record, and so of any slice of one, all have a header block, or none has.

use super::{Content, FrameType, Headers};
use crate::{MessageId, id::SEQUENCE_MASK};
use bytes::BytesMut;

/// The bytes of a message's frame that are neither headers nor body.
pub const MESSAGE_OVERHEAD: usize = 34;

const ATTEMPTS_OFFSET: usize = 16;
const ID_OFFSET: usize = 18;

/// Append the frame of a message. `timestamp` is nanoseconds since 1970. `body` must be shorter than 2 GiB less
/// the overhead, which the decoder's `max_msg_size` ensures.
#[inline]
pub fn put_message(out: &mut BytesMut, timestamp: i64, attempts: u16, id: MessageId, body: &[u8]) {
    debug_assert!(body.len() <= i32::MAX as usize - MESSAGE_OVERHEAD);
    out.reserve(MESSAGE_OVERHEAD + body.len());
    out.extend_from_slice(&((body.len() + MESSAGE_OVERHEAD - 4) as u32).to_be_bytes());
    out.extend_from_slice(&(FrameType::Message as u32).to_be_bytes());
    out.extend_from_slice(&timestamp.to_be_bytes());
    out.extend_from_slice(&attempts.to_be_bytes());
    out.extend_from_slice(&id.to_hex());
    out.extend_from_slice(body);
}

/// Like [`put_message`], for a frame with a header block. That is padding if there are no headers.
pub fn put_message_with_headers(
    out: &mut BytesMut,
    timestamp: i64,
    attempts: u16,
    id: MessageId,
    content: Content<'_>,
) {
    let headers = if content.headers.as_bytes().is_empty() { Headers::PADDING } else { content.headers };
    let block = headers.as_bytes();
    let len = MESSAGE_OVERHEAD + block.len() + content.body.len();
    debug_assert!(len <= i32::MAX as usize && block.len() < 1 << 24);
    out.reserve(len);
    out.extend_from_slice(&((len - 4) as u32).to_be_bytes());
    out.extend_from_slice(&((block.len() as u32) << 8 | FrameType::Message as u32).to_be_bytes());
    out.extend_from_slice(&timestamp.to_be_bytes());
    out.extend_from_slice(&attempts.to_be_bytes());
    out.extend_from_slice(&id.to_hex());
    out.extend_from_slice(block);
    out.extend_from_slice(content.body);
}

/// Whether the first frame in `frames` has a header block.
#[inline]
pub fn has_headers(frames: &[u8]) -> bool {
    header_block_len(frames) > 0
}

#[inline]
fn header_block_len(frame: &[u8]) -> usize {
    let word = frame.get(4..).and_then(<[u8]>::first_chunk);
    word.map_or(0, |word| u32::from_be_bytes(*word) as usize >> 8)
}

/// Whether all header blocks in `frames` are well formed.
pub fn are_headers_intact(frames: &[u8]) -> bool {
    let read = |frame| MessageView::parse_frame(frame).map(|message| message.headers.as_bytes().len());
    message_frames(frames).all(|frame| read(frame) == Some(header_block_len(frame)))
}

/// Copy the messages in `frames` into frames that NSQ's clients can read.
pub fn without_headers(frames: &[u8]) -> BytesMut {
    let mut plain = BytesMut::with_capacity(frames.len());
    for message in message_frames(frames).filter_map(MessageView::parse_frame) {
        let id = MessageId::from_hex(message.id).unwrap_or_default();
        put_message(&mut plain, message.timestamp, message.attempts, id, message.body);
    }
    plain
}

/// The length in bytes of the first message frame in `frames`, or `None` if it is incomplete or its size cannot be
/// a message's.
pub fn message_frame_len(frames: &[u8]) -> Option<usize> {
    let len = u32::from_be_bytes(*frames.first_chunk()?) as usize + 4;
    (MESSAGE_OVERHEAD..=frames.len()).contains(&len).then_some(len)
}

/// Each message frame in `frames`, up to the first one that is incomplete.
pub fn message_frames(mut frames: &[u8]) -> impl Iterator<Item = &[u8]> {
    std::iter::from_fn(move || frames.split_off(..message_frame_len(frames)?))
}

/// The length in bytes of the first `count` messages in `frames`, or `None` if there are fewer.
pub fn messages_len(frames: &[u8], count: u64) -> Option<usize> {
    let mut each = message_frames(frames);
    (0..count).map(|_| each.next().map(<[u8]>::len)).sum()
}

/// The messages at the front of `frames` that have consecutive ids, and all a header block or none: the first id, their
/// number, and their length in bytes.
pub fn consecutive_messages(frames: &[u8]) -> Option<(MessageId, u64, usize)> {
    let first = MessageId::from_hex(MessageView::parse_frame(message_frames(frames).next()?)?.id)?;
    let (mut count, mut len) = (0, 0);
    for (frame, sequence) in message_frames(frames).zip(first.sequence()..=SEQUENCE_MASK) {
        let id = MessageId::new(first.node(), sequence).to_hex();
        let is_next = MessageView::parse_frame(frame).is_some_and(|message| *message.id == id);
        if !is_next || has_headers(frame) != has_headers(frames) {
            break;
        }
        count += 1;
        len += frame.len();
    }
    Some((first, count, len))
}

/// Overwrite the id of the message whose frame starts at `frame`'s first byte.
pub fn set_id(frame: &mut [u8], id: MessageId) {
    debug_assert!(frame.len() >= MESSAGE_OVERHEAD);
    if let Some(field) = frame.get_mut(ID_OFFSET..MESSAGE_OVERHEAD) {
        field.copy_from_slice(&id.to_hex());
    }
}

/// Overwrite the attempts of the message whose frame starts at `frame`'s first byte. Do nothing if `frame` is too
/// short to hold a message.
pub fn set_attempts(frame: &mut [u8], attempts: u16) {
    debug_assert!(frame.len() >= MESSAGE_OVERHEAD);
    if let Some(field) = frame.get_mut(ATTEMPTS_OFFSET..ATTEMPTS_OFFSET + 2) {
        field.copy_from_slice(&attempts.to_be_bytes());
    }
}

/// A message, borrowed from the bytes that hold it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MessageView<'a> {
    /// When it was published, in nanoseconds since 1970.
    pub timestamp: i64,
    /// How often it has been delivered, this time included.
    pub attempts: u16,
    /// Its id, 16 characters that name it in `FIN`, `REQ` and `TOUCH`.
    pub id: &'a [u8; 16],
    /// The publisher's headers.
    pub headers: Headers<'a>,
    /// What the publisher sent.
    pub body: &'a [u8],
}

impl<'a> MessageView<'a> {
    /// Read the body of a frame of type [`FrameType::Message`] that has no headers; `None` if it is too short to be one.
    pub fn parse_payload(payload: &'a [u8]) -> Option<Self> {
        let (timestamp, rest) = payload.split_first_chunk()?;
        let (attempts, rest) = rest.split_first_chunk()?;
        let (id, body) = rest.split_first_chunk()?;
        let timestamp = i64::from_be_bytes(*timestamp);
        Some(Self {
            timestamp,
            attempts: u16::from_be_bytes(*attempts),
            id,
            headers: Headers::default(),
            body,
        })
    }

    /// Read a frame that is exactly one message; `None` if its size or type says otherwise.
    #[inline]
    pub fn parse_frame(frame: &'a [u8]) -> Option<Self> {
        let is_whole = message_frame_len(frame)? == frame.len();
        let ([.., kind], payload) = frame.get(4..)?.split_first_chunk::<4>()?;
        let message =
            Self::parse_payload(payload).filter(|_| is_whole && *kind == FrameType::Message as u8)?;
        match message.body.split_at_checked(header_block_len(frame)) {
            Some((block @ [_, ..], body)) => Some(Self { headers: Headers::stored(block), body, ..message }),
            // A block that claims more than the frame has is none.
            _ => Some(message),
        }
    }

    /// Its headers and body.
    pub const fn content(&self) -> Content<'a> {
        Content { headers: self.headers, body: self.body }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::nsq::FrameDecoder;
    use proptest::prelude::*;

    const GOLDEN: &[u8] = b"\x00\x00\x00\x20\x00\x00\x00\x02\
        \x01\x02\x03\x04\x05\x06\x07\x08\x00\x01002a000000000007hi";

    fn golden() -> BytesMut {
        let mut out = BytesMut::new();
        put_message(&mut out, 0x0102_0304_0506_0708, 1, MessageId::new(0x2a, 7), b"hi");
        out
    }

    #[test]
    fn golden_message() {
        assert_eq!(golden(), GOLDEN);
        let view = MessageView::parse_frame(GOLDEN).unwrap();
        assert_eq!(view.timestamp, 0x0102_0304_0506_0708);
        assert_eq!((view.attempts, view.body), (1, &b"hi"[..]));
        assert_eq!(MessageId::from_hex(view.id), Some(MessageId::new(0x2a, 7)));
        let (frame, _) = FrameDecoder::new(100).decode(GOLDEN).unwrap().unwrap();
        assert_eq!((frame.kind, MessageView::parse_payload(frame.body)), (FrameType::Message, Some(view)));
    }

    #[test]
    fn setting_attempts_changes_nothing_else() {
        let mut frame = golden();
        set_attempts(&mut frame, 0xabcd);
        assert_eq!(MessageView::parse_frame(&frame).unwrap().attempts, 0xabcd);
        set_attempts(&mut frame, 1);
        assert_eq!(frame, GOLDEN);
    }

    #[test]
    fn consecutive_messages_end_at_a_gap_another_node_or_a_cut() {
        let (id, len) = (MessageId::new, MESSAGE_OVERHEAD + 1);
        let frames = |ids: [MessageId; 3]| {
            let mut frames = BytesMut::new();
            ids.into_iter().for_each(|id| put_message(&mut frames, 0, 1, id, b"x"));
            frames
        };
        let whole = frames([id(1, 15), id(1, 16), id(1, 17)]);
        assert_eq!(consecutive_messages(&whole), Some((id(1, 15), 3, 3 * len)));
        assert_eq!(consecutive_messages(&whole[..3 * len - 1]), Some((id(1, 15), 2, 2 * len)));
        assert_eq!(consecutive_messages(&whole[..len - 1]), None);
        assert_eq!([0, 3, 4].map(|count| messages_len(&whole, count)), [Some(0), Some(3 * len), None]);
        for (first, next) in [(id(1, 5), id(1, 7)), (id(1, 5), id(2, 6)), (id(1, SEQUENCE_MASK), id(1, 0))] {
            assert_eq!(consecutive_messages(&frames([first, next, next])), Some((first, 1, len)));
        }
    }

    #[test]
    fn a_frame_that_is_cut_too_small_or_of_another_type_is_no_message() {
        for cut in 0..GOLDEN.len() {
            assert_eq!(message_frame_len(&GOLDEN[..cut]), None);
            assert_eq!(MessageView::parse_frame(&GOLDEN[..cut]), None);
        }
        let mut run = GOLDEN.to_vec();
        run.push(0);
        assert_eq!(message_frame_len(&run), Some(GOLDEN.len()));
        assert_eq!(MessageView::parse_frame(&run), None);
        let mut wrong_type = GOLDEN.to_vec();
        wrong_type[7] = 0;
        assert_eq!(MessageView::parse_frame(&wrong_type), None);
        for size in [0, 29, u32::MAX] {
            let mut wrong_size = GOLDEN.to_vec();
            wrong_size[..4].copy_from_slice(&size.to_be_bytes());
            assert_eq!(message_frame_len(&wrong_size), None);
        }
        assert_eq!(MessageView::parse_payload(&[0; 25]), None);
        assert_eq!(MessageView::parse_payload(&[0; 26]).unwrap().body, b"");
    }

    proptest! {
        #[test]
        fn what_was_put_is_read(timestamp: i64, attempts: u16, node: u16, sequence: u64, body: Vec<u8>) {
            let id = MessageId::new(node, sequence);
            let mut out = BytesMut::new();
            put_message(&mut out, timestamp, attempts, id, &body);
            prop_assert_eq!(out.len(), body.len() + MESSAGE_OVERHEAD);
            let expected = MessageView { timestamp, attempts, id: &id.to_hex(), headers: Headers::default(), body: &body };
            prop_assert_eq!(MessageView::parse_frame(&out), Some(expected));
        }

        #[test]
        fn any_bytes_read_without_panic(mut bytes: Vec<u8>) {
            let _ = (message_frame_len(&bytes), MessageView::parse_frame(&bytes).is_some());
            if bytes.len() >= MESSAGE_OVERHEAD {
                set_attempts(&mut bytes, 1);
            }
        }
    }
}

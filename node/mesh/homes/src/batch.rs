//! Messages on their way to a home. Pure.
//!
//! ```text
//! batch     length u32, of the rest | mode u8 | any number of messages
//! message   delay in ms u64 | length of the headers u32 | length of the body u32 | headers | body
//! ```
//!
//! The two highest bits of the mode say how quotas treat the batch. They are 0 unless all nodes know quotas.
//!
//! Integers are little-endian. A batch is a frame of a [link](bruit_cluster::framed) as it is.

use std::time::Duration;

use bruit_broker::{Charge, millis};
use bruit_wire::nsq::{Content, Headers};
use bytes::{BufMut, Bytes, BytesMut};

const LENGTH_LEN: usize = 4;
const MESSAGE_HEAD: usize = 16;
const MOVE: u8 = 0x40;
const EXEMPT: u8 = 0x80;

/// How a home stores a batch. The values are those of the wire.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Mode {
    /// All messages or none, with the delay of the first.
    Together = 1,
    /// Each with its own delay, and the answer says where each one is.
    Each = 2,
    /// The same for a FIFO queue of SQS, which a send must not create, and whose messages must not be stored anywhere else.
    Fifo = 3,
}

/// The messages of one publish.
pub struct Batch(BytesMut);

/// A message of a batch, with its delay.
pub(crate) type Message<'a> = (Content<'a>, Duration);

impl Batch {
    /// Begin a batch, with room for `count` messages of `bytes` in total.
    pub fn new(mode: Mode, (count, bytes): (usize, usize)) -> Self {
        let mut frame = BytesMut::with_capacity(LENGTH_LEN + 1 + count * MESSAGE_HEAD + bytes);
        frame.put_u32_le(0);
        frame.put_u8(mode as u8);
        Self(frame)
    }

    pub fn of<'a>(mode: Mode, messages: impl Iterator<Item = Message<'a>> + Clone) -> Self {
        let sizes = messages.clone().map(|(it, _)| it.headers.as_bytes().len() + it.body.len());
        let mut batch = Self::new(mode, sizes.fold((0, 0), |(count, bytes), size| (count + 1, bytes + size)));
        messages.for_each(|(content, delay)| batch.push(content, delay));
        batch
    }

    pub fn push(&mut self, Content { headers, body }: Content<'_>, delay: Duration) {
        self.0.put_u64_le(millis(delay));
        self.0.put_u32_le(headers.as_bytes().len() as u32);
        self.0.put_u32_le(body.len() as u32);
        self.0.put_slice(headers.as_bytes());
        self.0.put_slice(body);
    }

    pub fn set_charge(&mut self, charge: Charge) {
        self.0[LENGTH_LEN] |= match charge {
            Charge::Publish => 0,
            Charge::Move => MOVE,
            Charge::Exempt => EXEMPT,
        };
    }

    /// Its size, in bytes.
    pub fn bytes(&self) -> usize {
        self.0.len()
    }

    /// The frame. `None` if its length cannot be written.
    pub(crate) fn finish(mut self) -> Option<Bytes> {
        let len = u32::try_from(self.0.len() - LENGTH_LEN).ok()?;
        self.0[..LENGTH_LEN].copy_from_slice(&len.to_le_bytes());
        Some(self.0.freeze())
    }
}

/// The mode of a whole frame.
pub(crate) fn mode(frame: &[u8]) -> Option<Mode> {
    [Mode::Together, Mode::Each, Mode::Fifo]
        .into_iter()
        .find(|mode| frame.get(LENGTH_LEN).map(|byte| byte & !(MOVE | EXEMPT)) == Some(*mode as u8))
}

/// How quotas treat a whole frame.
pub(crate) fn charge(frame: &[u8]) -> Charge {
    match frame.get(LENGTH_LEN).map(|byte| byte & (MOVE | EXEMPT)) {
        Some(MOVE) => Charge::Move,
        Some(EXEMPT) => Charge::Exempt,
        _ => Charge::Publish,
    }
}

/// The messages of a whole frame. `None` if it is malformed.
pub(crate) fn messages(frame: &[u8]) -> Option<Vec<Message<'_>>> {
    let (mut rest, mut messages) = (frame.get(LENGTH_LEN + 1..)?, Vec::new());
    while !rest.is_empty() {
        let (delay, after) = rest.split_first_chunk()?;
        let (headers_len, after) = after.split_first_chunk()?;
        let (body_len, after) = after.split_first_chunk()?;
        let (headers, after) = after.split_at_checked(u32::from_le_bytes(*headers_len) as usize)?;
        let (body, after) = after.split_at_checked(u32::from_le_bytes(*body_len) as usize)?;
        let content = Content { headers: Headers::stored(headers), body };
        messages.push((content, Duration::from_millis(u64::from_le_bytes(*delay))));
        rest = after;
    }
    Some(messages)
}

#[cfg(test)]
mod tests {
    use bruit_wire::nsq::HeaderBlock;

    use super::*;

    #[test]
    fn a_batch_is_read_as_it_was_written_and_not_at_all_if_it_is_cut() {
        let mut block = HeaderBlock::default();
        block.add_unchecked("k", b"v");
        let message = (Content { headers: block.headers(), body: b"hi" }, Duration::from_millis(7));
        let frame = Batch::of(Mode::Each, [message].into_iter()).finish().unwrap();

        assert_eq!(frame, b"\x1b\0\0\0\x02\x07\0\0\0\0\0\0\0\x08\0\0\0\x02\0\0\0\0\x01\0\0\0\x01kvhi"[..]);
        assert_eq!((mode(&frame), messages(&frame)), (Some(Mode::Each), Some(vec![message])));
        assert!((LENGTH_LEN + 2..frame.len()).all(|len| messages(&frame[..len]).is_none()));
    }
}

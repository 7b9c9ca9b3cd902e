//! Writes the node's frames.

use amq_protocol::{
    frame::{AMQPFrame, gen_frame},
    protocol::{AMQPClass, basic, constants},
    types::{AMQPValue, FieldTable, ShortString},
};

/// What a frame has beside its payload, in bytes: its type, channel and length in front, and one at its end.
pub const HEAD_LEN: usize = 7;
pub const OVERHEAD: usize = HEAD_LEN + 1;
pub const HEARTBEAT: [u8; OVERHEAD] = [constants::FRAME_HEARTBEAT, 0, 0, 0, 0, 0, 0, constants::FRAME_END];

/// A text as a short string that can be written: cut to 255 bytes, and without a NUL.
pub fn short(text: &str) -> ShortString {
    ShortString::truncated(text.replace('\0', "\u{fffd}"))
}

pub fn text(text: &str) -> AMQPValue {
    AMQPValue::LongString(text.as_bytes().to_vec().into())
}

pub fn table<'a>(fields: impl IntoIterator<Item = (&'a str, AMQPValue)>) -> FieldTable {
    std::collections::BTreeMap::from_iter(fields.into_iter().map(|(name, value)| (short(name), value))).into()
}

/// Append a method. Its strings have come through [`short`] or the [decoder](super::Decoder), so it can be written.
pub fn put_method(out: &mut Vec<u8>, channel: u16, method: AMQPClass) {
    let written = gen_frame(&AMQPFrame::Method(channel, method))(Vec::with_capacity(64).into());
    debug_assert!(written.is_ok(), "a method cannot be written");
    out.extend_from_slice(&written.map(|it| it.write).unwrap_or_default());
}

/// Append a message's header and body. The `properties` are passed on as they are, since encoding them again would sort their tables.
pub fn put_content(out: &mut Vec<u8>, channel: u16, frame_max: usize, (properties, body): (&[u8], &[u8])) {
    let size = (body.len() as u64).to_be_bytes();
    put_frame(
        out,
        constants::FRAME_HEADER,
        channel,
        &[&basic::CLASS_ID.to_be_bytes(), &[0, 0], &size, properties],
    );
    for chunk in body.chunks(frame_max - OVERHEAD) {
        put_frame(out, constants::FRAME_BODY, channel, &[chunk]);
    }
}

fn put_frame(out: &mut Vec<u8>, kind: u8, channel: u16, payload: &[&[u8]]) {
    let len: usize = payload.iter().map(|part| part.len()).sum();
    out.reserve(len + OVERHEAD);
    out.push(kind);
    out.extend_from_slice(&channel.to_be_bytes());
    out.extend_from_slice(&(len as u32).to_be_bytes());
    payload.iter().for_each(|part| out.extend_from_slice(part));
    out.push(constants::FRAME_END);
}

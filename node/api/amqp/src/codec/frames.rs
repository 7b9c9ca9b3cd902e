//! Writes the node's frames.

use std::{borrow::Cow, cmp::Reverse};

use amq_protocol::{
    frame::{AMQPFrame, gen_frame, serialized_len},
    protocol::{AMQPClass, basic, constants},
    types::{AMQPValue, FieldTable, ShortString, generation::gen_value},
};

/// What a frame has beside its payload, in bytes: its type, channel and length in front, and one at its end.
pub const HEAD_LEN: usize = 7;
pub const OVERHEAD: usize = HEAD_LEN + 1;
pub const HEARTBEAT: [u8; OVERHEAD] = [constants::FRAME_HEARTBEAT, 0, 0, 0, 0, 0, 0, constants::FRAME_END];
/// What a content header has in front of its properties, in bytes.
pub const PROPERTIES_AT: usize = 12;

/// Tells a consumer how many of a message's headers its `frame_max` had no room for.
const OMITTED: &str = "x-omitted-headers";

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
    let properties = fitted(properties, frame_max - OVERHEAD - PROPERTIES_AT);
    let size = (body.len() as u64).to_be_bytes();
    put_frame(
        out,
        constants::FRAME_HEADER,
        channel,
        &[&basic::CLASS_ID.to_be_bytes(), &[0, 0], &size, &properties],
    );
    for chunk in body.chunks(frame_max - OVERHEAD) {
        put_frame(out, constants::FRAME_BODY, channel, &[chunk]);
    }
}

/// Properties without as many of their largest headers as it takes to fit the `room`. All else fits into the smallest `frame_max`.
///
/// A content header cannot be split. A client that checks `frame_max` would close its connection at every delivery of this message.
fn fitted(encoded: &[u8], room: usize) -> Cow<'_, [u8]> {
    if encoded.len() <= room {
        return encoded.into();
    }
    let properties = basic::parse_properties(encoded).map(|(_, it)| it).unwrap_or_default();
    let size = |(name, value): &(&ShortString, &AMQPValue)| {
        serialized_len(gen_value(value)).map_or(0, |len| 1 + name.len() + len as usize)
    };
    let mut fields = Vec::from_iter(properties.headers().iter().flat_map(FieldTable::inner));
    fields.sort_by_cached_key(|field| Reverse(size(field)));

    // That is less than what is stored if a name was given twice.
    let len = serialized_len(basic::gen_properties(&properties)).unwrap_or(0) as usize;
    let mut excess = (len + size(&(&short(OMITTED), &AMQPValue::LongInt(0)))).saturating_sub(room);
    let mut omitted = 0;
    while let Some(field) = fields.get(omitted).filter(|_| excess > 0) {
        (excess, omitted) = (excess.saturating_sub(size(field)), omitted + 1);
    }
    let kept = fields.iter().skip(omitted).map(|(name, value)| (name.as_str(), (*value).clone()));
    let kept = table(kept.chain([(OMITTED, AMQPValue::LongInt(omitted as i32))]));
    let properties = properties.with_headers(kept);
    basic::gen_properties(&properties)(Vec::new().into()).map_or(vec![0, 0], |it| it.write).into()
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

#[cfg(test)]
mod tests {
    use amq_protocol::frame::parse_frame;

    use super::*;

    #[test]
    fn the_largest_headers_are_left_out_if_the_frame_has_no_room_for_them() {
        let small = || [("a", text("1")), ("c", text(&"c".repeat(1_000)))];
        let with = |headers| basic::AMQPProperties::default().with_priority(3).with_headers(headers);
        let whole = with(table(small().into_iter().chain([("b", text(&"b".repeat(4_000)))])));
        let encoded = basic::gen_properties(&whole)(Vec::new().into()).unwrap().write;
        let delivered = |frame_max| {
            let mut out = Vec::new();
            put_content(&mut out, 1, frame_max, (&encoded, b""));
            assert!(out.len() <= frame_max);
            let Ok(([], AMQPFrame::Header(_, header))) = parse_frame(&out[..]) else { panic!("{out:?}") };
            header.properties
        };

        let just_enough = OVERHEAD + PROPERTIES_AT + encoded.len();
        assert_eq!(delivered(just_enough), whole);
        let rest = small().into_iter().chain([(OMITTED, AMQPValue::LongInt(1))]);
        assert_eq!(delivered(just_enough - 1), with(table(rest)));
    }
}

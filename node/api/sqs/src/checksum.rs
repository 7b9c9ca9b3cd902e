//! The checksums that SDKs verify, and the ids of messages. Pure.

use std::ops::Deref;

use bruit_queues::SqsId;
use serde::{Serialize, Serializer};

/// A text of a fixed length. Each message has several, and these need no allocation.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Ascii<const N: usize>([u8; N]);

pub(crate) type Md5 = Ascii<32>;
pub(crate) type Uuid = Ascii<36>;

impl<const N: usize> Deref for Ascii<N> {
    type Target = str;

    fn deref(&self) -> &str {
        str::from_utf8(&self.0).expect("it has only digits and dashes")
    }
}

impl<const N: usize> Serialize for Ascii<N> {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        to.serialize_str(self)
    }
}

/// The MD5 of a body.
pub(crate) fn of_body(body: &str) -> Md5 {
    hex_of_16(md5::compute(body).0)
}

/// The MD5 of attributes, each a name, a type and a value. `None` if there are none.
pub(crate) fn of_attributes<'a>(
    attributes: impl Iterator<Item = (&'a str, &'a str, &'a [u8])>,
) -> Option<Md5> {
    let mut sorted = Vec::from_iter(attributes);
    sorted.sort_unstable();
    let mut bytes = Vec::new();
    for (name, data_type, value) in &sorted {
        let sized = |bytes: &mut Vec<u8>, part: &[u8]| {
            bytes.extend_from_slice(&(part.len() as u32).to_be_bytes());
            bytes.extend_from_slice(part);
        };
        sized(&mut bytes, name.as_bytes());
        sized(&mut bytes, data_type.as_bytes());
        bytes.push(if data_type.starts_with("Binary") { 2 } else { 1 });
        sized(&mut bytes, value);
    }
    (!sorted.is_empty()).then(|| hex_of_16(md5::compute(bytes).0))
}

/// The id of a stored message.
pub(crate) fn message_id(owner: u64, topic: &str, sequence: u64) -> Uuid {
    uuid(SqsId::of(owner, topic, sequence).0)
}

/// Write a UUID.
pub(crate) fn uuid(bytes: [u8; 16]) -> Uuid {
    let SqsId(bytes) = SqsId::marked(bytes);
    let (Ascii(digits), mut text) = (hex_of_16(bytes), [b'-'; 36]);
    for (dashes, group) in [0..8, 8..12, 12..16, 16..20, 20..32].into_iter().enumerate() {
        text[group.start + dashes..group.end + dashes].copy_from_slice(&digits[group]);
    }
    Ascii(text)
}

pub(crate) fn hex(bytes: &[u8]) -> String {
    bytes.iter().copied().flat_map(digits_of).map(char::from).collect()
}

fn hex_of_16(bytes: [u8; 16]) -> Ascii<32> {
    let mut text = [0; 32];
    text.copy_from_slice(bytes.map(digits_of).as_flattened());
    Ascii(text)
}

fn digits_of(byte: u8) -> [u8; 2] {
    [byte >> 4, byte & 0x0f].map(|nibble| b"0123456789abcdef"[usize::from(nibble)])
}

//! The checksums that SDKs verify, and the ids of messages. Pure.

/// The MD5 of a body.
pub(crate) fn of_body(body: &str) -> String {
    hex(&md5::compute(body).0)
}

/// The MD5 of attributes, each a name, a type and a value. `None` if there are none.
pub(crate) fn of_attributes<'a>(
    attributes: impl Iterator<Item = (&'a str, &'a str, &'a [u8])>,
) -> Option<String> {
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
    (!sorted.is_empty()).then(|| hex(&md5::compute(bytes).0))
}

/// The id of a stored message. Sender and receiver both know what it is made of, so it need not be stored.
pub(crate) fn message_id(owner: u64, topic: &str, sequence: u64) -> String {
    let mut digest = md5::Context::new();
    [&owner.to_le_bytes(), &sequence.to_le_bytes(), topic.as_bytes()]
        .iter()
        .for_each(|part| digest.consume(part));
    uuid(digest.finalize().0)
}

/// Write a UUID. Some libraries check the bits of its version and variant.
pub(crate) fn uuid(mut bytes: [u8; 16]) -> String {
    bytes[6] = bytes[6] & 0x0f | 0x40;
    bytes[8] = bytes[8] & 0x3f | 0x80;
    let mut text = String::with_capacity(36);
    for part in [&bytes[..4], &bytes[4..6], &bytes[6..8], &bytes[8..10], &bytes[10..]] {
        text.extend((!text.is_empty()).then_some('-'));
        push_hex(&mut text, part);
    }
    text
}

pub(crate) fn hex(bytes: &[u8]) -> String {
    let mut text = String::with_capacity(2 * bytes.len());
    push_hex(&mut text, bytes);
    text
}

fn push_hex(text: &mut String, bytes: &[u8]) {
    for nibble in bytes.iter().flat_map(|byte| [byte >> 4, byte & 0x0f]) {
        text.push(b"0123456789abcdef"[usize::from(nibble)].into());
    }
}

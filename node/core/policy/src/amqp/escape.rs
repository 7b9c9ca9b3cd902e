//! Percent-encoding, so that any text is one word of a policy's value. Pure.

use std::fmt::Write as _;

/// Letters of all alphabets stay as they are: they are read more easily, and take a third of the room.
pub(super) fn escaped(text: &str) -> String {
    let mut word = String::with_capacity(text.len());
    for c in text.chars() {
        if c.is_alphanumeric() || "!#$()*+,-./:;?@[]^_{|}".contains(c) {
            word.push(c);
            continue;
        }
        for byte in c.encode_utf8(&mut [0; 4]).bytes() {
            let _ = write!(word, "%{byte:02X}");
        }
    }
    word
}

pub(super) fn unescaped(word: &str) -> Option<String> {
    let mut pieces = word.split('%');
    let mut bytes = Vec::from(pieces.next()?);
    for piece in pieces {
        let (digits, rest) = piece.split_at_checked(2).filter(|(digits, _)| !digits.starts_with('+'))?;
        bytes.push(u8::from_str_radix(digits, 16).ok()?);
        bytes.extend(rest.bytes());
    }
    String::from_utf8(bytes).ok()
}

/// `NAME=VALUE`
pub(super) fn pair(name: &str, value: &str) -> String {
    format!("{}={}", escaped(name), escaped(value))
}

pub(super) fn read_pair(word: &str) -> Option<(String, String)> {
    let (name, value) = word.split_once('=')?;
    Some((unescaped(name)?, unescaped(value)?))
}

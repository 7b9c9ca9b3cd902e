//! Headers that people read, such as the name of a client.

use http::{HeaderMap, HeaderName};

/// A header's text, which is empty if there is no such header.
///
/// HTTP names no encoding. curl and Go send UTF-8, while `fetch` and Python's `requests` send Latin-1.
pub(crate) fn header_text(headers: &HeaderMap, name: HeaderName) -> String {
    let Some(value) = headers.get(name) else { return String::new() };
    let bytes = value.as_bytes();
    str::from_utf8(bytes).map_or_else(|_| bytes.iter().copied().map(char::from).collect(), str::to_owned)
}

//! Headers that people read, such as the name of a client.

use http::{HeaderMap, HeaderName};

/// A header's text, read as UTF-8. It is empty if there is no such header.
pub(crate) fn header_text(headers: &HeaderMap, name: HeaderName) -> String {
    headers.get(name).map(|value| String::from_utf8_lossy(value.as_bytes()).into_owned()).unwrap_or_default()
}

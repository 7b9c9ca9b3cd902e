//! How a message's headers travel as HTTP headers: from a publisher to the node, and from the node to an application. Pure.
//!
//! Trace context, CloudEvents and the content's type and encoding keep their names, so their libraries work unchanged. Every other name gets
//! a prefix. So clients store nothing by accident, and a publisher cannot forge `Authorization` or `Host`.

pub mod batch;

use base64::{Engine as _, prelude::BASE64_STANDARD};
use bruit_wire::nsq::{HeaderBlock, Headers};
use http::{HeaderMap, HeaderName, HeaderValue};
use percent_encoding::{AsciiSet, CONTROLS, percent_encode};

const PREFIX: &str = "bruit-header-";
/// For a value that HTTP cannot carry.
const BASE64_PREFIX: &str = "bruit-base64-";
const CLOUD_EVENT_PREFIX: &str = "ce-";
/// Clients send these for ends of their own, so they must not become a reason to refuse a request. The same name with a prefix comes first.
///
/// HTTP clients send the first with a request that they may repeat, so it suits the policy `dedupe`. It is pushed with the prefix.
const OPTIONAL: [&str; 2] = [IDEMPOTENCY_KEY, CONTENT_ENCODING];
const IDEMPOTENCY_KEY: &str = "idempotency-key";
const CONTENT_ENCODING: &str = "content-encoding";
/// W3C's lists. They may come in several lines, which mean the same as one line with commas.
const LISTS: [&str; 2] = ["tracestate", "baggage"];
/// Libraries and proxies add these by themselves. The same name with a prefix is the publisher's own word, and comes first.
const AUTOMATIC: [&str; 4] = ["content-type", "traceparent", "tracestate", "baggage"];

/// Whether a header has the same name in HTTP. `name` is in lower case.
fn keeps_its_name(name: &str) -> bool {
    AUTOMATIC.contains(&name) || name == CONTENT_ENCODING || name.starts_with(CLOUD_EVENT_PREFIX)
}

fn has_prefixed(request: &HeaderMap, name: &str) -> bool {
    let mut prefixes = request.keys().filter_map(|key| key.as_str().strip_suffix(name));
    prefixes.any(|prefix| [PREFIX, BASE64_PREFIX].contains(&prefix))
}

/// Whether a publisher sends this header only because it expects it to be stored. Libraries add a type and a trace by themselves.
pub fn is_deliberate(name: &str) -> bool {
    let begins = |prefix: &str| name.get(..prefix.len()).is_some_and(|it| it.eq_ignore_ascii_case(prefix));
    [PREFIX, BASE64_PREFIX, CLOUD_EVENT_PREFIX].into_iter().chain(OPTIONAL).any(begins)
}

/// The headers to store with a message that was published with these HTTP headers.
///
/// # Errors
/// A sentence that says what to write.
pub fn from_http(request: &HeaderMap) -> Result<HeaderBlock, String> {
    let mut block = HeaderBlock::default();
    let mut add = |name: &str, value: &[u8]| block.add(name, value).map_err(|why| why.to_string());
    for key in request.keys() {
        let (name, mut values) = (key.as_str(), request.get_all(key).iter().map(HeaderValue::as_bytes));
        if OPTIONAL.contains(&name) || (AUTOMATIC.contains(&name) && has_prefixed(request, name)) {
            continue;
        }
        if LISTS.contains(&name) {
            // Tabs may stand around the commas, and mean nothing.
            let mut list = Vec::from_iter(values).join(&b',');
            list.retain(|byte| *byte != b'\t');
            add(name, &list)?;
        } else if name == "traceparent" {
            // A library and a proxy may each add one. If they differ, W3C has the trace begin anew.
            let first = values.next().filter(|first| values.all(|other| other == *first));
            first.map_or(Ok(()), |value| add(name, value))?;
        } else if let Some(name) = name.strip_prefix(BASE64_PREFIX) {
            let wrong = |_| format!("{key} is not base64: for text, write Bruit-Header-{name}");
            values.try_for_each(|value| add(name, &BASE64_STANDARD.decode(value).map_err(wrong)?))?;
        } else if let Some(name) = name.strip_prefix(PREFIX).or(keeps_its_name(name).then_some(name)) {
            values.try_for_each(|value| add(name, value))?;
        }
    }

    if !request.keys().any(|key| OPTIONAL.contains(&key.as_str())) {
        return Ok(block);
    }
    let encodings = Vec::from_iter(request.get_all(CONTENT_ENCODING).iter().map(HeaderValue::as_bytes));
    if !encodings.is_empty() {
        let _ = block.add(CONTENT_ENCODING, &encodings.join(&b','));
    }
    if let Some(key) = request.get(IDEMPOTENCY_KEY) {
        let _ = block.add(IDEMPOTENCY_KEY, key.as_bytes());
    }
    Ok(block)
}

/// Add a message's headers to those of a request.
pub fn to_http(headers: Headers<'_>, request: &mut HeaderMap) {
    for (name, value) in headers.iter() {
        let name = name.to_ascii_lowercase();
        // Servers trim blanks, and read other bytes than ASCII each in their own way.
        let is_plain = value.iter().all(|byte| (b' '..=b'~').contains(byte)) && value.trim_ascii() == value;
        let (name, value) = match is_plain {
            true if keeps_its_name(&name) => (name, HeaderValue::from_bytes(value)),
            true => (format!("{PREFIX}{name}"), HeaderValue::from_bytes(value)),
            false if name.starts_with(CLOUD_EVENT_PREFIX) => {
                (name, HeaderValue::try_from(percent_encoded(value)))
            }
            false => (format!("{BASE64_PREFIX}{name}"), HeaderValue::try_from(BASE64_STANDARD.encode(value))),
        };
        // A name from another node may be anything.
        if let (Ok(name), Ok(value)) = (HeaderName::try_from(name), value) {
            // SQS's attributes `Foo` and `foo` are two, and become two lines.
            let _ = match name.as_str().starts_with(PREFIX) {
                true => request.try_append(name, value).map(drop),
                false => request.try_insert(name, value).map(drop),
            };
        }
    }
}

/// An attribute as the HTTP binding of CloudEvents wants it. Not every SDK sends it so. Escapes that it has already are kept.
fn percent_encoded(value: &[u8]) -> String {
    const ESCAPED: &AsciiSet = &CONTROLS.add(b' ').add(b'"');
    percent_encode(value, ESCAPED).to_string()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn stored(request: &[(&str, &str)]) -> Result<Vec<(String, Vec<u8>)>, String> {
        let value_of = |text: &str| HeaderValue::from_bytes(text.as_bytes()).unwrap();
        let request = request.iter().map(|(name, value)| (name.parse().unwrap(), value_of(value)));
        let block = from_http(&request.collect())?;
        Ok(block.headers().iter().map(|(name, value)| (name.to_owned(), value.to_vec())).collect())
    }

    #[test]
    fn only_what_is_meant_for_the_message_is_stored() {
        let request = [
            ("Authorization", "Bearer x"),
            ("Content-Type", "text/plain"),
            ("Bruit-Header-Country", "de"),
            ("baggage", "a=1"),
            ("baggage", "b=2"),
            ("Bruit-Base64-Raw", "/wo="),
            ("ce-id", "7"),
        ];
        let expected: [(&str, &[u8]); 5] = [
            ("content-type", b"text/plain"),
            ("country", b"de"),
            ("baggage", b"a=1,b=2"),
            ("raw", b"\xff\n"),
            ("ce-id", b"7"),
        ];
        assert_eq!(
            stored(&request),
            Ok(expected.map(|(name, value)| (name.to_owned(), value.to_vec())).to_vec())
        );
        for (request, says) in [
            (&[("ce-id", "1"), ("Bruit-Header-Ce-Id", "2")][..], "given twice"),
            (&[("Bruit-Header-", "1")], "no name"),
            (&[("Bruit-Base64-A", "ü")], "not base64"),
        ] {
            assert!(stored(request).is_err_and(|why| why.contains(says)), "{request:?}");
        }
    }

    #[test]
    fn an_attribute_beyond_ascii_keeps_its_name_and_is_escaped() {
        for (value, escaped) in
            [("größe 1%25".as_bytes(), "gr%C3%B6%C3%9Fe%201%25"), (b"gr\xf6\xdfe 1%25", "gr%F6%DFe%201%25")]
        {
            let (mut block, mut request) = (HeaderBlock::default(), HeaderMap::new());
            block.add("ce-subject", value).unwrap();
            to_http(block.headers(), &mut request);
            assert_eq!(request["ce-subject"], escaped);
        }
    }

    #[test]
    fn any_headers_reach_an_application_whole_and_forge_nothing() {
        let mut block = HeaderBlock::default();
        let headers: [(&str, &[u8]); 5] = [
            ("host", b"evil"),
            ("ce-id", b"1"),
            ("a", b"x\r\nHost: evil"),
            ("b", b" x"),
            ("c", "ü".as_bytes()),
        ];
        headers.iter().for_each(|(name, value)| block.add(name, value).unwrap());
        let mut request = HeaderMap::new();
        to_http(block.headers(), &mut request);
        let names = Vec::from_iter(request.keys().map(HeaderName::as_str));
        assert_eq!(
            names,
            ["bruit-header-host", "ce-id", "bruit-base64-a", "bruit-base64-b", "bruit-base64-c"]
        );
        assert_eq!(from_http(&request), Ok(block));
    }
}

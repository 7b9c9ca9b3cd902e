//! JSON with a long list, as parts that are made one at a time.

use futures_util::{Stream, StreamExt, stream};
use serde::Serialize;

/// The parts of a JSON document that is `outline` with `items` in its list `key`. That list has to be empty in the outline, and
/// the first of its name. If it is `null`, so it stays.
pub fn filled<S>(outline: Vec<u8>, key: &str, items: S) -> impl Stream<Item = Vec<u8>> + use<S>
where
    S: Stream<Item = Vec<u8>>,
{
    // Inside of a string, the quotes would be escaped.
    let (mut head, opening) = (outline, format!("\"{key}\":["));
    let found = head.windows(opening.len()).position(|window| window == opening.as_bytes());
    let tail = head.split_off(found.map_or(head.len(), |at| at + opening.len()));
    list(head, items, tail)
}

/// `head`, the `items` separated by commas, and `tail`.
pub fn list(head: Vec<u8>, items: impl Stream<Item = Vec<u8>>, tail: Vec<u8>) -> impl Stream<Item = Vec<u8>> {
    let items = items.enumerate().map(|(at, item)| if at == 0 { item } else { [&b","[..], &item].concat() });
    stream::iter([head]).chain(items).chain(stream::iter([tail]))
}

/// `value` as JSON; `null` if it cannot be serialised, which every value here can.
pub fn item(value: &impl Serialize) -> Vec<u8> {
    serde_json::to_vec(value).unwrap_or_else(|error| {
        tracing::error!(%error, "a part of a reply could not be written as JSON");
        b"null".to_vec()
    })
}

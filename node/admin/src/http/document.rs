//! JSON documents that may be long: they are written while they are sent.
//!
//! What a mesh knows can be tens of megabytes as text, and many clients may ask at once. So only one piece of an
//! answer exists at a time; the next is made once the connection has taken it.

use std::{convert::Infallible, iter};

use axum::{body::Body, response::Response};
use futures_util::stream;
use serde::Serialize;

use super::reply;

/// Size of a piece, bytes; the last item may exceed it. A document that fits into one piece is sent with its
/// length.
const PIECE: usize = 64 * 1024;

/// Success with a JSON document: `head`, the `items` separated by commas, and `tail`.
pub(super) fn document<I>(head: Vec<u8>, items: I, tail: &'static str) -> Response
where
    I: Iterator<Item = Vec<u8>> + Send + 'static,
{
    let items =
        items.enumerate().flat_map(|(at, item)| (at > 0).then(|| vec![b',']).into_iter().chain([item]));
    let mut parts = iter::once(head).chain(items).chain([tail.into()]).peekable();
    let first = next_piece(&mut parts);
    if parts.peek().is_none() {
        return reply::json_bytes(first.into());
    }
    let rest = iter::repeat_with(move || next_piece(&mut parts)).take_while(|piece| !piece.is_empty());
    reply::json_bytes(Body::from_stream(stream::iter(iter::once(first).chain(rest).map(Ok::<_, Infallible>))))
}

/// `value` as JSON; `null` if it cannot be serialised, which every value here can.
pub(super) fn item(value: &impl Serialize) -> Vec<u8> {
    serde_json::to_vec(value).unwrap_or_else(|error| {
        tracing::error!(%error, "a part of a reply could not be written as JSON");
        b"null".to_vec()
    })
}

/// Join parts until the piece is full or they end.
fn next_piece(parts: &mut impl Iterator<Item = Vec<u8>>) -> Vec<u8> {
    let mut piece = Vec::new();
    while piece.len() < PIECE
        && let Some(part) = parts.next()
    {
        piece.extend(part);
    }
    piece
}

#[cfg(test)]
mod tests {
    use http_body_util::BodyExt;

    use super::*;

    async fn sent(count: usize) -> (Option<u64>, Vec<u8>) {
        let items = (0..count).map(|number| item(&number));
        let response = document(b"{\"numbers\":[".to_vec(), items, "]}");
        let length = hyper::body::Body::size_hint(response.body()).exact();
        (length, response.into_body().collect().await.unwrap().to_bytes().to_vec())
    }

    #[tokio::test]
    async fn a_short_document_has_a_length_and_a_long_one_comes_in_pieces() {
        assert_eq!(sent(0).await, (Some(14), b"{\"numbers\":[]}".to_vec()));
        assert_eq!(sent(2).await, (Some(17), b"{\"numbers\":[0,1]}".to_vec()));
        let (length, text) = sent(100_000).await;
        assert_eq!(length, None);
        let read: serde_json::Value = serde_json::from_slice(&text).unwrap();
        assert_eq!(read["numbers"].as_array().map(Vec::len), Some(100_000));
        assert_eq!(read["numbers"][99_999], 99_999);
    }
}

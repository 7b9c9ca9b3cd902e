//! Answers that may be long: they are written while they are sent.
//!
//! What a mesh knows can be hundreds of megabytes as text, and many clients may ask at once. So only one piece of an
//! answer exists at a time; the next is made once the connection has taken it.

use std::{convert::Infallible, future::ready};

use axum::{body::Body, response::Response};
use bruit_http::reply;
use bruit_monitor::json_parts::list;
use futures_util::{FutureExt, Stream, StreamExt, stream};

/// Size of a piece, bytes; the last item may exceed it. A document that fits into one piece is sent with its
/// length.
const PIECE: usize = 64 * 1024;

/// Success with a JSON document: `head`, the `items` separated by commas, and `tail`.
pub(super) fn document<I>(head: Vec<u8>, items: I, tail: &'static str) -> Response
where
    I: Iterator<Item = Vec<u8>> + Send + 'static,
{
    let body = in_pieces(list(head, stream::iter(items), tail.into())).now_or_never();
    reply::json_bytes(body.expect("an iterator never waits"))
}

/// A body of these parts. The first piece is made at once.
pub(super) async fn in_pieces(parts: impl Stream<Item = Vec<u8>> + Send + 'static) -> Body {
    let mut parts = Box::pin(parts.fuse());
    let first = next_piece(&mut parts).await;
    if first.len() < PIECE {
        return first.into();
    }
    let rest = stream::unfold(parts, |mut parts| async {
        let piece = next_piece(&mut parts).await;
        (!piece.is_empty()).then_some((piece, parts))
    });
    Body::from_stream(stream::once(ready(first)).chain(rest).map(Ok::<_, Infallible>))
}

/// Join parts until the piece is full or they end.
async fn next_piece(parts: &mut (impl Stream<Item = Vec<u8>> + Unpin)) -> Vec<u8> {
    let mut piece = Vec::new();
    while piece.len() < PIECE
        && let Some(part) = parts.next().await
    {
        piece.extend(part);
    }
    piece
}

#[cfg(test)]
mod tests {
    use bruit_monitor::json_parts::item;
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

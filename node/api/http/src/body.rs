//! Reading request bodies, with limits on their size and time, and one budget for all of them.

use std::{ops::Deref, sync::Arc, time::Duration};

use axum::body::Body;
use bruit_broker::Limits;
use bytes::{Bytes, BytesMut};
use futures_util::FutureExt;
use http::{HeaderMap, StatusCode, header::CONTENT_LENGTH};
use http_body_util::BodyExt;
use tokio::{
    sync::{OwnedSemaphorePermit, Semaphore},
    time::{Instant, timeout_at},
};

use super::reply::{ApiError, TOO_BUSY};

/// A body that does not grow for this long is given up.
const STALL_MAX: Duration = Duration::from_secs(10);
/// A body that is incomplete after this long is given up, however steadily it grows.
const READ_TIME_MAX: Duration = Duration::from_secs(60);

/// Reads request bodies.
#[derive(Debug, Clone)]
pub struct Bodies {
    room: Arc<Semaphore>,
}

/// A complete body. Dropping it frees its share of the budget.
#[derive(Debug)]
pub struct Received {
    bytes: Bytes,
    _room: Option<OwnedSemaphorePermit>,
}

impl Deref for Received {
    type Target = [u8];

    fn deref(&self) -> &[u8] {
        &self.bytes
    }
}

const TOO_SLOW: ApiError = ApiError::new(StatusCode::REQUEST_TIMEOUT, "REQUEST_TIMEOUT");

impl Bodies {
    /// Create a budget with room for at least one of the largest bodies that `limits` allow.
    pub fn new(limits: &Limits) -> Self {
        let room = limits.max_http_bodies.max(limits.max_body_size).max(limits.max_msg_size);
        Self { room: Arc::new(Semaphore::new(room.min(Semaphore::MAX_PERMITS))) }
    }

    /// Read a body of up to `limit` bytes. A declared length over the limit is refused before anything is read.
    /// `too_big` is the endpoint's error for that.
    pub async fn take(
        &self,
        headers: &HeaderMap,
        mut body: Body,
        limit: usize,
        too_big: &ApiError,
    ) -> Result<Received, ApiError> {
        let refusal = || too_big.clone().because(format!("the body may have {limit} bytes"));
        if declared_length(headers).is_some_and(|length| length > limit as u64) {
            return Err(refusal());
        }
        let mut deadline = None;
        let mut room: Option<OwnedSemaphorePermit> = None;
        let mut first = Bytes::new();
        let mut rest = BytesMut::new();
        while let Some(data) = next_data(&mut body, &mut deadline).await? {
            if first.len() + rest.len() + data.len() > limit {
                return Err(refusal());
            }
            let more = self.reserve(data.len())?;
            match &mut room {
                Some(room) => room.merge(more),
                None => room = Some(more),
            }
            // Nearly every publish arrives in one piece, which is not copied.
            if first.is_empty() && rest.is_empty() {
                first = data;
                continue;
            }
            if rest.is_empty() {
                rest.extend_from_slice(&std::mem::take(&mut first));
            }
            rest.extend_from_slice(&data);
        }
        let bytes = if rest.is_empty() { first } else { rest.freeze() };
        Ok(Received { bytes, _room: room })
    }

    fn reserve(&self, len: usize) -> Result<OwnedSemaphorePermit, ApiError> {
        let len = u32::try_from(len).map_err(|_| TOO_BUSY)?;
        Arc::clone(&self.room).try_acquire_many_owned(len).map_err(|_| TOO_BUSY)
    }
}

/// The next piece of `body`; `None` at its end. Trailers are skipped. The first wait sets the `deadline`: most bodies have come
/// with their head.
async fn next_data(body: &mut Body, deadline: &mut Option<Instant>) -> Result<Option<Bytes>, ApiError> {
    loop {
        let frame = match body.frame().now_or_never() {
            Some(frame) => frame,
            None => {
                let now = Instant::now();
                let stalled = (now + STALL_MAX).min(*deadline.get_or_insert(now + READ_TIME_MAX));
                Box::pin(timeout_at(stalled, body.frame())).await.map_err(|_| TOO_SLOW)?
            }
        };
        match frame {
            None => return Ok(None),
            // The connection broke, or the chunks are not well formed.
            Some(Err(_)) => return Err(ApiError::internal()),
            Some(Ok(frame)) => match frame.into_data() {
                Ok(data) if !data.is_empty() => return Ok(Some(data)),
                _ => {}
            },
        }
    }
}

fn declared_length(headers: &HeaderMap) -> Option<u64> {
    headers.get(CONTENT_LENGTH)?.to_str().ok()?.parse().ok()
}

#[cfg(test)]
mod tests {
    use std::{
        convert::Infallible,
        pin::Pin,
        task::{Context, Poll},
    };

    use hyper::body::Frame;

    use super::*;

    static BIG: ApiError = ApiError::too_large("BIG");

    /// A body of these pieces, which then ends, or stays open if the flag is set.
    struct Pieces(Vec<&'static [u8]>, bool);

    impl hyper::body::Body for Pieces {
        type Data = Bytes;
        type Error = Infallible;

        fn poll_frame(
            mut self: Pin<&mut Self>,
            _: &mut Context<'_>,
        ) -> Poll<Option<Result<Frame<Bytes>, Infallible>>> {
            match self.0.is_empty() {
                false => Poll::Ready(Some(Ok(Frame::data(Bytes::from_static(self.0.remove(0)))))),
                true if self.1 => Poll::Pending,
                true => Poll::Ready(None),
            }
        }
    }

    async fn take(bodies: &Bodies, pieces: Pieces, limit: usize) -> Result<Vec<u8>, ApiError> {
        bodies.take(&HeaderMap::new(), Body::new(pieces), limit, &BIG).await.map(|body| body.to_vec())
    }

    #[tokio::test]
    async fn pieces_are_joined_up_to_the_limit() {
        let bodies = Bodies::new(&Limits::default());
        let pieces = || Pieces(vec![b"ab", b"", b"cd", b"e", b"fg"], false);
        assert_eq!(take(&bodies, pieces(), 7).await.as_deref(), Ok(&b"abcdefg"[..]));
        assert_eq!(take(&bodies, pieces(), 6).await, Err(BIG.clone().because("the body may have 6 bytes")));
        assert_eq!(take(&bodies, Pieces(vec![], false), 4).await.as_deref(), Ok(&b""[..]));
    }

    #[tokio::test]
    async fn a_declared_length_over_the_limit_is_refused_unread() {
        let headers = HeaderMap::from_iter([(CONTENT_LENGTH, "6".parse().unwrap())]);
        let never = Body::new(Pieces(vec![], true));
        assert_eq!(
            Bodies::new(&Limits::default()).take(&headers, never, 5, &BIG).await.err(),
            Some(BIG.clone().because("the body may have 5 bytes"))
        );
    }

    #[tokio::test(start_paused = true)]
    async fn a_body_that_stalls_is_given_up() {
        let stalled = Pieces(vec![b"ab"], true);
        assert_eq!(take(&Bodies::new(&Limits::default()), stalled, 10).await, Err(TOO_SLOW));
    }

    #[tokio::test(start_paused = true)]
    async fn a_body_that_only_trickles_is_given_up() {
        /// Sends byte after byte, each just before the time-out.
        struct Trickle(Pin<Box<tokio::time::Sleep>>);

        impl hyper::body::Body for Trickle {
            type Data = Bytes;
            type Error = Infallible;

            fn poll_frame(
                mut self: Pin<&mut Self>,
                cx: &mut Context<'_>,
            ) -> Poll<Option<Result<Frame<Bytes>, Infallible>>> {
                std::task::ready!(self.0.as_mut().poll(cx));
                self.0.as_mut().reset(Instant::now() + STALL_MAX - Duration::from_millis(1));
                Poll::Ready(Some(Ok(Frame::data(Bytes::from_static(b"x")))))
            }
        }

        let trickle = Body::new(Trickle(Box::pin(tokio::time::sleep(Duration::ZERO))));
        let taken = Bodies::new(&Limits::default()).take(&HeaderMap::new(), trickle, 1000, &BIG).await;
        assert_eq!(taken.err(), Some(TOO_SLOW));
    }

    #[tokio::test]
    async fn the_budget_is_shared_and_given_back() {
        let bodies = Bodies { room: Arc::new(Semaphore::new(4)) };
        let held = bodies.take(&HeaderMap::new(), Body::from("abc"), 10, &BIG).await.unwrap();
        assert_eq!(take(&bodies, Pieces(vec![b"de"], false), 10).await, Err(TOO_BUSY));
        drop(held);
        assert_eq!(take(&bodies, Pieces(vec![b"de"], false), 10).await.as_deref(), Ok(&b"de"[..]));
    }
}

//! Requests whose work and answer grow with what the node holds. They run on a thread of their own, and share a budget of memory.

use std::sync::{
    Arc,
    atomic::{AtomicUsize, Ordering::Relaxed},
};

use axum::{
    body::{Body, HttpBody},
    response::{IntoResponse, Response},
};
use bruit_env::{BoxFut, Spawn};
use bytes::Bytes;
use futures_util::{StreamExt, stream};
use http_body_util::BodyExt;
use tokio::sync::{Semaphore, SemaphorePermit, mpsc};

use super::reply::{ApiError, TOO_BUSY};

/// An answer of up to this many bytes fits the buffer of its connection, and needs no budget.
const SMALL: usize = 64 * 1024;
/// About what a request holds while it reads messages and writes them as JSON, bytes.
const READER: usize = 4 * 1024 * 1024;

#[derive(Debug)]
pub struct Expensive {
    thread: Option<Arc<dyn Spawn>>,
    readers: Semaphore,
    /// Bytes of large answers that clients have yet to read.
    unread: Arc<AtomicUsize>,
    unread_max: usize,
}

/// Marks an answer that is made piece by piece with the bytes that it keeps in memory meanwhile.
#[derive(Debug, Clone, Copy)]
pub struct Holds(pub usize);

impl Holds {
    /// A list of `count` topics, and the pieces that are under way.
    pub const fn topics(count: usize) -> Self {
        Self(count * size_of::<usize>() + 3 * SMALL)
    }
}

/// Bytes that count as unread until this is dropped.
struct Share(usize, Arc<AtomicUsize>);

/// An answer that counts as unread until its connection drops it.
#[derive(derive_more::AsRef)]
struct Unread {
    #[as_ref([u8])]
    bytes: Bytes,
    _share: Share,
}

impl Expensive {
    /// Half of the `budget`, in bytes, is for answers that are being made, and half for those that are being sent.
    pub fn new(thread: Option<Arc<dyn Spawn>>, budget: usize) -> Self {
        let readers = Semaphore::new((budget / 2 / READER).max(2));
        Self { thread, readers, unread: Arc::default(), unread_max: budget / 2 }
    }

    /// Wait for a turn to read messages.
    pub async fn turn(&self) -> Option<SemaphorePermit<'_>> {
        self.readers.acquire().await.ok()
    }

    /// Run a handler, and make the pieces of its answer. Both end if the client goes.
    pub async fn run(&self, handler: BoxFut<'static, Response>) -> Response {
        let Some(thread) = &self.thread else { return handler.await };
        let response =
            thread.hand_over(handler).await.unwrap_or_else(|_| ApiError::internal().into_response());
        response.map(|body| if body.size_hint().exact().is_some() { body } else { made_on(&**thread, body) })
    }

    /// Count a large answer until it is sent, or refuse it if others use up the budget. One always passes, however large.
    pub async fn admit(&self, response: Response) -> Response {
        let length =
            response.body().size_hint().exact().map(|len| usize::try_from(len).unwrap_or(usize::MAX));
        let held = length.or(response.extensions().get().map(|Holds(bytes)| *bytes)).unwrap_or_default();
        if held <= SMALL {
            return response;
        }
        if self.unread.load(Relaxed) >= self.unread_max {
            let hint = "other clients have yet to read large responses: try again, or ask for less";
            return TOO_BUSY.because(hint).into_response();
        }

        self.unread.fetch_add(held, Relaxed);
        let share = Share(held, Arc::clone(&self.unread));
        let (head, body) = response.into_parts();
        if length.is_none() {
            let keeping_share = move |_: &_| _ = &share;
            return Response::from_parts(
                head,
                Body::from_stream(body.into_data_stream().inspect(keeping_share)),
            );
        }
        let Ok(bytes) = body.collect().await.map(|body| body.to_bytes()) else {
            return ApiError::internal().into_response();
        };
        Response::from_parts(head, Body::from(Bytes::from_owner(Unread { bytes, _share: share })))
    }
}

/// Have `thread` make the pieces of a body, each once the one before is taken.
fn made_on(thread: &dyn Spawn, body: Body) -> Body {
    let (sender, receiver) = mpsc::channel(1);
    thread.spawn(Box::pin(make_pieces(body, sender)));
    Body::from_stream(stream::unfold(receiver, |mut receiver| async {
        // The client must not take an answer that was cut short for a whole one.
        let cut_short = || Some(Err(axum::Error::new("the node is stopping")));
        Some((receiver.recv().await.unwrap_or_else(cut_short)?, receiver))
    }))
}

/// Send each piece of a body when there is room for it, and then `None`.
async fn make_pieces(body: Body, sender: mpsc::Sender<Option<Result<Bytes, axum::Error>>>) {
    let mut pieces = body.into_data_stream();
    while let Ok(room) = sender.reserve().await {
        // A stream may panic if it is polled after its end.
        let Some(piece) = pieces.next().await else { return room.send(None) };
        room.send(Some(piece));
    }
}

impl Drop for Share {
    fn drop(&mut self) {
        self.1.fetch_sub(self.0, Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use bruit_env::real;
    use tokio::runtime::Builder;

    use super::*;

    #[tokio::test]
    async fn large_answers_are_refused_while_others_are_unread() {
        let expensive = Expensive::new(None, 200_000);
        let answer = |len| expensive.admit(vec![b'x'; len].into_response());
        let unread = answer(1_000_000).await;
        let statuses = [unread.status(), answer(100_000).await.status(), answer(100).await.status()];
        assert_eq!(statuses, [200, 503, 200]);
        drop(unread);
        assert_eq!(answer(100_000).await.status(), 200);
    }

    #[tokio::test]
    async fn an_answer_in_pieces_counts_with_what_it_holds_until_it_is_dropped() {
        let expensive = Expensive::new(None, 200_000);
        let pieces = || Body::from_stream(stream::iter([Ok::<_, axum::Error>("a"), Ok("b")]));
        let answer = || expensive.admit((axum::Extension(Holds(100_000)), pieces()).into_response());
        let unread = answer().await;
        assert_eq!(answer().await.status(), 503);
        assert_eq!(unread.into_body().collect().await.unwrap().to_bytes(), "ab");
        assert_eq!(answer().await.status(), 200);
    }

    #[tokio::test]
    async fn a_body_is_not_polled_after_its_end_although_its_reader_is_still_there() {
        let pieces =
            stream::unfold(Some("a"), |piece| async move { Some((Ok::<_, axum::Error>(piece?), None)) });
        let (sender, mut receiver) = mpsc::channel(3);
        make_pieces(Body::from_stream(pieces), sender).await;
        assert!(matches!(receiver.recv().await, Some(Some(Ok(piece))) if piece == "a"));
        assert!(matches!(receiver.recv().await, Some(None)));
    }

    #[tokio::test]
    async fn an_answer_whose_thread_ends_is_broken_off_and_not_finished() {
        let thread = Builder::new_current_thread().build().unwrap();
        let body = made_on(&*real::spawn(thread.handle().clone()), Body::from("never made"));
        thread.shutdown_background();
        assert!(body.collect().await.is_err());
    }
}

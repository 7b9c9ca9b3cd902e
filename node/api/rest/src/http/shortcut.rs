//! Serves a connection for as long as it sends only simple POSTs, as publishers and workers do. Its first other request hands it
//! to hyper for good.
//!
//! There are two reasons. hyper keeps 16 KB for each connection, also while a pull waits. And a publish that is read in the
//! background wakes the data plane for its commit, and the background again for its answer, which costs more than the publish.
//! So a connection that keeps publishing moves to the data plane, and moves back before any other request is begun.
//! An ack waits for a commit too, so the same goes for a worker that takes one job at a time, but only while there is no other: several
//! share their commits, and together they would hold the data plane up.
//!
//! **Invariant:** only a request that is whole, small and plainly framed is taken. Whatever is doubtful goes to hyper with all its
//! bytes, so that refusing bad HTTP is left to one parser.

use std::{
    future::poll_fn,
    io::{self, Write},
    mem,
    pin::{Pin, pin},
    sync::{Arc, atomic::Ordering::Relaxed},
    task::{Context, Poll},
    time::Duration,
};

use axum::{body::Body, extract::Request, response::Response};
use bruit_access::gate::client_of;
use bruit_env::{Conn, exit::Exiting};
use bruit_fetch::message_headers::is_deliberate;
use bruit_http::{
    front::caller,
    serve::{BUFFER_MAX, IDLE_MAX, Peer, TakePeer},
    timeouts::{HALF_CLOSED_MAX, WRITE_STALL_MAX, outlasts_half_close},
};
use bruit_watch::watch::callers::Caller;
use bruit_wire::TopicName;
use bytes::{Buf, Bytes, BytesMut};
use http::{HeaderMap, HeaderName, HeaderValue, Method, Uri, header::CONNECTION};
use http_body_util::BodyExt;
use httparse::{EMPTY_HEADER, Header, Status};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    time::{Instant, Sleep, sleep, timeout},
};

use super::{
    app::{App, MESH_OF},
    handlers::publish::store_bare,
};

/// How the requests that are taken begin.
const POST: &[u8] = b"POST /";
/// The requests that the data plane may serve.
const PUBLISHES: [&str; 3] = ["/pub?", "/mpub?", "/publish?"];
const SQS_SEND: &[u8] = b"AmazonSQS.SendMessage";
/// Such requests in a row after which a connection moves. That does not pay for a client that mixes its requests.
const STREAK: u8 = 4;
/// Most headers of a request.
const HEADERS_MAX: usize = 32;
/// Least room for one read, bytes.
const READ_MIN: usize = 2048;
/// How long the rest of a request may take. After that, the limits of `timeouts` and `body` begin to run.
const PATIENCE: Duration = Duration::from_secs(1);
/// The answer to a bare `/pub`, up to its date.
const OK_HEAD: &str = "HTTP/1.1 200 OK\r\nContent-Type: text/plain; charset=utf-8\r\nX-Nsq-Content-Type: nsq; version=1.0\r\n\
                       Content-Length: 2\r\nDate: ";

/// A connection that has sent only simple POSTs so far.
struct Shortcut {
    app: Arc<App>,
    conn: Conn,
    peer: Peer,
    exit: Exiting,
    /// Bytes that are read and not answered.
    input: BytesMut,
    /// How many of the latest requests could all have been served by the data plane.
    streak: u8,
    /// The number of the next [request for a job](App::job_requests), unless another connection sends one first.
    next_job: u64,
    /// Who has sent the first bare publish. Later ones are not looked at for that.
    caller: Option<Box<Caller>>,
    /// Ends a wait for input. Moving one timer costs less than a new one for each request.
    timer: Pin<Box<Sleep>>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Thread {
    Background,
    DataPlane,
}

/// Why a connection is not served here any more.
enum Stop {
    Closed,
    NeedsHyper,
}

/// What the bytes at the front of a connection's input are.
#[derive(Debug, PartialEq, Eq)]
enum Front {
    Post(Post),
    /// The beginning of what may be one.
    Partial,
    Other,
}

/// A request that is taken.
#[derive(Debug, PartialEq, Eq)]
struct Post {
    head_len: usize,
    body_len: usize,
    is_publish: bool,
    /// Whether it is an ack, or a pull of one message.
    is_job: bool,
    /// The topic, if this is a `/pub` with no other parameter, and not from a browser.
    bare: Option<TopicName>,
}

/// Have a listener's connections begin here.
pub(super) fn prelude(app: Arc<App>) -> Box<TakePeer> {
    Box::new(move |conn, peer, exit| {
        Box::pin(Box::new(Shortcut::new(Arc::clone(&app), conn, peer, exit)).serve())
    })
}

impl Shortcut {
    fn new(app: Arc<App>, conn: Conn, peer: Peer, exit: Exiting) -> Self {
        Self {
            app,
            conn,
            peer,
            exit,
            input: BytesMut::new(),
            streak: 0,
            next_job: 0,
            caller: None,
            timer: Box::pin(sleep(IDLE_MAX)),
        }
    }

    /// Answer simple POSTs. Return the connection and its unanswered bytes if something else comes, and `None` once it has ended.
    async fn serve(mut self: Box<Self>) -> Option<(Conn, BytesMut)> {
        let stop = loop {
            if let Err(stop) = self.answer_on(Thread::Background).await {
                break stop;
            }

            let data_plane = Arc::clone(&self.app.state.env.spawn);
            let visit = Box::pin(async move { (self.answer_on(Thread::DataPlane).await, self) });
            let (outcome, returned) = data_plane.run(visit).await.ok()?;
            self = returned;
            if let Err(stop) = outcome {
                break stop;
            }
        };
        matches!(stop, Stop::NeedsHyper).then_some((self.conn, self.input))
    }

    /// Answer requests until one is for the other thread.
    async fn answer_on(&mut self, here: Thread) -> Result<(), Stop> {
        loop {
            let post = self.receive().await?;
            let is_suited =
                post.is_publish || (post.is_job && self.app.job_requests.load(Relaxed) == self.next_job);
            let is_steady = is_suited && self.streak >= STREAK;
            if is_steady != (here == Thread::DataPlane) {
                return Ok(());
            }
            self.streak = if is_suited { self.streak.saturating_add(1) } else { 0 };
            if post.is_job {
                self.next_job = self.app.job_requests.fetch_add(1, Relaxed) + 1;
            }

            let state = &self.app.state;
            let needs_no_check = state.front.guard().is_none()
                && state.gate.admits(client_of(self.peer.ends), false)
                && post.body_len > 0
                && state.front.queues.router.size_limit().admits(post.body_len);
            match post.bare.as_ref().filter(|_| needs_no_check) {
                Some(topic) => self.publish_bare(topic, &post).await?,
                None => self.route(&post).await?,
            }
        }
    }

    /// Answer the commonest request without building it, or its answer.
    async fn publish_bare(&mut self, topic: &TopicName, post: &Post) -> Result<(), Stop> {
        let caller = match &mut self.caller {
            Some(known) => known,
            none => {
                let first = request(&self.input[..post.head_len], &self.peer).ok_or(Stop::NeedsHyper)?;
                none.insert(Box::new(caller(&first.into_parts().0, "HTTP", None)))
            }
        };
        let (state, request) = (&self.app.state, self.input.split_to(post.head_len + post.body_len));
        let work = store_bare(state, caller, topic, &request[post.head_len..]);
        let unusual = unless_gone(&mut self.conn, &mut self.input, pin!(work), true).await?;
        if let Some(answer) = unusual {
            return self.send_answer(self.app.dated(answer)).await;
        }
        let closing = if self.exit.is_told() { "Connection: close\r\n" } else { "" };
        let answer =
            [OK_HEAD.as_bytes(), self.app.date().as_bytes(), b"\r\n", closing.as_bytes(), b"\r\nOK"].concat();
        self.send(&answer[..]).await
    }

    /// Answer a request as one that hyper has read.
    async fn route(&mut self, post: &Post) -> Result<(), Stop> {
        let len = post.head_len + post.body_len;
        let request = request(&self.input[..len], &self.peer).ok_or(Stop::NeedsHyper)?;
        let is_owed = outlasts_half_close(request.uri().path());
        let mut work = Box::pin(self.app.answer(request));
        self.input.advance(len);
        // A pull may wait for a minute, and should not keep a buffer for that long.
        let may_wait = !is_owed && !post.is_publish;
        if self.input.is_empty() && (may_wait || len > READ_MIN) {
            self.input = BytesMut::new();
        }

        let answer = unless_gone(&mut self.conn, &mut self.input, work.as_mut(), is_owed).await?;
        drop(work);
        self.send_answer(answer).await
    }

    async fn send_answer(&mut self, mut answer: Response) -> Result<(), Stop> {
        let is_last = answer.headers().contains_key(CONNECTION);
        if self.exit.is_told() {
            answer.headers_mut().insert(CONNECTION, HeaderValue::from_static("close"));
        }
        let (head, body) = Box::pin(encode(answer)).await.map_err(|_| Stop::Closed)?;
        self.send(Buf::chain(&head[..], body)).await?;
        if is_last { Err(Stop::Closed) } else { Ok(()) }
    }

    async fn send(&mut self, mut bytes: impl Buf) -> Result<(), Stop> {
        while bytes.has_remaining() {
            let written = timeout(WRITE_STALL_MAX, self.conn.writer.write_buf(&mut bytes)).await;
            written.ok().and_then(Result::ok).filter(|len| *len > 0).ok_or(Stop::Closed)?;
        }
        self.conn.writer.flush().await.map_err(|_| Stop::Closed)
    }

    /// Wait until a whole request is at the front of the input.
    async fn receive(&mut self) -> Result<Post, Stop> {
        let mut rest_due = None;
        loop {
            // A node that stops takes no more requests, and hyper ends those that have begun.
            let is_between = self.input.is_empty();
            let giving_up = if is_between { Stop::Closed } else { Stop::NeedsHyper };
            if self.exit.is_told() {
                return Err(giving_up);
            }
            match front(&self.input) {
                Front::Post(post) => return Ok(post),
                Front::Other => return Err(Stop::NeedsHyper),
                Front::Partial => {}
            }

            let now = Instant::now();
            let due = if is_between { now + IDLE_MAX } else { *rest_due.get_or_insert(now + PATIENCE) };
            self.timer.as_mut().reset(due);
            self.input.reserve(READ_MIN);
            tokio::select! {
                biased;
                read = self.conn.reader.read_buf(&mut self.input) => {
                    if !read.is_ok_and(|len| len > 0) {
                        return Err(giving_up);
                    }
                }
                () = self.exit.told() => return Err(giving_up),
                () = &mut self.timer => return Err(giving_up),
            }
        }
    }
}

/// Do the work for a request, but give it up if its client hangs up: that one must get no messages, and keep no place. A
/// client that has only stopped sending looks the same, so an answer that `is_owed` gets some more time.
async fn unless_gone<F: Future>(
    conn: &mut Conn,
    input: &mut BytesMut,
    mut work: Pin<&mut F>,
    is_owed: bool,
) -> Result<F::Output, Stop> {
    // A client that has sent its next request is still there.
    let mut is_gone = |cx: &mut Context<'_>| {
        input.is_empty() && matches!(pin!(conn.reader.read_buf(input)).poll(cx), Poll::Ready(Ok(0) | Err(_)))
    };
    let mut has_begun = false;
    let done = poll_fn(|cx| {
        // The work begins in any case, since some publishers do not wait for their answer.
        let is_first = !mem::replace(&mut has_begun, true);
        if is_first && let Poll::Ready(done) = work.as_mut().poll(cx) {
            return Poll::Ready(Ok(done));
        }
        if is_gone(cx) {
            return Poll::Ready(Err(Stop::Closed));
        }
        if is_first { Poll::Pending } else { work.as_mut().poll(cx).map(Ok) }
    });
    match done.await {
        Err(_) if is_owed => Box::pin(timeout(HALF_CLOSED_MAX, work)).await.map_err(|_| Stop::Closed),
        done => done,
    }
}

fn front(input: &[u8]) -> Front {
    if !input.starts_with(POST) {
        return if POST.starts_with(input) { Front::Partial } else { Front::Other };
    }
    let mut headers = [EMPTY_HEADER; HEADERS_MAX];
    let mut head = httparse::Request::new(&mut headers);
    let head_len = match head.parse(input) {
        Ok(Status::Complete(len)) if head.version == Some(1) => len,
        Ok(Status::Partial) if input.len() < BUFFER_MAX => return Front::Partial,
        _ => return Front::Other,
    };

    let fits = |len: &usize| head_len.saturating_add(*len) <= BUFFER_MAX;
    let Some(body_len) = plain_length(head.headers).filter(fits) else { return Front::Other };
    if input.len() < head_len + body_len {
        return Front::Partial;
    }

    // These headers have to be checked, and one that `/pub` drops needs a hint.
    let is_checked = |name: &str| ["origin", MESH_OF.as_str()].iter().any(|it| name.eq_ignore_ascii_case(it));
    let needs_route = head.headers.iter().any(|it| is_checked(it.name) || is_deliberate(it.name));
    // No valid name has `&` or an escape, but in a URL, `#` begins a fragment.
    let name = head.path.and_then(|target| target.strip_prefix("/pub?topic="));
    let bare = name.filter(|name| !needs_route && !name.contains('#')).and_then(|name| name.parse().ok());
    let is_publish = head.path.is_some_and(|target| PUBLISHES.iter().any(|path| target.starts_with(path)))
        || head.headers.iter().any(|it| it.value == SQS_SEND && it.name.eq_ignore_ascii_case("x-amz-target"));
    Front::Post(Post { head_len, body_len, is_publish, is_job: head.path.is_some_and(is_job), bare })
}

/// Whether a request with this target is an ack, or a pull of one message.
fn is_job(target: &str) -> bool {
    let is_single = |query: &str| query.split('&').all(|it| it == "n=1" || !it.starts_with("n="));
    target.starts_with("/ack?") || target.strip_prefix("/pull?").is_some_and(is_single)
}

/// The length of a request's body, if at most one header is about that, and none asks anything more of the connection.
fn plain_length(headers: &[Header<'_>]) -> Option<usize> {
    let mut length = None;
    for Header { name, value } in headers {
        let is = |other: &str| name.eq_ignore_ascii_case(other);
        if is("content-length") && length.is_none() && value.iter().all(u8::is_ascii_digit) {
            length = Some(str::from_utf8(value).ok()?.parse().ok()?);
        } else if ["content-length", "transfer-encoding", "expect", "upgrade"].into_iter().any(is)
            || (is("connection") && !value.eq_ignore_ascii_case(b"keep-alive"))
        {
            return None;
        }
    }
    length.or(Some(0))
}

/// The request as hyper would make it. `None` if hyper would refuse it. All its parts share one copy of the `bytes`.
fn request(bytes: &[u8], peer: &Peer) -> Option<Request> {
    let bytes = Bytes::copy_from_slice(bytes);
    let mut headers = [EMPTY_HEADER; HEADERS_MAX];
    let mut parsed = httparse::Request::new(&mut headers);
    let Ok(Status::Complete(head_len)) = parsed.parse(&bytes) else { return None };

    let body = if head_len < bytes.len() { bytes.slice(head_len..).into() } else { Body::empty() };
    let mut request = Request::new(body);
    *request.method_mut() = Method::POST;
    *request.uri_mut() = Uri::from_maybe_shared(bytes.slice_ref(parsed.path?.as_bytes())).ok()?;
    *request.headers_mut() = HeaderMap::with_capacity(parsed.headers.len());
    for Header { name, value } in &*parsed.headers {
        let value = HeaderValue::from_maybe_shared(bytes.slice_ref(value)).ok()?;
        request.headers_mut().append(HeaderName::from_bytes(name.as_bytes()).ok()?, value);
    }
    peer.mark(request.extensions_mut());
    Some(request)
}

/// The head and body of an answer, as hyper would write them. The body is not copied, since it counts against limits until it is
/// dropped.
async fn encode(answer: Response) -> io::Result<(Vec<u8>, Bytes)> {
    let (head, body) = answer.into_parts();
    let body = body.collect().await.map_err(io::Error::other)?.to_bytes();
    let mut out = Vec::with_capacity(256);
    let reason = head.status.canonical_reason().unwrap_or("<none>");
    for part in ["HTTP/1.1 ", head.status.as_str(), " ", reason, "\r\n"] {
        out.extend_from_slice(part.as_bytes());
    }
    for (name, value) in &head.headers {
        let start = out.len();
        out.extend_from_slice(name.as_ref());
        // Go begins each word of a name with a capital.
        for word in out[start..].split_mut(|byte| *byte == b'-') {
            word.iter_mut().take(1).for_each(u8::make_ascii_uppercase);
        }
        out.extend_from_slice(b": ");
        out.extend_from_slice(value.as_bytes());
        out.extend_from_slice(b"\r\n");
    }
    write!(out, "Content-Length: {}\r\n\r\n", body.len())?;
    Ok((out, body))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn posted(target: &str, headers: &str) -> Front {
        front(format!("POST {target} HTTP/1.1\r\n{headers}\r\nhello").as_bytes())
    }

    #[test]
    fn a_publish_is_taken_once_it_is_whole() {
        let text = b"POST /pub?topic=t HTTP/1.1\r\nconnection: Keep-Alive\r\ncontent-length: 5\r\n\r\nhello";
        for len in 0..text.len() {
            assert_eq!(front(&text[..len]), Front::Partial, "{len}");
        }
        let publish = Post {
            head_len: text.len() - 5,
            body_len: 5,
            is_publish: true,
            is_job: false,
            bare: "t".parse().ok(),
        };
        assert_eq!(front(&[&text[..], b"GET /"].concat()), Front::Post(publish));
    }

    #[test]
    fn a_post_without_a_length_has_no_body() {
        let Front::Post(post) = posted("/pull?topic=t", "") else { panic!("it is taken") };
        assert_eq!((post.body_len, post.is_publish), (0, false));
    }

    #[test]
    fn only_a_worker_that_takes_single_jobs_may_move() {
        assert!(["/ack?topic=t", "/pull?topic=t", "/pull?n=1&topic=t"].into_iter().all(is_job));
        assert!(!["/pull?topic=t&n=10", "/pub?topic=t", "/stats"].into_iter().any(is_job));
    }

    #[test]
    fn doubtful_framing_is_left_to_hyper() {
        for headers in [
            "Content-Length: \r\n",
            "Content-Length: +5\r\n",
            "Content-Length: 5, 5\r\n",
            "Content-Length : 5\r\n",
            "Content-Length: 65536\r\n",
            "Content-Length: 18446744073709551615\r\n",
            "Content-Length: 5\r\nContent-Length: 5\r\n",
            "Content-Length: 5\r\nTransfer-Encoding: chunked\r\n",
            "Content-Length: 5\r\nExpect: 100-continue\r\n",
            "Content-Length: 5\r\nConnection: close\r\n",
            "Content-Length: 5\r\nUpgrade: h2c\r\n",
        ] {
            assert_eq!(posted("/pub?topic=t", headers), Front::Other, "{headers}");
        }
        assert_eq!(front(b"POST /pub?topic=t HTTP/1.0\r\nContent-Length: 1\r\n\r\nx"), Front::Other);
        assert_eq!(front(&[&b"POST /pub?"[..], &[b'x'; BUFFER_MAX]].concat()), Front::Other);
        assert_eq!([front(b"G"), front(b"POST http")], [Front::Other, Front::Other]);
    }

    #[test]
    fn only_a_pub_with_nothing_but_a_topic_skips_the_routes() {
        let is_bare = |target, more: &str| match posted(target, &format!("Content-Length: 5\r\n{more}")) {
            Front::Post(publish) => publish.bare.is_some(),
            other => panic!("{target}: {other:?}"),
        };
        assert!(is_bare("/pub?topic=a.b", ""));
        assert!(!is_bare("/pub?topic=t", "origin: http://elsewhere\r\n"));
        for target in [
            "/pub?topic=t&defer=1",
            "/pub?topic=t#ephemeral",
            "/pub?topic=%41",
            "/pub?topic=",
            "/mpub?topic=t",
        ] {
            assert!(!is_bare(target, ""), "{target}");
        }
    }
}

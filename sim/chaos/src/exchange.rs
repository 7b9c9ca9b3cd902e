//! Puts HTTP requests and answers together from the bytes of a connection. Pure.
//!
//! It follows one exchange at a time, as clients use their connections. A body without `Content-Length` counts as empty.

use http::{HeaderMap, HeaderName, HeaderValue, Request, Response, header::CONTENT_LENGTH};
use httparse::{EMPTY_HEADER, Status};

/// Most headers in a request or an answer that is followed.
const HEADERS_MAX: usize = 128;
/// Longest request or answer that is followed, in bytes.
const SIZE_MAX: usize = 256 << 20;

/// The state of one connection.
#[derive(Default)]
pub(crate) struct Exchange {
    /// What has come of the request and of its answer. `None` once that part is over, or not understood.
    request: Option<Vec<u8>>,
    answer: Option<Vec<u8>>,
    /// Whether the client has spoken last. Otherwise its next bytes begin a new exchange.
    is_asking: bool,
}

impl Exchange {
    /// Add what the client has sent. Return the request once it is whole.
    pub(crate) fn asked(&mut self, bytes: &[u8]) -> Option<Request<Vec<u8>>> {
        if !bytes.is_empty() && !std::mem::replace(&mut self.is_asking, true) {
            (self.request, self.answer) = (Some(Vec::new()), Some(Vec::new()));
        }
        extend(&mut self.request, bytes, request)
    }

    /// How many bytes have come of a request that is not whole yet. `None` if its client waits before it sends the rest.
    pub(crate) fn partial_request(&self) -> Option<usize> {
        const EXPECT: &[u8] = b"100-continue";
        let bytes = self.request.as_ref()?;
        (!bytes.windows(EXPECT.len()).any(|it| it.eq_ignore_ascii_case(EXPECT))).then_some(bytes.len())
    }

    /// Add what the server has sent. Return the answer once it is whole.
    pub(crate) fn answered(&mut self, bytes: &[u8]) -> Option<Response<Vec<u8>>> {
        // The body of the request is still to come.
        if bytes.starts_with(b"HTTP/1.1 100 ") {
            return None;
        }
        self.is_asking = false;
        extend(&mut self.answer, bytes, response)
    }
}

/// What some bytes are so far.
enum Read<T> {
    Whole(T),
    Partial,
}

fn extend<T>(part: &mut Option<Vec<u8>>, bytes: &[u8], read: fn(&[u8]) -> Option<Read<T>>) -> Option<T> {
    let mut so_far = part.take().filter(|so_far| so_far.len() < SIZE_MAX)?;
    so_far.extend_from_slice(bytes);
    match read(&so_far)? {
        Read::Whole(whole) => Some(whole),
        Read::Partial => {
            *part = Some(so_far);
            None
        }
    }
}

/// `None` if the bytes are no request.
fn request(bytes: &[u8]) -> Option<Read<Request<Vec<u8>>>> {
    let mut fields = [EMPTY_HEADER; HEADERS_MAX];
    let mut head = httparse::Request::new(&mut fields);
    let Status::Complete(length) = head.parse(bytes).ok()? else { return Some(Read::Partial) };
    let headers = header_map(head.headers);
    let Some(body) = body(&headers, &bytes[length..]) else { return Some(Read::Partial) };
    let mut request = Request::builder().method(head.method?).uri(head.path?).body(body).ok()?;
    *request.headers_mut() = headers;
    Some(Read::Whole(request))
}

fn response(bytes: &[u8]) -> Option<Read<Response<Vec<u8>>>> {
    let mut fields = [EMPTY_HEADER; HEADERS_MAX];
    let mut head = httparse::Response::new(&mut fields);
    let Status::Complete(length) = head.parse(bytes).ok()? else { return Some(Read::Partial) };
    let headers = header_map(head.headers);
    let Some(body) = body(&headers, &bytes[length..]) else { return Some(Read::Partial) };
    let mut response = Response::builder().status(head.code?).body(body).ok()?;
    *response.headers_mut() = headers;
    Some(Read::Whole(response))
}

fn header_map(fields: &[httparse::Header<'_>]) -> HeaderMap {
    let pair = |field: &httparse::Header<'_>| {
        Some((HeaderName::try_from(field.name).ok()?, HeaderValue::from_bytes(field.value).ok()?))
    };
    fields.iter().filter_map(pair).collect()
}

/// The body that follows a head, if it has all come.
fn body(headers: &HeaderMap, rest: &[u8]) -> Option<Vec<u8>> {
    let length = headers.get(CONTENT_LENGTH).and_then(|length| length.to_str().ok()?.parse().ok());
    rest.get(..length.unwrap_or(0)).map(<[u8]>::to_vec)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn requests_and_answers_come_out_whole_however_they_are_cut() {
        let mut exchange = Exchange::default();
        for piece in [1, 7, 1000] {
            let request = b"POST /pub?topic=t HTTP/1.1\r\nContent-Length: 2\r\n\r\nhi";
            let requests = Vec::from_iter(request.chunks(piece).filter_map(|bytes| exchange.asked(bytes)));
            assert_eq!(
                Vec::from_iter(requests.iter().map(|it| (it.uri().path(), &it.body()[..]))),
                [("/pub", &b"hi"[..])]
            );

            let answer = b"HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\nOK";
            let answers = Vec::from_iter(answer.chunks(piece).filter_map(|bytes| exchange.answered(bytes)));
            assert_eq!(Vec::from_iter(answers.iter().map(|it| &it.body()[..])), [b"OK"]);
        }
    }

    #[test]
    fn a_chunked_answer_and_garbage_do_not_spoil_the_next_exchange() {
        let mut exchange = Exchange::default();
        assert!(exchange.asked(b"\x16\x03\x01").is_none());
        assert!(
            exchange.answered(b"HTTP/1.1 400 Bad Request\r\nTransfer-Encoding: chunked\r\n\r\n").is_some()
        );
        assert!(exchange.answered(b"0\r\n\r\n").is_none());

        assert!(
            exchange.asked(b"POST / HTTP/1.1\r\nExpect: 100-continue\r\nContent-Length: 1\r\n\r\n").is_none()
        );
        assert!(exchange.answered(b"HTTP/1.1 100 Continue\r\n\r\n").is_none());
        assert_eq!(exchange.asked(b"x").unwrap().body(), b"x");
    }
}

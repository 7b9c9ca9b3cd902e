//! HTTP requests whose exact answers are checked.

#![expect(clippy::disallowed_types, reason = "a client is outside of the node: its sockets are real")]

use std::{
    cell::RefCell,
    collections::BTreeMap,
    io::{ErrorKind, Read, Write},
    net::{SocketAddr, TcpStream},
};

use crate::{halves::Half, wait::TIMEOUT};

thread_local! {
    /// The connections that this test has kept after an answer.
    static KEPT: RefCell<BTreeMap<SocketAddr, TcpStream>> = RefCell::default();
}

/// Sends requests to one node, in half of the tests each on a new connection.
#[derive(Debug, Clone, Copy)]
pub struct Http {
    address: SocketAddr,
}

/// An HTTP response.
#[derive(Debug, Clone)]
pub struct Reply {
    /// The status code.
    pub status: u16,
    /// Names in lower case, and values, in the order received.
    pub headers: Vec<(String, String)>,
    /// The body, with any chunking undone.
    pub body: Vec<u8>,
}

impl Http {
    /// Send requests to the node with this HTTP address.
    pub fn new(address: SocketAddr) -> Self {
        Self { address }
    }

    /// Send a GET request.
    pub fn get(&self, target: &str) -> Reply {
        self.request("GET", target, b"")
    }

    /// Send a POST request.
    pub fn post(&self, target: &str, body: impl AsRef<[u8]>) -> Reply {
        self.request("POST", target, body.as_ref())
    }

    /// Send a PUT request.
    pub fn put(&self, target: &str, body: impl AsRef<[u8]>) -> Reply {
        self.request("PUT", target, body.as_ref())
    }

    /// Send a POST request that must be answered with status 200.
    pub fn post_ok(&self, target: &str, body: impl AsRef<[u8]>) {
        let reply = self.post(target, body);
        assert_eq!(reply.status, 200, "POST {target}: {reply:?}");
    }

    /// Send a request with any method and a body of known length.
    pub fn request(&self, method: &str, target: &str, body: &[u8]) -> Reply {
        // Only the end of the connection tells `read_reply` that the answer to HEAD has no body.
        let keeps = Half::KeptConnections.has_this_test() && method != "HEAD";
        let close = if keeps { "" } else { "Connection: close\r\n" };
        let mut request = format!(
            "{method} {target} HTTP/1.1\r\nHost: {}\r\n{close}Content-Length: {}\r\n\r\n",
            self.address,
            body.len()
        )
        .into_bytes();
        request.extend_from_slice(body);
        if keeps { self.exchange_and_keep(&request) } else { self.exchange(&request) }
    }

    fn exchange_and_keep(&self, request: &[u8]) -> Reply {
        let kept = KEPT.with_borrow_mut(|kept| kept.remove(&self.address)).filter(is_open);
        let mut stream = kept.unwrap_or_else(|| self.connect());
        let _ = stream.write_all(request);
        let reply = read_reply(&mut stream);
        // After a refusal, the node may close without having said so.
        if reply.status < 400 && reply.header("connection") != Some("close") {
            KEPT.with_borrow_mut(|kept| kept.insert(self.address, stream));
        }
        reply
    }

    /// Send bytes as they are and read one answer.
    pub fn exchange(&self, request: &[u8]) -> Reply {
        let mut stream = self.connect();
        // The node may answer and close before it has read a body that it refuses.
        let _ = stream.write_all(request);
        read_reply(&mut stream)
    }

    /// Send the beginning of a request and nothing more; return everything that comes until the node closes.
    pub fn send_and_stall(&self, request: &[u8]) -> Vec<u8> {
        let mut stream = self.connect();
        stream.write_all(request).expect("the node takes the beginning of a request");
        let mut answer = Vec::new();
        match stream.read_to_end(&mut answer) {
            Ok(_) => answer,
            Err(error) if error.kind() == ErrorKind::ConnectionReset => answer,
            Err(error) => panic!("the node did not close a stalled request: {error}"),
        }
    }

    /// Send bytes to a node that may close before it has read all of them; return everything that comes back.
    pub fn send_and_end(&self, request: &[u8]) -> Vec<u8> {
        let mut stream = self.connect();
        let _ = stream.write_all(request);
        let mut answer = Vec::new();
        // The answer stays readable even when a reset follows it.
        let _ = stream.read_to_end(&mut answer);
        answer
    }

    /// Open a connection for several requests.
    pub fn connect(&self) -> TcpStream {
        let stream = TcpStream::connect(self.address).expect("the node listens for HTTP");
        stream.set_read_timeout(Some(TIMEOUT)).expect("a socket option");
        stream.set_write_timeout(Some(TIMEOUT)).expect("a socket option");
        stream
    }
}

impl Reply {
    /// The value of a header, by its name in lower case.
    pub fn header(&self, name: &str) -> Option<&str> {
        self.headers.iter().find(|(header, _)| header == name).map(|(_, value)| value.as_str())
    }

    /// The body as text.
    pub fn text(&self) -> String {
        String::from_utf8_lossy(&self.body).into_owned()
    }

    /// The body as JSON.
    pub fn json(&self) -> serde_json::Value {
        serde_json::from_slice(&self.body).unwrap_or_else(|error| panic!("{error}: {self:?}"))
    }

    /// Status and text together, which is what most tests compare.
    pub fn outcome(&self) -> (u16, String) {
        (self.status, self.text())
    }
}

/// Whether the node has neither closed a connection nor said more on it.
fn is_open(stream: &TcpStream) -> bool {
    stream.set_nonblocking(true).expect("a socket option");
    let is_silent = stream.peek(&mut [0]).is_err_and(|error| error.kind() == ErrorKind::WouldBlock);
    stream.set_nonblocking(false).expect("a socket option");
    is_silent
}

/// Read one answer from a connection.
pub fn read_reply(stream: &mut impl Read) -> Reply {
    let mut input = Vec::new();
    let head_end = loop {
        if let Some(at) = find(&input, b"\r\n\r\n") {
            break at;
        }
        assert!(read_more(stream, &mut input), "no whole header: {:?}", String::from_utf8_lossy(&input));
    };
    let head = String::from_utf8(input[..head_end].to_vec()).expect("a header is text");
    let mut body = input.split_off(head_end + 4);
    let mut lines = head.split("\r\n");
    let status_line = lines.next().unwrap_or_default();
    let status = status_line.split(' ').nth(1).and_then(|code| code.parse().ok());
    let status = status.unwrap_or_else(|| panic!("no status in {status_line:?}"));
    let headers: Vec<(String, String)> = lines
        .map(|line| {
            let (name, value) = line.split_once(':').expect("a header has a colon");
            (name.to_ascii_lowercase(), value.trim().to_owned())
        })
        .collect();
    let reply = Reply { status, headers, body: Vec::new() };
    let body = if reply.header("transfer-encoding") == Some("chunked") {
        read_chunks(stream, body)
    } else if let Some(length) = reply.header("content-length") {
        let length: usize = length.parse().expect("a length is a number");
        while body.len() < length {
            assert!(read_more(stream, &mut body), "the body ended early");
        }
        body.truncate(length);
        body
    } else if matches!(status, 204 | 304) {
        body
    } else {
        while read_more(stream, &mut body) {}
        body
    };
    Reply { body, ..reply }
}

fn read_chunks(stream: &mut impl Read, mut input: Vec<u8>) -> Vec<u8> {
    let mut body = Vec::new();
    loop {
        let line_end = loop {
            if let Some(at) = find(&input, b"\r\n") {
                break at;
            }
            assert!(read_more(stream, &mut input), "the chunks ended early");
        };
        let line = String::from_utf8_lossy(&input[..line_end]).into_owned();
        let size = usize::from_str_radix(line.trim(), 16).expect("a chunk begins with its size");
        while input.len() < line_end + 2 + size + 2 {
            assert!(read_more(stream, &mut input), "a chunk ended early");
        }
        if size == 0 {
            return body;
        }
        body.extend_from_slice(&input[line_end + 2..line_end + 2 + size]);
        input.drain(..line_end + 2 + size + 2);
    }
}

fn read_more(stream: &mut impl Read, input: &mut Vec<u8>) -> bool {
    let mut chunk = [0; 64 << 10];
    let n = stream.read(&mut chunk).unwrap_or_else(|error| panic!("no answer: {error}"));
    input.extend_from_slice(&chunk[..n]);
    n > 0
}

fn find(haystack: &[u8], needle: &[u8]) -> Option<usize> {
    haystack.windows(needle.len()).position(|window| window == needle)
}

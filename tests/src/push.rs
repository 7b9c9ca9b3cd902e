//! HTTP servers for nodes and tools to post to.

#![expect(clippy::disallowed_types, reason = "a server is outside of the node: its sockets are real")]

use std::{
    collections::BTreeMap,
    io::{BufRead, BufReader, Read, Write},
    net::{SocketAddr, TcpListener, TcpStream},
    sync::{Arc, Mutex},
};

use crate::{Options, wait};

/// A request's headers, with names in lower case, and its `path`, `body` and the `peer` that has sent it.
pub type Request = BTreeMap<String, String>;

/// The status, further headers and the body of an answer.
pub type Answer = (u16, &'static str, String);

/// In the place of a status: close the connection without an answer.
pub const HANG_UP: u16 = 0;

type Handler = dyn Fn(&Request) -> Answer + Send + Sync;

/// An application that records its requests, and answers as the test wants.
pub struct App {
    pub address: SocketAddr,
    requests: Arc<Mutex<Vec<Request>>>,
}

impl App {
    pub fn start(handler: impl Fn(&Request) -> Answer + Send + Sync + 'static) -> Self {
        Self::start_at("127.0.0.1:0", handler)
    }

    #[expect(clippy::disallowed_methods, reason = "a server beside the node")]
    pub fn start_at(address: &str, handler: impl Fn(&Request) -> Answer + Send + Sync + 'static) -> Self {
        let handler: Arc<Handler> = Arc::new(handler);
        let listener = TcpListener::bind(address).unwrap();
        let app = Self { address: listener.local_addr().unwrap(), requests: Arc::default() };
        let requests = Arc::clone(&app.requests);
        std::thread::spawn(move || {
            for stream in listener.incoming().flatten() {
                let (requests, handler) = (Arc::clone(&requests), Arc::clone(&handler));
                std::thread::spawn(move || serve(&stream, &*handler, &requests));
            }
        });
        app
    }

    /// The options of a node that pushes `queue` to this application.
    pub fn options(&self, queue: &str) -> Options {
        Options::new().arg(format!("--push={queue}=http://{}/hook?a=1,2", self.address))
    }

    pub fn all(&self, key: &str) -> Vec<String> {
        self.requests.lock().unwrap().iter().map(|request| request[key].clone()).collect()
    }

    pub fn wait_for(&self, count: usize) -> Vec<Request> {
        wait::until("the requests have come", || self.all("body").len() >= count);
        self.requests.lock().unwrap().clone()
    }
}

fn serve(mut stream: &TcpStream, handler: &Handler, requests: &Mutex<Vec<Request>>) -> Option<()> {
    let mut reader = BufReader::new(stream);
    loop {
        let head =
            Vec::from_iter(reader.by_ref().lines().map_while(Result::ok).take_while(|line| !line.is_empty()));
        let headers = head.iter().filter_map(|line| line.split_once(": "));
        let mut request =
            Request::from_iter(headers.map(|(name, value)| (name.to_lowercase(), value.to_owned())));
        let mut body = vec![0; request.get("content-length").map_or(Ok(0), |it| it.parse()).ok()?];
        reader.read_exact(&mut body).ok()?;
        request.insert("path".into(), head.first()?.split(' ').nth(1)?.into());
        request.insert("body".into(), String::from_utf8(body).ok()?);
        request.insert("peer".into(), stream.peer_addr().ok()?.to_string());
        if head[0].starts_with("POST") {
            requests.lock().unwrap().push(request.clone());
        }
        let (status, headers, body) = Some(handler(&request)).filter(|answer| answer.0 != HANG_UP)?;
        let answer = format!("HTTP/1.1 {status} X\r\n{headers}Content-Length: {}\r\n\r\n{body}", body.len());
        stream.write_all(answer.as_bytes()).ok()?;
    }
}

/// An answer without a body.
pub const fn status(status: u16) -> Answer {
    (status, "", String::new())
}

/// A handler that answers 200.
pub fn accepts(_: &Request) -> Answer {
    status(200)
}

/// Start a server that answers with `statuses`, then always with 200. The receiver gets its requests.
pub fn http_server(statuses: &'static [u16]) -> (SocketAddr, std::sync::mpsc::Receiver<String>) {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap();
    let (asked, requests) = std::sync::mpsc::channel();
    #[expect(clippy::disallowed_methods, reason = "a server beside the node")]
    std::thread::spawn(move || {
        let mut statuses = statuses.iter().copied();
        for stream in listener.incoming() {
            let mut stream = stream.unwrap();
            let mut reader = BufReader::new(stream.try_clone().unwrap());
            let (mut request, mut length) = (String::new(), 0);
            loop {
                let mut line = String::new();
                reader.read_line(&mut line).unwrap();
                if let Some(value) = line.to_ascii_lowercase().strip_prefix("content-length:") {
                    length = value.trim().parse().unwrap();
                }
                if line == "\r\n" {
                    break;
                }
                request.push_str(&line);
            }
            let mut body = vec![0; length];
            reader.read_exact(&mut body).unwrap();
            request.push_str(&String::from_utf8(body).unwrap());
            let status = statuses.next().unwrap_or(200);
            let _ = write!(stream, "HTTP/1.1 {status} X\r\nContent-Length: 0\r\n\r\n");
            if asked.send(request).is_err() {
                return;
            }
        }
    });
    (address, requests)
}

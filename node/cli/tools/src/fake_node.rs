//! The node's end of client connections and of HTTP requests, scripted by tests.
#![expect(clippy::disallowed_types, reason = "tests of client code talk over real sockets")]

use bruit_wire::{Endpoint, nsq::OK_FRAME};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::{TcpListener, TcpStream},
};

/// Listens as a node does.
pub(super) struct FakeNode {
    listener: TcpListener,
    pub(super) address: Endpoint,
}

impl FakeNode {
    /// Listen on a free port.
    pub(super) async fn start() -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap().into();
        Self { listener, address }
    }

    /// Accept the next connection, then read and answer its IDENTIFY.
    pub(super) async fn accept(&self) -> TcpStream {
        let (mut stream, _) = self.listener.accept().await.unwrap();
        let mut start = [0; 13];
        stream.read_exact(&mut start).await.unwrap();
        assert_eq!(&start, b"  V2IDENTIFY\n");
        let len = stream.read_u32().await.unwrap();
        let mut identity = vec![0; len as usize];
        stream.read_exact(&mut identity).await.unwrap();
        let identity: serde_json::Value = serde_json::from_slice(&identity).unwrap();
        assert_eq!(identity["feature_negotiation"], true);
        stream.write_all(&OK_FRAME).await.unwrap();
        stream
    }

    /// Answer the next HTTP request, and return its method and target.
    pub(super) async fn answer(&self, status: u16, body: &str) -> String {
        let (mut stream, _) = self.listener.accept().await.unwrap();
        let mut request = Vec::new();
        while !request.ends_with(b"\r\n\r\n") {
            assert!(stream.read_buf(&mut request).await.unwrap() > 0, "the request ends early");
        }
        // An answer of this HTTP version ends with its connection.
        stream.write_all(format!("HTTP/1.0 {status} X\r\n\r\n{body}").as_bytes()).await.unwrap();
        let request = String::from_utf8(request).unwrap();
        request.split(" HTTP/").next().unwrap_or_default().to_owned()
    }
}

//! Tunnels through an HTTP proxy, with CONNECT (RFC 9110, section 9.3.6).
//!
//! **Invariant:** no error has the proxy's password, or any text of its response, which may repeat the request.

use std::io;

use bruit_env::Conn;
use bruit_wire::Endpoint;
use http::{HeaderValue, StatusCode};
use tokio::io::{AsyncBufRead, AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};

use crate::{AGENT, HttpServer};

/// Longest response to a CONNECT, in bytes.
const RESPONSE_MAX: u64 = 16 << 10;
/// The buffer stays with the tunnel, since it may have the server's first bytes. Larger reads bypass it.
const BUFFER: usize = 256;

/// A forward proxy. It prints as its host and port alone.
#[derive(Clone, derive_more::Debug, derive_more::Display)]
#[debug("{self}")]
#[display("{endpoint}")]
pub struct Proxy {
    pub(crate) endpoint: Endpoint,
    login: Option<HeaderValue>,
}

/// Why there is no tunnel. Each completes a sentence about the proxy.
#[derive(Debug, thiserror::Error)]
pub(crate) enum NoTunnel {
    #[error("is out of reach: {0}")]
    Unreachable(#[from] io::Error),
    #[error("has closed the connection")]
    Closed,
    #[error("does not speak HTTP")]
    Foreign,
    #[error("responds with more than {RESPONSE_MAX} bytes of headers")]
    TooLong,
    #[error("responds with 407, and wants a login: write user:password@ before its host")]
    NoLogin,
    #[error("responds with 407: the user or password is wrong, or it does not take basic authentication")]
    WrongLogin,
    #[error("responds with 403: have it allow CONNECT to that host and port")]
    Forbidden,
    #[error("responds to CONNECT with {0}")]
    Other(StatusCode),
}

impl Proxy {
    /// Parse `http://[USER:PASSWORD@]HOST[:PORT]`.
    ///
    /// # Errors
    /// What to write instead. It completes a sentence about the setting, and does not quote the URL.
    pub fn parse(url: &str) -> Result<Self, &'static str> {
        // An unescaped `/`, `?` or `#` in a password would turn its beginning into the port, which is logged.
        match HttpServer::parse(url).filter(|(_, path)| path == "/" && !url.contains('#')) {
            Some((HttpServer { secure: false, endpoint, login, .. }, _)) => Ok(Self { endpoint, login }),
            Some(_) => Err("has to begin with http://. TLS to the nodes runs inside the tunnel"),
            None => Err(
                "should be http://HOST:PORT or http://USER:PASSWORD@HOST:PORT, with the password percent-encoded",
            ),
        }
    }

    /// Turn a connection to the proxy into one to `target`, whose name the proxy resolves.
    pub(crate) async fn tunnel(&self, conn: Conn, target: &Endpoint) -> Result<Conn, NoTunnel> {
        let Conn { reader, mut writer } = conn;
        writer.write_all(self.request(target).as_bytes()).await?;
        writer.flush().await?;

        let mut reader = BufReader::with_capacity(BUFFER, reader);
        let mut capped = (&mut reader).take(RESPONSE_MAX);
        let status = match read_response(&mut capped).await {
            Err(NoTunnel::Closed) if capped.limit() == 0 => return Err(NoTunnel::TooLong),
            status => status?,
        };
        match status {
            _ if status.is_success() => Ok(Conn { reader: Box::new(reader), writer }),
            StatusCode::PROXY_AUTHENTICATION_REQUIRED if self.login.is_none() => Err(NoTunnel::NoLogin),
            StatusCode::PROXY_AUTHENTICATION_REQUIRED => Err(NoTunnel::WrongLogin),
            StatusCode::FORBIDDEN => Err(NoTunnel::Forbidden),
            _ => Err(NoTunnel::Other(status)),
        }
    }

    /// The host of an endpoint has no white space, so it cannot add a line.
    fn request(&self, target: &Endpoint) -> String {
        let login = self.login.as_ref().and_then(|login| login.to_str().ok());
        let login = login.map(|login| format!("Proxy-Authorization: {login}\r\n")).unwrap_or_default();
        format!("CONNECT {target} HTTP/1.1\r\nHost: {target}\r\nUser-Agent: {AGENT}\r\n{login}\r\n")
    }
}

/// Read up to the end of the final response's head. A success has no body, whatever its headers say.
async fn read_response(reader: &mut (impl AsyncBufRead + Unpin)) -> Result<StatusCode, NoTunnel> {
    loop {
        let status = status_of(&read_line(reader).await?).ok_or(NoTunnel::Foreign)?;
        while !read_line(reader).await?.trim_ascii().is_empty() {}
        if !status.is_informational() {
            return Ok(status);
        }
    }
}

async fn read_line(reader: &mut (impl AsyncBufRead + Unpin)) -> Result<Vec<u8>, NoTunnel> {
    let mut line = Vec::new();
    reader.read_until(b'\n', &mut line).await?;
    if line.ends_with(b"\n") { Ok(line) } else { Err(NoTunnel::Closed) }
}

fn status_of(line: &[u8]) -> Option<StatusCode> {
    let code = line.strip_prefix(b"HTTP/1.")?.split(u8::is_ascii_whitespace).nth(1)?;
    StatusCode::from_bytes(code).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// What comes through the tunnel after this response, or why there is none.
    async fn after(response: &str) -> Result<String, NoTunnel> {
        let conn = Conn { reader: Box::new(io::Cursor::new(response.to_owned())), ..Conn::default() };
        let target = Endpoint::new("hub", 4152).unwrap();
        let mut tunnel = Proxy::parse("http://proxy:3128").unwrap().tunnel(conn, &target).await?;
        let mut rest = String::new();
        tunnel.reader.read_to_string(&mut rest).await?;
        Ok(rest)
    }

    #[tokio::test]
    async fn the_tunnel_begins_right_after_the_head_of_a_success() {
        for head in [
            "HTTP/1.0 200 Connection established\n\n",
            "HTTP/1.1 200\r\nContent-Length: 2\r\n\r\n",
            "HTTP/1.1 100 Continue\r\n\r\nHTTP/1.1 204 OK\r\n\r\n",
        ] {
            assert_eq!(after(&format!("{head}first")).await.unwrap(), "first");
        }
    }

    #[tokio::test]
    async fn any_other_response_is_an_error() {
        assert!(matches!(after("HTTP/1.1 302 Found\r\n\r\n").await, Err(NoTunnel::Other(StatusCode::FOUND))));
        assert!(matches!(after("HTTP/1.1 200 OK\r\n").await, Err(NoTunnel::Closed)));
        assert!(matches!(after("SSH-2.0-x\r\n").await, Err(NoTunnel::Foreign)));
        for endless in ["x", "HTTP/1.1 200 OK\r\n", "HTTP/1.1 100 Continue\r\n\r\n"] {
            assert!(matches!(after(&endless.repeat(20_000)).await, Err(NoTunnel::TooLong)), "{endless}");
        }
    }

    #[test]
    fn the_password_is_sent_and_never_shown() {
        let proxy = Proxy::parse("http://mara:s%40fe@proxy:3128/").unwrap();
        let request = proxy.request(&Endpoint::new("::1", 4152).unwrap());
        assert!(request.starts_with("CONNECT [::1]:4152 HTTP/1.1\r\n"), "{request}");
        assert!(request.ends_with("\r\nProxy-Authorization: Basic bWFyYTpzQGZl\r\n\r\n"), "{request}");
        assert_eq!(format!("{proxy} {proxy:?}"), "proxy:3128 proxy:3128");
        for url in ["http://u:1/2@p", "http://u:1?2@p", "http://u:1#2@p", "https://p", "socks5://p", "p:3128"]
        {
            assert!(Proxy::parse(url).is_err(), "{url}");
        }
    }
}

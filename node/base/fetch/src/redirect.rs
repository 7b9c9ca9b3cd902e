//! Following a server to another address: by a redirect, or by the `https_port` in nsqd's refusal.

use bruit_wire::Endpoint;
use bytes::Bytes;
use http::{
    Method, Request, Response, StatusCode, Uri,
    header::{AUTHORIZATION, COOKIE, HOST, LOCATION},
};

use super::{Bounds, HttpClient, HttpServer, RequestError, without_secrets};

/// Most redirects for one request, as in Go.
const REDIRECTS_MAX: usize = 10;

impl HttpClient {
    /// Like [`ask`](Self::ask), but follow redirects. The method and the body never change, and credentials do not go
    /// to another host.
    ///
    /// # Errors
    /// There is no answer, or a redirect is not safe to follow.
    pub async fn fetch(
        &self,
        server: &HttpServer,
        mut request: Request<Bytes>,
        bounds: Bounds,
    ) -> Result<Response<Bytes>, RequestError> {
        let mut server = server.clone();
        for _ in 0..=REDIRECTS_MAX {
            let answer = self.ask(&server, request.clone(), bounds).await?;
            let Some((mut next, target)) = next_hop(&server, &request, &answer)? else { return Ok(answer) };
            if next.endpoint.host() == server.endpoint.host() {
                next.login = next.login.or(server.login);
            } else {
                for name in [AUTHORIZATION, COOKIE, HOST] {
                    request.headers_mut().remove(name);
                }
            }
            (server, *request.uri_mut()) = (next, target);
        }
        Err(RequestError::Redirect(server.to_string(), "there were too many redirects"))
    }
}

/// Where `answer` sends the request, or `None` if it is final.
fn next_hop(
    server: &HttpServer,
    request: &Request<Bytes>,
    answer: &Response<Bytes>,
) -> Result<Option<(HttpServer, Uri)>, RequestError> {
    if let Some(endpoint) = https_endpoint(server, answer) {
        return Ok(Some((
            HttpServer {
                endpoint,
                secure: true,
                token_rule: server.token_rule,
                login: None,
                certified_as: None,
            },
            request.uri().clone(),
        )));
    }
    let status = answer.status().as_u16();
    let location = answer.headers().get(LOCATION).and_then(|location| location.to_str().ok());
    let (301..=303 | 307 | 308, Some(location)) = (status, location) else { return Ok(None) };
    let next = absolute(server, request.uri().path(), location);
    // The new path may repeat a secret of the old one, unless that has none.
    let refuse = |why| match location.split(['?', '#']).next() {
        Some(path) if request.uri() == "/" && !path.contains("//") => {
            RequestError::Redirect(path.to_owned(), why)
        }
        _ => RequestError::Redirect(without_secrets(&next), why),
    };
    // These two mean "GET this instead". A login page would answer that with 200, and the body would be lost.
    if matches!(status, 302 | 303) && request.method() != Method::GET {
        return Err(refuse("302 and 303 would drop the body; name the final URL, or redirect with 307"));
    }
    match HttpServer::parse(&next).and_then(|(next, target)| Some((next, target.parse().ok()?))) {
        None => Err(refuse("it is not an HTTP URL")),
        Some((next, _)) if server.secure && !next.secure => Err(refuse("it is not encrypted")),
        next => Ok(next),
    }
}

fn https_endpoint(server: &HttpServer, answer: &Response<Bytes>) -> Option<Endpoint> {
    if server.secure || answer.status() != StatusCode::FORBIDDEN {
        return None;
    }
    let refusal: serde_json::Value = serde_json::from_slice(answer.body()).ok()?;
    Endpoint::new(server.endpoint.host(), u16::try_from(refusal["https_port"].as_u64()?).ok()?)
}

/// Resolve a `Location` against the URL that was requested.
fn absolute(server: &HttpServer, path: &str, location: &str) -> String {
    let has_scheme = location.split(['/', '?']).next().is_some_and(|first| first.contains(':'));
    match location.as_bytes() {
        _ if has_scheme => location.to_owned(),
        [b'/', b'/', ..] => format!("{}:{location}", if server.secure { "https" } else { "http" }),
        [b'/', ..] => format!("{server}{location}"),
        [b'?', ..] => format!("{server}{path}{location}"),
        _ => format!("{server}{}/{location}", path.rsplit_once('/').unwrap_or_default().0),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_redirect_is_followed_unless_it_loses_the_body_or_encryption() {
        let (server, _) = HttpServer::parse("https://a").unwrap();
        for (method, status, location, expected) in [
            ("GET", 302, "/z?u=http://b", Some("https://a:443/z?u=http://b")),
            ("GET", 303, "z", Some("https://a:443/x/z")),
            ("POST", 301, "?q", Some("https://a:443/x/y?q")),
            ("POST", 307, "//b/z", Some("https://b:443/z")),
            ("POST", 308, "https://b:1", Some("https://b:1/")),
            ("POST", 302, "/login", None),
            ("GET", 302, "http://a/", None),
            ("GET", 302, "file:///x", None),
        ] {
            let request = Request::builder().method(method).uri("/x/y?old").body(Bytes::new()).unwrap();
            let answer = Response::builder().status(status).header(LOCATION, location).body(Bytes::new());
            let next = next_hop(&server, &request, &answer.unwrap()).ok().map(Option::unwrap);
            assert_eq!(
                next.map(|(server, target)| format!("{server}{target}")).as_deref(),
                expected,
                "{location}"
            );
        }
    }
}

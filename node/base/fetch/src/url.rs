//! URLs in the settings. Any part but the host may be a secret: a password, a webhook's path, a key in the query.

use std::fmt::{self, Display};

use bruit_wire::Endpoint;

use super::HttpServer;

/// An authorisation server or a webhook. It prints as its scheme and host alone.
#[derive(Clone, PartialEq, Eq, derive_more::Debug)]
#[debug("{self}")]
pub struct Url {
    written: String,
    server: HttpServer,
    target: String,
}

impl Url {
    /// `None` if `text` does not begin with http:// or https://, or names no host.
    #[must_use]
    pub fn parse(text: &str) -> Option<Self> {
        let (server, target) = HttpServer::parse(text)?;
        Some(Self { written: text.to_owned(), server, target })
    }

    /// The URL of `target` at a server without TLS, which `text` names as `host:port`.
    #[must_use]
    pub fn at_address(text: &str, target: &str) -> Option<Self> {
        let server = HttpServer::plain(Endpoint::parse(text, None).ok()?);
        Some(Self { written: text.to_owned(), server, target: target.to_owned() })
    }

    /// Another path at the same server, with the same user. `None` if it is no valid path.
    #[must_use]
    pub fn with_path(&self, path: &str) -> Option<Self> {
        let (scheme, authority) = split(&self.written).filter(|_| path.starts_with('/'))?;
        Self::parse(&format!("{scheme}://{authority}{path}"))
    }

    /// The server's address and scheme.
    #[must_use]
    pub const fn server(&self) -> &HttpServer {
        &self.server
    }

    /// The path, perhaps with a query. It is for requests, and must not be logged.
    #[must_use]
    pub fn target(&self) -> &str {
        &self.target
    }

    /// All but the user and password, for the one who has written it.
    #[must_use]
    pub fn for_its_author(&self) -> String {
        match split(&self.written).and_then(|(_, authority)| authority.rsplit_once('@')) {
            Some((user, _)) => self.written.replacen(&format!("{user}@"), "***@", 1),
            None => self.written.clone(),
        }
    }
}

impl Display for Url {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&without_secrets(&self.written))
    }
}

/// A text up to the host of the URL in it, and without that URL's user and password. Other texts stay as they are.
#[must_use]
pub fn without_secrets(text: &str) -> String {
    match split(text) {
        Some((scheme, authority)) => {
            format!("{scheme}://{}", authority.rsplit('@').next().unwrap_or_default())
        }
        None => text.to_owned(),
    }
}

/// The scheme of a URL, and what stands between it and the path.
fn split(url: &str) -> Option<(&str, &str)> {
    let (scheme, rest) = url.split_once("://")?;
    Some((scheme, rest.split(['/', '?', '#']).next()?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_host_is_printed() {
        for (written, own) in [
            ("http://mara:s%40fe@a:81/x?to=b@c", "http://***@a:81/x?to=b@c"),
            ("http://a:81?to=b@c,d", "http://a:81?to=b@c,d"),
        ] {
            let url = Url::parse(written).unwrap();
            assert_eq!(format!("{url} {url:?}"), "http://a:81 http://a:81");
            assert_eq!(url.for_its_author(), own);
        }
        assert_eq!(Url::at_address("a:1", "/auth").unwrap().to_string(), "a:1");
    }
}

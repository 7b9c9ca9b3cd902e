//! `host:port`, as people write it: an [`Endpoint`] to connect to, or a [`Listening`] address.

use std::{
    fmt::{self, Display},
    net::{IpAddr, Ipv6Addr, SocketAddr, SocketAddrV6},
    ops::RangeInclusive,
    path::Path,
};

/// The longest host, in bytes: DNS has no longer names.
const HOST_MAX: usize = 253;
/// The ports of nodes and of NSQ's programs.
const USUAL_PORTS: RangeInclusive<u16> = 4150..=4171;
/// The host that an address without one means, as in Go.
const THIS_MACHINE: &str = "127.0.0.1";

/// An address to connect to: a host name or an IP address, and a port. Or a Unix socket, which has port 0.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Endpoint {
    /// An IPv6 address has no brackets here.
    host: String,
    port: u16,
}

/// Why a text is not an [`Endpoint`]. The message completes a sentence that begins with the text.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum InvalidEndpoint {
    /// The text is invalid, and there is no default port.
    #[error("is not a valid address: write host:port")]
    NeedsPort,
    /// The text is invalid, and this is the default port.
    #[error("is not a valid address: write host:port, or a host alone for port {0}")]
    Usual(u16),
    /// The text is this number.
    #[error("is a port without a host: write {THIS_MACHINE}:{0} for a port of this machine")]
    PortAlone(u16),
    /// The text ends like an IPv6 address or like a port. This is the latter.
    #[error("may end with a port or without one: write {0}, with brackets around the IPv6 address")]
    NeedsBrackets(SocketAddrV6),
}

/// An address to listen on.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Listening {
    /// A host name or an IP address without brackets. `None` stands for all addresses of the machine.
    pub host: Option<String>,
    /// 0 takes a free port.
    pub port: u16,
}

/// A text is not a [`Listening`] address. The message completes a sentence that begins with the text.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error(
    "is not a valid address: write host:port, as in 127.0.0.1:4150, or :4150 for all addresses of this machine"
)]
pub struct InvalidListening;

impl Endpoint {
    /// The endpoint at `host`, which may be an IPv6 address with or without brackets. `None` if `host` is neither
    /// a name nor an address, or if the port is 0.
    #[must_use]
    pub fn new(host: &str, port: u16) -> Option<Self> {
        let bare = host.strip_prefix('[').and_then(|host| host.strip_suffix(']'));
        let is_of_a_name = |c: char| c.is_ascii_alphanumeric() || matches!(c, '.' | '-' | '_');
        let is_host = match bare.unwrap_or(host) {
            ipv6 if bare.is_some() || ipv6.contains(':') => {
                ipv6.parse::<IpAddr>().is_ok_and(|ip| ip.is_ipv6())
            }
            name => !name.is_empty() && name.len() <= HOST_MAX && name.chars().all(is_of_a_name),
        };
        (is_host && port != 0).then(|| Self { host: bare.unwrap_or(host).to_owned(), port })
    }

    /// Read `host:port`. The text may leave out the port if `usual` gives a default, and the host if it means this
    /// machine.
    ///
    /// # Errors
    /// The text is not an endpoint. Whether the host exists is not checked.
    pub fn parse(text: &str, usual: Option<u16>) -> Result<Self, InvalidEndpoint> {
        let text = text.trim();
        let wrong = usual.map_or(InvalidEndpoint::NeedsPort, InvalidEndpoint::Usual);
        if let Some(port) = text.parse().ok().filter(|port| *port != 0) {
            return Err(InvalidEndpoint::PortAlone(port));
        }
        if let Some(meant) = with_port(text)
            && (usual.is_none() || meant.ip().is_loopback() || USUAL_PORTS.contains(&meant.port()))
        {
            return Err(InvalidEndpoint::NeedsBrackets(meant));
        }
        // An IPv6 address without brackets has colons, but no port.
        let is_host_alone = !text.contains(':') || text.ends_with(']') || text.parse::<IpAddr>().is_ok();
        let found = match text.rsplit_once(':') {
            Some((host, port)) if !is_host_alone => {
                let host = if host.is_empty() { THIS_MACHINE } else { host };
                port.parse().ok().and_then(|port| Self::new(host, port))
            }
            _ => usual.and_then(|port| Self::new(text, port)),
        };
        found.ok_or(wrong)
    }

    /// The Unix socket that `text` names, if it looks like a path. [`Self::parse`] never returns one, so addresses
    /// from the network cannot lead to local sockets.
    #[must_use]
    pub fn unix(text: &str) -> Option<Self> {
        let bare = text.strip_prefix("unix://");
        let is_path = text.starts_with('/')
            || text.starts_with("./")
            || (text.ends_with(".sock") && !text.contains(':'));
        let path = bare.or(is_path.then_some(text)).filter(|path| !path.is_empty())?;
        Some(Self { host: path.to_owned(), port: 0 })
    }

    /// The path, if this is a Unix socket.
    #[must_use]
    pub fn path(&self) -> Option<&Path> {
        (self.port == 0 && self.host.parse::<IpAddr>().is_err()).then(|| Path::new(&self.host))
    }

    /// The host. An IPv6 address has no brackets here.
    #[must_use]
    pub fn host(&self) -> &str {
        &self.host
    }

    /// The port.
    #[must_use]
    pub const fn port(&self) -> u16 {
        self.port
    }
}

/// The IPv6 address and the port in `text`, if it can be read so although it is an IPv6 address as a whole.
fn with_port(text: &str) -> Option<SocketAddrV6> {
    let _: Ipv6Addr = text.parse().ok()?;
    let (host, port) = text.rsplit_once(':')?;
    let port = port.parse().ok().filter(|port| *port != 0)?;
    Some(SocketAddrV6::new(host.parse().ok()?, port, 0, 0))
}

impl Listening {
    /// Read `host:port`, or `:port` or `*:port` for all addresses of the machine.
    ///
    /// # Errors
    /// The text is something else.
    pub fn parse(text: &str) -> Result<Self, InvalidListening> {
        let (host, port) = text.trim().rsplit_once(':').ok_or(InvalidListening)?;
        let port = port.parse().map_err(|_| InvalidListening)?;
        if matches!(host, "" | "*") {
            return Ok(Self { host: None, port });
        }
        // Any port will do to check the host.
        let Endpoint { host, .. } = Endpoint::new(host, 1).ok_or(InvalidListening)?;
        Ok(Self { host: Some(host), port })
    }
}

impl From<SocketAddr> for Endpoint {
    fn from(address: SocketAddr) -> Self {
        Self { host: address.ip().to_string(), port: address.port() }
    }
}

impl Display for Endpoint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { host, port } = self;
        if self.path().is_some() {
            return f.write_str(host);
        }
        if host.contains(':') { write!(f, "[{host}]:{port}") } else { write!(f, "{host}:{port}") }
    }
}

#[cfg(test)]
mod tests {
    use proptest::{prelude::*, sample::select};

    use super::*;

    #[test]
    fn an_endpoint_is_a_host_and_perhaps_a_port() {
        for (text, expected) in [
            ("a:7", "a:7"),
            ("node-1.example", "node-1.example:4160"),
            ("10.0.0.1", "10.0.0.1:4160"),
            ("10.0.0.1:1", "10.0.0.1:1"),
            (" a:7 ", "a:7"),
            (":5160", "127.0.0.1:5160"),
            ("::1", "[::1]:4160"),
            ("[::1]", "[::1]:4160"),
            ("[::1]:9", "[::1]:9"),
            ("fd00::1:27002", "[fd00::1]:27002"),
            ("fd00::1:7", "[fd00::1:7]:4160"),
        ] {
            let found = Endpoint::parse(text, Some(4160)).unwrap();
            assert_eq!(found.to_string(), expected, "{text}");
            assert_eq!(Endpoint::parse(expected, None), Ok(found), "{text} shown and read again");
        }
        assert_eq!(Endpoint::parse("[::1]:9", None).unwrap().host(), "::1");
    }

    #[test]
    fn what_is_something_else_is_refused_with_what_to_write() {
        let long = "a".repeat(HOST_MAX + 1);
        for text in [
            "",
            ":",
            "a:",
            "a:0",
            "a:x",
            "a:99999",
            "a b",
            "*:4160",
            "http://a:1",
            "a:1/",
            "[::1]:0",
            "[a]:1",
            "[10.0.0.1]:1",
            "a/b:1",
            "::1:x",
            &long,
        ] {
            assert_eq!(Endpoint::parse(text, Some(4160)), Err(InvalidEndpoint::Usual(4160)), "{text}");
            assert_eq!(Endpoint::parse(text, None), Err(InvalidEndpoint::NeedsPort), "{text}");
        }
        let refusal = |text, usual| Endpoint::parse(text, usual).unwrap_err().to_string();
        for text in ["a", "10.0.0.1", "::1", "[::1]"] {
            assert_eq!(refusal(text, None), "is not a valid address: write host:port", "{text}");
        }
        assert_eq!(
            refusal("a:x", Some(4160)),
            "is not a valid address: write host:port, or a host alone for port 4160"
        );
        for usual in [None, Some(4151)] {
            assert!(refusal("27002", usual).ends_with("write 127.0.0.1:27002 for a port of this machine"));
            for (text, meant) in [("::1:5150", "[::1]:5150"), ("fd00::1:4150", "[fd00::1]:4150")] {
                assert!(refusal(text, usual).contains(&format!("write {meant}, with brackets")), "{text}");
            }
        }
    }

    #[test]
    fn a_node_listens_on_one_address_or_on_all() {
        for (text, host, port) in [
            (":4150", None, 4150),
            ("*:4150", None, 4150),
            ("0.0.0.0:0", Some("0.0.0.0"), 0),
            ("localhost:4150", Some("localhost"), 4150),
            ("[::1]:4150", Some("::1"), 4150),
            ("::1:4150", Some("::1"), 4150),
            (":::4150", Some("::"), 4150),
        ] {
            let host = host.map(str::to_owned);
            assert_eq!(Listening::parse(text), Ok(Listening { host, port }), "{text}");
        }
        for text in
            ["", "4150", "a", "a:", "a:99999", "a:-1", ":x", "http://a:1", "a b:1", "::1", "[::1]", "a:1/"]
        {
            assert_eq!(Listening::parse(text), Err(InvalidListening), "{text}");
        }
    }

    proptest! {
        #[test]
        fn what_was_typed_is_what_is_understood(
            host in prop_oneof![
                "[a-z][a-z0-9-]{0,9}(\\.[a-z]{2,5}){0,2}",
                any::<std::net::Ipv4Addr>().prop_map(|ip| ip.to_string()),
                any::<Ipv6Addr>().prop_map(|ip| ip.to_string()),
            ],
            port in 1_u16..,
            usual in select(&[4150_u16, 4151, 4160][..]),
        ) {
            let is_ipv6 = host.contains(':');
            let typed = if is_ipv6 { format!("[{host}]:{port}") } else { format!("{host}:{port}") };
            let meant = Endpoint { host: host.clone(), port };
            prop_assert_eq!(Endpoint::parse(&typed, None), Ok(meant.clone()));
            prop_assert_eq!(Endpoint::parse(&typed, Some(usual)), Ok(meant));
            prop_assert_eq!(Listening::parse(&typed), Ok(Listening { host: Some(host.clone()), port }));
            match Endpoint::parse(&host, Some(usual)) {
                Err(InvalidEndpoint::NeedsBrackets(_)) if is_ipv6 => {}
                alone => prop_assert_eq!(alone, Ok(Endpoint { host, port: usual })),
            }
        }

        #[test]
        fn no_text_causes_a_panic(text in "[\\[\\]:.*0-9a-f]{0,20}\\PC{0,3}") {
            let _ = (Endpoint::parse(&text, None), Endpoint::parse(&text, Some(1)), Listening::parse(&text));
        }
    }
}

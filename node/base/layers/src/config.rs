//! How client connections are encrypted.

use std::path::PathBuf;

/// How client connections are encrypted.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct TlsConfig {
    /// The node's certificate and its chain, PEM. Without a certificate the node offers no TLS.
    pub cert: Option<PathBuf>,
    /// The certificate's key, PEM.
    pub key: Option<PathBuf>,
    /// Authorities whose client certificates are accepted, PEM. The system's never count for clients.
    pub root_ca: Option<PathBuf>,
    pub client_auth: ClientAuth,
    pub required: TlsRequired,
    pub min_version: TlsVersion,
}

impl TlsConfig {
    #[must_use]
    pub const fn is_on(&self) -> bool {
        self.cert.is_some()
    }
}

/// Which certificates clients must show.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum ClientAuth {
    #[default]
    None,
    /// A certificate issued by an authority in [`TlsConfig::root_ca`].
    RequireVerify,
}

/// What the node refuses without TLS.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum TlsRequired {
    #[default]
    No,
    /// Commands over TCP; plain HTTP stays open.
    TcpOnly,
    /// Commands over TCP and requests over plain HTTP.
    Everywhere,
}

/// A version of TLS. Older ones are broken and not offered.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum TlsVersion {
    #[default]
    Tls12,
    Tls13,
}

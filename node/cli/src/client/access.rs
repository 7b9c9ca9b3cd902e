//! How commands gain access to nodes: a token, TLS, and compression.

use std::{
    path::PathBuf,
    sync::{Arc, OnceLock},
};

use anyhow::{Context, bail};
use bruit_env::{Conn, real};
use bruit_layers::{
    Layered, Stack, certificates::FlagFile, certificates::Trust, certificates::client_config, wrap,
};
use bruit_wire::{Endpoint, compress::Compression};
use clap::{Args, ValueEnum};
use rustls::{ClientConfig, ClientConnection, pki_types::ServerName};
use tokio::{runtime::Handle, sync::OnceCell};

use super::token;

/// The deflate level that NSQ's clients ask for.
pub(super) const LEVEL: u32 = 6;

/// The access chosen on the command line, once per process.
static CHOSEN: OnceLock<Access> = OnceLock::new();

/// Flags of every command that asks a node.
#[derive(Debug, Clone, Default, PartialEq, Eq, Args)]
#[command(next_help_heading = "Connecting to nodes")]
pub(crate) struct AccessArgs {
    /// File with the token for nodes that ask for one [env: BRUIT_TOKEN]
    #[arg(long, value_name = "FILE", global = true, hide_short_help = true)]
    token_file: Option<PathBuf>,
    /// Use TLS for NSQ's protocol, and never send the token unencrypted; an address with https:// encrypts everything
    #[arg(long, global = true, hide_short_help = true)]
    tls: bool,
    /// Certificate authorities to trust (PEM); by default those of the system
    #[arg(long, value_name = "FILE", global = true, hide_short_help = true)]
    tls_ca_file: Option<PathBuf>,
    /// Certificate for nodes that ask for one (PEM)
    #[arg(long, value_name = "FILE", global = true, hide_short_help = true, requires = "tls_key_file")]
    tls_cert_file: Option<PathBuf>,
    /// Key of that certificate (PEM)
    #[arg(long, value_name = "FILE", global = true, hide_short_help = true, requires = "tls_cert_file")]
    tls_key_file: Option<PathBuf>,
    /// Accept any certificate; anyone in between can then read everything
    #[arg(long, global = true, hide_short_help = true)]
    tls_insecure: bool,
    /// Compress NSQ's protocol
    #[arg(long, value_name = "HOW", value_enum, global = true, hide_short_help = true)]
    compress: Option<Compress>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
enum Compress {
    Snappy,
    Deflate,
}

impl AccessArgs {
    /// Whether no flag was given.
    pub(crate) fn is_empty(&self) -> bool {
        *self == Self::default()
    }

    /// Whether only `--tls` was given. The load generator shares this flag, and accepts any certificate.
    pub(crate) fn is_tls_alone(&self) -> bool {
        *self == Self { tls: true, ..Self::default() }
    }

    /// Apply the flags to all connections of this command.
    ///
    /// # Errors
    /// A sentence that says what to do, if a token is named but unusable.
    pub(crate) fn choose(self) -> anyhow::Result<()> {
        let named = |flag, path: Option<PathBuf>| path.map(|path| FlagFile { flag, path });
        let cert = named("tls-cert-file", self.tls_cert_file);
        let access = Access {
            token: token::find(self.token_file.as_deref())?,
            tls: self.tls,
            trust: Trust {
                authorities: named("tls-ca-file", self.tls_ca_file),
                shown: cert.zip(named("tls-key-file", self.tls_key_file)),
                anyone: self.tls_insecure,
            },
            compression: self.compress.map(|compress| match compress {
                Compress::Snappy => Compression::Snappy,
                Compress::Deflate => Compression::Deflate { level: LEVEL },
            }),
            config: Arc::default(),
        };
        // Only the first choice counts, and there is only one.
        let _ = CHOSEN.set(access);
        Ok(())
    }
}

/// How to connect to nodes.
#[derive(Clone, Default)]
pub(crate) struct Access {
    /// The token for nodes that ask for one.
    pub(crate) token: Option<String>,
    /// Whether connections of NSQ's protocol use TLS, and the token is kept off plain HTTP.
    pub(crate) tls: bool,
    pub(crate) trust: Trust,
    /// How connections of NSQ's protocol are compressed.
    pub(crate) compression: Option<Compression>,
    /// The TLS configuration made from [`Self::trust`], loaded once.
    config: Arc<OnceCell<Arc<ClientConfig>>>,
}

impl Access {
    /// The access that the command line asks for.
    pub(crate) fn chosen() -> Self {
        CHOSEN.get().cloned().unwrap_or_default()
    }

    /// The access to servers that are not nodes, and must not see the token.
    pub(crate) fn of_strangers() -> Self {
        Self { token: None, ..Self::chosen() }
    }

    /// The same access with other TLS files.
    pub(crate) fn trusting(self, trust: Trust) -> Self {
        Self { trust, config: Arc::default(), ..self }
    }

    /// Start TLS with the node at `address`. The handshake happens with the first bytes.
    ///
    /// # Errors
    /// A named file is unusable, or the host cannot be a name in a certificate.
    pub(crate) async fn encrypt(&self, conn: Conn, address: &Endpoint) -> anyhow::Result<(Conn, Layered)> {
        let handle = Handle::current();
        let load = || async { client_config(&self.trust, &real::env(handle.clone(), handle)).await };
        let config = self.config.get_or_try_init(load).await.context("cannot use TLS")?;
        let host = address.host();
        let Ok(name) = ServerName::try_from(host.to_owned()) else {
            bail!("{host:?} is not a valid name for a certificate: write a host name or an address")
        };
        let tls = ClientConnection::new(Arc::clone(config), name).context("cannot start TLS")?;
        Ok(wrap(conn, Stack::tls(tls)))
    }
}

impl std::fmt::Debug for Access {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        // The token must not appear in logs.
        f.debug_struct("Access").field("tls", &self.tls).field("trust", &self.trust).finish_non_exhaustive()
    }
}

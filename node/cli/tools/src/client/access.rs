//! How commands gain access to nodes: a token, TLS, and compression.

use std::{
    path::PathBuf,
    sync::{Arc, OnceLock},
};

use bruit_client::connection::DEFLATE_LEVEL;
use bruit_env::real;
use bruit_fetch::Dialer;
use bruit_layers::certificates::{FlagFile, Trust};
use bruit_wire::compress::Compression;
use clap::{Args, ValueEnum};
use parking_lot::Mutex;
use tokio::runtime::Handle;

use super::{reload::HANGUPS, token};

/// The access chosen on the command line, once per process.
static CHOSEN: OnceLock<Access> = OnceLock::new();

/// Flags of every command that asks a node.
#[derive(Debug, Clone, Default, PartialEq, Eq, Args)]
#[command(next_help_heading = "Connecting to nodes")]
pub struct AccessArgs {
    /// File with the token for nodes that ask for one [env: BRUIT_TOKEN]
    #[arg(long, value_name = "FILE", global = true, hide_short_help = true)]
    token_file: Option<PathBuf>,
    /// Use TLS for NSQ's protocol, and never send the token unencrypted; an address with https:// encrypts everything
    #[arg(long, global = true, hide_short_help = true)]
    tls: bool,
    /// CAs to trust (PEM); by default those of the system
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
    pub fn is_empty(&self) -> bool {
        *self == Self::default()
    }

    /// Whether only `--tls` was given. The load generator shares this flag, and accepts any certificate.
    pub fn is_tls_alone(&self) -> bool {
        *self == Self { tls: true, ..Self::default() }
    }

    /// Apply the flags to all connections of this command.
    ///
    /// # Errors
    /// A sentence that says what to do, if a token is named but unusable.
    pub fn choose(self) -> anyhow::Result<()> {
        // A command may be run a second time, and its token may have come from a pipe.
        if CHOSEN.get().is_some() {
            return Ok(());
        }
        let named = |flag, path: Option<PathBuf>| path.map(|path| FlagFile { flag, path });
        let cert = named("tls-cert-file", self.tls_cert_file);
        let access = Access {
            token: token::find(self.token_file.as_deref())?,
            token_file: self.token_file,
            tls: self.tls,
            trust: Trust {
                authorities: named("tls-ca-file", self.tls_ca_file),
                shown: cert.zip(named("tls-key-file", self.tls_key_file)),
                anyone: self.tls_insecure,
            },
            compression: self.compress.map(|compress| match compress {
                Compress::Snappy => Compression::Snappy,
                Compress::Deflate => Compression::Deflate { level: DEFLATE_LEVEL },
            }),
            renewed: Arc::default(),
            dialer: Arc::default(),
        };
        // Only the first choice counts, and there is only one.
        let _ = CHOSEN.set(access);
        Ok(())
    }
}

/// How to connect to nodes.
#[derive(Clone, Default, derive_more::Debug)]
// The token must not appear in logs.
#[debug("Access {{ tls: {tls:?}, trust: {trust:?}, .. }}")]
pub struct Access {
    /// The token for nodes that ask for one, as it was at the start. See [`Self::current_token`].
    pub token: Option<String>,
    pub token_file: Option<PathBuf>,
    /// The last usable token that its file has had since.
    renewed: Arc<Mutex<Option<String>>>,
    /// Whether connections of NSQ's protocol use TLS, and the token is kept off plain HTTP.
    pub tls: bool,
    pub trust: Trust,
    /// How connections of NSQ's protocol are compressed.
    pub(crate) compression: Option<Compression>,
    /// Made from [`Self::trust`] by the first connection, on the runtime of that.
    dialer: Arc<OnceLock<Dialer>>,
}

impl Access {
    /// The access that the command line asks for.
    pub fn chosen() -> Self {
        CHOSEN.get().cloned().unwrap_or_default()
    }

    /// The access to servers that are not nodes, and must not see the token.
    pub(crate) fn of_strangers() -> Self {
        Self::chosen().showing(None)
    }

    /// The same access with a token that is from no file.
    pub(crate) fn showing(self, token: Option<String>) -> Self {
        Self { token, token_file: None, renewed: Arc::default(), ..self }
    }

    /// The token for a new connection or request. A command may outlast many, so their file is read each time.
    pub(crate) fn current_token(&self) -> Option<String> {
        // A pipe would be empty now, or block.
        let file = self.token_file.as_deref().filter(|path| path.is_file());
        let mut renewed = self.renewed.lock();
        if let Some(Ok(token)) = file.map(|path| token::find(Some(path))) {
            *renewed = token;
        }
        renewed.clone().or_else(|| self.token.clone())
    }

    /// The token as its file has it now. `None` if it is from no file.
    pub fn reread_token(&self) -> Option<anyhow::Result<Option<String>>> {
        Some(token::find(Some(self.token_file.as_ref()?)))
    }

    /// The words that give another command this access. A token from the environment is not among them.
    pub(super) fn flags(&self) -> Vec<String> {
        let Trust { authorities, shown, anyone } = &self.trust;
        let (cert, key) = shown.clone().unzip();
        let token = self.token_file.clone().map(|path| FlagFile { flag: "token-file", path });
        let files = [token, authorities.clone(), cert, key].into_iter().flatten();
        let files = files.flat_map(|file| [format!("--{}", file.flag), file.path.display().to_string()]);
        let switches = [(self.tls, "--tls"), (*anyone, "--tls-insecure")];
        files
            .chain(switches.into_iter().filter(|(is_on, _)| *is_on).map(|(_, flag)| flag.to_owned()))
            .collect()
    }

    /// The same access with other TLS files.
    pub(crate) fn trusting(self, trust: Trust) -> Self {
        Self { trust, dialer: Arc::default(), ..self }
    }

    pub(crate) fn dialer(&self) -> &Dialer {
        self.dialer.get_or_init(|| self.new_dialer())
    }

    pub(super) fn new_dialer(&self) -> Dialer {
        let env = real::env(Handle::current(), Handle::current());
        Dialer::new(&env, self.trust.clone(), None).reloading_at(&HANGUPS)
    }
}

//! Authorisation: look up secrets in a file of tokens, or ask an authorisation server.
//!
//! A connection asks once and keeps the [`Decision`] while [`Auth::is_current`] says so. The guard of the HTTP API
//! does the same. `tokens` is the file, `server` asks the servers, and `bruit_wire::auth` parses their answers.
//!
//! **Invariant:** only the connection that asked waits for a server. Questions run on the background runtime.

mod config;
mod server;
mod tokens;

use std::{
    net::IpAddr,
    path::{Path, PathBuf},
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
};

use bruit_env::{Env, exit::Exiting};
use bruit_layers::certificates::TlsError;
use bruit_wire::auth::Grant;
use tokio::{sync::oneshot, time::Instant};

pub use self::config::{AuthConfig, AuthMethod, HttpGuard, auth_server};
use self::{server::Servers, tokens::Tokens};

/// Longest secret that is looked up or sent to a server, in bytes. nsqd allows secrets as long as an MPUB, but no
/// web server takes a longer request line.
const SECRET_MAX: usize = 32 * 1024;

/// Decides what secrets allow.
pub struct Auth {
    tokens: Option<Arc<Tokens>>,
    servers: Option<Servers>,
    env: Env,
    counts: Counts,
}

/// A client that needs a decision. An authorisation server is told all of this.
#[derive(Debug, Clone)]
pub struct Asker {
    /// Where the connection comes from.
    pub ip: IpAddr,
    /// Whether the connection is encrypted.
    pub tls: bool,
    /// The name in the client's certificate, if it has presented one.
    pub common_name: String,
}

/// What a secret allows, and for how long that holds.
#[derive(Debug, Clone)]
pub struct Decision {
    /// What the secret allows: nothing, if it is unknown.
    pub grant: Arc<Grant>,
    holds: Holds,
}

/// How long a decision holds.
#[derive(Debug, Clone, Copy)]
enum Holds {
    /// Until this time.
    Until(Instant),
    /// As long as the file of tokens has this version.
    Version(u64),
}

/// No server could say what the secret allows. The log says why, but the client is not told.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Undecided;

/// Why a node does not start with its configuration of authorisation.
#[derive(Debug, thiserror::Error)]
pub enum AuthError {
    /// The file of tokens cannot be used.
    #[error("{}{problem}; the node does not start without it, since it could not authorise clients", path.display())]
    Tokens {
        /// The file.
        path: PathBuf,
        /// The line, and what is wrong with it.
        problem: String,
    },
    /// Authorisation servers are asked by HTTPS, and the trusted authorities cannot be read.
    #[error(transparent)]
    Tls(#[from] TlsError),
}

/// How many secrets were judged, by result.
#[derive(Debug, Default)]
struct Counts {
    granted: AtomicU64,
    unknown: AtomicU64,
    undecided: AtomicU64,
}

impl Auth {
    /// Read the file of tokens and watch it from then on. Read `authorities` for servers that are asked by HTTPS.
    /// `None` if authorisation is off.
    ///
    /// # Errors
    /// A file cannot be read, or contains a mistake.
    pub async fn open(
        config: &AuthConfig,
        authorities: Option<&Path>,
        env: &Env,
        exit: Exiting,
    ) -> Result<Option<Arc<Self>>, AuthError> {
        if !config.is_enabled() {
            return Ok(None);
        }
        let tokens = match &config.tokens_file {
            Some(path) => Some(Tokens::open(path.clone(), env, exit).await?),
            None => None,
        };
        let servers = match config.servers.is_empty() {
            true => None,
            false => Some(Servers::open(config, authorities, env).await?),
        };
        Ok(Some(Arc::new(Self { tokens, servers, env: env.clone(), counts: Counts::default() })))
    }

    /// Decide what `secret` allows, if no server need be asked.
    pub fn decide_alone(&self, secret: &[u8]) -> Option<Decision> {
        if secret.len() > SECRET_MAX {
            return Some(self.counted(nothing()));
        }
        let known = self.tokens.as_ref().map(|tokens| tokens.look_up(secret));
        match known {
            Some((Some(grant), version)) => {
                Some(self.counted(Decision { grant, holds: Holds::Version(version) }))
            }
            // The file may gain this token at any moment.
            Some((None, version)) if self.servers.is_none() => {
                Some(self.counted(Decision { grant: Arc::default(), holds: Holds::Version(version) }))
            }
            _ => None,
        }
    }

    /// Decide what `secret` allows.
    ///
    /// # Errors
    /// No server could say.
    pub async fn decide(&self, asker: &Asker, secret: &[u8]) -> Result<Decision, Undecided> {
        if let Some(decision) = self.decide_alone(secret) {
            return Ok(decision);
        }
        let Some(servers) = &self.servers else { return Ok(self.counted(nothing())) };
        match servers.ask(asker, secret).await {
            Ok(grant) => {
                let holds = Holds::Until(Instant::now() + grant.ttl);
                Ok(self.counted(Decision { grant: Arc::new(grant), holds }))
            }
            Err(Undecided) => {
                self.counts.undecided.fetch_add(1, Ordering::Relaxed);
                Err(Undecided)
            }
        }
    }

    /// Like [`Self::decide`], but on the background runtime. The returned receiver gets the answer.
    pub fn ask(
        self: &Arc<Self>,
        asker: Asker,
        secret: Arc<[u8]>,
    ) -> oneshot::Receiver<Result<Decision, Undecided>> {
        let (mut answer, answered) = oneshot::channel();
        let auth = Arc::clone(self);
        self.env.background.spawn(Box::pin(async move {
            // Stop when the connection is gone, and free its place for other questions.
            tokio::select! {
                biased;
                () = answer.closed() => {}
                decision = auth.decide(&asker, &secret) => drop(answer.send(decision)),
            }
        }));
        answered
    }

    /// Whether `decision` still holds.
    pub fn is_current(&self, decision: &Decision) -> bool {
        match decision.holds {
            Holds::Until(end) => Instant::now() < end,
            Holds::Version(version) => self.tokens.as_ref().is_some_and(|tokens| tokens.version() == version),
        }
    }

    /// Secrets judged since the start, by result: granted something, unknown, or undecided because no server
    /// answered.
    pub fn counts(&self) -> [(&'static str, u64); 3] {
        let load = |count: &AtomicU64| count.load(Ordering::Relaxed);
        let Counts { granted, unknown, undecided } = &self.counts;
        [("granted", load(granted)), ("unknown", load(unknown)), ("undecided", load(undecided))]
    }

    fn counted(&self, decision: Decision) -> Decision {
        let counts = &self.counts;
        let count = if decision.allows_something() { &counts.granted } else { &counts.unknown };
        count.fetch_add(1, Ordering::Relaxed);
        decision
    }
}

impl Decision {
    /// Whether the secret allows anything.
    pub fn allows_something(&self) -> bool {
        !self.grant.authorizations.is_empty() || !self.grant.scopes.is_empty()
    }

    /// Whether the decision comes from the file of tokens, and changes with it.
    pub const fn is_of_tokens(&self) -> bool {
        matches!(self.holds, Holds::Version(_))
    }
}

/// The decision for a secret that cannot be valid.
fn nothing() -> Decision {
    Decision { grant: Arc::default(), holds: Holds::Until(Instant::now()) }
}

impl std::fmt::Debug for Auth {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Auth").finish_non_exhaustive()
    }
}

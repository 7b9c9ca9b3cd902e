//! Authorisation: look up secrets in a file of tokens, verify them as JWTs, or ask an authorisation server, in that order.
//!
//! A connection asks once and keeps the [`Decision`] while [`Auth::is_current`] says so. The guard of the HTTP API
//! does the same. `tokens` is the file, `jwt` verifies, `server` asks the servers, and `bruit_wire::auth` parses their answers.
//! `tolerated` lists those who would be refused but for `--trust`.
//!
//! **Invariant:** only the connection that asked waits for a server. Questions run on the background runtime.

mod anchors;
mod config;
mod entries;
mod jwt;
mod neighbours;
mod outage;
mod placeholders;
mod server;
mod subjects;
mod tokens;
mod tolerated;

use std::{
    net::IpAddr,
    path::{Path, PathBuf},
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use bruit_env::{Env, exit::Exiting};
use bruit_layers::certificates::TlsError;
use bruit_wire::auth::Grant;
use parking_lot::Mutex;
use tokio::{sync::oneshot, time::Instant};

pub use self::{
    config::{AuthConfig, AuthMethod, AuthOptions, HttpGuard, auth_server},
    jwt::{KeyLocation, Unverifiable},
    outage::Source,
    tokens::{Signer, TokensStatus},
    tolerated::{Caller, Presence, Tolerated, Via, Visits},
};
use self::{
    jwt::{Invalid, Issuer, Validity, Verified},
    server::Servers,
    tokens::Tokens,
    tolerated::List,
};

/// Why a client is refused, in the same words over TCP and HTTP.
pub const NO_TOKEN: &str = "no token was shown";
pub const UNKNOWN_TOKEN: &str = "the token is unknown, or allows nothing";
pub(crate) const UNDECIDED: &str = "no authorisation server has responded";
const KEY_UNDECIDED: &str = "the token's key is new to this node, which cannot load the issuer's keys now";

/// How often to note which tolerated clients are still connected.
const TENDING: Duration = Duration::from_secs(1);

/// Longest secret that is looked up or sent to a server, in bytes. nsqd allows secrets as long as an MPUB, but no
/// web server takes a longer request line.
const SECRET_MAX: usize = 32 * 1024;

/// Decides what secrets allow.
#[derive(derive_more::Debug)]
#[debug("Auth {{ .. }}")]
pub struct Auth {
    tokens: Option<Arc<Tokens>>,
    issuer: Option<Arc<Issuer>>,
    servers: Option<Servers>,
    env: Env,
    counts: Counts,
    tolerated: Mutex<List>,
    started: Instant,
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
#[derive(Debug, Clone)]
enum Holds {
    /// Until this time.
    Until(Instant),
    /// As long as the file of tokens has this version.
    Version(u64),
    /// The same for a JWT, but only until it expires.
    Verified(Validity),
    /// Not beyond this moment: it refuses a JWT, for this reason.
    Refused(Arc<Invalid>),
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
    /// The file of tokens has mistakes.
    #[error("{}; the node does not start with this file, since it could not authorise clients", mistakes.join("\n"))]
    Mistakes {
        /// Each with the file, the line, and what to write.
        mistakes: Vec<String>,
        /// The patterns of its other entries that do not count as they are written.
        warnings: Vec<String>,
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
    #[bruit_env::compiled_once]
    pub async fn open(
        config: &AuthConfig,
        options: &AuthOptions,
        authorities: Option<&Path>,
        env: &Env,
        exit: Exiting,
    ) -> Result<Option<Arc<Self>>, AuthError> {
        if !options.issuers.is_empty() && config.tokens_file.is_none() {
            let problem = "--auth-jwt-issuer needs --auth-tokens-file, which says what each subject may do";
            return Err(AuthError::Tokens { path: PathBuf::new(), problem: problem.to_owned() });
        }
        if !config.is_enabled() {
            return Ok(None);
        }
        let tokens = match &config.tokens_file {
            Some(path) => Some(Tokens::open(path.clone(), env, exit.clone()).await?),
            None => None,
        };
        let issuer = match tokens.clone().filter(|_| !options.issuers.is_empty()) {
            Some(tokens) => Some(Issuer::open(config, options, tokens, env).await?),
            None => None,
        };
        if issuer.is_none() && tokens.as_ref().is_some_and(|tokens| tokens.has_subjects()) {
            tracing::warn!(
                "the entries with a subject in --auth-tokens-file have no effect without --auth-jwt-issuer"
            );
        }
        let servers = match config.servers.is_empty() {
            true => None,
            false => Some(Servers::open(config, options.rechecks_subscriptions, authorities, env).await?),
        };
        let auth = Arc::new(Self {
            tokens,
            issuer,
            servers,
            env: env.clone(),
            counts: Counts::default(),
            tolerated: Mutex::default(),
            started: Instant::now(),
        });
        auth.warnings().iter().for_each(|warning| tracing::warn!("{warning}"));
        if config.trust.is_some() {
            env.spawn_until(&exit, Arc::clone(&auth).tend());
        }
        Ok(Some(auth))
    }

    async fn tend(self: Arc<Self>) {
        loop {
            tokio::time::sleep(TENDING).await;
            self.tolerated.lock().tend(self.uptime_ms());
        }
    }

    /// List a caller that is let in only because of `--trust`.
    pub fn tolerate(&self, caller: Caller) -> Presence {
        self.tolerated.lock().note(caller, self.uptime_ms())
    }

    /// Those callers.
    pub fn tolerated(&self) -> Tolerated {
        self.tolerated.lock().report(self.uptime_ms())
    }

    /// How often they have come.
    pub fn tolerated_count(&self) -> u64 {
        self.tolerated.lock().total
    }

    fn uptime_ms(&self) -> u64 {
        u64::try_from(self.started.elapsed().as_millis()).unwrap_or(u64::MAX)
    }

    /// Begin to fetch the issuer's keys, and judge the times in JWTs by this clock, in ms since 1970.
    pub fn follow_issuer(&self, clock: impl Fn() -> u64 + Send + Sync + 'static, exit: &Exiting) {
        if let Some(issuer) = &self.issuer {
            issuer.start(Box::new(clock), exit);
        }
    }

    /// Decide what `secret` allows, if neither a server nor the issuer need be asked.
    pub fn decide_alone(&self, secret: &[u8]) -> Option<Decision> {
        self.look_up(secret).ok().map(|decision| self.counted(decision))
    }

    /// The same, without counting it.
    ///
    /// # Errors
    /// Who has to be asked.
    pub fn look_up(&self, secret: &[u8]) -> Result<Decision, Source> {
        if secret.len() > SECRET_MAX {
            return Ok(if self.issuer.is_some() {
                Decision::of_jwt(Err(Invalid::TooLarge))
            } else {
                nothing()
            });
        }
        if let Some(verified) = self.issuer.as_ref().and_then(|issuer| issuer.cached(secret)) {
            return Ok(Decision::of_jwt(Ok(verified)));
        }

        let (grant, version) = self.tokens.as_ref().ok_or(Source::Server)?.look_up(secret);
        let holds = Holds::Version(version);
        if let Some(grant) = grant {
            return Ok(Decision { grant, holds });
        }
        match self.issuer.as_ref().map_or(Err(Invalid::NoJwt), |issuer| issuer.verify(secret)) {
            Err(Invalid::NoJwt | Invalid::Issuer(_)) if self.servers.is_some() => Err(Source::Server),
            // The file may gain this token at any moment.
            Err(Invalid::NoJwt) => Ok(Decision { grant: Arc::default(), holds }),
            Err(Invalid::UnknownKey) => Err(Source::Issuer),
            verdict => Ok(Decision::of_jwt(verdict)),
        }
    }

    /// Why `secret` was [`Undecided`].
    pub fn why_undecided(&self, secret: &[u8]) -> &'static str {
        match self.look_up(secret) {
            Err(Source::Issuer) => KEY_UNDECIDED,
            _ => UNDECIDED,
        }
    }

    /// Whether an NSQ subscription ends once a server no longer allows it.
    pub fn rechecks_subscriptions(&self) -> bool {
        self.servers.as_ref().is_some_and(|servers| servers.rechecks)
    }

    /// Each source that is configured, and for how long it has been failing, if it is.
    pub fn outages(&self) -> impl Iterator<Item = (Source, Option<Duration>)> {
        let server = self.servers.iter().map(|servers| (Source::Server, servers.outage.length()));
        server.chain(self.issuer.iter().map(|issuer| (Source::Issuer, issuer.outage())))
    }

    /// Each source that is configured, and whether it responds and is of use.
    pub fn sources_up(&self) -> impl Iterator<Item = (Source, bool)> {
        let is_useless = |source| source == Source::Issuer && self.unverifiable().is_some();
        self.outages().map(move |(source, outage)| (source, outage.is_none() && !is_useless(source)))
    }

    /// Why no token of the issuer can be valid here, if that is so.
    pub fn unverifiable(&self) -> Option<Unverifiable> {
        self.issuer.as_ref()?.unverifiable()
    }

    /// The patterns and keys that do not count as they are written.
    pub fn warnings(&self) -> Vec<String> {
        let patterns = self.tokens.iter().flat_map(|tokens| tokens.warnings());
        patterns.chain(self.issuer.iter().flat_map(|issuer| issuer.skipped_keys())).collect()
    }

    /// Whether the issuer's keys are in a file that has become unusable.
    pub fn is_key_file_rejected(&self) -> bool {
        self.issuer.as_ref().is_some_and(|issuer| issuer.is_file_rejected())
    }

    /// Whether the file of tokens has `secret`, and servers would be asked once it has not. This counts as no decision.
    pub fn file_precedes_servers(&self, secret: &[u8]) -> bool {
        self.servers.is_some()
            && self.tokens.as_ref().is_some_and(|tokens| tokens.look_up(secret).0.is_some())
    }

    /// The tokens that have an access key. Only the file of tokens has those.
    pub fn signers(&self, access_key: &str) -> Vec<Signer> {
        self.tokens.as_ref().map(|tokens| tokens.signers(access_key)).unwrap_or_default()
    }

    /// `None` without a file of tokens.
    pub fn tokens_status(&self) -> Option<TokensStatus> {
        self.tokens.as_ref().map(|tokens| tokens.status())
    }

    /// How the tokens have changed since the last call, in words.
    pub fn take_token_changes(&self) -> Vec<String> {
        self.tokens.as_ref().map(|tokens| std::mem::take(&mut *tokens.untold.lock())).unwrap_or_default()
    }

    /// Decide what `secret` allows.
    ///
    /// # Errors
    /// No server could say.
    pub async fn decide(&self, asker: &Asker, secret: &[u8]) -> Result<Decision, Undecided> {
        let outcome = match (self.look_up(secret), &self.issuer, &self.servers) {
            (Ok(decision), ..) => Ok(decision),
            (Err(Source::Issuer), Some(issuer), _) => {
                issuer.refresh_keys().await.map(|()| Decision::of_jwt(issuer.verify(secret)))
            }
            (Err(Source::Server), _, Some(servers)) => servers.ask(asker, secret).await.map(|grant| {
                Decision { holds: Holds::Until(Instant::now() + grant.ttl), grant: Arc::new(grant) }
            }),
            (Err(_), ..) => Ok(nothing()),
        };
        match outcome {
            Ok(decision) => Ok(self.counted(decision)),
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
            Holds::Verified(validity) => {
                self.issuer.as_ref().is_some_and(|issuer| issuer.is_current(validity))
            }
            Holds::Refused(_) => false,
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
    fn of_jwt(verdict: Result<Verified, Invalid>) -> Self {
        match verdict {
            Ok(Verified { grant, validity }) => Self { grant, holds: Holds::Verified(validity) },
            Err(why) => Self { grant: Arc::default(), holds: Holds::Refused(Arc::new(why)) },
        }
    }

    /// What is wrong with the secret, if it is an invalid JWT.
    pub fn refusal(&self) -> Option<String> {
        match &self.holds {
            Holds::Refused(why) => Some(why.to_string()),
            _ => None,
        }
    }

    /// Whether the secret allows anything.
    pub fn allows_something(&self) -> bool {
        !self.grant.authorizations.is_empty() || !self.grant.scopes.is_empty()
    }

    /// Whether the decision comes from the file of tokens, and changes with it.
    pub const fn is_of_tokens(&self) -> bool {
        matches!(self.holds, Holds::Version(_) | Holds::Verified(_))
    }
}

/// Say that a token lacks a permission. The names may be any text from a client.
#[must_use]
pub fn lacks(permission: &str, topic: &str, channel: Option<&str>) -> String {
    let names = [Some(topic), channel].into_iter().flatten();
    let name = Vec::from_iter(names.map(|name| name.chars().take(80).collect::<String>())).join("/");
    if name.bytes().all(|byte| byte.is_ascii_graphic()) {
        format!("the token lacks the permission {permission} for {name}")
    } else {
        // The text goes into a header and the log.
        format!("the name \"{}\" is invalid", name.escape_default())
    }
}

/// The decision for a secret that cannot be valid.
fn nothing() -> Decision {
    Decision { grant: Arc::default(), holds: Holds::Until(Instant::now()) }
}

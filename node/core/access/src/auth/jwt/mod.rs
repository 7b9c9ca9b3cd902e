//! Tokens that an issuer has signed, such as those of Kubernetes' service accounts.
//!
//! [`verify`] says whose token it is, with the [`keys`] from a [`source`]. The file of tokens says what that subject may do. The
//! result stays in the [`cache`] until the token expires, or the keys or the file change.

mod cache;
mod keys;
mod signature;
mod source;
mod verify;

use std::{
    sync::{
        Arc, OnceLock,
        atomic::{AtomicBool, AtomicU64, Ordering::Relaxed},
    },
    time::Duration,
};

use bruit_env::{Env, exit::Exiting};
use bruit_wire::auth::Grant;
use parking_lot::Mutex;
use tokio::time::Instant;

pub use self::source::KeyLocation;
pub(super) use self::verify::Invalid;
use self::{
    cache::{Cache, Entry, Slot},
    keys::Keys,
    source::KeySource,
    verify::{Quoted, Valid, Verifier},
};
use super::{AuthConfig, AuthError, AuthOptions, Undecided, tokens::Tokens};

/// Milliseconds since 1970.
type Clock = Box<dyn Fn() -> u64 + Send + Sync>;

pub(super) struct Issuer {
    env: Env,
    verifier: Verifier,
    keys: Keys,
    tokens: Arc<Tokens>,
    cache: Mutex<Cache>,
    /// Replaces the host's clock once the node has started.
    clock: OnceLock<Clock>,
    /// What the clock showed within the last second. A publish does not read it.
    now_s: AtomicU64,
    opened: Instant,
    /// What the node's own token showed to be wrong at the last fetch.
    mismatch: Mutex<Option<String>>,
    /// Whether a client's token has been valid since the keys or the mismatch came. That outweighs the mismatch.
    has_verified: AtomicBool,
}

/// Why a node can verify nobody's token.
#[derive(Debug)]
pub struct Unverifiable {
    /// The rest of a sentence about the node.
    pub why: String,
    /// For how long, if it may be only starting.
    pub lasted: Option<Duration>,
}

#[derive(Clone)]
pub(super) struct Verified {
    pub(super) grant: Arc<Grant>,
    pub(super) validity: Validity,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Validity {
    /// Of the file of tokens. A change of the keys raises it too.
    version: u64,
    expires_s: u64,
}

impl Issuer {
    pub(super) async fn open(
        config: &AuthConfig,
        options: &AuthOptions,
        tokens: Arc<Tokens>,
        env: &Env,
    ) -> Result<Arc<Self>, AuthError> {
        Ok(Arc::new(Self {
            env: env.clone(),
            verifier: Verifier::new(options.issuers.clone(), options.audience.clone()),
            keys: Keys::open(KeySource::open(config, options, env).await?).await?,
            tokens,
            cache: Mutex::default(),
            clock: OnceLock::new(),
            now_s: AtomicU64::new(0),
            opened: Instant::now(),
            mismatch: Mutex::default(),
            has_verified: AtomicBool::new(false),
        }))
    }

    pub(super) fn start(self: &Arc<Self>, clock: Clock, exit: &Exiting) {
        if self.clock.set(clock).is_ok() {
            self.env.spawn_until(exit, Arc::clone(self).follow_keys());
            self.env.spawn_until(exit, Arc::clone(self).follow_clock());
        }
    }

    async fn follow_keys(self: Arc<Self>) {
        self.keys.follow(|| self.verify_anew(), |own| self.try_own_token(own.as_deref())).await;
    }

    /// Forget which tokens were valid.
    fn verify_anew(&self) {
        self.has_verified.store(false, Relaxed);
        self.tokens.raise_version();
    }

    fn try_own_token(&self, own: Option<&[u8]>) {
        let (keys, now_s) = (self.keys.current(), self.read_clock());
        let mismatch = own.and_then(|own| self.verifier.mismatch(own.trim_ascii(), &keys, now_s));
        let before = std::mem::replace(&mut *self.mismatch.lock(), mismatch.clone());
        if let Some(why) = mismatch.filter(|why| before.as_ref() != Some(why)) {
            tracing::error!("this node probably cannot verify any token: {why}");
            self.verify_anew();
        }
    }

    pub(super) fn unverifiable(&self) -> Option<Unverifiable> {
        if self.keys.current().len() == 0 {
            let why = "it has no key of --auth-jwt-issuer yet. Its log says why".to_owned();
            return Some(Unverifiable { why, lasted: Some(self.opened.elapsed()) });
        }
        let why = self.mismatch.lock().clone().filter(|_| !self.has_verified.load(Relaxed))?;
        Some(Unverifiable { why, lasted: None })
    }

    pub(super) fn skipped_keys(&self) -> Vec<String> {
        self.keys.current().skipped.clone()
    }

    async fn follow_clock(self: Arc<Self>) {
        loop {
            tokio::time::sleep(Duration::from_secs(1)).await;
            self.read_clock();
        }
    }

    fn read_clock(&self) -> u64 {
        let now_s = self.clock.get().map_or_else(|| self.env.wall_ms(), |clock| clock()) / 1000;
        self.now_s.store(now_s, Relaxed);
        now_s
    }

    pub(super) fn is_current(&self, Validity { version, expires_s }: Validity) -> bool {
        version == self.tokens.version() && self.now_s.load(Relaxed) < expires_s
    }

    pub(super) fn cached(&self, token: &[u8]) -> Option<Verified> {
        let slot = Slot::of(token)?;
        self.cache.lock().get(slot, token).filter(|it| self.is_current(it.validity)).cloned()
    }

    /// Go by the keys that are known now.
    pub(super) fn verify(&self, token: &[u8]) -> Result<Verified, Invalid> {
        // A client may send its token's file as it is.
        let token = token.trim_ascii();
        // First, so that a change of the keys or the file in the meantime makes the result stale.
        let version = self.tokens.version();
        let Valid { subject, expires_s } =
            self.verifier.verify(token, &self.keys.current(), self.read_clock())?;
        self.has_verified.store(true, Relaxed);

        let shared = self.cache.lock().grant_of(&subject, version);
        let grant = shared.or_else(|| self.tokens.grant_of_subject(&subject).map(Arc::new));
        let grant = grant.ok_or_else(|| Invalid::NoEntry(Quoted::new(&subject)))?;

        let verified = Verified { grant, validity: Validity { version, expires_s } };
        if let Some(slot) = Slot::of(token) {
            let entry = Entry { token: token.into(), subject, verified: verified.clone() };
            self.cache.lock().insert(slot, entry, |it| self.is_current(it));
        }
        Ok(verified)
    }

    /// # Errors
    /// The keys cannot be fetched, so one that is unknown may well be valid.
    pub(super) async fn refresh_keys(&self) -> Result<(), Undecided> {
        self.keys.refresh().await
    }

    pub(super) fn outage(&self) -> Option<Duration> {
        self.keys.outage.length()
    }

    pub(super) fn is_file_rejected(&self) -> bool {
        self.keys.is_file_rejected()
    }
}

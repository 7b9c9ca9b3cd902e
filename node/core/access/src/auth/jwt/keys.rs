//! The issuer's current keys. One task fetches them: regularly, and when a token names a key that is not among them.
//!
//! **Invariant:** a failed fetch takes no key away, and no client can make fetches more frequent than [`PAUSE_MIN`].

use std::{
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::SeqCst},
    },
    time::Duration,
};

use bruit_env::Rising;
use bytes::Bytes;
use parking_lot::Mutex;
use tokio::time::{sleep, timeout};

use super::{source::KeySource, verify::KeySet};
use crate::auth::{AuthError, Undecided, outage::Outage};

/// The shortest time between two fetches. A file is always read this often.
const PAUSE_MIN: Duration = Duration::from_secs(2);
/// The longest. It is how long a key outlasts its removal, and an outage may go unseen.
const PAUSE_MAX: Duration = Duration::from_secs(60);

pub(super) struct Keys {
    source: KeySource,
    current: Mutex<Arc<KeySet>>,
    pub(super) outage: Outage,
    /// Fetches are numbered from 1. These are the latest that has begun, that a client waits for, and that has ended.
    begun: AtomicU64,
    wanted: Rising,
    ended: Rising,
}

impl Keys {
    pub(super) async fn open(source: KeySource) -> Result<Self, AuthError> {
        let first = match source.file() {
            Some(path) => {
                source.fetch().await.and_then(|content| KeySet::parse(&content)).map_err(|why| {
                    AuthError::Tokens { path: path.to_owned(), problem: format!(" (--auth-jwt-keys): {why}") }
                })?
            }
            None => source.saved().await.and_then(|content| KeySet::parse(&content).ok()).unwrap_or_default(),
        };
        Ok(Self {
            source,
            current: Mutex::new(Arc::new(first)),
            outage: Outage::new(Duration::MAX),
            begun: AtomicU64::new(0),
            wanted: Rising::default(),
            ended: Rising::default(),
        })
    }

    pub(super) fn current(&self) -> Arc<KeySet> {
        Arc::clone(&self.current.lock())
    }

    /// Whether the next start would fail.
    pub(super) fn is_file_rejected(&self) -> bool {
        self.source.file().is_some() && self.outage.length().is_some()
    }

    /// Wait for a fetch that begins after this call. An earlier one may have missed a key that is new.
    pub(super) async fn refresh(&self) -> Result<(), Undecided> {
        let next = self.begun.load(SeqCst) + 1;
        self.wanted.raise(next);
        self.ended.reaches(next).await;
        self.outage.length().map_or(Ok(()), |_| Err(Undecided))
    }

    /// Fetch for ever. Call `changed` after each change of the keys, and then `fetched` after each success, with the node's own token.
    pub(super) async fn follow(&self, changed: impl Fn(), fetched: impl Fn(Option<Bytes>)) {
        let (mut logged, mut unsaved) = (None, None);
        loop {
            let number = self.begun.fetch_add(1, SeqCst) + 1;
            // Before the fetch, so that its key is no newer than the list.
            let own_token = self.source.own_token().await.ok().flatten();
            match self.source.fetch().await.and_then(|content| Ok((KeySet::parse(&content)?, content))) {
                Ok((keys, content)) => {
                    let is_new = keys != *self.current();
                    if logged.take().is_some() || is_new {
                        tracing::info!(keys = keys.len(), "loaded the keys of --auth-jwt-issuer");
                    }
                    if is_new {
                        keys.skipped.iter().for_each(|skipped| tracing::warn!("{skipped}"));
                        *self.current.lock() = Arc::new(keys);
                        changed();
                        unsaved = Some(content);
                    }
                    fetched(own_token);
                    self.outage.note_success();
                }
                Err(why) => {
                    if logged.as_ref() != Some(&why) {
                        let known = self.current().len();
                        tracing::warn!(known, "cannot load the keys of --auth-jwt-issuer: {why}");
                        logged = Some(why);
                    }
                    self.outage.note_failure();
                }
            }
            self.ended.raise(number);

            if let Some(content) = &unsaved {
                match self.source.save(content).await {
                    Ok(()) => unsaved = None,
                    Err(error) => tracing::warn!("cannot keep the issuer's keys for the next start: {error}"),
                }
            }
            sleep(PAUSE_MIN).await;
            if self.source.file().is_none() {
                let _ = timeout(PAUSE_MAX.saturating_sub(PAUSE_MIN), self.wanted.reaches(number + 1)).await;
            }
        }
    }
}

//! Tells a running node to do something, such as reading its files again, and notices when they have changed.

use std::{path::PathBuf, sync::Arc, time::Duration};

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::time::sleep;

use crate::{Disk, Env, Open, Rising};

/// How often files are compared with what is in use.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// Changed files count as complete once so many further reads, this far apart, have found the same.
const STABLE_READS: u32 = 5;
const STABLE_INTERVAL: Duration = Duration::from_millis(200);
/// Bytes of a file that are compared.
const FILE_MAX: usize = 4 * 1024 * 1024 + 1;

/// What is in each file, or `None` if it cannot be read.
type Contents = Vec<Option<Bytes>>;

/// Requests to a running node, as made by a signal: SIGHUP has certificates, tokens and other files read again. All
/// clones share one counter.
#[derive(Debug, Clone, Default)]
pub struct Reload(Arc<Rising>);

impl Reload {
    pub fn ask(&self) {
        self.0.raise(self.0.now() + 1);
    }

    /// The number of requests so far.
    pub fn asked(&self) -> u64 {
        self.0.now()
    }

    /// Wait for a request after the first `seen` ones.
    pub async fn asked_beyond(&self, seen: u64) {
        self.0.reaches(seen + 1).await;
    }
}

/// Files that belong together, such as a certificate and its key, and that an operator may replace at any time.
///
/// `render > file` leaves a file empty and then half written, and a key is written after its certificate. So nothing is loaded
/// until all of them have stopped changing, and what cannot be loaded never replaces what is in use.
#[derive(derive_more::Debug)]
#[debug("WatchedFiles {{ paths: {paths:?}, .. }}")]
pub struct WatchedFiles {
    disk: Arc<dyn Disk>,
    paths: Vec<PathBuf>,
    first: Contents,
    rejection: Mutex<Option<String>>,
}

impl WatchedFiles {
    /// Call this before the files are first loaded, so that no change is missed.
    pub async fn open(env: &Env, paths: Vec<PathBuf>) -> Self {
        let mut files =
            Self { disk: Arc::clone(&env.disk), paths, first: Contents::new(), rejection: Mutex::default() };
        files.first = files.read().await;
        files
    }

    /// Why the files that are on disk now are not in use.
    pub fn rejection(&self) -> Option<String> {
        self.rejection.lock().clone()
    }

    /// `load` the files whenever they have changed or somebody has `asked`, and `apply` the result. Never returns.
    ///
    /// An error is logged once. Rejected files are tried again and again, since a certificate may only become valid later.
    pub async fn follow<T, F: Future<Output = Result<T, String>>>(
        &self,
        asked: &Reload,
        load: impl Fn() -> F,
        mut apply: impl FnMut(T),
    ) {
        let mut in_use = Some(self.first.clone());
        let mut seen = 0;
        loop {
            // Whoever sends a signal has finished writing.
            let contents = tokio::select! {
                biased;
                () = asked.asked_beyond(seen) => {
                    seen = asked.asked();
                    self.read().await
                }
                changed = self.change_from(in_use.as_ref()) => changed,
            };
            let loaded = load().await;
            if self.read().await != contents {
                continue;
            }

            in_use = loaded.is_ok().then_some(contents);
            let rejection = loaded.map(&mut apply).err();
            let before = std::mem::replace(&mut *self.rejection.lock(), rejection.clone());
            // Some errors quote the current time.
            let gist = |why: &String| why.replace(char::is_numeric, "");
            if let Some(why) = rejection.filter(|why| before.as_ref().map(gist) != Some(gist(why))) {
                tracing::error!("{why}");
            }
        }
    }

    /// Wait until the files differ from `in_use`, and have stopped changing.
    async fn change_from(&self, in_use: Option<&Contents>) -> Contents {
        'polling: loop {
            sleep(POLL_INTERVAL).await;
            let contents = self.read().await;
            if Some(&contents) == in_use {
                continue;
            }
            for _ in 0..STABLE_READS {
                sleep(STABLE_INTERVAL).await;
                if self.read().await != contents {
                    continue 'polling;
                }
            }
            return contents;
        }
    }

    async fn read(&self) -> Contents {
        let mut contents = Contents::new();
        for path in &self.paths {
            let read = async {
                let file = self.disk.open(path, Open::Read).await?;
                let size = file.size().await?.min(FILE_MAX as u64);
                file.read_at(0, size as usize).await
            };
            contents.push(read.await.ok());
        }
        contents
    }
}

//! The data directory: its lock, and the node's identity in it.

use std::{
    io,
    path::{Path, PathBuf},
};

use bruit_env::{DirEntry, DirLock, Env};
use bruit_gossip::{Identity, IdentityError, NodeId};
use bruit_journal::{
    numbering::forked_id,
    segment::{FileKind, kind_of},
};
use bruit_wire::WallMs;

/// File that is locked while the directory is in use.
const LOCK: &str = "lock";
/// File that holds the node's identity.
const IDENTITY: &str = Identity::FILE;
/// File in which nsqd keeps its topics and channels.
pub(crate) const TOPICS_OF_NSQD: &str = "nsqd.dat";
/// Follows the name of a queue in the names of nsqd's other files.
pub(crate) const QUEUE_OF_NSQD: &str = ".diskqueue.";
/// File that exists from the first start until nsqd's queues are in the journal, so that a crash in between loses
/// none. It holds the identity of that start.
pub(crate) const TO_TAKE_OVER: &str = "nsqd.dat.unread";
/// Longest identity file, bytes.
const IDENTITY_MAX: usize = 4096;

/// A data directory that only this node uses.
pub(crate) struct DataDirectory {
    pub(crate) identity: Identity,
    /// The generation of the process that has used the directory before.
    pub(crate) previous_generation: Option<u64>,
    _lock: Box<dyn DirLock>,
}

/// Why a data directory cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum DataError {
    /// Another node is using the directory.
    #[error("{path} is in use by another node: stop that one, or name another --data-path")]
    InUse {
        /// The directory.
        path: PathBuf,
    },
    /// The disk reported an error.
    #[error("cannot use {path}: {error}; {}, or name another --data-path", remedy(error))]
    Unusable {
        /// The file or directory.
        path: PathBuf,
        /// The disk's error.
        error: io::Error,
    },
    /// The identity cannot be read.
    #[error("{path}: {error}")]
    Identity {
        /// The file.
        path: PathBuf,
        /// What is wrong with it, and what to do.
        error: IdentityError,
    },
    /// The topics and channels of the nsqd that used the directory before cannot be taken over.
    #[error(
        "cannot take over {path}: {reason}; fix the file, or remove it to begin without its topics and channels"
    )]
    Foreign {
        /// The file.
        path: PathBuf,
        /// What is wrong with it.
        reason: String,
    },
    /// Nor can the messages in one of its files.
    #[error(
        "cannot take over {path}: {reason}; fix that, or move the files {queue}{QUEUE_OF_NSQD}* away to begin without \
         their messages"
    )]
    Backlog {
        /// The file.
        path: PathBuf,
        /// What is wrong with it.
        reason: String,
        /// The name of its queue.
        queue: String,
    },
    /// This node cannot store what that nsqd has left.
    #[error("cannot take over the queues of the nsqd in {path}: {reason}; its files are unchanged")]
    NotTakenOver {
        /// The directory.
        path: PathBuf,
        /// Why not, and what to do.
        reason: String,
    },
}

impl DataDirectory {
    /// Take an identity that has nothing to do with the present one. The journal must have no message.
    pub(crate) async fn become_new(&mut self, env: &Env, path: &Path) -> Result<(), DataError> {
        self.rename(env, path, random_identity(env)).await
    }

    /// Leave the id to another copy of this directory, and take one that fits the stored messages.
    pub(crate) async fn fork(&mut self, env: &Env, path: &Path) -> Result<(), DataError> {
        let id = NodeId::new(forked_id(self.identity.id.bits(), u64::from_le_bytes(env.random())));
        self.rename(env, path, Identity { id, ..self.identity }).await
    }

    async fn rename(&mut self, env: &Env, path: &Path, identity: Identity) -> Result<(), DataError> {
        let written = write_identity(env, path, identity).await;
        written.map_err(|error| DataError::Unusable { path: path.join(IDENTITY), error })?;
        (self.identity, self.previous_generation) = (identity, None);
        Ok(())
    }
}

fn random_identity(env: &Env) -> Identity {
    Identity::first(u64::from_le_bytes(env.random()))
}

/// Lock the directory `path`, creating it if needed, and read the node's identity. A new directory gets a random
/// identity. Each start counts as a new generation. A node `may_take_over` what an nsqd has left, unlike a
/// sidecar's buffer.
///
/// # Errors
/// Another node is using the directory, the disk reports an error, or the identity is damaged.
pub(crate) async fn open(env: &Env, path: &Path, may_take_over: bool) -> Result<DataDirectory, DataError> {
    let unusable = |path: PathBuf| move |error| DataError::Unusable { path, error };
    env.disk.create_dir_all(path).await.map_err(unusable(path.to_owned()))?;
    let lock = env.disk.lock(path.join(LOCK)).await.map_err(|error| match error.kind() {
        io::ErrorKind::WouldBlock => DataError::InUse { path: path.to_owned() },
        _ => DataError::Unusable { path: path.to_owned(), error },
    })?;
    let file = path.join(IDENTITY);
    let known = env.disk.read_small(path, IDENTITY, IDENTITY_MAX).await.map_err(unusable(file.clone()))?;
    let mut files = env.disk.list(path).await.map_err(unusable(path.to_owned()))?;
    let unread = env.disk.read_small(path, TO_TAKE_OVER, IDENTITY_MAX).await;
    let unread = unread.map_err(unusable(path.join(TO_TAKE_OVER)))?;
    // Every start changes the identity. So the last one has ended while it took over, and has served nobody.
    let was_interrupted = unread.is_some() && unread == known;
    if was_interrupted {
        remove_journal(env, path, &mut files).await.map_err(unusable(path.to_owned()))?;
    }
    let has_journal = files.iter().any(is_of_journal);
    let is_of_nsqd = |file: &DirEntry| file.name == TOPICS_OF_NSQD || file.name.contains(QUEUE_OF_NSQD);
    let takes_over = may_take_over
        && !has_journal
        && (unread.is_some() || (known.is_none() && files.iter().any(is_of_nsqd)));

    let before = known.map(|bytes| Identity::from_bytes(&bytes)).transpose();
    let before = before.map_err(|error| DataError::Identity { path: file.clone(), error })?;
    if before.is_some() && !has_journal && !takes_over {
        tracing::warn!(
            "{} has no journal any more, so this is a new node: message ids of the old one are not used again",
            path.display()
        );
    }
    let before = before.filter(|_| has_journal);
    let identity =
        before.map_or_else(|| random_identity(env), |before| before.restarted(WallMs(env.wall_ms())));
    if takes_over {
        let noted = env.disk.replace_small(path, TO_TAKE_OVER, &identity.to_bytes()).await;
        noted.map_err(unusable(path.join(TO_TAKE_OVER)))?;
    }
    write_identity(env, path, identity).await.map_err(unusable(file))?;
    Ok(DataDirectory { identity, previous_generation: before.map(|it| it.generation), _lock: lock })
}

fn is_of_journal(file: &DirEntry) -> bool {
    matches!(kind_of(&file.name), FileKind::Segment(_) | FileKind::Checkpoint(_))
}

/// Remove the journal from the disk, and from the list of `files`. Its spare files may hold old records.
async fn remove_journal(env: &Env, dir: &Path, files: &mut Vec<DirEntry>) -> io::Result<()> {
    let goes = |file: &DirEntry| is_of_journal(file) || matches!(kind_of(&file.name), FileKind::Spare(_));
    for file in files.iter().filter(|file| goes(file)) {
        env.disk.remove(&dir.join(&file.name)).await?;
    }
    files.retain(|file| !goes(file));
    env.disk.sync_dir(dir).await
}

/// Replace the identity, also on a full disk: consumers can only empty a node that runs.
async fn write_identity(env: &Env, dir: &Path, identity: Identity) -> io::Result<()> {
    let content = identity.to_bytes();
    let full = match env.disk.replace_small(dir, IDENTITY, &content).await {
        Err(error) if is_full(&error) => error,
        written => return written,
    };

    // A disk writes one sector whole or not at all, and most file systems need no space to overwrite it.
    let files = env.disk.list(dir).await?;
    let has_same_length = files.iter().any(|file| file.name == IDENTITY && file.len == content.len() as u64);
    if has_same_length && env.disk.extend_small(dir, IDENTITY, 0, &content).await.is_ok() {
        return Ok(());
    }

    let spare = files.iter().find(|file| matches!(kind_of(&file.name), FileKind::Spare(_))).ok_or(full)?;
    env.disk.remove(&dir.join(&spare.name)).await?;
    env.disk.sync_dir(dir).await?;
    env.disk.replace_small(dir, IDENTITY, &content).await
}

fn is_full(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded)
}

fn remedy(error: &io::Error) -> &'static str {
    if is_full(error) { "free some space" } else { "make it readable and writable for this user" }
}

//! The cluster's secrets while the node runs: kept in its data directory, and changed on the whole mesh at once.
//!
//! A node starts with the secret that it is given. Once keys have been changed, the file `keys` in the data
//! directory holds them and wins. Otherwise a restart would bring back a retired secret. A change is on disk
//! before it takes effect.
//!
//! A change goes from the node that an operator asked to all others (`spread`), as an [`Operation`] on a separate
//! stream. Each node answers with the keys that it then holds. The operator's tool uses plain HTTP and must prove
//! that it knows a secret (`envelope`). Nodes that are away miss the change: repeat it when they are back, before
//! removing the old key.

mod envelope;
mod operation;
pub(crate) mod spread;

use std::{
    io,
    path::{Path, PathBuf},
};

use bruit_config::MeshConfig;
use bruit_env::Env;
use bruit_gossip::{Keyring, KeyringError, NodeId};

pub(crate) use self::envelope::Challenges;
pub use self::envelope::SealedAnswer;
use self::operation::Answer;
pub use self::{
    envelope::{Conversation, Offer, Refusal},
    operation::{AbsentNode, HeldKey, NodeKeys, Operation, Report},
};
use super::Membership;
use crate::{
    core::Core,
    transport::{quic::PeerStream, tls},
};

/// The file in the data directory.
const KEYS: &str = "keys";
/// Maximum size of the file of keys, in bytes.
const KEYS_MAX: usize = 4096;
/// Longest request from another node, in bytes.
const REQUEST_MAX: usize = 1024;
/// Longest answer from another node, in bytes.
const ANSWER_MAX: usize = 4096;

/// Why the cluster's keys cannot be loaded.
#[derive(Debug, thiserror::Error)]
pub enum KeysError {
    /// The file cannot be read.
    #[error("cannot read {path}: {error}; make it readable for this user")]
    Unreadable {
        /// The file.
        path: PathBuf,
        /// The error from the disk.
        error: io::Error,
    },
    /// The file does not hold keys.
    #[error("{path}: {error}")]
    Damaged {
        /// The file.
        path: PathBuf,
        /// What is wrong with the file, and what to do.
        error: KeyringError,
    },
}

/// Load the keys to start with: those in `dir`, else the secret of `config`, else none.
///
/// # Errors
/// The file of keys exists but cannot be used.
pub(crate) async fn load(env: &Env, dir: &Path, config: &MeshConfig) -> Result<Keyring, KeysError> {
    let path = dir.join(KEYS);
    let content = env.disk.read_small(dir, KEYS, KEYS_MAX).await;
    let content = content.map_err(|error| KeysError::Unreadable { path: path.clone(), error })?;
    let Some(content) = content else {
        return Ok(config.secret.clone().map_or_else(Keyring::open, Keyring::new));
    };
    let text = str::from_utf8(&content).map_err(|_| KeyringError::Damaged { line: 1 });
    let keyring = text.and_then(Keyring::from_text);
    let keyring = keyring.map_err(|error| KeysError::Damaged { path: path.clone(), error })?;
    if let Some(secret) = &config.secret
        && !keyring.holds(secret.fingerprint())
    {
        tracing::warn!(
            "the cluster secret that was given ({}) is not among the keys in {}, which win: they were changed \
             on the mesh since. Give the used one ({}); or remove that file, if the given one is right",
            secret.fingerprint(),
            path.display(),
            keyring.used().fingerprint()
        );
    }
    Ok(keyring)
}

/// Whether `dir` holds keys.
pub async fn are_saved(env: &Env, dir: &Path) -> bool {
    let listed = env.disk.list(dir).await;
    listed.is_ok_and(|files| files.iter().any(|file| file.name == KEYS))
}

/// Do what another node asks. A newer node may send an unknown operation, which is refused, or unknown fields,
/// which are ignored.
///
/// # Errors
/// The stream broke. The operation may have been done.
pub(crate) async fn serve(membership: &Membership, from: NodeId, mut stream: PeerStream) -> io::Result<()> {
    let request = stream.recv(REQUEST_MAX).await?;
    let operation: Option<Operation> = serde_json::from_slice(&request).ok();
    let outcome = match &operation {
        Some(operation) => {
            apply(membership, operation, &format!("node {}", membership.core.hosts.label(from))).await
        }
        None => Err("this node is of another version and does not know this operation".to_owned()),
    };
    let mut answer = Answer { keys: held(&membership.core), error: None };
    let mut lost_trust = false;
    match outcome {
        Ok(changed) => lost_trust = changed && matches!(operation, Some(Operation::Remove { .. })),
        Err(error) => answer.error = Some(error),
    }
    let sent = stream.send(&serde_json::to_vec(&answer)?).await;
    stream.finish().await;
    if lost_trust {
        distrust(&membership.core);
    }
    sent
}

/// Apply an operation to this node: on disk first, then in the seals and certificates. Return whether anything
/// changed.
async fn apply(membership: &Membership, operation: &Operation, asked_by: &str) -> Result<bool, String> {
    let core = &membership.core;
    let _turn = membership.changing_keys.lock().await;
    let mut keyring = core.state.lock().keyring.clone();
    if keyring.is_open() {
        return Err(KeyringError::Open.to_string());
    }
    let changed = match operation {
        Operation::List => Ok(false),
        Operation::Install { key } => keyring.install(key.clone()),
        Operation::Use { fingerprint, .. } => keyring.activate(*fingerprint),
        Operation::Remove { fingerprint, .. } => keyring.remove(*fingerprint),
    };
    if !changed.map_err(|error| error.to_string())? {
        return Ok(false);
    }
    // An operator's own certificates do not depend on the keys.
    let certificates = match core.config.pki {
        None => Some(tls::derived(&core.config.cluster_name, &keyring, core.id(), &core.env)),
        Some(_) => None,
    };
    let certificates = certificates.transpose().map_err(|error| error.to_string())?;
    let saved = core.env.disk.replace_small(&core.dir, KEYS, keyring.to_text().as_bytes()).await;
    saved.map_err(|error| format!("cannot save the keys in {}: {error}", core.dir.display()))?;
    if let (Some(pool), Some(certificates)) = (&core.pool, certificates) {
        pool.set_certificates(certificates);
        if matches!(operation, Operation::Remove { .. }) {
            pool.mark_newer();
        }
    }
    let mut state = core.state.lock();
    state.sealer.set_keyring(&keyring);
    state.keyring = keyring;
    drop(state);
    // The list of peers names the key in use.
    core.saves.ask();
    tracing::info!("{}, asked by {asked_by}", operation.done());
    Ok(true)
}

/// Close the connections made while a removed key still counted. Needed ones are made again. The answer to the
/// removal must go out first: it may use such a connection.
fn distrust(core: &Core) {
    if let Some(pool) = &core.pool {
        pool.distrust_older();
    }
}

fn held(core: &Core) -> Vec<HeldKey> {
    let state = core.state.lock();
    let held = state.keyring.held();
    held.map(|(secret, used)| HeldKey { fingerprint: secret.fingerprint(), used }).collect()
}

#[cfg(test)]
mod tests {
    use std::fs;

    use tokio::runtime::Handle;

    use bruit_gossip::Secret;

    use super::*;
    use bruit_env::real;

    async fn loaded(dir: &Path, secret: Option<u8>) -> Result<Keyring, KeysError> {
        let env = real::env(Handle::current(), Handle::current());
        let secret = secret.map(|number| Secret::new([number; 32]));
        load(&env, dir, &MeshConfig { secret, ..MeshConfig::default() }).await
    }

    #[tokio::test]
    async fn keys_that_were_changed_outlast_the_secret_that_a_node_is_given() {
        let dir = tempfile::tempdir().unwrap();
        let env = real::env(Handle::current(), Handle::current());
        assert!(loaded(dir.path(), None).await.unwrap().is_open());
        assert_eq!(loaded(dir.path(), Some(1)).await.unwrap(), Keyring::new(Secret::new([1; 32])));
        assert!(!are_saved(&env, dir.path()).await);
        let changed = Keyring::new(Secret::new([2; 32]));
        fs::write(dir.path().join(KEYS), changed.to_text()).unwrap();
        assert!(are_saved(&env, dir.path()).await);
        for given in [None, Some(1), Some(2)] {
            assert_eq!(loaded(dir.path(), given).await.unwrap(), changed);
        }
    }

    #[tokio::test]
    async fn a_file_of_keys_that_is_damaged_stops_the_start_and_is_named() {
        let dir = tempfile::tempdir().unwrap();
        for damaged in [&b""[..], b"\xff", &[b'x'; 100_000], b"bruit-keys 1\n"] {
            fs::write(dir.path().join(KEYS), damaged).unwrap();
            let error = loaded(dir.path(), Some(1)).await.unwrap_err().to_string();
            let path = dir.path().join(KEYS).display().to_string();
            assert!(error.starts_with(&path) && error.contains("remove it"), "{error}");
        }
    }
}

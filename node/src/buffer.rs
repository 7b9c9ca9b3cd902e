//! Starts the node in which a sidecar keeps its buffer. It has no sockets and no peers.

use std::{path::Path, sync::Arc};

use bruit_config::{Config, Options};
use bruit_env::{Env, exit, salvage::may_be_bad_block};
use bruit_gossip::{Identity, IdentityError};
use bruit_http::local::{DAMAGED, LocalNode};
use bruit_policy::{Policy, QUOTA};

use crate::{
    data::DataError,
    error::RunError,
    running::{Cause, Clients, start},
};

/// The data lies one level down, so that a node which is given the same directory cannot take it for its own.
const FOLDER: &str = "buffer";
const SIZE_MIN: u64 = 1 << 20;

/// Open the buffer in `dir`, for `size` bytes of messages and requests of up to `body_max` bytes.
///
/// `segment_size` is for disks that are simulated in memory.
///
/// # Errors
/// A sentence that says why it cannot be used.
#[bruit_env::compiled_once]
pub async fn open_buffer(
    env: &Env,
    dir: &Path,
    size: u64,
    body_max: usize,
    segment_size: Option<u64>,
) -> Result<LocalNode, String> {
    if size < SIZE_MIN {
        return Err("--buffer-size is too small: write 1MiB or more".to_owned());
    }
    let mut config = config(dir, size, body_max);
    config.journal.segment_size = segment_size.unwrap_or(config.journal.segment_size);
    if has_file(env, dir, Identity::FILE).await && !has_file(env, &config.data_path, Identity::FILE).await {
        return Err(format!(
            "{} is a node's data directory, whose messages a sidecar does not forward: name another --buffer",
            dir.display()
        ));
    }

    let was_damaged = has_file(env, &config.data_path, DAMAGED).await;
    let address = bruit_cluster::first_address(&config, env).await;
    let (options, identity) = (Options::default(), config.data_path.join(Identity::FILE));
    let begin = || start(config.clone(), address, &options, env.clone(), Clients::InProcess);
    let mut started = begin().await;
    // A buffer has no peers, and its ids never leave the host. So any identity will do.
    if started.as_ref().is_err_and(|error| is_damaged(&identity, error))
        && env.disk.remove(&identity).await.is_ok()
    {
        tracing::warn!("{} is damaged, and is written anew", identity.display());
        started = begin().await;
    }
    let (mut node, _) = started.map_err(|error| explain(&error, dir))?;
    let (queues, app) = (Arc::clone(&node.queues), Arc::clone(&node.app));
    let ((exit, exiting), (end, ended)) = (exit::channel(), exit::channel());
    env.spawn.spawn(Box::pin(async move {
        let died = tokio::select! {
            biased;
            _ = &mut node.tasks.committed => true,
            () = exiting.told() => false,
        };
        if let Err(error) = node.stop(if died { Cause::Died } else { Cause::Told }).await {
            tracing::error!("the buffer has failed: {error}");
        }
        end.tell();
    }));
    let service = Box::new(move |request| Arc::clone(&app).answer_client(request));
    Ok(LocalNode { queues, service, size, was_damaged, exit, ended })
}

async fn has_file(env: &Env, dir: &Path, name: &str) -> bool {
    env.disk.list(dir).await.is_ok_and(|files| files.iter().any(|file| file.name == name))
}

fn is_damaged(identity: &Path, error: &RunError) -> bool {
    match error {
        RunError::Data(DataError::Identity { error: IdentityError::Damaged { .. }, .. }) => true,
        RunError::Data(DataError::Unusable { path, error }) => path == identity && may_be_bad_block(error),
        _ => false,
    }
}

fn config(dir: &Path, size: u64, body_max: usize) -> Config {
    let quota =
        Policy { pattern: "*".to_owned(), key: QUOTA.to_owned(), value: format!("{}KiB", size >> 10) };
    let mut config = Config {
        data_path: dir.join(FOLDER),
        http_address: None,
        https_address: None,
        events: false,
        policies: vec![quota],
        ..Config::default()
    };
    config.mesh.gossip_address = None;
    // It has no port. The sidecar has checked whoever gets here.
    config.auth.trust = Some(bruit_wire::trust::Trusted::ANY);
    (config.copies.copies, config.copies.synced) = (1, 1);

    config.journal.segment_size = 16 << 20;
    config.journal.cache_bytes = 4 << 20;
    config.journal.min_free_bytes = 64 << 20;
    config.limits.max_staged = 8 << 20;
    config.limits.max_http_bodies = 64 << 20;

    // The mesh may allow more than the defaults, and cannot be asked while the host is cut off.
    (config.limits.max_msg_size, config.limits.max_body_size) = (body_max, body_max);
    config.limits.max_defer_timeout = config.limits.max_schedule;
    config
}

fn explain(error: &RunError, dir: &Path) -> String {
    match error {
        RunError::Data(DataError::InUse { .. }) => {
            format!("{} is in use by another sidecar: stop that one, or name another --buffer", dir.display())
        }
        other => other.to_string().replace("--data-path", "--buffer"),
    }
}

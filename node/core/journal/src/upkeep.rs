//! Background work on the journal's files: spare segments, free disk space, checkpoints.

use std::{io, sync::Arc, time::Duration};

use bruit_env::{AlignedBuf, Open, exit::Exiting};
use tokio::sync::Notify;

use super::{
    admission::Admission,
    checkpoint::Checkpoint,
    segment::{FileKind, UNFINISHED, checkpoint_name, kind_of},
    store::Store,
};

/// How often the free disk space is checked.
const INTERVAL: Duration = Duration::from_secs(1);
/// Bytes that publishes leave free in any case. Without them, not even a deletion could be written.
const RESERVE: u64 = 1024 * 1024;
/// Checkpoints kept: the newest, and one to fall back on if it is damaged.
const CHECKPOINTS_KEPT: usize = 2;

/// Keep spare files ready for the writer, and refuse publishes while there is too little free disk space. Notify
/// `changed` when there is another spare, when publishes are accepted again, and when the journal was removed. Return when the
/// node exits.
pub async fn keep(
    store: Arc<Store>,
    admission: Arc<Admission>,
    min_free_bytes: u64,
    changed: Arc<Notify>,
    exit: Exiting,
) {
    let min_free_bytes = min_free_bytes.max(RESERVE.min(store.segment_size));
    let mut was_full = false;
    loop {
        // An idle node would notice only at its next commit.
        if store.check_name().is_err() {
            changed.notify_one();
            return exit.told().await;
        }
        let free = store.free_bytes().await;
        let mut full = (free < min_free_bytes).then(|| too_little(&store, free, min_free_bytes));
        while full.is_none() && store.spares.are_too_few() {
            match store.spares.prepare(false).await {
                // The writer may have failed for want of it.
                Ok(()) => changed.notify_one(),
                Err(error) if error.kind() == io::ErrorKind::StorageFull => {
                    full = Some(match error.get_ref() {
                        Some(why) => format!("{why} in {}; remove some files there", store.dir.display()),
                        None => too_little(&store, free, min_free_bytes),
                    });
                }
                Err(error) => {
                    tracing::warn!("cannot prepare a segment: {error}");
                    break;
                }
            }
        }
        let is_full = full.is_some();
        admission.set_disk_full(full.map(Arc::from));
        if was_full && !is_full {
            changed.notify_one();
        }
        was_full = is_full;
        tokio::select! {
            biased;
            () = exit.told() => return,
            () = store.spares.lacking.notified() => {}
            () = store.env.tick(INTERVAL) => {}
        }
    }
}

fn too_little(store: &Store, free: u64, min: u64) -> String {
    let (free, min, dir) = (free >> 20, min >> 20, store.dir.display());
    format!(
        "disk full: {free} MiB free in {dir}, and {min} MiB are to stay free; free some space, or lower --min-free-disk on a node"
    )
}

/// Write a checkpoint atomically: it exists whole and durable, or not at all.
///
/// # Errors
/// Disk errors; the older checkpoint stays in force.
pub async fn write_checkpoint(store: &Store, checkpoint: &Checkpoint) -> io::Result<()> {
    let _one_at_a_time = store.checkpointing.lock().await;
    let name = checkpoint_name(checkpoint.replay_from);
    let unfinished = store.path(&format!("{name}{UNFINISHED}"));
    let bytes = checkpoint.encode();
    let mut content = AlignedBuf::with_capacity(bytes.len());
    content.extend_from_slice(&bytes);
    let file = store.disk().open(&unfinished, Open::Write).await?;
    file.set_len(0).await?;
    file.write_at(0, content, false).await.1?;
    file.sync().await?;
    store.disk().rename(&unfinished, &store.path(&name)).await?;
    store.disk().sync_dir(&store.dir).await
}

/// Remove all but the newest checkpoints.
///
/// # Errors
/// Disk errors; leftovers are removed the next time.
pub async fn remove_old_checkpoints(store: &Store) -> io::Result<()> {
    let files = store.disk().list(&store.dir).await?;
    let mut names: Vec<String> = files.into_iter().map(|file| file.name).collect();
    names.retain(|name| matches!(kind_of(name), FileKind::Checkpoint(_)));
    names.sort_unstable();
    for name in names.iter().rev().skip(CHECKPOINTS_KEPT) {
        store.disk().remove(&store.path(name)).await?;
    }
    Ok(())
}

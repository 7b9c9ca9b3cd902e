//! Reports the messages of an nsqd that no first start has taken over. They may be months old, so none is delivered unasked.

use std::{collections::BTreeSet, io, path::Path, sync::Arc, time::Duration};

use bruit_env::{Env, exit::Exiting};
use bruit_parts::NodeParts;

use super::diskqueue::{self, Queue};

/// File with the [fingerprint](Queue::fingerprint) of each queue that was taken over.
const IMPORTED: &str = "nsqd.imported";
/// Its largest size, bytes.
const IMPORTED_MAX: usize = 256 << 20;
/// Most queues that are named.
const NAMED_MAX: usize = 10;
/// Time between two looks, while there are such messages.
const INTERVAL: Duration = Duration::from_secs(5);

/// Record that the messages of these queues are no leftovers.
pub(super) async fn note_imported(
    env: &Env,
    dir: &Path,
    queues: impl Iterator<Item = &Queue>,
) -> io::Result<()> {
    let lines: String = queues.map(|queue| queue.fingerprint() + "\n").collect();
    env.disk.replace_small(dir, IMPORTED, lines.as_bytes()).await
}

/// Have the log and `doctor` name such messages, until they are gone.
pub(crate) async fn report(node: &NodeParts, exiting: &Exiting) {
    let Ok(Some(says)) = find(&node.env, &node.config.data_path).await else { return };
    tracing::warn!("this node {says}");
    node.watch.set_nsqd_backlog(Some(says));

    let (env, config, watch) = (node.env.clone(), Arc::clone(&node.config), Arc::clone(&node.watch));
    node.env.spawn_until(exiting, async move {
        loop {
            env.tick(INTERVAL).await;
            match find(&env, &config.data_path).await {
                Ok(None) => return watch.set_nsqd_backlog(None),
                Ok(says) => watch.set_nsqd_backlog(says),
                Err(_) => {}
            }
        }
    });
}

/// The rest of a sentence about the node, if it has such messages.
async fn find(env: &Env, dir: &Path) -> io::Result<Option<String>> {
    let queues = diskqueue::list(dir, &env.disk.list(dir).await?);
    if queues.is_empty() {
        return Ok(None);
    }
    let imported = env.disk.read_small(dir, IMPORTED, IMPORTED_MAX).await.ok().flatten().unwrap_or_default();
    let imported = BTreeSet::from_iter(str::from_utf8(&imported).unwrap_or_default().lines());

    let mut left = Vec::new();
    for queue in queues.into_iter().filter(|queue| !imported.contains(queue.fingerprint().as_str())) {
        let name = queue.name.clone();
        if !queue.backlog(env).await.is_ok_and(|backlog| backlog.bytes() == 0) {
            left.push(name);
        }
    }
    let more = match left.len().saturating_sub(NAMED_MAX) {
        0 => String::new(),
        more => format!(" and {more} more queues"),
    };
    left.truncate(NAMED_MAX);
    Ok((!left.is_empty()).then(|| {
        format!(
            "does not deliver the messages that an nsqd has left in {}: {}{more}. Move the files *.diskqueue.* to an empty \
             directory and start another node on it, or delete them.",
            dir.display(),
            left.join(", ")
        )
    }))
}

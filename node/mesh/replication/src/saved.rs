//! Which nodes may have copies of this node's messages, on disk.
//!
//! A node asks them after a restart what consumers have finished meanwhile. The file has a line for each, its id, and one
//! with the time at which it was written, in milliseconds since 1970.

use std::{collections::BTreeSet, io, path::Path, sync::Arc};

use bruit_config::Config;
use bruit_env::Env;
use bruit_gossip::{Identity, NodeId};
use bruit_journal::numbering::Numbering;
use bruit_wire::WallMs;
use tokio::sync::oneshot;

use super::Replication;

/// The file that `bruit restore` leaves in a data directory, until the next start.
pub const RESTORED: &str = "restored";
const REPLICAS_FILE: &str = "holders";
/// Longest file, bytes.
const REPLICAS_FILE_MAX: usize = 64 * 1024;
/// Begins the line with the time.
const WRITTEN: &str = "written=";

/// Read the file. Lines that are no id are skipped.
pub(super) async fn read(env: &Env, dir: &Path) -> io::Result<BTreeSet<NodeId>> {
    Ok(holders(&lines(env, dir).await?))
}

fn holders(lines: &[String]) -> BTreeSet<NodeId> {
    lines.iter().filter_map(|line| line.parse().ok()).collect()
}

async fn lines(env: &Env, dir: &Path) -> io::Result<Vec<String>> {
    let content = env.disk.salvage_small(dir, REPLICAS_FILE, REPLICAS_FILE_MAX).await?.unwrap_or_default();
    Ok(String::from_utf8_lossy(&content).lines().map(str::to_owned).collect())
}

async fn write(env: &Env, dir: &Path, replicas: &BTreeSet<NodeId>) -> io::Result<()> {
    let lines: String = replicas.iter().map(|replica| format!("{replica}\n")).collect();
    env.disk
        .replace_small(dir, REPLICAS_FILE, format!("{WRITTEN}{}\n{lines}", env.wall_ms()).as_bytes())
        .await
}

impl Replication {
    /// Bring the file up to date, unless it names the node that is `needed` already.
    ///
    /// # Errors
    /// The disk cannot be written.
    pub(super) async fn save_holders(self: &Arc<Self>, needed: Option<NodeId>) -> io::Result<()> {
        let (replication, (done, outcome)) = (Arc::clone(self), oneshot::channel());
        // In a task of its own, which outlives the caller's stream: all writers share one temporary file.
        self.env.background.spawn(Box::pin(async move {
            let mut saved = replication.saved.lock().await;
            let holders = replication.state.lock().control.own_holders().clone();
            let mut written = Ok(());
            if *saved != holders && !needed.is_some_and(|node| saved.contains(&node)) {
                written =
                    write(&replication.env, &replication.dir, &holders).await.map(|()| *saved = holders);
            }
            drop(done.send(written));
        }));
        outcome.await.map_err(io::Error::other)?
    }
}

/// Where this start's sequence numbers begin. Other nodes may have messages that this one has taken and lost since, in a
/// crash or because its disk was set back, and their numbers must not stand for other messages.
///
/// # Errors
/// The data directory cannot be read.
pub async fn numbering(config: &Config, env: &Env, identity: Identity) -> io::Result<Numbering> {
    let lines = lines(env, &config.data_path).await?;
    // A backup may be older than the node's first replica, so the settings count too.
    let is_alone = lines.is_empty() && !config.mesh.has_seeds() && config.mesh.secret.is_none();
    // Even then, readers have the numbers of lost messages in their positions.
    if is_alone && env.disk.read_small(&config.data_path, RESTORED, 1).await?.is_none() {
        return Ok(Numbering::default());
    }

    let written = lines.iter().find_map(|line| line.strip_prefix(WRITTEN)?.parse().ok().map(WallMs));
    let age = written.map_or(0, |written| WallMs(env.wall_ms()).since(written));
    // Also before the first replica: a backup from then has to tell its age, too. A node starts even if its disk is full.
    if let Err(error) = write(env, &config.data_path, &holders(&lines)).await {
        tracing::warn!("cannot note the time of this start in {}: {error}", config.data_path.display());
    }
    Ok(Numbering::new(identity.id.bits(), identity.generation % Identity::TURNS, env.wall_ms(), age))
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use tokio::{runtime::Handle, time::sleep};

    use super::*;

    #[tokio::test]
    async fn a_backup_from_before_the_first_replica_tells_how_old_it_is() {
        let (dir, env) =
            (tempfile::tempdir().unwrap(), bruit_env::real::env(Handle::current(), Handle::current()));
        let mut config = Config { data_path: dir.path().to_owned(), ..Config::default() };
        config.mesh.join = vec![bruit_wire::Endpoint::new("127.0.0.1", 4160).unwrap()];
        // Restarts have taken the topic's numbers ahead of the clock.
        let first = async || numbering(&config, &env, Identity::first(7)).await.unwrap().first_after(1 << 47);

        let before = first().await;
        sleep(Duration::from_millis(5)).await;
        assert!(first().await > before);
    }
}

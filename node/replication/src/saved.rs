//! Which nodes may have copies of this node's messages, on disk.
//!
//! A node asks them after a restart what consumers have finished meanwhile. The file has a line for each, its id, and one
//! with the time at which it was written, in milliseconds since 1970.

use std::{collections::BTreeSet, io, path::Path};

use bruit_env::Env;
use bruit_gossip::{Identity, NodeId};
use bruit_journal::replay::LEFT_OUT;

const REPLICAS_FILE: &str = "holders";
/// Longest file, bytes.
const REPLICAS_FILE_MAX: usize = 64 * 1024;
/// Begins the line with the time.
const WRITTEN: &str = "written=";
/// A topic takes fewer messages than this each millisecond, on average since the file was written.
const RATE: u64 = 64;
/// Longest time for which numbers are left out, ms: ten years.
const AGE_MAX: u64 = 3650 * 86_400_000;

/// Read the file. Lines that are no id are skipped.
pub(super) async fn read(env: &Env, dir: &Path) -> io::Result<BTreeSet<NodeId>> {
    Ok(lines(env, dir).await?.iter().filter_map(|line| line.parse().ok()).collect())
}

async fn lines(env: &Env, dir: &Path) -> io::Result<Vec<String>> {
    let content = env.disk.read_small(dir, REPLICAS_FILE, REPLICAS_FILE_MAX).await?.unwrap_or_default();
    Ok(String::from_utf8_lossy(&content).lines().map(str::to_owned).collect())
}

/// Replace the file.
pub(super) async fn write(env: &Env, dir: &Path, replicas: &BTreeSet<NodeId>) -> io::Result<()> {
    let lines: String = replicas.iter().map(|replica| format!("{replica}\n")).collect();
    env.disk
        .replace_small(dir, REPLICAS_FILE, format!("{WRITTEN}{}\n{lines}", env.wall_ms()).as_bytes())
        .await
}

/// How many numbers each topic leaves out at this start. Other nodes may have messages that this one has taken and lost
/// since, in a crash or because its disk was set back, and their numbers must not stand for other messages.
///
/// # Errors
/// The data directory cannot be read or written.
pub async fn numbers_to_leave_out(env: &Env, dir: &Path, generation: u64) -> io::Result<u64> {
    let lines = lines(env, dir).await?;
    let replicas: BTreeSet<NodeId> = lines.iter().filter_map(|line| line.parse().ok()).collect();
    if replicas.is_empty() {
        return Ok(0);
    }
    let written = lines.iter().find_map(|line| line.strip_prefix(WRITTEN)?.parse().ok());
    let age = written.map_or(0, |written| env.wall_ms().saturating_sub(written)).min(AGE_MAX);
    write(env, dir, &replicas).await?;
    // Starts in a row use different numbers, even if none of them gets to write anything.
    Ok((generation % Identity::TURNS + 1) * LEFT_OUT + age * RATE)
}

//! `bruit backup` and `bruit restore`. Both work on files, so they need no token and suit nodes of every release.

mod manifest;
mod snapshot;

use std::{
    env, fs,
    os::unix::fs::{MetadataExt, lchown},
    path::{Path, PathBuf},
    process::ExitCode,
};

use anyhow::{Context, ensure};
use bruit_env::Disk;
use bruit_replication::RESTORED;
use clap::Args;

use self::manifest::{LOCK, Manifest, write_file};
use super::{disk::with_disk, journal};
use crate::{terminal::exit::UNHEALTHY, text::plain};

/// The file with a node's identity.
const IDENTITY: &str = "node";
/// Its content until a restore is complete. No node starts with it, so none runs on half a backup, or on none.
const UNFINISHED: &[u8] = b"`bruit restore` did not finish\n";
/// Where the packages keep the data.
const PACKAGED: &str = "/var/lib/bruit";

/// Arguments of `bruit backup` and `bruit restore`.
#[derive(Debug, Args)]
#[command(
    after_help = "Run it on the node's host, as the node's user or as root. `bruit help backups` has the steps.\n\n\
    Exit codes: 0 done, 1 failed, 5 the backup was made, but the node's journal is damaged."
)]
pub(crate) struct BackupArgs {
    /// The directory of the backup
    dir: PathBuf,
    /// The node's data directory [default: bruit-data, or /var/lib/bruit if only that exists] [env: BRUIT_DATA_PATH]
    #[arg(long, value_name = "DIR")]
    data_path: Option<PathBuf>,
}

impl BackupArgs {
    fn data_path(&self) -> PathBuf {
        let variable = env::var("BRUIT_DATA_PATH").unwrap_or_default();
        let variable = Some(plain(&variable)).filter(|path| !path.is_empty()).map(PathBuf::from);
        self.data_path.clone().or(variable).unwrap_or_else(|| {
            let usual = bruit_node::Config::default().data_path;
            if !usual.exists() && Path::new(PACKAGED).exists() { PACKAGED.into() } else { usual }
        })
    }
}

/// Copy a data directory while its node runs, and check every record of the copy.
///
/// # Errors
/// There is no data directory, the target is not empty, or a disk fails.
pub(crate) fn backup(args: &BackupArgs) -> anyhow::Result<ExitCode> {
    let (from, to) = (args.data_path(), &args.dir);
    fs::metadata(from.join(IDENTITY))
        .with_context(|| format!("cannot find a node's data in {} (see --data-path)", from.display()))?;
    let left_out = with_disk(async |disk| {
        create_empty(disk, to, &[]).await?;
        let (manifest, left_out) = snapshot::take(disk, &from, to).await?;
        disk.sync_dir(to).await?;
        manifest.save(to)?;
        disk.sync_dir(to).await?;
        Ok(left_out)
    })
    .with_context(|| format!("cannot back up {} to {}", from.display(), to.display()))?;
    say!("backed up {} to {}", from.display(), to.display());
    let verdict = journal::verify_directory(to)?;
    for place in &left_out {
        say!("left out: {place}");
    }
    Ok(if left_out.is_empty() { verdict } else { ExitCode::from(UNHEALTHY) })
}

/// Fill an empty data directory from a backup.
///
/// # Errors
/// The backup is incomplete or has changed, the data directory is not empty, or a disk fails.
pub(crate) fn restore(args: &BackupArgs) -> anyhow::Result<ExitCode> {
    let (from, to) = (&args.dir, args.data_path());
    let manifest = Manifest::load(from)?;
    with_disk(async |disk| {
        let was_tried = fs::read(to.join(IDENTITY)).is_ok_and(|identity| identity == UNFINISHED);
        create_empty(disk, &to, if was_tried { &[IDENTITY, LOCK] } else { &[] }).await?;
        let _lock = disk.lock(to.join(LOCK)).await?;
        write_file(&to.join(IDENTITY), UNFINISHED)?;
        disk.sync_dir(&to).await?;
        let filled = fill(disk, &manifest, from, &to).await;
        if filled.is_err() {
            // Make room for the next attempt. The error to report is the first one.
            let names = manifest.files.keys().map(String::as_str).chain([RESTORED]);
            for name in names.filter(|name| ![IDENTITY, LOCK].contains(name)) {
                let _ = fs::remove_file(to.join(name));
            }
        }
        filled
    })
    .with_context(|| format!("cannot restore {} to {}", from.display(), to.display()))?;
    say!("restored {} to {}: start the node where it reaches its mesh", from.display(), to.display());
    Ok(ExitCode::SUCCESS)
}

/// Copy the files of a backup, the identity last.
async fn fill(disk: &dyn Disk, manifest: &Manifest, from: &Path, to: &Path) -> anyhow::Result<()> {
    for name in manifest.files.keys().filter(|name| *name != IDENTITY) {
        write_file(&to.join(name), &manifest.read(from, name)?)?;
    }
    write_file(&to.join(RESTORED), b"")?;
    if rustix::process::geteuid().is_root() {
        let owner = fs::metadata(to)?;
        for name in manifest.files.keys().map(String::as_str).chain([LOCK, RESTORED]) {
            lchown(to.join(name), Some(owner.uid()), Some(owner.gid()))?;
        }
    }
    disk.sync_dir(to).await?;
    Ok(write_file(&to.join(IDENTITY), &manifest.read(from, IDENTITY)?)?)
}

/// Create a directory, or check that it has nothing but `allowed` files.
async fn create_empty(disk: &dyn Disk, dir: &Path, allowed: &[&str]) -> anyhow::Result<()> {
    disk.create_dir_all(dir).await?;
    for entry in fs::read_dir(dir)? {
        let name = entry?.file_name();
        ensure!(
            name == "lost+found" || allowed.iter().any(|allowed| name == *allowed),
            "the directory is not empty: move it away, or name another"
        );
    }
    Ok(())
}

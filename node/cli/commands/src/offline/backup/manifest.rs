//! The list of a backup's files. It is written last, so a backup without it is incomplete.

use std::{
    collections::BTreeMap,
    fs::{self, OpenOptions},
    io::{self, Write},
    os::unix::fs::OpenOptionsExt,
    path::Path,
};

use anyhow::{Context, ensure};
use serde::{Deserialize, Serialize};

pub(super) const MANIFEST: &str = "backup.json";
/// The file that a running node has locked.
pub(super) const LOCK: &str = "lock";

#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct Manifest {
    pub(super) files: BTreeMap<String, Checksum>,
}

#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Checksum {
    bytes: usize,
    crc32: u32,
}

impl Checksum {
    fn of(content: &[u8]) -> Self {
        let mut crc = flate2::Crc::new();
        crc.update(content);
        Self { bytes: content.len(), crc32: crc.sum() }
    }
}

impl Manifest {
    pub(super) fn load(backup: &Path) -> anyhow::Result<Self> {
        let incomplete = || format!("{} is not a complete backup: cannot read {MANIFEST}", backup.display());
        let content = fs::read(backup.join(MANIFEST)).with_context(incomplete)?;
        let manifest: Self = serde_json::from_slice(&content).with_context(incomplete)?;
        ensure!(
            manifest.files.keys().all(|name| !name.contains('/')),
            "{MANIFEST} names files outside the backup"
        );
        Ok(manifest)
    }

    pub(super) fn save(&self, backup: &Path) -> io::Result<()> {
        write_file(&backup.join(MANIFEST), &serde_json::to_vec_pretty(self)?)
    }

    pub(super) fn add(&mut self, name: &str, content: &[u8]) {
        self.files.insert(name.to_owned(), Checksum::of(content));
    }

    /// Read a file of the backup, and check that it has not changed.
    pub(super) fn read(&self, backup: &Path, name: &str) -> anyhow::Result<Vec<u8>> {
        let path = backup.join(name);
        let content = fs::read(&path).with_context(|| format!("cannot read {}", path.display()))?;
        ensure!(
            self.files.get(name) == Some(&Checksum::of(&content)),
            "{} has changed since the backup",
            path.display()
        );
        Ok(content)
    }
}

/// Write and sync a file that only its owner can read. Zeroes at its end take no space.
pub(super) fn write_file(path: &Path, content: &[u8]) -> io::Result<()> {
    let mut file = OpenOptions::new().write(true).create(true).truncate(true).mode(0o600).open(path)?;
    let used = content.iter().rposition(|byte| *byte != 0).map_or(0, |last| last + 1);
    file.write_all(&content[..used])?;
    file.set_len(content.len() as u64)?;
    file.sync_all()
}

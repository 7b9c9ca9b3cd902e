//! Small files: read whole, and replaced whole or not at all, or extended.

use std::{io, path::Path};

use bytes::Bytes;

use super::{AlignedBuf, Disk, Open, salvage};

impl dyn Disk {
    /// Read a small file in `dir`, up to `max` bytes. Return `None` if there is no such file.
    ///
    /// # Errors
    /// Disk errors.
    #[crate::compiled_once]
    pub async fn read_small(&self, dir: &Path, name: &str, max: usize) -> io::Result<Option<Bytes>> {
        let listed = self.list(dir).await?;
        if !listed.iter().any(|entry| entry.name == name) {
            return Ok(None);
        }
        let file = self.open(&dir.join(name), Open::Read).await?;
        file.read_at(0, max).await.map(Some)
    }

    /// Like `read_small`, for a file whose reader skips damage: bad blocks are logged, and read as zeroes.
    ///
    /// # Errors
    /// Other disk errors.
    #[crate::compiled_once]
    pub async fn salvage_small(&self, dir: &Path, name: &str, max: usize) -> io::Result<Option<Bytes>> {
        match self.read_small(dir, name, max).await {
            Err(error) if salvage::may_be_bad_block(&error) => {}
            read => return read,
        }
        let path = dir.join(name);
        let content = salvage::read(self, &path, Open::Read, 0..max as u64).await?;
        for bytes in content.bad_ranges() {
            tracing::error!("the disk cannot read bytes {bytes:?} of {}: they are left out", path.display());
        }
        Ok(Some(content.bytes))
    }

    /// Write a small file beside the old one and swap them, so that a crash leaves one of the two.
    ///
    /// # Errors
    /// Disk errors.
    #[crate::compiled_once]
    pub async fn replace_small(&self, dir: &Path, name: &str, content: &[u8]) -> io::Result<()> {
        let unfinished = dir.join(format!("{name}.unfinished"));
        let file = self.open(&unfinished, Open::Write).await?;
        file.set_len(0).await?;
        let mut bytes = AlignedBuf::with_capacity(content.len());
        bytes.extend_from_slice(content);
        file.write_at(0, bytes, true).await.1?;
        self.rename(&unfinished, &dir.join(name)).await?;
        self.sync_dir(dir).await
    }

    /// Write `content` behind the first `len` bytes of a file that `replace_small` has made, and sync it. A
    /// crash may leave any part of it.
    ///
    /// # Errors
    /// Disk errors.
    pub async fn extend_small(&self, dir: &Path, name: &str, len: usize, content: &[u8]) -> io::Result<()> {
        let file = self.open(&dir.join(name), Open::Write).await?;
        let mut bytes = AlignedBuf::with_capacity(content.len());
        bytes.extend_from_slice(content);
        file.write_at(len as u64, bytes, true).await.1
    }
}

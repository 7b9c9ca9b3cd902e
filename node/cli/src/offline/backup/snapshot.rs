//! A consistent copy of a data directory that a node may be writing.
//!
//! The copy is what a crash would have left at the moment when the newest segment is read. A plain copy is not: the node
//! moves live messages out of old segments and reuses their files. It journals that before it lets go of a file, so a
//! pass is consistent if no file vanishes under it and it reads the newest segment last. Passes repeat until one is,
//! and each copies only what the ones before have not.

use std::{collections::BTreeSet, fs, io, path::Path};

use bruit_env::{Disk, Open};
use bruit_journal::{
    record::{Walk, stamp_of_first},
    segment::{FIRST_RECORD, FileKind, Front, SegmentHeader, kind_of},
};
use bytes::Bytes;

use super::manifest::{LOCK, MANIFEST, Manifest, write_file};

/// After this many passes, assume that the node writes faster than the copy.
const ATTEMPTS_MAX: usize = 200;

/// Copy the data directory `from` into the empty directory `to`.
pub(super) async fn take(disk: &dyn Disk, from: &Path, to: &Path) -> io::Result<Manifest> {
    let mut snapshot = Snapshot { disk, from, to, copied: Manifest::default(), sealed: BTreeSet::new() };
    for _ in 0..ATTEMPTS_MAX {
        match snapshot.pass().await {
            Ok(true) => return Ok(snapshot.copied),
            Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
            _ => {}
        }
    }
    Err(io::Error::other("the node writes faster than the backup: use a faster disk, or a quieter time"))
}

struct Snapshot<'a> {
    disk: &'a dyn Disk,
    from: &'a Path,
    to: &'a Path,
    copied: Manifest,
    /// Segments that were copied after the node had finished writing them.
    sealed: BTreeSet<String>,
}

impl Snapshot<'_> {
    /// Bring the copy up to date, and return whether it is consistent.
    async fn pass(&mut self) -> io::Result<bool> {
        let names = self.names().await?;
        let (mut segments, others): (Vec<_>, Vec<_>) =
            names.iter().partition(|name| matches!(kind_of(name), FileKind::Segment(_)));
        let others = others.into_iter().map(|name| Ok((name, fs::read(self.from.join(name))?)));
        let others = others.collect::<io::Result<Vec<_>>>()?;
        // These files must not know of a segment that is newer than the newest one here.
        if self.names().await? != names {
            return Ok(false);
        }
        let newest = segments.pop();
        for name in segments {
            if !self.sealed.contains(name) {
                let content = self.read(name).await?;
                self.write(name, &content)?;
                self.sealed.insert(name.clone());
            }
        }
        if let Some(name) = newest {
            let Some(content) = self.read_growing(name).await? else { return Ok(false) };
            self.write(name, &content)?;
        }
        others.iter().try_for_each(|(name, content)| self.write(name, content))?;
        for name in self.copied.files.keys().filter(|name| !names.contains(*name)) {
            fs::remove_file(self.to.join(name))?;
        }
        self.copied.files.retain(|name, _| names.contains(name));
        Ok(true)
    }

    async fn names(&self) -> io::Result<BTreeSet<String>> {
        let names = self.disk.list(self.from).await?.into_iter().map(|file| file.name);
        let is_wanted = |name: &String| match kind_of(name) {
            FileKind::Spare(_) | FileKind::Unfinished => false,
            _ => name != LOCK && name != MANIFEST,
        };
        Ok(names.filter(is_wanted).collect())
    }

    /// Read a segment, bypassing the page cache as the node's writes do.
    async fn read(&self, name: &str) -> io::Result<Bytes> {
        let path = self.from.join(name);
        let file = self.disk.open(&path, Open::ReadDirect).await?;
        let content = file.read_at(0, usize::try_from(file.size().await?).map_err(io::Error::other)?).await?;
        // A file is renamed before it is reused.
        fs::metadata(path).map(|_| content)
    }

    /// Read the segment that is being written, up to its last whole record. `None` if the writer overtook the read,
    /// which leaves a gap.
    async fn read_growing(&self, name: &str) -> io::Result<Option<Vec<u8>>> {
        let mut content = Vec::from(self.read(name).await?);
        let end = end_of_records(&content);
        content[end..].fill(0);
        Ok(self.read(name).await?.starts_with(&content[..end]).then_some(content))
    }

    fn write(&mut self, name: &str, content: &[u8]) -> io::Result<()> {
        write_file(&self.to.join(name), content)?;
        self.copied.add(name, content);
        Ok(())
    }
}

fn end_of_records(segment: &[u8]) -> usize {
    let stamp = match SegmentHeader::parse(segment) {
        Front::Segment(header) => Some(header.stamp),
        Front::Damaged => stamp_of_first(segment),
        Front::OtherFormat(_) => None,
    };
    let Some(stamp) = stamp else { return segment.len() };
    let mut walk = Walk::new(segment, stamp, FIRST_RECORD as usize);
    walk.by_ref().for_each(drop);
    walk.offset().min(segment.len())
}

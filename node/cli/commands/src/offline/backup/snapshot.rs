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
use crate::offline::disk::{bad_places, read_file};

/// After this many passes, assume that the node writes faster than the copy.
const ATTEMPTS_MAX: usize = 200;

/// Copy the data directory `from` into the empty directory `to`. Also return the places that the disk cannot read, for
/// which the copy has zeroes.
pub(super) async fn take(
    disk: &dyn Disk,
    from: &Path,
    to: &Path,
) -> io::Result<(Manifest, BTreeSet<String>)> {
    let mut snapshot = Snapshot {
        disk,
        from,
        to,
        copied: Manifest::default(),
        sealed: BTreeSet::new(),
        left_out: BTreeSet::new(),
    };
    for _ in 0..ATTEMPTS_MAX {
        match snapshot.pass().await {
            Ok(true) => return Ok((snapshot.copied, snapshot.left_out)),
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
    left_out: BTreeSet<String>,
}

impl Snapshot<'_> {
    /// Bring the copy up to date, and return whether it is consistent.
    async fn pass(&mut self) -> io::Result<bool> {
        let names = self.names().await?;
        let (mut segments, small): (Vec<_>, Vec<_>) =
            names.iter().partition(|name| matches!(kind_of(name), FileKind::Segment(_)));
        let mut others = Vec::new();
        for name in small {
            others.push((name, self.salvage(name, Open::Read).await?));
        }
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
    async fn read(&mut self, name: &str) -> io::Result<Bytes> {
        let content = self.salvage(name, Open::ReadDirect).await?;
        // A file is renamed before it is reused.
        fs::metadata(self.from.join(name)).map(|_| content)
    }

    async fn salvage(&mut self, name: &str, how: Open) -> io::Result<Bytes> {
        let content = read_file(self.disk, &self.from.join(name), how).await?;
        self.left_out.extend(bad_places(&content).map(|place| format!("{name}{place}")));
        Ok(content.bytes)
    }

    /// Read the segment that is being written, up to its last whole record. `None` if the writer overtook the read,
    /// which leaves a gap.
    async fn read_growing(&mut self, name: &str) -> io::Result<Option<Vec<u8>>> {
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

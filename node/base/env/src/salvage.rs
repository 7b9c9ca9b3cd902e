//! Reads around the blocks that a disk cannot return.
//!
//! A bad sector fails a read with the same error as a disk that is away for a moment. What tells them apart is whether other
//! data can be read meanwhile. So a block counts as bad only if it fails again and again, each time between two successful
//! reads of a *reference* block.

use std::{cmp::Reverse, collections::BTreeSet, io, ops::Range, path::Path, sync::Arc};

use bytes::Bytes;
use rustix::io::Errno;

use super::{ALIGNMENT, Backoff, Disk, DiskFile, Open};

const BLOCK: u64 = ALIGNMENT as u64;
/// How often a block is tried again. If reads fail at random, at any rate, fewer than one good block in a million gets that far.
const RETRIES: usize = 8;
const PAUSE: Backoff = Backoff::millis(10, 200);
/// Files among which a reference block is looked for.
const REFERENCES_MAX: usize = 8;

/// What could be read of a file.
#[derive(Debug, Default)]
pub struct Salvaged {
    /// The content, with zeroes in the place of bad blocks.
    pub bytes: Bytes,
    /// The offsets of those in the file. Each is [`ALIGNMENT`] bytes long.
    pub bad_blocks: BTreeSet<u64>,
}

impl From<Bytes> for Salvaged {
    fn from(bytes: Bytes) -> Self {
        Self { bytes, bad_blocks: BTreeSet::new() }
    }
}

impl Salvaged {
    /// The bad blocks as ranges of bytes, with neighbours joined.
    pub fn bad_ranges(&self) -> Vec<Range<u64>> {
        let blocks = Vec::from_iter(self.bad_blocks.iter().copied());
        let adjacent = blocks.chunk_by(|one, next| one + BLOCK == *next);
        adjacent.map(|blocks| blocks[0]..blocks[0] + BLOCK * blocks.len() as u64).collect()
    }
}

/// Whether a bad sector, or a file system that has found a wrong checksum, fails a read with this error.
pub fn may_be_bad_block(error: &io::Error) -> bool {
    let errors = [Errno::IO, Errno::NODATA, Errno::ILSEQ, Errno::BADMSG];
    Errno::from_io_error(error).is_some_and(|errno| errors.contains(&errno))
}

/// Read these `bytes` of a file, as far as it has them, and go on past bad blocks.
///
/// # Errors
/// The file cannot be opened, or the disk fails as a whole.
pub async fn read(disk: &dyn Disk, path: &Path, how: Open, bytes: Range<u64>) -> io::Result<Salvaged> {
    let file = disk.open(path, how).await?;
    let len = bytes.end.min(file.size().await?).saturating_sub(bytes.start);
    match file.read_at(bytes.start, usize::try_from(len).map_err(io::Error::other)?).await {
        Err(error) if may_be_bad_block(&error) => read_around(disk, path, bytes, BTreeSet::new()).await,
        read => read.map(Salvaged::from),
    }
}

/// The same where a read has failed. The `known` bad blocks are left alone, since each attempt can take a disk seconds.
///
/// # Errors
/// As for [`read`].
#[crate::compiled_once]
pub async fn read_around(
    disk: &dyn Disk,
    path: &Path,
    bytes: Range<u64>,
    known: BTreeSet<u64>,
) -> io::Result<Salvaged> {
    // The page cache would read ahead into the bad block.
    let file = disk.open(path, Open::ReadDirect).await?;
    let end = bytes.end.min(file.size().await?).max(bytes.start);
    let start = bytes.start / BLOCK * BLOCK;
    let len = usize::try_from(end.next_multiple_of(BLOCK) - start).map_err(io::Error::other)?;
    let reference = reference(disk, path.parent().unwrap_or(path)).await?;
    let mut reader = Reader { file, reference, start, content: vec![0; len] };

    let suspects = reader.bisect(&known).await?;
    let mut bad_blocks = reader.retry(suspects).await?;
    bad_blocks.extend(known.range(start..end));

    let wanted = (bytes.start - start) as usize..(end - start) as usize;
    Ok(Salvaged { bytes: Bytes::from(reader.content).slice(wanted), bad_blocks })
}

/// Find a file whose first block comes from the disk. File systems return unwritten blocks, and some return tiny files, from
/// memory.
async fn reference(disk: &dyn Disk, dir: &Path) -> io::Result<Arc<dyn DiskFile>> {
    let mut entries = disk.list(dir).await?;
    entries.sort_by_key(|entry| Reverse(entry.len));
    for entry in entries.iter().take(REFERENCES_MAX) {
        if let Ok(file) = disk.open(&dir.join(&entry.name), Open::ReadDirect).await
            && file.read_at(0, ALIGNMENT).await.is_ok_and(|block| block.iter().any(|byte| *byte != 0))
        {
            return Ok(file);
        }
    }
    Err(Errno::IO.into())
}

struct Reader {
    file: Arc<dyn DiskFile>,
    reference: Arc<dyn DiskFile>,
    /// Whole blocks of the file, from the offset `start` on.
    content: Vec<u8>,
    start: u64,
}

impl Reader {
    /// Read everything but the `known` bad blocks, and halve each range that fails. Return the single blocks that do.
    async fn bisect(&mut self, known: &BTreeSet<u64>) -> io::Result<BTreeSet<u64>> {
        let mut suspects = BTreeSet::new();
        let mut left = vec![(self.start, self.start + self.content.len() as u64)];
        while let Some((start, end)) = left.pop() {
            if let Some(&bad) = known.range(start..end).next() {
                left.extend([(bad + BLOCK, end), (start, bad)]);
            } else if start < end && !self.try_read(start..end).await? {
                let middle = start + (end - start) / BLOCK / 2 * BLOCK;
                if middle == start {
                    suspects.insert(start);
                } else {
                    left.extend([(middle, end), (start, middle)]);
                }
            }
        }
        Ok(suspects)
    }

    /// Return the blocks that keep failing.
    async fn retry(&mut self, mut suspects: BTreeSet<u64>) -> io::Result<BTreeSet<u64>> {
        let mut pause = PAUSE.first;
        for _ in 0..RETRIES {
            if suspects.is_empty() {
                break;
            }
            tokio::time::sleep(pause).await;
            pause = PAUSE.after(pause);

            self.check_disk().await?;
            for block in suspects.clone() {
                if self.try_read(block..block + BLOCK).await? {
                    suspects.remove(&block);
                }
            }
        }
        Ok(suspects)
    }

    /// Read whole blocks into the content. Return false if they fail while the disk works.
    async fn try_read(&mut self, blocks: Range<u64>) -> io::Result<bool> {
        match self.file.read_at(blocks.start, (blocks.end - blocks.start) as usize).await {
            Ok(bytes) => {
                self.content[(blocks.start - self.start) as usize..][..bytes.len()].copy_from_slice(&bytes);
                Ok(true)
            }
            Err(error) if may_be_bad_block(&error) => self.check_disk().await.map(|()| false),
            Err(error) => Err(error),
        }
    }

    async fn check_disk(&self) -> io::Result<()> {
        self.reference.read_at(0, ALIGNMENT).await.map(drop)
    }
}

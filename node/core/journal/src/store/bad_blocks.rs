//! The blocks of segments that the disk cannot read. Readers get zeroes for them, and so find damage like any other.

use std::{collections::BTreeSet, io, ops::Range};

use bruit_env::{ALIGNMENT, DiskFile, salvage};
use bytes::Bytes;

use super::Store;
use crate::{index::Run, segment::segment_name};

impl Store {
    /// Read from the `file` of a segment, with zeroes in the place of bad blocks.
    pub(super) async fn read_readable(
        &self,
        segment: u64,
        file: &dyn DiskFile,
        offset: u64,
        len: usize,
    ) -> io::Result<Bytes> {
        let bytes = offset..offset + len as u64;
        let known = self.bad_blocks_in(segment, bytes.clone());
        if known.is_empty() {
            match file.read_at(offset, len).await {
                Err(error) if salvage::may_be_bad_block(&error) => {}
                read => return read,
            }
        }

        let path = self.path(&segment_name(segment));
        // Boxed, or its state would be a part of every read's.
        let content = Box::pin(salvage::read_around(&**self.disk(), &path, bytes, known.clone())).await?;
        if content.bad_blocks != known {
            tracing::error!("the disk cannot read bytes {:?} of {}", content.bad_ranges(), path.display());
            self.note_bad_blocks(segment, &content.bad_blocks);
        }
        Ok(content.bytes)
    }

    pub(crate) fn note_bad_blocks(&self, segment: u64, offsets: &BTreeSet<u64>) {
        if !offsets.is_empty() {
            self.bad_blocks.lock().entry(segment).or_default().extend(offsets);
        }
    }

    fn bad_blocks_in(&self, segment: u64, bytes: Range<u64>) -> BTreeSet<u64> {
        let blocks = bytes.start - bytes.start % ALIGNMENT as u64..bytes.end;
        self.bad_blocks
            .lock()
            .get(&segment)
            .map(|all| all.range(blocks).copied().collect())
            .unwrap_or_default()
    }

    /// The segments in which a bad block has been found, even if it can be read by now.
    pub fn segments_with_bad_blocks(&self) -> BTreeSet<u64> {
        self.bad_blocks.lock().keys().copied().collect()
    }

    /// Whether a run lies in one of [those](Self::segments_with_bad_blocks). What it lacks may then still be on the disk.
    pub fn has_had_bad_block(&self, run: &Run) -> bool {
        self.bad_blocks.lock().contains_key(&run.segment)
    }

    /// Try each bad block once more, and read those that work like any other from now on.
    pub async fn retry_bad_blocks(&self) {
        let all = self.bad_blocks.lock().clone();
        for (segment, offsets) in all {
            let Ok((file, _)) = self.reader(segment).await else { continue };
            for offset in offsets {
                if file.read_at(offset, ALIGNMENT).await.is_ok()
                    && let Some(bad) = self.bad_blocks.lock().get_mut(&segment)
                {
                    bad.remove(&offset);
                }
            }
        }
    }
}

//! Spare files: prepared in the background, so that beginning a segment takes only a rename.
//!
//! The first ones are small, and they grow with what the journal has taken. So a node that is hardly used needs hardly any disk.
//!
//! A sync is cheapest in a file that has been written before. So a used segment makes the best spare, and a new file is made only
//! if none has come back in time.

use std::{
    collections::VecDeque,
    io,
    path::{Path, PathBuf},
    sync::{
        Arc,
        atomic::{AtomicU64, AtomicUsize, Ordering::Relaxed},
    },
};

use bruit_env::{AlignedBuf, Disk, DiskFile, Open};
use parking_lot::Mutex;
use tokio::sync::Notify;

use super::segment::spare_name;

/// Most used segments that are kept as spares. It is one more than the writer wants, because they come back in bursts.
const KEPT_MAX: usize = 3;
/// Size of the first segments, bytes.
const FIRST_SIZE: u64 = 2 * 1024 * 1024;
/// The smallest segment on a disk that is small or nearly full, bytes.
const SIZE_MIN: u64 = 64 * 1024;
/// A disk has room for at least so many segments. Space comes back a segment at a time, and never from the last two.
const SEGMENTS_MIN: u64 = 16;
/// Bytes zeroed in one write.
const FILL_STEP: usize = 256 * 1024;

/// A prepared file for a segment to come.
pub(super) struct Spare {
    pub(super) path: PathBuf,
    pub(super) len: u64,
}

/// The spares of a journal, and what decides how the next one is made.
pub(super) struct Spares {
    disk: Arc<dyn Disk>,
    dir: PathBuf,
    segment_size: u64,
    ready: Mutex<VecDeque<Spare>>,
    next_number: AtomicU64,
    wanted: AtomicUsize,
    /// Notified when a spare was taken or more are wanted.
    pub(super) lacking: Notify,
    /// Bytes that the journal held at the start, and has taken since.
    used: AtomicU64,
    /// Bytes that were free at the last look, and those together with the journal's.
    free: AtomicU64,
    capacity: AtomicU64,
    /// Counts commits, to which zeroing gives way.
    commits: AtomicU64,
}

impl Spares {
    pub(super) fn new(disk: Arc<dyn Disk>, dir: PathBuf, segment_size: u64) -> Self {
        Self {
            disk,
            dir,
            segment_size,
            ready: Mutex::default(),
            next_number: AtomicU64::new(1),
            wanted: AtomicUsize::new(0),
            lacking: Notify::new(),
            used: AtomicU64::new(0),
            free: AtomicU64::new(u64::MAX),
            capacity: AtomicU64::new(u64::MAX),
            commits: AtomicU64::new(0),
        }
    }

    pub(super) fn take(&self) -> Option<Spare> {
        let spare = self.ready.lock().pop_front();
        self.lacking.notify_one();
        spare
    }

    /// Put back a spare that could not be used.
    pub(super) fn put_back(&self, spare: Spare) {
        self.ready.lock().push_front(spare);
    }

    /// Ask for `count` spares from now on.
    pub(super) fn want(&self, count: usize) {
        if self.wanted.swap(count, Relaxed) < count {
            self.lacking.notify_one();
        }
    }

    pub(super) fn are_too_few(&self) -> bool {
        self.count() < self.wanted.load(Relaxed)
    }

    pub(super) fn count(&self) -> usize {
        self.ready.lock().len()
    }

    /// Note how many bytes are `free`, and how many the `segments` take.
    pub(super) fn note_space(&self, free: u64, segments: u64) {
        let spares: u64 = self.ready.lock().iter().map(|spare| spare.len).sum();
        self.free.store(free, Relaxed);
        self.capacity.store(free.saturating_add(segments + spares), Relaxed);
    }

    pub(super) fn full_size(&self) -> u64 {
        self.segment_size.min(size_within(self.capacity.load(Relaxed) / SEGMENTS_MIN))
    }

    /// The most that the next spare may take. So the disk keeps room for the records and checkpoints that free space.
    fn size_left(&self) -> u64 {
        size_within(self.free.load(Relaxed) / 2)
    }

    /// Whether the size of the next spare depends on what is free.
    pub(super) fn is_cramped(&self) -> bool {
        self.size_left() < self.segment_size
    }

    /// Count bytes that the journal has taken.
    pub(super) fn note_used(&self, bytes: u64) {
        // More than a segment changes no size, and a damaged checkpoint may name any number.
        self.used.fetch_add(bytes.min(self.segment_size), Relaxed);
    }

    /// Add a file that a start has found to the spares. Return false if no spare has its size, as when it was only partly filled.
    pub(super) fn adopt(&self, number: u64, len: u64) -> bool {
        let fits = len == self.segment_size
            || (len.is_power_of_two() && (FIRST_SIZE..self.segment_size).contains(&len));
        if fits {
            self.next_number.fetch_max(number.saturating_add(1), Relaxed);
            self.ready.lock().push_back(Spare { path: self.dir.join(spare_name(number)), len });
        }
        fits
    }

    /// Make a spare of the file of a segment that is no longer needed, or remove it.
    pub(super) async fn recycle(&self, segment: &Path, len: u64) -> io::Result<()> {
        let size = self.full_size();
        if len < size || self.count() >= KEPT_MAX {
            return self.disk.remove(segment).await;
        }
        let path = self.next_path();
        self.disk.rename(segment, &path).await?;
        // Its index, or one large record, has made it longer.
        if len > size && self.cut(&path, size).await.is_err() {
            return self.disk.remove(&path).await;
        }
        self.ready.lock().push_back(Spare { path, len: size });
        Ok(())
    }

    async fn cut(&self, path: &Path, len: u64) -> io::Result<()> {
        // Otherwise a power cut could leave the shorter file under the segment's name, and a start would report it as damaged.
        self.disk.sync_dir(&self.dir).await?;
        self.disk.open(path, Open::Direct).await?.set_len(len).await
    }

    /// Note that a commit of `bytes` begins.
    pub(super) fn note_commit(&self, bytes: u64) {
        self.commits.fetch_add(1, Relaxed);
        self.note_used(bytes);
    }

    /// Prepare another spare: reserve its space, and fill it with zeroes until the next commit, which would have to wait behind
    /// them. If a commit `is_waiting` already, write none.
    ///
    /// # Errors
    /// Disk errors; the unfinished file is removed.
    pub(super) async fn prepare(&self, is_waiting: bool) -> io::Result<()> {
        let path = self.next_path();
        let len = size_after(self.used.load(Relaxed), self.full_size()).min(self.size_left());
        self.free.store(self.free.load(Relaxed).saturating_sub(len), Relaxed);
        let filled = self.fill(&path, len, is_waiting).await;
        if filled.is_err() {
            // Best effort: a leftover is found at the next start, and used or removed.
            drop(self.disk.remove(&path).await);
        }
        filled?;
        self.ready.lock().push_back(Spare { path, len });
        Ok(())
    }

    fn next_path(&self) -> PathBuf {
        self.dir.join(spare_name(self.next_number.fetch_add(1, Relaxed)))
    }

    async fn fill(&self, path: &Path, len: u64, is_waiting: bool) -> io::Result<()> {
        let commits = self.commits.load(Relaxed);
        let file = self.disk.open(path, Open::Direct).await?;
        // Some file systems cannot reserve. Only zeroes then prove that there is room.
        let is_reserved = file.set_len(len).await.is_ok();
        zero(&*file, len, || is_reserved && (is_waiting || self.commits.load(Relaxed) != commits)).await?;
        file.sync().await
    }
}

/// The size of the next segment of a journal that has taken `used` bytes.
fn size_after(used: u64, segment_size: u64) -> u64 {
    (2 * used.min(segment_size)).next_power_of_two().max(FIRST_SIZE).min(segment_size)
}

/// The size of a segment that may take so many `bytes`.
fn size_within(bytes: u64) -> u64 {
    1 << bytes.max(SIZE_MIN).ilog2()
}

async fn zero(file: &dyn DiskFile, len: u64, gives_way: impl Fn() -> bool) -> io::Result<()> {
    let mut zeros = AlignedBuf::default();
    for offset in (0..len).step_by(FILL_STEP) {
        // A quick disk writes without ever leaving this thread to its other tasks.
        tokio::task::yield_now().await;
        if gives_way() {
            break;
        }
        zeros.resize(usize::try_from(len - offset).map_or(FILL_STEP, |left| left.min(FILL_STEP)));
        let (back, written) = file.write_at(offset, zeros, false).await;
        written?;
        zeros = back;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1024 * 1024;

    #[test]
    fn segments_grow_with_use_up_to_the_setting() {
        let sizes = [0, MIB, MIB + 1, 10 * MIB, u64::MAX].map(|used| size_after(used, 48 * MIB) / MIB);
        assert_eq!(sizes, [2, 2, 4, 32, 48]);
        assert_eq!(size_after(0, 64 * 1024), 64 * 1024);
    }
}

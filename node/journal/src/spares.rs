//! Spare files: prepared in the background, so that beginning a segment takes only a rename.
//!
//! The first ones are small, and they grow with what the journal has taken. So a node that is hardly used needs hardly any disk.

use std::{
    collections::VecDeque,
    io,
    path::{Path, PathBuf},
    sync::{
        Arc,
        atomic::{AtomicI64, AtomicU64, AtomicUsize, Ordering::Relaxed},
    },
    time::Duration,
};

use bruit_env::{ALIGNMENT, AlignedBuf, Disk, DiskFile, Open};
use parking_lot::Mutex;
use tokio::{sync::Notify, time::Instant};

use super::segment::spare_name;

/// Spare files kept ready for a busy writer.
const SPARES_MAX: usize = 2;
/// Size of the first segments, bytes.
const FIRST_SIZE: u64 = 2 * 1024 * 1024;
/// Bytes zeroed in one write.
const FILL_STEP: usize = 1024 * 1024;
/// Least and most bytes of zeroes that one sync is taken to be worth. A measurement outside of this range was disturbed.
const WORTH: (i64, i64) = (16 * 1024, 256 * 1024);
/// Syncs that are timed in each zeroed file.
const TIMED_SYNCS: usize = 3;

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
    /// Zeroing this many bytes in advance takes this disk about as long as it shortens one sync.
    sync_worth: AtomicI64,
    /// What zeroing would have saved the recent commits, minus what it would have cost, in bytes.
    zeroing_gain: AtomicI64,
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
            sync_worth: AtomicI64::new(WORTH.1),
            zeroing_gain: AtomicI64::new(0),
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

    /// Ask for `count` spares from now on: one while the first segment fills, more once a segment was filled.
    pub(super) fn want(&self, count: usize) {
        if self.wanted.fetch_max(count.min(SPARES_MAX), Relaxed) < count {
            self.lacking.notify_one();
        }
    }

    pub(super) fn are_too_few(&self) -> bool {
        self.count() < self.wanted.load(Relaxed)
    }

    pub(super) fn count(&self) -> usize {
        self.ready.lock().len()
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
        if len != self.segment_size || self.count() >= SPARES_MAX {
            return self.disk.remove(segment).await;
        }
        let path = self.next_path();
        self.disk.rename(segment, &path).await?;
        self.ready.lock().push_back(Spare { path, len });
        Ok(())
    }

    /// Note a commit of `bytes`. The last quarter of a segment or so decides how the next spare is prepared.
    pub(super) fn note_commit(&self, bytes: u64, synced: bool) {
        let Self { sync_worth, zeroing_gain, .. } = self;
        let limit = (self.segment_size / 4).cast_signed();
        let gain = i64::from(synced) * sync_worth.load(Relaxed) - bytes.cast_signed();
        zeroing_gain.store((zeroing_gain.load(Relaxed) + gain).clamp(-limit, limit), Relaxed);
        self.note_used(bytes);
    }

    /// Prepare another spare. If syncs are frequent it is filled with zeroes, so that they change no metadata. Otherwise
    /// its space is only reserved, because zeroes would take half of the disk's bandwidth.
    ///
    /// # Errors
    /// Disk errors; the unfinished file is removed.
    pub(super) async fn prepare(&self) -> io::Result<()> {
        let (path, len) = (self.next_path(), size_after(self.used.load(Relaxed), self.segment_size));
        let filled = self.fill(&path, len).await;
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

    async fn fill(&self, path: &Path, len: u64) -> io::Result<()> {
        let file = self.disk.open(path, Open::Direct).await?;
        if self.zeroing_gain.load(Relaxed) < 0 && file.set_len(len).await.is_ok() {
            return file.sync().await;
        }

        let began = Instant::now();
        zero(&*file, len).await?;
        let zeroing = began.elapsed();
        // Tiny files say nothing about the disk's bandwidth.
        if len >= FIRST_SIZE {
            self.sync_worth.store(worth(time_sync(&*file).await?, len, zeroing), Relaxed);
        }
        Ok(())
    }
}

/// The size of the next segment of a journal that has taken `used` bytes.
fn size_after(used: u64, segment_size: u64) -> u64 {
    (2 * used.min(segment_size)).next_power_of_two().max(FIRST_SIZE).min(segment_size)
}

/// How many bytes a disk zeroes in the time of one `sync`, if `len` bytes have taken it `zeroing`. A sync that changes metadata
/// takes about twice as long as one that does not.
fn worth(sync: Duration, len: u64, zeroing: Duration) -> i64 {
    let bytes = (u128::from(len) * sync.as_nanos()).checked_div(zeroing.as_nanos());
    bytes.and_then(|bytes| i64::try_from(bytes).ok()).unwrap_or(WORTH.1).clamp(WORTH.0, WORTH.1)
}

async fn zero(file: &dyn DiskFile, len: u64) -> io::Result<()> {
    let mut zeros = AlignedBuf::default();
    for offset in (0..len).step_by(FILL_STEP) {
        zeros.resize(usize::try_from(len - offset).map_or(FILL_STEP, |left| left.min(FILL_STEP)));
        let (back, written) = file.write_at(offset, zeros, false).await;
        written?;
        zeros = back;
    }
    file.sync().await
}

/// How long it takes at least to write and sync one block of a zeroed file.
async fn time_sync(file: &dyn DiskFile) -> io::Result<Duration> {
    let mut shortest = Duration::MAX;
    for _ in 0..TIMED_SYNCS {
        let began = Instant::now();
        file.write_at(0, AlignedBuf::zeroed(ALIGNMENT), true).await.1?;
        shortest = shortest.min(began.elapsed());
    }
    Ok(shortest)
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

    #[test]
    fn a_sync_is_worth_what_the_disk_writes_in_its_time() {
        let of = |sync, zeroing| worth(Duration::from_micros(sync), 2 * MIB, Duration::from_micros(zeroing));
        assert_eq!(of(200, 6_400), 64 * 1024);
        assert_eq!([of(1, 1_000_000), of(5_000, 1_000), of(0, 0)], [WORTH.0, WORTH.1, WORTH.1]);
    }
}

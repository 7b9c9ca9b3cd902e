//! The segment files of a data directory: their list, and reading them.
//!
//! Every reader of records is a [`Scan`] over stretches of one segment. [`run_map`] finds single messages within a run.

mod bad_blocks;
mod read_back;
mod run_map;
mod scan;

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    io,
    path::{Path, PathBuf},
    sync::{
        Arc, Weak,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
};

use bruit_env::{Disk, DiskFile, Env, Open};
use bruit_wire::TopicKey;
use bytes::Bytes;
use parking_lot::Mutex;
use tokio::sync::Semaphore;

use self::run_map::RunMaps;
pub use self::{
    read_back::{Joined, ReadBack, excerpt},
    scan::{NEAR, Placed, Scan, Stretches},
};
use super::{
    checkpoint::SealedSegment,
    doubts::Doubts,
    index::Run,
    ranges::RangeSet,
    record::{PUBLISHED_HEAD, published},
    segment::segment_name,
    spares::Spares,
};

/// Files kept open for reading. Beyond that, the one opened first is closed.
const OPEN_MAX: usize = 64;
/// Most reads at a time. Each takes a thread, and a commit may have to wait behind all of them.
const READS_MAX: usize = 4;
/// A run with fewer bytes of its own is copied out of the buffer that it was read into.
const SLICED_MIN: u32 = 64 * 1024;
/// Places with damage that are remembered.
const DAMAGED_PLACES_MAX: usize = 1024;

/// The segments of a data directory, shared by the writer, readers and reclaim.
pub struct Store {
    pub(super) env: Env,
    pub(super) dir: PathBuf,
    /// The size that segments grow to, bytes.
    pub segment_size: u64,
    segments: Mutex<BTreeMap<u64, Known>>,
    readers: Mutex<VecDeque<(u64, Arc<dyn DiskFile>)>>,
    reads: Semaphore,
    maps: Mutex<RunMaps>,
    /// Whether a commit is being written, and where the last one has ended.
    pub(super) is_committing: AtomicBool,
    pub(super) committed: AtomicU64,
    pub(super) spares: Spares,
    /// The file of the segment that is being written.
    written: Mutex<Option<Weak<dyn DiskFile>>>,
    /// Whether somebody has removed such a file. Others may have gone with it, so only a new start can tell what is left.
    is_removed: AtomicBool,
    damaged_records: AtomicU64,
    /// The segments and offsets at which reads have found damage. Each place is reported once, however often it is read.
    damaged_places: Mutex<BTreeSet<(u64, u64)>>,
    /// By segment: the offsets of the blocks that the disk cannot read.
    bad_blocks: Mutex<BTreeMap<u64, BTreeSet<u64>>>,
    doubts: Doubts,
    /// Held while a checkpoint is written: two may have the same name.
    pub(super) checkpointing: tokio::sync::Mutex<()>,
}

#[derive(Debug, Clone, Copy)]
struct Known {
    sealed: SealedSegment,
    /// False for the segment that is being written.
    is_sealed: bool,
    len: u64,
}

/// A segment that is no longer needed.
#[derive(Debug)]
pub struct Retired(Known);

impl Store {
    pub(super) fn new(env: Env, dir: PathBuf, segment_size: u64) -> Self {
        Self {
            spares: Spares::new(Arc::clone(&env.disk), dir.clone(), segment_size),
            env,
            dir,
            segment_size,
            segments: Mutex::default(),
            readers: Mutex::default(),
            reads: Semaphore::new(READS_MAX),
            maps: Mutex::default(),
            is_committing: AtomicBool::new(false),
            committed: AtomicU64::new(0),
            written: Mutex::default(),
            is_removed: AtomicBool::new(false),
            damaged_records: AtomicU64::new(0),
            damaged_places: Mutex::default(),
            bad_blocks: Mutex::default(),
            doubts: Doubts::default(),
            checkpointing: tokio::sync::Mutex::default(),
        }
    }

    pub(super) fn disk(&self) -> &Arc<dyn Disk> {
        &self.env.disk
    }

    pub(super) fn path(&self, name: &str) -> PathBuf {
        self.dir.join(name)
    }

    /// Add a segment, or update what is known about it.
    pub(super) fn add(&self, sealed: SealedSegment, is_sealed: bool, len: u64) {
        self.segments.lock().insert(sealed.number, Known { sealed, is_sealed, len });
    }

    /// Note the file that is written from now on.
    pub(super) fn begin(&self, file: &Arc<dyn DiskFile>) {
        self.committed.store(0, Ordering::Relaxed);
        *self.written.lock() = Some(Arc::downgrade(file));
    }

    /// Look whether the file that is being written still has its name.
    ///
    /// # Errors
    /// It has not, or an earlier one had not.
    pub(super) fn check_name(&self) -> io::Result<()> {
        if self.written.lock().as_ref().and_then(Weak::upgrade).is_some_and(|file| file.is_removed()) {
            self.is_removed.store(true, Ordering::Relaxed);
        }
        if !self.is_removed() {
            return Ok(());
        }
        let dir = self.dir.display();
        Err(io::Error::other(format!(
            "the journal in {dir} was removed while the node ran; restart the node"
        )))
    }

    pub(super) fn is_removed(&self) -> bool {
        self.is_removed.load(Ordering::Relaxed)
    }

    /// The sealed segments below `number`.
    pub fn sealed_below(&self, number: u64) -> Vec<SealedSegment> {
        let segments = self.segments.lock();
        segments.range(..number).filter(|(_, known)| known.is_sealed).map(|(_, known)| known.sealed).collect()
    }

    /// Each segment's number, with how many bytes were written to it. The last one may still grow.
    pub fn written_bytes(&self) -> Vec<(u64, u64)> {
        let end = |known: &Known| {
            if known.is_sealed { known.sealed.end } else { self.committed.load(Ordering::Relaxed) }
        };
        self.segments.lock().iter().map(|(number, known)| (*number, end(known))).collect()
    }

    /// The size that segments grow to on this disk, bytes. On a small one that is less than [`segment_size`](Self::segment_size).
    pub fn full_size(&self) -> u64 {
        self.spares.full_size()
    }

    /// Bytes that are free on the disk; `u64::MAX` if it does not say.
    pub async fn free_bytes(&self) -> u64 {
        let free = self.disk().free_bytes(&self.dir).await.unwrap_or(u64::MAX);
        self.spares.note_space(free, self.usage().1);
        free
    }

    /// The size of a segment's file, bytes; 0 if there is no such segment.
    pub fn size_of(&self, number: u64) -> u64 {
        self.segments.lock().get(&number).map_or(0, |known| known.len)
    }

    /// Number of segments, and total size of their files in bytes.
    pub fn usage(&self) -> (u64, u64) {
        let segments = self.segments.lock();
        (segments.len() as u64, segments.values().map(|known| known.len).sum())
    }

    /// Damaged records found since the start, recovery included.
    pub fn damaged_records(&self) -> u64 {
        self.damaged_records.load(Ordering::Relaxed)
    }

    /// Count and log damage.
    pub(crate) fn note_damage(&self, what: &str) {
        self.damaged_records.fetch_add(1, Ordering::Relaxed);
        tracing::error!("journal damaged: {what}");
    }

    /// The topics whose state may lack what a damaged record said.
    pub const fn doubts(&self) -> &Doubts {
        &self.doubts
    }

    /// The data directory.
    pub fn dir(&self) -> &Path {
        &self.dir
    }

    async fn reader(&self, number: u64) -> io::Result<(Arc<dyn DiskFile>, u64)> {
        let stamp = self.segments.lock().get(&number).map(|known| known.sealed.stamp);
        let stamp = stamp.ok_or_else(|| io::Error::new(io::ErrorKind::NotFound, "no such segment"))?;
        let known =
            self.readers.lock().iter().find(|(open, _)| *open == number).map(|(_, file)| Arc::clone(file));
        if let Some(file) = known {
            return Ok((file, stamp));
        }
        // Bypass the page cache. Each channel reads a backlog once, so caching would cost a copy and displace
        // other pages (measured: a drain takes a third of the CPU without it).
        let file = self.disk().open(&self.path(&segment_name(number)), Open::ReadDirect).await?;
        let mut readers = self.readers.lock();
        if readers.len() >= OPEN_MAX {
            readers.pop_front();
        }
        readers.push_back((number, Arc::clone(&file)));
        Ok((file, stamp))
    }

    /// Read bytes of a segment, and return them with its stamp.
    #[bruit_env::compiled_once]
    async fn read_at(&self, segment: u64, offset: u32, len: usize) -> io::Result<(Bytes, u64)> {
        let _turn = self.reads.acquire().await;
        let (file, stamp) = self.reader(segment).await?;
        let bytes = self.read_readable(segment, &*file, offset.into(), len).await?;
        // A segment may be released while it is read; its file then holds something else.
        if !self.segments.lock().contains_key(&segment) {
            return Err(io::ErrorKind::NotFound.into());
        }
        Ok((bytes, stamp))
    }

    /// Read the messages of `topic` that lie in `run`. Damaged records are counted and skipped.
    ///
    /// A record may hold more than the run: the rest was removed, or has a newer record. It is cut off.
    ///
    /// # Errors
    /// Disk errors, and [`io::ErrorKind::NotFound`] if the segment is no longer there.
    pub async fn read(&self, topic: &TopicKey, run: &Run) -> io::Result<Vec<ReadBack>> {
        self.read_runs(topic, std::slice::from_ref(run)).await
    }

    /// The same for runs that follow each other in one segment.
    ///
    /// # Errors
    /// As [`read`](Self::read).
    pub async fn read_runs(&self, topic: &TopicKey, runs: &[Run]) -> io::Result<Vec<ReadBack>> {
        let mut found = Vec::new();
        let mut copied = Joined::new(SLICED_MIN as usize);
        let is_sliced = runs.iter().all(|run| run.own >= SLICED_MIN && !run.is_scattered());
        self.visit_runs(
            topic,
            runs,
            |_, record| if is_sliced { found.push(record) } else { copied.add(&record) },
        )
        .await?;
        found.append(&mut copied.take());
        found.sort_by_key(|record| record.span.first);
        Ok(found)
    }

    /// Call `visit` with each of their records, and with the messages in it that belong to them: each message once, as they lie.
    ///
    /// That need not be the order of their numbers. The cleaner of 0.4.0 may have written a message again into the same stretch, where
    /// its old record then lies ahead of lower numbers.
    async fn visit_runs(
        &self,
        topic: &TopicKey,
        runs: &[Run],
        mut visit: impl FnMut(&Placed<'_>, ReadBack),
    ) -> io::Result<()> {
        let Some(first) = runs.first() else { return Ok(()) };
        let mut scan = self.scan(first.segment, runs.iter().collect());
        let mut next = first.span.first;
        let mut skipped = RangeSet::default();
        let mut pick = |placed: Placed<'_>| {
            for record in placed.within(if placed.topic == topic.as_str() { runs } else { &[] }) {
                if record.span.first < next {
                    let late = skipped.within(record.span.first, record.span.end());
                    record.clone().parts(late).for_each(|part| visit(&placed, part));
                    skipped.remove(record.span.first, record.span.end());
                }
                if let Some(record) = record.part(next, u64::MAX) {
                    skipped.insert(next, record.span.first);
                    next = record.span.end();
                    visit(&placed, record);
                }
            }
        };
        while scan.step(&mut pick).await?.is_some() {}
        Ok(())
    }

    /// Read the number of the message at the offset of `run`, and when it was published, in nanoseconds since 1970. That is
    /// an earlier message than the run's first one if the run has lost its beginning.
    ///
    /// # Errors
    /// As [`read`](Self::read).
    pub async fn published(&self, run: &Run) -> io::Result<(u64, i64)> {
        let (bytes, stamp) =
            self.read_at(run.segment, run.offset, PUBLISHED_HEAD.min(run.len as usize)).await?;
        published(&bytes, stamp).ok_or_else(|| io::ErrorKind::NotFound.into())
    }

    fn note_unreadable(&self, segment: u64, at: u64, len: usize) {
        if self.remember_damage(segment, at) {
            self.note_damage(&format!("segment {segment} at {at}: {len} bytes are unreadable"));
        }
    }

    /// Keep readers from reporting this place again. Return whether it is new.
    pub(crate) fn remember_damage(&self, segment: u64, at: u64) -> bool {
        let mut known = self.damaged_places.lock();
        let is_new = known.insert((segment, at));
        if known.len() > DAMAGED_PLACES_MAX {
            known.pop_first();
        }
        is_new
    }

    /// Take a segment that is no longer needed off the list.
    pub fn retire(&self, number: u64) -> Option<Retired> {
        let known = self.segments.lock().remove(&number)?;
        self.readers.lock().retain(|(open, _)| *open != number);
        self.maps.lock().forget(number);
        Some(Retired(known))
    }

    /// Put a retired segment back on the list.
    pub fn restore(&self, Retired(known): Retired) {
        self.segments.lock().insert(known.sealed.number, known);
    }

    /// Release the file of a retired segment: it becomes a spare, or is removed.
    ///
    /// # Errors
    /// Disk errors; the file stays and is found at the next start.
    pub async fn release(&self, retired: &Retired) -> io::Result<()> {
        let Retired(known) = retired;
        // New messages must not go where a block has failed.
        if self.bad_blocks.lock().contains_key(&known.sealed.number) {
            return self.remove(retired).await;
        }
        self.spares.recycle(&self.path(&segment_name(known.sealed.number)), known.len).await
    }

    /// Remove the file of a retired segment, where space counts for more than a spare.
    ///
    /// # Errors
    /// As [`release`](Self::release).
    pub async fn remove(&self, Retired(known): &Retired) -> io::Result<()> {
        self.bad_blocks.lock().remove(&known.sealed.number);
        self.disk().remove(&self.path(&segment_name(known.sealed.number))).await
    }
}

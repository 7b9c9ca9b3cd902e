//! The segment files of a data directory: their list, and reading them.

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
use bruit_wire::{TopicKey, nsq};
use bytes::Bytes;
use parking_lot::Mutex;

use super::{
    checkpoint::SealedSegment,
    index::Run,
    record::{Found, PUBLISHED_HEAD, Record, Span, Walk, published},
    segment::segment_name,
    spares::Spares,
};

/// Files kept open for reading. Beyond that, the one opened first is closed.
const OPEN_MAX: usize = 64;
/// Bytes of a segment to read at once where other records lie between those that are wanted.
const READ_STEP: u32 = 1024 * 1024;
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
    pub(super) spares: Spares,
    /// The file of the segment that is being written.
    written: Mutex<Option<Weak<dyn DiskFile>>>,
    /// Whether somebody has removed such a file. Others may have gone with it, so only a new start can tell what is left.
    is_removed: AtomicBool,
    has_headers: AtomicBool,
    damaged_records: AtomicU64,
    /// The segments and offsets at which reads have found damage. Each place is reported once, however often it is read.
    damaged_places: Mutex<BTreeSet<(u64, u64)>>,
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

/// Messages of one topic with consecutive numbers, read back from a segment.
#[derive(Debug, Clone)]
pub struct ReadBack {
    /// The sequence numbers.
    pub span: Span,
    /// Due time, milliseconds since the epoch; 0 if not deferred.
    pub due: u64,
    /// The wire frames.
    pub frames: Bytes,
}

impl ReadBack {
    /// Those of these messages that have the numbers `first..end`. `None` if there are none, or the frames are malformed.
    pub fn part(&self, first: u64, end: u64) -> Option<Self> {
        let (first, end) = (first.max(self.span.first), end.min(self.span.end()));
        let span =
            Span { first, count: u32::try_from(end.checked_sub(first)?).ok().filter(|count| *count > 0)? };
        if span == self.span {
            return Some(self.clone());
        }
        let start = nsq::messages_len(&self.frames, first - self.span.first)?;
        let len = nsq::messages_len(&self.frames[start..], span.count.into())?;
        Some(Self { span, due: self.due, frames: self.frames.slice(start..start + len) })
    }
}

impl Store {
    pub(super) fn new(env: Env, dir: PathBuf, segment_size: u64) -> Self {
        Self {
            spares: Spares::new(Arc::clone(&env.disk), dir.clone(), segment_size),
            env,
            dir,
            segment_size,
            segments: Mutex::default(),
            readers: Mutex::default(),
            written: Mutex::default(),
            is_removed: AtomicBool::new(false),
            has_headers: AtomicBool::new(false),
            damaged_records: AtomicU64::new(0),
            damaged_places: Mutex::default(),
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
        if sealed.has_headers {
            self.note_headers();
        }
    }

    pub(super) fn note_headers(&self) {
        self.has_headers.store(true, Ordering::Relaxed);
    }

    /// Whether the journal has held a message with headers since the node started.
    pub fn has_headers(&self) -> bool {
        self.has_headers.load(Ordering::Relaxed)
    }

    /// Note the file that is written from now on.
    pub(super) fn begin(&self, file: &Arc<dyn DiskFile>) {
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

    /// Read the messages of `topic` that lie in `run`. Damaged records are counted and skipped.
    ///
    /// A record may hold more than the run: the rest was removed, or has a newer record. It is cut off.
    ///
    /// # Errors
    /// Disk errors, and [`io::ErrorKind::NotFound`] if the segment is no longer there.
    pub async fn read(&self, topic: &TopicKey, run: &Run) -> io::Result<Vec<ReadBack>> {
        let (file, stamp) = self.reader(run.segment).await?;
        let mut found = Vec::new();
        let least = if run.own < run.len { READ_STEP } else { run.len };
        let (mut at, mut step) = (0, least);
        loop {
            let len = step.min(run.len.saturating_sub(at));
            let bytes = file.read_at(u64::from(run.offset) + u64::from(at), len as usize).await?;
            // A segment may be released while it is read; its file then holds something else.
            if !self.segments.lock().contains_key(&run.segment) {
                return Err(io::ErrorKind::NotFound.into());
            }
            let whole = self.pick(topic, run, at, (&bytes, stamp), &mut found);
            if at + len >= run.len || bytes.len() < len as usize {
                let rest = bytes.len().saturating_sub(whole);
                if rest > 0 || bytes.len() < len as usize {
                    self.note_damaged_run(topic, run, at as usize + whole, rest);
                }
                return Ok(found);
            }
            // The next record may be longer than what was read.
            step = if whole == 0 { step.saturating_mul(2) } else { least };
            at += u32::try_from(whole).unwrap_or(len);
        }
    }

    /// Add the messages of a run that lie in `bytes`, which were read `at` its offset, to `found`. Return where the last whole
    /// record ends.
    fn pick(
        &self,
        topic: &TopicKey,
        run: &Run,
        at: u32,
        (bytes, stamp): (&Bytes, u64),
        found: &mut Vec<ReadBack>,
    ) -> usize {
        // Slices would keep a long stretch in memory for a few messages.
        let replicas = run.own < run.len && run.len > READ_STEP;
        let mut walk = Walk::new(bytes, stamp, 0);
        for item in walk.by_ref() {
            match item {
                Found::Record { record: Record::Messages { topic: name, span, due, frames }, .. } => {
                    let wanted = span.first < run.span.end() && run.span.first < span.end();
                    if name == topic.as_str() && wanted {
                        let frames =
                            if replicas { Bytes::copy_from_slice(frames) } else { bytes.slice_ref(frames) };
                        found.extend(ReadBack { span, due, frames }.part(run.span.first, run.span.end()));
                    }
                }
                Found::Record { .. } => {}
                Found::Damage { offset, len } | Found::Unsynced { offset, len } => {
                    self.note_damaged_run(topic, run, at as usize + offset, len)
                }
            }
        }
        walk.offset()
    }

    /// Read the number of the message at the offset of `run`, and when it was published, in nanoseconds since 1970. That is
    /// an earlier message than the run's first one if the run has lost its beginning.
    ///
    /// # Errors
    /// As [`read`](Self::read).
    pub async fn published(&self, run: &Run) -> io::Result<(u64, i64)> {
        let (file, stamp) = self.reader(run.segment).await?;
        let bytes = file.read_at(u64::from(run.offset), PUBLISHED_HEAD.min(run.len as usize)).await?;
        published(&bytes, stamp).ok_or_else(|| io::ErrorKind::NotFound.into())
    }

    fn note_damaged_run(&self, topic: &TopicKey, run: &Run, offset: usize, len: usize) {
        let at = u64::from(run.offset) + offset as u64;
        let mut known = self.damaged_places.lock();
        if !known.insert((run.segment, at)) {
            return;
        }
        if known.len() > DAMAGED_PLACES_MAX {
            known.pop_first();
        }
        self.note_damage(&format!(
            "segment {} at {at}: {len} bytes unreadable in topic {topic}",
            run.segment
        ));
    }

    /// Take a segment that is no longer needed off the list.
    pub fn retire(&self, number: u64) -> Option<Retired> {
        let known = self.segments.lock().remove(&number)?;
        self.readers.lock().retain(|(open, _)| *open != number);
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
    pub async fn release(&self, Retired(known): &Retired) -> io::Result<()> {
        self.spares.recycle(&self.path(&segment_name(known.sealed.number)), known.len).await
    }
}

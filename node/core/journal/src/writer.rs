//! The journal's only writer: appends records to a buffer and commits the buffer in one write.
//!
//! The last block of a commit is rarely full. It stays at the front of the buffer and is written again with the
//! next commit, so that every write covers whole blocks and can bypass the page cache. The committed part of that
//! block is written unchanged, so a torn write loses none of it (disks write a sector of 512 bytes whole or not at
//! all).

use std::{
    io,
    sync::{Arc, atomic::Ordering::Relaxed},
};

use bruit_env::{ALIGNMENT, AlignedBuf, DiskFile, Open};
use bruit_wire::TopicKey;

use super::{
    checkpoint::SealedSegment,
    index::Run,
    record::{Found, IndexRun, NewRecord, RawRecord, Record, Span, Walk},
    segment::{FIRST_RECORD, FORMAT, SegmentHeader, segment_name},
    segment_index::SegmentIndex,
    spares::Spare,
    store::Store,
};

/// The first spare is prepared once one part in this many of the first segment is used.
const SPARE_AT: u64 = 4;
/// Largest buffer kept between commits, bytes. A larger one, left by a burst, is replaced.
const BUFFER_KEPT: usize = 16 * 1024 * 1024;
/// The buffer of a quiet journal, bytes.
const BUFFER_FIRST: usize = 64 * 1024;
/// Most runs in one index record.
const INDEX_ENTRIES: usize = 4096;

/// Appends to the newest segment.
pub struct Writer {
    store: Arc<Store>,
    active: Option<Active>,
    next_number: u64,
    spare_buffer: Option<AlignedBuf>,
    /// Whether a segment was filled since the start.
    is_busy: bool,
    /// Whether a commit has needed more than [`BUFFER_FIRST`] since the last [`Self::shrink`].
    has_had_burst: bool,
}

/// The segment that is being written.
struct Active {
    header: SegmentHeader,
    file: Arc<dyn DiskFile>,
    capacity: u64,
    /// Bytes from offset `base` on: the committed part of the last block, then new records.
    buffer: AlignedBuf,
    base: u64,
    /// Everything below this offset is committed.
    committed: u64,
    /// Where the last commit began. It is read back from here after a failed write.
    last_commit: u64,
    index: SegmentIndex,
    /// Messages appended since the last commit; not yet in `index`.
    unplaced: Vec<(TopicKey, Run)>,
}

/// Why a record was not appended. Nothing has changed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Full {
    /// The segment has no room: roll, then append again.
    Roll,
}

impl Writer {
    pub(super) const fn new(store: Arc<Store>, next_number: u64) -> Self {
        Self { store, active: None, next_number, spare_buffer: None, is_busy: false, has_had_burst: false }
    }

    /// Number of the segment being written, or else of the next one.
    pub fn segment(&self) -> u64 {
        self.active.as_ref().map_or(self.next_number, |active| active.header.number)
    }

    /// Whether a segment is open, and not known to have been removed.
    pub fn is_open(&self) -> bool {
        self.active.is_some() && !self.store.is_removed()
    }

    /// Whether a segment is open, and the next one can begin without another file.
    pub fn is_ready(&self) -> bool {
        self.is_open() && self.store.spares.count() > 0
    }

    /// Make room for a batch of about `bytes` bytes.
    pub fn expect(&mut self, bytes: usize) {
        self.has_had_burst |= bytes > BUFFER_FIRST;
        if let Some(active) = &mut self.active {
            active.buffer.reserve_for_writing(bytes);
        }
    }

    /// Give up the buffer that a burst has left, unless it was needed since the last call.
    pub fn shrink(&mut self) {
        if !std::mem::take(&mut self.has_had_burst)
            && let Some(active) = &mut self.active
        {
            active.shrink_buffer(2 * BUFFER_FIRST);
        }
    }

    /// Append a record of messages to the buffer, and return where it will lie.
    ///
    /// # Errors
    /// [`Full`] if the segment has no room for it.
    pub fn append_messages(
        &mut self,
        topic: &TopicKey,
        span: Span,
        due: u64,
        frames: &[u8],
    ) -> Result<Run, Full> {
        let (offset, len) = self.append(&NewRecord::Messages { topic: topic.as_str(), span, due, frames })?;
        let active = self.active.as_mut().ok_or(Full::Roll)?;
        let segment = active.header.number;
        let run = Run { span, segment, offset: place(offset), len: place(len), own: place(len), due };
        active.unplaced.push((topic.clone(), run));
        Ok(run)
    }

    /// Append a record to the buffer, and return its offset and length.
    ///
    /// # Errors
    /// [`Full`] if the segment has no room for it.
    pub fn append(&mut self, record: &NewRecord<'_>) -> Result<(u64, u64), Full> {
        let len = record.encoded_len() as u64;
        let active = self.active.as_mut().ok_or(Full::Roll)?;
        let offset = active.room_for(len)?;
        record.encode(active.header.stamp, &mut active.buffer);
        Ok((offset, len))
    }

    /// Append a record of another node under the name of the copy, and return its place: segment, offset and length.
    /// `bytes` begin with the record.
    ///
    /// # Errors
    /// [`Full`] if the segment has no room for it.
    pub fn append_replica(
        &mut self,
        topic: &TopicKey,
        record: &Record<'_>,
        bytes: &[u8],
    ) -> Result<(u64, u32, u32), Full> {
        let incoming = RawRecord::new(bytes).expect("the record was found in these bytes");
        let len = incoming.encoded_len(topic.as_str()) as u64;
        let active = self.active.as_mut().ok_or(Full::Roll)?;
        let offset = active.room_for(len)?;
        incoming.encode(topic.as_str(), active.header.stamp, &mut active.buffer);
        let (segment, offset, len) = (active.header.number, place(offset), place(len));
        if let Record::Messages { span, due, .. } = *record {
            active.unplaced.push((topic.clone(), Run { span, segment, offset, len, own: len, due }));
        }
        Ok((segment, offset, len))
    }

    /// The stamp of the segment, and the bytes that were appended from `offset` on since the last commit.
    pub fn appended(&self, offset: u64) -> Option<(u64, &[u8])> {
        let active = self.active.as_ref()?;
        let from = usize::try_from(offset.checked_sub(active.base)?).ok()?;
        Some((active.header.stamp, active.buffer.as_slice().get(from..)?))
    }

    /// Discard everything appended since the last commit.
    pub fn rollback(&mut self) {
        if let Some(active) = &mut self.active {
            let keep = usize::try_from(active.committed - active.base).expect("the buffer is in memory");
            active.buffer.resize(keep);
            active.unplaced.clear();
        }
    }

    /// Write everything appended since the last commit. With `sync`, it is durable on return.
    ///
    /// # Errors
    /// Disk errors. The segment is then closed for good: nothing in this commit counts as written, and a later
    /// sync of the file would prove nothing (the kernel forgets which pages it failed to write). The previous
    /// commit is read back and checked. If the segment's file was removed, this and all later commits fail.
    pub async fn commit(&mut self, sync: bool) -> io::Result<()> {
        let Some(active) = self.active.as_mut() else {
            return Err(io::Error::other("no segment could be opened"));
        };
        self.store.spares.note_commit(active.end() - active.committed);
        self.store.is_committing.store(true, Relaxed);
        let written = active.write(sync).await;
        self.store.is_committing.store(false, Relaxed);
        self.store.committed.store(active.committed, Relaxed);
        // The second spare is wanted late: by then, an earlier segment has usually come back.
        if self.is_busy && active.committed > active.capacity - active.capacity / SPARE_AT {
            self.store.spares.want(2);
        } else if active.committed > active.capacity / SPARE_AT {
            self.store.spares.want(1);
        }
        if written.is_err() {
            self.abandon().await;
        }
        written.and_then(|()| self.store.check_name())
    }

    /// Close the segment after a failed write. Read back the previous commit, because the failed write covered the
    /// block in which it ends.
    async fn abandon(&mut self) {
        let Some(active) = self.active.take() else { return };
        let number = active.header.number;
        let sealed = active.sealed(0);
        self.store.add(sealed, true, active.capacity);
        let from = active.last_commit;
        let len = usize::try_from(active.committed - from).expect("a commit is in memory");
        let intact = match active.file.read_at(from, len).await {
            Ok(bytes) => {
                let mut walk = Walk::new(&bytes, active.header.stamp, 0);
                let whole = walk.by_ref().all(|found| matches!(found, Found::Record { .. }));
                whole && walk.offset() == len
            }
            Err(_) => false,
        };
        if !intact {
            self.store
                .note_damage(&format!("segment {number} at {from}: a failed write took {len} bytes along"));
        }
    }

    /// Seal the open segment, if any, and open the next.
    ///
    /// # Errors
    /// Disk errors; [`io::ErrorKind::StorageFull`] if there is no room for another file. If no spare file can be
    /// prepared, the open segment stays open.
    pub async fn roll(&mut self) -> io::Result<()> {
        self.store.check_name()?;
        if self.active.is_some() {
            self.is_busy = true;
            self.store.spares.want(1);
        }
        let spare = match self.store.spares.take() {
            Some(spare) => spare,
            None => {
                // If this fails, upkeep goes on trying.
                self.store.spares.want(1);
                if self.store.spares.is_cramped() {
                    self.store.free_bytes().await;
                }
                self.store.spares.prepare(self.active.is_some()).await?;
                let none = || io::Error::new(io::ErrorKind::StorageFull, "no room for another segment");
                self.store.spares.take().ok_or_else(none)?
            }
        };
        let sealing = self.seal().await;
        self.active = Some(self.begin(spare).await?);
        // Only now: if opening fails half-way, the number is used again and the file replaced. A gap in the
        // numbers therefore tells the next start that a file is lost.
        self.next_number += 1;
        sealing
    }

    /// Turn a spare file into the next segment.
    async fn begin(&mut self, spare: Spare) -> io::Result<Active> {
        let number = self.next_number;
        let path = self.store.path(&segment_name(number));
        if let Err(error) = self.store.disk().rename(&spare.path, &path).await {
            self.store.spares.put_back(spare);
            return Err(error);
        }
        let file = self.store.disk().open(&path, Open::Direct).await?;
        let blocks = u32::try_from(spare.len / ALIGNMENT as u64).unwrap_or(u32::MAX);
        let header = SegmentHeader { number, stamp: self.random_stamp(), blocks };
        let mut buffer = self.spare_buffer.take().unwrap_or_else(|| AlignedBuf::with_capacity(BUFFER_FIRST));
        buffer.resize(0);
        buffer.extend_from_slice(&header.encode(FORMAT));
        let (buffer, written) = file.write_at(0, buffer, true).await;
        written?;
        self.store.disk().sync_dir(&self.store.dir).await?;
        let mut buffer = buffer;
        buffer.resize(0);
        let sealed = SealedSegment { number, stamp: header.stamp, end: FIRST_RECORD, index: 0 };
        self.store.add(sealed, false, spare.len);
        self.store.begin(&file);
        Ok(Active {
            header,
            file,
            capacity: spare.len,
            buffer,
            base: FIRST_RECORD,
            committed: FIRST_RECORD,
            last_commit: FIRST_RECORD,
            index: SegmentIndex::default(),
            unplaced: Vec::new(),
        })
    }

    /// Seal the segment: append the index of its messages.
    ///
    /// # Errors
    /// Disk errors, if records were appended but not committed. A missing index only costs time at the next start.
    pub async fn seal(&mut self) -> io::Result<()> {
        let Some(mut active) = self.active.take() else { return Ok(()) };
        let pending = if active.end() > active.committed { active.write(true).await } else { Ok(()) };
        let end = active.committed;
        let indexed = match &pending {
            Ok(()) => {
                active.append_index();
                active.write(true).await.is_ok()
            }
            Err(_) => false,
        };
        if !indexed {
            self.active = Some(active);
            self.abandon().await;
            return pending;
        }
        self.store.add(active.sealed(end), true, active.capacity.max(active.committed));
        self.spare_buffer = Some(active.buffer);
        pending
    }

    fn random_stamp(&self) -> u64 {
        let mut bytes = [0; 8];
        self.store.env.entropy.fill(&mut bytes);
        // Never zero: empty files are full of zeroes.
        u64::from_le_bytes(bytes).max(1)
    }
}

fn place(bytes: u64) -> u32 {
    u32::try_from(bytes).expect("a segment is far below 4 GiB")
}

impl Active {
    /// The segment as it is committed, with its index at this offset.
    const fn sealed(&self, index: u64) -> SealedSegment {
        let SegmentHeader { number, stamp, .. } = self.header;
        SealedSegment { number, stamp, end: self.committed, index }
    }

    /// Offset of the next record.
    fn end(&self) -> u64 {
        self.base + self.buffer.len() as u64
    }

    /// The offset of a record of `len` bytes, if the segment has room for it.
    fn room_for(&self, len: u64) -> Result<u64, Full> {
        let offset = self.end();
        // A record larger than a segment gets one to itself, whose file then grows.
        if offset + len > self.capacity && offset > FIRST_RECORD { Err(Full::Roll) } else { Ok(offset) }
    }

    async fn write(&mut self, sync: bool) -> io::Result<()> {
        let end = self.end();
        debug_assert!(self.base.is_multiple_of(ALIGNMENT as u64), "a write begins within a block");
        debug_assert!(
            (self.base..=end).contains(&self.committed),
            "a write leaves a gap, or undoes a commit"
        );
        let used = self.buffer.len();
        self.buffer.resize(used.next_multiple_of(ALIGNMENT));
        let buffer = std::mem::take(&mut self.buffer);
        let (buffer, written) = self.file.write_at(self.base, buffer, sync).await;
        self.buffer = buffer;
        written?;
        let tail = used % ALIGNMENT;
        self.buffer.resize(used);
        self.buffer.keep_last(tail);
        self.shrink_buffer(BUFFER_KEPT);
        self.base = end - tail as u64;
        self.last_commit = self.committed;
        self.committed = end;
        for (topic, run) in self.unplaced.drain(..) {
            self.index.push(topic, run);
        }
        Ok(())
    }

    /// Replace the buffer if it has room for more than `most` bytes.
    fn shrink_buffer(&mut self, most: usize) {
        if self.buffer.capacity() > most {
            let mut smaller = AlignedBuf::default();
            smaller.extend_from_slice(self.buffer.as_slice());
            self.buffer = smaller;
        }
    }

    fn append_index(&mut self) {
        std::mem::take(&mut self.index).finish(|topic, list| {
            for runs in Vec::from_iter(list.iter()).chunks(INDEX_ENTRIES) {
                let mut entries = Vec::new();
                for &&Run { span, offset, len, own, due, .. } in runs {
                    let entry = IndexRun { span, offset, len, due };
                    entries.push(entry);
                    entries.extend((span.count > 1).then(|| entry.size_entry(own)));
                }
                NewRecord::Index { topic, runs: &entries }.encode(self.header.stamp, &mut self.buffer);
            }
        });
    }
}

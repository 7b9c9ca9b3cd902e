//! Opening a data directory: list its files, recover their content, and continue writing.

use std::{
    collections::{BTreeMap, BTreeSet},
    io,
    ops::Range,
    path::PathBuf,
    sync::Arc,
};

use bruit_env::{
    ALIGNMENT, Env, Open,
    salvage::{self, Salvaged},
};

use super::{
    beginnings::Beginnings,
    checkpoint::{Checkpoint, CheckpointError, SealedSegment},
    config::JournalConfig,
    doubts::DoubtTracker,
    known_replays::ByChannel,
    record::{Found, OPTIONAL, Record, Remains, Walk, stamp_of_first},
    replay::{Recovered, Replay},
    replicas::Replicas,
    segment::{FORMATS, FileKind, Front, SegmentHeader, checkpoint_name, kind_of, segment_name},
    store::Store,
    writer::Writer,
};

/// Most damaged places that a report names; all are counted.
const NAMED_MAX: usize = 100;
/// Files are read no further than this, bytes: offsets in a segment are 32 bits wide.
const READ_MAX: u64 = u32::MAX as u64;

/// What a start found in the data directory.
#[derive(Debug, Default, Clone, PartialEq, Eq)]
pub struct RecoveryReport {
    /// Segment files in use.
    pub segments: u64,
    /// Records replayed after the checkpoint.
    pub records: u64,
    /// Topics that exist.
    pub topics: u64,
    /// Damaged places. Each cost at least one record, but never more than the bytes it names.
    pub damaged: u64,
    /// Bytes in the damaged places.
    pub damaged_bytes: u64,
    /// The first hundred damaged places, each with its file and offset.
    pub damages: Vec<String>,
}

/// Why a data directory cannot be opened.
#[derive(Debug, thiserror::Error)]
pub enum OpenError {
    /// The disk reported an error.
    #[error("cannot {doing} {path}: {error}")]
    Io {
        /// The operation that failed.
        doing: &'static str,
        /// Its file or directory.
        path: PathBuf,
        /// The disk's error.
        error: io::Error,
    },
    /// A newer version of bruit wrote the file, in this format.
    #[error(
        "{path} has format {found}, and this version of bruit reads formats up to {}: start the version that wrote \
         it, or name another --data-path", FORMATS.end()
    )]
    OtherFormat { path: PathBuf, found: u32 },
    /// A newer version of bruit wrote something that this version would lose.
    #[error(
        "{path} has {what}, which this version of bruit does not know and must not lose: start the version that \
         wrote it, or name another --data-path"
    )]
    Unknown { path: PathBuf, what: String },
}

/// A journal that is ready for writing.
pub struct Opened {
    /// The state that the journal describes.
    pub recovered: Recovered,
    /// Where its channels began.
    pub beginnings: Beginnings,
    /// The replays that its channels have heard of, by topic.
    pub replays: BTreeMap<String, ByChannel>,
    /// Copies of other nodes' topics.
    pub replicas: Replicas,
    /// What recovery found in the directory.
    pub report: RecoveryReport,
    /// Its segment files.
    pub store: Arc<Store>,
    /// Appends to the journal.
    pub writer: Writer,
    /// The segment where replay started.
    pub replay_from: u64,
    /// Where it would have started if that checkpoint had been damaged.
    pub fallback_from: u64,
}

/// Open the journal in `dir`, which the caller must have locked.
///
/// Recovery takes the newest whole checkpoint. It reads only the indexes of the segments before that checkpoint,
/// and replays the others. A torn end is dropped silently: nothing in it was acknowledged. Writing continues in a
/// new segment, so nothing is ever appended after bytes of doubtful content.
///
/// # Errors
/// Disk errors, and files that only a newer version can read. Damage is not an error: it is counted and named.
#[bruit_env::compiled_once]
pub async fn open(config: &JournalConfig, dir: PathBuf, env: Env) -> Result<Opened, OpenError> {
    let store = Arc::new(Store::new(env, dir, config.segment_size));
    let mut opening = Opening::new(Arc::clone(&store));
    let mut files = opening.list().await?;
    let checkpoint = opening.newest_checkpoint(&mut files).await?;
    let replay_from = checkpoint.replay_from;
    opening.listed.clone_from(&checkpoint.segments);
    opening.replay_from = replay_from;
    opening.doubts = DoubtTracker::new(checkpoint.encoded.doubts.clone());
    let mut replay = Replay::new(checkpoint);
    for sealed in opening.listed.clone() {
        if files.segments.contains(&sealed.number) {
            opening.read_old(&mut replay, sealed).await?;
        }
    }
    for (number, newest) in opening.in_order(&files).await? {
        if !opening.replay_segment(&mut replay, number, newest).await? && newest {
            // The node died while it opened this segment: use its number again.
            files.segments.retain(|&segment| segment != number);
            files.useless.push(segment_name(number));
        }
    }
    opening.name_missing(&files, &replay);
    opening.tidy(&files).await?;
    let Opening { mut report, left_out, doubts, .. } = opening;
    store.doubts().set(replay.topics.keys().filter(|key| doubts.is_in_doubt(key)).cloned().collect());
    if left_out > 0 {
        tracing::warn!("left out {left_out} records that only a newer version of bruit knows");
    }
    let replicas = Replicas::new(replay.take_replicas());
    let beginnings = std::mem::take(&mut replay.beginnings);
    let replays = replay.known_replays();
    let recovered = replay.finish();
    report.segments = store.usage().0;
    store.sealed_below(u64::MAX).iter().for_each(|segment| store.spares.note_used(segment.end));
    report.topics = recovered.topics.len() as u64;
    let writer = Writer::new(Arc::clone(&store), files.next_number());
    let fallback_from = files.checkpoints.iter().copied().rfind(|number| *number < replay_from).unwrap_or(0);
    Ok(Opened { recovered, beginnings, replays, replicas, report, store, writer, replay_from, fallback_from })
}

#[derive(Default)]
struct Files {
    segments: Vec<u64>,
    checkpoints: Vec<u64>,
    /// Files to remove.
    useless: Vec<String>,
}

impl Files {
    /// The number of the next segment. A checkpoint written when the node stopped already names that segment. No
    /// number is skipped, so a missing segment is noticed.
    fn next_number(&self) -> u64 {
        let behind = self.segments.last().map_or(1, |last| last + 1);
        behind.max(self.checkpoints.last().copied().unwrap_or(0))
    }
}

struct Opening {
    store: Arc<Store>,
    report: RecoveryReport,
    /// From the checkpoint: replay starts at this segment.
    replay_from: u64,
    /// From the checkpoint: the older segments that are needed.
    listed: Vec<SealedSegment>,
    /// Skipped records that only a newer version knows.
    left_out: u64,
    doubts: DoubtTracker,
}

impl Opening {
    fn new(store: Arc<Store>) -> Self {
        Self {
            store,
            report: RecoveryReport::default(),
            replay_from: 0,
            listed: Vec::new(),
            left_out: 0,
            doubts: DoubtTracker::default(),
        }
    }

    async fn list(&mut self) -> Result<Files, OpenError> {
        let mut files = Files::default();
        let entries = self.store.disk().list(&self.store.dir).await;
        for entry in entries.map_err(|error| self.io("list", "", error))? {
            match kind_of(&entry.name) {
                FileKind::Segment(0) => {}
                FileKind::Segment(number) => files.segments.push(number),
                FileKind::Checkpoint(number) => files.checkpoints.push(number),
                FileKind::Unfinished => files.useless.push(entry.name),
                FileKind::Spare(number) if self.store.spares.adopt(number, entry.len) => {
                    // The node may have died before it synced the length. A power cut would leave a segment that seems cut.
                    if let Ok(file) = self.store.disk().open(&self.store.path(&entry.name), Open::Write).await
                    {
                        drop(file.sync().await);
                    }
                }
                FileKind::Spare(_) => files.useless.push(entry.name),
                FileKind::Other => {}
            }
        }
        files.segments.sort_unstable();
        files.checkpoints.sort_unstable();
        Ok(files)
    }

    fn note(&mut self, bytes: usize, what: String) {
        self.store.note_damage(&what);
        self.report.damaged += 1;
        self.report.damaged_bytes = self.report.damaged_bytes.saturating_add(bytes as u64);
        if self.report.damages.len() < NAMED_MAX {
            self.report.damages.push(what);
        }
    }

    fn io(&self, doing: &'static str, name: &str, error: io::Error) -> OpenError {
        OpenError::Io { doing, path: self.store.path(name), error }
    }

    /// Skip a record that only a newer version knows, or refuse the directory if that would lose something.
    fn leave_out(&mut self, name: &str, offset: usize, kind: u8, change: u8) -> Result<(), OpenError> {
        if kind & OPTIONAL == 0 {
            let what = format!("a record of kind {kind} (change {change}) at {offset}");
            return Err(OpenError::Unknown { path: self.store.path(name), what });
        }
        self.left_out += 1;
        Ok(())
    }

    /// Read a part of a file, with zeroes in the place of bad blocks.
    async fn read(&self, name: &str, bytes: Range<u64>) -> Result<Salvaged, OpenError> {
        let read = salvage::read(&**self.store.disk(), &self.store.path(name), Open::Read, bytes).await;
        read.map_err(|error| self.io("read", name, error))
    }

    /// Read all of a segment.
    async fn read_segment(&mut self, number: u64) -> Result<Salvaged, OpenError> {
        let name = segment_name(number);
        let content = self.read(&name, 0..READ_MAX).await?;
        self.store.note_bad_blocks(number, &content.bad_blocks);
        // Even behind the last record: only their content could show that the records end before them.
        for Range { start, end } in content.bad_ranges() {
            self.note(0, format!("{name} at {start}: the disk cannot read {} bytes", end - start));
        }
        Ok(content)
    }

    /// Load the newest whole checkpoint. Damaged ones are marked for removal.
    async fn newest_checkpoint(&mut self, files: &mut Files) -> Result<Checkpoint, OpenError> {
        for &number in files.checkpoints.iter().rev() {
            let name = checkpoint_name(number);
            let bytes = self.read(&name, 0..READ_MAX).await?.bytes;
            match Checkpoint::decode(&bytes) {
                Ok(checkpoint) => return Ok(checkpoint),
                Err(CheckpointError::Damaged) => {
                    self.note(bytes.len(), format!("{name} is not whole"));
                    files.useless.push(name);
                }
                Err(CheckpointError::OtherFormat(found)) => {
                    return Err(OpenError::OtherFormat { path: self.store.path(&name), found });
                }
                Err(CheckpointError::UnknownPart(kind)) => {
                    let what = format!("a part of kind {kind}");
                    return Err(OpenError::Unknown { path: self.store.path(&name), what });
                }
            }
        }
        Ok(Checkpoint::default())
    }

    /// Recover a segment that precedes the replayed ones, from its index or else from all its records.
    async fn read_old(&mut self, replay: &mut Replay, sealed: SealedSegment) -> Result<(), OpenError> {
        let name = segment_name(sealed.number);
        let path = self.store.path(&name);
        let len = usize::try_from(sealed.end.saturating_sub(sealed.index)).unwrap_or(usize::MAX);
        let size = async { self.store.disk().open(&path, Open::Read).await?.size().await };
        let size = size.await.map_err(|error| self.io("read", &name, error))?;
        let bytes = match sealed.index {
            0 => bytes::Bytes::new(),
            index => self.read(&name, index..sealed.end).await?.bytes,
        };
        self.store.add(sealed, true, size);
        let mut walk = Walk::new(&bytes, sealed.stamp, 0);
        let mut entries = Vec::new();
        for found in walk.by_ref() {
            match found {
                Found::Record { record: Record::Index { topic, runs }, .. } => entries.push((topic, runs)),
                Found::Record { record: Record::Unknown { kind, change }, offset, .. } => {
                    let offset = offset + usize::try_from(sealed.index).unwrap_or(usize::MAX);
                    self.leave_out(&name, offset, kind, change)?;
                }
                Found::Record { .. } | Found::Damage { .. } | Found::Unsynced { .. } => break,
            }
        }
        // Compare with the length in the checkpoint, not with the length read: the file may have been truncated.
        if sealed.index > 0 && walk.offset() == len {
            for (topic, runs) in entries {
                replay.index(sealed.number, topic, runs.iter());
            }
            return Ok(());
        }
        if sealed.index > 0 {
            self.note(bytes.len(), format!("{name} at {}: its index is not whole", sealed.index));
        }
        self.walk_old(replay, sealed).await
    }

    async fn walk_old(&mut self, replay: &mut Replay, sealed: SealedSegment) -> Result<(), OpenError> {
        let name = segment_name(sealed.number);
        let bytes = self.read_segment(sealed.number).await?.bytes;
        let records = &bytes[..bytes.len().min(usize::try_from(sealed.end).unwrap_or(usize::MAX))];
        let mut walk = Walk::new(records, sealed.stamp, ALIGNMENT);
        for found in walk.by_ref() {
            match found {
                Found::Record { offset, record: Record::Unknown { kind, change }, .. } => {
                    self.leave_out(&name, offset, kind, change)?;
                }
                Found::Record { offset, len, record } => {
                    let (offset, len) = (place(offset), place(len));
                    replay.old_record(sealed.number, offset, len, &record);
                }
                Found::Damage { offset, len } => {
                    self.note(len, format!("{name} at {offset}: {len} bytes unreadable"));
                }
                Found::Unsynced { .. } => {}
            }
        }
        // The checkpoint says where the records end. So this is not a torn end: the missing bytes were
        // acknowledged.
        let reached = walk.offset();
        let lost = usize::try_from(sealed.end).unwrap_or(usize::MAX).saturating_sub(reached);
        if lost > 0 && !sealed.has_unknown_end() {
            self.note(lost, format!("{name} at {reached}: {lost} bytes unreadable, to its end"));
        }
        Ok(())
    }

    /// The segments to replay, in the order they were written, and whether each is the newest. The order comes
    /// from their front blocks, so it is right even if the file names were mixed up.
    async fn in_order(&self, files: &Files) -> Result<Vec<(u64, bool)>, OpenError> {
        let newest = files.segments.last();
        let mut ordered = Vec::new();
        for &number in files.segments.iter().filter(|&&number| number >= self.replay_from) {
            let front = self.read(&segment_name(number), 0..ALIGNMENT as u64).await?.bytes;
            let written = match SegmentHeader::parse(&front) {
                Front::Segment(header) => header.number,
                Front::OtherFormat(_) | Front::Damaged => number,
            };
            ordered.push((written, number, newest == Some(&number)));
        }
        ordered.sort_unstable();
        Ok(ordered.into_iter().map(|(_, number, newest)| (number, newest)).collect())
    }

    /// Apply every record of a segment. Return false if the file is not a segment yet.
    async fn replay_segment(
        &mut self,
        replay: &mut Replay,
        number: u64,
        newest: bool,
    ) -> Result<bool, OpenError> {
        let name = segment_name(number);
        let damaged_before = self.report.damaged;
        let Salvaged { bytes, bad_blocks, .. } = self.read_segment(number).await?;
        let stamp = self.stamp_of(&name, number, &bytes, newest)?;
        // Bad blocks, or a file that was cut, may have taken the last records without a trace.
        let may_lack_end = self.report.damaged > damaged_before;
        let Some(stamp) = stamp else {
            if may_lack_end {
                self.doubts.note_gap();
            }
            return self.keep_if_unreadable(&name, &bad_blocks).await;
        };

        let mut walk = Walk::new(&bytes, stamp, ALIGNMENT);
        for found in walk.by_ref() {
            match found {
                Found::Record { offset, record: Record::Unknown { kind, change }, .. } => {
                    self.leave_out(&name, offset, kind, change)?;
                }
                Found::Record { offset, len, record } => {
                    self.report.records += 1;
                    if self.doubts.admits(&record) {
                        replay.record(number, place(offset), place(len), &record);
                    }
                }
                Found::Damage { offset, len } => {
                    replay.follows_damage = true;
                    self.store.remember_damage(number, offset as u64);
                    self.note(len, format!("{name} at {offset}: {len} bytes unreadable"));
                    if !Remains::at(&bytes, stamp, offset).is_some_and(|it| it.is_only_messages(len)) {
                        self.doubts.note_gap();
                    }
                }
                // Most likely a power cut has left this gap, but the first half of a move would look the same.
                Found::Unsynced { .. } => self.doubts.note_gap(),
            }
        }
        if may_lack_end || Remains::at(&bytes, stamp, walk.offset()).is_some_and(|it| it.may_redeliver()) {
            self.doubts.note_gap();
        }

        let end = walk.offset() as u64;
        // A later start may be able to read further.
        let hides_end = bad_blocks.last().is_some_and(|block| block + ALIGNMENT as u64 > end);
        let end = if hides_end { bytes.len() as u64 + 1 } else { end };
        let sealed = SealedSegment { number, stamp, end, index: 0 };
        self.store.add(sealed, true, bytes.len() as u64);
        // What was read may not be durable yet, but deliveries will rely on it.
        let synced = async {
            let file = self.store.disk().open(&self.store.path(&name), Open::Write).await?;
            file.sync().await
        };
        synced.await.map_err(|error| self.io("sync", &name, error))?;
        Ok(true)
    }

    /// Rename a segment whose stamp may lie in bad blocks, so that no start removes what somebody could still rescue. Return
    /// whether it has such blocks.
    async fn keep_if_unreadable(&self, name: &str, bad_blocks: &BTreeSet<u64>) -> Result<bool, OpenError> {
        if !bad_blocks.contains(&0) {
            return Ok(false);
        }
        let kept = self.store.path(&format!("{name}.damaged"));
        let renamed = self.store.disk().rename(&self.store.path(name), &kept).await;
        renamed.map_err(|error| self.io("rename", name, error))?;
        tracing::error!("all of {name} is left out, and kept as {}", kept.display());
        Ok(true)
    }

    /// The stamp carried by the records of a segment. `None` if the file has none.
    fn stamp_of(
        &mut self,
        name: &str,
        number: u64,
        bytes: &[u8],
        newest: bool,
    ) -> Result<Option<u64>, OpenError> {
        match SegmentHeader::parse(bytes) {
            Front::Segment(header) if header.number == number => {
                let made = header.blocks as usize * ALIGNMENT;
                if bytes.len() < made {
                    let lost = made - bytes.len();
                    self.note(lost, format!("{name} at {}: {lost} bytes are missing", bytes.len()));
                }
                return Ok(Some(header.stamp));
            }
            // The node died while it turned a spare file into this segment. The old content was released before
            // the file became a spare.
            Front::Segment(header) if self.is_dead(header, newest) => return Ok(None),
            // The same, with a spare that was begun once before, when a power cut undid its new name. Its records are older still.
            Front::Segment(header) if newest && stamp_of_first(bytes) != Some(header.stamp) => {
                return Ok(None);
            }
            Front::OtherFormat(found) => {
                return Err(OpenError::OtherFormat { path: self.store.path(name), found });
            }
            Front::Segment(_) | Front::Damaged => {}
        }
        let stamp = stamp_of_first(bytes);
        // A node that dies while it opens a segment leaves a blank one, which is not damage.
        let blank = newest && !bytes.is_empty() && bytes.iter().all(|&byte| byte == 0);
        if !blank {
            self.note(ALIGNMENT.min(bytes.len()), format!("{name} at 0: its front block is not its own"));
        }
        Ok(stamp)
    }

    /// Whether the segment for which `header` was written is no longer needed. The checkpoint contains its
    /// changes. It may still list a segment that was dropped since, and whose file was to become the `newest` one.
    fn is_dead(&self, header: SegmentHeader, newest: bool) -> bool {
        let is_listed = self.listed.iter().any(|sealed| sealed.number == header.number);
        header.number < self.replay_from && (newest || !is_listed)
    }

    fn name_missing(&mut self, files: &Files, replay: &Replay) {
        let there: BTreeSet<u64> = files.segments.iter().copied().collect();
        for number in self.listed.iter().map(|sealed| sealed.number).collect::<Vec<_>>() {
            if !there.contains(&number) && !replay.is_dropped(number) {
                self.note(0, format!("{} is missing", segment_name(number)));
            }
        }
        let mut from = self.replay_from.max(1);
        for &number in there.range(from..) {
            let missing = (number - from).saturating_sub(replay.dropped_in(from, number));
            if missing > 0 {
                self.doubts.note_gap();
            }
            let name = segment_name(from);
            match missing {
                0 => {}
                1 => self.note(0, format!("a segment from {name} on is missing")),
                _ => self.note(0, format!("{missing} segments from {name} on are missing")),
            }
            from = number + 1;
        }
    }

    /// Remove what earlier runs left behind.
    async fn tidy(&self, files: &Files) -> Result<(), OpenError> {
        let kept = self.store.sealed_below(u64::MAX);
        let stale = files.segments.iter().filter(|&&number| {
            number < self.replay_from && !kept.iter().any(|sealed| sealed.number == number)
        });
        let names = stale.map(|&number| segment_name(number)).chain(files.useless.iter().cloned());
        for name in names {
            let removed = self.store.disk().remove(&self.store.path(&name)).await;
            removed.map_err(|error| self.io("remove", &name, error))?;
        }
        Ok(())
    }
}

fn place(at: usize) -> u32 {
    u32::try_from(at).expect("a segment is far below 4 GiB")
}

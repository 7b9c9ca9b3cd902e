//! A disk that forgets what was not synced, fails when told to, and outlives the processes that use it.
//!
//! Each file has two images, the page cache's and the platter's. A process crash leaves the cache. A power loss
//! leaves the platter and those unsynced sectors that, by the dice, had already reached it. Names are durable only
//! after their directory was synced. A crash can interrupt a write or sync that takes time, and
//! [`SimDisk::freeze_after`] stops everything at the n-th operation, so that a crash can fall between any two
//! operations of the node, recovery included.

mod fault;
mod inode;
mod mount;
mod names;
mod outside;
#[cfg(test)]
mod tests;

use std::{
    collections::BTreeMap,
    path::{Path, PathBuf},
    sync::Arc,
};

use parking_lot::Mutex;

pub use self::{
    fault::{Failing, Faults, Pace},
    inode::{Inode, SECTOR, Snapshot},
    mount::Mount,
    names::{InodeId, Names},
};
use crate::{dice::Dice, trace::Trace};

/// One machine's disk. Cheap to clone; all clones are the same disk.
#[derive(Debug, Clone)]
pub struct SimDisk {
    state: Arc<Mutex<DiskState>>,
    trace: Trace,
}

/// Counts of what the disk has done and suffered.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Wear {
    /// Operations begun.
    pub operations: u64,
    /// Successful syncs of files.
    pub syncs: u64,
    /// Syncs that failed.
    pub failed_syncs: u64,
    /// Writes that failed.
    pub failed_writes: u64,
    /// Writes that were refused for lack of room.
    pub refused_writes: u64,
    /// Sectors that were unsynced when power was lost.
    pub unsynced_sectors: u64,
    /// Files made, by creation or under a new name.
    pub files_made: u64,
    /// Files removed.
    pub files_removed: u64,
}

impl Wear {
    /// Add the counts of another disk.
    pub fn add(&mut self, other: Self) {
        self.operations += other.operations;
        self.syncs += other.syncs;
        self.failed_syncs += other.failed_syncs;
        self.failed_writes += other.failed_writes;
        self.refused_writes += other.refused_writes;
        self.unsynced_sectors += other.unsynced_sectors;
        self.files_made += other.files_made;
        self.files_removed += other.files_removed;
    }
}

/// Bytes that have gone to and from a disk.
#[derive(Debug, Clone, Copy, Default)]
pub struct Traffic {
    /// In whole blocks, as direct IO reads them.
    pub read: u64,
    /// Without the zeroes that prepare a file.
    pub written: u64,
}

/// A bit that was flipped at rest.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Flip {
    /// The file.
    pub path: PathBuf,
    /// Offset in the file, bytes.
    pub offset: usize,
    /// The file's content before the flip.
    pub content: Vec<u8>,
}

#[derive(Debug)]
struct DiskState {
    dice: Dice,
    names: Names,
    inodes: BTreeMap<InodeId, Inode>,
    next_inode: InodeId,
    locks: BTreeMap<PathBuf, u64>,
    /// Writes in progress. A crash leaves any part of them.
    writing: BTreeMap<u64, Writing>,
    faults: Faults,
    /// Number of the current process, from 0. Handles of earlier ones are dead.
    epoch: u64,
    freeze_at: Option<u64>,
    frozen: bool,
    wear: Wear,
    traffic: Traffic,
}

#[derive(Debug)]
struct Writing {
    inode: InodeId,
    offset: usize,
    data: Vec<u8>,
}

impl SimDisk {
    /// Return an empty disk on which the operator has made `data_path`.
    #[must_use]
    pub fn new(dice: Dice, trace: Trace, data_path: &Path) -> Self {
        let mut names = Names::default();
        names.prepare_dir(data_path);
        let state = DiskState {
            dice,
            names,
            inodes: BTreeMap::new(),
            next_inode: 1,
            locks: BTreeMap::new(),
            writing: BTreeMap::new(),
            faults: Faults::default(),
            epoch: 0,
            freeze_at: None,
            frozen: false,
            wear: Wear::default(),
            traffic: Traffic::default(),
        };
        Self { state: Arc::new(Mutex::new(state)), trace }
    }

    /// Return the disk as the current process sees it.
    #[must_use]
    pub fn mount(&self) -> Mount {
        Mount::new(self.clone(), self.state.lock().epoch)
    }

    /// Return the traffic since the last call.
    pub fn take_traffic(&self) -> Traffic {
        std::mem::take(&mut self.state.lock().traffic)
    }

    /// Return the disk's faults.
    #[must_use]
    pub fn faults(&self) -> Faults {
        self.state.lock().faults
    }

    /// Change the disk's faults.
    pub fn set_faults(&self, change: impl FnOnce(&mut Faults)) {
        let mut state = self.state.lock();
        change(&mut state.faults);
        self.trace.event(format_args!("disk faults {:?}", state.faults));
    }

    /// Freeze the disk at the `operations`-th operation from now, until the next crash.
    pub fn freeze_after(&self, operations: u64) {
        let mut state = self.state.lock();
        state.freeze_at = Some(state.wear.operations + operations.max(1));
    }

    /// Cancel [`SimDisk::freeze_after`], unless the disk is frozen already.
    pub fn thaw(&self) {
        self.state.lock().freeze_at = None;
    }

    /// Whether the disk is frozen.
    #[must_use]
    pub fn is_frozen(&self) -> bool {
        self.state.lock().frozen
    }

    /// Kill the process: its writes stay in the page cache, a write in progress is done in part, and its handles
    /// and locks are dead.
    pub fn crash_process(&self) {
        let mut state = self.state.lock();
        state.end_process();
        self.trace.event(format_args!("disk process crash"));
    }

    /// Put an empty disk in place of this one. Call this only while no process is running.
    pub fn replace(&self) {
        let mut state = self.state.lock();
        let dirs: Vec<PathBuf> = state.names.dirs().map(Path::to_owned).collect();
        state.names = Names::default();
        dirs.iter().for_each(|dir| state.names.prepare_dir(dir));
        state.inodes.clear();
        self.trace.event(format_args!("disk replaced"));
    }

    /// Cut the power: only what was synced is sure to be left.
    pub fn lose_power(&self) {
        let mut state = self.state.lock();
        state.end_process();
        let DiskState { dice, names, inodes, wear, .. } = &mut *state;
        names.lose_power(dice);
        let reachable = names.reachable();
        inodes.retain(|id, _| reachable.contains(id));
        for inode in inodes.values_mut() {
            wear.unsynced_sectors += inode.unsynced_sectors() as u64;
            inode.lose_power(dice);
        }
        self.trace.event(format_args!("disk power loss {:?}", state.wear));
    }

    /// Flip one bit at rest, in a part of a file that is not all zeros, and return where. Return `None` when
    /// nothing is stored.
    ///
    /// Only files whose names have an extension are hit. The node's identity has none: a node with a damaged
    /// identity refuses to start until a person follows its advice. Call this only while no process is running, as
    /// a running one may have the sector in its cache.
    pub fn flip(&self) -> Option<Flip> {
        let mut state = self.state.lock();
        let DiskState { dice, names, inodes, .. } = &mut *state;
        let files: Vec<(&Path, InodeId)> =
            names.files().filter(|(path, _)| path.extension().is_some()).collect();
        for _ in 0..64 {
            let (path, id) = *dice.pick(&files)?;
            let Some(inode) = inodes.get_mut(&id) else { continue };
            let offset = usize::try_from(dice.below(inode.len() as u64)).unwrap_or(0);
            let sector = offset / SECTOR * SECTOR;
            let cache = inode.cache();
            if cache.get(sector..(sector + SECTOR).min(cache.len())).is_none_or(|s| s.iter().all(|&b| b == 0))
            {
                continue;
            }
            let content = cache.to_vec();
            let bit = u8::try_from(dice.below(8)).unwrap_or(0);
            inode.flip(offset, bit);
            self.trace.event(format_args!("disk flip {} at {offset} bit {bit}", path.display()));
            return Some(Flip { path: path.to_owned(), offset, content });
        }
        None
    }

    /// Return the total length of the files, bytes.
    #[must_use]
    pub fn used_bytes(&self) -> u64 {
        self.state.lock().used_bytes()
    }

    /// Return the files and their lengths, as a process sees them.
    #[must_use]
    pub fn files(&self) -> Vec<(PathBuf, usize)> {
        let state = self.state.lock();
        let len = |id| state.inodes.get(&id).map_or(0, Inode::len);
        state.names.files().map(|(path, id)| (path.to_owned(), len(id))).collect()
    }

    /// Return how many writes and syncs have failed so far.
    #[must_use]
    pub fn failures(&self) -> u64 {
        let wear = self.wear();
        wear.failed_syncs + wear.failed_writes + wear.refused_writes
    }

    /// Return the counts so far.
    #[must_use]
    pub fn wear(&self) -> Wear {
        self.state.lock().wear
    }
}

impl DiskState {
    fn used_bytes(&self) -> u64 {
        let len = |id| self.inodes.get(&id).map_or(0, |inode| inode.len() as u64);
        self.names.files().map(|(_, id)| len(id)).sum()
    }

    fn end_process(&mut self) {
        self.epoch += 1;
        self.locks.clear();
        self.frozen = false;
        self.freeze_at = None;
        for (_, writing) in std::mem::take(&mut self.writing) {
            let data = writing.data;
            let done = match self.dice.below(3) {
                0 => 0,
                1 => data.len(),
                _ => usize::try_from(self.dice.below(data.len() as u64)).unwrap_or(0) / SECTOR * SECTOR,
            };
            if let Some(inode) = self.inodes.get_mut(&writing.inode) {
                inode.write(writing.offset, &data[..done]);
            }
        }
        let reachable = self.names.reachable();
        self.inodes.retain(|id, _| reachable.contains(id));
    }
}

//! The disk as one process sees it: the node's `Disk` and `DiskFile`, with delays, random outcomes and faults.

use std::{
    future::pending,
    io,
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use bruit_env::{ALIGNMENT, AlignedBuf, BoxFut, DirEntry, DirLock, Disk, DiskFile, Open};
use bytes::Bytes;

use super::{
    DiskState, SimDisk, Writing,
    fault::{Pace, input_output_error, stale_handle, storage_full},
    names::InodeId,
};
use crate::dice::{Dice, digest};

/// A process's access to the disk. It ends with the process.
#[derive(Debug, Clone)]
pub struct Mount {
    disk: SimDisk,
    epoch: u64,
}

/// An operation, as the trace shows it.
#[derive(Debug)]
#[expect(dead_code, reason = "the fields are there for the trace, which prints them with Debug")]
enum Op<'a> {
    Open(&'a Path, Open),
    List(&'a Path),
    MakeDir(&'a Path),
    Rename(&'a Path, &'a Path),
    Remove(&'a Path),
    SyncDir(&'a Path),
    Lock,
    FreeBytes,
    Write { file: InodeId, offset: usize, len: usize, digest: u64 },
    Sync(InodeId),
    Read { file: InodeId, offset: u64, len: usize },
    SetLen { file: InodeId, len: u64 },
    Size(InodeId),
}

/// Where in an operation the disk freezes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Freeze {
    /// Nowhere.
    Not,
    /// In the middle: any part of a write is done, and nothing of any other operation.
    MidEffect,
    /// After the operation has taken effect. Its answer never comes.
    AfterEffect,
}

impl Mount {
    pub(super) fn new(disk: SimDisk, epoch: u64) -> Self {
        Self { disk, epoch }
    }

    /// Begin an operation: count it and trace it. Never returns when the disk is frozen already.
    async fn begin(&self, op: Op<'_>) -> io::Result<Freeze> {
        let freeze = {
            let mut state = self.state()?;
            state.wear.operations += 1;
            self.disk.trace.event(format_args!("disk {op:?}"));
            let now = state.freeze_at.is_some_and(|at| state.wear.operations >= at);
            let already = state.frozen;
            state.frozen |= now;
            match (already, now) {
                (true, _) => None,
                (false, true) if state.dice.chance(500) => Some(Freeze::AfterEffect),
                (false, true) => Some(Freeze::MidEffect),
                (false, false) => Some(Freeze::Not),
            }
        };
        match freeze {
            Some(freeze) => Ok(freeze),
            None => pending().await,
        }
    }

    /// Wait for as long as the operation takes. Never returns when the disk freezes meanwhile.
    async fn take(&self, delay: Duration, freeze: Freeze) {
        if !delay.is_zero() {
            tokio::time::sleep(delay).await;
        }
        if freeze == Freeze::MidEffect || (freeze == Freeze::Not && self.disk.is_frozen()) {
            pending::<()>().await;
        }
    }

    /// Return the state, or an error once the process of this handle has ended.
    fn state(&self) -> io::Result<parking_lot::MutexGuard<'_, DiskState>> {
        let state = self.disk.state.lock();
        if state.epoch == self.epoch { Ok(state) } else { Err(stale_handle()) }
    }

    /// Do an operation that takes effect all at once, after a delay that `takes` draws.
    fn timed<'a, T: Send + 'a>(
        &'a self,
        op: Op<'a>,
        takes: fn(Pace, &mut Dice) -> Duration,
        effect: impl FnOnce(&mut DiskState) -> io::Result<T> + Send + 'a,
    ) -> BoxFut<'a, io::Result<T>> {
        Box::pin(async move {
            let freeze = self.begin(op).await?;
            let delay = self.state().map(|mut state| takes(state.faults.pace, &mut state.dice))?;
            self.take(delay, freeze).await;
            let result = effect(&mut *self.state()?);
            freeze.hold().await;
            result
        })
    }

    /// Do an operation that takes no time of its own, such as one on names or lengths.
    fn quick<'a, T: Send + 'a>(
        &'a self,
        op: Op<'a>,
        effect: impl FnOnce(&mut DiskState) -> io::Result<T> + Send + 'a,
    ) -> BoxFut<'a, io::Result<T>> {
        self.timed(op, |_, _| Duration::ZERO, effect)
    }
}

impl Freeze {
    async fn hold(self) {
        if self == Self::AfterEffect {
            pending::<()>().await;
        }
    }
}

impl Disk for Mount {
    fn open<'a>(&'a self, path: &'a Path, how: Open) -> BoxFut<'a, io::Result<Arc<dyn DiskFile>>> {
        Box::pin(async move {
            let found = self.quick(Op::Open(path, how), |state| state.open(path, how));
            let inode = found.await?;
            let _opened = self.state()?.inodes.get(&inode).map(|inode| Arc::clone(&inode.opened));
            let file = File { mount: self.clone(), inode, how, _opened };
            Ok(Arc::new(file) as Arc<dyn DiskFile>)
        })
    }

    fn list<'a>(&'a self, dir: &'a Path) -> BoxFut<'a, io::Result<Vec<DirEntry>>> {
        self.quick(Op::List(dir), move |state| {
            if !state.names.is_dir(dir) {
                return Err(io::ErrorKind::NotFound.into());
            }
            let entry = |(path, id): (&Path, InodeId)| DirEntry {
                name: path.file_name().unwrap_or_default().to_string_lossy().into_owned(),
                len: state.inodes.get(&id).map_or(0, |inode| inode.len() as u64),
            };
            Ok(state.names.files_in(dir).map(entry).collect())
        })
    }

    fn create_dir_all<'a>(&'a self, dir: &'a Path) -> BoxFut<'a, io::Result<()>> {
        self.quick(Op::MakeDir(dir), move |state| {
            let missing = dir.ancestors().take_while(|above| !state.names.is_dir(above)).count();
            state.names.make_dir(dir);
            dir.ancestors().skip(1).take(missing).for_each(|above| state.names.sync_dir(above));
            Ok(())
        })
    }

    fn rename<'a>(&'a self, from: &'a Path, to: &'a Path) -> BoxFut<'a, io::Result<()>> {
        self.quick(Op::Rename(from, to), |state| {
            state.wear.files_made += 1;
            found(state.names.rename(from, to))
        })
    }

    fn remove<'a>(&'a self, path: &'a Path) -> BoxFut<'a, io::Result<()>> {
        self.quick(Op::Remove(path), |state| {
            state.wear.files_removed += 1;
            found(state.names.unlink(path))
        })
    }

    fn sync_dir<'a>(&'a self, dir: &'a Path) -> BoxFut<'a, io::Result<()>> {
        self.timed(Op::SyncDir(dir), Pace::sync, |state| {
            if state.roll(|faults| &mut faults.sync) {
                state.wear.failed_syncs += 1;
                return Err(input_output_error());
            }
            state.names.sync_dir(dir);
            let reachable = state.names.reachable();
            state.inodes.retain(|id, inode| reachable.contains(id) || Arc::strong_count(&inode.opened) > 1);
            Ok(())
        })
    }

    fn lock(&self, path: PathBuf) -> BoxFut<'_, io::Result<Box<dyn DirLock>>> {
        Box::pin(async move {
            let effect = |state: &mut DiskState| {
                if state.locks.contains_key(&path) {
                    return Err(io::ErrorKind::WouldBlock.into());
                }
                state.locks.insert(path.clone(), state.epoch);
                Ok(())
            };
            self.quick(Op::Lock, effect).await?;
            Ok(Box::new(Lock { mount: self.clone(), path }) as Box<dyn DirLock>)
        })
    }

    fn free_bytes<'a>(&'a self, _dir: &'a Path) -> BoxFut<'a, io::Result<u64>> {
        self.quick(Op::FreeBytes, |state| Ok(state.free_bytes()))
    }
}

struct Lock {
    mount: Mount,
    path: PathBuf,
}

impl DirLock for Lock {}

impl Drop for Lock {
    fn drop(&mut self) {
        // A crash has already released the lock, and the next process may hold it now.
        if let Ok(mut state) = self.mount.state() {
            state.locks.remove(&self.path);
        }
    }
}

struct File {
    mount: Mount,
    inode: InodeId,
    how: Open,
    /// Keeps the content of a file that is removed meanwhile.
    _opened: Option<Arc<()>>,
}

impl File {
    fn effect<T>(&self, effect: impl FnOnce(&mut DiskState) -> io::Result<T>) -> io::Result<T> {
        effect(&mut *self.mount.state()?)
    }

    async fn write(&self, offset: u64, data: &[u8]) -> io::Result<()> {
        if self.how == Open::Direct {
            let block = ALIGNMENT as u64;
            assert!(offset.is_multiple_of(block), "direct write at {offset}");
            assert!((data.len() as u64).is_multiple_of(block), "direct write of {} bytes", data.len());
        }
        if !self.how.writes() {
            return Err(io::Error::from_raw_os_error(9));
        }
        let offset = usize::try_from(offset).map_err(|_| storage_full())?;
        let op = Op::Write { file: self.inode, offset, len: data.len(), digest: digest(data) };
        let freeze = self.mount.begin(op).await?;
        let (ticket, delay) = self.effect(|state| {
            let delay = state.faults.pace.transfer(&mut state.dice);
            let ticket = state.wear.operations;
            if !delay.is_zero() || freeze == Freeze::MidEffect {
                state.writing.insert(ticket, Writing { inode: self.inode, offset, data: data.to_vec() });
            }
            Ok((ticket, delay))
        })?;
        self.mount.take(delay, freeze).await;
        self.effect(|state| {
            state.writing.remove(&ticket);
            let is_blank = data.iter().take(ALIGNMENT).all(|byte| *byte == 0);
            state.traffic.written += if is_blank { 0 } else { data.len() as u64 };
            state.write(self.inode, offset, data)
        })?;
        freeze.hold().await;
        Ok(())
    }

    async fn sync_data(&self) -> io::Result<()> {
        let freeze = self.mount.begin(Op::Sync(self.inode)).await?;
        let (snapshot, delay) = self.effect(|state| {
            let delay = state.faults.pace.sync(&mut state.dice);
            Ok((state.inodes.get(&self.inode).map(super::Inode::begin_sync), delay))
        })?;
        self.mount.take(delay, freeze).await;
        self.effect(|state| {
            let failed = state.roll(|faults| &mut faults.sync);
            let DiskState { dice, inodes, wear, .. } = state;
            let (Some(inode), Some(snapshot)) = (inodes.get_mut(&self.inode), snapshot) else {
                return Ok(());
            };
            if failed {
                wear.failed_syncs += 1;
                inode.fail_sync(&snapshot, dice);
                self.mount.disk.trace.event(format_args!("disk sync {} failed", self.inode));
                return Err(input_output_error());
            }
            wear.syncs += 1;
            inode.finish_sync(&snapshot);
            Ok(())
        })?;
        freeze.hold().await;
        Ok(())
    }
}

impl DiskFile for File {
    fn write_at(
        &self,
        offset: u64,
        data: AlignedBuf,
        sync: bool,
    ) -> BoxFut<'_, (AlignedBuf, io::Result<()>)> {
        Box::pin(async move {
            let mut result = self.write(offset, data.as_slice()).await;
            if sync && result.is_ok() {
                result = self.sync_data().await;
            }
            (data, result)
        })
    }

    fn read_at(&self, offset: u64, len: usize) -> BoxFut<'_, io::Result<Bytes>> {
        self.mount.timed(Op::Read { file: self.inode, offset, len }, Pace::transfer, move |state| {
            if state.roll(|faults| &mut faults.read) {
                return Err(input_output_error());
            }
            let cache = state.inodes.get(&self.inode).map_or(&[][..], super::Inode::cache);
            let start = usize::try_from(offset).unwrap_or(usize::MAX).min(cache.len());
            let end = start.saturating_add(len).min(cache.len());
            if state.inodes.get(&self.inode).is_some_and(|inode| inode.has_bad_block(start..end)) {
                return Err(input_output_error());
            }
            state.traffic.read += ((end.div_ceil(ALIGNMENT) - start / ALIGNMENT) * ALIGNMENT) as u64;
            Ok(Bytes::copy_from_slice(&cache[start..end]))
        })
    }

    fn sync(&self) -> BoxFut<'_, io::Result<()>> {
        Box::pin(self.sync_data())
    }

    fn set_len(&self, len: u64) -> BoxFut<'_, io::Result<()>> {
        let op = Op::SetLen { file: self.inode, len };
        self.mount
            .quick(op, move |state| state.set_len(self.inode, usize::try_from(len).unwrap_or(usize::MAX)))
    }

    fn size(&self) -> BoxFut<'_, io::Result<u64>> {
        let inode = self.inode;
        self.mount.quick(Op::Size(inode), move |state| {
            Ok(state.inodes.get(&inode).map_or(0, |inode| inode.len() as u64))
        })
    }
}

impl DiskState {
    fn roll(&mut self, which: impl FnOnce(&mut super::Faults) -> &mut super::Failing) -> bool {
        which(&mut self.faults).roll(&mut self.dice)
    }

    fn free_bytes(&self) -> u64 {
        const PLENTY: u64 = 1 << 40;
        self.faults.capacity.map_or(PLENTY, |capacity| capacity.saturating_sub(self.used_bytes()))
    }

    fn open(&mut self, path: &Path, how: Open) -> io::Result<InodeId> {
        if let Some(inode) = self.names.find(path) {
            return Ok(inode);
        }
        if !how.writes() || !path.parent().is_some_and(|dir| self.names.is_dir(dir)) {
            return Err(io::ErrorKind::NotFound.into());
        }
        let inode = self.next_inode;
        self.next_inode += 1;
        self.wear.files_made += 1;
        self.inodes.insert(inode, super::Inode::default());
        self.names.link(path, inode);
        Ok(inode)
    }

    /// Write `data`, or as much as fits before reporting that there is no room, as `write(2)` in a loop does.
    fn write(&mut self, inode: InodeId, offset: usize, data: &[u8]) -> io::Result<()> {
        if self.roll(|faults| &mut faults.write) {
            let done = usize::try_from(self.dice.below(data.len() as u64 + 1)).unwrap_or(0);
            let done = done / super::SECTOR * super::SECTOR;
            self.inodes.entry(inode).or_default().write(offset, &data[..done]);
            self.wear.failed_writes += 1;
            return Err(input_output_error());
        }
        let free = usize::try_from(self.free_bytes()).unwrap_or(usize::MAX);
        let file = self.inodes.entry(inode).or_default();
        let room = file.len().saturating_add(free).saturating_sub(offset);
        if data.len() > room {
            file.write(offset, &data[..room / super::SECTOR * super::SECTOR]);
            self.wear.refused_writes += 1;
            return Err(storage_full());
        }
        file.write(offset, data);
        Ok(())
    }

    fn set_len(&mut self, inode: InodeId, len: usize) -> io::Result<()> {
        let free = usize::try_from(self.free_bytes()).unwrap_or(usize::MAX);
        let file = self.inodes.entry(inode).or_default();
        if len > file.len().saturating_add(free) {
            self.wear.refused_writes += 1;
            return Err(storage_full());
        }
        file.set_len(len);
        Ok(())
    }
}

fn found(found: bool) -> io::Result<()> {
    if found { Ok(()) } else { Err(io::ErrorKind::NotFound.into()) }
}

//! Files of the operating system. Where the caller promises whole blocks, they bypass the page cache, except
//! for runs of small writes that nobody syncs.

use std::{
    fs::{self, File, OpenOptions, TryLockError},
    io,
    os::unix::fs::{FileExt, OpenOptionsExt},
    panic,
    path::{Path, PathBuf},
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
};

use bytes::Bytes;
use rustix::fs::StatVfs;
use tokio::runtime::Handle;

use super::{
    super::{ALIGNMENT, AlignedBuf, BoxFut, DirEntry, DirLock, Disk, DiskFile, Open},
    pace::Pace,
    platform::Platform,
    pool::ReadPool,
};

/// Only the node's own user may read messages.
const FILE_MODE: u32 = 0o600;
/// Largest write that runs inline, bytes. A larger one takes so long that a hop hardly matters, and says little
/// about how fast a sync is.
const INLINE_MAX: usize = 512 * 1024;
/// Largest unsynced write that goes through the page cache, bytes. Copying more costs more than waiting for the disk.
const CACHED_MAX: usize = 64 * 1024;
/// How many such writes must come in a row before the cache is used. A direct write has to wait for the cached pages
/// that it overlaps, so alternating would be slower than either way.
const CACHED_AFTER: u64 = 4;
/// Cached writes are sent on to the disk in steps of this many bytes.
const WRITE_BEHIND: u64 = 2 * 1024 * 1024;

pub(super) struct RealDisk {
    platform: Platform,
    blocking: Handle,
    pace: Arc<Pace>,
    pool: Arc<ReadPool>,
    direct_refused: AtomicBool,
}

impl RealDisk {
    /// `blocking` provides the threads on which slow calls wait.
    pub(super) fn new(blocking: Handle, platform: Platform) -> Self {
        Self {
            platform,
            blocking,
            pace: Arc::default(),
            pool: Arc::default(),
            direct_refused: AtomicBool::new(false),
        }
    }

    fn open_now(&self, path: &Path, how: Open) -> io::Result<(File, bool)> {
        let mut options = OpenOptions::new();
        options.read(true);
        if how.writes() {
            options.write(true).create(true).truncate(false).mode(FILE_MODE);
        }
        if matches!(how, Open::Direct | Open::ReadDirect) && !self.direct_refused.load(Ordering::Relaxed) {
            if let Some(file) = self.platform.open_direct(&options, path)? {
                return Ok((file, true));
            }
            tracing::info!("{}: no direct IO on this file system, using its cache", path.display());
            self.direct_refused.store(true, Ordering::Relaxed);
        }
        Ok((options.open(path)?, false))
    }
}

/// Why a file could not be made. Without inodes, a file system is full however much space is free.
fn explained(path: &Path, error: io::Error) -> io::Error {
    if error.kind() != io::ErrorKind::StorageFull {
        return error;
    }
    let volume = path.parent().and_then(|dir| rustix::fs::statvfs(dir).ok());
    let lacks_inodes = volume.is_some_and(|volume| volume.f_files > 0 && volume.f_favail == 0);
    if lacks_inodes { io::Error::new(error.kind(), "no inodes left") } else { error }
}

impl Disk for RealDisk {
    fn open<'a>(&'a self, path: &'a Path, how: Open) -> BoxFut<'a, io::Result<Arc<dyn DiskFile>>> {
        Box::pin(async move {
            // Opening takes microseconds and happens once per segment: not worth a hop.
            let (file, uncached) = self.open_now(path, how).map_err(|error| explained(path, error))?;
            // Without a second descriptor, writes are only slower.
            let cached = (uncached && how.writes()).then(|| self.open_now(path, Open::Write).ok()).flatten();
            let file: Arc<dyn DiskFile> = Arc::new(RealFile {
                file: Arc::new(file),
                cached: cached.map(|(file, _)| file),
                small_unsynced: AtomicU64::new(0),
                whole_blocks: how == Open::Direct,
                uncached,
                platform: self.platform,
                blocking: self.blocking.clone(),
                pace: self.pace.clone(),
                pool: self.pool.clone(),
            });
            Ok(file)
        })
    }

    fn list<'a>(&'a self, dir: &'a Path) -> BoxFut<'a, io::Result<Vec<DirEntry>>> {
        let dir = dir.to_owned();
        Box::pin(hop(&self.blocking, move || list(&dir)))
    }

    fn create_dir_all<'a>(&'a self, dir: &'a Path) -> BoxFut<'a, io::Result<()>> {
        let dir = dir.to_owned();
        Box::pin(hop(&self.blocking, move || create_durably(&dir)))
    }

    fn rename<'a>(&'a self, from: &'a Path, to: &'a Path) -> BoxFut<'a, io::Result<()>> {
        let (from, to) = (from.to_owned(), to.to_owned());
        Box::pin(hop(&self.blocking, move || fs::rename(from, to)))
    }

    fn remove<'a>(&'a self, path: &'a Path) -> BoxFut<'a, io::Result<()>> {
        let path = path.to_owned();
        Box::pin(hop(&self.blocking, move || fs::remove_file(path)))
    }

    fn sync_dir<'a>(&'a self, dir: &'a Path) -> BoxFut<'a, io::Result<()>> {
        let dir = dir.to_owned();
        Box::pin(hop(&self.blocking, move || File::open(dir)?.sync_all()))
    }

    fn lock(&self, path: PathBuf) -> BoxFut<'_, io::Result<Box<dyn DirLock>>> {
        Box::pin(async move {
            let file =
                OpenOptions::new().write(true).create(true).truncate(false).mode(FILE_MODE).open(path)?;
            match file.try_lock() {
                Ok(()) => {
                    let lock: Box<dyn DirLock> = Box::new(RealLock { _file: file });
                    Ok(lock)
                }
                Err(TryLockError::WouldBlock) => Err(io::ErrorKind::WouldBlock.into()),
                Err(TryLockError::Error(error)) => Err(error),
            }
        })
    }

    fn free_bytes<'a>(&'a self, dir: &'a Path) -> BoxFut<'a, io::Result<u64>> {
        let dir = dir.to_owned();
        Box::pin(hop(&self.blocking, move || free(&rustix::fs::statvfs(&dir)?)))
    }

    fn used_bytes<'a>(&'a self, dir: &'a Path) -> BoxFut<'a, io::Result<u64>> {
        let dir = dir.to_owned();
        Box::pin(hop(&self.blocking, move || {
            let volume = rustix::fs::statvfs(&dir)?;
            Ok(volume.f_blocks.saturating_sub(volume.f_bfree).saturating_mul(volume.f_frsize))
        }))
    }
}

/// The free space of a file system. Some have no size, such as a tmpfs without a limit, and so do not know it.
fn free(volume: &StatVfs) -> io::Result<u64> {
    match volume.f_blocks {
        0 => Err(io::ErrorKind::Unsupported.into()),
        _ => Ok(volume.f_bavail.saturating_mul(volume.f_frsize)),
    }
}

/// The operating system releases the lock with the descriptor, however the process ends.
struct RealLock {
    _file: File,
}

impl DirLock for RealLock {}

struct RealFile {
    file: Arc<File>,
    /// The same file through the page cache, if `file` writes past it. Linux keeps the two coherent, and syncing one
    /// syncs both.
    cached: Option<File>,
    /// How many writes in a row were small and not synced.
    small_unsynced: AtomicU64,
    /// The caller promised to write whole blocks. Checked on every file system, so that tests find a breach.
    whole_blocks: bool,
    /// The page cache is bypassed, so reads must cover whole blocks too.
    uncached: bool,
    platform: Platform,
    blocking: Handle,
    pace: Arc<Pace>,
    pool: Arc<ReadPool>,
}

impl RealFile {
    /// Count a write, and return the file to use if it should go through the page cache.
    fn pick_cache(&self, len: usize, sync: bool) -> Option<&File> {
        if sync || len > CACHED_MAX {
            self.small_unsynced.store(0, Ordering::Relaxed);
            return None;
        }
        self.cached.as_ref().filter(|_| self.small_unsynced.fetch_add(1, Ordering::Relaxed) >= CACHED_AFTER)
    }

    /// If the write from `start` to `end` completes a step, have the kernel write it out and drop the earlier ones. The
    /// same few pages are then used again and again, and the sync at the end of a segment has little to wait for.
    fn write_behind(&self, start: u64, end: u64) {
        let complete = end - end % WRITE_BEHIND;
        if complete > start {
            let (file, platform) = (self.file.clone(), self.platform);
            self.blocking.spawn_blocking(move || platform.write_out(&file, complete));
        }
    }
}

impl DiskFile for RealFile {
    fn write_at(
        &self,
        offset: u64,
        data: AlignedBuf,
        sync: bool,
    ) -> BoxFut<'_, (AlignedBuf, io::Result<()>)> {
        Box::pin(async move {
            if self.whole_blocks && !(is_aligned(offset) && is_aligned(data.len() as u64)) {
                let error = io::Error::new(io::ErrorKind::InvalidInput, "a direct write of partial blocks");
                return (data, Err(error));
            }
            if let Some(cached) = self.pick_cache(data.len(), sync) {
                let outcome = cached.write_all_at(data.as_slice(), offset);
                self.write_behind(offset, offset + data.len() as u64);
                return (data, outcome);
            }
            let small = data.len() <= INLINE_MAX;
            // Writes into the page cache are not measured: they would make a slow disk look quick.
            let telling = small && (sync || self.uncached);
            let (file, pace) = (self.file.clone(), self.pace.clone());
            let write = move || {
                let write = || write_now(&file, offset, data.as_slice(), sync);
                let outcome = if telling { pace.measure(write) } else { write() };
                (data, outcome)
            };
            if small && self.pace.is_quick() {
                return write();
            }
            let written = self.blocking.spawn_blocking(write);
            match written.await {
                Ok(done) => done,
                Err(error) => (AlignedBuf::default(), Err(resume(error))),
            }
        })
    }

    fn read_at(&self, offset: u64, len: usize) -> BoxFut<'_, io::Result<Bytes>> {
        let (file, pool) = (self.file.clone(), self.uncached.then(|| self.pool.clone()));
        Box::pin(hop(&self.blocking, move || read_now(&file, offset, len, pool.as_ref())))
    }

    fn sync(&self) -> BoxFut<'_, io::Result<()>> {
        let file = self.file.clone();
        Box::pin(hop(&self.blocking, move || file.sync_data()))
    }

    fn set_len(&self, len: u64) -> BoxFut<'_, io::Result<()>> {
        let (file, platform) = (self.file.clone(), self.platform);
        Box::pin(hop(&self.blocking, move || match len > file.metadata()?.len() {
            true => platform.extend(&file, len),
            false => file.set_len(len),
        }))
    }

    fn size(&self) -> BoxFut<'_, io::Result<u64>> {
        Box::pin(async move { Ok(self.file.metadata()?.len()) })
    }

    fn is_removed(&self) -> bool {
        self.platform.is_removed(&self.file)
    }
}

fn is_aligned(position: u64) -> bool {
    position.is_multiple_of(ALIGNMENT as u64)
}

fn write_now(file: &File, offset: u64, data: &[u8], sync: bool) -> io::Result<()> {
    file.write_all_at(data, offset)?;
    if sync { file.sync_data() } else { Ok(()) }
}

/// Read `len` bytes at `offset`, or fewer at the end of the file. With a `pool`, bypass the page cache: read whole
/// blocks into a buffer of the pool, and return the requested part without a copy.
fn read_now(file: &File, offset: u64, len: usize, pool: Option<&Arc<ReadPool>>) -> io::Result<Bytes> {
    let uncached = pool.is_some();
    let block = ALIGNMENT as u64;
    let ahead = if uncached { (offset % block) as usize } else { 0 };
    let wanted = ahead.checked_add(len).ok_or(io::ErrorKind::InvalidInput)?;
    let span = if uncached { wanted.next_multiple_of(ALIGNMENT) } else { wanted };
    let mut buf = pool.map_or_else(|| AlignedBuf::zeroed(span), |pool| pool.take(span));
    let start = offset - ahead as u64;
    let mut filled = 0;
    while filled < wanted {
        match file.read_at(&mut buf.as_mut_slice()[filled..span], start + filled as u64) {
            Ok(0) => break,
            Ok(read) => filled += read,
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            Err(error) => return Err(error),
        }
        // A direct read ends inside a block only at the end of the file, and could not continue from there.
        if uncached && !filled.is_multiple_of(ALIGNMENT) {
            break;
        }
    }
    let end = filled.min(wanted);
    let content = match pool {
        Some(pool) => pool.lend(buf),
        None => buf.freeze(),
    };
    Ok(content.slice(ahead.min(end)..end))
}

fn list(dir: &Path) -> io::Result<Vec<DirEntry>> {
    let mut entries = Vec::new();
    for entry in fs::read_dir(dir)? {
        let entry = entry?;
        let metadata = match entry.metadata() {
            Ok(metadata) => metadata,
            // Removed since the directory was read.
            Err(error) if error.kind() == io::ErrorKind::NotFound => continue,
            Err(error) => return Err(error),
        };
        // No node gives a file a name that is not UTF-8.
        if let (true, Ok(name)) = (metadata.is_file(), entry.file_name().into_string()) {
            entries.push(DirEntry { name, len: metadata.len() });
        }
    }
    entries.sort();
    Ok(entries)
}

/// Run `call` on a thread that may block. The call runs to its end even if the caller is cancelled.
async fn hop<T: Send + 'static>(
    blocking: &Handle,
    call: impl FnOnce() -> io::Result<T> + Send + 'static,
) -> io::Result<T> {
    match blocking.spawn_blocking(call).await {
        Ok(outcome) => outcome,
        Err(error) => Err(resume(error)),
    }
}

/// Continue a panic on the caller's thread. Any other failure means that the runtime is shutting down.
fn resume(error: tokio::task::JoinError) -> io::Error {
    match error.try_into_panic() {
        Ok(payload) => panic::resume_unwind(payload),
        Err(error) => io::Error::other(error),
    }
}

/// Create a directory and its parents. A new directory outlasts a power cut only once the one above it is synced.
fn create_durably(dir: &Path) -> io::Result<()> {
    let dir = Path::new(".").join(dir);
    let missing = dir.ancestors().take_while(|above| !above.exists()).count();
    fs::create_dir_all(&dir)?;
    for above in dir.ancestors().skip(1).take(missing) {
        match File::open(above) {
            // A user may be allowed to create entries in a directory, but not to read it.
            Err(error) if error.kind() == io::ErrorKind::PermissionDenied => {}
            opened => opened?.sync_all()?,
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests;

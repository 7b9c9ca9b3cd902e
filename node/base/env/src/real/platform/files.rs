//! Direct IO, reserved space, and what a file system tells about its files.

use std::{
    fs::{File, OpenOptions},
    io,
    os::{
        fd::OwnedFd,
        unix::fs::{FileExt, MetadataExt},
    },
    path::Path,
};

#[cfg(target_os = "linux")]
use rustix::fs::{
    Advice, AtFlags, FallocateFlags, OFlags, StatxFlags, fadvise, fallocate, inotify, statfs, statx,
};

use super::Platform;

/// Most zeroes in one write, bytes.
const ZEROES_MAX: usize = 1024 * 1024;

/// Hears when a writer closes a file.
#[derive(Debug)]
pub struct WriteWatch(OwnedFd);

impl WriteWatch {
    /// Whether that has happened since the watch began.
    #[must_use]
    pub fn has_heard(&self) -> bool {
        rustix::io::ioctl_fionread(&self.0).is_ok_and(|bytes| bytes > 0)
    }
}

#[cfg_attr(
    not(target_os = "linux"),
    expect(unused_variables, reason = "some calls have no portable counterpart")
)]
impl Platform {
    /// Open a file so that reads and writes bypass the page cache. `None` if the platform or the file system cannot.
    ///
    /// # Errors
    /// Errors of the operating system.
    pub fn open_direct(self, options: &OpenOptions, path: &Path) -> io::Result<Option<File>> {
        match self {
            #[cfg(target_os = "linux")]
            Self::Linux => {
                use std::os::unix::fs::OpenOptionsExt;
                match options.clone().custom_flags(OFlags::DIRECT.bits().cast_signed()).open(path) {
                    Err(error) if error.kind() == io::ErrorKind::InvalidInput => Ok(None),
                    opened => opened.map(Some),
                }
            }
            Self::Portable => Ok(None),
        }
    }

    /// Extend `file` to `len` bytes with zeroes that take space on the disk.
    ///
    /// # Errors
    /// The disk is full, or its file system cannot reserve space.
    pub fn extend(self, file: &File, len: u64) -> io::Result<()> {
        match self {
            #[cfg(target_os = "linux")]
            Self::Linux => Ok(fallocate(file, FallocateFlags::empty(), 0, len)?),
            Self::Portable => {
                let zeroes = vec![0; ZEROES_MAX];
                (file.metadata()?.len()..len).step_by(ZEROES_MAX).try_for_each(|at| {
                    file.write_all_at(&zeroes[..(len - at).min(ZEROES_MAX as u64) as usize], at)
                })
            }
        }
    }

    /// Advise the kernel to write out the first `len` bytes of `file`, and to drop them from its cache.
    pub(in crate::real) fn write_out(self, file: &File, len: u64) {
        match self {
            // The next sync reports a write that has failed.
            #[cfg(target_os = "linux")]
            Self::Linux => _ = fadvise(file, 0, std::num::NonZero::new(len), Advice::DontNeed),
            Self::Portable => {}
        }
    }

    /// Whether `file` has lost its last name.
    pub(in crate::real) fn is_removed(self, file: &File) -> bool {
        match self {
            // This follows every commit. So it asks no file server, and for no times, which the next write would have to
            // update.
            #[cfg(target_os = "linux")]
            Self::Linux => statx(file, "", AtFlags::EMPTY_PATH | AtFlags::STATX_DONT_SYNC, StatxFlags::NLINK)
                .is_ok_and(|status| status.stx_mask & StatxFlags::NLINK.bits() != 0 && status.stx_nlink == 0),
            Self::Portable => file.metadata().is_ok_and(|status| status.nlink() == 0),
        }
    }

    /// Whether `path` is known to be on a file system in memory, where a sync does nothing.
    #[must_use]
    pub fn is_in_memory(self, path: &Path) -> bool {
        match self {
            #[cfg(target_os = "linux")]
            Self::Linux => {
                const TMPFS: u32 = 0x0102_1994;
                const RAMFS: u32 = 0x8584_58f6;
                statfs(path).is_ok_and(|found| [TMPFS, RAMFS].contains(&(found.f_type as u32)))
            }
            Self::Portable => false,
        }
    }

    /// Watch the file at `path`. `None` if the platform cannot, or has no watch to spare.
    #[must_use]
    pub fn watch_writers(self, path: &Path) -> Option<WriteWatch> {
        match self {
            #[cfg(target_os = "linux")]
            Self::Linux => {
                let watch =
                    inotify::init(inotify::CreateFlags::CLOEXEC | inotify::CreateFlags::NONBLOCK).ok()?;
                inotify::add_watch(&watch, path, inotify::WatchFlags::CLOSE_WRITE).ok()?;
                Some(WriteWatch(watch))
            }
            Self::Portable => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use tempfile::NamedTempFile;

    use super::*;

    #[test]
    fn extending_keeps_what_was_there_and_ends_where_it_should() {
        for platform in Platform::ALL {
            let (file, len) = (NamedTempFile::new().unwrap(), 2 * ZEROES_MAX + 7);
            fs::write(&file, "kept").unwrap();
            platform.extend(file.as_file(), len as u64).unwrap();
            assert!(fs::read(&file).unwrap() == [&b"kept"[..], &vec![0; len - 4]].concat(), "{platform:?}");
        }
    }

    #[test]
    fn a_watch_hears_a_writer_but_no_reader() {
        let file = NamedTempFile::new().unwrap();
        assert!(Platform::Portable.watch_writers(file.path()).is_none());
        let Some(watch) = Platform::NATIVE.watch_writers(file.path()) else { return };
        fs::read(&file).unwrap();
        assert!(!watch.has_heard());
        fs::write(&file, "").unwrap();
        crate::real::platform::eventually(|| watch.has_heard());
    }
}

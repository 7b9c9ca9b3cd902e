//! A running node's disk, for a recovery that must leave no trace: changes are accepted and not made.

use std::{
    future::ready,
    io::{self, ErrorKind},
    path::{Path, PathBuf},
    sync::Arc,
};

use bruit_env::{AlignedBuf, BoxFut, DirEntry, DirLock, Disk, DiskFile, Open};
use bruit_machine::disk::SimDisk;
use bytes::Bytes;

pub(super) struct ReadOnly(pub(super) SimDisk);

struct File {
    disk: SimDisk,
    path: PathBuf,
}

fn done<T: Send + 'static>(value: T) -> BoxFut<'static, io::Result<T>> {
    Box::pin(ready(Ok(value)))
}

impl Disk for ReadOnly {
    fn open<'a>(&'a self, path: &'a Path, _: Open) -> BoxFut<'a, io::Result<Arc<dyn DiskFile>>> {
        done(Arc::new(File { disk: self.0.clone(), path: path.to_owned() }) as _)
    }

    fn list<'a>(&'a self, dir: &'a Path) -> BoxFut<'a, io::Result<Vec<DirEntry>>> {
        let entries = self.0.files().into_iter().filter_map(|(path, len)| {
            Some(DirEntry { name: path.strip_prefix(dir).ok()?.to_str()?.to_owned(), len: len as u64 })
        });
        done(entries.collect())
    }

    fn create_dir_all<'a>(&'a self, _: &'a Path) -> BoxFut<'a, io::Result<()>> {
        done(())
    }

    fn rename<'a>(&'a self, _: &'a Path, _: &'a Path) -> BoxFut<'a, io::Result<()>> {
        done(())
    }

    fn remove<'a>(&'a self, _: &'a Path) -> BoxFut<'a, io::Result<()>> {
        done(())
    }

    fn sync_dir<'a>(&'a self, _: &'a Path) -> BoxFut<'a, io::Result<()>> {
        done(())
    }

    fn lock(&self, _: PathBuf) -> BoxFut<'_, io::Result<Box<dyn DirLock>>> {
        Box::pin(ready(Err(ErrorKind::ReadOnlyFilesystem.into())))
    }

    fn free_bytes<'a>(&'a self, _: &'a Path) -> BoxFut<'a, io::Result<u64>> {
        done(0)
    }
}

impl File {
    fn look<T: Send + 'static>(&self, look: impl FnOnce(&[u8]) -> T) -> BoxFut<'static, io::Result<T>> {
        Box::pin(ready(self.disk.inspect(&self.path, look).ok_or_else(|| ErrorKind::NotFound.into())))
    }
}

impl DiskFile for File {
    fn write_at(&self, _: u64, data: AlignedBuf, _: bool) -> BoxFut<'_, (AlignedBuf, io::Result<()>)> {
        Box::pin(ready((data, Ok(()))))
    }

    fn read_at(&self, offset: u64, len: usize) -> BoxFut<'_, io::Result<Bytes>> {
        self.look(|bytes| {
            let rest = bytes.get(offset as usize..).unwrap_or_default();
            Bytes::copy_from_slice(&rest[..len.min(rest.len())])
        })
    }

    fn sync(&self) -> BoxFut<'_, io::Result<()>> {
        done(())
    }

    fn set_len(&self, _: u64) -> BoxFut<'_, io::Result<()>> {
        done(())
    }

    fn size(&self) -> BoxFut<'_, io::Result<u64>> {
        self.look(|bytes| bytes.len() as u64)
    }
}

//! `CHAOS_DONE_FILE`, in which the user's program logs its work.

use std::{io, path::Path};

use bruit_env::real::{Platform, WriteWatch};
use tempfile::NamedTempFile;

use crate::text;

const SIZE_MAX: u64 = 1 << 30;

pub(super) struct WorkLog {
    file: NamedTempFile,
    /// Hears when a writer closes the file. The system may have no watch to spare.
    watch: Option<WriteWatch>,
}

impl WorkLog {
    pub(super) fn new() -> io::Result<Self> {
        let file = NamedTempFile::new()?;
        let watch = Platform::NATIVE.watch_writers(file.path());
        Ok(Self { file, watch })
    }

    pub(super) fn path(&self) -> &Path {
        self.file.path()
    }

    /// Whether a program that has ended had the file open for writing. That tells one that has done no work from one
    /// that keeps no log.
    pub(super) fn was_opened(&self) -> bool {
        self.watch.as_ref().is_some_and(WriteWatch::has_heard)
    }

    pub(super) fn read(&self) -> io::Result<String> {
        text::read(self.path(), SIZE_MAX)
    }
}

//! The current output file of a topic.
#![expect(clippy::disallowed_types, reason = "client code, beside the node and not within it")]

use std::{
    fs::{self, File},
    io::{self, BufWriter, Write},
    os::unix::fs::FileExt,
    path::{Path, PathBuf},
    sync::Arc,
};

use anyhow::Context;
use flate2::{Compression, write::GzEncoder};
use tokio::time::Instant;

use super::{
    ToFileArgs,
    names::{Names, numbered},
};
use crate::private;

/// The files of one topic, one after the other.
pub(super) struct TopicFile<'a> {
    args: &'a ToFileArgs,
    names: Names,
    current: Option<Current>,
    /// The name of the last file with its number left open, and that number.
    last: (String, u64),
}

struct Current {
    path: PathBuf,
    output: Output,
    /// Bytes of messages in the file.
    written: u64,
    dirty: bool,
    opened: Instant,
}

/// A plain file, or one with a gzip member for each sync, so that synced messages can be read.
struct Output {
    file: BufWriter<Arc<File>>,
    level: Option<Compression>,
    member: Option<GzEncoder<Arc<File>>>,
}

impl<'a> TopicFile<'a> {
    pub(super) fn new(args: &'a ToFileArgs, names: Names) -> Self {
        Self { args, names, current: None, last: (String::new(), 0) }
    }

    /// Begin a file if none is open.
    ///
    /// # Errors
    /// The file cannot be created.
    pub(super) fn open(&mut self) -> anyhow::Result<()> {
        if self.current.is_some() {
            return Ok(());
        }
        let name = self.names.now();
        let mut number = if name == self.last.0 { self.last.1 + 1 } else { 0 };
        let exclusive = self.args.gzip || !self.args.rotate_interval.is_zero();
        let can_number = name.contains("<REV>");
        loop {
            let path = self.work_dir().join(numbered(&name, number));
            let cannot = || format!("cannot write {}", path.display());
            let dir = path.parent().map_or_else(PathBuf::new, Path::to_owned);
            private::create_dir_all(&dir).with_context(cannot)?;
            let is_finished = || self.args.output_dir.join(numbered(&name, number)).exists();
            if can_number && self.moves() && is_finished() {
                number += 1;
                continue;
            }
            let mut options = private::options();
            let options = match exclusive && can_number {
                true => options.write(true).create_new(true),
                false => options.append(true).create(true),
            };
            let file = match options.open(&path) {
                Err(error) if error.kind() == io::ErrorKind::AlreadyExists && can_number => {
                    number += 1;
                    continue;
                }
                opened => opened.with_context(cannot)?,
            };
            let length = file.metadata().with_context(cannot)?.len();
            if can_number && length > 0 && self.args.rotate_size > 0 && length >= self.args.rotate_size {
                number += 1;
                continue;
            }
            end_last_line(&path, &file, length).with_context(cannot)?;
            // The file's name must be as durable as its content.
            sync_dir(&dir).with_context(cannot)?;
            let output = Output::new(file, self.args.gzip.then(|| Compression::new(self.args.gzip_level)));
            self.current =
                Some(Current { path, output, written: length, dirty: false, opened: Instant::now() });
            self.last = (name, number);
            return Ok(());
        }
    }

    /// Whether it is time for another file.
    pub(super) fn is_over(&self) -> bool {
        let Some(current) = &self.current else { return false };
        let args = self.args;
        let is_large = args.rotate_size > 0 && current.written >= args.rotate_size;
        let is_old = !args.rotate_interval.is_zero() && current.opened.elapsed() >= args.rotate_interval;
        is_large || is_old || self.names.now() != self.last.0
    }

    /// Append a message and a newline.
    ///
    /// # Errors
    /// The file cannot be written.
    pub(super) fn write(&mut self, body: &[u8]) -> anyhow::Result<()> {
        self.open()?;
        let Some(current) = &mut self.current else { return Ok(()) };
        // In one piece, so that lines stay whole where several topics share a file.
        let written = current.output.write_all(&[body, b"\n"].concat());
        written.with_context(|| format!("cannot write {}", current.path.display()))?;
        current.written += body.len() as u64 + 1;
        current.dirty = true;
        Ok(())
    }

    /// Sync everything written so far to disk.
    ///
    /// # Errors
    /// The file cannot be synced.
    pub(super) fn sync(&mut self) -> anyhow::Result<()> {
        let Some(current) = self.current.as_mut().filter(|current| current.dirty) else { return Ok(()) };
        current.dirty = false;
        current.output.sync().with_context(|| format!("cannot sync {}", current.path.display()))
    }

    /// Sync and end the open file, if there is one.
    ///
    /// # Errors
    /// The file cannot be synced, or cannot be moved to the finished files.
    pub(super) fn end(&mut self) -> anyhow::Result<()> {
        self.sync()?;
        let Some(Current { path, output, .. }) = self.current.take() else { return Ok(()) };
        drop(output);
        if !self.moves() {
            return Ok(());
        }
        let (name, mut number) = (&self.last.0, self.last.1);
        loop {
            let target = self.args.output_dir.join(numbered(name, number));
            let cannot = || format!("cannot move {} to {}", path.display(), target.display());
            let dir = target.parent().map_or_else(PathBuf::new, Path::to_owned);
            private::create_dir_all(&dir).with_context(cannot)?;
            // Unlike a rename, a link never replaces a file.
            match fs::hard_link(&path, &target) {
                Ok(()) => {
                    sync_dir(&dir).with_context(cannot)?;
                    return fs::remove_file(&path).with_context(cannot);
                }
                Err(error) if error.kind() == io::ErrorKind::AlreadyExists => number += 1,
                Err(error) => return Err(error).with_context(cannot),
            }
        }
    }

    fn work_dir(&self) -> &Path {
        self.args.work_dir.as_ref().unwrap_or(&self.args.output_dir)
    }

    fn moves(&self) -> bool {
        *self.work_dir() != *self.args.output_dir
    }
}

impl Output {
    fn new(file: File, level: Option<Compression>) -> Self {
        Self { file: BufWriter::new(Arc::new(file)), level, member: None }
    }

    fn write_all(&mut self, bytes: &[u8]) -> io::Result<()> {
        let Some(level) = self.level else { return self.file.write_all(bytes) };
        let begin = || GzEncoder::new(Arc::clone(self.file.get_ref()), level);
        self.member.get_or_insert_with(begin).write_all(bytes)
    }

    fn sync(&mut self) -> io::Result<()> {
        self.member.take().map(GzEncoder::finish).transpose()?;
        self.file.flush()?;
        self.file.get_ref().sync_all()
    }
}

/// End the half line that a crash or a full disk has left. Its message was not finished, so it comes again in full.
fn end_last_line(path: &Path, mut file: &File, length: u64) -> io::Result<()> {
    let mut last = *b"\n";
    if length > 0 {
        File::open(path)?.read_exact_at(&mut last, length - 1)?;
    }
    if &last == b"\n" { Ok(()) } else { file.write_all(b"\n") }
}

fn sync_dir(dir: &Path) -> io::Result<()> {
    let dir = if dir.as_os_str().is_empty() { Path::new(".") } else { dir };
    File::open(dir)?.sync_all()
}

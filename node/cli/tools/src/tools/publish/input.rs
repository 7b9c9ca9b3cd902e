//! What is published: the arguments of the command, or the lines of a file or of standard input.

use std::{
    ffi::OsString,
    fs,
    io::{self, IsTerminal, Read},
    path::Path,
};

use anyhow::{Context, bail};
use tokio::{runtime::Handle, sync::mpsc};

use super::super::lines::{self, Chunk, Format};

/// An input that is not read yet.
pub(super) struct Input {
    source: Source,
    /// Where the lines come from. `None` for arguments.
    pub(super) name: Option<String>,
    /// Bytes, if known.
    pub(super) size: Option<u64>,
}

enum Source {
    Arguments(Chunk),
    Lines(Box<dyn Read + Send>),
}

impl Input {
    /// Use `messages` without the first `skip`.
    ///
    /// # Errors
    /// A message is empty.
    pub(super) fn arguments(messages: &[OsString], skip: u64) -> anyhow::Result<Self> {
        let messages: Vec<&[u8]> = messages.iter().map(|message| message.as_encoded_bytes()).collect();
        if let Some(place) = messages.iter().position(|message| message.is_empty()) {
            bail!("message {} is empty, which NSQ does not allow: write some text", place + 1);
        }
        Ok(Self { source: Source::Arguments(Chunk::of(&messages, skip)), name: None, size: None })
    }

    /// Open a file.
    ///
    /// # Errors
    /// The file cannot be read.
    pub(super) fn file(path: &Path) -> anyhow::Result<Self> {
        let name = path.display().to_string();
        let wrong = || format!("cannot read {name}");
        let file = fs::OpenOptions::new().read(true).open(path).with_context(wrong)?;
        let metadata = file.metadata().with_context(wrong)?;
        let size = metadata.is_file().then_some(metadata.len());
        Ok(Self { source: Source::Lines(Box::new(file)), name: Some(name), size })
    }

    /// Use standard input.
    pub(super) fn standard() -> Self {
        if io::stdin().is_terminal() {
            remark!("bruit: every line that you type is published; end with Ctrl-D");
        }
        Self { source: Source::Lines(Box::new(io::stdin())), name: Some("standard input".into()), size: None }
    }

    /// Start to read, on a runtime. Do this only with a connection: whoever tries again needs what is not read yet.
    pub(super) fn read(self, format: Format) -> mpsc::Receiver<io::Result<Chunk>> {
        let (sender, chunks) = mpsc::channel(2);
        match self.source {
            // There is room for two.
            Source::Arguments(chunk) => drop(sender.try_send(Ok(chunk))),
            Source::Lines(source) => {
                Handle::current().spawn_blocking(move || lines::read(source, format, &sender));
            }
        }
        chunks
    }
}

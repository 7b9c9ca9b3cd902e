//! Keeps what commands write from the other users of a host, whatever the umask.
#![expect(clippy::disallowed_types, reason = "client code, beside the node and not within it")]

use std::{
    fs::{DirBuilder, File, OpenOptions, Permissions},
    io::{self, Write},
    os::{
        fd::AsFd,
        unix::fs::{DirBuilderExt, OpenOptionsExt, PermissionsExt},
    },
    path::Path,
};

/// The mode of a file with a secret.
pub(crate) const SECRET: u32 = 0o600;
/// The mode of a file with messages. Its group may read it, so that another program can ship it.
pub const MESSAGES: u32 = 0o640;
const DIRECTORY: u32 = 0o750;

/// Options for a file with messages. One that exists keeps its mode.
#[must_use]
pub(crate) fn options() -> OpenOptions {
    let mut options = OpenOptions::new();
    options.mode(MESSAGES);
    options
}

/// Write a whole file with messages.
///
/// # Errors
/// It cannot be written.
pub fn write(path: &Path, content: &[u8]) -> io::Result<()> {
    options().write(true).create(true).truncate(true).open(path)?.write_all(content)
}

/// Create a directory for such files, and those above it.
pub(crate) fn create_dir_all(dir: &Path) -> io::Result<()> {
    DirBuilder::new().recursive(true).mode(DIRECTORY).create(dir)
}

/// If standard output is a file, leave it no more rights than `mode`. The shell has created it by the umask.
pub fn restrict_output(mode: u32) {
    let restrict = || {
        let file = File::from(io::stdout().as_fd().try_clone_to_owned()?);
        let found = file.metadata()?;
        let present = found.permissions().mode() & 0o777;
        match found.is_file() && present & !mode != 0 {
            true => file.set_permissions(Permissions::from_mode(present & mode)),
            false => Ok(()),
        }
    };
    // It may belong to another user, as under sudo, or lie on a file system without modes.
    if let Err(error) = restrict() {
        remark!(
            "bruit: other users may read the output file, whose mode cannot be set ({error}): run chmod {mode:o} on it"
        );
    }
}

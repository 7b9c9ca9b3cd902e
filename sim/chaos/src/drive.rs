//! A node's data directory as an operator reaches it: past the node, and past the faults of its disk.

use std::{collections::BTreeMap, io, time::Duration};

use bruit_journal::segment::{FileKind, kind_of};
use bruit_plans::fault::Detail;

/// How often a copy is begun again because a file was renamed under it.
const ATTEMPTS_MAX: usize = 20;
/// Files that belong to one process, or to a drain that the plan keeps track of.
const NOT_COPIED: [&str; 2] = ["lock", "draining"];

/// The files of a data directory, by name.
pub type Image = BTreeMap<String, Vec<u8>>;

/// The data directory of a host. Every method fails if the operating system does.
pub trait Drive {
    /// The names of the files, in order.
    fn names(&self) -> io::Result<Vec<String>>;

    /// The content of a file.
    fn read(&self, name: &str) -> io::Result<Vec<u8>>;

    /// Flip one `bit` of the byte at `offset`.
    fn flip(&self, name: &str, offset: usize, bit: u8) -> io::Result<()>;

    /// Have reads of the block at `offset` fail. Only a simulated disk can; another gets a flipped bit.
    fn make_unreadable(&self, name: &str, offset: usize) -> io::Result<()> {
        self.flip(name, offset, 0)
    }

    /// Throw all files away, and put those of `image` in their place. No process is running.
    fn replace(&self, image: &Image) -> io::Result<()>;

    /// Have a simulated disk do what the clause `with` says. A slow sync takes up to `by`.
    fn arm(&self, _detail: &Detail, _by: Duration) {}

    /// Whether the operation has come that a detail was waiting for.
    fn has_struck(&self, _detail: &Detail) -> bool {
        true
    }

    /// End what [`arm`](Self::arm) has begun.
    fn disarm(&self, _detail: &Detail) {}
}

/// Copy what a crash would leave. The node must begin no write meanwhile, though one may still be under way.
pub(crate) fn snapshot(drive: &dyn Drive) -> io::Result<Image> {
    let is_wanted = |name: &&String| {
        !matches!(kind_of(name), FileKind::Spare(_) | FileKind::Unfinished)
            && !NOT_COPIED.contains(&name.as_str())
    };
    for _ in 0..ATTEMPTS_MAX {
        let names = drive.names()?;
        let files = names.iter().filter(is_wanted).map(|name| Ok((name.clone(), drive.read(name)?)));
        let image = files.collect();
        if drive.names()? == names {
            return image;
        }
    }
    Err(io::Error::other("its files keep changing"))
}

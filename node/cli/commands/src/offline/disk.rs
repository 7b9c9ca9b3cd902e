//! The disk as a node uses it, for commands that have no runtime.

use std::{io, path::Path};

use bruit_env::{
    Disk, Open, real,
    salvage::{self, Salvaged},
};

pub(super) fn with_disk<T>(work: impl AsyncFnOnce(&dyn Disk) -> anyhow::Result<T>) -> anyhow::Result<T> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let env = real::env(runtime.handle().clone(), runtime.handle().clone());
    runtime.block_on(work(&*env.disk))
}

/// Read a whole file, with zeroes in the place of bad blocks.
pub(super) async fn read_file(disk: &dyn Disk, path: &Path, how: Open) -> io::Result<Salvaged> {
    salvage::read(disk, path, how, 0..u64::MAX).await
}

/// Say where the bad blocks are, each stretch as the end of a sentence that begins with the file's name.
pub(super) fn bad_places(content: &Salvaged) -> impl Iterator<Item = String> + use<> {
    let places = content.bad_ranges().into_iter();
    places.map(|bytes| format!(":{} the disk cannot read {} bytes", bytes.start, bytes.end - bytes.start))
}

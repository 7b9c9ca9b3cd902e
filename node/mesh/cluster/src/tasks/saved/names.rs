//! The file with the catalogue. Changes are appended, until they would double its size.

use std::{io, path::Path};

use bruit_env::Disk;
use bruit_gossip::Unsaved;

use crate::core::Core;

/// The names of topics and channels, which were deleted, and the notes.
pub(crate) const CATALOGUE: &str = "catalogue";
/// Policies and orders once more, as 0.7.0 and earlier have stored them. This may be their only copy, since 0.1.0 leaves them out
/// when it saves the catalogue.
pub(crate) const NOTES: &str = "notes";
/// So many bytes may be appended to however small a file.
const SLACK: usize = 64 * 1024;

/// What this process has written, and what it has yet to.
#[derive(Default)]
pub(super) struct NameFile {
    unsaved: Option<Unsaved>,
    /// The length of the file.
    len: usize,
    /// Its length when it was last written whole.
    whole: usize,
    has_removed_notes: bool,
}

impl NameFile {
    pub(super) const fn has_unsaved(&self) -> bool {
        self.unsaved.is_some()
    }

    /// Add the catalogue's changes to what is unsaved.
    pub(super) fn gather(&mut self, core: &Core) {
        let waiting = self.unsaved.as_ref().map_or(0, |unsaved| unsaved.bytes.len());
        let is_bloated = self.len + waiting > 2 * self.whole + SLACK;
        let Some(changes) = core.state.lock().mesh.take_unsaved(is_bloated) else { return };
        match &mut self.unsaved {
            Some(unsaved) if !changes.is_whole => unsaved.bytes.extend(changes.bytes),
            unsaved => *unsaved = Some(changes),
        }
    }

    /// Write what is unsaved. After an error it stays so, and the next try writes over the remains of this one.
    pub(super) async fn write(&mut self, disk: &(dyn Disk + 'static), dir: &Path) -> io::Result<()> {
        let Some(Unsaved { is_whole, bytes }) = &self.unsaved else { return Ok(()) };
        if *is_whole {
            disk.replace_small(dir, CATALOGUE, bytes).await?;
            (self.len, self.whole) = (0, bytes.len());
            // The catalogue has those notes now. Left alone, they would bring back what is unset, once that is forgotten.
            if !self.has_removed_notes {
                remove_notes(disk, dir).await?;
                self.has_removed_notes = true;
            }
        } else {
            disk.extend_small(dir, CATALOGUE, self.len, bytes).await?;
        }
        self.len += bytes.len();
        self.unsaved = None;
        Ok(())
    }
}

async fn remove_notes(disk: &dyn Disk, dir: &Path) -> io::Result<()> {
    match disk.remove(&dir.join(NOTES)).await {
        Ok(()) => disk.sync_dir(dir).await,
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        Err(error) => Err(error),
    }
}

#[cfg(test)]
mod tests {
    use bruit_env::memory::MemoryDisk;

    use super::*;

    #[tokio::test]
    async fn the_file_of_notes_stays_until_the_catalogue_is_written_whole() {
        let (disk, dir): (&dyn Disk, _) = (&MemoryDisk::default(), Path::new("/data"));
        let content = async |file| disk.read_small(dir, file, 100).await.unwrap();
        disk.replace_small(dir, NOTES, b"a policy").await.unwrap();

        let mut file = NameFile::default();
        file.write(disk, dir).await.unwrap();
        assert!(content(NOTES).await.is_some());

        for (is_whole, bytes) in [(true, "names, a policy"), (false, ", more")] {
            file.unsaved = Some(Unsaved { is_whole, bytes: bytes.into() });
            file.write(disk, dir).await.unwrap();
            assert_eq!(content(NOTES).await, None);
        }
        assert_eq!(content(CATALOGUE).await.unwrap(), "names, a policy, more");
    }
}

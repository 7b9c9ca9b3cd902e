//! The two files with the catalogue. Changes are appended, until they would double a file's size.

use std::io;

use bruit_gossip::{Unsaved, saved_notes};

use crate::core::Core;

/// The names of topics and channels, and which were deleted.
pub(crate) const CATALOGUE: &str = "catalogue";
/// Policies and orders once more: the first release leaves them out when it saves the names.
pub(crate) const NOTES: &str = "notes";
/// So many bytes may be appended to however small a file.
const SLACK: usize = 64 * 1024;

/// What this process has written, and what it has yet to.
#[derive(Default)]
pub(super) struct NameFiles {
    unsaved: Option<Unsaved>,
    /// The lengths of both files.
    catalogue: usize,
    notes: usize,
    /// That of the catalogue when it was last written whole.
    whole: usize,
}

impl NameFiles {
    pub(super) const fn has_unsaved(&self) -> bool {
        self.unsaved.is_some()
    }

    /// Add the catalogue's changes to what is unsaved.
    pub(super) fn gather(&mut self, core: &Core) {
        let waiting = self.unsaved.as_ref().map_or(0, |unsaved| unsaved.bytes.len());
        let is_bloated = self.catalogue + waiting > 2 * self.whole + SLACK;
        let Some(changes) = core.state.lock().mesh.take_unsaved(is_bloated) else { return };
        match &mut self.unsaved {
            Some(unsaved) if !changes.is_whole => unsaved.bytes.extend(changes.bytes),
            unsaved => *unsaved = Some(changes),
        }
    }

    /// Write what is unsaved. After an error it stays so, and the next try writes over the remains of this one.
    pub(super) async fn write(&mut self, core: &Core) -> io::Result<()> {
        let Some(Unsaved { is_whole, bytes }) = &self.unsaved else { return Ok(()) };
        let (disk, dir, notes) = (&core.env.disk, &core.dir, saved_notes(bytes));
        if *is_whole {
            disk.replace_small(dir, NOTES, &notes).await?;
            disk.replace_small(dir, CATALOGUE, bytes).await?;
            (self.catalogue, self.notes, self.whole) = (0, 0, bytes.len());
        } else {
            if !notes.is_empty() {
                disk.extend_small(dir, NOTES, self.notes, &notes).await?;
            }
            disk.extend_small(dir, CATALOGUE, self.catalogue, bytes).await?;
        }
        self.catalogue += bytes.len();
        self.notes += notes.len();
        self.unsaved = None;
        Ok(())
    }
}

//! Deletions by the policy `unused`, and the gaps that they leave.

use super::Mesh;
use crate::{Excerpt, Name};

impl Mesh {
    /// Add to the `news` of a channel's deletion that the policy has asked for it.
    pub fn note_unused(&mut self, name: &Name, news: &mut Excerpt) {
        news.notes.extend(self.catalogue.note_unused(name));
    }

    /// Whether the last deletion of a channel was the policy's.
    #[must_use]
    pub fn was_deleted_as_unused(&self, name: &Name) -> bool {
        self.catalogue.last_deletion_as_unused(name).is_some()
    }

    /// Whether a channel has a gap behind such a deletion, which no node is known to have reported. The caller has to do that.
    pub fn take_gap(&mut self, name: &Name) -> bool {
        self.catalogue.note_gap(name).is_some()
    }
}

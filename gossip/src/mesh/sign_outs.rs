//! The sessions of the web UI that were ended.

use super::Mesh;
use crate::{Excerpt, Now};

impl Mesh {
    /// Whether a session of the web UI was ended, at any node.
    #[must_use]
    pub fn has_signed_out(&self, session: &[u8; 16]) -> bool {
        self.catalogue.has_signed_out(session)
    }

    /// Write that down, and tell the others. Return the news, or `None` if there is no room for it.
    pub fn note_sign_out(&mut self, now: Now, session: &[u8; 16]) -> Option<Excerpt> {
        let written = self.catalogue.write_sign_out(now, session)?;
        self.tell_written(now, vec![written])
    }
}

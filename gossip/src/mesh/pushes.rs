//! Tells the other nodes which channels this one pushes by a pattern.

use std::collections::BTreeSet;

use super::Mesh;
use crate::{Now, PushPattern};

impl Mesh {
    /// Announce all patterns that this node pushes. Any other that it has announced before ends.
    pub fn announce_pushes(&mut self, now: Now, patterns: BTreeSet<PushPattern>) {
        let written = self.catalogue.announce_pushes(now, patterns);
        self.tell_written(now, written);
    }
}

//! Tells the other nodes whom this one serves.

use bruit_wire::trust::Admission;

use super::Mesh;
use crate::Now;

impl Mesh {
    /// Announce whom this node serves. That goes out with its status.
    pub fn announce_admission(&mut self, now: Now, admission: Admission) {
        let written = self.catalogue.announce_admission(now, admission);
        self.tell_written(now, Vec::from_iter(written));
    }
}

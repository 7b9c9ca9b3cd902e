//! Forgets what is left of [temporary](Churn::Temporary) queues after 15 minutes: their deletions, boundaries and unset policies.
//!
//! - All nodes forget at the full minutes of the mesh's time. Their hashes then differ only for as long as their clocks do, and the
//!   saved catalogue is written anew once a minute.
//! - What is that old is not taken from a peer, unless it ends something that is still in force here.
//! - A node that was away for longer may bring such a queue back. The policy `unused` deletes it again.
//! - 0.7.0 would offer all this at each exchange for a week. So while a status says that a node runs it, all keep what it keeps.

use std::collections::BTreeSet;

use super::{Catalogue, boundaries, homes::HOME, notes::Note, orders::NAME, policies::POLICY};
use crate::{Churn, NodeId, Now, stamp::Stamp};

const STEP_MS: u64 = 60_000;

/// The nodes whose status says that they remember temporary queues like any others.
pub(super) type Rememberers = BTreeSet<NodeId>;

impl Catalogue {
    /// The stamp up to which temporary queues are forgotten.
    pub(super) fn horizon(&self, now: Now) -> Option<Stamp> {
        if !self.rememberers.is_empty() {
            return None;
        }
        let mesh = self.clock.mesh_time();
        let time = mesh.at(now).filter(|_| !mesh.is_doubted).unwrap_or_else(|| self.ago(now, 0).ms());
        Some(Stamp::at(time.minus(time.0 % STEP_MS + Churn::REMEMBERED.as_millis() as u64)))
    }

    /// Forget what is due. That costs little, so it can be done before each comparison of hashes.
    pub(crate) fn forget_temporary(&mut self, now: Now) {
        let Some(horizon) = self.horizon(now) else { return };
        if self.names.forget_until(Churn::Temporary, horizon) {
            self.names_changed();
        }
        for key in self.notes.forget_temporary(horizon) {
            // Readers may know when the policy was unset.
            let nothing = Note { stamp: horizon, key: &key, value: &[] };
            self.show_policy(&nothing);
            self.note_policy(&nothing);
        }
    }
}

impl Note<'_> {
    /// That of the queue or policy that the note is about.
    pub(super) fn churn(&self) -> Churn {
        fn halves(text: &[u8]) -> Option<(&str, Option<&str>)> {
            let (first, rest) = text.split_at(text.iter().position(|byte| *byte == 0xff)?);
            Some((str::from_utf8(first).ok()?, str::from_utf8(rest.get(1..)?).ok()))
        }
        let churn = match self.key {
            [POLICY, rest @ ..] => {
                halves(rest).and_then(|(pattern, key)| Some(Churn::of_policy(pattern, key?)))
            }
            key if key.starts_with(&boundaries::PREFIX) => {
                boundaries::parse(self).map(|(name, ..)| Churn::of(&name))
            }
            [NAME | HOME, _, rest @ ..] => {
                halves(rest).map(|(topic, channel)| Churn::of_queue(topic, channel))
            }
            _ => None,
        };
        churn.unwrap_or(Churn::Lasting)
    }
}

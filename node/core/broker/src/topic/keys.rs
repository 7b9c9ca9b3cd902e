//! The keys that a topic remembers for `dedupe`, and whether it has room for more.

use bruit_journal::admission::Refused;
use bruit_policy::Policies;

use super::Topic;
use crate::log::{dedupe::DedupeWindow, stage::Stage};

impl Topic {
    pub(super) fn follow_dedupe(&self, stage: &mut Stage, policies: &Policies) {
        stage.follow(policies.dedupe(self.name().as_str()), &self.shared.secret, &self.shared.key_room);
    }

    pub(crate) fn with_dedupe(&self, change: impl FnOnce(&mut DedupeWindow)) {
        if let Some(dedupe) = &mut self.stage.lock().dedupe {
            change(dedupe);
        }
    }

    /// How many keys it remembers.
    pub(crate) fn keys(&self) -> usize {
        self.stage.lock().dedupe.as_ref().map_or(0, |dedupe| dedupe.keys())
    }

    /// Forget some keys whose window has passed. Return whether there may be more of those.
    pub(crate) fn forget_expired_keys(&self) -> bool {
        self.stage.lock().dedupe.as_mut().is_some_and(|dedupe| dedupe.forget_expired(self.shared.clock.now()))
    }

    /// Whether `dedupe` has room for more keys, beside its own and those that a home has `inherited`. Costs one relaxed load
    /// while the node has room.
    ///
    /// # Errors
    /// It has not.
    pub fn check_keys(&self, inherited: usize) -> Result<(), Refused> {
        let room = &self.shared.key_room;
        if !room.is_full() {
            return Ok(());
        }
        self.forget_expired_keys();
        let keys = self.keys() + inherited;
        if !room.refuses(keys) {
            return Ok(());
        }
        // Clients of NSQ's protocol tell the code from the words up to "is full".
        let why = format!(
            "quota for the keys of dedupe is full: {} has {keys}, and publishes resume as they expire; shorten the window, \
             or raise --max-memory",
            self.name()
        );
        Err(Refused::Full(why.into()))
    }
}

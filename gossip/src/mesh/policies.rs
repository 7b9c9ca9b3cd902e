//! Changes of several policies at once, and the defaults of queues.

use std::collections::BTreeMap;

use super::{Mesh, spread::NewsId};
use crate::{Excerpt, Name, NewsKey, Now, PolicyEdit, catalogue::defaults::Widen, packet::Item};

/// Most notes of defaults in an excerpt, which has to fit one message. Exchanges bring the rest.
pub(super) const EXCERPTED_MAX: usize = 10_000;

impl Mesh {
    /// Change policies, each given by its pattern and key, under one stamp. Tell the others.
    pub fn edit_policies(&mut self, now: Now, edits: &BTreeMap<(&str, &str), PolicyEdit<'_>>, by: &str) {
        let stamp = self.catalogue.stamp_of_change(now);
        for (name, edit) in edits {
            for note in self.catalogue.edit_policy(stamp, *name, *edit, by) {
                if let Some(key) = NewsKey::of_written(&note) {
                    self.tell(NewsId::Catalogue(key), Item::Note(&note).to_bytes());
                }
            }
        }
        self.follow_catalogue(now);
        self.spur(now);
    }

    /// Delete the defaults of a name that was just deleted here, and add that to the `news`.
    pub fn delete_defaults(&mut self, name: &Name, is_known_everywhere: bool, news: &mut Excerpt) {
        let notes = self.catalogue.delete_defaults(name, is_known_everywhere);
        news.notes.extend(notes.into_iter().take(EXCERPTED_MAX));
    }

    /// Say how to reconcile a default with an earlier value, which a node has declared without knowing of the change.
    #[must_use]
    pub fn widening_defaults(mut self, widen: Widen) -> Self {
        self.catalogue.widen_defaults_with(widen);
        self
    }

    /// Return the value of a policy, which the view may not show yet.
    #[must_use]
    pub fn policy_value(&self, pattern: &str, key: &str) -> Option<&str> {
        self.catalogue.policy_value(pattern, key)
    }

    /// Whether a default that has changed remembers this value, or does not know what it was.
    #[must_use]
    pub fn default_may_have_had(&self, pattern: &str, key: &str, value: Option<&str>) -> bool {
        self.catalogue.default_may_have_had(pattern, key, value)
    }

    /// Whether the note of a default has this value. One that nobody has set or unset has no note.
    #[must_use]
    pub fn default_is_stored(&self, pattern: &str, key: &str, value: Option<&str>) -> bool {
        self.catalogue.default_is_stored(pattern, key, value)
    }
}

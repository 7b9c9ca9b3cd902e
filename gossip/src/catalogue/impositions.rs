//! What a catalogue would do to the queues of any mesh that it is merged with.

use super::{Catalogue, notes::Note, policies::POLICY};
use crate::stamp::Stamp;

impl Catalogue {
    /// The kinds of such entries that it has, in words.
    ///
    /// A policy that was unset counts, and so does a pause that has ended, since they undo earlier ones of the other mesh.
    pub(crate) fn impositions(&self) -> Vec<&'static str> {
        let has = |is_of_kind: fn(&Note<'_>) -> bool| self.notes.all().any(|note| is_of_kind(&note));
        let has_removals =
            self.names.iter().any(|(_, name, mark)| mark.gone > Stamp::NEVER && !name.is_ephemeral())
                || self.notes.boundaries.iter().any(|(_, id, _)| id.verb.removes())
                || has(|note| note.is_order_to_empty());
        let kinds = [
            ("policies", has(|note| note.key.first() == Some(&POLICY))),
            ("pauses", has(|note| note.is_pause_or_resume())),
            ("deletions", has_removals),
        ];
        kinds.into_iter().filter_map(|(kind, is_there)| is_there.then_some(kind)).collect()
    }
}

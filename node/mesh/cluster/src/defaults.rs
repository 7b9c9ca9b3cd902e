//! Stores what an application declares, except where an old instance would undo a newer one's change and lose messages.

use bruit_gossip::Mesh;

use crate::{
    MeshHandle,
    policies::{Setting, Unset, step, write},
};

/// How a declaration is stored.
#[derive(Debug, Clone, Copy)]
pub struct Declaring {
    /// Whether defaults may go back to stricter values.
    pub is_forced: bool,
    /// Whether every member has just said the same of the queue. Otherwise a value that seems to be in force may have been replaced
    /// or deleted.
    pub is_known_everywhere: bool,
}

/// What has become of the settings of a change.
#[derive(Debug, Default)]
pub struct Stored {
    /// Those that have a new stamp.
    pub written: Vec<Setting>,
    /// Those of them that have a new value.
    pub changed: Vec<Setting>,
    /// Those of the changed ones that are only stricter than the default before, and were not forced.
    pub tightened: Vec<Setting>,
    /// Those that were left out, since they go back to a stricter value.
    pub withheld: Vec<Setting>,
    /// Whether all that was written is on this node's disk.
    pub is_saved: bool,
}

impl MeshHandle {
    /// Write the defaults of one queue into the catalogue, as one change.
    #[doc(hidden)]
    pub async fn store_defaults(&self, settings: &[Setting], by: &str, how: Declaring) -> Stored {
        // Under one lock, so that no other declaration comes between the comparison and the write.
        let stored = self.core.with_mesh(|mesh, now| {
            let stored = sort_out(mesh, settings, how);
            write(mesh, now, &stored.written, by, Unset::Remembered);
            stored
        });
        Stored { is_saved: stored.written.is_empty() || self.show_and_save(&stored.written).await, ..stored }
    }
}

fn sort_out(mesh: &Mesh, settings: &[Setting], how: Declaring) -> Stored {
    let mut stored = Stored::default();
    let mut is_repeat = how.is_known_everywhere;
    for setting in settings {
        let (Setting { pattern, key, .. }, value) = (setting, setting.value.as_deref());
        let tightening = step(mesh, setting).filter(|it| it.tightens && !how.is_forced);
        if tightening.is_some() && mesh.default_may_have_had(pattern, key, value) {
            stored.withheld.push(setting.clone());
            continue;
        }

        if mesh.policy_value(pattern, key) != value {
            stored.changed.push(setting.clone());
        }
        if tightening.is_some_and(|it| !it.relaxes) && mesh.policy_value(pattern, key).is_some() {
            stored.tightened.push(setting.clone());
        }
        is_repeat &= mesh.default_is_stored(pattern, key, value);
        // Equal values too, or an overlapping declaration would win for those alone.
        stored.written.push(setting.clone());
    }
    if is_repeat && stored.changed.is_empty() {
        stored.written.clear();
    }
    stored
}

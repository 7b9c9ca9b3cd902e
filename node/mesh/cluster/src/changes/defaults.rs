//! Stores what an application declares.
//!
//! A default that goes back to an earlier value may come from a rollback, or from an old instance that restarts during a deploy.
//! Nothing tells the two apart, so it gets a value that loses the messages of neither version.

use bruit_gossip::{Mesh, POLICY_MAX};
use bruit_policy::{is_part_of, widened};

use super::{
    Changes,
    policies::{Setting, Unset, show_and_save, step, write},
};

/// Longest name of a user who sets a policy. A default leaves room for that.
pub const BY_MAX: usize = 40;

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
    /// Those that were left out or widened, since they go back to a stricter value.
    pub withheld: Vec<Setting>,
    /// Whether all that was written is on this node's disk.
    pub is_saved: bool,
}

/// See [`MeshPolicies::store_defaults`](crate::MeshPolicies::store_defaults).
pub(crate) async fn store(changes: &Changes, settings: &[Setting], by: &str, how: Declaring) -> Stored {
    // Under one lock, so that no other declaration comes between the comparison and the write.
    let stored = changes.core.with_mesh(|mesh, now| {
        let stored = sort_out(mesh, settings, how);
        write(mesh, now, &stored.written, by, Unset::Remembered);
        stored
    });
    Stored { is_saved: stored.written.is_empty() || show_and_save(changes, &stored.written).await, ..stored }
}

/// The value of a default that drops nothing that the `present` or the `wanted` one keeps.
pub(crate) fn widen(pattern: &str, key: &str, present: Option<&str>, wanted: Option<&str>) -> Option<String> {
    widened(pattern, key, present, wanted, POLICY_MAX.saturating_sub(BY_MAX + pattern.len() + key.len()))
}

fn sort_out(mesh: &Mesh, settings: &[Setting], how: Declaring) -> Stored {
    let mut stored = Stored::default();
    let mut is_repeat = how.is_known_everywhere;
    for setting in settings {
        let (Setting { pattern, key, .. }, value) = (setting, setting.value.as_deref());
        let tightening = step(mesh, setting).filter(|it| it.tightens && !how.is_forced);
        let present = mesh.policy_value(pattern, key);
        let is_joined = value.zip(present).is_some_and(|(value, present)| is_part_of(value, present));
        if tightening.is_some() && (is_joined || mesh.default_may_have_had(pattern, key, value)) {
            stored.withheld.push(setting.clone());
            let wider = Setting { value: widen(pattern, key, present, value), ..setting.clone() };
            if wider.value.as_deref() != present {
                stored.changed.push(wider.clone());
                stored.written.push(wider);
            }
            continue;
        }

        if present != value {
            stored.changed.push(setting.clone());
        }
        if tightening.is_some_and(|it| !it.relaxes) && present.is_some() {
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

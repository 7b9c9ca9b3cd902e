//! Reads the [records of bindings](bruit_policy::amqp::former) that were removed while a node may not have heard of them.

use bruit_gossip::{Policy, View};
use bruit_policy::amqp::{
    former::{FORMER_BINDINGS, FormerBinding, pattern_of},
    is_binding,
};
use bruit_wire::MeshMs;

/// Each of those in a view, with the time of its removal.
pub fn former_bindings(view: &View) -> impl Iterator<Item = (FormerBinding, MeshMs)> {
    let firsts = view.policies_naming(FORMER_BINDINGS).map(|it| it.key.as_str());
    firsts
        .filter(|key| FormerBinding::key_of_part(key) == Some(key))
        .filter_map(|key| former_binding(view, key))
}

/// The one with this key, if all its parts have arrived.
pub fn former_binding(view: &View, key: &str) -> Option<(FormerBinding, MeshMs)> {
    let pattern = pattern_of(FORMER_BINDINGS);
    let former = FormerBinding::read(key, |key| Some(view.policy(&pattern, key)?.value.as_str()))?;
    Some((former, view.policy(&pattern, key)?.set_ms))
}

/// Whether a `route` is a binding that was made at this time, and has been removed since.
pub(super) fn has_record(view: &View, route: &Policy, bound_ms: MeshMs) -> bool {
    let Policy { pattern, key, value, .. } = route.clone();
    let former = FormerBinding { route: bruit_policy::Policy { pattern, key, value }, bound_ms };
    is_binding(&route.value) && view.policy(&pattern_of(FORMER_BINDINGS), &former.key()).is_some()
}

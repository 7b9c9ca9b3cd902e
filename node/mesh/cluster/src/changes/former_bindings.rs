//! Reads the [records of bindings](bruit_policy::amqp::former) that were removed while a node may not have heard of them.

use std::collections::BTreeSet;

use bruit_gossip::{Policy, View};
use bruit_policy::amqp::former::{FORMER_BINDINGS, FormerBinding, pattern_of};
use bruit_wire::MeshMs;

use super::{
    Changes,
    late_policies::NextView,
    policy_changes::{OwedBinding, PolicyChange, PolicyChanges},
};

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

impl Changes {
    /// An entry for each binding of which this node learns only from its record. The `differing` policies may be any.
    pub(super) fn missed_bindings<'a>(
        &self,
        differing: impl Iterator<Item = &'a Policy>,
        next: &NextView<'_>,
        list: &PolicyChanges,
    ) -> Vec<PolicyChange> {
        let keys = BTreeSet::from_iter(differing.filter_map(|it| FormerBinding::key_of_part(&it.key)));
        let news = keys.into_iter().filter(|key| former_binding(next.old, key).is_none());
        let records = news.filter_map(|key| former_binding(next.new, key));

        let missed = |(FormerBinding { route, bound_ms }, unbound_ms): (FormerBinding, MeshMs)| {
            // This side of a partition may have made the same binding, earlier or later.
            let is_in_force = next.old.policy(&route.pattern, &route.key).is_some();
            let own_ms = next.old.policy_history(&route.pattern, &route.key).last().filter(|_| is_in_force);
            if own_ms.is_some_and(|own| own <= bound_ms)
                || list.has_followed(&route.pattern, &route.key, bound_ms)
            {
                return None;
            }
            Some(PolicyChange {
                pattern: route.pattern,
                key: route.key,
                before: None,
                set_ms: bound_ms,
                binding: Some(OwedBinding { value: route.value, bound_ms }),
                owed_from: Some(self.core.broker.late_news().moment_before(next.greatest_age_ms(bound_ms))),
                is_dated: false,
                followed_by_ms: None,
                followed_by_stamp: Some(own_ms.map_or(unbound_ms, |own| own.min(unbound_ms))),
                followed_at: None,
                heard_at: next.now.elapsed,
            })
        };
        records.filter_map(missed).collect()
    }
}

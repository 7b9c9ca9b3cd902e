//! Orders the steps of an import so that every message takes its old routes, its new ones, or both. Pure.
//!
//! Nodes take one change at a time. So all new routes are added before any old one goes. A route whose condition changes is both
//! at once, and its new form is first added under a spare key, as a *bridge*.

use std::collections::BTreeSet;

use bruit_policy::{STORE, is_route, is_source};

use super::{Definitions, Step};

/// Ends the key of a bridge.
const BRIDGE: &str = ":~";

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Phase {
    Policies,
    AddRoutes,
    /// Before the channels, with which it is refused.
    StopStoring,
    Queues,
    ChangeRoutes,
    RemoveRoutes,
    /// After the routes, which would create their targets again.
    Prune,
}

pub(super) fn without_gaps(steps: Vec<Step>, now: &Definitions, wanted: &Definitions) -> Vec<Step> {
    // An import that was interrupted may have left some.
    let existing = now.policies.iter().flat_map(|(pattern, keys)| keys.keys().map(move |key| (pattern, key)));
    let left = existing.filter(|(pattern, key)| is_bridge(key) && !wanted.has_policy(pattern, key));
    let mut bridges = BTreeSet::from_iter(left.map(|(pattern, key)| (pattern.clone(), key.clone())));

    // Some policies are unset to make way for others, and keep their place.
    let last_set = steps.iter().rposition(|step| matches!(step, Step::Policy { value: Some(_), .. }));
    let mut phased = Vec::new();
    for (at, step) in steps.into_iter().enumerate() {
        let phase = match &step {
            Step::Queue { verb: "delete", .. } => Phase::Prune,
            Step::Queue { .. } => Phase::Queues,
            Step::Policy { key, value: None, .. } if is_bridge(key) => continue,
            Step::Policy { key, value: None, .. } if is_route(key) => Phase::RemoveRoutes,
            Step::Policy { pattern, key, value } if is_route(key) && now.has_policy(pattern, key) => {
                let key = format!("{key}{BRIDGE}");
                bridges.insert((pattern.clone(), key.clone()));
                phased.push((
                    Phase::AddRoutes,
                    Step::Policy { pattern: pattern.clone(), key, value: value.clone() },
                ));
                Phase::ChangeRoutes
            }
            Step::Policy { key, .. } if is_route(key) => Phase::AddRoutes,
            // Unsetting it may turn storing off too, so that happens while both sets of routes apply.
            Step::Policy { key, value, .. } if key == STORE && value.as_deref() != Some("on") => {
                Phase::StopStoring
            }
            Step::Policy { .. } if Some(at) > last_set => Phase::Prune,
            Step::Policy { .. } => Phase::Policies,
        };
        phased.push((phase, step));
    }
    let removals = bridges.into_iter().map(|(pattern, key)| Step::Policy { pattern, key, value: None });
    phased.extend(removals.map(|step| (Phase::RemoveRoutes, step)));

    phased.sort_by_key(|(phase, _)| *phase);
    for steps in phased.chunk_by_mut(|(one, _), (other, _)| one == other) {
        if steps[0].0 == Phase::AddRoutes {
            downstream_first(steps);
        }
    }
    phased.into_iter().map(|(_, step)| step).collect()
}

/// A new route with a condition takes messages away from `otherwise`. So the routes that lead on from its target come first.
fn downstream_first(mut rest: &mut [(Phase, Step)]) {
    loop {
        let sources =
            BTreeSet::from_iter(rest.iter().filter_map(|(_, step)| Some(step.ends()?.0.to_owned())));
        let patterns = Vec::from_iter(sources.iter().filter(|source| source.contains('*')));
        let leads_on = |(_, step): &(Phase, Step)| {
            step.ends().is_some_and(|(own, target)| {
                sources.contains(target) || patterns.iter().any(|it| *it != own && is_source(it, target))
            })
        };
        rest.sort_by_cached_key(leads_on);
        match rest.partition_point(|it| !leads_on(it)) {
            // Nothing is left but rings.
            0 => return,
            ready => rest = &mut rest[ready..],
        }
    }
}

fn is_bridge(key: &str) -> bool {
    is_route(key) && key.ends_with(BRIDGE)
}

impl Definitions {
    fn has_policy(&self, pattern: &str, key: &str) -> bool {
        self.policies.get(pattern).is_some_and(|keys| keys.contains_key(key))
    }
}

impl Step {
    /// Whether it only adds or removes a bridge, which users need not hear of.
    pub(super) fn is_bridge(&self) -> bool {
        matches!(self, Self::Policy { key, .. } if is_bridge(key))
    }

    /// The source and the target of a route.
    fn ends(&self) -> Option<(&str, &str)> {
        let Self::Policy { pattern, key, .. } = self else { return None };
        Some((pattern, key.split(':').nth(1)?))
    }
}

#[cfg(test)]
mod tests {
    use super::{super::steps, *};

    fn order(now: &str, wanted: &str, prune: bool) -> Vec<String> {
        let [now, wanted] = [now, wanted].map(|text| Definitions::parse(text).unwrap());
        without_gaps(steps(&now, &wanted, prune), &now, &wanted).iter().map(Step::says).collect()
    }

    #[test]
    fn nothing_old_goes_before_all_that_is_new_applies() {
        let now = "topics.old = {}\npolicies.a = { 'route:old' = 'all', 'route:c' = 'all' }";
        let wanted = "[policies]\n'*' = { store = 'off' }\na = { 'route:b' = 'all', 'route:c' = 'otherwise' }\nb = { 'route:d' = 'all' }";
        let expected = [
            r#"set route:c:~="otherwise" for a"#,
            r#"set route:d="all" for b"#,
            r#"set route:b="all" for a"#,
            r#"set store="off" for *"#,
            r#"set route:c="otherwise" for a"#,
            "unset route:old for a",
            "unset route:c:~ for a",
            "delete old",
        ];
        assert_eq!(order(now, wanted, true), expected);
    }

    #[test]
    fn the_next_import_removes_the_bridge_of_an_interrupted_one() {
        let now = "policies.a = { 'route:b' = 'all', 'route:b:~' = 'all' }";
        for prune in [false, true] {
            assert_eq!(order(now, "policies.a = { 'route:b' = 'all' }", prune), ["unset route:b:~ for a"]);
        }
    }
}

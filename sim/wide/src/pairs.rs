//! Which pairs of policies, protocols and commands have met in one channel. A sweep says nothing about the others.

use std::{collections::BTreeSet, fmt};

use bruit_plans::plan::Plan;
use bruit_policy::ARRANGEMENTS;

/// Each in the order of the alphabet.
#[derive(Default)]
pub(crate) struct Pairs(BTreeSet<(String, String)>);

impl Pairs {
    pub(crate) fn of(plan: &Plan) -> Self {
        Self(plan.channels.iter().flat_map(|queue| Self::among(&plan.features(queue)).0).collect())
    }

    /// Those that nodes accept. A channel can have only one arrangement.
    fn all() -> Self {
        let mut all = Self::among(&Plan::all_features());
        all.0.retain(|(one, other)| ![one, other].iter().all(|it| ARRANGEMENTS.contains(&it.as_str())));
        all
    }

    fn among(features: &BTreeSet<String>) -> Self {
        let all = features.iter().flat_map(|one| features.iter().map(move |other| (one, other)));
        Self(
            all.filter(|(one, other)| one < other).map(|(one, other)| (one.clone(), other.clone())).collect(),
        )
    }

    pub(crate) fn add(&mut self, other: &Self) {
        self.0.extend(other.0.iter().cloned());
    }

    fn undrawn(&self) -> Vec<(String, String)> {
        Self::all().0.difference(&self.0).cloned().collect()
    }
}

/// A table of the pairs that are not among these.
impl fmt::Display for Pairs {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let undrawn = self.undrawn();
        writeln!(f, "NEVER DRAWN: {} of {} pairs", undrawn.len(), Self::all().0.len())?;
        for row in undrawn.chunk_by(|one, next| one.0 == next.0) {
            let partners = Vec::from_iter(row.iter().map(|(_, partner)| partner.as_str()));
            writeln!(f, "{:15} with {}", row[0].0, partners.join(", "))?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{faults::Size, recipe::Recipe};

    /// The names come from the node's own list, so this fails for a new policy until plans draw it.
    #[test]
    fn every_policy_protocol_and_command_is_drawn_with_every_other() {
        let mut drawn = Pairs::default();
        assert!(bruit_policy::KEYS.iter().all(|(key, _)| drawn.to_string().contains(key)));
        for seed in 1..=600 {
            drawn.add(&Pairs::of(&Recipe::of(Size::Short).plan(seed).unwrap()));
        }
        assert!(drawn.undrawn().is_empty(), "draw these in combined.rs:\n{drawn}");
    }
}

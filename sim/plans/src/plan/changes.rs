//! The policies that a plan's faults change.

use std::iter::once;

use bruit_fetch::escaped;
use bruit_policy::{Policies, Policy, plain_key};

use super::Plan;
use crate::fault::Fault;

impl Plan {
    /// What `set` and `declare` ask for. An empty value removes a policy.
    pub fn changes(&self) -> impl Iterator<Item = &Policy> {
        self.faults.iter().flat_map(Fault::steps).flat_map(|step| &step.policies)
    }

    /// Those that are about one policy of a topic or `topic/channel`, or about its default.
    pub fn changes_of(&self, queue: &str, key: &str) -> impl Iterator<Item = &Policy> {
        self.changes().filter(move |it| it.pattern == queue && plain_key(&it.key) == key)
    }

    /// Its first policies, and then each value that faults give to one of a topic or `topic/channel`, by itself.
    pub(crate) fn stages(&self, queue: &str, key: &str) -> impl Iterator<Item = Policies> {
        let changed = self.changes_of(queue, key).map(|it| Policies::new(once(it.clone())));
        once(Policies::new(self.policies.iter().cloned())).chain(changed)
    }

    /// The requests that set its policies again. They leave alone what faults of their own change and keep the record of.
    pub fn lasting_policies(&self) -> impl Iterator<Item = &String> {
        let names = |it: &Policy| format!("?pattern={}&key={}&", escaped(&it.pattern), escaped(&it.key));
        let changed = Vec::from_iter(self.changes().map(names).chain(["&key=expire&".to_owned()]));
        let policies = self.setup.iter().filter(|target| target.starts_with("/policies/"));
        policies.filter(move |target| !changed.iter().any(|it| target.contains(it)))
    }

    /// Those of them that set the defaults of a topic or `topic/channel`.
    pub fn lasting_defaults(&self, queue: &str) -> impl Iterator<Item = &String> {
        let names = format!("?pattern={}&key=default", escaped(queue));
        self.lasting_policies().filter(move |target| target.contains(&names))
    }

    /// Whether some node has a policy in its settings, where no request removes it.
    pub(crate) fn is_in_settings(&self, policy: &Policy) -> bool {
        (0..self.nodes.len()).any(|node| self.config_of(node).policies.contains(policy))
    }
}

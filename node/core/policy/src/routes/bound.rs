//! Bindings of AMQP as routes. Pure.

use bruit_wire::{TopicName, amqp::hash};

use super::{Route, When, is_route};
use crate::{
    Policy,
    amqp::{Binding, POLICY_MAX},
    carried::AMQP_PREFIX,
};

impl Binding {
    /// The route that it is. Its key depends only on `target` and on `identity`, which tells it from other bindings of the two.
    ///
    /// # Errors
    /// The pattern or the headers do not fit into a policy, or a topic can have no route.
    pub fn route(&self, source: &TopicName, target: &TopicName, identity: &str) -> Result<Policy, String> {
        let policy = Route::bound(source.as_str(), target.as_str(), Self::Any, &hash(identity))?.to_policy();
        let room = POLICY_MAX - policy.pattern.len() - policy.key.len();
        Ok(Policy { value: self.within(room)?.value(), ..policy })
    }
}

impl Policy {
    /// Whether it is a binding, or another of AMQP's declarations.
    pub fn is_of_amqp(&self) -> bool {
        let is_binding = || Route::of(self).is_ok_and(|route| matches!(route.when, When::Bound(_)));
        self.key.starts_with(AMQP_PREFIX) || (is_route(&self.key) && is_binding())
    }
}

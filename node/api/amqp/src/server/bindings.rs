//! Bindings between names that the whole mesh has. Each is a route.

use std::time::Duration;

use amq_protocol::types::FieldTable;
use bruit_broker::millis;
use bruit_cluster::policies::Setting;
use bruit_gossip::View;
use bruit_policy::{Policy, Route, When, amqp::Binding, is_route};
use bruit_queues::Author;
use bruit_wire::TopicName;

use super::Server;
use crate::{
    arguments::Settings,
    codec::{Code, Result},
    name::Name,
};

/// After this long, the barrier of a route is over.
const SETTLED_AFTER: Duration = Duration::from_secs(10);
/// How long a binding waits for an auto-delete exchange that was about to go.
const RESTORED_WITHIN: Duration = Duration::from_secs(2);

/// A binding as a client has described it, without its target.
pub(crate) struct Wanted {
    pub(crate) source: Name,
    pub(crate) binding: Binding,
    /// Tells it from all others between the same two names.
    pub(crate) identity: String,
    pub(crate) has_alternate: bool,
    is_auto_delete: bool,
}

impl Wanted {
    pub(crate) fn new(source: Name, settings: &Settings, key: &str, arguments: &FieldTable) -> Result<Self> {
        let (binding, identity) = settings.binding(key, arguments)?;
        Ok(Self {
            source,
            binding,
            identity,
            has_alternate: settings.alternate().is_some(),
            is_auto_delete: settings.is_auto_delete(),
        })
    }

    pub(crate) fn route(&self, target: &TopicName) -> Result<Policy> {
        let route = self.binding.route(&self.source.topic, target, &self.identity);
        route.map_err(|why| Code::PreconditionFailed.because(why))
    }
}

/// The route that a policy is.
pub(crate) fn route_in(policy: &bruit_gossip::Policy) -> Option<Route> {
    let bruit_gossip::Policy { pattern, key, value, .. } =
        Some(policy).filter(|it| is_route(&it.key))?.clone();
    Route::of(&Policy { pattern, key, value }).ok()
}

/// The same if that is a binding.
pub(crate) fn binding_in(policy: &bruit_gossip::Policy) -> Option<Route> {
    route_in(policy).filter(|route| matches!(route.when, When::Bound(_)))
}

/// The bindings that lead to a topic. This looks at every policy.
pub(crate) fn bindings_to<'a>(
    view: &'a View,
    target: &'a TopicName,
) -> impl Iterator<Item = &'a bruit_gossip::Policy> {
    let candidates = view.policies().filter(|it| it.key.contains(target.as_str()));
    candidates.filter(|it| binding_in(it).is_some_and(|route| route.target == *target))
}

pub(crate) fn unset(policy: &bruit_gossip::Policy) -> Setting {
    Setting::new(&policy.pattern, &policy.key, None)
}

/// The exchanges from which some of these settings take a binding.
pub(crate) fn sources_of(settings: &[Setting]) -> Vec<TopicName> {
    let mut sources = Vec::from_iter(
        settings.iter().filter(|it| is_route(&it.key)).filter_map(|it| it.pattern.parse().ok()),
    );
    sources.dedup();
    sources
}

impl Server {
    /// Return once every live node follows a route.
    pub(crate) async fn set_route(
        &self,
        exchange: &TopicName,
        route: &Policy,
        did: &str,
        author: &Author,
    ) -> Result {
        let (node, names) = (self.node(), [(route.pattern.as_str(), route.key.as_str())]);
        let view = node.mesh.view();
        let known = view.policy(&route.pattern, &route.key).filter(|it| it.value == route.value);
        let Some(known) =
            known.filter(|it| binding_in(it).is_some_and(|it| !self.queues.router.is_left_over(&it)))
        else {
            self.check_members()?;
            return self.change_policies(exchange, &[Setting::of(route)], did, author).await;
        };

        let is_for_node =
            binding_in(known).is_some_and(|it| bruit_wire::amqp::node_of(it.target.as_str()).is_some());
        if is_for_node {
            // Only this node sets it, under its turn.
        } else if self.may_be_behind() {
            // It may have been unbound beyond a partition.
            node.mesh.policies().renew_policies(&names).await;
        } else if node.broker.clock().mesh_ms().since(known.set_ms) < millis(SETTLED_AFTER) {
            // Whoever has set it may still be waiting for the others.
            node.mesh.policies().spread_policies(&names).await;
        }
        Ok(())
    }

    pub(crate) async fn bind(
        &self,
        wanted: &Wanted,
        (target, name): (&TopicName, &Name),
        author: &Author,
    ) -> Result {
        let did = format!("bound the {name} to the {}", wanted.source);
        self.set_route(&wanted.source.topic, &wanted.route(target)?, &did, author).await?;
        if self.keeps_source(wanted).await {
            return Ok(());
        }
        self.unbind(wanted, (target, name), author).await?;
        Err(wanted.source.not_found())
    }

    /// After a binding was made: whether its exchange stays. A node that is [deleting](Self::delete_unbound) that for its lack of
    /// bindings either finds this one and declares the exchange again, or has taken the declaration away by now.
    pub(crate) async fn keeps_source(&self, wanted: &Wanted) -> bool {
        let exists = || self.exchange_settings(&wanted.source).is_some();
        if wanted.is_auto_delete && !exists() {
            self.queues.until(RESTORED_WITHIN, exists).await;
        }
        !wanted.is_auto_delete || exists()
    }

    pub(crate) async fn unbind(
        &self,
        wanted: &Wanted,
        (target, name): (&TopicName, &Name),
        author: &Author,
    ) -> Result {
        // One that could not be made is not there.
        let Ok(route) = wanted.route(target) else { return Ok(()) };
        let view = self.node().mesh.view();
        let Some(known) = view.policy(&route.pattern, &route.key) else { return Ok(()) };
        let did = format!("unbound the {name} from the {}", wanted.source);
        self.change_policies(&wanted.source.topic, &self.removal_of(&[known], &did).await, &did, author)
            .await?;
        self.delete_unbound(vec![wanted.source.topic.clone()], author).await;
        Ok(())
    }
}

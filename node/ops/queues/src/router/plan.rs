//! Decides which topics get which messages of a publish. Nothing is stored yet.

use std::{collections::BTreeMap, sync::Arc};

use bruit_broker::{Admit, Broker, Charge, millis};
use bruit_cluster::MeshHandle;
use bruit_gossip::{Name, NodeId};
use bruit_homes::Mode;
use bruit_journal::admission::Refused;
use bruit_policy::{Policies, Reached, Route, TARGETS_MAX, TooWide, When};
use bruit_wire::{TopicName, amqp, human::grouped, refusal::Code};

use super::{Destination, Message, PublishKind, PublishRouter, exclusive::Targets};

pub(super) struct Plan {
    pub(super) source: TopicName,
    /// Those by which it was made.
    pub(super) policies: Arc<Policies>,
    pub(super) parts: Vec<Part>,
    /// What may be for the exclusive queues of each node.
    pub(super) for_nodes: BTreeMap<NodeId, Targets>,
    /// The messages that none of the `parts` takes for good.
    pub(super) unrouted: Vec<usize>,
    /// See [`Accepted::targets`](super::Accepted::targets).
    pub(super) targets: Option<usize>,
}

/// What one topic gets of a publish.
pub(super) struct Part {
    pub(super) destination: Destination,
    pub(super) role: Role,
    pub(super) mode: Mode,
    pub(super) charge: Charge,
    /// Which of the messages, in order.
    pub(super) indexes: Vec<usize>,
}

/// Why a topic gets messages.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Role {
    /// The publisher has named it.
    Own,
    /// A route leads to it.
    Target,
    /// It only routes, but this node may not know all its routes. See [`late`](super::late).
    Kept,
}

/// Whether a topic stores what reaches it. One with channels always does, since their consumers wait for it.
pub fn stores(broker: &Broker, mesh: &MeshHandle, policies: &Policies, topic: &TopicName) -> bool {
    policies.stores(topic.as_str())
        || amqp::node_of(topic.as_str()).is_some()
        || broker.topic(topic.as_str()).is_some_and(|topic| !topic.channels().is_empty())
        || !mesh.view().channels(topic.as_str()).is_empty()
}

impl PublishRouter {
    /// # Errors
    /// There would be too many copies, or a topic without a home would refuse its part.
    pub(super) fn plan(
        &self,
        own: Destination,
        kind: PublishKind,
        charge: Charge,
        messages: &[Message<'_>],
    ) -> Result<Plan, Refused> {
        let policies = self.broker.policies();
        let source = own.name().clone();
        if let Destination::Here(topic) = &own {
            // Also if it only routes.
            topic.check_quotas(charge)?;
        }
        let mut reached = self.reach(&policies, &source, messages)?;
        let dropped = unrouted(&reached).len();
        let for_nodes = take_for_nodes(&mut reached);

        let is_queue = matches!(kind, PublishKind::Queue | PublishKind::FifoQueue);
        let (stored, unrouted, dropped) = match kind {
            _ if is_queue || reached[0].stores => (Vec::from_iter(0..messages.len()), Vec::new(), 0),
            PublishKind::Moved => (unrouted(&reached), Vec::new(), 0),
            _ => (Vec::new(), unrouted(&reached), dropped),
        };
        let mut parts = Vec::new();
        if !stored.is_empty() {
            parts.push(Part {
                destination: own,
                role: Role::Own,
                mode: kind.mode(),
                charge,
                indexes: stored,
            });
        }
        let own_is_stored = !parts.is_empty();
        for it in reached {
            if it.stores && it.by.is_some() {
                let charge =
                    if shares_quotas(&policies, it.topic, &source) { charge } else { Charge::Exempt };
                parts.push(Part { charge, ..self.copy_to(it.topic, it.messages, messages)? });
            } else if !it.stores
                && (it.by.is_some() || !own_is_stored)
                && let Some(topic) = self.keeper(it.topic)
            {
                parts.push(Part::new(Destination::Here(topic), Role::Kept, it.messages, messages));
            }
        }
        // Messages that are only moved were acknowledged long ago. Copies may have more headers than were sent.
        for part in parts.iter().filter(|part| part.role == Role::Target && charge == Charge::Publish) {
            let contents = part.indexes.iter().map(|index| messages[*index].0);
            self.check(part.destination.name()).of_any_size().messages(contents).map_err(|why| match why
                .refusal()
                .index
            {
                Some(at) => part.explain(why.at(part.indexes[at])),
                None => part.explain(why),
            })?;
        }
        self.check_room(&parts, messages, Admit::Client)?;

        self.count_dropped(&source, dropped);
        let targets = parts.iter().filter(|part| part.role == Role::Target).count();
        let targets = policies.is_routed(source.as_str()).then_some(targets + for_nodes.len());
        Ok(Plan { parts, for_nodes, unrouted, targets, source, policies })
    }

    /// Whether the topics without a home would take their parts.
    pub(super) fn check_room(
        &self,
        parts: &[Part],
        messages: &[Message<'_>],
        admit: Admit,
    ) -> Result<(), Refused> {
        let longest = messages.iter().map(|(_, delay)| millis(*delay)).max().unwrap_or(0);
        parts.iter().filter(|part| !part.has_home()).try_for_each(|part| {
            self.check(part.destination.name())
                .room(admit, part.charge, longest)
                .map_err(|why| part.explain(why))
        })
    }

    /// The topics that messages get to, beginning with the `source`.
    pub(super) fn reach<'a>(
        &self,
        policies: &'a Policies,
        source: &'a TopicName,
        messages: &[Message<'_>],
    ) -> Result<Vec<Reached<'a>>, Refused> {
        let contents = messages.iter().map(|(content, _)| *content);
        let is_storing = |topic: &TopicName| stores(&self.broker, &self.mesh, policies, topic);
        let mut reached = policies.route_within(source, contents.clone(), is_storing, self.max_routed);
        // That is rare, and asking for each route of each message would be slow.
        let is_left_over = |route: &Route| self.is_left_over(route);
        if reached.iter().flatten().any(|it| it.by.is_some_and(is_left_over)) {
            reached = policies.route_without(is_left_over, source, contents, is_storing, self.max_routed);
        }
        reached.map_err(|too_wide| {
            let (limit, refusal) = match too_wide {
                TooWide::Topics => {
                    (format!("{} topics", grouped(TARGETS_MAX as f64)), Code::TooManyCopies.into())
                }
                TooWide::Bytes => (
                    format!("{} MiB", self.max_routed >> 20),
                    Code::TooManyCopies.with_limit(self.max_routed as u64),
                ),
            };
            let advice = "publish less at once, or use channels to fan out";
            let why =
                format!("the routes of {source} would copy this publish to more than {limit}: {advice}");
            Refused::coded(refusal, &why)
        })
    }

    /// Whether a route is the binding of an AMQP queue that has been deleted since. It is about to be unset, and must not make a
    /// topic without consumers meanwhile. A later binding shows that the queue is back, even if this node has yet to hear of that.
    pub fn is_left_over(&self, route: &Route) -> bool {
        if !matches!(route.when, When::Bound(_)) {
            return false;
        }
        let view = self.mesh.view();
        if !view.channel_was_deleted(route.target.as_str(), amqp::CHANNEL) {
            return false;
        }
        let (policy, queue) = (route.to_policy(), Name::channel(route.target.clone(), amqp::channel()));
        view.policy(&policy.pattern, &policy.key)
            .is_none_or(|it| it.set_ms <= view.last_deletion(&queue).ms())
    }

    pub(super) fn copy_to(
        &self,
        target: &TopicName,
        indexes: Vec<usize>,
        all: &[Message<'_>],
    ) -> Result<Part, Refused> {
        let destination = self.destination(target, Charge::Exempt).map_err(|why| in_target(target, why))?;
        Ok(Part::new(destination, Role::Target, indexes, all))
    }

    fn count_dropped(&self, source: &TopicName, dropped: usize) {
        if dropped > 0
            && let Some(topic) = self.broker.topic(source.as_str())
            && topic.count_unrouted(dropped as u64)
            // An exchange without a binding is nothing to warn of.
            && amqp::Kind::of(source.as_str()) != Some(amqp::Kind::Exchange)
        {
            tracing::warn!(
                count = topic.stats().unrouted_count,
                "messages to {source} are dropped: it has store=off, and no route takes them. A route with --otherwise would"
            );
        }
    }
}

impl Part {
    fn new(destination: Destination, role: Role, indexes: Vec<usize>, all: &[Message<'_>]) -> Self {
        debug_assert!(
            indexes.is_sorted_by(|one, next| one < next),
            "a topic gets each message once, in order"
        );
        let has_one_delay = indexes.windows(2).all(|pair| all[pair[0]].1 == all[pair[1]].1);
        let mode = if has_one_delay { Mode::Together } else { Mode::Each };
        Self { destination, role, mode, charge: Charge::Exempt, indexes }
    }

    pub(super) const fn has_home(&self) -> bool {
        matches!(self.destination, Destination::Home(_))
    }

    /// The error for the publisher if the topic refuses this part.
    pub(super) fn explain(&self, why: Refused) -> Refused {
        if self.role == Role::Target { in_target(self.destination.name(), why) } else { why }
    }
}

/// Whether all quotas of a route's `target` are also those of the `source`. Any other must not refuse the source's publishes: whoever
/// owns the target could then stop them.
fn shares_quotas(policies: &Policies, target: &TopicName, source: &TopicName) -> bool {
    policies
        .quotas_of(target.as_str())
        .all(|quota| policies.quotas_of(source.as_str()).any(|own| own == quota))
}

/// Take out the targets that stand for exclusive queues.
pub(super) fn take_for_nodes(reached: &mut Vec<Reached<'_>>) -> BTreeMap<NodeId, Targets> {
    let mut parts = BTreeMap::<_, Targets>::new();
    reached.retain_mut(|it| {
        let Some(node) = amqp::node_of(it.topic.as_str()).filter(|_| it.by.is_some()) else { return true };
        parts
            .entry(NodeId::new(node))
            .or_default()
            .push((it.topic.clone(), std::mem::take(&mut it.messages)));
        false
    });
    parts
}

/// The indexes of the messages that no topic but their own would store.
pub(super) fn unrouted(reached: &[Reached<'_>]) -> Vec<usize> {
    let mut is_routed = vec![false; reached[0].messages.len()];
    let copies = reached[1..].iter().filter(|it| it.stores).flat_map(|it| &it.messages);
    copies.for_each(|index| is_routed[*index] = true);
    (0..is_routed.len()).filter(|index| !is_routed[*index]).collect()
}

/// The publisher may never have heard of the topic that refuses.
fn in_target(target: &TopicName, why: Refused) -> Refused {
    match why {
        Refused::Exiting | Refused::Draining => why,
        _ => Refused::coded(why.refusal(), &format!("{why}, in the topic {target} to which a route leads")),
    }
}

//! The routes by which exchanges pass their messages to this node, for its exclusive queues.
//!
//! An exchange has one such route to a node, for all messages, and that stays for a while after the last binding. Celery makes and
//! deletes a queue for each `inspect`, and so changes the catalogue only once.
//!
//! Only an exchange with an alternate needs a route for each binding: a publisher's node has to know whether any queue takes a message.

use std::{collections::BTreeMap, time::Duration};

use bruit_gossip::{MemberState, NodeId};
use bruit_policy::Policy;
use bruit_queues::Author;
use bruit_wire::{TopicName, amqp};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use super::{
    Server,
    bindings::unset,
    peers::{Doubtful, Question},
};
use crate::codec::Result;

/// How long a route stays without a binding.
pub(crate) const LINGER: Duration = Duration::from_secs(600);

/// A route to this node: its exchange, and the key of its policy.
pub(crate) type RouteName = (TopicName, String);

#[derive(Default)]
pub(crate) struct Interests(Mutex<BTreeMap<RouteName, Interest>>);

struct Interest {
    bindings: usize,
    /// When it may go, if it has no binding by then.
    until: Instant,
}

/// Whether any exclusive queue of a node is bound to an exchange.
#[derive(Serialize, Deserialize)]
pub(crate) struct IsLinked(TopicName);

impl Question for IsLinked {
    type Answer = bool;
    const PATH: &str = "/amqp/is-linked";

    async fn answer(&self, server: &Server) -> bool {
        server.queues.router.is_linked(&amqp::bound_at(server.node().mesh.node_id().bits(), &self.0))
    }
}

impl Interests {
    /// Count a binding that needs a route.
    pub(crate) fn add(&self, route: &RouteName) {
        let mut all = self.0.lock();
        all.entry(route.clone())
            .or_insert_with(|| Interest { bindings: 0, until: Instant::now() })
            .bindings += 1;
    }

    pub(crate) fn remove(&self, route: &RouteName, linger: Duration) {
        if let Some(interest) = self.0.lock().get_mut(route) {
            *interest =
                Interest { bindings: interest.bindings.saturating_sub(1), until: Instant::now() + linger };
        }
    }

    /// Note a route that the catalogue has. Unless this node knows it, it is from before its start, and may be needed in a moment.
    pub(crate) fn adopt(&self, route: RouteName, linger: Duration) {
        self.0
            .lock()
            .entry(route)
            .or_insert_with(|| Interest { bindings: 0, until: Instant::now() + linger });
    }

    pub(crate) fn all(&self) -> Vec<RouteName> {
        self.0.lock().keys().cloned().collect()
    }

    fn is_over(&self, route: &RouteName) -> bool {
        self.0.lock().get(route).is_some_and(|it| it.bindings == 0 && it.until <= Instant::now())
    }

    /// Forget a route if nothing needs it any more, and return whether that was so.
    fn end(&self, route: &RouteName) -> bool {
        let mut all = self.0.lock();
        all.get(route).is_some_and(|it| it.bindings == 0 && it.until <= Instant::now())
            && all.remove(route).is_some()
    }
}

impl Server {
    /// Have the live nodes follow a route that has been [counted](Interests::add).
    pub(crate) async fn show_interest(
        &self,
        exchange: &TopicName,
        route: &Policy,
        did: &str,
        author: &Author,
    ) -> Result {
        let _turn = self.turn(exchange).await;
        self.set_route(exchange, route, did, author).await
    }

    /// Unset a route if its time has come.
    pub(crate) async fn end_interest(&self, route: &RouteName, author: &Author) -> Result {
        if !self.interests.is_over(route) {
            return Ok(());
        }
        let (exchange, key) = route;
        let _turn = self.turn(exchange).await;
        let view = self.node().mesh.view();
        let is_over = self.interests.end(route);
        let Some(known) = view.policy(exchange.as_str(), key).filter(|_| is_over) else { return Ok(()) };
        let did = format!("ended the bindings of this node's exclusive queues to {exchange}");
        // A queue that has gone is owed nothing.
        let removal = match self.queues.router.has_ended_links(&amqp::bound_at(view.me().bits(), exchange)) {
            true => self.removal_of(&[known], &did).await,
            false => vec![unset(known)],
        };
        self.change_policies(exchange, &removal, &did, author).await
    }

    /// Whether any of these nodes may have an exclusive queue that is bound to an exchange.
    pub(crate) async fn is_linked_at(&self, nodes: &[NodeId], exchange: &TopicName) -> bool {
        // One that is down may only be cut off.
        let view = self.node().mesh.view();
        let may_run = |it: &NodeId| {
            *it == view.me() || view.member(*it).is_some_and(|it| it.state != MemberState::Left)
        };
        let nodes = Vec::from_iter(nodes.iter().copied().filter(may_run));
        let answers = self.ask(&nodes, &IsLinked(exchange.clone()), Doubtful::Ask).await;
        answers.silent.is_some() || answers.said.into_values().any(|is_linked| is_linked)
    }
}

//! Keeps two nodes from having exclusive queues of the same name, at the cost of one request to one node.
//!
//! Each name has a *registrar*: the live node that rendezvous hashing chooses for it. That remembers who has claimed the name, in
//! memory only. When the members change, each node claims its names again, and a queue that finds its name taken then has lost a race.
//! A registrar that does not respond holds nobody up.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use bruit_gossip::{Member, NodeId};
use bruit_wire::TopicName;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

use super::{
    Server,
    lookup::{Find, Seen},
    peers::{Doubtful, Question},
};
use crate::name::Name;

/// How often a claim may find that the holder before it has given the name up.
const ATTEMPTS: usize = 3;

/// One queue with a name. The number tells it from the next one at its node.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Holder {
    pub(crate) node: NodeId,
    pub(crate) number: u64,
}

/// What this node remembers as a registrar, by [`Name::topic`].
#[derive(Default)]
pub(crate) struct Claims(Mutex<Table>);

#[derive(Default)]
struct Table {
    holders: BTreeMap<TopicName, Holder>,
    /// How many were left when those of absent nodes were last dropped.
    pruned_to: usize,
}

/// One life of a registrar.
pub(crate) type Registrar = (NodeId, u64);

pub(crate) enum Claimed {
    At(Registrar),
    /// The registrar has not responded.
    NotYet,
    Taken,
}

/// Answered by another holder, if there is one.
#[derive(Serialize, Deserialize)]
pub(crate) struct Claim {
    name: TopicName,
    holder: Holder,
    /// One that is known to have given the name up.
    replaces: Option<Holder>,
}

#[derive(Serialize, Deserialize)]
pub(crate) struct Release(TopicName, Holder);

impl Question for Claim {
    type Answer = Option<Holder>;
    const PATH: &str = "/amqp/claim";
    /// Celery waits a second for the replies that such a queue is for.
    const TIMEOUT: Duration = Duration::from_millis(250);

    async fn answer(&self, server: &Server) -> Option<Holder> {
        let view = server.node().mesh.view();
        let is_live = |it: &Holder| it.node == view.me() || view.member(it.node).is_some_and(Member::is_live);
        let Table { holders, pruned_to } = &mut *server.claims.0.lock();
        let is_rival = |it: &Holder| it.node != self.holder.node && Some(*it) != self.replaces && is_live(it);
        let rival = holders.get(&self.name).copied().filter(is_rival);
        if rival.is_none() {
            if holders.len() > 2 * *pruned_to {
                let live = server.live_nodes();
                // Its holder releases a name only at the registrar of that moment.
                holders.retain(|name, it| {
                    is_live(it) && view.chosen_for(name.as_str(), live.iter().copied()) == Some(view.me())
                });
                *pruned_to = holders.len().max(64);
            }
            holders.insert(self.name.clone(), self.holder);
        }
        rival
    }
}

impl Question for Release {
    type Answer = ();
    const PATH: &str = "/amqp/release";

    async fn answer(&self, server: &Server) {
        let (Self(name, holder), holders) = (self, &mut server.claims.0.lock().holders);
        if holders.get(name) == Some(holder) {
            holders.remove(name);
        }
    }
}

impl Server {
    pub(crate) fn registrar(&self, name: &Name) -> Option<Registrar> {
        let view = self.node().mesh.view();
        let node = view.chosen_for(name.topic.as_str(), self.live_nodes().into_iter())?;
        Some((node, view.member(node).map_or(0, |it| it.peer.generation)))
    }

    /// Changes whenever some name may have got another registrar.
    pub(crate) fn membership_hash(&self) -> u64 {
        let view = self.node().mesh.view();
        let live = view.members().iter().filter(|it| it.is_live());
        live.fold(0, |hash, it| hash ^ it.peer.id.bits().wrapping_mul(it.peer.generation.wrapping_mul(2) | 1))
    }

    /// Claim the name of a queue that this node has made already. Of two that race, the second one then finds the first.
    pub(crate) async fn claim(&self, name: &Name, holder: Holder) -> Claimed {
        let Some(registrar) = self.registrar(name) else { return Claimed::NotYet };
        let mut claim = Claim { name: name.topic.clone(), holder, replaces: None };
        for _ in 0..ATTEMPTS {
            let rival = match self.ask_one(registrar.0, &claim, Doubtful::Skip).await {
                None => return Claimed::NotYet,
                Some(None) => return Claimed::At(registrar),
                Some(Some(rival)) => rival,
            };
            match self.ask_one(rival.node, &Find::of(name), Doubtful::Ask).await {
                Some(Seen::Nothing | Seen::Shared) => claim.replaces = Some(rival),
                Some(Seen::Exclusive) | None => break,
            }
        }
        Claimed::Taken
    }

    /// Nobody waits for this: the next claim would ask the holder.
    pub(crate) fn release(self: &Arc<Self>, name: &Name, holder: Holder, (registrar, _): Registrar) {
        let (server, release) = (Arc::clone(self), Release(name.topic.clone(), holder));
        self.node().env.background.spawn(Box::pin(async move {
            server.ask_one(registrar, &release, Doubtful::Ask).await;
        }));
    }
}

//! What nodes ask each other for AMQP. A question may arrive twice.

use std::{
    collections::BTreeMap,
    sync::Arc,
    time::{Duration, UNIX_EPOCH},
};

use bruit_cluster::ask::{INTERACTIVE, NodeName};
use bruit_gossip::{Member, MemberState, NodeId};
use bruit_wire::Capability;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize, de::DeserializeOwned};

use super::Server;

pub(crate) trait Question: Serialize + DeserializeOwned + Send + Sync {
    type Answer: Serialize + DeserializeOwned + Send;
    /// A question whose form changes gets a new path.
    const PATH: &str;
    const TIMEOUT: Duration = INTERACTIVE;

    fn answer(&self, server: &Server) -> impl Future<Output = Self::Answer> + Send;
}

/// What the nodes have said.
pub(crate) struct Answers<T> {
    pub(crate) said: BTreeMap<NodeId, T>,
    /// A node that was to be asked, and has not responded.
    pub(crate) silent: Option<NodeName>,
}

/// Whether to ask a node that has missed its last deadline.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Doubtful {
    Ask,
    /// It counts as silent at once. It is asked all the same, so that it is heard again when it is back.
    Skip,
}

impl Server {
    /// The live members that speak AMQP, this one among them.
    pub(crate) fn live_nodes(&self) -> Vec<NodeId> {
        let view = self.node().mesh.view();
        let others =
            view.members().iter().filter(|it| it.is_live() && it.peer.id != view.me()).map(|it| it.peer.id);
        others.filter(|it| !view.lacks(*it, Capability::Amqp)).chain([view.me()]).collect()
    }

    /// Whether a member is down, and so may only be cut off.
    pub(crate) fn lacks_a_member(&self) -> bool {
        self.node().mesh.view().members().iter().any(|it| it.state == MemberState::Down)
    }

    /// Whether a change may have been made that this node has not heard of.
    pub(crate) fn may_be_behind(&self) -> bool {
        let mesh = &self.node().mesh;
        let is_in_touch =
            |it: &Member| it.state == MemberState::Alive && !mesh.questions().is_silent(it.peer.id);
        !mesh.members().has_settled() || !mesh.view().members().iter().all(is_in_touch)
    }

    /// Ask nodes concurrently. This one may be among them.
    pub(crate) async fn ask<Q: Question>(
        &self,
        nodes: &[NodeId],
        question: &Q,
        doubtful: Doubtful,
    ) -> Answers<Q::Answer> {
        let mesh = &self.node().mesh;
        let (view, questions) = (mesh.view(), mesh.questions());
        let others = nodes.iter().filter(|it| **it != view.me()).filter_map(|it| view.member(*it));
        let (skipped, asked): (Vec<&Member>, Vec<_>) = others
            .filter(|it| it.is_live())
            .partition(|it| doubtful == Doubtful::Skip && questions.is_silent(it.peer.id));
        skipped.iter().for_each(|member| self.starts.probe(self, member));

        let peers = asked.iter().map(|it| it.peer).collect();
        let own = async { if nodes.contains(&view.me()) { Some(question.answer(self).await) } else { None } };
        let (answers, own) =
            tokio::join!(biased; questions.call(peers, (Q::PATH, question), Q::TIMEOUT), own);
        let mut said =
            BTreeMap::from_iter(answers.into_iter().filter_map(|(node, it)| Some((node, it.ok()?))));
        said.extend(own.map(|answer| (view.me(), answer)));

        let silent = nodes.iter().find(|node| !said.contains_key(node));
        let silent = silent
            .map(|&node| view.member(node).map_or(NodeName { node, host: String::new() }, NodeName::of));
        Answers { said, silent }
    }

    /// Ask one node. `None` if it does not respond.
    pub(crate) async fn ask_one<Q: Question>(
        &self,
        node: NodeId,
        question: &Q,
        doubtful: Doubtful,
    ) -> Option<Q::Answer> {
        self.ask(&[node], question, doubtful).await.said.remove(&node)
    }
}

/// When a node has started, as a timestamp of its messages. A crash forgets attempts, so an older one may have been delivered.
#[derive(Serialize, Deserialize)]
pub(super) struct Started;

impl Question for Started {
    type Answer = i64;
    const PATH: &str = "/amqp/started";

    async fn answer(&self, server: &Server) -> i64 {
        let since_epoch = server.node().started.duration_since(UNIX_EPOCH).unwrap_or_default();
        i64::try_from(since_epoch.as_nanos()).unwrap_or(i64::MAX)
    }
}

/// What members have answered to [`Started`].
#[derive(Default)]
pub(crate) struct Starts {
    /// Each with the generation that it is of.
    known: Mutex<BTreeMap<NodeId, (u64, i64)>>,
    /// Held while a silent node is asked for nothing but a sign of life.
    probing: Arc<tokio::sync::Mutex<()>>,
}

impl Starts {
    /// The timestamp below which a message of an `owner` may have been delivered, whatever its attempts say.
    pub(crate) async fn of(&self, server: &Server, owner: NodeId) -> i64 {
        let view = server.node().mesh.view();
        if owner == view.me() {
            return Started.answer(server).await;
        }
        // A replica serves it.
        let Some(member) = view.member(owner).filter(|_| view.serves_itself(owner)) else { return i64::MAX };
        let generation = member.peer.generation;
        if let Some((_, started)) = self.known.lock().get(&owner).filter(|(known, _)| *known == generation) {
            return *started;
        }

        let answer = server.ask_one(owner, &Started, Doubtful::Skip).await;
        let started = answer.unwrap_or_else(|| server.node().broker.clock().timestamp());
        let mut known = self.known.lock();
        known.retain(|node, _| view.member(*node).is_some());
        known.insert(owner, (generation, started));
        started
    }

    fn probe(&self, server: &Server, member: &Member) {
        let Ok(probing) = Arc::clone(&self.probing).try_lock_owned() else { return };
        let (mesh, peer) = (server.node().mesh.clone(), member.peer);
        server.node().env.background.spawn(Box::pin(async move {
            mesh.questions().call::<i64>(vec![peer], (Started::PATH, &Started), Started::TIMEOUT).await;
            drop(probing);
        }));
    }
}

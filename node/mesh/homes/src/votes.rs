//! Asks the nodes whether they agree that this one is a topic's home, or appoints one.
//!
//! Gossip cannot tell which side of a partition is the larger: a node that is being cut off sees the others go one by one, and
//! when they are back it has yet to hear what they have decided. So only responses count.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use bruit_broker::WhenAlone;
use bruit_cluster::{ask::NORMAL, fan_out::FanOut};
use bruit_gossip::{Home, MemberState, NodeId, View};
use bruit_wire::TopicName;

use crate::{
    asking,
    messages::{Claim, Request},
    node::Node,
    quorum::Voters,
};

/// What is said of a node that lacks the votes.
pub(crate) const OUTVOTED: &str = "reaches too few of the nodes that keep copies. That ends when they are back, or with bruit \
                                   members --forget for those that are gone";

/// Whether this node's settings let each side of a partition have a home.
pub(crate) fn is_waived(node: &Node) -> bool {
    node.broker.commits().outbox.config().when_alone == WhenAlone::Accept
}

pub(crate) fn voters(node: &Node) -> Voters {
    let missing = node.mesh.members().missing_keepers();
    let (view, mut voters) = (node.mesh.view(), Voters { all: missing.clone(), absent: missing });
    for member in view.members().iter().filter(|it| view.serves_itself(it.peer.id)) {
        let id = member.peer.id;
        if view.storage(id).is_none_or(|disk| disk.holds_copies) {
            voters.all.insert(id);
            voters.absent.extend((member.state != MemberState::Alive).then_some(id));
        }
    }
    voters
}

/// What to add to the sentence that no replica has taken over from a home.
pub(crate) fn hint(node: &Node) -> String {
    let voters = voters(node);
    let is_outvoted = !is_waived(node) && !voters.may_begin(&(&voters.all - &voters.absent));
    if is_outvoted { format!(": this node {OUTVOTED}") } else { String::new() }
}

pub(crate) fn claim(view: &View, topic: &TopicName) -> Claim {
    let term = view.home(topic.as_str()).and_then(Home::current);
    Claim { topic: topic.clone(), term: term.map(|it| (it.number, it.node)) }
}

/// Whether this node may begin the next terms of topics whose homes are away, or that have none.
pub(crate) async fn may_begin<'a>(node: &Arc<Node>, topics: impl IntoIterator<Item = &'a TopicName>) -> bool {
    let (voters, view) = (voters(node), node.mesh.view());
    let live = BTreeSet::from_iter(voters.all.iter().copied().filter(|it| view.serves_itself(*it)));
    let claims = Vec::from_iter(topics.into_iter().map(|topic| claim(&view, topic)));
    let is_enough = |agreed: &BTreeSet<NodeId>| voters.may_begin(agreed);
    is_waived(node) || (is_enough(&live) && is_enough(&poll(node, &live, &claims, NORMAL, is_enough).await))
}

/// Ask nodes until those that have agreed are enough, or all have had their time. Return those.
pub(crate) async fn poll(
    node: &Arc<Node>,
    asked: &BTreeSet<NodeId>,
    claims: &[Claim],
    patience: Duration,
    is_enough: impl Fn(&BTreeSet<NodeId>) -> bool,
) -> BTreeSet<NodeId> {
    let view = node.mesh.view();
    // A node without implied homes cannot be asked, so gossip has to do.
    let is_taken_for_granted =
        |it: &NodeId| *it == view.me() || (view.predates_implied_homes(*it) && view.serves_itself(*it));
    let (mut agreed, others): (BTreeSet<NodeId>, BTreeSet<NodeId>) =
        asked.iter().copied().partition(is_taken_for_granted);
    if is_enough(&agreed) {
        return agreed;
    }

    let question = Arc::new(Request::Vote(claims.to_vec()));
    let ask_one = |other| {
        let (node, question) = (Arc::clone(node), Arc::clone(&question));
        async move { asking::ask(&node, other, &question, patience).await.unwrap_or(false).then_some(other) }
    };
    let jobs = Vec::from_iter(others.into_iter().map(ask_one));
    let mut votes = FanOut::start(|job| node.env.spawn_until(&node.exit, job), jobs);
    while !is_enough(&agreed)
        && let Some(vote) = votes.next_result().await
    {
        agreed.extend(vote);
    }
    agreed
}

/// This node's vote. It objects if the `asker` has missed a term, or would replace a home that is alive and well.
pub(crate) fn agrees(node: &Node, asker: NodeId, claims: &[Claim]) -> bool {
    let view = node.mesh.view();
    let is_well =
        |home| view.member(home).is_some_and(|it| it.state == MemberState::Alive) && view.serves_itself(home);
    claims.iter().all(|Claim { topic, term }| {
        let known = claim(&view, topic).term;
        let number = |term: Option<(u64, NodeId)>| term.map(|(number, _)| number);
        let is_informed = known == *term || number(known) < number(*term);
        is_informed && term.is_none_or(|(_, home)| home == asker || !is_well(home))
    })
}

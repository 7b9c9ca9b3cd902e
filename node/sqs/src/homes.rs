//! Gives a FIFO queue a new [home](crate::home) when its own has gone, and lets its newer messages through once the older
//! ones are finished.
//!
//! Every node compares the homes with the mesh again and again, and acts only where it is the one to do so.

use std::{
    collections::{BTreeMap, BTreeSet},
    io,
    sync::Arc,
    time::Duration,
};

use bruit_broker::{Gate, Policy, RangeSet, Topic};
use bruit_cluster::ask::NORMAL;
use bruit_gossip::{Member, NodeId, View};
use bruit_wire::{TopicName, nsq::MessageView};
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use crate::{
    api::{Api, Inherited},
    content::GROUP,
    error::{Kind, Result},
    home::{HOME, Home},
    name::CHANNEL,
    peers::{self, Question, Reply},
    store::home_of,
};

const INTERVAL: Duration = Duration::from_millis(200);
/// How long a home has to be no member before it is replaced without a copy. A replica takes over sooner.
const UNKNOWN_FOR: Duration = Duration::from_secs(10);
/// How many reads a search for the oldest message takes at most, each of twice as many messages, and their size in bytes.
const SEARCH_STEPS: u32 = 12;
const SEARCH_BYTES: usize = 256 * 1024;

pub(crate) async fn tend(api: Arc<Api>) {
    let mut unknown_since = BTreeMap::new();
    loop {
        let view = api.next_round(INTERVAL, HOME).await;
        if !api.node().mesh.has_settled() {
            continue;
        }
        let homes = homes(&view);
        let nodes = BTreeSet::from_iter(homes.iter().map(|(_, home)| home.node));
        unknown_since.retain(|node, _| nodes.contains(node) && view.member(*node).is_none());
        for node in nodes.iter().filter(|node| view.member(**node).is_none()) {
            unknown_since.entry(*node).or_insert_with(Instant::now);
        }

        let is_forgotten =
            |node| unknown_since.get(&node).is_some_and(|since: &Instant| since.elapsed() >= UNKNOWN_FOR);
        let successors = nodes
            .iter()
            .filter_map(|node| Some((*node, successor(&api, &view, *node, is_forgotten(*node))?)));
        let successors = BTreeMap::from_iter(successors);
        let moved = homes
            .iter()
            .filter_map(|(topic, home)| Some((topic, home, home.passed_to(*successors.get(&home.node)?))));
        let moved = Vec::from_iter(moved);
        for (topic, before, after) in &moved {
            tracing::info!("the FIFO queue {topic} moves from {} to {}", before.node, after.node);
        }
        change(&api, moved).await;

        open_gates(&api, &homes).await;
        forget_inherited(&api, &homes);
    }
}

fn homes(view: &View) -> Vec<(TopicName, Home)> {
    let home = |policy: &bruit_gossip::Policy| {
        let (topic, _) = policy.pattern.split_once('/').filter(|(_, channel)| *channel == CHANNEL)?;
        Some((TopicName::new(topic).ok()?, Home::parse(&policy.value)?))
    };
    view.policies().filter(|policy| policy.key == HOME).filter_map(home).collect()
}

/// The node that takes the place of a `home`, if this node is the one to say so.
fn successor(api: &Api, view: &View, home: NodeId, is_forgotten: bool) -> Option<NodeId> {
    let (node, me) = (api.node(), view.me());
    let is_fit = |member: &&Member| {
        let about = member.about.as_ref().filter(|about| about.tcp_port != 0);
        view.serves_itself(member.peer.id)
            && about.is_some_and(|about| !about.draining)
            && !peers::is_older(view, member)
    };
    let mut fit = view.members().iter().filter(is_fit).map(|member| member.peer.id);

    if home == me {
        // A drained node takes no more sends. It chooses a node that has its deduplication ids, if there is one.
        let replicas = node.broker.is_draining().then(|| node.replication.replicas())?;
        return fit.find(|id| {
            *id != me && (replicas.is_empty() || replicas.iter().any(|it| it.node == *id && it.complete))
        });
    }
    if view.serves_itself(home) {
        return None;
    }
    let first_replica =
        view.failover_nodes(home).chain(view.orphaned_replicas(home)).next().map(|member| member.peer.id);
    let is_mine = match node.replication.serves(home) {
        true => first_replica.is_none_or(|first| first == me),
        false => is_forgotten && first_replica.is_none() && fit.next() == Some(me),
    };
    is_mine.then_some(me)
}

/// Set homes, unless they have changed since they were looked at.
async fn change(api: &Api, changes: Vec<(&TopicName, &Home, Home)>) {
    let view = api.node().mesh.view();
    let current = changes.into_iter().filter(|(topic, before, after)| {
        *before != after && home_of(&view, topic.as_str()).as_ref() == Some(before)
    });
    let policy = |(topic, _, after): (_, _, Home)| Policy {
        pattern: format!("{topic}/{CHANNEL}"),
        key: HOME.to_owned(),
        value: after.to_string(),
    };
    // They hold even if they cannot be saved, and gossip brings them back after a restart.
    api.node().mesh.set_policies(current.map(policy).collect(), "").await;
}

/// Asks which of the unfinished messages that a node stores are the oldest.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct Oldest {
    topics: Vec<TopicName>,
    /// These answer for their own messages, so copies of those do not count.
    asked: BTreeSet<NodeId>,
}

#[derive(Serialize, Deserialize)]
pub(crate) struct OldestTerms {
    /// The term of the oldest one, for each topic. `u64::MAX` if there is none.
    terms: Vec<u64>,
    /// The nodes of which it has copies.
    owners: Vec<NodeId>,
}

impl Question for Oldest {
    type Answer = OldestTerms;
    const PATH: &str = "/sqs/oldest";
    const TIMEOUT: Duration = NORMAL;

    async fn answer(self, api: &Api) -> Result<OldestTerms> {
        let (broker, mut terms) = (&api.node().broker, Vec::new());
        for topic in &self.topics {
            let mut oldest = u64::MAX;
            for part in broker.stored_parts(topic) {
                let is_asked =
                    part.key().owner().is_some_and(|owner| self.asked.contains(&NodeId::new(owner)));
                if !is_asked {
                    let term = oldest_term(&part, &broker.unfinished_in(&part, CHANNEL)).await;
                    oldest = oldest.min(term.map_err(|why| Kind::ServiceUnavailable.because(why))?);
                }
            }
            terms.push(oldest);
        }
        Ok(OldestTerms { terms, owners: broker.replica_owners().into_iter().map(NodeId::new).collect() })
    }
}

/// The term of the first of the `unfinished` messages that belongs to a group, or `u64::MAX`.
///
/// Other protocols can publish to the queue's topic too, at any node. Those messages have no place in any order. If they counted as
/// of the first term, a steady flow of them would hold the queue back for ever.
async fn oldest_term(part: &Topic, unfinished: &RangeSet) -> io::Result<u64> {
    let mut next = 0;
    // Mostly the first one decides.
    for count in (0..SEARCH_STEPS).map(|step| 1 << step) {
        let Some((first, _)) = unfinished.within(next, u64::MAX).next() else { return Ok(u64::MAX) };
        let browsed = part.browse(first, count, SEARCH_BYTES).await?;
        if browsed.next == first {
            return Ok(u64::MAX);
        }
        let frames = browsed.messages.iter().filter(|(sequence, _)| unfinished.contains(*sequence));
        let mut messages = frames.filter_map(|(_, frame)| MessageView::parse_frame(frame));
        if let Some(message) = messages.find(|message| message.headers.get(GROUP).is_some()) {
            return Ok(Gate::term_of(message.headers));
        }
        next = browsed.next;
    }
    // One of the first term may lie behind all these.
    Ok(1)
}

/// Let later terms through in the queues whose home this node is. Only the word of every node counts: silence proves nothing.
async fn open_gates(api: &Api, homes: &[(TopicName, Home)]) {
    let view = api.node().mesh.view();
    let gated = Vec::from_iter(homes.iter().filter(|(_, home)| home.node == view.me() && home.holds_back()));
    if gated.is_empty() {
        return;
    }
    // One whose disk has failed would go on reporting what its replica has finished since.
    let others = Vec::from_iter(peers::others(api).into_iter().filter(|peer| view.serves_itself(peer.id)));
    let asked = BTreeSet::from_iter(others.iter().map(|peer| peer.id).chain([view.me()]));
    let question =
        Oldest { topics: gated.iter().map(|(topic, _)| topic.clone()).collect(), asked: asked.clone() };
    let Ok(mine) = question.clone().answer(api).await else { return };
    let mut answers = vec![mine];
    for reply in peers::ask_all(api, others, &question).await.into_values() {
        match reply {
            Reply::Answered(Ok(answer)) if answer.terms.len() == gated.len() => answers.push(answer),
            Reply::Older => {}
            _ => return,
        }
    }

    let is_accounted_for = |node: &NodeId| {
        asked.contains(node)
            || view.member(*node).is_none()
            || answers.iter().any(|answer| answer.owners.contains(node))
    };
    let known = gated.iter().enumerate().filter(|(_, (_, home))| home.former.iter().all(is_accounted_for));
    let opened = known.map(|(place, (topic, home))| {
        (topic, home, home.opened_to(answers.iter().map(|answer| answer.terms[place]).min().unwrap_or(0)))
    });
    change(api, opened.collect()).await;
}

/// Free the deduplication ids of earlier terms once they have run out, or this node is no longer the home.
fn forget_inherited(api: &Api, homes: &[(TopicName, Home)]) {
    let Ok(mut all) = api.inherited.try_lock() else { return };
    let (node, now_ms) = (api.node(), api.node().env.wall_ms());
    let own = BTreeSet::from_iter(
        homes.iter().filter(|(_, home)| home.node == node.mesh.node_id()).map(|(topic, _)| topic.as_str()),
    );
    all.retain(|topic, _| own.contains(topic.as_str()));
    for inherited in all.values_mut().filter(|it| !it.messages.is_empty() && it.until_ms < now_ms) {
        *inherited = Arc::new(Inherited { messages: BTreeMap::new(), ..**inherited });
    }
}

//! Gives a topic a new home when its own has gone, or is about to.
//!
//! Every node compares the homes with the mesh again and again, and acts only where it is the one to do so:
//!
//! | the home | who begins the next term | for whom |
//! |---|---|---|
//! | is drained, or stops | the home | a replica that stays, and has all its messages |
//! | has a full disk | the home | a node with room, since it can still tell that one its keys |
//! | is down, or its disk has failed | the replica that serves its messages | itself |
//! | has no replica, and was forgotten or has left nothing of the topic | the first node that is fit | a node of the home's region, or itself |
//! | shares its term with another node | the one of them that counts | itself |
//!
//! To end the term of another node takes a [vote](votes).

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use bruit_control::Extent;
use bruit_gossip::{Home, HomeChange, NodeId, Term, View};
use bruit_wire::TopicName;
use tokio::time::{Instant, sleep, timeout};

use crate::{
    fifo_migration,
    home_term::HomeTerms,
    node::{Node, fit, holds_copies, home_near, is_full, is_steward, share_region, storing, with_room},
    votes,
};

/// The pause between two looks, and after how long to look again although the mesh has not changed.
const INTERVAL: Duration = Duration::from_millis(50);
const RECHECK: Duration = Duration::from_millis(250);
/// How long a home has to be away before it is replaced without a copy. A replica takes over sooner.
const UNKNOWN_FOR: Duration = Duration::from_secs(10);
/// How long a topic has to stay deleted before its terms are forgotten. One that is made again meanwhile goes on with them.
const DELETED_FOR: Duration = Duration::from_secs(60);

/// Since when something has been so without a break.
struct Since<K>(BTreeMap<K, Instant>);

impl<K: Ord> Since<K> {
    fn note(&mut self, now: impl Iterator<Item = K>) {
        let before = std::mem::take(&mut self.0);
        self.0.extend(now.map(|key| {
            let since = before.get(&key).copied().unwrap_or_else(Instant::now);
            (key, since)
        }));
    }

    fn has_lasted(&self, key: &K, time: Duration) -> bool {
        self.0.get(key).is_some_and(|since| since.elapsed() >= time)
    }
}

pub(crate) async fn tend(home_terms: Arc<HomeTerms>) {
    let node = &home_terms.node;
    let (mut away, mut deleted) = (Since(BTreeMap::new()), Since(BTreeMap::new()));
    let (mut scanned, mut fifo_queues) = (Arc::new(View::empty(node.mesh.node_id())), Vec::new());
    loop {
        // Read the count before the view, so that no newer view is missed.
        let (shown, view) = (node.mesh.views_shown(), node.mesh.view());
        if !view.has_policies_of(&scanned) {
            fifo_queues = fifo_migration::fifo_queues(&view);
        }
        scanned = view;
        fifo_migration::migrate(node, &fifo_queues);

        let (view, policies) = (node.mesh.view(), node.broker.policies());
        let homes = || view.homes().filter(|(topic, _)| policies.has_home(topic.as_str()));
        away.note(
            homes().filter_map(|(_, home)| Some(home.current()?.node).filter(|it| !view.serves_itself(*it))),
        );
        deleted
            .note(view.homes().map(|(topic, _)| topic).filter(|it| view.was_deleted(it.as_str())).cloned());
        let has_started = node.mesh.members().has_started();
        if has_started && !node.is_leaving() {
            let next = homes().filter_map(|(topic, home)| {
                Some((topic.clone(), successor(node, &view, &away, topic, home)?))
            });
            let is_own = |(topic, _): &(TopicName, NodeId)| {
                current(&view, topic).is_some_and(|it| it.node == view.me())
            };
            let (own, of_others) = next.partition(is_own);
            node.begin_terms(own).await;
            replace(node, &view, of_others).await;
            hold_own_topics(node);
            forget_deleted(node, &view, &deleted).await;
        }

        let has_keys = home_terms.tidy();
        let has_homes = view.homes().next().is_some();
        let is_pending = !away.0.is_empty()
            || !deleted.0.is_empty()
            || (has_homes && (!has_started || node.broker.intake().is_draining()));
        drop((view, policies));
        match (is_pending, has_keys) {
            (true, _) => drop(timeout(RECHECK, node.mesh.view_after(shown)).await),
            (_, true) => drop(timeout(UNKNOWN_FOR, node.mesh.view_after(shown)).await),
            _ => node.mesh.view_after(shown).await,
        }
        sleep(INTERVAL).await;
    }
}

/// Begin terms in the place of homes that are away in `view`, if a majority agrees.
async fn replace(node: &Arc<Node>, view: &View, mut next: Vec<(TopicName, NodeId)>) {
    if next.is_empty() || !votes::may_begin(node, Vec::from_iter(next.iter().map(|(topic, _)| topic))).await {
        return;
    }
    let now = node.mesh.view();
    next.retain(|(topic, _)| {
        let term = current(view, topic).filter(|term| current(&now, topic) == Some(*term));
        term.is_some_and(|term| !now.serves_itself(term.node)) && !node.is_leaving()
    });
    node.begin_terms(next).await;
}

fn current(view: &View, topic: &TopicName) -> Option<Term> {
    view.home(topic.as_str())?.current()
}

/// The node that begins the next term, if this node is the one to say so.
fn successor(
    node: &Node,
    view: &View,
    away: &Since<NodeId>,
    topic: &TopicName,
    home: &Home,
) -> Option<NodeId> {
    let (me, current) = (view.me(), home.current()?.node);
    if current == me {
        return match node.broker.intake().is_draining() {
            // Nothing else would end the term of a node that has no replicas.
            true if node.replication.replicas().is_empty() => heir(view, |_| true),
            true => replica_as_heir(node, view, Extent::History),
            false => {
                let roomier = is_full(view, me).then(|| {
                    home_near(view, topic, me).or_else(|| view.chosen_for(topic.as_str(), with_room(view)))
                });
                roomier.flatten().or(home.is_contested().then_some(me))
            }
        };
    }
    if !away.0.contains_key(&current) || view.serves_itself(current) {
        return None;
    }

    // Nodes come back from an outage in any order, and the first one may only have begun to copy.
    if node.mesh.members().expected_members().contains(&current) {
        return None;
    }

    let first_replica = view
        .failover_nodes(current)
        .chain(view.orphaned_replicas(current))
        .map(|member| member.peer.id)
        .next();
    if node.replication.serves(current) {
        return first_replica.is_none_or(|first| first == me).then_some(me);
    }

    // A sidecar that finds nobody is cut off, and not the last node of its mesh.
    if !node.mesh.members().has_settled() && !holds_copies(view, me) {
        return None;
    }

    // A member that has had the topic may come back with messages and keys that nobody else has.
    let has_had_topic =
        view.member(current).is_some_and(|it| !it.is_live() && view.missed(current, topic.as_str()));
    let may_have_keys = node.broker.policies().dedupe(topic.as_str()).is_some();
    let is_awaited = has_had_topic && (may_have_keys || !node.has_left_nothing(view, current));
    let has_waited =
        away.has_lasted(&current, UNKNOWN_FOR) || node.mesh.departures().was_written_off(current);
    (!is_awaited && has_waited && first_replica.is_none() && fit(view).next() == Some(me))
        .then(|| home_near(view, topic, current).unwrap_or(me))
}

/// The node to which this one passes a home, among those that `would_do`.
fn heir(view: &View, would_do: impl Fn(&NodeId) -> bool) -> Option<NodeId> {
    let others =
        storing(view).map(|member| member.peer.id).filter(|it| *it != view.me() && !view.is_stopping(*it));
    // The publishers are likely to be in this region.
    others.filter(would_do).min_by_key(|other| !share_region(view, view.me(), *other))
}

fn replica_as_heir(node: &Node, view: &View, extent: Extent) -> Option<NodeId> {
    let replicas = node.replication.heirs(extent);
    heir(view, |other| replicas.contains(other))
}

/// Pass this node's homes on before it stops, as far as they have heirs by now. One that never gets any stays, and its publishers
/// wait for the restart.
pub(crate) async fn hand_over(node: &Node) {
    node.begin_to_leave();
    let own = |view: &View| {
        let is_mine = |home: &Home| home.current().is_some_and(|term| term.node == view.me());
        let own = view
            .homes()
            .filter(|(topic, home)| is_mine(home) && node.replication.has_movable_home(view, topic));
        Vec::from_iter(own.map(|(topic, _)| topic.clone()))
    };
    if !node.mesh.members().has_started() || own(&node.mesh.view()).is_empty() {
        return;
    }

    // A replica that stops in this moment either is not chosen, or hears of its term before it is told that it may go.
    let _turn = node.replication.drain_turn().await;
    let view = node.mesh.view();
    let heirs = Vec::from_iter(own(&view).into_iter().filter_map(|topic| {
        let heir = replica_as_heir(node, &view, node.replication.extent_for_next_home(&topic))?;
        Some((topic, heir))
    }));
    node.begin_terms(heirs).await;
}

/// Create the topics whose home this node is. Replicas take over only for a node of which they have something.
fn hold_own_topics(node: &Node) {
    let (view, policies) = (node.mesh.view(), node.broker.policies());
    for (topic, home) in view.homes() {
        let is_mine = home.current().is_some_and(|term| term.node == view.me());
        if is_mine
            && node.broker.topic(topic.as_str()).is_none()
            && view.knows(topic.as_str())
            && policies.has_home(topic.as_str())
        {
            // The first publish will tell its client why.
            drop(node.broker.topic_or_create(topic));
        }
    }
}

async fn forget_deleted(node: &Node, view: &View, deleted: &Since<TopicName>) {
    let gone =
        view.homes().filter(|(topic, home)| deleted.has_lasted(topic, DELETED_FOR) && is_steward(view, home));
    let (mut topics, mut changes) = (Vec::new(), Vec::new());
    for (topic, home) in gone {
        let gates = home.forgetting(|_| true);
        changes.extend(
            home.terms.iter().copied().map(HomeChange::Forget).chain(gates).map(|it| (topic.clone(), it)),
        );
        topics.push(topic);
    }
    if !changes.is_empty() {
        // First this, or the terms would be read from there again.
        fifo_migration::forget(node, &topics).await;
        node.mesh.notes().change_homes(&changes);
    }
}

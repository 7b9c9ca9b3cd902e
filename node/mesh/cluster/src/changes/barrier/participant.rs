//! A node's own part in a barrier: note positions, and carry the decision out at them. The node that was asked does that too.

use std::{collections::BTreeMap, io, sync::Arc, time::Duration};

use bruit_broker::{Position, Topic};
use bruit_gossip::{BoundaryId, Name, NodeId, Verb};
use bruit_journal::ranges::RangeSet;
use bruit_wire::TopicKey;
use tokio::time::timeout;

use super::round::PREPARED_BY;
use crate::{
    changes::{
        Changes,
        barrier_messages::{Decision, Followed, Log, Prepared, Reply, encode, receive},
        follow::{beginnings, cuts},
    },
    membership::{Membership, recall},
    transport::quic::{PeerStream, STEP},
};

/// The positions that this node has noted for a command. While it exists, news of the name that comes by gossip waits.
pub(super) struct Preparation {
    changes: Arc<Changes>,
    name: Name,
    verb: Verb,
    positions: BTreeMap<TopicKey, Position>,
    /// When they were noted, by the node's monotonic clock.
    at: Duration,
}

impl Preparation {
    pub(super) fn new(changes: &Arc<Changes>, name: &Name, verb: Verb) -> Self {
        let core = &changes.core;
        changes.agenda.lock().prepare(name, verb);
        let mut positions = core.broker.positions(&name.topic, name.channel.as_ref());
        if verb == Verb::Create && changes.membership.lateness(|it, now| it.is_waiting(now)) {
            // The channel will begin with the first message. After a restart only the catalogue knows that, and news of an
            // earlier creation would otherwise bring back what has been finished.
            let own = positions.iter_mut().filter(|(key, _)| !key.is_replica());
            own.for_each(|(_, position)| position.mark = position.mark.min(1));
        }
        Self { changes: Arc::clone(changes), name: name.clone(), verb, positions, at: core.now().elapsed }
    }

    pub(super) fn report(&self) -> Prepared {
        let Self { changes, name, verb, positions, .. } = self;
        let core = &changes.core;
        let log = |(key, position): (&TopicKey, &Position)| Log {
            owner: core.owner_of(key),
            is_served: core.broker.topic_here(key.as_str()).is_some(),
            mark: position.mark,
            end: position.end,
            used: position.used.iter().collect(),
            dead_letters: position.dead_letters,
        };
        let has_it =
            |topic: &Arc<Topic>| name.channel.as_ref().is_none_or(|it| topic.channel(it.as_str()).is_some());
        let known = core.state.lock().mesh.excerpt(name, *verb);
        Prepared {
            is_held: self.topics().iter().any(has_it),
            known,
            logs: positions.iter().map(log).collect(),
            members: expected_members(&changes.membership),
        }
    }

    /// Begin the channel at the noted positions. A topic that has come since has only later messages.
    pub(super) fn begin(&self) {
        for topic in self.topics() {
            let position = self.positions.get(topic.key());
            beginnings::begin_at(
                &self.changes.membership,
                &topic,
                &self.name,
                position.map_or(0, |it| it.mark),
            );
            if let Some(position) = position {
                beginnings::give_waiting(&self.changes.core, &topic, &self.name, &position.waiting);
            }
        }
    }

    /// Drop what the queue had at the noted positions. Return how many messages that were.
    pub(super) fn cut(&self, id: BoundaryId, asked_by: &str) -> u64 {
        let Self { changes, name, verb, positions, at } = self;
        let core = &changes.core;
        if *verb == Verb::Delete {
            changes.subscriptions.lock().end(name, *at);
        }

        let mut dropped = None;
        for (key, position) in positions {
            let Some(topic) = core.broker.topic_here(key.as_str()) else {
                changes.agenda.lock().keep_position(id, key, position);
                continue;
            };
            let end = if name.channel.is_some() { position.mark } else { position.end };
            let count = cuts::cut(&topic, name, *verb, &RangeSet::from_iter([(0, end)]), position);
            *dropped.get_or_insert(0) += if core.answers_for(&topic) { count } else { 0 };
        }

        if let Some(dropped) = dropped {
            tracing::info!(
                "{}: {dropped} messages dropped, asked by {asked_by}",
                cuts::described(name, *verb)
            );
        }
        dropped.unwrap_or(0)
    }

    /// Delete the queue here with whatever it has by now.
    pub(super) fn delete(&self) {
        let broker = &self.changes.core.broker;
        let Some(topic) = broker.topic(self.name.topic.as_str()) else { return };
        match self.name.channel.as_ref().map(|name| topic.channel(name.as_str())) {
            None => broker.delete_topic(topic.name().as_str(), topic.number()),
            Some(channel) => {
                channel.and_then(|it| broker.delete_channel(&topic, it.name().as_str(), it.number()))
            }
        };
    }

    fn topics(&self) -> Vec<Arc<Topic>> {
        self.changes.core.broker.topics_named(self.name.topic.as_str())
    }
}

impl Drop for Preparation {
    fn drop(&mut self) {
        self.changes.agenda.lock().conclude(&self.name, self.verb);
        self.changes.core.woken.notify_one();
    }
}

/// Count the members, with those from before the start that are unaccounted for. The view shows one that stays away only after a
/// while, and it may have deleted a name that all others take to exist.
fn expected_members(membership: &Membership) -> usize {
    let core = &membership.core;
    let (view, is_starting) = (core.view(), core.now().elapsed < 2 * recall::PATIENCE);
    let unseen =
        membership.previous_life.members.iter().filter(|id| is_starting && view.member(**id).is_none());
    view.members().len() + unseen.filter(|id| !core.state.lock().mesh.was_written_off(**id)).count()
}

/// Take part in a creation or removal that another node was asked for.
pub(crate) async fn take_part(
    changes: &Arc<Changes>,
    sender: NodeId,
    stream: &mut PeerStream,
    name: &Name,
    verb: Verb,
) -> io::Result<Reply> {
    let core = &changes.core;
    // The catalogue has to know the queues that the broker has just made, or they would count as newer than the command.
    changes.follow_news().await;
    let preparation = Preparation::new(changes, name, verb);
    stream.send(&encode(&preparation.report())).await?;
    let Decision { id, news, asked_by } = receive(stream).await?;

    let mut followed = Followed::default();
    if let Some(id) = id.filter(|_| verb.removes()) {
        followed.messages = preparation.cut(id, &asked_by);
        changes.removal_observer.get().inspect(|observe| observe(name, verb));
    }
    if id.is_some() && verb == Verb::Delete {
        if name.is_ephemeral() {
            preparation.delete();
        } else if core.now().elapsed <= preparation.at + PREPARED_BY {
            changes.agenda.lock().deleted_in_time.insert(name.clone());
        }
    }

    let is_accepted = core.with_mesh(|mesh, now| mesh.accept_excerpt(now, sender, &news));
    changes.follow_news().await;
    if id.is_some_and(|id| id.verb == Verb::Create) {
        preparation.begin();
        changes.follow_order(name).await;
    }
    if verb == Verb::Delete {
        // Its defaults have gone too.
        timeout(STEP, changes.follow_policies()).await?;
    }
    if !preparation.positions.is_empty() {
        core.broker.settled(core.broker.barrier()).await.map_err(|why| io::Error::other(why.to_string()))?;
    }
    // A start would make the queue again from the saved catalogue. On a full disk it is deleted all the same.
    let is_deleted = id.is_some() && is_accepted && verb == Verb::Delete && !name.is_ephemeral();
    if is_deleted && !core.saves.settled_at_first_try().await {
        tracing::warn!("a change of names is not on disk yet; a crash now may undo it");
    }
    Ok(if is_accepted { Reply::Followed(followed) } else { Reply::Refused })
}

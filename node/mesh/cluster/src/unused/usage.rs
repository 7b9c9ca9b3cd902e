//! Every node's part in the policy `unused`: watching the channels, and agreeing to deletions.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use bruit_broker::Topic;
use bruit_delivery::dead_letters::{dead_letter_channel, is_dead_letter_channel};
use bruit_gossip::{Member, Name, View};
use bruit_journal::admission::Refused;
use bruit_policy::{AMQP_DEAD_LETTERS, Policies};
use tokio::sync::OwnedMutexGuard;

use super::{
    Unused,
    idleness::{Idleness, Watched},
    quorum::{Node, Voters},
    takes_dead_letters,
};
use crate::{
    core::Core,
    membership::{ask::NodeName, recall},
};

/// Why a node deletes nothing.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Hindrance {
    #[error(
        "this node reaches only {live} of the {all} nodes that keep copies. If nodes are gone for good, run `bruit members \
         --forget NODE`"
    )]
    NoMajority { live: usize, all: usize },
    #[error("this node is out of touch with its mesh, or waits for a seed")]
    OutOfTouch,
    #[error("this node's clock disagrees with its peers'. Synchronise the clocks")]
    Clock,
    #[error("{0} does not confirm that a channel is unused. Check that it responds, and has the same policy")]
    Unconfirmed(NodeName),
    #[error("the nodes take too long to respond")]
    Slow,
    #[error("this node cannot store a deletion: {0}")]
    Disk(#[from] Refused),
}

/// Count the time since the last look. If this node may be missing uses, forget all that it has counted.
pub(crate) fn look(unused: &Unused) -> Result<(), Hindrance> {
    let (view, now) = (unused.core.view(), unused.core.now().elapsed);
    check_sight(unused, &view).inspect_err(|_| unused.known.lock().idleness = None)?;

    let live = view.members().iter().filter(|it| it.is_live()).map(|it| (it.peer.id, it.peer.generation));
    let interest = |(id, generation)| {
        view.member(id).filter(|it| it.peer.generation == generation).and(view.interest(id))
    };
    unused.known.lock().idleness.get_or_insert_with(|| Idleness::new(now)).look(
        now,
        &live.collect(),
        interest,
    );
    Ok(())
}

fn check_sight(unused: &Unused, view: &View) -> Result<(), Hindrance> {
    let membership = &unused.membership;
    let voters = voters(unused, view);
    let live = voters.live.len();
    if !voters.is_majority(live) {
        return Err(Hindrance::NoMajority { live, all: live + voters.missing.len() });
    }
    let is_apart = !membership.has_settled()
        || membership.has_left()
        || membership.lateness(|it, now| it.is_waiting(now));
    if is_apart || unused.core.broker.is_unsure() {
        return Err(Hindrance::OutOfTouch);
    }
    Ok(())
}

pub(crate) fn voters(unused: &Unused, view: &View) -> Voters {
    let membership = &unused.membership;
    // The view shows a member from before the start only after a while, if that stays away.
    let is_starting = unused.core.now().elapsed < 2 * recall::PATIENCE;
    let unseen = membership
        .previous_life
        .members
        .iter()
        .copied()
        .filter(|id| is_starting && view.member(*id).is_none());
    let nodes = view.members().iter().map(|it| it.peer.id).chain(unseen).map(|id| Node {
        id,
        is_live: view.member(id).is_some_and(Member::is_live),
        keeps_copies: view.storage(id).is_none_or(|disk| disk.holds_copies),
    });
    let nodes = Vec::from_iter(nodes.filter(|it| it.is_live || !unused.core.was_written_off(it.id)));
    unused.known.lock().quorum.count(&nodes)
}

/// Find the channels under the policy, and which of them are in use here. Return how many names that has looked at.
pub(crate) fn scan(unused: &Unused, is_pushed: impl Fn(&Name) -> bool) -> usize {
    let core = &unused.core;
    let (view, policies) = (core.view(), core.broker.policies());
    let (mut all, mut in_use, mut count) = (BTreeMap::new(), Vec::new(), 0);
    for topic in view.topics() {
        let channels = view.lasting_channels(topic.as_str());
        count += 1 + channels.len();
        // Dead letters wait for a person, and so have no consumer while all is well.
        let has_dead_letters = channels.iter().any(is_dead_letter_channel);
        let sources = channels.iter().filter(|_| has_dead_letters);
        let spared = BTreeSet::from_iter(sources.filter_map(|it| dead_letter_channel(&topic, it)));

        let logs = core.broker.topics_named(topic.as_str());
        let takes_letters = takes_dead_letters(&view, &policies, topic.as_str());
        for channel in channels.into_iter().filter(|it| !spared.contains(it)) {
            if takes_letters && policies.has_wide_limit(topic.as_str(), Some(channel.as_str())) {
                continue;
            }
            let name = Name::channel(topic.clone(), channel);
            let Some(watched) = watched(core, &name) else { continue };
            if logs.iter().any(|log| is_used_in(log, &name, &policies)) || is_pushed(&name) {
                in_use.push(name.clone());
            }
            all.insert(name, watched);
        }
    }

    unused.changes.agenda.lock().in_use = in_use.iter().cloned().collect();
    // New channels count from this look.
    let _ = look(unused);
    let mut known = unused.known.lock();
    known.uses.get_or_insert_default().scan(core.now().elapsed, in_use, |name| all.contains_key(name));
    if let Some(idleness) = &mut known.idleness {
        idleness.watch(all);
    }
    count
}

/// After how long without a consumer a channel goes. `None` if it has no such limit, or must stay for now.
fn limit(core: &Core, name: &Name) -> Option<Duration> {
    let (topic, channel) = (name.topic.as_str(), name.channel.as_ref()?.as_str());
    let limit = core.broker.policies().unused(topic, channel).filter(|_| !name.is_ephemeral())?;

    // A classic nsqd says nothing of its consumers.
    let view = core.view();
    let is_at_nsqd = view.registrants().any(|it| view.holds_channel(it.peer.id, topic, channel));
    let mesh = &core.state.lock().mesh;
    let is_paused = mesh.is_paused(name) || mesh.is_paused(&Name::topic(name.topic.clone()));
    (mesh.made_ms(name).is_some() && !is_paused && !is_at_nsqd).then_some(limit)
}

/// Whether a channel has a use in this log of which no other node may know.
fn is_used_in(log: &Topic, name: &Name, policies: &Policies) -> bool {
    let Some(channel) = name.channel.as_ref().and_then(|it| log.channel(it.as_str())) else { return false };
    let stats = channel.stats();
    // A worker's lease outlasts the node that has issued it.
    let is_leased = stats.in_flight_count > 0 && stats.relay_client_count == 0;
    // A queue's dead-letter exchange goes with it, and nothing would move the letters then.
    let has_letters_to_move = || {
        policies.text(name.topic.as_str(), channel.name().as_str(), AMQP_DEAD_LETTERS).is_some()
            && dead_letter_channel(&name.topic, channel.name())
                .and_then(|dead| log.channel(dead.as_str()))
                .is_some_and(|dead| dead.unfinished() > 0)
    };
    stats.client_count > 0 || is_leased || stats.paused || log.stats().paused || has_letters_to_move()
}

fn watched(core: &Core, name: &Name) -> Option<Watched> {
    let limit = limit(core, name)?;
    Some(Watched { limit, deleted_ms: core.state.lock().mesh.deleted_ms(name) })
}

/// Whether a channel is to go by all that this node knows now.
pub(crate) fn is_due(unused: &Unused, name: &Name) -> Result<bool, Hindrance> {
    look(unused)?;
    let Some(watched) = watched(&unused.core, name) else { return Ok(false) };
    Ok(unused.known.lock().idleness.as_ref().is_some_and(|it| it.is_due(name, watched)))
}

/// This node's word that a channel is unused. While it exists, consumers wait, and then get the old channel or a new one.
pub(crate) struct Consent {
    unused: Arc<Unused>,
    name: Name,
    _turn: OwnedMutexGuard<()>,
}

impl Consent {
    /// `None` if the channel has to stay, or another node is deleting it.
    pub(crate) fn give(unused: &Arc<Unused>, name: &Name) -> Option<Self> {
        let core = &unused.core;
        let limit = limit(core, name)?;
        let turn = unused.changes.agenda.lock().turn(name).try_lock_owned().ok()?;
        let is_in_use = core.broker.topics_named(name.topic.as_str()).iter().any(|log| {
            // The link may come from a node that the asker takes to be down.
            let is_linked =
                log.channels_named(name.channel.as_ref()).iter().any(|it| it.stats().relay_client_count > 0);
            is_linked || is_used_in(log, name, &core.broker.policies())
        });

        let is_closed =
            !is_in_use && unused.known.lock().uses.as_mut()?.close(name, limit, core.now().elapsed);
        is_closed.then(|| Self { unused: Arc::clone(unused), name: name.clone(), _turn: turn })
    }
}

impl Drop for Consent {
    fn drop(&mut self) {
        if let Some(uses) = &mut self.unused.known.lock().uses {
            uses.open(&self.name);
        }
    }
}

//! Lets a channel deliver a message of a later term once those of its key from earlier terms are finished, wherever they are.
//!
//! A channel's *gate* is a note in the catalogue, and says up to which term all keys may go. The home opens it. Until then, each
//! node whose messages wait at the gate finds out by itself which keys may pass. That [`Clearance`](bruit_policy::Clearance) is
//! only in its memory.
//!
//! Both ask again and again, in [rounds](round). The depths in the answers also count towards `max-depth`.

mod round;

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use bruit_broker::Channel;
use bruit_gossip::{Home, HomeChange, View};
use bruit_policy::Policies;
use bruit_wire::{ChannelName, TopicName};
use tokio::time::{sleep, timeout};

use self::round::{Outcome, Round};
use crate::{
    home_term::HomeTerms,
    messages::Waiting,
    node::{Node, Queue, is_steward},
};

/// The pause between two rounds, and after one that could only wait for a node to come back.
const INTERVAL: Duration = Duration::from_millis(50);
const SLOW_INTERVAL: Duration = Duration::from_secs(1);
/// What each key in the answers adds to the pause, so that long lists take only a part of a node's time.
const PAUSE_PER_KEY: Duration = Duration::from_micros(8);
/// Most channels in one question. The others have their turn in the next round.
const ASKED_MAX: usize = 20_000;

/// A channel that may have messages of earlier terms which matter to it.
struct Closed {
    waiting: Waiting,
    /// The term up to which its gate is open, apart from the replay that it may be in.
    open: u64,
    replay: Option<u64>,
    /// The value of its policy `order`.
    order: Option<String>,
    /// Whether this node is the one to open the gate.
    is_steward: bool,
}

/// A channel about which this node has to ask.
struct Subject<'a> {
    closed: &'a Closed,
    /// Its parts on this node that wait for a clearance.
    parts: Vec<Arc<Channel>>,
}

pub(crate) async fn tend(home_terms: Arc<HomeTerms>) {
    let node = &home_terms.node;
    while !node.mesh.members().has_started() {
        sleep(INTERVAL).await;
    }

    // The nodes that had older messages, and the channels that were told of them.
    let mut behind = BTreeSet::new();
    let mut burdened = BTreeSet::new();
    let mut turn = 0;
    loop {
        // Read the count before the view, so that no newer view is missed.
        let shown = node.mesh.views_shown();
        let view = node.mesh.view();
        let policies = node.broker.policies();
        let closed = closed_channels(node, &view, &policies);
        forget_terms(node, &view, &closed);
        unburden(node, &closed, &mut burdened);

        loop {
            node.scans.free_unused();
            let subjects = subjects(node, &closed, &mut turn);
            let outcome = match subjects.is_empty() {
                true if closed.is_empty() => Outcome::AwaitsMesh,
                true => Outcome::Answered { keys: 0 },
                false => Round::new(&home_terms, &view, subjects).run(&mut behind).await,
            };
            match outcome {
                Outcome::Answered { keys } => sleep(SLOW_INTERVAL.min(INTERVAL + PAUSE_PER_KEY * keys)).await,
                Outcome::AwaitsMesh if view.homes().next().is_none() => {
                    node.mesh.view_after(shown).await;
                    sleep(INTERVAL).await;
                }
                Outcome::AwaitsMesh => {
                    let _ = timeout(SLOW_INTERVAL, node.mesh.view_after(shown)).await;
                    // The broker follows a view a moment later.
                    sleep(INTERVAL / 5).await;
                }
            }
            if node.mesh.views_shown() != shown || !Arc::ptr_eq(&policies, &node.broker.policies()) {
                break;
            }
        }
    }
}

fn closed_channels(node: &Node, view: &View, policies: &Policies) -> Vec<Closed> {
    let mut closed = Vec::new();
    for (topic, home) in view.homes() {
        let Some(term) = home.current().map(|term| term.number).filter(|term| *term > 1) else { continue };
        for channel in view.channels(topic.as_str()) {
            let replay = home.replay(channel.as_str());
            let open = home.open(channel.as_str());
            if (open < term || replay.is_some()) && waits(policies, topic, &channel) {
                let about = policies.about(topic.as_str(), Some(channel.as_str()));
                let order =
                    about.iter().find(|policy| policy.key == "order").map(|policy| policy.value.clone());
                let waiting = Waiting { topic: topic.clone(), channel, term };
                closed.push(Closed {
                    waiting,
                    open,
                    replay,
                    order,
                    is_steward: looks_after(node, view, home),
                });
            }
        }
    }
    closed
}

fn waits(policies: &Policies, topic: &TopicName, channel: &ChannelName) -> bool {
    let (topic, name) = (topic.as_str(), channel.as_str());
    let is_lasting =
        !channel.is_ephemeral() && !bruit_delivery::dead_letters::is_dead_letter_channel(channel);
    let looks_back =
        || policies.order(topic, name).is_some() || policies.bounds(topic, name).max_depth.is_some();
    is_lasting && policies.has_home(topic) && looks_back()
}

/// A node that has found no mesh may only be cut off, so it leaves the notes of other homes alone.
fn looks_after(node: &Node, view: &View, home: &Home) -> bool {
    let is_home = home.current().is_some_and(|term| term.node == view.me());
    is_steward(view, home) && (is_home || node.mesh.members().has_settled())
}

/// The channels for the next round.
fn subjects<'a>(node: &Node, closed: &'a [Closed], turn: &mut usize) -> Vec<Subject<'a>> {
    let subject = |closed: &'a Closed| {
        let logs = node.broker.topics_named(closed.waiting.topic.as_str());
        let parts = logs.iter().filter_map(|log| log.channel(closed.waiting.channel.as_str()));
        let parts = Vec::from_iter(parts.filter(|part| closed.order.is_some() && part.poll_gate()));
        (closed.is_steward || !parts.is_empty()).then_some(Subject { closed, parts })
    };
    let mut subjects = Vec::from_iter(closed.iter().filter_map(subject));
    if subjects.len() > ASKED_MAX {
        *turn = (*turn + ASKED_MAX) % subjects.len();
        subjects.rotate_left(*turn);
        subjects.truncate(ASKED_MAX);
    }
    subjects
}

/// Remove the terms that no channel waits for, and the notes of channels that are gone.
fn forget_terms(node: &Node, view: &View, closed: &[Closed]) {
    let waiting = BTreeSet::from_iter(closed.iter().map(|it| &it.waiting.topic));
    let mut changes = Vec::new();
    for (topic, home) in view.homes().filter(|(_, home)| looks_after(node, view, home)) {
        if !waiting.contains(topic) && !home.is_contested() {
            changes.extend(home.former().map(|term| (topic.clone(), HomeChange::Forget(term))));
        }
        let gone = home.forgetting(|channel| view.channel_was_deleted(topic.as_str(), channel.as_str()));
        changes.extend(gone.into_iter().map(|change| (topic.clone(), change)));
    }
    if !changes.is_empty() {
        node.mesh.notes().change_homes(&changes);
    }
}

/// Tell the channels that this node looks after no longer that nothing of theirs waits elsewhere.
fn unburden(node: &Node, closed: &[Closed], burdened: &mut BTreeSet<Queue>) {
    let own = closed.iter().filter(|it| it.is_steward).map(|it| &it.waiting);
    let now = BTreeSet::from_iter(own.map(|it| (it.topic.clone(), it.channel.clone())));
    burdened.difference(&now).for_each(|(topic, channel)| set_depth(node, topic, channel, 0));
    *burdened = now;
}

fn set_depth(node: &Node, topic: &TopicName, channel: &ChannelName, depth: u64) {
    if let Some(channel) = node.broker.topic(topic.as_str()).and_then(|topic| topic.channel(channel.as_str()))
    {
        channel.set_depth_elsewhere(depth);
    }
}

//! Lets a channel deliver the messages of a later term once those of earlier terms are finished, wherever they are.
//!
//! The home asks again and again. Only the word of every node opens a gate: silence proves nothing. In between it asks just the
//! nodes that had older messages. Their depths also count towards `max-depth`.

use std::{
    collections::{BTreeMap, BTreeSet},
    io,
    sync::Arc,
    time::Duration,
};

use bruit_broker::Policies;
use bruit_cluster::ask::NORMAL;
use bruit_gossip::{Home, HomeChange, NodeId, Term, View};
use bruit_wire::{ChannelName, TopicName};
use tokio::time::{sleep, timeout};

use crate::{
    asking,
    keys::{answering, parts},
    messages::{Backlog, Backlogs, BacklogsOf, Request, Waiting},
    node::{Node, is_steward},
    office::Offices,
    older::{self, Oldest, OldestTerms},
};

/// The pause between two rounds, and after one that could only wait for a node to come back.
const INTERVAL: Duration = Duration::from_millis(50);
const SLOW_INTERVAL: Duration = Duration::from_secs(1);
/// Most channels in one question. The others have their turn in the next round.
const ASKED_MAX: usize = 20_000;

type Answers = Vec<(NodeId, Backlogs)>;

pub(crate) async fn tend(node: Arc<Node>) {
    // The nodes that had older messages, and the channels that were told of them.
    let (mut behind, mut burdened) = (BTreeSet::new(), BTreeSet::new());
    let mut turn = 0;
    loop {
        // Read the count before the view, so that no newer view is missed.
        let (shown, view) = (node.mesh.views_shown(), node.mesh.view());
        let mut channels = waiting_channels(&node, &view);
        forget_terms(&node, &view, &channels);
        unburden(&node, &channels, &mut burdened);
        if channels.is_empty() {
            let has_homes = view.homes().next().is_some();
            drop(view);
            node.mesh.view_after(shown).await;
            // The broker follows a view a moment later.
            sleep(if has_homes { INTERVAL / 5 } else { INTERVAL }).await;
            continue;
        }
        if channels.len() > ASKED_MAX {
            turn = (turn + ASKED_MAX) % channels.len();
            channels.rotate_left(turn);
            channels.truncate(ASKED_MAX);
        }

        let question = BacklogsOf { asked: answering(&view), channels };
        if round(&node, &view, &question, &mut behind).await {
            sleep(INTERVAL).await;
        } else {
            let _ = timeout(SLOW_INTERVAL, node.mesh.view_after(shown)).await;
            sleep(INTERVAL).await;
        }
    }
}

/// The channels that this node looks after, and that may have messages of earlier terms which matter to them.
fn waiting_channels(node: &Node, view: &View) -> Vec<Waiting> {
    let (policies, mut waiting) = (node.broker.policies(), Vec::new());
    for (topic, home) in view.homes().filter(|_| node.mesh.has_started()) {
        let Some(Term { number: term @ 2.., .. }) = home.current().filter(|_| is_steward(view, home)) else {
            continue;
        };
        let channels = view.channels(topic.as_str()).into_iter();
        let channels =
            channels.filter(|channel| home.open(channel.as_str()) < term && waits(&policies, topic, channel));
        waiting.extend(channels.map(|channel| Waiting { topic: topic.clone(), channel, term }));
    }
    waiting
}

fn waits(policies: &Policies, topic: &TopicName, channel: &ChannelName) -> bool {
    let (topic, name) = (topic.as_str(), channel.as_str());
    let is_lasting = !channel.is_ephemeral() && !bruit_broker::is_dead_letter_channel(channel);
    let looks_back =
        || policies.order(topic, name).is_some() || policies.bounds(topic, name).max_depth.is_some();
    is_lasting && policies.has_home(topic) && looks_back()
}

/// Remove the terms that no channel waits for, and the gates of channels that are gone.
fn forget_terms(node: &Node, view: &View, waiting: &[Waiting]) {
    let waiting = BTreeSet::from_iter(waiting.iter().map(|it| &it.topic));
    let mut changes = Vec::new();
    for (topic, home) in view.homes().filter(|(_, home)| node.mesh.has_started() && is_steward(view, home)) {
        if !waiting.contains(topic) && !home.is_contested() {
            changes.extend(home.former().map(|term| (topic.clone(), HomeChange::Forget(term))));
        }
        let gone =
            home.gates.keys().filter(|channel| view.channel_was_deleted(topic.as_str(), channel.as_str()));
        changes.extend(gone.map(|channel| (topic.clone(), HomeChange::Gate(channel.clone(), None))));
    }
    if !changes.is_empty() {
        node.mesh.change_homes(&changes);
    }
}

/// Ask, and act on the answers. Return false if nothing will change before the mesh does.
async fn round(node: &Arc<Node>, view: &View, question: &BacklogsOf, behind: &mut BTreeSet<NodeId>) -> bool {
    let me = view.me();
    let few = BTreeSet::from_iter(behind.iter().copied().chain([me]));
    if let Some(answers) = ask(node, &few, question).await.filter(|_| !behind.is_empty()) {
        let is_held = |(place, it): (usize, &Waiting)| {
            let open = view.home(it.topic.as_str()).map_or(u64::MAX, |home| home.open(it.channel.as_str()));
            oldest(&answers, place).is_none_or(|oldest| oldest <= open)
        };
        if question.channels.iter().enumerate().all(is_held) {
            burden(node, question, &answers);
            return true;
        }
    }

    behind.clear();
    let Some(mut answers) = ask(node, &question.asked, question).await else { return false };
    let Some(of_older) = older::backlogs(node, view, question).await else { return false };
    burden(node, question, &answers);
    let has_older = |backlogs: &Backlogs| {
        let mut both = backlogs.channels.iter().zip(&question.channels);
        both.any(|(backlog, it)| backlog.is_none_or(|backlog| backlog.oldest < it.term))
    };
    behind.extend(answers.iter().filter(|(_, backlogs)| has_older(backlogs)).map(|(other, _)| *other));
    let is_older_behind = of_older.iter().any(|(_, backlogs)| has_older(backlogs));
    answers.extend(of_older);

    let opened = openings(view, &question.channels, &answers);
    if !opened.is_empty() {
        let news = node.mesh.change_homes(&opened);
        node.mesh.spread_homes(news).await;
    }
    !opened.is_empty() || !behind.is_empty() || is_older_behind
}

/// `None` unless all have answered.
async fn ask(node: &Arc<Node>, others: &BTreeSet<NodeId>, question: &BacklogsOf) -> Option<Answers> {
    let ask_one = |node: Arc<Node>, other| {
        let question = question.clone();
        async move {
            if other == node.mesh.node_id() {
                return Ok(read(&node, &question).await);
            }
            asking::ask::<Backlogs>(&node, other, &Request::Backlogs(question), NORMAL).await
        }
    };
    let answers = asking::for_each(node, others.iter().copied(), ask_one).await;
    let whole = answers.into_iter().filter_map(|(other, answer)| {
        Some((other, answer.ok().filter(|it| it.channels.len() == question.channels.len())?))
    });
    Some(Vec::from_iter(whole)).filter(|whole| whole.len() == others.len())
}

/// The term of a channel's oldest unfinished message at these nodes. `None` if one of them cannot tell.
fn oldest(answers: &Answers, place: usize) -> Option<u64> {
    answers.iter().try_fold(u64::MAX, |oldest, (_, it)| Some(oldest.min(it.channels[place]?.oldest)))
}

/// The gates that the answers of all live nodes open.
fn openings(view: &View, channels: &[Waiting], answers: &Answers) -> Vec<(TopicName, HomeChange)> {
    let is_accounted_for = |node: NodeId| {
        view.member(node).is_none()
            || answers.iter().any(|(other, it)| *other == node || it.owners.contains(&node))
    };
    let opening = |(place, Waiting { topic, channel, term }): (usize, &Waiting)| {
        let home: &Home = view.home(topic.as_str())?;
        let open = home.open(channel.as_str());
        // A home that is away, and of which nobody has copies, may have messages of its term.
        let unheard = home.former().filter(|former| former.number >= open && !is_accounted_for(former.node));
        let until = unheard.map(|former| former.number).fold(oldest(answers, place)?.min(*term), u64::min);
        (until > open).then(|| (topic.clone(), HomeChange::Gate(channel.clone(), Some(until))))
    };
    channels.iter().enumerate().filter_map(opening).collect()
}

/// Tell this node's channels how many of their messages wait elsewhere.
fn burden(node: &Node, question: &BacklogsOf, answers: &Answers) {
    for (place, it) in question.channels.iter().enumerate() {
        let depths = answers.iter().filter_map(|(_, backlogs)| backlogs.channels[place]);
        set_depth(node, (&it.topic, &it.channel), depths.fold(0, |sum, it| it.depth.saturating_add(sum)));
    }
}

/// Take that back from the channels that wait no longer.
fn unburden(node: &Node, waiting: &[Waiting], burdened: &mut BTreeSet<(TopicName, ChannelName)>) {
    let now = BTreeSet::from_iter(waiting.iter().map(|it| (it.topic.clone(), it.channel.clone())));
    burdened.difference(&now).for_each(|(topic, channel)| set_depth(node, (topic, channel), 0));
    *burdened = now;
}

fn set_depth(node: &Node, (topic, channel): (&TopicName, &ChannelName), depth: u64) {
    if let Some(channel) = node.broker.topic(topic.as_str()).and_then(|topic| topic.channel(channel.as_str()))
    {
        channel.set_depth_elsewhere(depth);
    }
}

/// Answer a home.
pub(crate) async fn answer(offices: &Offices, question: &BacklogsOf) -> Backlogs {
    if let Some(last) = question.channels.last() {
        offices.hear_of(&last.topic, last.term).await;
    }
    let known = offices.node.broker.policies();
    offices.fence();

    let mut backlogs = read(&offices.node, question).await;
    for (backlog, it) in backlogs.channels.iter_mut().zip(&question.channels) {
        // This node might still take publishes in an earlier term.
        backlog.take_if(|_| known.term(it.topic.as_str()) < Some(it.term));
    }
    backlogs
}

async fn read(node: &Node, question: &BacklogsOf) -> Backlogs {
    // What is staged has to count. If it cannot be written, it is not acknowledged either.
    drop(node.broker.settled(node.broker.barrier()).await);
    let mut channels = Vec::with_capacity(question.channels.len());
    for it in &question.channels {
        channels.push(backlog(node, &question.asked, &it.topic, it.channel.as_str()).await.ok());
    }
    Backlogs { channels, owners: node.broker.replica_owners().into_iter().map(NodeId::new).collect() }
}

async fn backlog(
    node: &Node,
    asked: &BTreeSet<NodeId>,
    topic: &TopicName,
    channel: &str,
) -> io::Result<Backlog> {
    let mut oldest = u64::MAX;
    let stored: BTreeMap<NodeId, _> = parts(node, topic, asked);
    for part in stored.values() {
        let term = part.oldest_term(channel, &node.broker.unfinished_in(part, channel)).await?;
        oldest = term.map_or(oldest, |term| term.min(oldest));
    }

    let view = node.mesh.view();
    let is_home =
        view.home(topic.as_str()).and_then(Home::current).is_some_and(|term| term.node == view.me());
    let served =
        node.broker.topics_named(topic.as_str()).into_iter().filter(|it| it.key().is_replica() || !is_home);
    let depth = served.filter_map(|topic| topic.channel(channel)).map(|channel| channel.stats().depth).sum();
    Ok(Backlog { oldest, depth })
}

/// Answer a home of 0.2.0, which asks about the channels of FIFO queues.
pub(crate) async fn answer_older(node: &Node, Oldest { topics, asked }: Oldest) -> io::Result<OldestTerms> {
    let mut terms = Vec::with_capacity(topics.len());
    for topic in &topics {
        terms.push(backlog(node, &asked, topic, older::CHANNEL).await?.oldest);
    }
    Ok(OldestTerms { terms, owners: node.broker.replica_owners().into_iter().map(NodeId::new).collect() })
}

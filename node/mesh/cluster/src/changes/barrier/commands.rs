//! Creations, removals and policies at the node that was asked.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use bruit_gossip::{BoundaryId, Churn, Excerpt, Member, Name, NodeId, Producer, Verb, View};
use bruit_journal::admission::Refused;
use bruit_wire::{ChannelName, TopicKey, TopicName};
use tokio::{
    sync::oneshot,
    time::{Instant, sleep, timeout},
};

use super::{
    entries::{self, Attendance},
    participant::Preparation,
    round::{Outcome, PREPARED_BY, Round},
};
use crate::{
    changes::{
        Changes,
        barrier_messages::{Decision, Request},
        cancellations::Cancelled,
        follow::strangers::ANY_OTHER,
    },
    core::Core,
    membership::{
        Membership,
        ask::{At, Missing, NodeName, own_name},
    },
};

/// For how long after its start a node is probably about to reach its mesh, and how long a command waits for that.
const STARTING: Duration = Duration::from_secs(3);
const JOINED_BY: Duration = Duration::from_millis(750);
const STEP: Duration = Duration::from_millis(10);
/// What the answer to a removal says of a node that may still be accepting messages.
const KEEPS: &str = "keeps what has no copy in reach";
/// Why a node that still seeks its mesh has told nobody.
const NOT_REACHED: &str = "not reached since the start";

/// Why a name is wanted, which decides what this node makes of it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Creation {
    /// A consumer is about to subscribe. This node gets the topic. Nothing is done if the name exists.
    Subscription,
    /// A user creates it. This node gets a topic, but a channel only if it has that channel's topic.
    Queue,
    /// A user makes it known, as at nsqlookupd.
    NameOnly,
}

/// What a removal has done.
#[derive(Debug, Default)]
pub struct Removed {
    /// How many messages went on each node that had the queue. This node comes first.
    pub done: Vec<At<u64>>,
    /// The nodes that may have the queue, and have not followed.
    pub missing: Vec<Missing>,
}

/// What a removal has done, and what it could not.
#[derive(Debug, Default)]
pub struct Removal {
    pub removed: Removed,
    /// Whether a missing node may keep messages that were meant to go, because they have no copy in reach.
    pub messages_may_stay: bool,
}

impl Missing {
    /// Stands for the members that a node cannot name, because it has yet to reach its mesh.
    fn any_other(why: String) -> Self {
        Self { at: NodeName { node: ANY_OTHER, host: "any other node".to_owned() }, why }
    }
}

/// See [`Names::establish`](crate::Names::establish).
pub(crate) async fn establish(
    changes: &Arc<Changes>,
    name: &Name,
    creation: Creation,
) -> Result<Vec<Missing>, Refused> {
    if name.is_ephemeral() {
        // Those come and go with their consumers, node by node.
        return hold(&changes.core, name, creation).map(|_| Vec::new());
    }
    let (shared, name) = (Arc::clone(changes), name.clone());
    detached(&changes.core, async move {
        let missing = create_in_turn(&shared, name.clone(), creation).await?;
        shared.follow_order(&name).await;
        Ok(missing)
    })
    .await
}

/// See [`Names::consult`](crate::Names::consult).
pub(crate) async fn consult(changes: &Arc<Changes>, name: &Name) -> bool {
    let (shared, name) = (Arc::clone(changes), name.clone());
    let asked = detached(&changes.core, async move {
        let is_known_everywhere = Command::prepare(&shared, &name, Verb::Confirm).await.is_known_everywhere;
        let _ = timeout(PREPARED_BY, async {
            shared.follow_news().await;
            shared.follow_policies().await;
        })
        .await;
        Ok(is_known_everywhere)
    });
    asked.await.unwrap_or(false)
}

/// See [`Names::remove`](crate::Names::remove).
pub(crate) async fn run_removal(
    changes: &Arc<Changes>,
    name: &Name,
    verb: Verb,
    asked_by: &str,
) -> Result<Option<Removal>, Refused> {
    debug_assert!(verb.removes());
    let (shared, name, asked_by) = (Arc::clone(changes), name.clone(), asked_by.to_owned());
    detached(&changes.core, async move {
        let command = Command::prepare(&shared, &name, verb).await;
        remove_everywhere(&shared, command, verb, asked_by).await
    })
    .await
}

/// See [`Names::delete_with_last_channels`](crate::Names::delete_with_last_channels).
pub(crate) async fn delete_with_last_channels(
    changes: &Arc<Changes>,
    topic: &TopicName,
    channels: &[ChannelName],
    asked_by: &str,
) -> Result<Option<Removed>, Refused> {
    let (shared, name) = (Arc::clone(changes), Name::topic(topic.clone()));
    let (channels, asked_by) = (channels.to_vec(), asked_by.to_owned());
    detached(&changes.core, async move {
        let command = Command::prepare(&shared, &name, Verb::Delete).await;
        if !command.all_channels().is_some_and(|all| all.iter().all(|it| channels.contains(it))) {
            return Ok(None);
        }
        Ok(remove_everywhere(&shared, command, Verb::Delete, asked_by).await?.map(|it| it.removed))
    })
    .await
}

/// See [`MeshPolicies::spread_policies`](crate::MeshPolicies::spread_policies).
pub(crate) async fn spread_policies(changes: &Arc<Changes>, policies: &[(&str, &str)]) -> Vec<Missing> {
    if policies.is_empty() {
        return Vec::new();
    }
    let names = policies.iter().map(|&(pattern, key)| (pattern.to_owned(), key.to_owned()));
    let subject = changes.untold.lock().begin_barrier(names.collect());
    let unreached = unreached(&changes.membership);
    let round = Round::of_policies(changes, subject, |_| true);
    await_followers(changes, round).await.into_iter().chain(unreached).collect()
}

/// See [`Notes::have_others_save`](crate::Notes::have_others_save).
pub(crate) async fn have_others_save(changes: &Arc<Changes>) {
    // The replicas have just got the finished messages, and had no use for this before.
    let rounds =
        Vec::from_iter(Cancelled::all(&changes.core).into_iter().map(|it| Round::of_cancelled(changes, it)));
    for round in rounds {
        round.wait().await;
    }
    Round::save_everywhere(changes).await;
}

pub(crate) fn spread_cancelled(changes: &Arc<Changes>, cancelled: Cancelled) {
    drop(Round::of_cancelled(changes, cancelled));
}

pub(crate) async fn spread(changes: &Arc<Changes>, news: Excerpt) -> Vec<Missing> {
    await_followers(changes, Round::open(changes, &Request::News(news), Instant::now(), |_| true)).await
}

async fn await_followers(changes: &Changes, round: Round) -> Vec<Missing> {
    // A node that has exited follows no policies, and one may exit meanwhile.
    if !changes.core.broker.intake().has_exited() {
        let _ = timeout(PREPARED_BY, changes.follow_policies()).await;
    }
    round.close().await.missing
}

/// Run a command to its end even if its client hangs up, and on the thread that follows the catalogue.
async fn detached<T: Send + 'static>(
    core: &Core,
    command: impl Future<Output = Result<T, Refused>> + Send + 'static,
) -> Result<T, Refused> {
    let (done, outcome) = oneshot::channel();
    core.env.background.spawn(Box::pin(async move { drop(done.send(command.await)) }));
    outcome.await.unwrap_or(Err(Refused::Exiting))
}

async fn create_in_turn(
    changes: &Arc<Changes>,
    name: Name,
    creation: Creation,
) -> Result<Vec<Missing>, Refused> {
    let core = &changes.core;
    // Many consumers of a new channel come at once. They share the first one's round.
    let turn = (creation == Creation::Subscription).then(|| changes.agenda.lock().turn(&name));
    let _turn = match &turn {
        Some(turn) => Some(turn.lock().await),
        None => None,
    };
    let exists = || core.made_ms(&name).is_some();
    if turn.is_some() && exists() {
        return Ok(Vec::new());
    }

    let mut command = Command::prepare(changes, &name, Verb::Create).await;
    if exists() && command.is_known_everywhere {
        hold(core, &name, creation)?;
        drop(command);
        return core.broker.settled(core.broker.barrier()).await.map(|()| Vec::new());
    }
    let verb = if exists() || name.channel.is_none() { Verb::Confirm } else { Verb::Create };
    let is_held = hold(core, &name, creation)?;
    if verb == Verb::Create && changes.membership.lateness(|it, now| it.is_waiting(now)) {
        // The mesh of the awaited seed has to learn that it was not asked.
        command.attendance.is_whole_mesh = false;
    }
    let unreached = unreached(&changes.membership);
    let id = command.decide(verb, "");
    if verb == Verb::Create {
        command.own.begin();
    }
    if !command.has_entries {
        // For nodes that are just joining.
        core.with_mesh(|mesh, now| mesh.broadcast(now, &name));
    }
    Ok(command.close(id, !is_held).await?.missing.into_iter().chain(unreached).collect())
}

/// What the answer to a change says while this node seeks its mesh.
fn unreached(membership: &Membership) -> Option<Missing> {
    membership.joining.lock().is_seeking().then(|| Missing::any_other(NOT_REACHED.to_owned()))
}

/// Give the broker what it should have of a new name. Return whether it has the name now.
fn hold(core: &Core, name: &Name, creation: Creation) -> Result<bool, Refused> {
    let broker = &core.broker;
    let topic = match (creation, &name.channel) {
        (Creation::Subscription, _) | (Creation::Queue, None) => Some(broker.topic_or_create(&name.topic)?),
        (Creation::Queue, Some(_)) => broker.topic(name.topic.as_str()),
        (Creation::NameOnly, _) => None,
    };
    if let Some((topic, channel)) = topic.as_ref().zip(name.channel.as_ref()) {
        topic.channel_or_create(channel)?.note_own_use();
    }
    Ok(topic.is_some())
}

pub(crate) async fn remove_everywhere(
    changes: &Changes,
    mut command: Command,
    verb: Verb,
    asked_by: String,
) -> Result<Option<Removal>, Refused> {
    let core = &changes.core;
    let name = command.name.clone();
    let holders = command.attendance.prepared.iter().filter(|(_, it)| it.is_held);
    let holders = BTreeSet::from_iter(holders.map(|(node, _)| *node));
    let view = core.view();
    let channel = name.channel.as_ref().map(ChannelName::as_str);
    let is_held = !holders.is_empty()
        || (verb == Verb::Delete && !core.absent(&view, name.topic.as_str(), channel).is_empty());
    // The view knows any private name, so only the answer of its node tells whether it exists.
    let has_answered = |it: &Producer<'_>| command.has_prepared(it.member.peer.id);
    let is_denied = name.is_private() && view.producers(name.topic.as_str()).iter().all(has_answered);
    if !is_held && core.made_ms(&name).is_none() && (is_denied || !view.knows_name(&name)) {
        return Ok(None);
    }

    let id = command.decide(verb, &asked_by);
    let own = At { at: own_name(core), value: command.own.cut(id, &asked_by) };
    if verb == Verb::Delete {
        command.own.delete();
    }

    let had_settled = command.had_settled;
    let absent = command.attendance.absent.clone();
    let Outcome { followed, mut missing } =
        command.close(id, verb == Verb::Delete && !name.is_ephemeral()).await?;
    if verb == Verb::Delete {
        // A queue that is created next must not get the defaults of this one.
        let _ = timeout(PREPARED_BY, changes.follow_policies()).await;
    }
    let may_be_running = |it: &Missing| absent.get(&it.at.node) == Some(&None);
    let messages_may_stay = !had_settled || missing.iter().any(may_be_running);
    for node in missing.iter_mut().filter(|it| may_be_running(it)) {
        node.why = format!("{}, {KEEPS}", node.why);
    }
    if !had_settled {
        missing.push(Missing::any_other(format!("{NOT_REACHED}, {KEEPS}")));
    }
    let others = followed.into_iter().map(|(at, followed)| At { at, value: followed.messages });
    let done = [own].into_iter().chain(others).filter(|it| holders.contains(&it.at.node)).collect();
    Ok(Some(Removal { removed: Removed { done, missing }, messages_may_stay }))
}

/// Bring the live nodes what this one has decided without a user's request. Nobody waits for that.
pub(crate) async fn spread_news(changes: Arc<Changes>) {
    loop {
        changes.has_news_to_spread.notified().await;
        let all = std::mem::take(&mut changes.agenda.lock().to_spread);
        for news in all {
            drop(Round::open(&changes, &Request::News(news), Instant::now(), |_| false));
        }
    }
}

/// The live members that have told of their topics, and not of this one.
fn without_topic(view: &View, topic: &TopicName) -> BTreeSet<NodeId> {
    // A view does not show who still has a deleted topic.
    let is_shown = !view.was_deleted(topic.as_str());
    let known = view.members().iter().filter(|it| is_shown && it.is_live() && it.about.is_some());
    let holders = BTreeSet::from_iter(view.producers(topic.as_str()).iter().map(|it| it.member.peer.id));
    known.map(|it| it.peer.id).filter(|id| !holders.contains(id)).collect()
}

/// A creation or removal between its two round trips.
pub(crate) struct Command {
    changes: Arc<Changes>,
    name: Name,
    pub(crate) began: Instant,
    round: Round,
    own: Preparation,
    attendance: Attendance,
    /// Whether every member has answered, and knows the same of the name as this node.
    is_known_everywhere: bool,
    /// Whether this node knew whom to ask.
    had_settled: bool,
    has_entries: bool,
}

impl Command {
    /// Collect the positions of all nodes, and what they know of the name.
    async fn prepare(changes: &Arc<Changes>, name: &Name, verb: Verb) -> Self {
        Self::prepare_by(changes, name, verb, Request::Prepare { name: name.clone(), verb }).await
    }

    pub(crate) async fn prepare_by(
        changes: &Arc<Changes>,
        name: &Name,
        verb: Verb,
        request: Request,
    ) -> Self {
        let core = &changes.core;
        let began = Instant::now();
        while !changes.membership.has_settled()
            && core.now().elapsed < STARTING
            && began.elapsed() < JOINED_BY
        {
            sleep(STEP).await;
        }

        let had_settled = changes.membership.has_settled();
        let view = core.view();
        let has_copy = |it: &Member| {
            TopicKey::replica(it.peer.id.bits(), &name.topic)
                .is_some_and(|key| core.broker.replicas().contains(&key))
        };
        // Without its facts, nobody knows what a member had.
        let may_have_topic =
            |it: &Member| it.about.is_none() || has_copy(it) || view.missed(it.peer.id, name.topic.as_str());
        let mut round = Round::open(changes, &request, began, may_have_topic);
        let mut prepared = round.prepared().await;
        if verb.removes() {
            changes.follow_news().await;
        }

        // Nothing waits from here to the decision, so this node's positions are the latest that it can have.
        let mut absent = round.absent();
        for (node, theirs) in &prepared {
            let is_heard = core.with_mesh(|mesh, now| mesh.accept_excerpt(now, *node, &theirs.known));
            if !is_heard && !verb.removes() {
                // It may know a deletion that is stamped days ahead. Only a creation with entries outlives that.
                absent.insert(*node, None);
            }
        }
        let own = Preparation::new(changes, name, verb);
        let report = own.report();
        let all_agree = prepared.values().all(|theirs| theirs.known == report.known);
        prepared.insert(core.id(), report);

        let is_whole_mesh = had_settled
            && prepared.values().all(|it| it.members <= prepared.len())
            && core.view().members().iter().all(|it| prepared.contains_key(&it.peer.id));
        let expects_peers = core.config.secret.is_some();
        let without_topic = if had_settled { without_topic(&view, &name.topic) } else { BTreeSet::new() };
        let is_by_policy = matches!(request, Request::PrepareUnused(_));
        let attendance =
            Attendance { prepared, absent, without_topic, is_whole_mesh, expects_peers, is_by_policy };
        let is_known_everywhere = is_whole_mesh && all_agree;
        Self {
            changes: Arc::clone(changes),
            name: name.clone(),
            began,
            round,
            own,
            attendance,
            is_known_everywhere,
            had_settled,
            has_entries: false,
        }
    }

    /// Whether a node's positions have come in time.
    pub(crate) fn has_prepared(&self, node: NodeId) -> bool {
        self.attendance.prepared.contains_key(&node)
    }

    /// The channels of the topic in the whole mesh. `None` if a member has not said which it has created.
    fn all_channels(&self) -> Option<Vec<ChannelName>> {
        let core = &self.changes.core;
        self.changes.show();
        let mut channels = core.view().channels(self.name.topic.as_str());
        channels
            .extend(core.state.lock().mesh.created_within(&self.name).filter_map(|it| it.channel.clone()));
        self.attendance.is_whole_mesh.then_some(channels)
    }

    /// Whether this node has never met its mesh, or only other new nodes that wait for a seed.
    fn is_by_stranger(&self) -> bool {
        let membership = &self.changes.membership;
        let joining = membership.joining.lock();
        let has_met_nobody = joining.is_seeking() && membership.previous_life.members.is_empty();
        has_met_nobody || joining.lateness.is_waiting(self.changes.core.now())
    }

    /// Write the command into the catalogue, and send it to the others.
    fn decide(&mut self, verb: Verb, asked_by: &str) -> BoundaryId {
        let core = &self.changes.core;
        let mut entries = self.attendance.entries(&self.name, verb);
        self.has_entries = !entries.is_empty();
        if verb == Verb::Delete && self.has_entries && self.is_by_stranger() {
            let mut known = self.changes.membership.previous_life.members.clone();
            known.extend(core.view().members().iter().map(|it| it.peer.id));
            known.insert(core.id());
            entries.extend(entries::of_stranger(known.into_iter()));
        }
        if verb == Verb::Create && self.has_entries && !self.had_settled {
            entries.extend(self.attendance.mark_of_late_host());
        }
        let (id, news) = core.with_mesh(|mesh, now| {
            let id = mesh.decide(now, &self.name, verb);
            let mut news = mesh.record(now, &self.name, id, &entries);
            if verb == Verb::Delete {
                mesh.delete_defaults(&self.name, self.attendance.is_whole_mesh, &mut news);
            }
            if self.attendance.is_by_policy {
                mesh.note_unused(&self.name, &mut news);
            }
            (id, news)
        });
        if verb == Verb::Create && self.has_entries {
            self.changes.agenda.lock().requests.add(id, Churn::of(&self.name), self.began);
        }
        // A topic that is made from now on takes its channels from this view.
        self.changes.show();
        self.round.decide(&Decision { id: Some(id), news, asked_by: asked_by.to_owned() });
        id
    }

    /// Wait for the others and for the disk. The catalogue is saved if it `has_more` to say than the journal.
    async fn close(self, id: BoundaryId, mut has_more: bool) -> Result<Outcome, Refused> {
        let Self { changes, name, round, own, mut attendance, has_entries, .. } = self;
        let core = &changes.core;
        drop(own);
        let ticket = core.broker.barrier();
        let (stored, outcome) = tokio::join!(biased; core.broker.settled(ticket), round.close());

        // A node may have failed between the two round trips.
        let failed = outcome.missing.iter().map(|it| it.at.node).chain(stored.is_err().then(|| core.id()));
        let failed = Vec::from_iter(failed.filter(|node| attendance.prepared.contains_key(node)));
        if !failed.is_empty() {
            attendance.absent.extend(failed.into_iter().map(|node| (node, None)));
            let news =
                core.with_mesh(|mesh, now| mesh.record(now, &name, id, &attendance.entries(&name, id.verb)));
            // Its replica may be about to take over. There is no time left to wait for that one.
            Round::tell(&changes, news, &attendance.first_to_tell(core.id()));
            has_more = true;
        }

        stored?;
        if (has_more || has_entries) && !core.saves.settled_at_first_try().await {
            tracing::warn!("a change of names is not on disk yet; a crash now may undo it");
        }
        Ok(outcome)
    }
}

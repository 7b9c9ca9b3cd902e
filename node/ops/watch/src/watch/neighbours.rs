//! When a node dies, its unread messages must stay in view. So each node remembers the backlog of the two live nodes whose ids
//! follow its own.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use bruit_cluster::ask::{At, NORMAL, Request, Who};
use bruit_fetch::escaped;
use bruit_gossip::{Member, MemberState, NodeId, View};
use bruit_replication::Owner;
use bruit_wire::amqp::is_exclusive;
use bruit_wire::{TopicKey, TopicName};
use futures_util::future::join_all;
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, sleep};

use super::{
    Watch,
    members::keeps_copies,
    pasts::Sample,
    report::{Guards, Holding, HostFigures, Life},
    rows::TopicRow,
    sought::{Ranges, Search, UnreadByTopic},
};

const NEIGHBOURS: usize = 2;
/// Clocks further apart than this get a warning. It allows for the time that an answer takes.
const SKEW_MAX: Duration = Duration::from_secs(5);
/// How often a neighbour is asked, and how often if that costs it little. What it takes later is not known when it dies.
const SELDOM: Duration = Duration::from_secs(10);
const OFTEN: Duration = Duration::from_secs(2);
/// An answer costs little up to so many topics in all, and so many with unfinished messages.
const FEW_TOPICS: (usize, usize) = (1000, 20);
/// Among this many live members, a node's two askers take turns while it has no backlog. Among fewer, one failure too often takes an
/// asker along.
const IN_TURN_FROM: usize = 6;

/// Which of its queues a node is to report.
pub enum QueuesRequest<'a> {
    All,
    Topic(&'a str),
    /// The largest backlogs, which cost little. The node abridges them if they are still in this [edition](super::editions).
    Backlog(Option<&'a str>),
}

impl Request for QueuesRequest<'_> {
    type Response = QueueReport;

    fn target(&self) -> (impl AsRef<str> + Send, String) {
        let query = match self {
            Self::All => String::new(),
            Self::Topic(topic) => format!("topic={}", escaped(topic)),
            Self::Backlog(None) => "waiting=1".to_owned(),
            Self::Backlog(Some(edition)) => format!("waiting=1&known={}", escaped(edition)),
        };
        ("/mesh/queues", query)
    }

    #[inline(never)]
    fn read_response(json: &[u8]) -> serde_json::Result<Option<QueueReport>> {
        serde_json::from_slice(json)
    }
}

/// One node's response to that.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct QueueReport {
    pub topics: Vec<TopicRow>,
    pub remembered: Vec<LastKnown>,
    /// The node's wall clock, in milliseconds since 1970.
    pub now_ms: u64,
    /// The nodes whose messages it keeps.
    pub owners: Vec<Owner>,
    /// The absent owners whose messages are in its rows.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub counted: BTreeSet<NodeId>,
    /// Owners of which it has unfinished copies. If all topics were asked for: only absent ones.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub stored: BTreeSet<NodeId>,
    /// How many of the messages that it serves for absent owners may lack a copy.
    pub exposed: u64,
    /// Whether no replica has all of the topics that are replicated.
    pub lacks_replica: bool,
    pub guards: Option<Guards>,
    /// Whether it may be asked often.
    pub is_cheap: bool,
    /// Differs from one process of the node to the next.
    pub(crate) started_ms: u64,
    /// The sequence numbers of the newest messages of each topic with a backlog, as first and end.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub(crate) newest: BTreeMap<String, (u64, u64)>,
    /// If one topic was asked for: the numbers of earlier processes that it neither has nor knows to be finished.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(crate) unknown: Vec<(u64, u64)>,
    /// The same for its copies of that topic, by absent owner.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub(crate) lacking: BTreeMap<NodeId, Ranges>,
    /// While no replica is known to have everything: what to look for if the node goes.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub(crate) unread: UnreadByTopic,
    #[serde(skip_serializing_if = "Sample::is_empty")]
    pub(crate) sample: Sample,
    /// Names `topics`, `newest`, `unread` and `sample` of a backlog.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) edition: Option<String>,
    /// Whether those are left out, because the node that asks has them.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub(crate) is_abridged: bool,
}

/// The last known backlog of a node that is gone.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct LastKnown {
    pub node: NodeId,
    /// How old the figures are.
    pub as_of_ms: u64,
    pub topics: Vec<TopicRow>,
}

pub(super) struct Neighbour {
    asked: Instant,
    report: QueueReport,
    /// It runs while the neighbour is gone.
    search: Search,
    /// By how much its clock was ahead at least, ms; or behind, if negative.
    skew_ms: i64,
    /// Whether its death is in the log.
    is_logged: bool,
}

impl LastKnown {
    /// Keep only the topics that no replica serves.
    pub fn stranded(mut self, view: &View) -> Self {
        let is_taken_over = view.orphaned_replicas(self.node).next().is_some();
        self.topics.retain(|topic| !(is_taken_over && topic.copied));
        self
    }
}

impl Watch {
    /// This node's backlog, for a neighbour that remembers the `known` edition of it.
    pub fn backlog_beyond(&self, known: Option<&str>) -> QueueReport {
        let mut report = self.backlog();
        self.edition.lock().issue(&mut report, known);
        report
    }

    pub(super) fn backlog(&self) -> QueueReport {
        let (active, is_replicated) = (self.active(), self.replication.is_fully_replicated());
        let (mut topics, lacks_replica) = (active.fullest.clone(), !is_replicated && active.has_copied);
        // They end with their connections, so nobody is to miss them once this node is gone.
        topics.retain(|row| !is_exclusive(&row.topic));
        let unread = if is_replicated { UnreadByTopic::new() } else { self.unread_of(&topics) };
        topics.iter_mut().for_each(|topic| topic.copied &= is_replicated);
        let owners = Vec::from_iter(active.copies.owners.iter().filter(|owner| owner.messages > 0).cloned());
        let served: u64 = owners.iter().filter(|owner| owner.handed_out).map(|owner| owner.messages).sum();
        let promised = topics.iter().map(|row| &row.topic).filter(|name| self.is_promised(name));
        let newest =
            promised.filter_map(|name| Some((name.clone(), self.broker.repairs().newest_numbers(name)?)));
        QueueReport {
            started_ms: self.started_ms,
            newest: newest.collect(),
            is_cheap: self.broker.topic_count() <= FEW_TOPICS.0 && topics.len() <= FEW_TOPICS.1,
            topics,
            now_ms: self.now_ms(),
            owners,
            exposed: served.min(active.copies.at_risk),
            lacks_replica,
            unread,
            sample: active.sample.clone(),
            guards: Some(self.guards()),
            ..QueueReport::default()
        }
    }

    /// The owners whose copies here have unfinished messages: of `only` one topic, or of any if the owner is absent.
    pub(super) fn owners_with_backlog(&self, only: Option<&String>) -> impl Iterator<Item = NodeId> {
        let (view, only) = (self.mesh.view(), only.map(|topic| TopicName::new(topic).ok()));
        self.broker.replicas().owners().into_iter().map(NodeId::new).filter(move |owner| {
            let has_backlog = |key: TopicKey| {
                !self.broker.replicas().is_hidden(&key) && self.broker.replicas().unfinished(&key) > 0
            };
            match &only {
                Some(topic) => topic
                    .as_ref()
                    .and_then(|topic| TopicKey::replica(owner.bits(), topic))
                    .is_some_and(has_backlog),
                None => {
                    !view.serves_itself(*owner)
                        && self.broker.replicas().keys_of(owner.bits()).any(has_backlog)
                }
            }
        })
    }

    pub(super) async fn follow_neighbours(&self) {
        loop {
            // On the grid of the wall clock, so that one walk over its queues serves both of a node's askers.
            sleep(OFTEN - Duration::from_millis(self.now_ms() % OFTEN.as_millis() as u64)).await;
            self.ask_neighbours().await;
        }
    }

    /// Those of the neighbours that are asked in this round.
    fn due_neighbours(&self, ids: &[NodeId]) -> Vec<NodeId> {
        let takes_turns = self.mesh.view().members().iter().filter(|it| it.is_live()).count() >= IN_TURN_FROM;
        // A node is the first neighbour of one asker and the second of the other, so one of them asks it in each round.
        let round = (u128::from(self.now_ms()) + OFTEN.as_millis() / 2) / OFTEN.as_millis();
        let in_turn = ids.get(round as usize % NEIGHBOURS);

        let is_due = |id: &NodeId, Neighbour { asked, report, .. }: &Neighbour| {
            let is_idle = report.topics.is_empty() && report.owners.is_empty() && !report.lacks_replica;
            let is_left_to_other = takes_turns && is_idle && in_turn != Some(id);
            (report.is_cheap && !is_left_to_other) || asked.elapsed() + OFTEN / 2 >= SELDOM
        };
        let known = self.neighbours.lock();
        ids.iter().copied().filter(|id| known.get(id).is_none_or(|it| is_due(id, it))).collect()
    }

    /// The backlog of a neighbour, if it responds. It may be abridged.
    async fn ask_neighbour(&self, id: NodeId) -> Option<At<QueueReport>> {
        let edition = self.neighbours.lock().get(&id).and_then(|it| it.report.edition.clone());
        let request = QueuesRequest::Backlog(edition.as_deref());
        self.mesh.questions().request(Who::Only(&[id]), &request, NORMAL).await.nodes.pop()
    }

    async fn ask_neighbours(&self) {
        let ids = neighbours(&self.mesh.view());
        let due = self.due_neighbours(&ids);
        let sent_ms = self.now_ms();
        let answers = join_all(due.into_iter().map(|id| self.ask_neighbour(id))).await;
        let mut answers = Vec::from_iter(answers.into_iter().flatten());
        for At { at, value: report } in &mut answers {
            if let Some(earlier) = self.neighbours.lock().get(&at.node) {
                report.complete(&earlier.report);
            }
        }
        let (view, now_ms) = (self.mesh.view(), self.now_ms());
        self.note_vanished(&view);
        self.chart_neighbours(&view, &ids, &answers);
        let sought = self.sought();
        let mut known = self.neighbours.lock();
        // Forget former neighbours, unless they are gone and not accounted for.
        let is_gone = |id| view.member(id).map_or(sought.contains(&id), |member| !member.is_live());
        known.retain(|id, former| {
            let stays = ids.contains(id) || is_gone(*id);
            if !stays {
                self.check_return(*id, &former.report);
            }
            stays
        });
        known.iter_mut().filter(|(id, _)| is_gone(**id)).for_each(|(_, gone)| self.update_gone(&view, gone));
        // An empty node that has taken a member's address may have responded in its place, which would hide what is lost.
        let is_live = |id| view.member(id).is_some_and(Member::is_live);
        for At { at, value: report } in answers.into_iter().filter(|it| is_live(it.at.node)) {
            // It has read its clock between the request and now, which are far apart in an overload.
            let nearest = report.now_ms.max(sent_ms).min(now_ms);
            let skew_ms = report.now_ms.wrapping_sub(nearest).cast_signed();
            self.compare_clocks(&at.host, at.node, skew_ms);
            if let Some(earlier) = known.get(&at.node).filter(|it| it.report.started_ms != report.started_ms)
            {
                self.check_return(at.node, &earlier.report);
            }
            let search = Search::new(at.node, report.unread.clone(), BTreeSet::new());
            known.insert(
                at.node,
                Neighbour { asked: Instant::now(), report, search, skew_ms, is_logged: false },
            );
        }
    }

    fn chart_neighbours(&self, view: &View, ids: &[NodeId], reports: &[At<QueueReport>]) {
        let mut pasts = self.pasts.lock();
        for At { at, value: report } in reports {
            if let Some(member) = view.member(at.node).filter(|it| it.is_live()) {
                pasts.note((at.node, member.peer.generation), report.now_ms, &report.sample);
            }
        }
        pasts.retain(self.now_ms(), ids, |life| self.has_ended(view, life));
    }

    /// Whether a process may have ended. If it reports all the same, the node that asks goes by that.
    pub(super) fn has_ended(&self, view: &View, (node, generation): Life) -> bool {
        let runs = |it: &Member| it.state == MemberState::Alive && it.peer.generation == generation;
        !view.member(node).is_some_and(runs) || self.mesh.questions().is_silent(node)
    }

    /// Take out of a neighbour's last report what is known to be safe. It is judged only when the neighbour is forgotten, and by
    /// then nothing may be left to show that.
    fn update_gone(&self, view: &View, Neighbour { report, .. }: &mut Neighbour) {
        report.owners.retain(|Owner { node, .. }| {
            !view.serves_itself(*node)
                && !self.is_taken_over(view, *node)
                && !self.has_left_nothing(view, *node)
        });
    }

    /// Look for the messages of the neighbours that are gone.
    pub(super) async fn search_for_neighbours(&self) {
        let view = self.mesh.view();
        let if_due = |(id, it): (&NodeId, &Neighbour)| {
            let is_gone = !view.member(*id).is_some_and(Member::is_live);
            (is_gone && it.search.is_due()).then(|| (it.asked, it.search.clone()))
        };
        let due = Vec::from_iter(self.neighbours.lock().iter().filter_map(if_due));
        for (asked, mut search) in due {
            self.search(&mut search).await;
            // It may have come back meanwhile, with other messages.
            if let Some(known) = self.neighbours.lock().get_mut(&search.owner).filter(|it| it.asked == asked)
            {
                known.search = search;
            }
        }
    }

    /// As much of a node's figures as this one knows, if it is a neighbour.
    pub(super) fn figures_of(&self, id: NodeId, now_ms: u64) -> Option<HostFigures> {
        let neighbours = self.neighbours.lock();
        let Neighbour { report, skew_ms, .. } = neighbours.get(&id)?;
        let now_ms = now_ms.saturating_add_signed(*skew_ms);
        Some(HostFigures { guards: report.guards, now_ms, ..HostFigures::default() })
    }

    /// The ids of the neighbours that lacked a replica when they were last asked.
    pub(super) fn doubted(&self) -> Vec<String> {
        let neighbours = self.neighbours.lock();
        let lacking = neighbours.iter().filter(|(_, it)| it.report.lacks_replica || it.report.exposed > 0);
        // A node that has nobody to copy to will never say anything else.
        let view = self.mesh.view();
        let has_keeper =
            |id| view.members().iter().any(|other| other.peer.id != id && keeps_copies(&view, other));
        lacking.filter(|(id, _)| has_keeper(**id)).map(|(id, _)| id.to_string()).collect()
    }

    /// What the neighbours that are gone last held.
    pub(super) fn holdings(&self) -> Vec<Holding> {
        let (view, neighbours) = (self.mesh.view(), self.neighbours.lock());
        let gone = neighbours.iter().filter(|(id, _)| !view.member(**id).is_some_and(Member::is_live));
        let holdings = gone.map(|(id, Neighbour { asked, report, search, .. })| {
            let sought = self.not_found(search, &view);
            let uncopied =
                |row: &TopicRow| sought.get(&row.topic).map_or_else(|| row.unfinished(), |it| it.messages);
            let is_outdated = self.has_left_nothing(&view, *id);
            let topics =
                || report.topics.iter().filter(|topic| !is_outdated && self.is_promised(&topic.topic));
            Holding {
                node: *id,
                as_of_ms: asked.elapsed().as_millis() as u64,
                unread: topics().map(TopicRow::unfinished).sum(),
                uncopied: topics().filter(|topic| !topic.copied).map(uncopied).sum(),
                sought,
                owners: report.owners.clone(),
                exposed: report.exposed,
            }
        });
        holdings.collect()
    }

    /// For each neighbour that is gone: the age of its figures, and how many of its messages nobody serves.
    pub(super) fn stranded(&self) -> Vec<(NodeId, u64, u64)> {
        let view = self.mesh.view();
        let is_served = |owner| view.serves_itself(owner) || self.is_taken_over(&view, owner);
        let stranded = self.holdings().into_iter().map(
            |Holding { node, as_of_ms, unread, uncopied, owners, .. }| {
                // Members speak for themselves. What it kept for others is in no other row.
                let others =
                    owners.iter().filter(|owner| view.member(owner.node).is_none() && !is_served(owner.node));
                let others: u64 = others.map(|owner| owner.messages).sum();
                (node, as_of_ms, others + if is_served(node) { uncopied } else { unread })
            },
        );
        stranded.collect()
    }

    /// Warn if a neighbour's clock is far from this one's. Deferred messages are due by the clock of their node.
    fn compare_clocks(&self, host: &str, id: NodeId, skew_ms: i64) {
        let apart = Duration::from_millis(skew_ms.unsigned_abs());
        if apart <= SKEW_MAX {
            return;
        }
        if self.skews.due().is_some() {
            let direction = if skew_ms > 0 { "ahead of" } else { "behind" };
            tracing::warn!(
                "the clock of {host} ({id}) is {} s {direction} this node's: delayed messages come early or late, and \
                 times in tables are wrong. Synchronise the clocks",
                apart.as_secs()
            );
        }
    }

    /// The last known backlogs of neighbours that are gone.
    pub(super) fn last_known(&self, topic: Option<&str>) -> Vec<LastKnown> {
        let view = self.mesh.view();
        let neighbours = self.neighbours.lock();
        let gone = neighbours.iter().filter(|(id, _)| !view.member(**id).is_some_and(Member::is_live));
        let remembered = gone.map(|(id, neighbour)| LastKnown {
            node: *id,
            as_of_ms: neighbour.asked.elapsed().as_millis() as u64,
            topics: self.last_rows(neighbour, topic, &view),
        });
        remembered.collect()
    }

    /// The rows of a neighbour that is gone. Once a replica has taken over, those without a full copy count only what it lacks.
    fn last_rows(&self, neighbour: &Neighbour, topic: Option<&str>, view: &View) -> Vec<TopicRow> {
        let rows = neighbour.report.topics.iter().filter(|row| topic.is_none_or(|one| one == row.topic));
        let is_outdated = self.has_left_nothing(view, neighbour.search.owner);
        let mut rows = Vec::from_iter(rows.filter(|_| !is_outdated).cloned());
        let is_taken_over = self.is_taken_over(view, neighbour.search.owner);
        let not_found = self.not_found(&neighbour.search, view);
        for row in &mut rows {
            match not_found.get(&row.topic).map(|rest| rest.messages) {
                Some(0) => row.copied = true,
                Some(messages) if is_taken_over => limit(row, messages),
                _ => {}
            }
        }
        if self.are_copies_finished(view, neighbour.search.owner) {
            rows.retain(|row| !row.copied);
        }
        rows
    }

    /// Log the unreplicated backlog of a neighbour that has just died.
    pub(super) fn log_lost_backlogs(&self, view: &View) {
        for (id, neighbour) in &mut *self.neighbours.lock() {
            let member = view.member(*id).filter(|member| member.state == MemberState::Down);
            let Some(member) = member.filter(|_| !neighbour.is_logged) else { continue };
            neighbour.is_logged = true;
            // Replicas serve the rest.
            let lacking: Vec<&TopicRow> =
                neighbour.report.topics.iter().filter(|topic| !topic.copied).collect();
            let held = summary(&lacking);
            if !held.is_empty() {
                let host = member.about.as_ref().map_or("", |about| &about.hostname);
                tracing::warn!("{host} ({id}) is down, and {held} with it until it is back");
            }
        }
    }
}

/// Let no queue of a topic count more than so many `messages`.
fn limit(row: &mut TopicRow, messages: u64) {
    row.depth = row.depth.min(messages);
    for channel in row.channels.iter_mut().filter(|channel| channel.unfinished() > messages) {
        (channel.depth, channel.in_flight, channel.deferred) = (messages, 0, 0);
    }
    row.waiting = row.channels.iter().map(|channel| channel.depth).fold(row.depth, u64::saturating_add);
}

/// The live nodes whose ids follow this one's, in a circle.
fn neighbours(view: &View) -> Vec<NodeId> {
    let others = view.members().iter().filter(|member| member.peer.id != view.me() && member.is_live());
    let (before, behind): (Vec<&Member>, Vec<&Member>) =
        others.partition(|member| member.peer.id < view.me());
    behind.into_iter().chain(before).take(NEIGHBOURS).map(|member| member.peer.id).collect()
}

/// `499 messages of invoices/bill, 3 of orders/mail`, for the three largest.
fn summary(topics: &[&TopicRow]) -> String {
    let channels = topics.iter().flat_map(|topic| topic.channels.iter().map(move |channel| (topic, channel)));
    let mut channels: Vec<_> =
        channels.map(|(topic, channel)| (channel.unfinished(), topic, channel)).collect();
    channels.sort_by_key(|(held, ..)| std::cmp::Reverse(*held));
    let named = channels.iter().take(3).filter(|(held, ..)| *held > 0).enumerate();
    let named = named.map(|(place, (held, topic, channel))| {
        let noun = if place == 0 { " messages" } else { "" };
        format!("{held}{noun} of {}/{}", topic.topic, channel.channel)
    });
    named.collect::<Vec<_>>().join(", ")
}

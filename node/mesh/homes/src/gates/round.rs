//! Asks the nodes once about the channels with closed gates, and acts on the answers.
//!
//! Only the word of every node lets a message pass: silence proves nothing. To see whether it is worth asking them all, a round
//! first asks those that had older messages.

use std::{collections::BTreeSet, sync::Arc};

use bruit_broker::Channel;
use bruit_cluster::ask::NORMAL;
use bruit_gossip::{HomeChange, NodeId, View};
use bruit_policy::{Clearance, Order};
use bruit_wire::TopicName;

use super::{Closed, Subject, set_depth};
use crate::{
    asking, backlogs,
    home_term::HomeTerms,
    keys::answering,
    messages::{Backlogs, BacklogsOf, Clearances, ClearancesOf, Request, Waiting},
    node::Node,
};

type Answers = Vec<(NodeId, Clearances)>;

pub(super) struct Round<'a> {
    home_terms: &'a Arc<HomeTerms>,
    view: &'a View,
    subjects: Vec<Subject<'a>>,
    question: ClearancesOf,
}

pub(super) enum Outcome {
    /// The answers have listed so many keys.
    Answered { keys: u32 },
    /// Nothing will change before the mesh does.
    AwaitsMesh,
}

/// What answers allow that was not allowed before.
#[derive(Default)]
struct Progress<'a> {
    notes: Vec<(TopicName, HomeChange)>,
    clearances: Vec<(&'a Closed, &'a Channel, Clearance)>,
}

impl<'a> Round<'a> {
    pub(super) fn new(home_terms: &'a Arc<HomeTerms>, view: &'a View, subjects: Vec<Subject<'a>>) -> Self {
        let channels = subjects.iter().map(|it| it.closed.waiting.clone()).collect();
        let orders =
            subjects.iter().map(|it| it.closed.order.clone().filter(|_| !it.parts.is_empty())).collect();
        let question = ClearancesOf { backlogs: BacklogsOf { asked: answering(view), channels }, orders };
        Self { home_terms, view, subjects, question }
    }

    /// `behind` are the nodes that had older messages in the last round.
    pub(super) async fn run(&self, behind: &mut BTreeSet<NodeId>) -> Outcome {
        let node = &self.home_terms.node;
        let everybody = &self.question.backlogs.asked;
        // Any of them may have copies of a former home that has retired.
        if !node.mesh.members().expected_members().is_empty() {
            return Outcome::AwaitsMesh;
        }

        let few = BTreeSet::from_iter(behind.iter().copied().chain([self.view.me()]));
        if !behind.is_empty()
            && few.is_subset(everybody)
            && let Some(answers) = self.ask(&few).await
            && self.progress(&answers, |_| true).is_empty()
        {
            self.burden(&answers);
            return answered(&answers);
        }

        behind.clear();
        let Some(answers) = self.ask(everybody).await else { return Outcome::AwaitsMesh };
        behind.extend(answers.iter().filter(|(_, it)| self.has_older(&it.backlogs)).map(|(other, _)| *other));
        self.burden(&answers);

        let progress = self.progress(&answers, |owner| {
            self.view.member(owner).is_none()
                || answers.iter().any(|(other, it)| *other == owner || it.backlogs.owners.contains(&owner))
        });
        if progress.is_empty() && behind.is_empty() {
            return Outcome::AwaitsMesh;
        }
        progress.make(node).await;
        answered(&answers)
    }

    /// `None` unless all have answered.
    async fn ask(&self, others: &BTreeSet<NodeId>) -> Option<Answers> {
        let ask_one = |node: Arc<Node>, other| {
            let home_terms = Arc::clone(self.home_terms);
            let question = self.question.clone();
            async move {
                if other == node.mesh.node_id() {
                    Ok(backlogs::answer(&home_terms, &question).await)
                } else {
                    asking::ask(&node, other, &Request::Clearances(question), NORMAL).await
                }
            }
        };
        let answers = asking::for_each(&self.home_terms.node, others.iter().copied(), ask_one).await;
        let whole = answers.into_iter().filter_map(|(other, answer)| {
            Some((other, answer.ok().filter(|it| it.backlogs.channels.len() == self.subjects.len())?))
        });
        Some(Vec::from_iter(whole)).filter(|whole| whole.len() == others.len())
    }

    fn has_older(&self, backlogs: &Backlogs) -> bool {
        let mut both = backlogs.channels.iter().zip(&self.question.backlogs.channels);
        both.any(|(backlog, it)| backlog.is_none_or(|backlog| backlog.oldest < it.term))
    }

    fn progress(&self, answers: &Answers, is_answered_for: impl Fn(NodeId) -> bool) -> Progress<'_> {
        let mut progress = Progress::default();
        for (place, Subject { closed, parts }) in self.subjects.iter().enumerate() {
            let Waiting { topic, term, .. } = &closed.waiting;
            // A home that is away, and of which nobody has copies, may have messages of its term.
            let former = self.view.home(topic.as_str()).into_iter().flat_map(|home| home.former());
            let unheard = former.filter(|it| {
                it.number >= closed.open && !is_answered_for(it.node) && self.may_be_owed(closed, it.node)
            });
            let limit = unheard.map(|it| it.number).fold(*term, u64::min);
            let Some(found) = joined(answers, place, limit) else { continue };

            if closed.is_steward {
                progress.notes.extend(openings(closed, found.oldest()).map(|change| (topic.clone(), change)));
            }
            for part in parts {
                let before = part.clearance();
                let after = before.as_ref().map_or_else(|| found.clone(), |before| before.or(&found));
                if before.as_deref() != Some(&after) {
                    progress.clearances.push((closed, part, after));
                }
            }
        }
        progress
    }

    /// Whether a channel may have messages of an owner that is away.
    fn may_be_owed(&self, closed: &Closed, owner: NodeId) -> bool {
        let Waiting { topic, channel, .. } = &closed.waiting;
        let node = &self.home_terms.node;
        let gets_history = node.broker.policies().start(topic.as_str(), channel.as_str()).is_some();
        gets_history
            || !(node.mesh.names().begins_behind(topic, channel, owner)
                || node.has_left_nothing(self.view, owner))
    }

    /// Tell this node's channels how many of their messages wait elsewhere.
    fn burden(&self, answers: &Answers) {
        for (place, subject) in self.subjects.iter().enumerate().filter(|(_, it)| it.closed.is_steward) {
            let backlogs = answers.iter().filter_map(|(_, it)| it.backlogs.channels[place]);
            let depth = backlogs.fold(0, |sum, it| it.depth.saturating_add(sum));
            let Waiting { topic, channel, .. } = &subject.closed.waiting;
            set_depth(&self.home_terms.node, topic, channel, depth);
        }
    }
}

impl Progress<'_> {
    fn is_empty(&self) -> bool {
        self.notes.is_empty() && self.clearances.is_empty()
    }

    async fn make(self, node: &Node) {
        for (closed, part, clearance) in self.clearances {
            if let Some(order) = closed.order.as_deref().and_then(Order::parse) {
                part.set_clearance(&order, closed.replay, clearance);
            }
        }
        if !self.notes.is_empty() {
            let news = node.mesh.notes().change_homes(&self.notes);
            node.mesh.notes().spread_homes(news).await;
        }
    }
}

/// What all answers allow a channel, up to the term `limit`. `None` if one of the nodes cannot tell.
fn joined(answers: &Answers, place: usize, limit: u64) -> Option<Clearance> {
    let mut joined = Clearance::up_to(limit);
    for (_, answer) in answers {
        let for_all_keys = Clearance::up_to(answer.backlogs.channels[place]?.oldest);
        joined.restrict(answer.of_keys.get(&place).unwrap_or(&for_all_keys));
    }
    Some(joined)
}

/// What changes in a channel's notes if it has no unfinished message before the term `oldest`.
fn openings(closed: &Closed, oldest: u64) -> impl Iterator<Item = HomeChange> {
    let Waiting { channel, term, .. } = &closed.waiting;
    assert!(oldest <= *term, "no gate opens for a term that the nodes were not asked about");
    let opened = (oldest > closed.open).then(|| HomeChange::Gate(channel.clone(), Some(oldest)));
    let ended = closed.replay.filter(|_| oldest == *term);
    opened.into_iter().chain(ended.map(|id| HomeChange::ReplayEnded(channel.clone(), Some(id))))
}

fn answered(answers: &Answers) -> Outcome {
    let keys: usize = answers.iter().flat_map(|(_, it)| it.of_keys.values()).map(Clearance::listed).sum();
    Outcome::Answered { keys: u32::try_from(keys).unwrap_or(u32::MAX) }
}

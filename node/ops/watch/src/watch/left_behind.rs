//! Accounts for the messages that a node [could not pass on](super::unpassed) as it stopped.
//!
//! ```text
//!                 the node or their owner runs again, or other nodes have them
//!  left behind ---------------------------------------------------------------> settled
//!       |                                                                          ^
//!       +--- no node that had them is a member any more ---> reported as lost -----+
//! ```
//!
//! The catalogue is the memory, so any node can take the search over. One does it at a time.

use std::{collections::BTreeMap, time::Duration};

use bruit_broker::millis;
use bruit_gossip::{Leaver, LeftBehind, LeftSums, Member, NodeId, View};
use bruit_wire::{Capability, human::counted};
use tokio::time::Instant;

use super::{
    Watch,
    findings::{Finding, Severity},
    incidents::LOST,
    members::keeps_copies,
    sought::{Search, Unread, total},
    vanished::MESSAGES_LOST,
};
use crate::events::event::{Event, Level};

/// The kind of finding.
pub(super) const LEFT_BEHIND: &str = "left_behind";
/// How long it takes until all replicas have said that they have copies of an absent owner.
const SETTLING: Duration = Duration::from_secs(8);
/// How long a node that has started may take to hear of the members that are away.
const MEMBERS_KNOWN: Duration = Duration::from_secs(60);

pub(super) type Cases = BTreeMap<Leaver, Case>;

#[derive(Clone)]
pub(super) struct Case {
    sums: LeftSums,
    search: Search,
    /// The unfinished messages that the search covers. The others are in topics that the node had no room to describe.
    described: u64,
    /// The unfinished messages that are not found so far.
    missing: u64,
    /// Whether all live replicas have responded in the last round.
    is_searched: bool,
    opened: Instant,
}

impl Case {
    fn new(leaver: &Leaver, LeftBehind { sums, topics }: LeftBehind) -> Self {
        let described = topics.iter().map(|it| it.messages).fold(0, u64::saturating_add);
        let sought = topics
            .into_iter()
            .map(|it| (it.name.to_string(), Unread { messages: it.messages, numbers: it.numbers }));
        let search = Search::new(
            leaver.owner,
            sought.collect(),
            sums.replicas.iter().map(|(node, _)| *node).collect(),
        );
        Self { missing: sums.unfinished, sums, search, described, is_searched: false, opened: Instant::now() }
    }

    fn messages(&self) -> u64 {
        self.missing.saturating_add(self.sums.unrouted)
    }

    /// The nodes on whose disks all the messages are.
    fn disks(&self, leaver: &Leaver) -> impl Iterator<Item = NodeId> {
        let complete = self.sums.replicas.iter().filter(|(_, has_all)| *has_all && self.missing > 0);
        [leaver.node, leaver.owner].into_iter().chain(complete.map(|(node, _)| *node))
    }
}

impl Watch {
    /// The findings of the cases that this node looks after, and those that are still pending.
    pub(super) fn left_behind(&self) -> (Vec<Finding>, Vec<Finding>) {
        // After a stop of the whole mesh, the first nodes to start miss the messages of all others.
        let is_starting = self.started.elapsed() < self.config.alarms.settled;
        let (mut findings, mut pending) = (Vec::new(), Vec::new());
        for (leaver, case) in
            Vec::from_iter(self.cases.lock().iter().map(|(leaver, case)| (*leaver, case.clone())))
        {
            let finding = Finding {
                severity: Severity::Bad,
                kind: LEFT_BEHIND.to_owned(),
                at: vec!["mesh".to_owned(), leaver.owner.to_string()],
                what: case.sums.host.clone(),
                says: format!(
                    "{}. Start it again, or another node that has them. Until then, keep their disks.",
                    self.what_was_left(&leaver, &case)
                ),
                for_ms: Some(millis(case.opened.elapsed())),
                messages: Some(case.messages()),
                ..Finding::default()
            };
            if is_starting || case.opened.elapsed() < SETTLING { &mut pending } else { &mut findings }
                .push(finding);
        }
        (findings, pending)
    }

    /// `stopped with 5 unfinished messages of h2 that no running node has`
    fn what_was_left(&self, leaver: &Leaver, case: &Case) -> String {
        let other = Some(leaver.owner).filter(|owner| *owner != leaver.node);
        let whose = other.map_or_else(String::new, |_| format!(" of {}", self.events.name(other)));
        let unfinished = (case.missing > 0).then(|| {
            format!("{}{whose} that no running node has", counted(case.missing, "unfinished message"))
        });
        let unrouted = (case.sums.unrouted > 0)
            .then(|| format!("{} that had yet to take a route", counted(case.sums.unrouted, "message")));
        format!("stopped with {}", Vec::from_iter(unfinished.into_iter().chain(unrouted)).join(", and "))
    }

    /// Take each open case one step further, if this node is the one to do that.
    pub(super) async fn search_for_left_behind(&self) {
        let is_seeker =
            seeker(&self.mesh.view()) == Some(self.mesh.node_id()) && !self.mesh.members().has_left();
        let open = if is_seeker { self.mesh.departures().left_behind() } else { BTreeMap::new() };
        self.cases.lock().retain(|leaver, _| open.contains_key(leaver));

        for (leaver, left) in open {
            let known = self.cases.lock().get(&leaver).cloned();
            let mut case = known.unwrap_or_else(|| Case::new(&leaver, left.clone()));
            if case.search.topics() < left.topics.len() {
                // The notes of one stop come in any order.
                case = Case::new(&leaver, left);
            }

            if self.follow_case(&leaver, &mut case).await {
                self.mesh.departures().settle_left_behind(leaver);
                self.cases.lock().remove(&leaver);
                *self.active.lock() = None;
            } else if !self.is_running(&leaver) {
                self.cases.lock().insert(leaver, case);
            }
        }
    }

    /// Whether the life that has left something has yet to end.
    fn is_running(&self, leaver: &Leaver) -> bool {
        self.mesh
            .view()
            .member(leaver.node)
            .is_some_and(|it| it.is_live() && it.peer.generation <= leaver.generation)
    }

    /// Return whether the case is closed.
    async fn follow_case(&self, leaver: &Leaver, case: &mut Case) -> bool {
        let view = self.mesh.view();
        // It stops anew with whatever it still has.
        if view.member(leaver.node).is_some_and(|it| it.peer.generation > leaver.generation) {
            return true;
        }
        if self.is_running(leaver) {
            return false;
        }

        let stays = |node: NodeId| node != leaver.node && view.serves_itself(node) && !view.is_stopping(node);
        if case.disks(leaver).any(stays) {
            case.missing = 0;
        } else if case.missing > 0 {
            if case.search.is_due() || case.described == 0 {
                case.is_searched = self.search(&mut case.search).await;
            }
            let mut not_found = self.not_found(&case.search, &self.mesh.view());
            not_found.retain(|topic, _| !view.was_deleted(topic));
            case.missing =
                total(&not_found).saturating_add(case.sums.unfinished.saturating_sub(case.described));
        }
        if case.messages() == 0 {
            return true;
        }

        let is_forgotten = |node: NodeId| {
            view.member(node).is_none()
                && (self.mesh.departures().was_written_off(node) || self.started.elapsed() >= MEMBERS_KNOWN)
        };
        let is_lost = case.disks(leaver).all(is_forgotten)
            && (case.is_searched || case.missing == 0)
            && case.opened.elapsed() >= SETTLING;
        if is_lost {
            self.record_loss(leaver, case, &view);
        }
        is_lost
    }

    fn record_loss(&self, leaver: &Leaver, case: &Case, view: &View) {
        let subject = leaver.owner.to_string();
        // An owner and its replica may both have left the same messages.
        if self.incidents.lock().has_loss_of(&subject) {
            return;
        }
        let is_whole = view.members().iter().all(Member::is_live);
        let text = format!(
            "{} {}, and is no longer a member. They are lost with its disk{}",
            case.sums.host,
            self.what_was_left(leaver, case),
            if is_whole { "" } else { ", unless a node that is away has copies" }
        );
        let event = Event::new(MESSAGES_LOST, Level::Error, text);
        self.record_incident(Event {
            finding: LOST.to_owned(),
            subject,
            messages: Some(case.messages()),
            ..event
        });
        if case.sums.unrouted == 0 && case.described >= case.sums.unfinished {
            self.vanished.lock().go_on_with(case.search.clone());
        }
    }
}

/// The node that looks for all: a permanent one, if there is any.
fn seeker(view: &View) -> Option<NodeId> {
    let able = view.members().iter().filter(|it| {
        it.is_live() && !view.is_stopping(it.peer.id) && view.can(it.peer.id, Capability::LeftBehind)
    });
    able.min_by_key(|it| (!keeps_copies(view, it), view.is_temporary(it.peer.id))).map(|it| it.peer.id)
}

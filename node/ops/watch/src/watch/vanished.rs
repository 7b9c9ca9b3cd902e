//! Accounts for the members that vanish without having retired: an empty node has taken their address, a user has had them
//! forgotten, or they were away for too long.
//!
//! Every node notices that, and they take turns in the order of the ring. The first asks all others who has copies and what
//! the member last held, and records a loss. Those after it find the record.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use bruit_cluster::ask::{NORMAL, Who};
use bruit_gossip::{Member, MemberState, NodeId, Peer, View};
use bruit_policy::{is_route, is_source};
use bruit_replication::Owner;
use bruit_wire::{
    TopicName,
    human::{counted, grouped},
};
use tokio::time::{Instant, sleep};

use super::{
    Watch,
    findings::Finding,
    incidents::{Class, LOST, MISSING},
    report::{Holding, NodeReport, ReportQuery},
    sought::{Search, total},
};
use crate::events::event::{Event, Level};

pub(super) const MESSAGES_LOST: &str = "messages_lost";
/// The time between the turns of two nodes.
const TURN: Duration = Duration::from_millis(500);
/// How long a search is repeated while some node does not answer, and at which intervals.
const PATIENCE: Duration = Duration::from_secs(30);
const RETRY: Duration = Duration::from_secs(5);
/// For how long a member may have been cut off before anybody noticed, ms.
const UNNOTICED_MS: u64 = 30_000;
/// Most routes that one event names.
const ROUTES_NAMED: usize = 10;

#[derive(Default)]
pub(super) struct Vanished {
    /// The view before the latest one.
    view: Option<Arc<View>>,
    cases: BTreeMap<NodeId, Case>,
    /// For the recorded losses that a node which was away may disprove.
    searches: BTreeMap<NodeId, Search>,
}

#[derive(Clone)]
struct Case {
    peer: Peer,
    host: String,
    /// How it went, as the rest of a sentence.
    fate: &'static str,
    is_forgotten: bool,
    /// Whether it has stopped in order. It has then passed on what it served for others, or said what it has [left behind](super::left_behind).
    has_stopped: bool,
    /// Whether it had topics, and whether some of them are not replicated.
    had_topics: bool,
    had_uncopied_topics: bool,
    opened: Instant,
    due: Instant,
}

impl Vanished {
    /// The last life of a member that has yet to be accounted for.
    pub(super) fn life_of(&self, id: NodeId) -> Option<Peer> {
        self.cases.get(&id).map(|case| case.peer)
    }

    /// Keep up the search for a recorded loss, which a node that returns may disprove.
    pub(super) fn go_on_with(&mut self, search: Search) {
        self.searches.insert(search.owner, search);
    }

    pub(super) fn findings(&self) -> Vec<Finding> {
        let with_topics = self.cases.iter().filter(|(_, case)| case.had_topics);
        let findings = with_topics.map(|(id, case)| Finding {
            kind: MISSING.to_owned(),
            at: vec!["mesh".to_owned(), id.to_string()],
            what: case.host.clone(),
            says: format!("{}. The mesh is looking for its messages.", case.fate),
            ..Finding::default()
        });
        findings.collect()
    }
}

impl Watch {
    /// Open a case for each member that is no longer in `view`.
    pub(super) fn note_vanished(&self, view: &Arc<View>) {
        let before = self.vanished.lock().view.replace(Arc::clone(view));
        let Some(before) = before.filter(|_| !self.mesh.members().has_left()) else { return };
        for member in before.members().iter().filter(|member| view.member(member.peer.id).is_none()) {
            let id = member.peer.id;
            let is_forgotten =
                self.mesh.departures().was_written_off(id) && !self.mesh.departures().was_unlisted(id);
            let has_retired = self.mesh.departures().has_retired(&member.peer);
            if has_retired || member.state == MemberState::Left {
                self.report_own_routes(member);
            }
            if has_retired {
                continue;
            }
            let heir = view.members().iter().find(|other| other.peer.gossip == member.peer.gossip);
            let fate = match heir {
                _ if is_forgotten => "was removed from the mesh",
                Some(heir) if before.member(heir.peer.id).is_none() => "was replaced by an empty node",
                Some(_) => "has lost its address to another node",
                None => "has not come back",
            };
            let distance = |other: NodeId| id.bits().wrapping_sub(other.bits());
            let is_earlier =
                |other: &&Member| other.is_live() && distance(other.peer.id) < distance(view.me());
            let turn = view.members().iter().filter(is_earlier).count() as u32 + 1;
            let (topics, now) = (self.topics_of(&before, id), Instant::now());
            let case = Case {
                peer: member.peer,
                host: self.events.name_of(member).replace(' ', "_"),
                fate,
                is_forgotten,
                // Its address may be reused before any view shows that it has left.
                has_stopped: member.state == MemberState::Left
                    || (member.is_live() && before.is_stopping(id)),
                had_topics: !topics.is_empty(),
                had_uncopied_topics: topics
                    .iter()
                    .any(|name| !self.broker.outgoing().replicates(name.as_str())),
                opened: now,
                due: now + TURN * turn,
            };
            if turn == 1 && !case.has_stopped {
                self.report_missed_routes(view, member, &case, &topics);
            }
            self.vanished.lock().cases.insert(id, case);
            *self.active.lock() = None;
        }
    }

    /// Say which routes from its `topics` a member may not have heard of. Only it could have made up for those.
    fn report_missed_routes(&self, view: &View, member: &Member, case: &Case, topics: &[TopicName]) {
        let silent_since = if member.state == MemberState::Alive { self.now_ms() } else { member.since_ms.0 };
        let recent =
            view.policies().filter(|it| is_route(&it.key) && it.set_ms.plus(UNNOTICED_MS).0 >= silent_since);
        let missed = recent.filter(|it| topics.iter().any(|topic| is_source(&it.pattern, topic.as_str())));
        let missed = Vec::from_iter(missed.map(|it| format!("{} {}", it.pattern, it.key)));
        self.report_routes(member, &format!("{} {}", case.host, case.fate), &missed);
    }

    /// The same for a member that has gone in order. If that was beyond a partition, only the node that made a route can tell.
    fn report_own_routes(&self, member: &Member) {
        let untold = self.mesh.policies().routes_unknown_to(member.peer.id).into_iter();
        let was_running = |set_ms: u64| member.state != MemberState::Left || set_ms < member.since_ms.0;
        let missed = untold.filter(|(.., set_ms)| was_running(set_ms.0));
        let missed = Vec::from_iter(missed.map(|(pattern, key, _)| format!("{pattern} {key}")));
        self.report_routes(member, &format!("{} has gone for good", self.events.name_of(member)), &missed);
    }

    fn report_routes(&self, member: &Member, story: &str, missed: &[String]) {
        if missed.is_empty() {
            return;
        }
        let text = format!(
            "{story}, and may not have heard of {}: {}{}. What it has accepted since may be missing from the targets",
            counted(missed.len() as u64, "route"),
            missed[..missed.len().min(ROUTES_NAMED)].join(", "),
            if missed.len() > ROUTES_NAMED { " and more" } else { "" }
        );
        let event = Event::new("routes_missed", Level::Warning, text);
        self.events.record(Event { subject: member.peer.id.to_string(), ..event });
    }

    /// Close each case when its turn has come.
    pub(super) async fn follow_vanished(&self) {
        loop {
            let shown = self.mesh.views_shown();
            self.note_vanished(&self.mesh.view());
            let first = self
                .vanished
                .lock()
                .cases
                .iter()
                .min_by_key(|(_, case)| case.due)
                .map(|(id, case)| (*id, case.clone()));
            match first {
                None => self.mesh.view_after(shown).await,
                Some((_, case)) if case.due > Instant::now() => sleep(TURN / 5).await,
                Some((id, case)) => {
                    let is_closed = self.account_for(id, &case).await;
                    let cases = &mut self.vanished.lock().cases;
                    match is_closed {
                        true => cases.remove(&id),
                        false => cases.insert(id, Case { due: Instant::now() + RETRY, ..case }),
                    };
                }
            }
        }
    }

    /// The members that have vanished, and that this node has yet to account for.
    pub(super) fn sought(&self) -> Vec<NodeId> {
        self.vanished.lock().cases.keys().copied().collect()
    }

    /// Find out what has become of a member's messages, and record what is lost. Return false to try again later.
    async fn account_for(&self, id: NodeId, case: &Case) -> bool {
        // The news of its retirement may have come after that of its going.
        if self.mesh.departures().has_retired(&case.peer) {
            return true;
        }

        // So may the news that it has left nothing.
        let (view, mut case) = (self.mesh.view(), case.clone());
        if self.mesh.departures().has_left_nothing(&case.peer) {
            (case.had_topics, case.had_uncopied_topics) = (false, false);
        }
        let case = &case;
        let is_announced = |owner| self.is_taken_over(&view, owner);
        // Only its neighbours know more than gossip does, so the others need not ask when gossip finds no fault.
        let seems_well = !case.had_topics || (is_announced(id) && !case.had_uncopied_topics);
        if view.member(id).is_some() || (seems_well && self.holdings().iter().all(|it| it.node != id)) {
            return true;
        }

        let wanted = ReportQuery { sums: true, fresh: true, ..ReportQuery::default() };
        let answers = self.mesh.questions().request(Who::All, &wanted, NORMAL).await;
        let keeps = |report: &NodeReport| report.lapses.as_ref().is_none_or(|it| it.kept.contains(&id));
        let keepers = answers.nodes.iter().filter(|it| keeps(&it.value)).map(|it| it.at.node);
        let mut replicas = BTreeSet::from_iter(keepers);
        replicas.extend(answers.missing.iter().map(|missing| missing.at.node));
        replicas.extend(view.members().iter().filter(|it| !it.is_live()).map(|it| it.peer.id));
        let mut reports = Vec::from_iter(answers.nodes.into_iter().map(|answer| answer.value));
        reports.push(self.report(&wanted, None).await);
        let lapses = || reports.iter().filter_map(|report| report.lapses.as_ref());
        let is_recorded = |owner: NodeId| {
            let mut incidents = lapses().flat_map(|lapses| &lapses.incidents);
            // What a stop has left behind is counted there, except for the topics that are not replicated.
            let is_left_behind = self.mesh.departures().left_behind().keys().any(|it| it.owner == owner);
            (is_left_behind && !(owner == id && case.had_uncopied_topics))
                || incidents.any(|it| {
                    it.dismissible
                        && Class::of(&it.kind) == Class::Loss
                        && it.at.last() == Some(&owner.to_string())
                })
        };
        let is_kept = |owner| {
            is_announced(owner)
                || lapses().any(|lapses| lapses.kept.contains(&owner))
                || reports.iter().flat_map(|report| &report.copies.owners).any(|it| it.node == owner)
        };

        let holdings = reports.iter().flat_map(|report| &report.holdings).filter(|it| it.node == id);
        let mut holding = holdings.min_by_key(|holding| holding.as_of_ms).cloned();

        // Its neighbours may have had no time to ask the replicas.
        let sought = holding.as_ref().map(|it| it.sought.clone()).unwrap_or_default();
        let (before, mut search) = (total(&sought), Search::new(id, sought, replicas));
        let have_all_answered = self.search(&mut search).await && answers.missing.is_empty();
        let not_found = total(&self.not_found(&search, &self.mesh.view()));
        if let Some(holding) = &mut holding {
            holding.uncopied = holding.uncopied.saturating_sub(before - not_found);
        }
        let holding = holding.as_ref();

        // An owner that is still a member has its own disk, or may come back with it.
        let orphans = holding.iter().flat_map(|holding| &holding.owners);
        let orphans = orphans.filter(|owner| view.member(owner.node).is_none() && !is_kept(owner.node));
        let mut losses = Vec::from_iter(orphans.map(|owner| (owner.node, loss_of_orphan(case, owner))));
        let exposed =
            holding.filter(|_| losses.is_empty() && !case.has_stopped).map_or(0, |holding| holding.exposed);
        losses.extend(loss(case, holding, is_kept(id), exposed).map(|loss| (id, loss)));
        losses.retain(|(owner, _)| !is_recorded(*owner));
        if !losses.is_empty() && !have_all_answered && case.opened.elapsed() < PATIENCE {
            return false;
        }

        let is_whole = have_all_answered && view.members().iter().all(Member::is_live);
        let is_all_sought =
            losses.iter().any(|(owner, loss)| *owner == id && loss.messages == Some(not_found));
        if !is_whole && not_found > 0 && is_all_sought {
            self.vanished.lock().searches.insert(id, search);
        }
        for (owner, Loss { text, messages, may_turn_up }) in losses {
            let (finding, text) = match may_turn_up && !is_whole {
                true => (MISSING, format!("{text}, unless a node that is away has copies")),
                false => (LOST, text),
            };
            let event = Event::new(MESSAGES_LOST, Level::Error, text);
            self.record_incident(Event {
                finding: finding.to_owned(),
                subject: owner.to_string(),
                messages,
                ..event
            });
        }
        true
    }

    /// End the recorded losses whose messages have all been found since.
    pub(super) async fn search_for_losses(&self) {
        let due = Vec::from_iter(self.vanished.lock().searches.values().filter(|it| it.is_due()).cloned());
        for mut search in due {
            let (id, subject) = (search.owner, search.owner.to_string());
            self.vanished.lock().searches.remove(&id);
            if !self.incidents.lock().has_loss_of(&subject) {
                continue;
            }
            self.search(&mut search).await;
            if total(&self.not_found(&search, &self.mesh.view())) == 0 {
                self.end_losses(|event| event.event == MESSAGES_LOST && event.subject == subject);
            } else {
                self.vanished.lock().searches.entry(id).or_insert(search);
            }
        }
    }
}

struct Loss {
    text: String,
    messages: Option<u64>,
    /// Whether a replica that has not been heard may have all of it.
    may_turn_up: bool,
}

/// What is lost of a member's own messages, given what it last held and whether some node `is_kept` as its replica.
/// It may also have had the only copy of `exposed` messages of others.
fn loss(case: &Case, holding: Option<&Holding>, is_kept: bool, exposed: u64) -> Option<Loss> {
    let messages = holding.map(|holding| exposed + if is_kept { holding.uncopied } else { holding.unread });
    let is_exposed = case.had_uncopied_topics || (case.had_topics && !is_kept);
    let what = match messages {
        Some(messages @ 1..) if is_kept || exposed > 0 => {
            format!(
                "When last asked, it had {} that may have had no copy",
                counted(messages, "unfinished message")
            )
        }
        Some(messages @ 1..) => {
            format!(
                "Its messages are gone, {} of them unread when it was last asked",
                grouped(messages as f64)
            )
        }
        // It may have taken some in the seconds since. Whoever has had it forgotten has accepted that.
        Some(0) if is_exposed && !case.is_forgotten => {
            "It last had none unread, but any later messages are gone".to_owned()
        }
        None if is_exposed => {
            "Nobody knows how many unfinished messages it had, and they are gone".to_owned()
        }
        _ => return None,
    };
    let may_turn_up =
        !is_kept && !case.had_uncopied_topics && holding.is_none_or(|it| it.uncopied + exposed == 0);
    Some(Loss { text: format!("{} {}. {what}", case.host, case.fate), messages, may_turn_up })
}

/// The loss of an owner that had vanished before, and whose last replica the member was.
fn loss_of_orphan(case: &Case, Owner { node, host, messages, .. }: &Owner) -> Loss {
    let name = if host.is_empty() { node.to_string() } else { host.replace(' ', "_") };
    let unread = counted(*messages, "unfinished message");
    let text = format!("{name} had left {unread} with {}, which {}. They are gone", case.host, case.fate);
    Loss { text, messages: Some(*messages), may_turn_up: true }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_loss_is_what_no_replica_can_have() {
        let (host, now) = ("h".to_owned(), Instant::now());
        let (is_forgotten, had_topics, had_uncopied_topics) = (false, true, false);
        let (id, gossip) = (NodeId::new(1), ([127, 0, 0, 1], 4160).into());
        let peer = Peer { id, generation: 1, renewal: 0, gossip, mesh_port: 4161 };
        let case = Case {
            peer,
            host,
            fate: "went",
            is_forgotten,
            has_stopped: false,
            had_topics,
            had_uncopied_topics,
            opened: now,
            due: now,
        };
        let lost = |case: &Case, held: Option<(u64, u64, u64)>, is_kept| {
            let holding = held.map(|(unread, uncopied, exposed)| Holding {
                node: NodeId::new(1),
                as_of_ms: 0,
                unread,
                uncopied,
                sought: BTreeMap::new(),
                owners: Vec::new(),
                exposed,
            });
            let exposed = held.map_or(0, |(.., exposed)| exposed);
            loss(case, holding.as_ref(), is_kept, exposed).map(|loss| loss.messages)
        };
        assert_eq!([lost(&case, Some((500, 0, 0)), true), lost(&case, None, true)], [None, None]);
        assert_eq!(lost(&case, Some((500, 0, 0)), false), Some(Some(500)));
        assert_eq!(lost(&case, Some((500, 20, 3)), true), Some(Some(23)));
        assert_eq!(
            [lost(&case, Some((0, 0, 0)), false), lost(&case, None, false)],
            [Some(Some(0)), Some(None)]
        );
        assert_eq!(lost(&Case { is_forgotten: true, ..case.clone() }, Some((0, 0, 0)), false), None);
        assert_eq!(lost(&Case { had_topics: false, ..case }, None, false), None);
    }
}

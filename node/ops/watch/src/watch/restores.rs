//! Notices that a node has come back without messages that it had: its disk was set back, and no replica has them.
//!
//! The node cannot know what its backup lacks, nor always that it was restored. So its neighbours remember the numbers of its
//! newest messages, and ask its next process whether those mean anything to it. They go on asking, because a replica may
//! still bring the messages back.

use std::{collections::BTreeMap, time::Duration};

use bruit_cluster::ask::{At, NORMAL, Who};
use bruit_gossip::{Name, NodeId};

use super::{
    Watch,
    incidents::{MISSING, ROLLED_BACK},
    neighbours::{QueueReport, QueuesRequest},
};
use crate::events::event::{Event, Level};

/// How often a node is asked. It has that long to fetch from its replicas before anything is recorded.
const INTERVAL: Duration = Duration::from_secs(10);
/// Most sightings that are kept of one node, however often it restarts.
const SIGHTINGS_MAX: usize = 1000;

/// The nodes that have yet to account for messages.
pub(super) type Restores = BTreeMap<NodeId, Case>;

#[derive(Default)]
pub(super) struct Case {
    /// The first one is asked about. Later ones wait until it is accounted for.
    sightings: Vec<Sighting>,
    stage: Stage,
}

#[derive(Default, Clone, Copy, PartialEq, Eq)]
enum Stage {
    #[default]
    Unasked,
    /// The node has lacked messages once.
    Suspected,
    /// It has lacked them again. Nothing more is recorded, so that a dismissal lasts.
    Recorded,
}

/// The newest messages of a topic with a backlog, as one process of a node has reported them.
#[derive(Clone)]
struct Sighting {
    started_ms: u64,
    topic: String,
    numbers: (u64, u64),
}

impl Sighting {
    fn is_lacking(&self, later: &QueueReport) -> bool {
        let (first, end) = self.numbers;
        later.started_ms != self.started_ms && later.unknown.iter().any(|gap| gap.0 < end && first < gap.1)
    }
}

impl Watch {
    /// The numbers of this node's earlier processes that it neither has, nor knows to be finished or deleted.
    pub(super) fn unaccounted(&self, topic: &str) -> Vec<(u64, u64)> {
        let deleted =
            topic.parse().map(|topic| self.mesh.names().removed(&Name::topic(topic))).unwrap_or_default();
        let first = deleted.iter().last().map_or(0, |(_, end)| end);
        self.broker.repairs().unknown_of_earlier_lives(topic).within(first, u64::MAX).collect()
    }

    /// Have a node account for the last `report` of a process that may have ended.
    pub(super) fn check_return(&self, id: NodeId, report: &QueueReport) {
        let mut restores = self.restores.lock();
        for (topic, numbers) in &report.newest {
            let sightings = &mut restores.entry(id).or_default().sightings;
            if sightings.len() < SIGHTINGS_MAX {
                sightings.push(Sighting {
                    started_ms: report.started_ms,
                    topic: topic.clone(),
                    numbers: *numbers,
                });
            }
        }
    }

    pub(super) async fn follow_restores(&self) {
        loop {
            self.env.tick(INTERVAL).await;
            let view = self.mesh.view();
            // A member that vanishes is accounted for as a whole.
            self.restores.lock().retain(|id, _| view.member(*id).is_some());
            let ids =
                Vec::from_iter(self.restores.lock().keys().copied().filter(|id| view.serves_itself(*id)));
            for id in ids {
                self.review_return(id).await;
            }
        }
    }

    /// Ask a node about one sighting after the other, until it lacks one or does not answer.
    async fn review_return(&self, id: NodeId) {
        let next = || self.restores.lock().get(&id).and_then(|case| case.sightings.first().cloned());
        while let Some(sighting) = next() {
            let mut answers = self
                .mesh
                .questions()
                .request(Who::Only(&[id]), &QueuesRequest::Topic(&sighting.topic), NORMAL)
                .await;
            let Some(At { at, value: report }) = answers.nodes.pop() else { return };

            if sighting.is_lacking(&report) && !self.mesh.view().was_deleted(&sighting.topic) {
                return self.note_lack(id, &at.host, &sighting.topic);
            }
            self.restores.lock().entry(id).and_modify(|case| drop(case.sightings.remove(0)));
        }

        let closed = self.restores.lock().remove(&id);
        if closed.is_some_and(|case| case.stage == Stage::Recorded) {
            self.end_losses(|event| event.event == ROLLED_BACK && event.subject == id.to_string());
        }
    }

    fn note_lack(&self, id: NodeId, host: &str, topic: &str) {
        let mut restores = self.restores.lock();
        let Some(Case { stage, .. }) = restores.get_mut(&id) else { return };
        let is_due = *stage == Stage::Suspected;
        *stage = if *stage == Stage::Unasked { Stage::Suspected } else { Stage::Recorded };
        drop(restores);

        if is_due {
            let text = format!(
                "{} has come back without its newest messages of {topic}, as after a restore. Unread ones are gone, \
                 unless a node that it has not reached has copies",
                host.replace(' ', "_")
            );
            let event = Event::new(ROLLED_BACK, Level::Error, text);
            self.record_incident(Event { finding: MISSING.to_owned(), subject: id.to_string(), ..event });
        }
    }
}

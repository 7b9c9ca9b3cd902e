//! Late is not lost: a replica that is slow or away keeps its *place* for a while.
//!
//! Publishers cannot wait for it, so the plan names another node at once. That *stand-in* gets the commits, but not the
//! backlog. It is compared like any replica, so it is never taken for complete, and is released only once the replica has
//! what it has missed. If the place runs out first, the stand-in gets it, and catches up.
//!
//! A place only puts off copying. No release and no report rests on it.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use bruit_gossip::NodeId;

use crate::{Control, End, Node, ReleaseState, Round, Share, Stream, StreamId, Time};

/// How long a place is kept for a replica of which nothing is heard. Most restarts are faster.
const SILENT_MAX: Duration = Duration::from_secs(15);
/// How long it is kept for one whose bytes advance, but too slowly.
const SLOW_MAX: Duration = Duration::from_secs(60);
/// How long the stream of an incomplete replica has to last before it renews the place. It may break again and again.
const STEADY: Duration = Duration::from_secs(5);

/// The places of one lane.
#[derive(Debug, Default)]
pub(crate) struct Places {
    kept: BTreeMap<NodeId, Place>,
    /// The holders that were planned only while a place was kept for another node.
    stand_ins: BTreeSet<NodeId>,
}

#[derive(Debug, Clone, Copy)]
struct Place {
    share: Share,
    /// When the replica last kept up, and when its bytes last advanced.
    kept_up: Time,
    advanced: Time,
    /// Whether it has been complete since it was last given up for being late.
    was_complete: bool,
}

impl Places {
    pub(crate) fn has(&self, node: NodeId) -> bool {
        self.kept.contains_key(&node)
    }

    pub(crate) fn is_stand_in(&self, node: NodeId) -> bool {
        self.stand_ins.contains(&node)
    }

    /// Note that a node's stream has ended. Return whether it still has a place.
    pub(crate) fn outlasts(&mut self, node: NodeId, end: End) -> bool {
        let stays = self.kept.get_mut(&node).is_some_and(|place| match end {
            End::Lost => true,
            // Under load, a short pause is enough to overflow its queue. If that happens again, it cannot keep up.
            End::Late => std::mem::take(&mut place.was_complete),
            End::Released | End::Declined | End::Refused | End::Failed | End::Unstored => false,
        });
        if !stays {
            self.kept.remove(&node);
        }
        stays
    }
}

impl Control {
    /// Note which replicas keep publishers waiting. Return whether that is news.
    pub fn note_slow(&mut self, slow: &[StreamId]) -> bool {
        let mut is_news = false;
        for (id, Stream { pace, .. }) in &mut self.streams {
            is_news |= std::mem::replace(&mut pace.is_overdue, slow.contains(id)) != pace.is_overdue;
        }
        is_news
    }

    /// Note which of the slow replicas are `late`, so that publishers were answered without them, and whose bytes are
    /// `advancing`. Return whether that is news.
    pub fn note_late(&mut self, late: &[StreamId], advancing: &[StreamId]) -> bool {
        let (mut is_news, mut recovered) = (false, Vec::new());
        for (id, stream) in &mut self.streams {
            let before = stream.pace;
            (stream.pace.is_late, stream.pace.is_advancing) = (late.contains(id), advancing.contains(id));
            is_news |= stream.pace != before;
            if stream.pace.is_late {
                stream.comparison = None;
            } else if before.is_late {
                recovered.push(*id);
            }
        }
        for id in recovered {
            let round = Round(self.next_number());
            self.streams.entry(id).and_modify(|stream| stream.recovered = round);
        }
        is_news
    }

    /// Whether a stream's backlog has to wait, because a replica that has it may be back soon, or is back.
    pub fn stands_in(&self, id: StreamId) -> bool {
        self.streams.get(&id).is_some_and(|stream| {
            let (owner, node) = (stream.owner, stream.peer.id);
            self.is_reserved(owner, node, stream.share) || self.is_spare(owner, node)
        })
    }

    /// Whether a node is neither planned nor has a place, while all full replicas of the plan work.
    pub(crate) fn is_spare(&self, owner: NodeId, node: NodeId) -> bool {
        let lane = self.lane(owner);
        let all_work = |keepers: Vec<&Stream>| keepers.iter().all(|it| it.is_described() && !it.is_slow);
        !lane.plan.contains(&node)
            && !lane.places.has(node)
            && self.keepers(owner, Share::Full).is_some_and(all_work)
    }

    /// Whether a share would go to `node` only in the stead of a replica whose place is being kept.
    fn is_reserved(&self, owner: NodeId, node: NodeId, share: Share) -> bool {
        let kept = &self.lane(owner).places.kept;
        let is_awaited = |(other, place): (&NodeId, &Place)| {
            place.share <= share && self.working_stream(owner, *other, place.share).is_none()
        };
        !self.facts.is_draining()
            && kept.get(&node).is_none_or(|own| own.share > share)
            && kept.iter().any(is_awaited)
    }

    /// The stream on which a node takes at least `share`, and needs no stand-in.
    fn working_stream(&self, owner: NodeId, node: NodeId, share: Share) -> Option<&Stream> {
        let (_, stream) = self.stream_to(owner, node)?;
        (stream.is_described() && !stream.is_slow && stream.share <= share).then_some(stream)
    }

    /// Renew the places of a lane, end those that have run out, and give new ones to the nodes of its plan.
    pub(crate) fn tend_places(&mut self, owner: NodeId) {
        let kept = self.lane(owner).places.kept.iter();
        let kept =
            kept.filter_map(|(node, place)| Some((*node, self.renewed(owner, *node, *place)?))).collect();
        let lane = self.lanes.entry(owner).or_default();
        lane.places.kept = kept;
        lane.places.stand_ins.retain(|node| lane.holders.contains(node));

        let now = self.facts.now;
        for node in lane.plan.clone() {
            let Some(share) = self.planned(owner, node) else { continue };
            let is_reserved = self.is_reserved(owner, node, share);
            let works = self.working_stream(owner, node, share).is_some();
            let places = &mut self.lanes.entry(owner).or_default().places;
            if is_reserved && !places.has(node) {
                places.stand_ins.insert(node);
            } else if works && !is_reserved {
                places.stand_ins.remove(&node);
                let new = Place { share, kept_up: now, advanced: now, was_complete: false };
                places.kept.entry(node).or_insert(new).share = share;
            }
        }
    }

    /// A place as of now. `None` if it is no longer kept.
    fn renewed(&self, owner: NodeId, node: NodeId, mut place: Place) -> Option<Place> {
        let now = self.facts.now;
        let may_return = |node: &&Node| {
            !node.is_draining() && node.storage.is_none_or(|disk| disk.holds_copies && !disk.has_failed)
        };
        self.facts.nodes.get(&node).filter(may_return)?;
        // A node that stops cannot wait for a replica to come back.
        let responds = || self.stream_to(owner, node).is_some_and(|(_, stream)| !self.is_silent(stream));
        if self.is_stopping() && !(self.stays(node) && responds()) {
            return None;
        }
        if let Some((_, stream)) = self.stream_to(owner, node) {
            if stream.is_out_of_room || stream.standing != ReleaseState::Stays {
                return None;
            }
            if stream.pace.is_advancing {
                place.advanced = now;
            }
        }

        if let Some(stream) = self.working_stream(owner, node, place.share) {
            let is_complete = self.lacking(stream) == Some(0);
            if !is_complete && self.planned(owner, node).is_none() {
                // The plan prefers another node, although this one works.
                return None;
            }
            if is_complete || now >= stream.opened + STEADY {
                (place.kept_up, place.advanced) = (now, now);
            }
            place.was_complete |= is_complete;
        }
        (now < place.advanced + SILENT_MAX && now < place.kept_up + SLOW_MAX).then_some(place)
    }

    /// End the streams of late replicas that have no place, once others do their work.
    pub(crate) fn give_up_late(&mut self, owner: NodeId) {
        // Only this node has publishers.
        if owner != self.facts.me {
            return;
        }
        let is_replaced = |stream: &Stream| stream.pace.is_late && self.is_spare(owner, stream.peer.id);
        let replaced =
            Vec::from_iter(self.streams_of(owner).filter(|(_, it)| is_replaced(it)).map(|(id, _)| id));
        for id in replaced {
            self.ended(self.facts.now, id, End::Late);
        }
    }
}

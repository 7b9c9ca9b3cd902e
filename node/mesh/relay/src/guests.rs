//! The consumers here that stand for other nodes, and when their links are ended.

use std::{
    cmp::Reverse,
    collections::BTreeMap,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    time::Duration,
};

use bruit_broker::{Channel, Topic};
use bruit_delivery::client::Client;
use bruit_gossip::{NodeId, View};
use parking_lot::Mutex;
use tokio::time::Instant;

use super::{
    FEW,
    resume::reports::Reports,
    room::{Counts, Kind},
};

/// A link is idle once it has carried nothing for this long.
const IDLE: Duration = Duration::from_secs(10);
/// The same for one that a channel would keep, if it also keeps a trunk open. The next link begins on QUIC again.
const IDLE_ON_TRUNK: Duration = Duration::from_secs(60);
/// For so many messages that a channel relays, one more node is invited to take its share. A new link costs about as many packets.
const MESSAGES_PER_INVITATION: u64 = 16;
/// One in so many links gives way at a time when there is no room for another.
const GIVING_WAY: usize = 16;

/// By the number of their channel and their client id.
#[derive(Default)]
pub(super) struct Guests {
    all: BTreeMap<(u64, u64), Guest>,
    counts: Counts,
    /// Whether the link of a durable channel was refused for lack of room since the last look.
    is_crowded: bool,
}

/// A consumer that stands for another node.
pub(super) struct Guest {
    pub(super) node: NodeId,
    pub(super) generation: u64,
    pub(super) visit: Arc<Visit>,
    /// How many messages it had got at the last look, and when it last had any.
    pub(super) used: (u64, Instant),
}

/// What the task of a link shares with this module.
pub(super) struct Visit {
    pub(super) topic: Arc<Topic>,
    pub(super) channel: Arc<Channel>,
    pub(super) client: Arc<Client>,
    /// Whether the other node is to end the link as idle.
    pub(super) is_dismissed: AtomicBool,
    /// Whether the link has moved to a trunk.
    pub(super) holds_trunk: AtomicBool,
    /// Only if the link resumes an ephemeral channel: the reports, and those that are yet to be sent.
    pub(super) reports: Option<Mutex<(Reports, Vec<u8>)>>,
}

impl Visit {
    fn kind(&self) -> Kind {
        Kind::of(self.topic.name(), self.channel.name())
    }

    /// Have the other node told how far the channel has got, if it has to be.
    pub(super) fn report(&self) {
        let Some(reports) = &self.reports else { return };
        let (reports, unsent) = &mut *reports.lock();
        let finished = self.client.finish_count.load(Relaxed);
        let due = match self.topic.key().is_replica() {
            _ if !unsent.is_empty() => None,
            true => reports.due_of_copy(self.channel.missed()),
            false => reports.due(self.channel.consumed(), finished, self.channel.missed()),
        };
        if let Some(report) = due {
            report.put(unsent);
            self.client.signal.wake();
        }
    }

    pub(super) fn take_report(&self) -> Vec<u8> {
        self.reports.as_ref().map(|reports| std::mem::take(&mut reports.lock().1)).unwrap_or_default()
    }
}

/// A channel whose messages flow to other nodes, so that more of them are due a share.
pub(super) struct Busy {
    pub(super) channel: Arc<Channel>,
    pub(super) invitations: usize,
    /// The proximity of the farthest node that has got any. Those beyond would get none.
    pub(super) farthest: u8,
}

impl Guest {
    /// Whether an invitation would bring it back, and it has had no message for this `long`.
    fn may_go(&self, view: &View, now: Instant, long: Duration) -> bool {
        now >= self.used.1 + long
            && !self.visit.is_dismissed.load(Relaxed)
            && self.visit.kind() == Kind::Durable
            && view.member(self.node).is_some_and(|member| member.about.is_some())
    }

    fn dismiss(&self) {
        self.visit.is_dismissed.store(true, Relaxed);
        self.visit.client.signal.wake();
    }
}

impl Guests {
    /// Whether there is room for one more. If not, idle ones give way soon.
    pub(super) fn has_room(&mut self, kind: Kind, most: usize) -> bool {
        let has_room = self.counts[kind] < most;
        self.is_crowded |= !has_room && kind == Kind::Durable;
        has_room
    }

    pub(super) fn add(&mut self, guest: Guest) {
        self.counts[guest.visit.kind()] += 1;
        self.all.insert((guest.visit.channel.number(), guest.visit.client.id), guest);
    }

    pub(super) fn remove(&mut self, visit: &Visit) {
        if self.all.remove(&(visit.channel.number(), visit.client.id)).is_some() {
            self.counts[visit.kind()] -= 1;
        }
    }

    pub(super) fn count(&self) -> usize {
        self.all.len()
    }

    pub(super) fn node_of(&self, client: u64) -> Option<NodeId> {
        self.all.iter().find(|((_, id), _)| *id == client).map(|(_, guest)| guest.node)
    }

    /// The nodes that have a link to a channel, each in its generation.
    pub(super) fn nodes_of(&self, channel: u64) -> impl Iterator<Item = (NodeId, u64)> {
        self.all.range((channel, 0)..=(channel, u64::MAX)).map(|(_, guest)| (guest.node, guest.generation))
    }

    pub(super) fn set_distances(&self, mut distance: impl FnMut(NodeId) -> Duration) {
        for Guest { node, visit, .. } in self.all.values() {
            visit.channel.set_far(&visit.client, !distance(*node).is_zero());
        }
    }

    /// End the links of nodes that are gone or have restarted. Their messages are delivered again.
    pub(super) fn expel(&self, view: &View) {
        for Guest { node, generation, visit, .. } in self.all.values() {
            let Some(member) = view.member(*node) else { continue };
            let known = member.peer.generation;
            if known > *generation || (known == *generation && !member.is_live()) {
                visit.client.close();
            }
        }
    }

    /// End the links that are idle, and return the channels whose links are not.
    pub(super) fn tend(&mut self, view: &View, now: Instant, most: usize) -> Vec<Busy> {
        let mut guests = Vec::from_iter(self.all.values_mut());
        guests.iter().for_each(|guest| guest.visit.report());
        let mut busy = Vec::new();
        for guests in guests.chunk_by_mut(|one, next| Arc::ptr_eq(&one.visit.channel, &next.visit.channel)) {
            busy.extend(note_use(guests, now));
            dismiss_surplus(guests, view, now);
        }
        for guest in guests.iter().filter(|guest| guest.visit.holds_trunk.load(Relaxed)) {
            if guest.may_go(view, now, IDLE_ON_TRUNK) && !guest.visit.channel.has_deliverable() {
                guest.dismiss();
            }
        }

        if std::mem::take(&mut self.is_crowded) {
            guests.retain(|guest| {
                guest.may_go(view, now, super::TICK) && !guest.visit.channel.has_deliverable()
            });
            guests.sort_by_key(|guest| guest.used.1);
            guests.iter().take(most.div_ceil(GIVING_WAY)).for_each(|guest| guest.dismiss());
        }
        busy
    }
}

/// Note which of a channel's guests have had messages since the last look.
fn note_use(guests: &mut [&mut Guest], now: Instant) -> Option<Busy> {
    let (mut before, mut after, mut farthest, mut working) = (0, 0, 0, 0);
    for Guest { visit, used, .. } in guests.iter_mut().map(|guest| &mut **guest) {
        let count = visit.client.message_count.load(Relaxed);
        (before, after) = (before + used.0, after + count);
        let is_working = visit.client.in_flight() > 0;
        working += usize::from(is_working);
        if count > used.0 || is_working {
            *used = (count, now);
            farthest = farthest.max(visit.client.proximity() as u8);
        }
    }

    // Consumers with a high RDY take more than they can work on. Once most have a job, the next would wait behind one.
    let messages_each = if 2 * working > guests.len() { 1 } else { MESSAGES_PER_INVITATION };
    let invitations = (after / messages_each - before / messages_each) as usize;
    let channel = &guests.first().filter(|_| invitations > 0)?.visit.channel;
    Some(Busy { channel: Arc::clone(channel), invitations, farthest })
}

/// End the idle links of a channel, beyond those that it keeps for its next message.
fn dismiss_surplus(guests: &[&mut Guest], view: &View, now: Instant) {
    let visit = guests.first().map(|guest| &*guest.visit).filter(|visit| visit.kind() == Kind::Durable);
    let Some(Visit { topic, channel, .. }) = visit else { return };
    // An owner that is away expects no further message, and a node that only consumes not even a first one.
    let has_published = topic.stats().message_count > 0;
    let is_source = has_published && !topic.key().is_replica();
    let long = if !has_published && channel.stats().client_count > 0 { super::TICK } else { IDLE };

    let mut idle = Vec::from_iter(guests.iter().filter(|guest| guest.may_go(view, now, long)));
    let staying = guests.iter().filter(|guest| !guest.visit.is_dismissed.load(Relaxed)).count();
    let surplus = staying.saturating_sub(if is_source { FEW } else { 0 }).min(idle.len());
    if surplus > 0 && !channel.has_deliverable() {
        // The oldest go first, so that in the long run every node has its turn.
        idle.sort_by_key(|guest| {
            let client = &guest.visit.client;
            (Reverse((client.is_far(), client.proximity())), client.id)
        });
        idle.iter().take(surplus).for_each(|guest| guest.dismiss());
    }
}

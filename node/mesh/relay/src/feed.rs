//! One channel's messages from other nodes, for the consumers connected here.
//!
//! Consumers hand their capacity to the feed. The feed divides it over the owners ([`shares`]), the node's own
//! channel among them, and serves the messages that arrive. Two bounds hold at any time. First, the messages
//! that owners may send, those that have arrived and those that consumers hold never total more than the
//! consumers' RDY when credit was granted. Second, no consumer is given more than its RDY.
//!
//! [`own`] has the part of the node's own channel, [`parting`] what happens when a link ends in good order, and [`silence`] the one
//! exception to the first bound.

mod answers;
mod consumers;
mod own;
mod parting;
mod priorities;
mod shares;
mod silence;

use std::{
    collections::BTreeMap,
    sync::{
        Arc,
        atomic::{AtomicI64, AtomicU64, AtomicUsize, Ordering},
    },
};

use bruit_delivery::{
    Signal,
    client::Client,
    queue::{Output, delivery::Want, leases::Delivery},
    window::Slot,
};
use bruit_gossip::NodeId;
use bruit_wire::{
    ChannelName, MessageId, NodeMs, TopicName,
    relay::{Ask, InvalidRelay, Tell},
};
use bytes::Bytes;
use parking_lot::Mutex;
use tokio::time::Instant;

pub use self::parting::Confirmation;
use self::{
    consumers::Consumers,
    parting::{Confirmations, Parked},
    silence::Silence,
};
use super::{acks::AckPacing, distance::Pacing, inbound::Inbound, resume::history::History};

/// Maximum number of owners whose alias is remembered, beyond those with a link.
const ALIASES_MAX: usize = 1_024;
/// The time of a timeout while there is none.
pub(super) const NEVER: NodeMs = NodeMs(u64::MAX);

/// A channel's consumers here, and the links to its other owners.
#[derive(Debug)]
pub(super) struct Feed {
    pub(super) topic: TopicName,
    pub(super) channel: ChannelName,
    /// 16 bits of this node's id. No link uses them as its alias.
    tag: u16,
    /// The number of open links, readable without the lock.
    links: AtomicUsize,
    /// One more than the count of views by which it has all the links that it wants; 0 if it has not.
    settled: AtomicU64,
    /// A copy of [`FeedState::own_priority`] that can be read without the lock.
    own_priority: AtomicI64,
    /// Only for an `#ephemeral` channel. Locked after the state.
    pub(super) history: Option<Mutex<History>>,
    state: Mutex<FeedState>,
}

#[derive(Debug, Default)]
struct FeedState {
    consumers: Consumers,
    links: BTreeMap<NodeId, Link>,
    /// What consumers still have of owners that are between two links.
    parked: BTreeMap<NodeId, Parked>,
    /// What each owner's message ids begin with here. An alias outlives its link: a late FIN must not finish
    /// another owner's message.
    aliases: BTreeMap<NodeId, u16>,
    /// Counts deliveries, to tell which owner was served last.
    turns: u64,
    /// Whether messages might wait in the node's own channel when credit was last divided, and when that channel was served last.
    own_waits: bool,
    own_turn: u64,
    /// Whether a consumer with room was kept from looking there, and has yet to be woken.
    has_turned_away: bool,
    /// The highest priority that waits there, if the channel has priorities.
    own_priority: Option<i64>,
    /// Whether consumers were to leave those messages for another owner's when credit was last divided.
    was_outranked: bool,
    pacing: Pacing,
    /// When to divide credit again because a far owner ceases to stand back.
    balance_at: Option<NodeMs>,
}

/// What is known of a link once it is open.
#[derive(Debug, Clone, Copy)]
pub(super) struct FarEnd {
    /// The node that has accepted the messages, whichever one serves them.
    pub(super) owner: NodeId,
    /// What their ids begin with.
    pub(super) tag: u16,
}

#[derive(Debug)]
struct Link {
    far_end: FarEnd,
    inbound: Inbound,
    /// The round trip in ms if the other end is far, or else 0.
    distance: u64,
    /// Wakes the task that talks to the owner.
    signal: Arc<Signal>,
    /// When that task next checks for timeouts.
    scheduled: NodeMs,
    acks: AckPacing,
    confirmations: Confirmations,
    /// Whether it takes no more messages, and ends once its requests are confirmed.
    is_closing: bool,
    /// Whether the owner has said that messages wait, and has had neither credit nor a pass since.
    owes_answer: bool,
    /// Only for an `#ephemeral` channel.
    silence: Option<Silence>,
}

/// A link as `/stats` shows it.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct LinkStats {
    /// Messages that the owner may still send.
    pub credit: u64,
    /// Messages received and not yet answered.
    pub in_flight: u64,
    /// Messages received.
    pub received: u64,
    /// Messages finished here.
    pub finished: u64,
    /// Messages that wait at the owner for credit, as it last said.
    pub waiting: u64,
}

/// What a consumer was given, and what it may take next.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Handed {
    /// Messages that the consumer was given from other nodes.
    pub(super) messages: u64,
    /// Messages that the consumer may take from the node's own channel.
    pub(super) own: u64,
}

impl Feed {
    pub(super) fn new(topic: TopicName, channel: ChannelName, tag: u16) -> Self {
        Self {
            history: channel.is_ephemeral().then(|| Mutex::new(History::new(Instant::now()))),
            topic,
            channel,
            tag,
            links: AtomicUsize::new(0),
            settled: AtomicU64::new(0),
            own_priority: AtomicI64::new(i64::MIN),
            state: Mutex::default(),
        }
    }

    pub(super) fn is_ephemeral(&self) -> bool {
        self.topic.is_ephemeral() || self.channel.is_ephemeral()
    }

    /// Say by which count of views it has all the links that it wants, if it has.
    pub(super) fn set_settled(&self, shown: Option<u64>) {
        self.settled.store(shown.map_or(0, |shown| shown + 1), Ordering::Relaxed);
    }

    /// Whether any link is open. If none is, there is no need to ask the feed.
    pub(super) fn is_linked(&self) -> bool {
        self.links.load(Ordering::Relaxed) > 0
    }

    pub(super) fn join(&self, client: &Arc<Client>) {
        self.state.lock().consumers.join(client);
    }

    /// Remove a consumer, and give its messages back to their owners. Return whether no consumer is left.
    pub(super) fn leave(&self, client: &Client) -> bool {
        let mut state = self.state.lock();
        state.consumers.leave(client);
        state.links.values_mut().for_each(|link| link.inbound.release(client.id));
        state.parked.values_mut().for_each(|parked| parked.inbound.release(client.id));
        state.balance();
        state.wake_for_arrived();
        state.consumers.is_empty()
    }

    pub(super) fn is_idle(&self) -> bool {
        self.state.lock().consumers.is_empty()
    }

    /// Give a consumer messages from other nodes, appended to `out`. Return how many, and how many it may also
    /// take from the node's own channel.
    pub(super) fn hand_over(
        &self,
        now: NodeMs,
        client: &Client,
        want: &mut Want<'_>,
        out: &mut Output,
    ) -> Handed {
        let mut state = self.state.lock();
        state.pacing.advance(now);
        let mut messages = 0;
        // The owner served longest ago comes first, as with credit.
        let mut due: Vec<(u64, NodeId)> = state
            .links
            .iter()
            .filter(|(_, link)| link.inbound.arrived() > 0)
            .map(|(owner, link)| (link.inbound.turn, *owner))
            .collect();
        due.sort_unstable();
        for (_, owner) in due {
            let Some(link) = state.links.get_mut(&owner) else { continue };
            let (given, lost) = link.inbound.hand_over(now, want, out);
            messages += given;
            if let Some(at) = link.inbound.next_deadline().filter(|at| *at < link.scheduled) {
                link.scheduled = at;
                link.signal.wake();
            }
            state.lose(&lost);
        }
        client.add_in_flight(messages);
        client.message_count.fetch_add(messages, Ordering::Relaxed);
        if state.owes_a_turn() || state.was_outranked || state.is_own_outranked() {
            // Now, while there is room: the node's own messages would fill it at once, each time.
            state.balance();
        }
        state.consumers.refresh();
        let own = state.own_share();
        state.has_turned_away |= own == 0 && want.messages > 0 && want.bytes > 0;
        Handed { messages, own }
    }

    /// Divide the consumers' free capacity again. `taken` messages were just taken from the node's own channel.
    pub(super) fn balance(&self, taken: u64) {
        let mut state = self.state.lock();
        if taken > 0 {
            state.turns += 1;
            state.own_turn = state.turns;
            state.pacing.note_near_message();
        }
        state.balance();
    }

    /// The delivery of a message and the link that has brought it, if the client holds it.
    pub(super) fn delivery(&self, client: &Client, id: MessageId) -> Option<(FarEnd, Slot)> {
        let mut state = self.state.lock();
        let (far_end, inbound) = state.link_of(id)?;
        Some((far_end, inbound.delivery(id.sequence(), client.id)?))
    }

    /// Note that a message is about to arrive whose last attempt was unanswered.
    pub(super) fn note_suspect(&self, owner: NodeId, delivery: Delivery) {
        if let Some(link) = self.state.lock().links.get_mut(&owner) {
            link.inbound.suspects.insert(delivery);
        }
    }

    pub(super) fn is_suspect(&self, id: MessageId, delivery: Delivery) -> bool {
        self.state.lock().link_of(id).is_some_and(|(_, inbound)| inbound.suspects.contains(delivery))
    }

    /// The consumer that holds a message of an owner.
    pub(super) fn holder(&self, owner: NodeId, sequence: u64) -> Option<Arc<Client>> {
        let state = self.state.lock();
        let client =
            state.links.values().find(|link| link.far_end.owner == owner)?.inbound.holder(sequence)?;
        state.consumers.get(client).cloned()
    }

    /// Whether any consumer holds a message of this owner.
    pub(super) fn is_held(&self, owner: NodeId, id: MessageId) -> bool {
        let mut state = self.state.lock();
        state
            .link_of(id)
            .is_some_and(|(far_end, inbound)| far_end.owner == owner && inbound.is_held(id.sequence()))
    }

    /// Whether an owner has said that messages wait, or a link may be about to open. `shown` counts the views so far.
    pub(super) fn expects_messages(&self, shown: u64) -> bool {
        self.settled.load(Ordering::Relaxed) <= shown
            || self.state.lock().links.values().any(|link| link.inbound.waiting + link.inbound.arrived() > 0)
    }

    /// Whether a link has no message here, and none at its owner.
    pub(super) fn is_link_idle(&self, owner: NodeId) -> bool {
        let is_idle =
            |Link { inbound, .. }: &Link| inbound.waiting + inbound.in_flight() + inbound.arrived() == 0;
        self.state.lock().links.get(&owner).is_some_and(is_idle)
    }

    /// Add an open link to an owner.
    pub(super) fn open(&self, owner: NodeId, far_end: FarEnd, signal: Arc<Signal>) {
        let mut state = self.state.lock();
        let alias = state.alias(owner, far_end.tag, self.tag);
        let mut inbound = state.unpark(owner, far_end).unwrap_or_else(|| Inbound::new(far_end.tag, alias));
        inbound.returned = self.channel.is_ephemeral().then(Default::default);
        let link = Link {
            far_end,
            inbound,
            distance: 0,
            signal,
            scheduled: NEVER,
            acks: AckPacing::default(),
            confirmations: Confirmations::default(),
            is_closing: false,
            owes_answer: false,
            silence: self.channel.is_ephemeral().then(Silence::default),
        };
        state.links.insert(owner, link);
        self.links.store(state.links.len(), Ordering::Relaxed);
        state.balance();
    }

    /// Remove a lost link, and take its messages from the consumers.
    pub(super) fn close(&self, owner: NodeId) {
        let mut state = self.state.lock();
        if let Some(link) = state.links.remove(&owner) {
            self.links.store(state.links.len(), Ordering::Relaxed);
            state.lose(&link.inbound.holders());
            state.balance();
            state.wake_all();
        }
    }

    /// Take messages that arrived over a link.
    ///
    /// # Errors
    /// The messages are invalid. The link is of no further use.
    pub(super) fn arrive(&self, owner: NodeId, frames: Bytes, count: u32) -> Result<(), InvalidRelay> {
        let mut state = self.state.lock();
        state.turns += 1;
        let (turn, now) = (state.turns, state.pacing.now());
        let link = state.links.get_mut(&owner).ok_or(InvalidRelay)?;
        let expected = link.inbound.arrived() + u64::from(count);
        link.inbound.arrive(frames, count)?;
        let has_given_back = link.inbound.arrived() < expected;
        link.inbound.turn = turn;
        link.silence.iter_mut().for_each(|silence| silence.hear_messages(now));
        if link.is_closing {
            link.refuse_arrived();
            return Ok(());
        }
        if link.distance == 0 {
            state.pacing.note_near_message();
        }
        if has_given_back {
            state.balance();
        }
        state.wake_for_arrived();
        Ok(())
    }

    /// Take an owner's report of its state.
    ///
    /// # Errors
    /// The report is invalid. The link is of no further use.
    pub(super) fn told(&self, owner: NodeId, tell: Tell) -> Result<(), InvalidRelay> {
        let mut state = self.state.lock();
        let link = state.links.get_mut(&owner).ok_or(InvalidRelay)?;
        let (serial, limit, waiting, served) = match tell {
            Tell::State { .. } if link.is_closing => return Ok(()),
            Tell::State { serial, limit, waiting, served } => (serial, limit, waiting, served),
            Tell::Confirmed { serial } => return link.confirmed(serial),
            Tell::Priority(priority) => {
                link.inbound.priority = priority;
                state.balance();
                return Ok(());
            }
            Tell::WhatAge | Tell::Later => return Ok(()),
            _ => return Err(InvalidRelay),
        };
        link.inbound.grant.confirm(serial, limit)?;
        link.silence.iter_mut().for_each(Silence::hear_state);
        link.owes_answer = waiting > 0 && (link.owes_answer || link.inbound.waiting == 0);
        (link.inbound.waiting, link.inbound.served) = (waiting, served);
        state.balance();
        Ok(())
    }

    /// Give back what has timed out, and take the requests to send to an owner. Return them, if there are any, and
    /// when to call again.
    pub(super) fn take_asks(&self, now: NodeMs, owner: NodeId) -> (Option<Vec<u8>>, Option<NodeMs>) {
        let mut state = self.state.lock();
        state.pacing.advance(now);
        if state.balance_at.is_some_and(|at| at <= now) {
            state.balance();
        }
        let balance_at = state.balance_at;
        let Some(link) = state.links.get_mut(&owner) else { return (None, None) };
        let lost = link.inbound.expire(now);
        let held_until = link.holds_asks_until(now);
        let asks = (link.inbound.has_asks() && held_until.is_none()).then(|| {
            link.acks.note_sent(now);
            link.inbound.take_asks()
        });
        let was_overdue = link.is_overdue();
        let overdue_at = link.time_silence(now);
        let next =
            [link.inbound.next_deadline(), balance_at, overdue_at, held_until].into_iter().flatten().min();
        link.scheduled = next.unwrap_or(NEVER);
        if !lost.is_empty() || link.is_overdue() != was_overdue {
            state.lose(&lost);
            state.balance();
        }
        (asks, next)
    }

    /// Whether there are requests to send to an owner, and when the next timeout is.
    pub(super) fn pending(&self, now: NodeMs, owner: NodeId) -> (bool, NodeMs) {
        let state = self.state.lock();
        let Some(link) = state.links.get(&owner) else { return (false, NEVER) };
        match link.holds_asks_until(now) {
            Some(until) => (false, link.scheduled.min(until)),
            None => (link.inbound.has_asks(), link.scheduled),
        }
    }

    /// Have a link send FINs at most every so many ms.
    pub(super) fn space_acks(&self, owner: NodeId, spacing: u64) {
        if let Some(link) = self.state.lock().links.get_mut(&owner) {
            link.acks.set_spacing(spacing);
            link.signal.wake();
        }
    }

    /// A link's figures, if it is open.
    pub(super) fn link_stats(&self, owner: NodeId) -> Option<LinkStats> {
        let state = self.state.lock();
        let inbound = &state.links.get(&owner)?.inbound;
        Some(LinkStats {
            credit: inbound.grant.outstanding(),
            in_flight: inbound.in_flight() + inbound.arrived(),
            received: inbound.grant.received(),
            finished: inbound.finished,
            waiting: inbound.waiting,
        })
    }
}

impl Link {
    fn holds_asks_until(&self, now: NodeMs) -> Option<NodeMs> {
        self.acks.held_until(now).filter(|_| self.inbound.has_only_finishes() && !self.is_closing)
    }
}

impl FeedState {
    /// Choose what an owner's message ids begin with here, given that they begin with `tag` there. Never `own`.
    fn alias(&mut self, owner: NodeId, tag: u16, own: u16) -> u16 {
        if self.aliases.len() >= ALIASES_MAX {
            let (links, parked) = (&self.links, &self.parked);
            self.aliases.retain(|owner, _| links.contains_key(owner) || parked.contains_key(owner));
        }
        let others = || self.aliases.iter().filter(|(other, _)| **other != owner);
        let is_free = |alias: &u16| *alias != own && others().all(|(_, taken)| taken != alias);
        let known = self.aliases.get(&owner).copied();
        let wanted = known.into_iter().chain((0..=u16::MAX).map(|step| tag.wrapping_add(step)));
        // One is always free: there are fewer links than 16-bit numbers.
        let alias = wanted.into_iter().find(is_free).unwrap_or(tag);
        self.aliases.insert(owner, alias);
        alias
    }

    /// Where the answer for a message goes. A link that is closing holds nothing any more.
    fn link_of(&mut self, id: MessageId) -> Option<(FarEnd, &mut Inbound)> {
        let parked = self.parked.values_mut().map(|parked| (parked.far_end, &mut parked.inbound));
        let open = self.links.values_mut().map(|link| (link.far_end, &mut link.inbound));
        parked.chain(open).find(|(_, inbound)| inbound.alias() == id.node())
    }

    fn arrived(&self) -> u64 {
        self.links.values().map(|link| link.inbound.arrived()).sum()
    }

    fn outstanding(&self) -> u64 {
        self.links.values().map(Link::credit).sum()
    }

    /// Give back what no consumer can take, and change what owners may send.
    fn balance(&mut self) {
        self.consumers.refresh();
        self.own_waits = self.may_own_wait();
        let free = self.consumers.sums().free;
        let arrived = self.arrived();
        let mut surplus = arrived.saturating_sub(free);
        if surplus > 0 {
            for link in self.links.values_mut().filter(|link| link.inbound.arrived() > 0) {
                surplus -= link.inbound.give_back(surplus);
            }
        }
        let capacity = free.saturating_sub(arrived);
        let shares = self.shares(capacity);
        self.grant(capacity, &shares);
        self.wake_turned_away();
        self.links.values_mut().for_each(Link::notice_silence);
        self.links.values().filter(|link| link.inbound.has_asks()).for_each(|link| link.signal.wake());
    }

    /// Raise the owners' credit as far as possible. If that is not enough, ask others to accept less.
    fn grant(&mut self, capacity: u64, shares: &[u64]) {
        let timeout = self.consumers.longest_timeout();
        let outstanding = self.outstanding();
        let mut pool = capacity.saturating_sub(outstanding);
        let mut missing = outstanding.saturating_sub(capacity);
        let own = capacity - shares.iter().sum::<u64>();
        for (link, &share) in self.links.values_mut().filter(|link| !link.is_closing).zip(shares) {
            if link.is_overdue() {
                continue;
            }
            let now = link.credit();
            // While more than half of the share is outstanding, raising it is not worth a message.
            let raised = if now > share / 2 { now } else { share.min(now + pool) };
            pool -= raised.saturating_sub(now);
            // The rest of a share is only lent. Calling credit back for that would cost a round trip on many links.
            let needed = if link.inbound.is_overtaken() { share } else { share.min(link.inbound.waiting) };
            missing += needed.saturating_sub(raised.max(now));
            if let Some(ask) = link.inbound.grant.raise(raised, timeout) {
                link.inbound.put(ask);
            }
            let has_credit = link.inbound.grant.outstanding() > 0;
            if link.owes_answer && share == 0 && !has_credit {
                link.inbound.put(Ask::Pass);
            }
            link.owes_answer &= share > 0 && !has_credit;
        }
        if self.own_waits {
            missing += own.saturating_sub(pool);
        }
        if missing == 0 {
            return;
        }
        for (link, &share) in self.links.values_mut().filter(|link| !link.is_closing).zip(shares) {
            if let Some(ask) = link.inbound.grant.lower(share, timeout) {
                link.inbound.came_too_late |= capacity < outstanding && link.inbound.waiting > 0;
                link.inbound.put(ask);
            }
        }
    }

    /// Take lost messages off what consumers have in flight, and wake these consumers: they may take more.
    fn lose(&self, lost: &BTreeMap<u64, u64>) {
        for (client, count) in lost.iter().filter_map(|(id, count)| Some((self.consumers.get(*id)?, count))) {
            client.lost(*count);
        }
    }

    /// Wake consumers that together have room for all messages that have arrived, the one with the most room first. The
    /// latest alone would not do: a consumer that was woken for earlier ones looks free until it has run.
    fn wake_for_arrived(&mut self) {
        let mut left = self.arrived();
        if left == 0 {
            return;
        }
        self.consumers.refresh();
        for (room, client) in self.consumers.with_room() {
            client.signal.wake();
            left = left.saturating_sub(room);
            if left == 0 {
                return;
            }
        }
    }

    fn wake_all(&self) {
        self.consumers.iter().for_each(|client| client.signal.wake());
    }
}

#[cfg(test)]
mod tests;

//! The spreading of news, and how a node finds out that another one knows something else.
//!
//! News goes to three random members at once, and is repeated until it has been told often enough. That reaches
//! nearly all nodes. The others find out by summaries, two hashes on each ping.

use std::{net::SocketAddr, time::Duration};

use bruit_wire::{ChannelName, TopicName, WallMs};
use bytes::Bytes;
use foca::{Member, State};
use rand::{RngExt as _, seq::IteratorRandom as _};

use super::{Due, Mesh};
use crate::{
    Event, Excerpt, LogEnd, Name, NodeId, Now, Order, Output, Peer,
    catalogue::{Heard, NewsKey},
    codec,
    config::FANOUT,
    packet::{Builder, ITEM_MAX, Item, Items},
    roster::Entry,
};

/// How many bursts of gossip may follow each other at once, and their interval in the long run.
const BURSTS: u32 = 4;
const BURST_EVERY: Duration = Duration::from_millis(50);
/// Most packets of news that a leaving node sends to a member.
const LAST_PACKETS_MAX: usize = 16;
/// How many differences make a node act even while news is still spreading.
const DIFFERENT_MAX: u32 = 3;

/// The subject of a piece of news: newer news with the same subject replaces it.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum NewsId {
    Catalogue(NewsKey),
    Accuse(NodeId, NodeId),
    Left(NodeId),
}

/// The rate limit for bursts of gossip.
#[derive(Debug)]
pub(super) struct Allowance {
    left: u32,
    since: Duration,
}

impl Default for Allowance {
    fn default() -> Self {
        Self { left: BURSTS, since: Duration::ZERO }
    }
}

impl Allowance {
    /// Take one burst, or return when the next one is allowed.
    pub(super) fn take(&mut self, now: Duration) -> Result<(), Duration> {
        while self.left < BURSTS && now >= self.since + BURST_EVERY {
            self.left += 1;
            self.since += BURST_EVERY;
        }
        if self.left == BURSTS {
            self.since = now;
        }
        match self.left.checked_sub(1) {
            Some(left) => {
                self.left = left;
                Ok(())
            }
            None => Err(self.since + BURST_EVERY),
        }
    }
}

/// How this node's knowledge compares with that of its peers.
#[derive(Debug, Default)]
pub(super) struct Summaries {
    last_change: Duration,
    /// Something has changed since a peer last knew the same.
    open: bool,
    /// Time of the oldest own change that no peer is known to have.
    unconfirmed: Option<Duration>,
    different: u32,
    version: u64,
}

impl Summaries {
    pub(super) fn changed(&mut self, now: Duration) {
        self.last_change = now;
        self.open = true;
    }

    pub(super) fn unconfirmed_ms(&self, now: Now) -> u64 {
        self.unconfirmed.map_or(0, |since| now.elapsed.saturating_sub(since).as_millis() as u64)
    }

    pub(super) fn confirm(&mut self) {
        self.unconfirmed = None;
        self.different = 0;
    }
}

impl Mesh {
    /// Pass on the catalogue's commands to the broker, and check whether the catalogue has changed.
    pub(super) fn follow_catalogue(&mut self, now: Now) {
        self.review_versions(now);
        self.catalogue.review_listing(now);
        let restated = self.catalogue.take_restated();
        self.tell_notes(restated);
        while let Some((name, order)) = self.catalogue.take_own_order() {
            self.order(now, &name, order);
        }
        while let Some(command) = self.catalogue.take_command() {
            self.outputs.push_back(Output::Broker(command));
        }
        let version = self.catalogue.changed();
        if std::mem::replace(&mut self.summaries.version, version) != version {
            self.summaries.changed(now.elapsed);
            self.eager = true;
        }
    }

    /// Queue the catalogue's news. This happens late, so that many changes at once become one piece of news.
    fn take_news(&mut self, now: Now) {
        while let Some((key, bytes)) = self.catalogue.take_news() {
            self.summaries.unconfirmed.get_or_insert(now.elapsed);
            self.tell(NewsId::Catalogue(key), Item::Catalogue(&bytes).to_bytes());
        }
        self.eager = false;
    }

    /// Two hashes: of the live members, and of what they hold.
    fn hashes(&self) -> (u64, u64) {
        let everybody = self.live().chain([(self.me.id, self.me.generation)]);
        (self.roster.hash(), self.catalogue.hash_of(everybody))
    }

    /// Queue news if there is a member to hear it: a node that joins later asks for everything.
    pub(super) fn tell(&mut self, id: NewsId, item: Bytes) {
        if self.roster.count_active() > 0 {
            self.news.push(id, item);
            self.eager = true;
        }
    }

    /// Write a user's order, and tell the others.
    pub(super) fn order(&mut self, now: Now, name: &Name, order: Order) {
        let notes = self.catalogue.order(now, name, order);
        self.tell_notes(notes);
    }

    /// Set or unset a policy, and tell the others.
    pub(super) fn set_policy(&mut self, now: Now, name: (&str, &str), value: Option<&str>, by: &str) {
        let notes = self.catalogue.set_policy(now, name, value, by);
        self.tell_notes(notes);
    }

    pub(super) fn forget_policy(&mut self, now: Now, name: (&str, &str)) {
        let notes = self.catalogue.forget_policy(now, name);
        self.tell_notes(notes);
    }

    /// Say of whose messages this node has copies, and tell the others.
    pub(super) fn announce_failovers(&mut self, now: Now, served: &[NodeId], others: &[NodeId]) {
        let notes = self.catalogue.announce_failovers(now, self.me.generation, served, others);
        self.tell_notes(notes);
    }

    /// Say how this node's disk is, and tell the others.
    pub(super) fn announce_storage(&mut self, now: Now, storage: crate::Storage) {
        let notes = self.catalogue.announce_storage(now, self.me.generation, storage);
        self.tell_notes(notes);
    }

    /// Say whether this node is stopping, and tell the others.
    pub fn announce_stopping(&mut self, now: Now, is_stopping: bool) {
        let written = self.catalogue.announce_stopping(now, self.me.generation, is_stopping);
        self.tell_written(now, Vec::from_iter(written));
    }

    /// Say which channels this node consumes, and tell the others.
    pub(super) fn announce_interest(&mut self, now: Now, interest: crate::Interest) {
        let notes = self.catalogue.announce_interest(now, self.me.generation, interest);
        self.tell_notes(notes);
    }

    /// Stamp changes by this time from now on, and judge those of others by it.
    pub fn set_time(&mut self, now: Now, time: crate::MeshTime) {
        self.catalogue.set_mesh_time(now, time);
        self.follow_catalogue(now);
    }

    /// Return the nodes whose clocks were behind.
    #[must_use]
    pub const fn lags(&self) -> &std::collections::BTreeMap<NodeId, crate::Lag> {
        self.catalogue.lags()
    }

    /// Say that a node's clock was behind, or take that back, and tell the others.
    pub fn set_lag(&mut self, now: Now, node: NodeId, lag: Option<crate::Lag>) {
        let notes = self.catalogue.write_lag(now, node, lag);
        self.tell_notes(notes);
        self.spur(now);
    }

    /// Return where the messages of a topic ended at the nodes that went away.
    #[must_use]
    pub fn log_ends(&self, topic: &TopicName) -> std::collections::BTreeMap<NodeId, LogEnd> {
        self.catalogue.log_ends(topic)
    }

    /// Return one of them.
    #[must_use]
    pub fn log_end(&self, topic: &TopicName, owner: NodeId) -> Option<LogEnd> {
        self.catalogue.log_end(topic, owner)
    }

    /// Write such ends down, and tell the others. Return what was news, to bring it to them sooner.
    pub fn set_log_ends(&mut self, now: Now, ends: &[(TopicName, NodeId, LogEnd)]) -> Option<Excerpt> {
        let written = self.catalogue.write_log_ends(now, ends);
        self.tell_written(now, written)
    }

    /// Return the messages that an owner has handed over in a drain, and that came before its channel began.
    #[must_use]
    pub fn skipped(&self, channel: &Name, owner: NodeId) -> Option<std::ops::Range<u64>> {
        self.catalogue.skipped(channel, owner)
    }

    /// Write those of this node down, and tell the others. Return what was news.
    pub fn set_skipped(&mut self, now: Now, skipped: &[(Name, std::ops::Range<u64>)]) -> Option<Excerpt> {
        let written = skipped
            .iter()
            .filter_map(|(name, numbers)| self.catalogue.write_skipped(now, name, numbers))
            .collect();
        self.tell_written(now, written)
    }

    /// Whether the last replica of this life of an absent owner has retired with nothing left.
    #[must_use]
    pub fn are_copies_finished(&self, owner: &Peer) -> bool {
        self.catalogue.are_copies_finished(owner)
    }

    /// Write that down, and tell the others. Return what was news.
    pub fn note_copies_finished(&mut self, now: Now, owners: &[Peer]) -> Option<Excerpt> {
        let written = owners.iter().filter_map(|it| self.catalogue.note_copies_finished(now, it)).collect();
        self.tell_written(now, written)
    }

    pub(super) fn tell_written(&mut self, now: Now, written: Vec<(NewsKey, Bytes)>) -> Option<Excerpt> {
        let mut notes = Vec::new();
        for (key, note) in written {
            self.tell(NewsId::Catalogue(key), Item::Note(&note).to_bytes());
            notes.push(note.into());
        }
        if notes.is_empty() {
            return None;
        }
        self.follow_catalogue(now);
        self.spur(now);
        Some(Excerpt { marks: Vec::new(), notes })
    }

    /// Return when a channel with a slow rate has last delivered a message, in ms since 1970.
    #[must_use]
    pub fn last_delivery(&self, topic: &TopicName, channel: &ChannelName) -> Option<WallMs> {
        self.catalogue.last_delivery(topic, channel)
    }

    /// Say that it has just done so, and tell the others.
    pub fn note_delivery(&mut self, now: Now, topic: &TopicName, channel: &ChannelName) {
        let notes = self.catalogue.write_delivery(now, topic, channel);
        self.tell_notes(notes);
        self.follow_catalogue(now);
        self.spur(now);
    }

    /// Say that this node has handed over its messages, and have it forgotten once it has left.
    pub(super) fn retire(&mut self, now: Now) {
        let notes = self.catalogue.note_retired(now, &self.me);
        self.tell_notes(notes);
        self.forget_for_good(now, self.me.id);
    }

    /// Forget a node that is down, or this one once it has left, and tell the others to.
    pub(super) fn forget_for_good(&mut self, now: Now, node: NodeId) {
        let generation = match self.roster.best(node) {
            // What the roster has of this node are its earlier lives at other addresses.
            _ if node == self.me.id => self.me.generation,
            Some(entry) if !self.counts_as_live(entry) => entry.peer.generation,
            _ => return,
        };
        self.leaves_for_good |= node == self.me.id;
        let notes = self.catalogue.write_off(now, node, generation);
        self.tell_notes(notes);
        self.timers.set(Due::Sweep, now.elapsed);
    }

    pub(super) fn hear_all(&mut self, now: Now, sender: NodeId, items: Items<'_>) {
        self.catalogue.forget_temporary(now);
        for bytes in items {
            if bytes.len() > ITEM_MAX {
                self.refuse("news too long");
                continue;
            }
            let news = match Item::parse(bytes) {
                None => {
                    self.refuse("malformed news");
                    continue;
                }
                Some(Item::Catalogue(item)) => {
                    let heard = self.catalogue.hear(now, sender, item);
                    self.heard_of(now, sender, heard)
                }
                Some(Item::Note(note)) => {
                    let heard = self.catalogue.hear_note(now, note);
                    if matches!(heard, Heard::News(_)) {
                        self.summaries.changed(now.elapsed);
                        // It may say that a member is gone for good.
                        self.timers.set_no_later(Due::Sweep, now.elapsed);
                    }
                    self.heard_of(now, sender, heard)
                }
                Some(Item::Accuse { accuser, subject, incarnation }) => {
                    self.hear_accusation(now, accuser, &subject, incarnation)
                }
                Some(Item::Left(peer)) => self.hear_left(now, &peer),
                Some(Item::Summary { members, catalogue }) => {
                    self.hear_summary(now, sender, members, catalogue);
                    None
                }
                Some(Item::Notes(hash)) => {
                    if hash != self.catalogue.notes_hash() {
                        self.record_mismatch(now, sender);
                    }
                    None
                }
                Some(Item::Down { peer, seconds }) => {
                    self.hear_absent(now, sender, &peer, Duration::from_secs(seconds), false);
                    None
                }
                Some(Item::Stopped { peer, seconds }) => {
                    self.hear_absent(now, sender, &peer, Duration::from_secs(seconds), true);
                    None
                }
                Some(Item::Later) => None,
            };
            if let Some(id) = news {
                self.tell(id, Bytes::copy_from_slice(bytes));
            }
        }
    }

    /// Hear news that has not come in a datagram. It is passed on like any other, since its sender may not reach every node.
    pub(super) fn hear_ahead(&mut self, now: Now, sender: NodeId, news: &[u8]) {
        let heard = self.catalogue.hear(now, sender, news);
        if let Some(id) = self.heard_of(now, sender, heard) {
            self.tell(id, Item::Catalogue(news).to_bytes());
        }
    }

    /// Return the id under which to pass on what the catalogue has heard, if it is worth passing on.
    fn heard_of(&mut self, now: Now, sender: NodeId, heard: Heard) -> Option<NewsId> {
        match heard {
            Heard::News(key) => return Some(NewsId::Catalogue(key)),
            Heard::Known => {}
            Heard::Gap(key) => {
                self.expect_facts(now);
                return Some(NewsId::Catalogue(key));
            }
            Heard::Refused(why) => self.refuse_from(now, sender, why),
        }
        None
    }

    pub(super) fn refuse_from(&mut self, now: Now, sender: NodeId, why: &'static str) {
        self.refuse(why);
        if self.admit_complaint(now, why) {
            self.outputs.push_back(Output::Event(Event::Refused { sender, why }));
        }
    }

    fn hear_accusation(
        &mut self,
        now: Now,
        accuser: NodeId,
        subject: &Peer,
        incarnation: foca::Incarnation,
    ) -> Option<NewsId> {
        if *subject == self.me {
            self.hear_about_me(now, incarnation, State::Suspect);
            return None;
        }
        let news = accuser != self.me.id && self.hear_suspicion(now, subject, incarnation, Some(accuser));
        news.then_some(NewsId::Accuse(subject.id, accuser))
    }

    fn hear_left(&mut self, now: Now, peer: &Peer) -> Option<NewsId> {
        let entry = self.roster.exactly(peer)?;
        if entry.left || *peer == self.me {
            return None;
        }
        self.mark_left(now, peer);
        Some(NewsId::Left(peer.id))
    }

    /// Record that a member has left on purpose.
    pub(super) fn mark_left(&mut self, now: Now, peer: &Peer) {
        self.apply_updates(now, vec![Member::down(*peer)], true);
        if self.roster.exactly(peer).is_some()
            && let Some(entry) = self.roster.at_mut(peer.gossip)
        {
            entry.left = true;
            self.members_version += 1;
        }
    }

    fn hear_summary(&mut self, now: Now, sender: NodeId, members: u64, catalogue: u64) {
        if (members, catalogue) == self.hashes() {
            self.tally.summaries_equal += 1;
            self.summaries.confirm();
            self.exchange.caught_up();
            if std::mem::take(&mut self.summaries.open) {
                let took = now.elapsed.saturating_sub(self.summaries.last_change);
                self.tally.last_convergence_ms = took.as_millis() as u64;
            }
            return;
        }
        self.record_mismatch(now, sender);
    }

    /// Record that a peer does not know the same as this node, and request an exchange if the difference lasts.
    fn record_mismatch(&mut self, now: Now, sender: NodeId) {
        self.tally.summaries_different += 1;
        self.summaries.different += 1;
        // While news is spreading, all nodes differ from each other. That passes.
        let settled = now.elapsed >= self.summaries.last_change + self.pace.settled();
        if settled || self.summaries.different >= DIFFERENT_MAX {
            let peer = self.roster.best(sender).filter(|entry| entry.is_active()).map(|entry| entry.peer);
            self.want_exchange(now, peer);
        }
    }

    /// Spread the news of an input at once, within the rate limit.
    pub(super) fn spur(&mut self, now: Now) {
        if !std::mem::take(&mut self.eager) || self.left {
            return;
        }
        if self.roster.count_active() == 0 {
            self.take_news(now);
            self.news.clear();
            return;
        }
        match self.bursts.take(now.elapsed) {
            Ok(()) => self.gossip(now),
            Err(later) => self.timers.set_no_later(Due::Gossip, later),
        }
    }

    /// Send pending updates and news to a few members.
    pub(super) fn gossip(&mut self, now: Now) {
        if self.left || self.roster.count_active() == 0 {
            return;
        }
        self.take_news(now);
        if self.foca.updates_backlog() > 0 || !self.news.is_empty() {
            if let Err(error) = self.foca.gossip(&mut self.effects) {
                self.refuse_foca(&error);
            }
            self.settle(now);
            if self.news.has_untold() {
                self.gossip_news(FANOUT);
            }
        }
        if self.foca.updates_backlog() > 0 || !self.news.is_empty() {
            self.timers.set_no_later(Due::Gossip, now.elapsed + self.pace.gossip());
        }
    }

    /// Send the news that still waits for its turn. Nobody can ask a node that has left, and the others would take it for
    /// one without its latest topics.
    pub(super) fn flush_news(&mut self, now: Now) {
        self.take_news(now);
        for _ in 0..LAST_PACKETS_MAX {
            let Some(datagram) = self.news.has_untold().then(|| self.pack_news()).flatten() else { return };
            for to in self.some_trusted(FANOUT) {
                self.send(to, datagram.clone());
            }
        }
    }

    /// Send only news, for which foca's packets left no room.
    pub(super) fn gossip_news(&mut self, count: usize) {
        for to in self.some_trusted(count).into_iter().rev() {
            if let Some(datagram) = self.pack_news() {
                self.send(to, datagram);
            }
        }
    }

    /// The addresses of up to `count` different members that are not suspected.
    pub(super) fn some_trusted(&mut self, count: usize) -> Vec<SocketAddr> {
        let trusted = self.roster.active().filter(|entry| entry.state == State::Alive);
        trusted.map(|entry| entry.peer.gossip).sample(&mut self.rng, count)
    }

    /// A datagram with only news, if there is any. That counts as one telling.
    pub(super) fn pack_news(&mut self) -> Option<Bytes> {
        let mut builder = Builder::news();
        self.add_news(&mut builder);
        builder.has_news().then(|| builder.finish())
    }

    /// Send foca's packet, followed by news.
    pub(super) fn send_packet(&mut self, now: Now, to: SocketAddr, packet: &[u8]) {
        let redirected = self.redirect(to, packet);
        let (to, packet) = redirected.as_ref().map_or((to, packet), |(to, packet)| (*to, packet.as_slice()));
        let mut builder = Builder::swim(packet);
        match packet.first() {
            Some(&codec::PING) => {
                self.catalogue.forget_temporary(now);
                let (members, catalogue) = self.hashes();
                builder.push(&Item::Summary { members, catalogue }.to_bytes());
                let notes = self.catalogue.notes_hash();
                if notes != 0 {
                    builder.push(&Item::Notes(notes).to_bytes());
                }
                self.add_news(&mut builder);
                self.add_down_members(now, &mut builder);
            }
            Some(&codec::TURN_UNDEAD) => {
                // foca's packet says no more than this. But a node that has another node's former address, or
                // fewer lives than others remember, must know which identity to outrank.
                if let Some(entry) = self.roster.at(to) {
                    self.send(to, crate::packet::revive(&entry.peer));
                }
                return;
            }
            // The recipient may not be a member.
            Some(&codec::ANNOUNCE) => {}
            _ => self.add_news(&mut builder),
        }
        self.send(to, builder.finish());
    }

    /// foca sends news to suspects as well. When many members have died at once, nearly all of it would be lost,
    /// so redirect it to another member.
    fn redirect(&mut self, to: SocketAddr, packet: &[u8]) -> Option<(SocketAddr, Vec<u8>)> {
        let many_died = self.have_many_died();
        let is_lost = |entry: &Entry| entry.state == State::Suspect || (many_died && entry.rtt.is_none());
        let goes_lost = self.roster.at(to).is_some_and(is_lost);
        if packet.first() != Some(&codec::GOSSIP) || !goes_lost || self.roster.trusted() < 2 {
            return None;
        }
        let dst = self.anybody()?;
        let mut rest = packet;
        let header = codec::take_header(&mut rest)?;
        let mut redirected = Vec::with_capacity(packet.len());
        codec::put_header(&mut redirected, &foca::Header { dst, ..header });
        redirected.extend_from_slice(rest);
        Some((dst.gossip, redirected))
    }

    fn add_news(&mut self, builder: &mut Builder) {
        let most = self.pace.tellings(self.roster.nodes()).into();
        self.news.fill(builder, most, Builder::room, Builder::push);
    }

    pub(super) fn send(&mut self, to: SocketAddr, datagram: Bytes) {
        if to == self.me.gossip {
            return;
        }
        self.tally.datagrams_out += 1;
        self.tally.bytes_out += datagram.len() as u64;
        self.outputs.push_back(Output::Send { to, datagram });
    }

    /// A random member that is not suspected and for which `which` holds.
    pub(super) fn choose(&mut self, which: impl Fn(&Entry) -> bool) -> Option<Peer> {
        let suited = |entry: &&Entry| entry.state == State::Alive && which(entry);
        self.roster.active().filter(suited).choose(&mut self.rng).map(|entry| entry.peer)
    }

    /// A random live member: if possible not a suspect, and one that has answered if many have died.
    pub(super) fn anybody(&mut self) -> Option<Peer> {
        if self.have_many_died()
            && let Some(peer) = self.choose(|entry| entry.rtt.is_some())
        {
            return Some(peer);
        }
        let count = self.roster.trusted() - 1;
        if count == 0 {
            return self.roster.active().choose(&mut self.rng).map(|entry| entry.peer);
        }
        let place = self.rng.random_range(0..count);
        let mut trusted = self.roster.active().filter(|entry| entry.state == State::Alive);
        trusted.nth(place).map(|entry| entry.peer)
    }
}

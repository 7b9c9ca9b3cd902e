//! Exchanges: two nodes tell each other what either lacks, in three legs on a reliable stream.
//!
//! ```text
//! leg 1: who I am, my buckets of members, digest of my catalogue
//! leg 2: who I am, my members in the buckets that differ, digest, what you lack
//! leg 3: who I am, my members in those buckets that you lack,     what you lack
//! ```
//!
//! A leg is `version, number, identity, incarnation` and its parts, each after its length. Behind them come
//! *later* parts with a tag (u8) and a length (u32), and a node skips those that
//! it does not know. They are a digest of the notes, and the notes that a peer lacks, which only a peer that has
//! sent such a digest gets.
//!
//! A peer is not believed when it reports the death of a member that this node believes alive (memberlist's rule):
//! the member may be cut off from that peer only.

use std::{collections::BTreeMap, net::SocketAddr, time::Duration};

use bytes::Bytes;
use foca::{Incarnation, Member, State};
use rand::{RngExt as _, seq::IteratorRandom as _};
use serde::{Serialize, de::DeserializeOwned};

use super::{Due, Mesh};
use crate::{
    LEG_MAX, NodeId, Now, Output, Peer,
    codec::{
        put_member, put_peer, put_varint, take, take_byte, take_member, take_peer, take_slice, take_varint,
    },
    digest::{Digest, Payload},
    packet::Items,
    roster::{BUCKETS, Entry, MEMBERS_MAX, bucket_of},
};

const VERSION: u8 = 1;
/// Tags of the later parts.
const NOTES_DIGEST: u8 = 1;
const NOTES: u8 = 2;
/// An empty part: its sender needs no lists of durable channels. Without it, a peer may add them to the facts that it sends.
const IMPLIED_CHANNELS: u8 = 3;
/// Maximum size of the notes in a leg, in bytes; the rest comes with the next exchange.
const NOTES_MAX: usize = LEG_MAX / 4;
/// Interval between exchanges while something is missing.
const APART: Duration = Duration::from_millis(250);
/// Maximum interval between exchanges that bring nothing or fail.
const APART_MAX: Duration = Duration::from_secs(4);
/// About how many nodes ask an owner for facts that only it may have.
const OWNERS_ASKED: usize = 8;
/// After this time an exchange that has not ended counts as failed.
const LOST: Duration = Duration::from_secs(30);
/// How many members are told at once that a peer believes them dead.
const DOUBTS_MAX: usize = 1_024;
/// The same after a partition, when every node has the same doubts about its whole side.
const SHARED_DOUBTS_MAX: usize = 16;
/// Most members from one exchange that are passed on as news. A node that lacks more is new, or was cut off: the others know them,
/// or get them more cheaply by an exchange of their own.
const RETOLD_MAX: usize = 64;
/// How many hellos are remembered, for the exchanges that follow them.
const EXPECTED_MAX: usize = 64;

/// Why a leg of an exchange was refused. The caller ends the exchange; whatever came before is kept.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ExchangeError {
    /// The leg was cut short or garbled.
    #[error("malformed")]
    Malformed,
    /// A program of another version wrote the leg.
    #[error("of another version")]
    Version,
    /// The leg names another node than the connection.
    #[error("from another node than the one that was connected")]
    Foreign,
    /// This node has left the mesh.
    #[error("this node has left the mesh")]
    Left,
    /// Its sender is [turned away](crate::Outdated).
    #[error("from a version that is too old")]
    Outdated,
}

/// When to exchange, and with whom.
#[derive(Debug, Default)]
pub(super) struct Exchanging {
    /// With whom the current exchange is, and since when.
    busy: Option<(NodeId, Duration)>,
    wanted: Option<Peer>,
    /// A peer may know something that this node lacks.
    behind: bool,
    /// Some peer has sent all that it knew, or knew the same.
    is_informed: bool,
    /// When the last exchange began, and when one last ended.
    last: Option<Duration>,
    pub(super) ended: Option<Duration>,
    /// How many exchanges in a row failed or brought nothing.
    barren: u32,
    /// Number of changes that the current exchange has brought.
    changes: usize,
    /// Addresses to which this node has said hello.
    expected: BTreeMap<SocketAddr, ()>,
}

impl Exchanging {
    /// Remember that a hello was sent to this address.
    pub(super) fn expect(&mut self, address: SocketAddr) {
        if self.expected.len() >= EXPECTED_MAX {
            self.expected.clear();
        }
        self.expected.insert(address, ());
    }

    /// Whether a hello was sent to this address. Forgets the hello.
    pub(super) fn take_expected(&mut self, address: SocketAddr) -> bool {
        self.expected.remove(&address).is_some()
    }

    /// Record that a peer knows the same.
    pub(super) const fn caught_up(&mut self) {
        self.behind = false;
        self.is_informed = true;
        self.barren = 0;
    }
}

impl Mesh {
    /// Whether this node has the mesh's names: it has compared its catalogue with a peer's, and lacks nothing of a live
    /// member. Meeting a member says nothing of that.
    #[must_use]
    pub fn has_names(&self) -> bool {
        self.exchange.is_informed && !self.catalogue.misses(self.live())
    }

    /// Request an exchange, preferably with this peer.
    pub(super) fn want_exchange(&mut self, now: Now, peer: Option<Peer>) {
        self.exchange.behind = true;
        if peer.is_some() {
            self.exchange.wanted = peer;
        }
        let earliest = self.exchange.last.map_or(now.elapsed, |last| now.elapsed.max(last + APART));
        self.timers.set_no_later(Due::Exchange, earliest);
    }

    /// Schedule an exchange for facts that gossip should bring, in case it does not.
    pub(super) fn expect_facts(&mut self, now: Now) {
        if !self.timers.is_set(&Due::Exchange) {
            let wait = self.pace.settled().mul_f64(self.rng.random_range(1.0..2.5));
            self.timers.set(Due::Exchange, now.elapsed + wait);
        }
    }

    pub(super) fn exchange_now(&mut self, now: Now) {
        if self.left {
            return;
        }
        // A dead member takes seconds not to answer, and replication waits for what the others say about themselves.
        let may_end_well = |(id, since): (NodeId, Duration)| {
            now.elapsed < since + LOST && self.roster.best(id).is_none_or(Entry::is_active)
        };
        if self.exchange.busy.is_some_and(may_end_well) {
            self.timers.set(Due::Exchange, now.elapsed + APART);
            return;
        }
        self.exchange.busy = None;
        let missing = self.catalogue.missing(self.live());
        if !self.exchange.behind && missing.is_none() {
            return;
        }
        let wanted = self.exchange.wanted.take().filter(|peer| self.roster.is_active(peer));
        // A node that lacks a fact may ask its owner, but in a large mesh not all nodes should do so at once.
        let ask_owner = self.rng.random_range(0..self.roster.nodes()) < OWNERS_ASKED;
        let owner = missing.filter(|_| ask_owner).and_then(|owner| self.roster.best(owner));
        let wanted = wanted.or_else(|| owner.map(|entry| entry.peer));
        let Some(peer) = wanted.or_else(|| self.anybody()) else { return };
        self.exchange.busy = Some((peer.id, now.elapsed));
        self.exchange.last = Some(now.elapsed);
        self.exchange.changes = 0;
        self.outputs.push_back(Output::Exchange { peer });
    }

    /// Write the first leg, at the node that begins.
    pub fn exchange_open(&mut self, now: Now, _peer: &Peer) -> Bytes {
        let mut leg = self.leg(1);
        put_buckets(&mut leg, self.roster.buckets());
        put_part(&mut leg, &self.catalogue.digest());
        leg.extend_from_slice(&self.later_parts(&[]));
        self.spur(now);
        leg.into()
    }

    /// Answer the first leg.
    ///
    /// # Errors
    ///
    /// If the leg cannot be read or this node has left.
    pub fn exchange_answer(&mut self, now: Now, from: NodeId, leg: &[u8]) -> Result<Bytes, ExchangeError> {
        let mut rest = leg;
        let (peer, incarnation) = self.begin(from, 1, &mut rest)?;
        let buckets = take_buckets(&mut rest).ok_or(ExchangeError::Malformed)?;
        let digest: Digest = take_part(&mut rest).ok_or(ExchangeError::Malformed)?;
        let differing = differing(self.roster.buckets(), &buckets);
        self.apply_updates(now, vec![Member::new(peer, incarnation, State::Alive)], true);
        let mut rows = self.rows(&differing);
        if let Some(entry) = self.roster.at(peer.gossip).filter(|entry| !entry.is_active()) {
            // Tell the peer that this node believes it is dead.
            rows.push((entry.member(), entry.left));
        }
        let mut leg = self.leg(2);
        put_buckets(&mut leg, self.roster.buckets());
        put_rows(&mut leg, &rows);
        put_part(&mut leg, &self.catalogue.digest());
        self.put_lacking(now, &mut leg, &digest, rest);
        self.outrank_facts(now, &digest);
        self.review_versions(now);
        self.spur(now);
        Ok(leg.into())
    }

    /// Merge the second leg, at the node that began, and return the third.
    ///
    /// # Errors
    ///
    /// If the leg cannot be read or this node has left.
    pub fn exchange_close(&mut self, now: Now, from: NodeId, leg: &[u8]) -> Result<Bytes, ExchangeError> {
        let mut rest = leg;
        let (peer, incarnation) = self.begin(from, 2, &mut rest)?;
        let buckets = take_buckets(&mut rest).ok_or(ExchangeError::Malformed)?;
        let theirs = take_rows(&mut rest).ok_or(ExchangeError::Malformed)?;
        let digest: Digest = take_part(&mut rest).ok_or(ExchangeError::Malformed)?;
        let payload: Payload = take_part(&mut rest).ok_or(ExchangeError::Malformed)?;
        let mut rows = self.rows(&differing(self.roster.buckets(), &buckets));
        let known: BTreeMap<_, _> =
            theirs.iter().map(|(member, left)| (member.id().gossip, (member, *left))).collect();
        rows.retain(|(member, left)| known.get(&member.id().gossip) != Some(&(member, *left)));
        let mut leg = self.leg(3);
        put_rows(&mut leg, &rows);
        self.apply_updates(now, vec![Member::new(peer, incarnation, State::Alive)], true);
        self.merge_members(now, from, theirs);
        self.merge_payload(now, from, &payload, rest);
        self.put_lacking(now, &mut leg, &digest, rest);
        self.outrank_facts(now, &digest);
        self.follow_catalogue(now);
        self.spur(now);
        Ok(leg.into())
    }

    /// Merge the third leg.
    ///
    /// # Errors
    ///
    /// If the leg cannot be read or this node has left.
    pub fn exchange_end(&mut self, now: Now, from: NodeId, leg: &[u8]) -> Result<(), ExchangeError> {
        let mut rest = leg;
        let (peer, incarnation) = self.begin(from, 3, &mut rest)?;
        let theirs = take_rows(&mut rest).ok_or(ExchangeError::Malformed)?;
        let payload: Payload = take_part(&mut rest).ok_or(ExchangeError::Malformed)?;
        self.apply_updates(now, vec![Member::new(peer, incarnation, State::Alive)], true);
        self.merge_members(now, from, theirs);
        self.merge_payload(now, from, &payload, rest);
        self.follow_catalogue(now);
        self.spur(now);
        Ok(())
    }

    /// Report the end of an [`Output::Exchange`]: the bytes sent in both directions, or `None` if it failed.
    pub fn exchange_over(&mut self, now: Now, peer: &Peer, bytes: Option<u64>) {
        // Another one may have begun since this one was given up.
        self.exchange.busy.take_if(|(id, _)| *id == peer.id);
        self.exchange.ended = Some(now.elapsed);
        match bytes {
            Some(bytes) => {
                self.tally.exchanges += 1;
                self.tally.exchange_bytes += bytes;
                self.summaries.confirm();
                self.exchange.behind = false;
            }
            None => self.tally.exchanges_failed += 1,
        }
        let barren = bytes.is_none() || self.exchange.changes == 0;
        self.exchange.barren = if barren { (self.exchange.barren + 1).min(8) } else { 0 };
        if self.left {
            return;
        }
        if self.exchange.behind || self.exchange.wanted.is_some() || self.catalogue.misses(self.live()) {
            let apart = (APART * (1 << self.exchange.barren)).min(APART_MAX);
            let apart = apart.mul_f64(self.rng.random_range(0.8..1.2));
            self.timers.set(Due::Exchange, now.elapsed + apart);
        }
    }

    fn leg(&self, number: u8) -> Vec<u8> {
        let mut leg = vec![VERSION, number];
        put_peer(&mut leg, &self.me);
        put_varint(&mut leg, self.incarnation.into());
        leg
    }

    fn begin(
        &self,
        from: NodeId,
        number: u8,
        rest: &mut &[u8],
    ) -> Result<(Peer, Incarnation), ExchangeError> {
        if self.left {
            return Err(ExchangeError::Left);
        }
        if take_byte(rest) != Some(VERSION) {
            return Err(ExchangeError::Version);
        }
        if take_byte(rest) != Some(number) {
            return Err(ExchangeError::Malformed);
        }
        let peer = take_peer(rest).ok_or(ExchangeError::Malformed)?;
        let incarnation = take_varint(rest).and_then(|number| number.try_into().ok());
        if peer.id != from || peer.gossip == self.me.gossip {
            return Err(ExchangeError::Foreign);
        }
        if self.turned_away_since(&peer).is_some() {
            return Err(ExchangeError::Outdated);
        }
        Ok((peer, incarnation.ok_or(ExchangeError::Malformed)?))
    }

    fn rows(&self, buckets: &[bool; BUCKETS]) -> Vec<(Member<Peer>, bool)> {
        let wanted = |entry: &&Entry| buckets.get(bucket_of(entry.peer.id)) == Some(&true);
        self.roster.iter().filter(wanted).map(|entry| (entry.member(), entry.left)).collect()
    }

    fn merge_members(&mut self, now: Now, from: NodeId, rows: Vec<(Member<Peer>, bool)>) {
        let (mut lasting, mut hearsay) = (Vec::new(), Vec::new());
        let (mut doubts, mut left) = (Vec::new(), Vec::new());
        for (member, has_left) in rows {
            let down = member.state() == State::Down;
            if down && self.catalogue.is_gone_for_good(member.id()) {
                continue;
            }
            if has_left && down {
                left.push(*member.id());
            } else if down && self.roster.is_active(member.id()) {
                doubts.push(member);
            } else if down && *member.id() != self.me {
                // Others need not hear of this death, but older gossip must not bring the member back.
                hearsay.push(self.milder(member));
            } else {
                lasting.push(member);
            }
        }
        let news = lasting.iter().filter(|member| self.roster.is_news(member)).count();
        self.exchange.changes += news;
        self.apply_updates(now, lasting, news <= RETOLD_MAX);
        self.apply_updates(now, hearsay, false);
        for peer in left {
            if self.roster.is_active(&peer) || self.roster.at(peer.gossip).is_none() {
                self.mark_left(now, &peer);
            }
        }
        let most = if self.is_back_from_the_dead(now) { SHARED_DOUBTS_MAX } else { DOUBTS_MAX };
        for member in doubts.iter().sample(&mut self.rng, most.min(doubts.len())) {
            self.verify_death(now, from, member.id());
        }
    }

    /// Turn the death of a later life into a suspicion if this node still believes an earlier life alive.
    fn milder(&self, member: Member<Peer>) -> Member<Peer> {
        let earlier = self.roster.at(member.id().gossip).filter(|entry| entry.is_active());
        match earlier.is_some_and(|entry| entry.peer.id == member.id().id) {
            true => Member::new(*member.id(), member.incarnation(), State::Suspect),
            false => member,
        }
    }

    /// End a leg with what a peer lacks according to its digests; `later` is what followed the parts of its leg.
    fn put_lacking(&mut self, now: Now, leg: &mut Vec<u8>, digest: &Digest, later: &[u8]) {
        let later = self.later_parts(later);
        let room = LEG_MAX.saturating_sub(leg.len() + later.len() + 16);
        put_part(leg, &self.catalogue.answer(now, digest, room));
        leg.extend_from_slice(&later);
    }

    /// Write the later parts, in answer to a peer's parts of that kind.
    fn later_parts(&self, theirs: &[u8]) -> Vec<u8> {
        let mut parts = Vec::new();
        put_later(&mut parts, NOTES_DIGEST, &self.catalogue.notes_digest());
        if let Some(digest) = later_part(theirs, NOTES_DIGEST) {
            put_later(&mut parts, NOTES, &self.catalogue.answer_notes(digest, NOTES_MAX));
        }
        put_later(&mut parts, IMPLIED_CHANNELS, &[]);
        parts
    }

    fn merge_payload(&mut self, now: Now, from: NodeId, payload: &Payload, later: &[u8]) {
        let mut merged = self.catalogue.merge(now, from, payload);
        if let Some(notes) = later_part(later, NOTES) {
            self.catalogue.merge_notes(now, Items::new(notes), &mut merged);
        }
        self.exchange.changes += merged.news;
        for (why, count) in merged.refused {
            *self.tally.refused.entry(why).or_default() += count;
        }
        self.exchange.is_informed |= !merged.more;
        if merged.more {
            self.want_exchange(now, self.roster.best(from).map(|entry| entry.peer));
        }
    }
}

fn differing(mine: &[u32; BUCKETS], theirs: &[u32; BUCKETS]) -> [bool; BUCKETS] {
    let mut differing = [false; BUCKETS];
    for (differs, (mine, theirs)) in differing.iter_mut().zip(mine.iter().zip(theirs)) {
        *differs = mine != theirs;
    }
    differing
}

fn put_buckets(leg: &mut Vec<u8>, buckets: &[u32; BUCKETS]) {
    buckets.iter().for_each(|bucket| leg.extend_from_slice(&bucket.to_le_bytes()));
}

fn take_buckets(rest: &mut &[u8]) -> Option<[u32; BUCKETS]> {
    let mut buckets = [0; BUCKETS];
    for bucket in &mut buckets {
        *bucket = u32::from_le_bytes(take(rest)?);
    }
    Some(buckets)
}

const LEFT: u8 = 1;

fn put_rows(leg: &mut Vec<u8>, rows: &[(Member<Peer>, bool)]) {
    put_varint(leg, rows.len() as u64);
    for (member, left) in rows {
        leg.push(if *left { LEFT } else { 0 });
        put_member(leg, member);
    }
}

fn take_rows(rest: &mut &[u8]) -> Option<Vec<(Member<Peer>, bool)>> {
    let count = take_varint(rest)?;
    if count > MEMBERS_MAX as u64 + 1 {
        return None;
    }
    let mut rows = Vec::new();
    for _ in 0..count {
        let left = take_byte(rest)? == LEFT;
        rows.push((take_member(rest)?, left));
    }
    Some(rows)
}

fn put_part(leg: &mut Vec<u8>, part: &impl Serialize) {
    // Serialising into memory cannot fail; the reader refuses an empty part.
    let bytes = postcard::to_vec(part).unwrap_or_default();
    leg.extend_from_slice(&(bytes.len() as u32).to_le_bytes());
    leg.extend_from_slice(&bytes);
}

fn put_later(parts: &mut Vec<u8>, tag: u8, part: &[u8]) {
    parts.push(tag);
    parts.extend_from_slice(&(part.len() as u32).to_le_bytes());
    parts.extend_from_slice(part);
}

/// The first part with this tag.
fn later_part(mut parts: &[u8], tag: u8) -> Option<&[u8]> {
    loop {
        let found = take_byte(&mut parts)?;
        let len = u32::from_le_bytes(take(&mut parts)?);
        let part = take_slice(&mut parts, len as usize)?;
        if found == tag {
            return Some(part);
        }
    }
}

fn take_part<T: DeserializeOwned>(rest: &mut &[u8]) -> Option<T> {
    let len = u32::from_le_bytes(take(rest)?);
    let bytes = take_slice(rest, len as usize)?;
    postcard::from_bytes(bytes).ok()
}

//! The mesh as one node sees it: a state machine that takes inputs and the time, and says what to do.
//!
//! foca handles membership (SWIM with suspicion), and news of the catalogue travels in the same datagrams. This
//! module adds what foca lacks: the verdict on which nodes are dead ([`suspect`]), exchanges that make certain
//! what gossip makes likely ([`exchange`]), the joining, leaving and healing of nodes ([`join`]), and their [`forgetting`].
//! Nodes that are [`outdated`] are turned away.
//!
//! Time comes in with each call and all timers are kept here, so the same inputs give the same outputs.

mod addressing;
mod admission;
mod ahead;
mod down;
mod exchange;
mod forgetting;
mod join;
mod listing;
mod lives;
mod outdated;
mod policies;
mod pushes;
mod roll_call;
mod sign_outs;
mod slowness;
mod spread;
mod suspect;
mod swim;
#[cfg(test)]
mod tests;
mod unlisted;
mod unused;

use std::{
    collections::{BTreeMap, VecDeque},
    net::SocketAddr,
    sync::Arc,
    time::Duration,
};

pub use addressing::CallsElsewhere;
pub use ahead::Excerpt;
use bruit_wire::MeshMs;
use bytes::Bytes;
pub use exchange::ExchangeError;
use foca::{Foca, Incarnation, NoCustomBroadcast, State};
pub use forgetting::FORGET_AFTER_MAX;
pub use lives::{answered_identity, ask_identity, asked_identity};
pub use outdated::{Outdated, too_old};
use rand::{SeedableRng as _, rngs::StdRng};

use crate::{
    About, Event, Input, Member, MemberState, MeshStats, Name, NodeId, Now, Output, Peer, Profile, Removal,
    View,
    broadcast::Broadcasts,
    catalogue::{Catalogue, Presence},
    codec::PeerCodec,
    config::Pace,
    health::Health,
    roster::{Entry, Roster},
    suspicion::Cases,
    timers::Timers,
};

/// How long a dead member is remembered, unless it has announced another time.
pub const REMEMBERED: Duration = Duration::from_secs(24 * 60 * 60);
const SWEEP: Duration = Duration::from_secs(10);
/// Least time between two equal complaints.
const COMPLAINT: Duration = Duration::from_secs(60);
/// Greatest age of round-trip times in a view in which nothing else changes.
const RTT_SHOWN: Duration = Duration::from_secs(10);

/// What a [`Mesh`] starts with.
#[derive(Debug)]
pub struct Setup {
    /// This node, with the address that others send to.
    pub peer: Peer,
    /// What the node says about itself.
    pub about: About,
    /// How quick a network to expect.
    pub profile: Profile,
    /// The seed of all random choices.
    pub random: [u8; 32],
    /// What [`Mesh::take_unsaved`] has returned in an earlier life.
    pub saved: Option<Bytes>,
}

/// A node's part of the mesh. See the [module](self).
#[derive(derive_more::Debug)]
#[debug("Mesh {{ me: {me:?}, nodes: {:?}, .. }}", roster.nodes())]
pub struct Mesh {
    me: Peer,
    incarnation: Incarnation,
    pace: Pace,
    rng: StdRng,
    foca: Foca<Peer, PeerCodec, StdRng, NoCustomBroadcast>,
    effects: swim::Effects,
    roster: Roster,
    turned_away: outdated::TurnedAway,
    probe: suspect::Probe,
    cases: Cases,
    looks: BTreeMap<SocketAddr, suspect::LookingAt>,
    roll_call: Option<roll_call::RollCall>,
    health: Health,
    /// See [`Mesh::set_slowness`].
    slowness: Duration,
    /// When another node was last heard.
    heard: Duration,
    /// How many times in a row timers were served late.
    late: u32,
    timers: Timers<Due>,
    catalogue: Catalogue,
    news: Broadcasts<spread::NewsId>,
    bursts: spread::Allowance,
    /// Limits the answers to datagrams of earlier lives, which anybody can replay.
    corrections: spread::Allowance,
    /// Whether there is something that others should hear at once.
    eager: bool,
    summaries: spread::Summaries,
    exchange: exchange::Exchanging,
    /// Addresses that have not answered a hello yet, and how many hellos were sent to each.
    joins: BTreeMap<SocketAddr, u32>,
    addressing: addressing::Addressing,
    last_death: Duration,
    /// When the catalogue was last searched for what former members have left.
    catalogue_swept: Duration,
    /// See [`Mesh::full_for`].
    full_since: Option<Duration>,
    renewals: join::Renewals,
    /// See [`Mesh::least_seal`].
    least_seal: u64,
    left: bool,
    /// Whether it has written itself off, which comes a moment before it leaves.
    leaves_for_good: bool,
    members_version: u64,
    rtts_shown: Duration,
    shown: Option<(u64, u64)>,
    saved_names: u64,
    complaints: BTreeMap<&'static str, Duration>,
    tally: MeshStats,
    outputs: VecDeque<Output>,
}

/// What a timer is for. Timers by which other nodes are judged come first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Due {
    Indirect,
    Probe,
    Look(SocketAddr),
    Verdict(SocketAddr),
    Gossip,
    Exchange,
    Heal,
    Join,
    Sweep,
}

impl Due {
    const fn judges(&self) -> bool {
        matches!(self, Self::Indirect | Self::Probe | Self::Look(_) | Self::Verdict(_))
    }
}

impl Mesh {
    /// Create a mesh of one node. It says hello to no other node by itself.
    #[must_use]
    pub fn new(setup: Setup, now: Now) -> Self {
        let me = Peer { gossip: join::plain(setup.peer.gossip), ..setup.peer };
        let pace = Pace::new(setup.profile);
        let mut seed = setup.random;
        let foca_rng = StdRng::from_seed(seed);
        if let Some(byte) = seed.first_mut() {
            *byte ^= 0xff;
        }
        let mut catalogue = Catalogue::new(me.id, me.generation, setup.about);
        catalogue.note_member(me.id, Presence::Live);
        if let Some(saved) = setup.saved {
            catalogue.restore(&saved);
        }
        let mut mesh = Self {
            me,
            incarnation: Incarnation::default(),
            pace,
            rng: StdRng::from_seed(seed),
            foca: Foca::new(me, pace.foca(1), foca_rng, PeerCodec::default()),
            effects: swim::Effects::default(),
            roster: Roster::new(me),
            turned_away: BTreeMap::new(),
            probe: suspect::Probe::default(),
            cases: Cases::default(),
            looks: BTreeMap::new(),
            roll_call: None,
            health: Health::default(),
            slowness: Duration::ZERO,
            heard: Duration::ZERO,
            late: 0,
            timers: Timers::default(),
            saved_names: catalogue.changed_names(),
            catalogue,
            news: Broadcasts::default(),
            bursts: spread::Allowance::default(),
            corrections: spread::Allowance::default(),
            eager: false,
            summaries: spread::Summaries::default(),
            exchange: exchange::Exchanging::default(),
            joins: BTreeMap::new(),
            addressing: addressing::Addressing::default(),
            last_death: Duration::ZERO,
            catalogue_swept: Duration::ZERO,
            full_since: None,
            renewals: join::Renewals::default(),
            least_seal: 0,
            left: false,
            leaves_for_good: false,
            members_version: 0,
            rtts_shown: now.elapsed,
            shown: None,
            complaints: BTreeMap::new(),
            tally: MeshStats::default(),
            outputs: VecDeque::new(),
        };
        mesh.timers.set(Due::Sweep, now.elapsed + SWEEP);
        mesh.follow_catalogue(now);
        mesh
    }

    /// Handle an input. Nothing that a peer sends makes this panic.
    pub fn handle(&mut self, now: Now, input: Input<'_>) {
        self.notice_lateness(now);
        match input {
            Input::Datagram { from, sender, bytes } => self.datagram(now, from, sender, bytes),
            Input::Outlived { from, sender, sealed } => self.outlived(now, from, sender, sealed),
            Input::News { sender, news } => self.hear_ahead(now, sender, news),
            Input::Timeout => self.timeouts(now),
            Input::Join { address } => self.join(now, address),
            Input::Leave => self.leave(now),
            Input::Local(change) => self.catalogue.local(now, &change),
            Input::About(about) => self.catalogue.set_about(about),
            Input::Storage(storage) => self.announce_storage(now, storage),
            Input::Interest(interest) => self.announce_interest(now, interest),
            Input::Register { id, about } => self.catalogue.register(id, about),
            Input::Registered { id, name, held } => self.catalogue.registered(now, id, &name, held),
            Input::Deregister(id) => self.catalogue.deregister(id),
            Input::Create(name) => self.catalogue.create(now, &name),
            Input::CreateAgain(name) => self.catalogue.create_again(now, &name),
            Input::Delete(name) => {
                self.catalogue.delete(now, &name);
                self.delete_defaults(&name, false, &mut Excerpt::default());
            }
            Input::Order(name, order) => self.order(now, &name, order),
            Input::Policy { pattern, key, value, by } => {
                self.set_policy(now, (&pattern, &key), value.as_deref(), &by);
            }
            Input::ForgetPolicy { pattern, key } => self.forget_policy(now, (&pattern, &key)),
            Input::Forget(node) => self.forget_for_good(now, node),
            Input::Absent { peer, age, has_left } => self.recall(now, &peer, age, has_left),
            Input::Retire => self.retire(now),
            Input::FailedOver { served, others } => self.announce_failovers(now, &served, &others),
            Input::Tombstone { topic, node } => self.catalogue.tombstone(now, &topic, node),
            Input::Checked { peer, gone } => self.checked(now, &peer, gone),
        }
        self.follow_catalogue(now);
        self.spur(now);
    }

    /// Return the next thing to do. Call this until it returns `None`, after each other call that may change
    /// anything.
    pub fn poll_output(&mut self) -> Option<Output> {
        self.outputs.pop_front()
    }

    /// Return the next [`Output::Send`], ahead of other things to do. Peers take a late response for a failure.
    pub fn poll_send(&mut self) -> Option<Output> {
        let first = self.outputs.iter().position(|output| matches!(output, Output::Send { .. }))?;
        self.outputs.remove(first)
    }

    /// Whether there is an output, or a newer view than the last one.
    #[must_use]
    pub fn has_news(&self) -> bool {
        !self.outputs.is_empty() || self.shown != Some((self.members_version, self.catalogue.changed()))
    }

    /// Return when to pass in [`Input::Timeout`], in terms of [`Now::elapsed`].
    #[must_use]
    pub fn next_timeout(&self) -> Option<Duration> {
        self.timers.next()
    }

    /// Return a snapshot if anything that it shows has changed since the last one. The first call always returns
    /// one.
    pub fn view(&mut self, now: Now) -> Option<Arc<View>> {
        let version = (self.members_version, self.catalogue.changed());
        if self.shown == Some(version) {
            return None;
        }
        self.shown = Some(version);
        self.rtts_shown = now.elapsed;
        let mut members: Vec<Member> = self.others().map(|entry| self.member(entry)).collect();
        members.push(Member {
            peer: self.me,
            state: if self.left { MemberState::Left } else { MemberState::Alive },
            about: None,
            rtt: None,
            since_ms: now.wall_ms.minus(now.elapsed.as_millis() as u64),
        });
        members.sort_by_key(|member| member.peer.id);
        Some(self.catalogue.view(members))
    }

    /// Whether a member that is down has left on purpose.
    #[must_use]
    pub fn has_left(&self, peer: &Peer) -> bool {
        self.roster.exactly(peer).is_some_and(|entry| entry.left) || self.catalogue.is_gone_for_good(peer)
    }

    /// Whether this life of a node has retired, or was forgotten at a user's request.
    #[must_use]
    pub fn is_gone_for_good(&self, peer: &Peer) -> bool {
        self.catalogue.is_gone_for_good(peer)
    }

    /// Whether a node that is no member has retired, or was forgotten at a user's request.
    #[must_use]
    pub fn was_written_off(&self, node: NodeId) -> bool {
        self.catalogue.was_written_off(node)
    }

    /// Whether any node has retired, or was forgotten at a user's request, within the last week.
    #[must_use]
    pub fn remembers_departures(&self) -> bool {
        self.catalogue.remembers_departures()
    }

    /// Whether this life of a node, or its last one, has said that it has handed over its messages.
    #[must_use]
    pub fn has_retired(&self, peer: &Peer) -> bool {
        self.catalogue.has_retired(peer)
    }

    /// Whether a user may pause this name. What is in force is never dropped to make room, so ask before the order.
    #[must_use]
    pub fn has_room_to_pause(&self, name: &Name) -> bool {
        self.catalogue.has_room_to_pause(name)
    }

    /// Whether a user has paused a topic or channel on all nodes.
    #[must_use]
    pub fn is_paused(&self, name: &Name) -> bool {
        self.catalogue.is_paused(name)
    }

    /// The same for setting a policy.
    #[must_use]
    pub fn has_room_for_policy(&self, pattern: &str, key: &str) -> bool {
        self.catalogue.has_room_for_policy(pattern, key)
    }

    /// Return when a policy was last set or unset, in milliseconds since 1970.
    #[must_use]
    pub fn policy_changed_ms(&self, pattern: &str, key: &str) -> Option<MeshMs> {
        self.catalogue.policy_changed_ms(pattern, key)
    }

    /// Return when a name was last made, in milliseconds since 1970; `None` if it does not exist.
    #[must_use]
    pub fn made_ms(&self, name: &Name) -> Option<MeshMs> {
        self.catalogue.made_at(name).map(|made| made.ms())
    }

    /// Return when a name, or its topic, was last deleted; 0 if nobody remembers.
    #[must_use]
    pub fn deleted_ms(&self, name: &Name) -> MeshMs {
        self.catalogue.deleted_at(name).ms()
    }

    /// Return the deletions and orders to empty that this node has heard of since `elapsed`: see [`Now::elapsed`].
    #[must_use]
    pub fn removals_since(&self, elapsed: Duration) -> Vec<Removal> {
        self.catalogue.removals_since(elapsed)
    }

    /// All other nodes, apart from those that are gone for good.
    fn others(&self) -> impl Iterator<Item = &Entry> {
        let ids = self.roster.ids().filter(|id| *id != self.me.id);
        let entries = ids.filter_map(|id| self.roster.best(id));
        let is_gone = |peer| self.catalogue.is_gone_for_good(peer) || self.is_predecessor(peer);
        entries.filter(move |entry| self.counts_as_live(entry) || !is_gone(&entry.peer))
    }

    /// Return what to keep on disk for [`Setup::saved`], if that has changed since the last call. These are only the changes, unless
    /// the caller `wants_whole` or they do not suffice.
    pub fn take_unsaved(&mut self, wants_whole: bool) -> Option<crate::Unsaved> {
        let version = self.catalogue.changed_names();
        let has_changed = std::mem::replace(&mut self.saved_names, version) != version;
        has_changed.then(|| self.catalogue.take_unsaved(wants_whole))
    }

    /// Return the counters and sizes of the mesh.
    #[must_use]
    pub fn stats(&self, now: Now) -> MeshStats {
        let mut stats = self.tally.clone();
        stats.alive = u64::from(!self.left);
        stats.left = u64::from(self.left);
        for entry in self.others() {
            *match self.state(entry) {
                MemberState::Alive => &mut stats.alive,
                MemberState::Suspect => &mut stats.suspect,
                MemberState::Down => &mut stats.down,
                MemberState::Left => &mut stats.left,
            } += 1;
        }
        stats.health = self.health.score();
        stats.news_waiting = (self.news.len() + self.foca.updates_backlog()) as u64;
        stats.oldest_unconfirmed_ms = self.summaries.unconfirmed_ms(now);
        let catalogue = self.catalogue.stats();
        stats.names = catalogue.names;
        stats.name_tombstones = catalogue.tombstones;
        stats.fact_items = catalogue.items;
        stats.fact_owners = catalogue.owners;
        stats.catalogue_bytes = catalogue.bytes;
        let at_limits = [
            ("too many names", catalogue.left_out),
            ("too many ends of logs", self.catalogue.displaced_log_ends),
        ];
        stats.refused.extend(at_limits.into_iter().filter(|(_, count)| *count > 0));
        stats
    }

    fn timeouts(&mut self, now: Now) {
        while let Some(due) = self.timers.take_due(now.elapsed) {
            if due.judges() {
                self.late = 0;
            }
            if self.put_off_for_slowness(now, due) {
                continue;
            }
            match due {
                Due::Indirect => self.probe_indirectly(now),
                Due::Probe => self.probe_next(now),
                Due::Look(address) => self.look_again(now, address),
                Due::Verdict(address) => self.verdict(now, address),
                Due::Gossip => self.gossip(now),
                Due::Exchange => self.exchange_now(now),
                Due::Heal => self.heal(now),
                Due::Join => self.join_again(now),
                Due::Sweep => self.sweep(now),
            }
        }
    }

    fn refuse(&mut self, why: &'static str) {
        *self.tally.refused.entry(why).or_default() += 1;
    }

    /// Whether to make this complaint now. If so, count it as made.
    fn admit_complaint(&mut self, now: Now, about: &'static str) -> bool {
        let may = self.complaints.get(about).is_none_or(|last| now.elapsed >= *last + COMPLAINT);
        if may {
            self.complaints.insert(about, now.elapsed);
        }
        may
    }

    fn same_node(&mut self, now: Now, address: SocketAddr) {
        if self.admit_complaint(now, "same node") {
            self.outputs.push_back(Output::Event(Event::SameNode { address }));
        }
    }

    fn live(&self) -> impl Iterator<Item = (NodeId, u64)> + '_ {
        let me = self.me.id;
        self.roster
            .active()
            .map(|entry| (entry.peer.id, entry.peer.generation))
            .filter(move |(id, _)| *id != me)
    }

    fn state(&self, entry: &Entry) -> MemberState {
        match entry.state {
            State::Down if entry.left => MemberState::Left,
            State::Alive if self.counts_as_live(entry) => MemberState::Alive,
            State::Suspect if self.counts_as_live(entry) => MemberState::Suspect,
            State::Alive | State::Suspect | State::Down => MemberState::Down,
        }
    }

    fn member(&self, entry: &Entry) -> Member {
        let since_ms = match self.turned_away_since(&entry.peer) {
            Some(since) => since.wall_ms,
            None => entry.since.wall_ms.minus(entry.down_before.as_millis() as u64),
        };
        Member { peer: entry.peer, state: self.state(entry), about: None, rtt: entry.rtt, since_ms }
    }
}

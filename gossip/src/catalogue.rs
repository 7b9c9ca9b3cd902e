//! What the mesh holds and which names exist, as known to one node.
//!
//! - *Facts* ([`fact`](crate::fact)): what each node holds and says about itself. Each fact has one writer, so
//!   there are no conflicts; of two generations of a node the later one counts. Most channels are left out: see [`listing`].
//! - *Names* ([`names`](crate::names)): that a topic or channel was made or deleted. Any node writes them, and the
//!   last writer wins. Deleting a topic deletes its channels. Deleted names are remembered for 90 days,
//!   and those of [`temporary`] queues for 15 minutes.
//! - *Notes* ([`notes`]): whatever newer versions have to tell each other. Any node writes them, and the last
//!   writer wins.
//!
//! All of them spread as small items on datagrams ([`news`]), which may be lost, and reliably by the exchange of
//! digests ([`exchange`]). Names survive a restart ([`save`]). What is known of [`hosts`] goes when they are no members any more.
//!
//! An instance of a topic or channel on this node is deleted if its name was deleted after the instance was made.
//! If the instance is newer than the delete, the name is made again. So a delete reaches a node that was away, but
//! does not destroy what was made later.
//!
//! **Memory**: an item of a fact takes 16 bytes (32 at worst, while its list grows), a name about 130, a node
//! about 1 KiB. A thousand nodes that all hold the same thousand topics take 17 MB; a test measures this. While a
//! reader keeps a view, a fact or bucket that changes exists twice.

use std::{
    collections::{BTreeMap, VecDeque},
    sync::Arc,
    time::Duration,
};

use bruit_wire::{ChannelName, MeshMs, TopicName};
use bytes::Bytes;

use crate::{
    About, Churn, Command, LocalChange, LocalWhat, Member, MeshTime, Name, NodeId, Now, View,
    fact::{Fact, Items},
    names::{Handle, Mark, Names},
    stamp::{Clock, Stamp},
    view::Hidden,
};

mod boundaries;
pub(crate) mod defaults;
mod deliveries;
mod departures;
mod exchange;
mod failovers;
mod hidden;
mod homes;
mod hosts;
mod impositions;
mod instances;
mod lags;
mod left_behind;
mod listing;
mod log_ends;
mod news;
mod notes;
mod orders;
mod policies;
mod policy_edits;
mod policy_history;
mod pushes;
mod registrants;
mod removals;
mod restamp;
mod save;
mod sign_outs;
mod skipped;
mod storage;
mod temporary;
#[cfg(test)]
mod tests;
mod unlisted;
mod unused;

pub use boundaries::{Absence, Boundary, BoundaryId, Entry, Verb};
pub use defaults::Step;
pub use exchange::Merged;
pub(crate) use failovers::FailoverNodes;
pub use failovers::{FAILOVER_OWNERS_MAX, rank};
pub(crate) use hidden::Hide;
pub(crate) use homes::Homes;
pub use homes::{Home, HomeChange, Term};
use hosts::Hosts;
pub(crate) use hosts::Presence;
use instances::Instance;
pub use lags::Lag;
pub use left_behind::{Leaver, LeftBehind, LeftSums, LeftTopic};
pub use log_ends::LogEnd;
pub(crate) use news::FROM_THE_FUTURE;
use news::Outbox;
pub use news::{Heard, NEWS_MAX, NewsKey};
use notes::Notes;
pub use orders::PAUSES_MAX;
pub(crate) use policies::{Histories, Policies};
pub use policies::{POLICIES_MAX, POLICY_MAX, Policy};
pub(crate) use policies::{differing, history_at, naming, policy_at, policy_in};
pub use policy_edits::PolicyEdit;
pub use policy_history::PolicyHistory;
pub use pushes::PushPattern;
pub(crate) use pushes::Pushers;
use registrants::Registrants;
pub use removals::Removal;
use save::Additions;
pub use save::Unsaved;
pub(crate) use storage::Statement;
pub use storage::{Seniority, Storage};
pub use unlisted::Unlisted;

/// How long a deleted name is remembered. A node that was away for longer may bring it back.
const TOMBSTONE_MS: u64 = 90 * DAY_MS;
/// How long a note is remembered that says that something is gone.
const WEEK_MS: u64 = 7 * DAY_MS;
const DAY_MS: u64 = 24 * 60 * 60 * 1000;
/// Time after the start by which everything found in the journal has been reported.
const RECOVERED_BY: Duration = Duration::from_secs(60);
const TICK: Duration = Duration::from_secs(1);
/// Most doomed names that are remembered.
const DOOMED_MAX: usize = 100_000;

/// How much a catalogue holds.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct CatalogueStats {
    /// Names that were made or deleted.
    pub names: u64,
    /// Those of `names` that are remembered only for a while, mostly because they were deleted.
    pub tombstones: u64,
    /// Names listed as held, summed over nodes.
    pub items: u64,
    /// Owners of known facts: nodes, and producers registered at them.
    pub owners: u64,
    /// Estimated memory, in bytes.
    pub bytes: u64,
    /// Names left out since the start because there were too many.
    pub left_out: u64,
}

/// Everything a node knows about what the mesh holds.
///
/// Changes of this node come in through [`local`](Self::local), [`create`](Self::create),
/// [`delete`](Self::delete), [`tombstone`](Self::tombstone) and [`set_about`](Self::set_about), those of others
/// through [`hear`](Self::hear) and [`merge`](Self::merge). After each of these calls, drain
/// [`take_command`](Self::take_command). Call [`take_news`](Self::take_news) only when a packet is about to be
/// filled, so that a burst of changes becomes one item.
#[derive(Debug, Default)]
pub struct Catalogue {
    me: NodeId,
    clock: Clock,
    names: Names,
    facts: BTreeMap<NodeId, Fact>,
    hosts: Hosts,
    /// How long the others are to wait for this node once it is gone.
    forget_after: Duration,
    /// Whom this node serves.
    admission: Option<bruit_wire::trust::Admission>,
    local: BTreeMap<Handle, Instance>,
    listing: listing::Listing,
    /// Deleted names, with the time until which an instance found in the journal counts as older than the delete.
    doomed: BTreeMap<Name, Duration>,
    hidden: Arc<Hidden>,
    registrants: Registrants,
    notes: Notes,
    defaults: defaults::Defaults,
    policies: Arc<Policies>,
    policy_histories: Arc<Histories>,
    homes: Arc<Homes>,
    pushes: pushes::Pushes,
    /// By node: of whose messages it has copies.
    failovers: BTreeMap<(NodeId, u8), failovers::FailoverNote>,
    /// What each node has last said about its disk and itself.
    storages: BTreeMap<NodeId, Statement>,
    rememberers: temporary::Rememberers,
    lags: BTreeMap<NodeId, Lag>,
    log_ends: log_ends::LogEnds,
    /// How often there was no room for another.
    pub(crate) displaced_log_ends: u64,
    /// Each with when it was heard of, oldest first.
    removals: VecDeque<(Duration, Removal)>,
    outbox: Outbox,
    commands: VecDeque<Command>,
    /// Orders that no user has given, and that have yet to be written.
    own_orders: VecDeque<(Name, crate::Order)>,
    changed: u64,
    changed_names: u64,
    /// What has changed since the last save. `None` if records cannot express it, so that all has to be written.
    additions: Option<Additions>,
    left_out: u64,
    /// Bucket and place where the last truncated answer stopped.
    cursor: (usize, usize),
    /// Time of the first call.
    started: Option<Now>,
    ticked: Option<Duration>,
    /// Has it stand for a peer that turns nobody away.
    #[cfg(test)]
    pub(crate) overlooks_versions: bool,
}

impl Catalogue {
    /// Create the catalogue of a node that has just started. `generation` counts the node's starts; of two, the
    /// higher one is believed.
    #[must_use]
    pub fn new(me: NodeId, generation: u64, about: About) -> Self {
        let mut catalogue = Self {
            me,
            facts: BTreeMap::from([(me, Fact::new(generation))]),
            forget_after: crate::REMEMBERED,
            admission: None,
            changed: 1,
            changed_names: 1,
            ..Self::default()
        };
        catalogue.set_about(about);
        catalogue
    }

    /// Apply a change on this node. Report what was found in the journal before passing in anything from peers.
    pub fn local(&mut self, now: Now, change: &LocalChange) {
        self.tick(now);
        let Some(handle) = self.intern(&change.name) else { return };
        // Asked first: a channel that makes its own name may be heard of before that name is.
        let is_implied = self.is_implied(&change.name);
        let held = match change.what {
            LocalWhat::Created => self.created(now, handle, change),
            LocalWhat::Recovered | LocalWhat::Restored => self.recovered(now, handle, change),
            LocalWhat::Gone => self.gone(now, handle, change),
        };
        if let Some(held) = held {
            self.hold(handle, held, is_implied);
        }
        self.names.release(handle);
    }

    /// Set what this node says about itself.
    pub fn set_about(&mut self, about: About) {
        let about = About { registrants: self.registrants.own(), ..news::fit_about(about) };
        let Some(fact) = self.facts.get_mut(&self.me) else { return };
        if fact.about.as_deref() == Some(&about) {
            return;
        }
        let version = fact.contiguous + 1;
        fact.note(version);
        fact.set_about(version, about.clone());
        self.outbox.push_about(self.me, fact.generation, version, about);
        self.changed += 1;
    }

    /// Make a name on behalf of a user; a channel's topic is made with it. Ephemeral names are ignored: they exist
    /// only while a node holds them.
    pub fn create(&mut self, now: Now, name: &Name) {
        self.tick(now);
        for name in lasting_with_topic(name) {
            if self.made_at(&name).is_none() {
                self.make(now, &name);
            }
        }
    }

    /// Create a name. One that exists gets a new stamp. Its instances keep theirs: an earlier deletion still takes them.
    pub(crate) fn create_again(&mut self, now: Now, name: &Name) {
        self.tick(now);
        for name in lasting_with_topic(name) {
            let before = self.made_at(&name);
            self.make(now, &name);
            // A node that has never heard of a channel would take the new stamp for its beginning.
            if let Some((before, made)) = before.zip(self.made_at(&name)) {
                self.note_second_creation(&name, before, made);
            }
        }
    }

    /// Delete a name in the whole mesh on behalf of a user; a topic goes with its channels. The name may be one of which this
    /// node has not heard yet, and that only others have.
    pub fn delete(&mut self, now: Now, name: &Name) {
        self.tick(now);
        let Some(handle) = self.intern(name) else { return };
        let gone = self.clock.next(now);
        self.mark(now, handle, name, Mark { made: Stamp::NEVER, gone });
        self.announce(handle, name);
        self.names.release(handle);
    }

    /// Hide a producer of a topic from lookups on behalf of a user, for 45 seconds or until the producer no longer
    /// holds the topic.
    pub fn tombstone(&mut self, now: Now, topic: &TopicName, node: NodeId) {
        self.tick(now);
        let stamp = self.clock.next(now);
        let version = self.held_since(topic, node).unwrap_or(0);
        if self.hide(now, topic, node, stamp, version) {
            self.outbox.push_hide(topic, node, stamp, version);
        }
    }

    /// Take the oldest command for the broker.
    pub fn take_command(&mut self) -> Option<Command> {
        self.commands.pop_front()
    }

    /// Take the next piece of news to broadcast. Only this node's own changes come out here; a peer that hears one
    /// for the first time passes it on unchanged.
    pub fn take_news(&mut self) -> Option<(NewsKey, Bytes)> {
        let facts = &self.facts;
        self.outbox.take(|owner| facts.get(&owner).map(|fact| (fact.generation, fact.contiguous)))
    }

    /// Continue in a later generation, because peers remember a later life of this node, or of another node at its
    /// address.
    pub(crate) fn raise_generation(&mut self, generation: u64) {
        let Some(fact) = self.facts.get_mut(&self.me).filter(|fact| fact.generation < generation) else {
            return;
        };
        fact.generation = generation;
        // Queued news names the earlier generation.
        self.outbox.tell_only_head(self.me);
        self.changed += 1;
    }

    /// Stamp changes by this time from now on, and judge those of others by it.
    pub(crate) fn set_mesh_time(&mut self, now: Now, time: MeshTime) {
        self.clock.set_mesh_time(now, time);
        if let Some(lead_ms) = self.clock.reset_if_run_away(now) {
            self.restamp(now, lead_ms);
        }
    }

    /// Run timeouts. Most other calls do this as well.
    pub fn tick(&mut self, now: Now) {
        self.started.get_or_insert(now);
        self.forget_temporary(now);
        if self.ticked.is_some_and(|ticked| now.elapsed < ticked + TICK) {
            return;
        }
        self.ticked = Some(now.elapsed);
        for churn in Churn::ALL {
            if self.names.forget_until(churn, self.ago(now, TOMBSTONE_MS)) {
                self.names_changed();
            }
            self.notes.forget_expiring(churn, self.ago(now, WEEK_MS));
        }
        let spared = self.doomed.iter().filter(|(_, until)| **until <= now.elapsed);
        for name in Vec::from_iter(spared.map(|(name, _)| name.clone())) {
            self.doomed.remove(&name);
            self.name_changed(&name);
        }
        if let Some(lead_ms) = self.clock.reset_if_run_away(now) {
            self.restamp(now, lead_ms);
        }
        self.unhide(now);
        self.review_lacks();
        self.forget_orphans(now);
    }

    /// Return a hash that is equal on two nodes that know the same names and facts. Facts of dead nodes count too;
    /// see [`hash_of`](Self::hash_of).
    #[must_use]
    pub fn hash(&self) -> u64 {
        self.hash_of(self.facts.iter().map(|(owner, fact)| (*owner, fact.generation)))
    }

    /// Return a hash that is equal on two nodes that know the same names, and the same facts of these nodes in
    /// these generations. Comparing only live nodes avoids exchanges about dead ones, which each node forgets in
    /// its own time.
    #[must_use]
    pub fn hash_of(&self, live: impl Iterator<Item = (NodeId, u64)>) -> u64 {
        let names = (0..crate::names::BUCKETS).fold(0, |hash, bucket| hash ^ self.names.bucket_hash(bucket));
        let owners = live.flat_map(|live| self.with_registrants(live));
        owners.fold(names, |hash, (owner, generation)| match self.facts.get(&owner) {
            Some(fact) if fact.generation == generation => hash ^ fact.hash(owner),
            _ => hash,
        })
    }

    /// Whether something is known to be missing: the fact of a live node, or a change before one that is known.
    #[must_use]
    pub fn misses(&self, live: impl Iterator<Item = (NodeId, u64)>) -> bool {
        self.missing(live).is_some()
    }

    /// Return the first live node of which something is known to be missing. That node itself can supply it.
    #[must_use]
    pub fn missing(&self, mut live: impl Iterator<Item = (NodeId, u64)>) -> Option<NodeId> {
        let is_missing = |(owner, generation): (NodeId, u64)| match self.facts.get(&owner) {
            // A later generation is known already: the membership will follow.
            Some(fact) if fact.generation > generation => false,
            Some(fact) => fact.generation < generation || fact.contiguous == 0 || fact.head > fact.contiguous,
            None => true,
        };
        let lacks = |live: &(NodeId, u64)| self.with_registrants(*live).any(is_missing);
        live.find(lacks).map(|(owner, _)| owner)
    }

    /// Return what a node says about itself in this generation.
    #[must_use]
    pub fn about(&self, owner: NodeId, generation: u64) -> Option<Arc<About>> {
        self.facts.get(&owner).filter(|fact| fact.generation == generation)?.about.clone()
    }

    /// Return a view of what is known, with these members. Their `about` is filled in here.
    #[must_use]
    pub fn view(&self, mut members: Vec<Member>) -> Arc<View> {
        members.sort_unstable_by_key(|member| member.peer.id);
        members.dedup_by_key(|member| member.peer.id);
        let failover_nodes = self.failover_nodes(&members);
        let storages = self.storages_of(&members);
        let mut registrants = Vec::new();
        let with_held = members.into_iter().map(|mut member| {
            let fact = self.facts.get(&member.peer.id);
            let fact = fact.filter(|fact| fact.generation == member.peer.generation);
            if let Some(about) = fact.and_then(|fact| fact.about.as_ref()) {
                member.about = Some(Arc::clone(about));
            }
            // A node that has left the mesh still serves its own clients.
            let serves = member.is_live() || member.peer.id == self.me;
            let known = fact.map_or_else(Items::default, |fact| Arc::clone(&fact.items));
            let (held, missed) = if serves { (known, Items::default()) } else { (Items::default(), known) };
            self.show_registrants(&member, &mut registrants);
            (member, held, missed)
        });
        let members = with_held.collect();
        let names = self.names.snapshot();
        let hidden = Arc::clone(&self.hidden);
        let complete = self.with_complete_lists(&storages);
        let view = View::new(self.me, members, registrants, names, hidden, failover_nodes, complete);
        let view = view.with_pushers(&self.pushes.all);
        Arc::new(view.with_notes(&self.policies, &self.policy_histories, &self.homes, storages))
    }

    /// Return a number that rises with every change that a view shows, changes of members aside.
    #[must_use]
    pub const fn changed(&self) -> u64 {
        self.changed
    }

    /// Return a number that rises whenever the result of [`saved`](Self::saved) changes.
    #[must_use]
    pub(crate) const fn changed_names(&self) -> u64 {
        self.changed_names
    }

    /// Return how much the catalogue holds. This looks at every name.
    #[must_use]
    pub fn stats(&self) -> CatalogueStats {
        let (names, tombstones) = self.names.counts();
        let items = self.facts.values().map(|fact| fact.items.len() as u64).sum();
        let facts: usize = self.facts.values().map(Fact::bytes).sum();
        CatalogueStats {
            names: names as u64,
            tombstones: tombstones as u64,
            items,
            owners: self.facts.len() as u64,
            bytes: (facts + self.names.bytes() + self.notes.bytes() + self.local.len() * 48) as u64,
            left_out: self.left_out,
        }
    }

    /// Return the stamp of so many `ms` ago. That is measured by the monotonic clock, since the
    /// wall clock may jump.
    fn ago(&self, now: Now, ms: u64) -> Stamp {
        let started = self.started.unwrap_or(now);
        let passed = now.elapsed.saturating_sub(started.elapsed).as_millis() as u64;
        // The wall clock may have been ahead at the start.
        let mesh_ms = self.clock.mesh_time().at(now).unwrap_or(MeshMs(u64::MAX));
        Stamp::at(started.wall_ms.as_mesh_assuming_no_skew().plus(passed).min(mesh_ms).minus(ms))
    }

    fn intern(&mut self, name: &Name) -> Option<Handle> {
        let handle = self.names.intern(name.topic.as_str(), name.channel.as_ref().map(ChannelName::as_str));
        self.left_out += u64::from(handle.is_none());
        handle
    }

    /// Note a change after which all names have to be saved anew.
    fn names_changed(&mut self) {
        self.changed += 1;
        self.changed_names += 1;
        self.additions = None;
    }
}

/// The names that making `name` makes, the topic first.
fn lasting_with_topic(name: &Name) -> impl Iterator<Item = Name> {
    let topic = name.channel.is_some().then(|| Name::topic(name.topic.clone()));
    topic.into_iter().chain([name.clone()]).filter(|_| !name.is_ephemeral())
}

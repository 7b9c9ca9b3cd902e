//! When a host ceases to be a member. Whatever the reason, the catalogue then [forgets](crate::catalogue) it too.
//!
//! | reason | who decides |
//! |---|---|
//! | Another node has its address | each node |
//! | It has been away for a day, or for a longer time that it has announced | each node |
//! | It has been away for a shorter time that it has announced | one node, which [unlists](Mesh::unlist) it once nothing of it is left |
//! | It has retired, or a user says that it is gone | whoever writes it off |
//! | There is no room, and it has been away longest | each node |

use std::time::Duration;

use foca::State;

use super::{Due, Mesh, REMEMBERED, SWEEP};
use crate::{
    NodeId, Now, Peer,
    catalogue::Presence,
    roster::{Entry, MEMBERS_MAX},
};

/// The longest that a node can ask to be awaited. What the mesh notes for an absent node lasts a week.
pub const FORGET_AFTER_MAX: Duration = Duration::from_secs(6 * 24 * 3600);
/// Members that go down within this time of each other may have been cut off by one partition.
const TOGETHER: Duration = Duration::from_secs(120);

impl Mesh {
    /// Announce how long the others are to wait for this node once it is gone.
    pub fn set_forget_after(&mut self, now: Now, time: Duration) {
        let note = self.catalogue.announce_forget_after(now, time.min(FORGET_AFTER_MAX));
        self.tell_notes(note);
        self.spur(now);
    }

    /// The members that have been away for the time that they have announced, if that is less than a day.
    ///
    /// The smaller side of a partition must not forget the larger one, or it would take itself for a majority. So the live members
    /// have to outnumber those that went down before or with such a member. One that has said goodbye is no sign of a partition. As
    /// for the policy `unused`, only nodes that keep copies count, if there are any.
    #[must_use]
    pub fn overdue(&self, now: Now) -> Vec<NodeId> {
        let keeps_copies = |node| self.catalogue.storage_of(node).is_none_or(|disk| disk.holds_copies);
        let all_count = !keeps_copies(self.me.id) && !self.others().any(|it| keeps_copies(it.peer.id));
        let counts = |node| all_count || keeps_copies(node);

        let counted = || self.others().filter(|it| counts(it.peer.id));
        let live = usize::from(counts(self.me.id)) + counted().filter(|it| it.state == State::Alive).count();
        let mut down_for =
            Vec::from_iter(counted().filter(|it| !it.is_active() && !it.left).map(|it| it.age(now)));
        down_for.sort_unstable_by(|one, other| other.cmp(one));

        let is_overdue = |entry: &&Entry| {
            let (age, limit) = (entry.age(now), self.catalogue.forget_after(entry.peer.id));
            let missing = down_for.partition_point(|other| *other + TOGETHER >= age);
            !entry.is_active() && limit < REMEMBERED && age >= limit && live > missing
        };
        self.others().filter(is_overdue).map(|entry| entry.peer.id).collect()
    }

    /// For how long the node has known so many others that it forgets some before their time.
    #[must_use]
    pub fn full_for(&self, now: Now) -> Option<Duration> {
        self.full_since.map(|since| now.elapsed.saturating_sub(since))
    }

    /// How long a member that is away stays one at most.
    pub(super) fn listed_for(&self, node: NodeId) -> Duration {
        self.catalogue.forget_after(node).max(REMEMBERED)
    }

    /// Forget the hosts whose time is up, and run the timeouts of the catalogue.
    pub(super) fn sweep(&mut self, now: Now) {
        self.timers.set(Due::Sweep, now.elapsed + SWEEP);
        self.catalogue.tick(now);
        self.relist(now);

        let is_over = |entry: &&Entry| {
            !entry.is_active()
                && (entry.age(now) > self.listed_for(entry.peer.id)
                    || self.catalogue.is_gone_for_good(&entry.peer)
                    || self.is_predecessor(&entry.peer))
        };
        for peer in Vec::from_iter(self.roster.iter().filter(is_over).map(|entry| entry.peer)) {
            self.forget(now, &peer);
        }

        // Each note brings a sweep, and this looks at every fact.
        if now.elapsed >= self.catalogue_swept + SWEEP {
            self.catalogue_swept = now.elapsed;
            self.catalogue.forget_strangers(now);
            self.catalogue.forget_log_ends(now);
            let restated = self.catalogue.restate_pushes(now);
            self.tell_notes(restated);
        }

        let is_full = self.catalogue.is_full() || self.roster.len() >= MEMBERS_MAX;
        self.full_since = is_full.then(|| self.full_since.unwrap_or(now.elapsed));
    }

    /// Whether another node had this one's address before. To all others, this node has replaced it.
    pub(super) fn is_predecessor(&self, peer: &Peer) -> bool {
        peer.gossip == self.me.gossip && peer.id != self.me.id
    }

    /// Make room for a member, if necessary by forgetting the one that has been dead longest. Return whether there is room.
    pub(super) fn make_room_for(&mut self, now: Now, peer: &Peer) -> bool {
        if self.roster.len() < MEMBERS_MAX || self.roster.at(peer.gossip).is_some() {
            return true;
        }
        let dead = self.roster.iter().filter(|entry| !entry.is_active());
        let oldest = dead.min_by_key(|entry| entry.since.elapsed).map(|entry| entry.peer);
        if let Some(oldest) = oldest {
            self.forget(now, &oldest);
        }
        oldest.is_some()
    }

    fn forget(&mut self, now: Now, peer: &Peer) {
        let forget = foca::Timer::RemoveDown(*peer);
        if let Err(error) = self.foca.handle_timer(forget, &mut self.effects) {
            self.refuse_foca(&error);
        }
        self.roster.remove(peer.gossip);
        self.cases.close(peer.gossip);
        self.members_version += 1;
        self.review_host(now, peer);
    }

    /// Tell the catalogue what has become of a host, after an entry of it has come, changed or gone.
    pub(super) fn review_host(&mut self, now: Now, peer: &Peer) {
        match self.roster.best(peer.id) {
            _ if peer.id == self.me.id => {}
            Some(entry) if entry.is_active() => self.catalogue.note_member(peer.id, Presence::Live),
            Some(entry) => self.catalogue.note_member(peer.id, Presence::Away { since: entry.since.elapsed }),
            None => self.catalogue.forget_host(now, peer.id, peer.generation),
        }
    }
}

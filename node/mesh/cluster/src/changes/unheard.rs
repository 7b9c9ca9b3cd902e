//! Has the broker keep finished messages for the channels and routes that this node may not have heard of.
//!
//! That depends on who is [out of reach](super::out_of_reach), and on [how late](crate::membership::lateness) news may be.

use std::{collections::BTreeMap, mem::take, sync::atomic::Ordering::Relaxed, time::Duration};

use bruit_broker::millis;
use bruit_gossip::{FORGET_AFTER_MAX, MemberState, NodeId, Now, REMEMBERED, Seniority, View};
use bruit_policy::Keep;

use super::{
    Changes,
    out_of_reach::{OutOfReach, Partition},
};
use crate::{
    core::Core,
    membership::{
        joining::Stage,
        lateness::{CATCHING_UP, PARTED_MS, UNNOTICED_MS},
    },
};

/// How much of each topic replicas keep for channels beyond a partition, and owners without room to spare. Any node that has
/// crashed looks like one.
const PARTED_BYTES: u64 = 64 << 20;
/// What is kept while a member is out of reach.
const PARTED: Keep = Keep { age: Some(UNNOTICED_MS + PARTED_MS), bytes: Some(PARTED_BYTES) };
/// What is kept otherwise, since it takes some seconds to notice that one is.
const UNSUSPECTED: Keep = Keep { age: Some(15_000), bytes: Some(PARTED_BYTES) };
/// A node whose clock is off by this much may be refusing changes, ms.
const DEAF_APART_MS: u64 = 86_400_000;

/// What the rest of the node was last told.
#[derive(Default)]
pub(crate) struct Contact {
    seniority: Seniority,
    is_provisional: bool,
    out_of_reach: OutOfReach,
    silences: BTreeMap<NodeId, Silence>,
    /// When members were last silent while no other node that stays was in reach.
    cut_off_at: Option<Duration>,
}

/// A member does not respond, and has not said that it stops.
#[derive(Clone, Copy)]
struct Silence {
    /// When that was first seen, and for how long it had lasted by then. The wall clock may be set later.
    noticed_at: Duration,
    earlier: Duration,
    /// When that was last seen. Its news takes a while after its return.
    seen_at: Duration,
}

/// A node that is not known to be alive, whether it is still listed or not.
struct Absentee {
    node: NodeId,
    state: MemberState,
    for_ms: u64,
    /// Whether it has retired, or a user has said that it is gone.
    is_given_up: bool,
}

fn absentees(core: &Core, view: &View, now: Now) -> Vec<Absentee> {
    let members = view.members().iter().filter(|it| it.state != MemberState::Alive).map(|it| Absentee {
        node: it.peer.id,
        state: it.state,
        for_ms: now.wall_ms.since(it.since_ms),
        is_given_up: core.state.lock().mesh.stays_written_off(it.peer.id),
    });
    let unlisted = core.unlisted().into_iter().map(|it| Absentee {
        node: it.node,
        state: MemberState::Down,
        for_ms: it.down_for_ms,
        is_given_up: false,
    });
    members.chain(unlisted).collect()
}

impl Contact {
    /// Have the broker keep finished messages: all while this node is new to its mesh or has just found damage, and the latest
    /// ones while news may be held up.
    pub(crate) fn review(&mut self, changes: &Changes) {
        let core = &changes.core;
        let now = core.now();
        let view = core.view();
        core.broker.clock().notice_steps();
        let is_deaf = core.broker.standing().clock_ahead.is_some_and(|it| it.unsigned_abs() > DEAF_APART_MS);
        let away = absentees(core, &view, now);
        let mut joining = changes.membership.joining.lock();
        if is_deaf || !joining.has_settled() || !away.is_empty() {
            joining.note_trouble(now.elapsed, now);
        }

        let has_mesh = joining.stage() == Stage::Joined || !joining.has_settled();
        let seniority = joining.seniority(now);
        let lateness = &mut joining.lateness;
        let is_new = has_mesh && lateness.new_since(now).is_some();
        let all = (is_new || lateness.is_mending(now)).then(Keep::default);
        let latest = lateness.doubted_ms(now).map(|age| Keep { age: Some(age), bytes: None });
        let is_provisional = lateness.is_provisional(now);
        let is_seeking = joining.is_seeking();
        drop(joining);

        let out_of_reach = self.review_reach(changes, &away, now, is_seeking);
        let parted = if out_of_reach.is_empty() {
            // A node with a secret is meant to have peers, and the first of them may be running already. So is one whose
            // last peer has just gone.
            let expects_peers = core.config.secret.is_some() || core.state.lock().mesh.remembers_departures();
            let may_be_sought = expects_peers && core.broker.has_room_to_spare();
            (view.members().len() > 1 || may_be_sought).then_some(UNSUSPECTED)
        } else {
            Some(PARTED)
        };
        let age = parted.unwrap_or(UNSUSPECTED).age.unwrap_or_default();
        changes.subscriptions.lock().forget_older(Duration::from_millis(age), now.elapsed);
        // A member that has stopped in order may have started again beyond a partition.
        let may_run_apart = out_of_reach
            .iter()
            .any(|node| *node != core.id() && !core.state.lock().mesh.stays_written_off(*node));
        let others = out_of_reach.into_iter().filter(|node| is_seeking || *node != core.id());
        core.broker.late_news().note_out_of_reach(others.map(NodeId::bits).collect(), PARTED);
        let last = |age_ms: u64| Keep { age: Some(age_ms + UNNOTICED_MS), bytes: None };
        let since = |from| last(now.wall_ms.since(from));
        let [for_routes, for_drops] = changes.late_lists().map(|list| list.lock().owed_from_ms().map(since));
        let silent_ms = self.review_silence(core, &away, now, is_deaf);
        *changes.partition.lock() = silent_ms.and_then(|ms| self.review_partition(core, &view, now, ms));
        let for_silent = silent_ms.filter(|_| core.broker.has_room_to_spare()).map(last);
        let keeps = [all, latest, parted, for_routes, for_drops, for_silent];
        core.broker.late_news().await_channels(keeps.into_iter().flatten().collect());
        core.broker.late_news().doubt_drops(silent_ms.is_some() || for_drops.is_some());
        changes.is_anybody_silent.store(silent_ms.is_some() || may_run_apart || is_provisional, Relaxed);

        if std::mem::replace(&mut self.seniority, seniority) != seniority {
            core.saves.ask();
        }
        if std::mem::replace(&mut self.is_provisional, is_provisional) != is_provisional {
            match is_provisional {
                true => tracing::info!(
                    "all members are new, and a seed has not responded: they keep finished messages for its channels, for up to an hour"
                ),
                false => tracing::info!("the members keep no more messages for the channels of a seed"),
            }
            // The policies are read anew with each view.
            core.wake_readers();
        }
    }

    /// For how many ms a member may have been beyond a partition.
    fn review_silence(&mut self, core: &Core, away: &[Absentee], now: Now, is_deaf: bool) -> Option<u64> {
        let silent = away.iter().filter(|it| matches!(it.state, MemberState::Suspect | MemberState::Down));
        let awaited = silent.filter(|it| !it.is_given_up);
        // To a node that refuses their changes all others are silent, and it stands for them.
        let everybody = is_deaf.then(|| (core.id(), 0));
        for (node, for_ms) in awaited.map(|it| (it.node, it.for_ms)).chain(everybody) {
            let earlier = Duration::from_millis(for_ms);
            let new = Silence { noticed_at: now.elapsed, earlier, seen_at: now.elapsed };
            self.silences.entry(node).or_insert(new).seen_at = now.elapsed;
        }

        self.silences.retain(|_, it| now.elapsed < it.seen_at + CATCHING_UP);
        let longest =
            self.silences.values().map(|it| it.earlier + now.elapsed.saturating_sub(it.noticed_at)).max();
        // A member is awaited for as long as it has asked for, but deafness has no end of its own.
        longest.map(|it| millis(it.min(if is_deaf { REMEMBERED } else { FORGET_AFTER_MAX })))
    }

    fn review_partition(&mut self, core: &Core, view: &View, now: Now, silent_ms: u64) -> Option<Partition> {
        self.silences.keys().find(|node| !core.state.lock().mesh.stays_written_off(**node))?;

        let mut in_reach =
            view.members().iter().filter(|it| it.state == MemberState::Alive && it.peer.id != core.id());
        if in_reach.all(|it| it.about.as_ref().is_some_and(|about| about.draining)) {
            self.cut_off_at = Some(now.elapsed);
        }
        let is_cut_off = self.cut_off_at.is_some_and(|at| now.elapsed < at + CATCHING_UP);
        Some(Partition { age_ms: silent_ms + UNNOTICED_MS, is_cut_off })
    }

    /// The nodes whose channels this one may have yet to hear of.
    fn review_reach(
        &mut self,
        changes: &Changes,
        away: &[Absentee],
        now: Now,
        is_seeking: bool,
    ) -> Vec<NodeId> {
        if take(&mut changes.agenda.lock().has_heard_command) {
            self.out_of_reach.hear_command();
        }
        let catalogues = take(&mut changes.membership.exchanged.lock().catalogues);
        catalogues.into_iter().for_each(|node| self.out_of_reach.hear_catalogue(node));

        let away = away.iter().filter(|it| it.node != changes.core.id());
        // A node that seeks its mesh has everybody out of reach, and stands for them.
        let everybody = is_seeking.then(|| (changes.core.id(), MemberState::Down));
        self.out_of_reach.note(now.elapsed, away.map(|it| (it.node, it.state)).chain(everybody))
    }
}

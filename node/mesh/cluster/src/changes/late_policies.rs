//! Keeps the lists of [changed policies](crate::changes::policy_changes): what is added to them, how it is dated, and their files.

use std::{collections::BTreeMap, io};

use bruit_broker::{DropPolicy, is_route, millis, plain_key};
use bruit_gossip::{Capability, Mesh, Now, Policy, View};
use parking_lot::Mutex;

use super::{
    Changes,
    policy_changes::{Dates, PolicyChange, PolicyChanges, PolicyName},
};
use crate::membership::{
    joining::LastContact,
    lateness::{CLOCKS_APART_MS, CUT_OFF_MS},
};

/// The lists of routes and of policies that drop, as JSON. A file exists only while its list has entries.
pub(crate) const LATE_FILES: [&str; 2] = ["late-routes", "late-drops"];

/// A view that is about to replace another.
pub(crate) struct NextView<'a> {
    pub(crate) mesh: &'a Mesh,
    pub(crate) old: &'a View,
    pub(crate) new: &'a View,
    pub(crate) contact: LastContact,
    pub(crate) now: Now,
    /// The mesh's time, by which changes are stamped.
    pub(crate) mesh_ms: u64,
}

impl NextView<'_> {
    /// How long ago a change with this stamp may have been made, as long as nobody has told its age.
    fn greatest_age_ms(&self, set_ms: u64) -> u64 {
        let out_of_touch_ms = match self.contact {
            LastContact::Never { since_ms } => self.now.wall_ms.saturating_sub(since_ms),
            LastContact::BeforeStart => millis(self.now.elapsed) + CUT_OFF_MS,
            LastContact::Ago(age_ms) => age_ms,
        };
        let mut members = self.new.members().iter().map(|it| it.peer.id);
        let tells_no_ages = |id| self.new.storage(id).is_some() && self.new.lacks(id, Capability::Ages);
        match (self.mesh_ms + CLOCKS_APART_MS).checked_sub(set_ms) {
            // Up to 0.4.0 there is only the stamp. Each restart of an upgrade would otherwise put an hour in doubt.
            Some(by_stamp) if members.any(tells_no_ages) => by_stamp,
            // It may come from a node that was no member, and so was not missed. A stamp can add to what is owed, but takes nothing.
            by_stamp => out_of_touch_ms.max(by_stamp.unwrap_or(0)),
        }
    }
}

impl Changes {
    /// In the order of [`LATE_FILES`].
    pub(crate) const fn late_lists(&self) -> [&Mutex<PolicyChanges>; 2] {
        [&self.route_changes, &self.drop_changes]
    }

    /// Add the policies that differ between two views to their lists.
    pub(crate) fn list_changes(
        &self,
        next: &NextView<'_>,
        routes: &mut PolicyChanges,
        drops: &mut PolicyChanges,
    ) {
        if next.old.has_policies_of(next.new) {
            return;
        }
        let differing = next.old.policies_differing(next.new).into_iter();
        let differing = BTreeMap::from_iter(differing.map(|it| ((&it.pattern, &it.key), it)));
        let add = |list: &mut PolicyChanges, belongs: fn(&str) -> bool| {
            let policies = differing.values().filter(|it| belongs(&it.key));
            let changes = policies.filter_map(|it| self.change_of(it, next, list)).collect();
            list.add(changes, next.now.wall_ms);
        };
        add(routes, is_route);
        add(drops, |key| DropPolicy::named(plain_key(key)).is_some());
        if !drops.all().is_empty() {
            self.core.broker.doubt_drops(true);
        }
    }

    fn change_of(&self, policy: &Policy, next: &NextView<'_>, list: &PolicyChanges) -> Option<PolicyChange> {
        let Policy { pattern, key, .. } = policy;
        let views = [next.old, next.new];
        let [before, after] = views.map(|view| view.policy(pattern, key).map(|it| it.value.clone()));
        let [known, history] = views.map(|view| view.policy_history(pattern, key));
        let first_missed_ms = history.first_beyond(&known);

        let (before, followed_by_ms) = if before == after {
            // The other side of a partition may have made the same change before this side did.
            let theirs_ms = first_missed_ms?;
            let (before, ours_ms) = match list.last_of(pattern, key) {
                Some(ours) => (ours.before.clone(), ours.heard_ms),
                None => (None, known.last().filter(|ours_ms| theirs_ms < *ours_ms)?),
            };
            (before, Some(ours_ms + CLOCKS_APART_MS))
        } else {
            (before, None)
        };

        let set_ms = first_missed_ms.or_else(|| next.mesh.policy_changed_ms(pattern, key));
        let set_ms = set_ms.unwrap_or(next.now.wall_ms);
        let is_owed = after.is_some() || !is_route(key);
        let owed_from = self.core.broker.moment_before(next.greatest_age_ms(set_ms));
        Some(PolicyChange {
            pattern: pattern.clone(),
            key: key.clone(),
            before,
            set_ms,
            owed_from_ms: is_owed.then_some(owed_from.wall_ms),
            owed_from_node_ms: owed_from.node_ms,
            is_dated: !is_owed,
            followed_by_ms,
            followed_at: None,
            heard_at: next.now.elapsed,
        })
    }

    /// Note when changes were made. Return those that have waited for that.
    pub(crate) fn date_changes(&self, mut dates: BTreeMap<PolicyName, Dates>) -> Vec<(PolicyName, u64)> {
        let dated = self.late_lists().map(|list| list.lock().date(&mut dates)).concat();
        if !dated.is_empty() {
            self.core.saves.ask();
        }
        dated
    }

    /// Take the dates that another node has told. The other side of a partition may have overruled some of those changes, so that
    /// no view shows them. Their users were answered all the same.
    pub(crate) fn hear_dates(&self, dates: BTreeMap<PolicyName, Dates>) {
        let (view, now) = (self.core.view(), self.core.now().elapsed);
        let unseen = Vec::from_iter(dates.iter().filter_map(|((pattern, key), it)| {
            let history = view.policy_history(pattern, key);
            let is_removed_route = is_route(key) && view.policy(pattern, key).is_none();
            let is_unseen = !is_removed_route && !it.changes.iter().any(|ms| history.contains(*ms));
            Some(((pattern.clone(), key.clone()), it.made.filter(|_| is_unseen)?))
        }));
        let dated = self.date_changes(dates);

        for (name, made) in unseen.into_iter().filter(|(name, _)| dated.iter().all(|it| it.0 != *name)) {
            let list = if is_route(&name.1) { &self.route_changes } else { &self.drop_changes };
            let is_owed = list.lock().backdate(&name, made, now);
            if is_owed {
                self.core.saves.ask();
                self.core.wake_readers();
            }
        }
    }

    /// Write the lists, unless they are what was `saved` last.
    pub(crate) async fn save_late_lists(&self, saved: &mut [Vec<PolicyChange>; 2]) -> io::Result<()> {
        for (index, saved) in saved.iter_mut().enumerate() {
            let changes = self.late_lists()[index].lock().all().to_vec();
            if changes != *saved {
                self.save_list(LATE_FILES[index], &changes).await?;
                *saved = changes;
            }
        }
        Ok(())
    }

    async fn save_list(&self, file: &str, changes: &[PolicyChange]) -> io::Result<()> {
        let core = &self.core;
        if !changes.is_empty() {
            return core.env.disk.replace_small(&core.dir, file, &serde_json::to_vec(changes)?).await;
        }
        match core.env.disk.remove(&core.dir.join(file)).await {
            Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
            _ => core.env.disk.sync_dir(&core.dir).await,
        }
    }

    /// Begin the lists with the `contents` of their files. The policies that the first view has shown come from disk, and are no news.
    pub(crate) fn restore_late_lists(&self, contents: [Option<&[u8]>; 2]) {
        for ((list, file), content) in self.late_lists().into_iter().zip(LATE_FILES).zip(contents) {
            let saved = content.map_or(Ok(Vec::new()), serde_json::from_slice).unwrap_or_else(|error| {
                tracing::error!(
                    "{file} is damaged, so messages that have missed a change stay as they are: {error}"
                );
                Vec::new()
            });
            let mut list = list.lock();
            *list = PolicyChanges::default();
            list.extend(saved);
        }
    }
}

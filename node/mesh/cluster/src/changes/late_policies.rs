//! Adds to the lists of [changed policies](crate::changes::policy_changes), dates their entries, and keeps them on disk.
//!
//! A change arrives with a stamp in mesh time, but the messages and drops that have missed it are found by wall and node time.
//! The way between them is an age, which belongs to no clock: first an upper bound, and later the age that the author tells.

use std::{
    collections::{BTreeMap, BTreeSet},
    io,
};

use bruit_broker::millis;
use bruit_delivery::queue::dropped::DropPolicy;
use bruit_gossip::{Mesh, Now, Policy, View};
use bruit_policy::{
    amqp::{former::FormerBinding, is_binding},
    is_route, plain_key,
};
use bruit_wire::MeshMs;
use parking_lot::Mutex;

use super::{
    Changes,
    former_bindings::{former_binding, has_record},
    policy_changes::{Dates, OwedBinding, PolicyChange, PolicyChanges, PolicyName},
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
    pub(crate) mesh_ms: MeshMs,
}

impl NextView<'_> {
    /// An upper bound on the age of a change with this stamp, for as long as nobody has told its age.
    fn greatest_age_ms(&self, stamp: MeshMs) -> u64 {
        let by_contact = match self.contact {
            LastContact::Never { since_ms } => self.now.wall_ms.since(since_ms),
            LastContact::BeforeStart => millis(self.now.elapsed) + CUT_OFF_MS,
            LastContact::Ago(age_ms) => age_ms,
        };
        // `None` if the stamp lies in the future, as all stamps do for a while after one fast clock.
        let by_stamp = self.mesh_ms.plus(CLOCKS_APART_MS).checked_since(stamp);

        // The change is older than the last contact if its author was no member then, so the stamp may raise the bound.
        // It must not lower the bound, because the author's clock may have been fast.
        by_contact.max(by_stamp.unwrap_or(0))
    }
}

/// Whether a later change has overruled these, so that the `view` shows none. A route that is removed by now is owed nothing.
fn is_overruled(view: &View, (pattern, key): &PolicyName, stamps: &[MeshMs]) -> bool {
    let history = view.policy_history(pattern, key);
    let is_removed_route = is_route(key) && view.policy(pattern, key).is_none();
    !is_removed_route && !stamps.iter().any(|stamp| history.contains(*stamp))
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
        let missed = self.missed_bindings(differing.values().copied(), next, routes);
        routes.add(missed, next.now.wall_ms);
        add(routes, is_route);
        add(drops, |key| DropPolicy::named(plain_key(key)).is_some());
        if !drops.all().is_empty() {
            self.core.broker.late_news().doubt_drops(true);
        }
    }

    /// An entry for each binding of which this node learns only from its record. The `differing` policies may be any.
    fn missed_bindings<'a>(
        &self,
        differing: impl Iterator<Item = &'a Policy>,
        next: &NextView<'_>,
        list: &PolicyChanges,
    ) -> Vec<PolicyChange> {
        let keys = BTreeSet::from_iter(differing.filter_map(|it| FormerBinding::key_of_part(&it.key)));
        let news = keys.into_iter().filter(|key| former_binding(next.old, key).is_none());
        let records = news.filter_map(|key| former_binding(next.new, key));

        let missed = |(FormerBinding { route, bound_ms }, unbound_ms): (FormerBinding, MeshMs)| {
            // This side of a partition may have made the same binding, earlier or later.
            let is_in_force = next.old.policy(&route.pattern, &route.key).is_some();
            let own_ms = next.old.policy_history(&route.pattern, &route.key).last().filter(|_| is_in_force);
            if own_ms.is_some_and(|own| own <= bound_ms)
                || list.has_followed(&route.pattern, &route.key, bound_ms)
            {
                return None;
            }
            Some(PolicyChange {
                pattern: route.pattern,
                key: route.key,
                before: None,
                set_ms: bound_ms,
                binding: Some(OwedBinding { value: route.value, bound_ms }),
                owed_from: Some(self.core.broker.late_news().moment_before(next.greatest_age_ms(bound_ms))),
                is_dated: false,
                followed_by_ms: None,
                followed_by_stamp: Some(own_ms.map_or(unbound_ms, |own| own.min(unbound_ms))),
                followed_at: None,
                heard_at: next.now.elapsed,
            })
        };
        records.filter_map(missed).collect()
    }

    /// The entry for a policy that differs between the views. `None` if this node has missed no change of its value.
    fn change_of(&self, policy: &Policy, next: &NextView<'_>, list: &PolicyChanges) -> Option<PolicyChange> {
        let Policy { pattern, key, .. } = policy;
        let views = [next.old, next.new];
        let [before, after] = views.map(|view| view.policy(pattern, key).map(|it| it.value.clone()));
        let [known, history] = views.map(|view| view.policy_history(pattern, key));
        // A binding that has a record is made up for by that. Its time comes back with each node that has missed its removal.
        let first_missed = history.beyond(&known).find(|time| !has_record(next.new, policy, *time));

        // If the value stays, both sides of a partition may have set it. This node was then late until its own side did.
        let (before, followed_by, followed_by_stamp) = if before == after {
            let theirs = first_missed?;
            if let Some(ours) = list.last_of(pattern, key) {
                (ours.before.clone(), Some(ours.heard_ms), None)
            } else {
                // Our change is forgotten, as after a restart, and only its stamp is left.
                let ours = known.last().filter(|ours| theirs < *ours)?;
                (None, None, Some(ours))
            }
        } else {
            (before, None, None)
        };

        let stamp = first_missed.or_else(|| next.mesh.policy_changed_ms(pattern, key));
        let stamp = stamp.unwrap_or(next.now.wall_ms.as_mesh_assuming_no_skew());
        let made = self.core.broker.late_news().moment_before(next.greatest_age_ms(stamp));
        // Copies that a removed route has made cannot be taken back, so its removal leaves nothing to make up for.
        let is_owed = after.is_some() || !is_route(key);
        let (value, made_ms) =
            if after.is_some() { (after, history.last()) } else { (before.clone(), known.last()) };
        let binding = value.filter(|value| is_route(key) && is_binding(value));
        Some(PolicyChange {
            binding: binding.map(|value| OwedBinding { value, bound_ms: made_ms.unwrap_or(stamp) }),
            pattern: pattern.clone(),
            key: key.clone(),
            before,
            set_ms: stamp,
            owed_from: is_owed.then_some(made),
            is_dated: !is_owed,
            followed_by_ms: followed_by.map(|time| time.plus(CLOCKS_APART_MS)),
            followed_by_stamp,
            followed_at: None,
            heard_at: next.now.elapsed,
        })
    }

    /// Note when changes were made. Return those that have waited for that.
    pub(crate) fn date_changes(&self, mut dates: BTreeMap<PolicyName, Dates>) -> Vec<(PolicyName, MeshMs)> {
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
        let overruled = dates.iter().filter(|(name, it)| is_overruled(&view, name, &it.changes));
        let overruled = Vec::from_iter(overruled.filter_map(|(name, it)| Some((name.clone(), it.made?))));
        let dated = self.date_changes(dates);

        // An overruled change has no entry to date, so the next change of that policy is backdated in its place.
        for (name, made) in overruled.into_iter().filter(|(name, _)| dated.iter().all(|it| it.0 != *name)) {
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

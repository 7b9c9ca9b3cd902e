//! Keeps the list of [changed routes](crate::policy_changes): what is added to it, what is taken back, and its file.

use std::{collections::BTreeMap, io};

use bruit_broker::{is_route, millis};
use bruit_gossip::{Excerpt, Now, View};

use super::Core;
use crate::{
    joining::LastContact,
    lateness::{CLOCKS_APART_MS, COMMAND_WAIT, CUT_OFF_MS},
    policy_changes::PolicyChange,
};

/// The list as JSON. The file exists only while the list has entries.
pub(crate) const ROUTES_FILE: &str = "late-routes";

impl Core {
    /// The routes that differ between two views.
    pub(crate) fn routes_changed(
        &self,
        old: &View,
        new: &View,
        contact: LastContact,
        now: Now,
    ) -> Vec<PolicyChange> {
        if old.has_policies_of(new) {
            return Vec::new();
        }
        let mut changes = BTreeMap::new();
        for policy in old.policies_differing(new).into_iter().filter(|it| is_route(&it.key)) {
            let [before, after] = [old, new].map(|view| view.policy(&policy.pattern, &policy.key));
            let [known, history] = [old, new].map(|view| view.policy_history(&policy.pattern, &policy.key));
            let first_missed_ms = history.first_beyond(&known);
            let set_ms = after.map(|it| first_missed_ms.unwrap_or(it.set_ms));
            let mut change = PolicyChange {
                pattern: policy.pattern.clone(),
                key: policy.key.clone(),
                before: before.map(|it| it.value.clone()),
                set_ms: set_ms.unwrap_or(0),
                owed_from_ms: set_ms.map(|set_ms| self.owed_from_ms(set_ms, contact, now)),
                followed_by_ms: None,
                followed_at: None,
                heard_at: now.elapsed,
            };
            if before.map(|it| &it.value) == after.map(|it| &it.value) {
                // The other side of a partition may have added the same route before this side did.
                let Some(ours_ms) = known.last().filter(|ours| first_missed_ms.is_some_and(|it| it < *ours))
                else {
                    continue;
                };
                change.before = None;
                change.followed_by_ms = Some(ours_ms + CLOCKS_APART_MS);
            }
            changes.insert((&policy.pattern, &policy.key), change);
        }
        changes.into_values().collect()
    }

    /// From when on publishes may have missed a route that another node's clock says was added at `set_ms`.
    fn owed_from_ms(&self, set_ms: u64, contact: LastContact, now: Now) -> u64 {
        let uptime_ms = millis(now.elapsed);
        let is_plausible =
            set_ms <= now.wall_ms + CLOCKS_APART_MS && self.broker.standing().clock_ahead.is_none();
        let out_of_touch_ms = match contact {
            LastContact::Never { since_ms } => now.wall_ms.saturating_sub(since_ms),
            LastContact::BeforeStart if is_plausible => u64::MAX,
            LastContact::BeforeStart => uptime_ms + CUT_OFF_MS,
            // The first node of a mesh has no seed. With a new disk, it cannot know that it has others to miss, nor
            // could it before a restart.
            LastContact::Ago(_) if self.previous_life.members.is_empty() && uptime_ms < CUT_OFF_MS => {
                uptime_ms + CUT_OFF_MS
            }
            LastContact::Ago(age_ms) => age_ms,
        };
        let added_ms = if is_plausible { set_ms.saturating_sub(CLOCKS_APART_MS) } else { 0 };
        now.wall_ms.saturating_sub(out_of_touch_ms).max(added_ms)
    }

    pub(crate) fn may_news_be_held_up(&self) -> bool {
        self.broker.is_unsure() || self.lateness(|it, now| it.doubted_ms(now)).is_some()
    }

    /// Note that a command has brought `news` itself. Its user is told only once this node follows, unless that takes too long.
    pub(crate) fn note_routes_of_command(&self, news: &Excerpt) {
        let may_be_held_up = self.may_news_be_held_up();
        for policy in news.policies().filter(|it| is_route(&it.key)) {
            let given_up_ms = policy.set_ms + millis(COMMAND_WAIT);
            let from_ms = Some(given_up_ms).filter(|time| may_be_held_up && *time <= self.env.wall_ms());
            self.route_changes.lock().narrow(&policy, from_ms);
            self.saves.ask();
        }
    }

    /// Write the list, unless it is what was `saved` last.
    pub(crate) async fn save_route_changes(&self, saved: &mut Vec<PolicyChange>) -> io::Result<()> {
        let changes = self.route_changes.lock().all().to_vec();
        if changes == *saved {
            return Ok(());
        }
        if changes.is_empty() {
            match self.env.disk.remove(&self.dir.join(ROUTES_FILE)).await {
                Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
                _ => self.env.disk.sync_dir(&self.dir).await?,
            }
        } else {
            self.env.disk.replace_small(&self.dir, ROUTES_FILE, &serde_json::to_vec(&changes)?).await?;
        }
        *saved = changes;
        Ok(())
    }

    /// Begin the list with the content of its file. The routes that the first view has shown come from disk, and are no news.
    pub(crate) fn restore_route_changes(&self, file: Option<&[u8]>) {
        let saved = file.map_or(Ok(Vec::new()), serde_json::from_slice).unwrap_or_else(|error| {
            tracing::error!(
                "{ROUTES_FILE} is damaged, so messages that have missed a route stay where they are: {error}"
            );
            Vec::new()
        });
        let mut changes = self.route_changes.lock();
        *changes = Default::default();
        changes.extend(saved);
    }
}

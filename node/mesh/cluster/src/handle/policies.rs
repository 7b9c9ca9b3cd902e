//! Setting policies, and making up for those that have come late.

use std::{sync::atomic::Ordering::Relaxed, time::Duration};

use bruit_gossip::{NodeId, PolicyEdit};
use bruit_policy::{Policy, is_route};

use bruit_wire::{MeshMs, TopicName};

use crate::{
    changes::{
        barrier::commands,
        defaults::{self, Declaring, Stored},
        late_routes::{self, LateRoutes},
        policies::{self, Setting, Unset},
    },
    handle::parts::MeshPolicies,
    membership::ask::Missing,
};

impl MeshPolicies<'_> {
    /// Wait until the live nodes follow policies that were set or unset here, each given by its pattern and key. Return the
    /// nodes that do not.
    pub async fn spread_policies(&self, policies: &[(&str, &str)]) -> Vec<Missing> {
        commands::spread_policies(&self.mesh.changes, policies).await
    }

    /// Wait until a node that starts follows the policies of its mesh, unless that takes long. A publish that it takes before would
    /// miss the homes that it has not heard of. So under `--when-alone wait`, a new node holds publishes back until it has them.
    pub async fn hear_policies(&self, exit: &bruit_env::exit::Exiting) {
        policies::hear(&self.mesh.changes, exit).await;
    }

    /// Set policies of one queue in the whole mesh. An empty value unsets a policy, and the mesh forgets that after a
    /// week. They apply in any case; return whether they are on disk here too.
    pub async fn set_policies(&self, policies: Vec<Policy>, by: &str) -> bool {
        self.store_policies(&Vec::from_iter(policies.iter().map(Setting::of)), by, Unset::Forgotten).await
    }

    /// Have policies, each given by its pattern and key, outlive a deletion of their queue that this node has not heard of.
    pub async fn renew_policies(&self, policies: &[(&str, &str)]) {
        let edits = policies.iter().map(|name| (*name, PolicyEdit::Renew)).collect();
        self.mesh.core.with_mesh(|mesh, now| mesh.edit_policies(now, &edits, ""));
        tokio::join!(biased; self.spread_policies(policies), self.mesh.core.saves.settled_at_first_try());
    }

    /// Write settings into the catalogue, unchecked and under one stamp. They apply in any case; return whether they are on disk here too.
    pub async fn store_policies(&self, settings: &[Setting], by: &str, unset: Unset) -> bool {
        if settings.is_empty() {
            return true;
        }
        self.mesh.core.with_mesh(|mesh, now| policies::write(mesh, now, settings, by, unset));
        policies::show_and_save(&self.mesh.changes, settings).await
    }

    /// Write the defaults of one queue into the catalogue, as one change.
    pub async fn store_defaults(&self, settings: &[Setting], by: &str, how: Declaring) -> Stored {
        defaults::store(&self.mesh.changes, settings, by, how).await
    }

    /// Whether a policy has been replaced whose drops may have to be undone.
    pub fn has_late_drops(&self) -> bool {
        let list = self.mesh.changes.drop_changes.lock();
        list.all().iter().any(|it| it.before.is_some() && it.owed_from.is_some())
    }

    /// Whether somebody may have added a route of which this node has not heard. Any member may have been cut off a moment ago.
    pub fn may_miss_routes(&self) -> bool {
        self.mesh.core.view().members().len() > 1
            || self.mesh.changes.is_anybody_silent.load(Relaxed)
            || self.mesh.core.broker.is_unsure()
    }

    /// Whether some publishes may have to be routed again, now or in a moment.
    pub fn has_late_routes(&self) -> bool {
        !self.mesh.changes.route_changes.lock().all().is_empty()
    }

    /// The same for the route with this pattern and key.
    pub fn is_late_route(&self, pattern: &str, key: &str) -> bool {
        let list = self.mesh.changes.route_changes.lock();
        list.all().iter().any(|it| it.owed_from.is_some() && it.pattern == pattern && it.key == key)
    }

    /// The routes that were added at this node and have not reached a member: the pattern, key and stamp of each.
    pub fn routes_unknown_to(&self, member: NodeId) -> Vec<(String, String, MeshMs)> {
        let untold = self.mesh.changes.untold.lock();
        let routes = untold.unknown_to(member).filter(|((_, key), _)| is_route(key));
        routes.map(|((pattern, key), set_ms)| (pattern.clone(), key.clone(), set_ms)).collect()
    }

    /// What can be made up for now. `configured` are the policies in this node's settings.
    pub fn late_routes(&self, configured: &[Policy]) -> Option<LateRoutes> {
        late_routes::due(&self.mesh.changes, configured)
    }

    /// For how long publishes have waited for late routes, and why, if a target refuses them.
    pub fn stuck_routes(&self) -> Option<(Duration, String)> {
        let list = self.mesh.changes.route_changes.lock();
        Some((
            self.mesh.core.now().elapsed.saturating_sub(list.all().first()?.heard_at),
            list.obstacle.clone()?,
        ))
    }

    /// Say how many messages of each source have yet to take them, and why they cannot go on, if so.
    pub fn set_unrouted(&self, left: Vec<(TopicName, u64)>, obstacle: Option<String>) {
        let mut list = self.mesh.changes.route_changes.lock();
        (list.left, list.obstacle) = (left, obstacle);
    }

    /// The numbers that were last [said](Self::set_unrouted).
    pub fn unrouted(&self) -> Vec<(TopicName, u64)> {
        self.mesh.changes.route_changes.lock().left.clone()
    }

    /// Note that every publish that was owed these routes is durable in their targets.
    pub fn finish_late_routes(&self, routes: &LateRoutes) {
        late_routes::finish(&self.mesh.changes, routes);
    }
}

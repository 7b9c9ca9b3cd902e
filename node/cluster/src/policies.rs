//! Policies of the mesh: sets them, and has the broker follow them.

use std::sync::{Arc, atomic::Ordering::Relaxed};

use bruit_broker::{Broker, Policies, Policy, glob_for};
use bruit_config::Config;
use bruit_gossip::{Input, View};
use bruit_wire::ChannelName;

use super::MeshHandle;

/// Have the broker follow the policies as they are now: those of the mesh, and those `configured` for this node. Return the
/// view that shows them.
pub fn apply(mesh: &MeshHandle, broker: &Broker, configured: &[Policy]) -> Arc<View> {
    let view = mesh.view();
    let is_provisional = mesh.core.is_provisional.load(Relaxed);
    broker.set_policies(Policies::new(of(&view, configured)).keeping_all(is_provisional));
    view
}

/// Warn of patterns in the settings that match nothing, and that would if they were no regular expressions.
pub fn warn_of_patterns(config: &Config, broker: &Broker) {
    let durability = config.journal.rules.iter().map(|rule| ("topic-durability", &rule.pattern));
    let copies = config.copies.uncopied.iter().map(|pattern| ("topic-copies", pattern));
    let policies = config.policies.iter().map(|policy| ("policy", &policy.pattern));
    let matches_any = |pattern: &str| {
        let policy = Policy { pattern: pattern.to_owned(), key: String::new(), value: String::new() };
        let is_about = |topic: &str, channel: &ChannelName| policy.is_about(topic, Some(channel.as_str()));
        broker.topics().any(|topic| {
            let name = topic.name().as_str();
            policy.is_about(name, None)
                || topic.channels().iter().any(|channel| is_about(name, channel.name()))
        })
    };
    for (setting, pattern) in durability.chain(copies).chain(policies) {
        if let Some(glob) = glob_for(pattern)
            && !matches_any(pattern)
            && matches_any(&glob)
        {
            tracing::warn!(
                "--{setting}: nothing matches {pattern}. For any characters write * alone: {glob}"
            );
        }
    }
}

/// Follow the policies, from those of the view `followed` on.
pub async fn follow(mesh: MeshHandle, broker: Arc<Broker>, configured: Vec<Policy>, mut followed: Arc<View>) {
    loop {
        // Read the count before the view, so that no newer view is missed.
        let shown = mesh.views_shown();
        let is_provisional = mesh.core.is_provisional.load(Relaxed);
        if !followed.has_policies_of(&mesh.view()) || broker.policies().keeps_all() != is_provisional {
            followed = apply(&mesh, &broker, &configured);
        }
        mesh.view_after(shown).await;
    }
}

/// The policies of the mesh, and those `configured` for this node that the mesh does not cover.
pub fn of(view: &View, configured: &[Policy]) -> impl Iterator<Item = Policy> {
    let shared = view.policies().map(|policy| Policy {
        pattern: policy.pattern.clone(),
        key: policy.key.clone(),
        value: policy.value.clone(),
    });
    shared.chain(uncovered(view, configured).cloned())
}

/// Those of the `configured` policies for which the mesh has none with the same pattern and key.
pub fn uncovered<'a>(view: &View, configured: &'a [Policy]) -> impl Iterator<Item = &'a Policy> {
    configured.iter().filter(|policy| {
        !view.policies().any(|shared| shared.pattern == policy.pattern && shared.key == policy.key)
    })
}

impl MeshHandle {
    /// Whether the mesh can keep one more policy, if this one is new.
    pub fn has_room_for_policy(&self, pattern: &str, key: &str) -> bool {
        self.core.state.lock().mesh.has_room_for_policy(pattern, key)
    }

    /// Set a policy in the whole mesh, or unset it. It applies in any case; return whether it is on disk here too.
    pub async fn set_policy(&self, pattern: String, key: String, value: Option<String>, by: String) -> bool {
        self.core.input(Input::Policy { pattern, key, value, by });
        self.core.show();
        self.core.saves.settled_at_first_try().await
    }
}

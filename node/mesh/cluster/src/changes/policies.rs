//! Policies of the mesh: sets them, and has the broker follow them.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use bruit_broker::Broker;
use bruit_config::Config;
use bruit_env::exit::Exiting;
use bruit_gossip::{Mesh, Name, Now, PolicyEdit, Step, View};
use bruit_policy::{
    ARRANGEMENTS, Gates, HomeRule, Implied, Policies, Policy, SQS_HOME, Touched, glob_for, group_of,
    is_route, is_stricter, named_topic, plain_key,
};
use bruit_wire::{ChannelName, TopicName};
use tokio::time::timeout;

use super::{Changes, barrier::ages, late_drops};
use crate::membership::{Membership, unmet};

/// How long a node that starts keeps clients waiting for the policies of its mesh.
const FIRST_NEWS: Duration = Duration::from_secs(1);
/// How much longer if a peer has responded by then. The policies take some six round trips, which are not measured yet.
const FAR_NEWS: Duration = Duration::from_secs(3);

/// A policy to set, or to unset if it has no value.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Setting {
    pub pattern: String,
    pub key: String,
    pub value: Option<String>,
}

impl Setting {
    pub fn new(pattern: &str, key: &str, value: Option<&str>) -> Self {
        Self { pattern: pattern.to_owned(), key: key.to_owned(), value: value.map(str::to_owned) }
    }

    /// An empty value unsets the policy.
    pub fn of(Policy { pattern, key, value }: &Policy) -> Self {
        Self::new(pattern, key, Some(value.as_str()).filter(|it| !it.is_empty()))
    }

    /// The policy that it sets.
    pub fn policy(&self) -> Option<Policy> {
        let Self { pattern, key, value } = self.clone();
        Some(Policy { pattern, key, value: value? })
    }

    /// Its bytes in the catalogue, without the author's name.
    pub fn size(&self) -> usize {
        self.pattern.len() + self.key.len() + self.value.as_ref().map_or(0, String::len)
    }
}

/// What the catalogue keeps of a policy that is unset.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Unset {
    Remembered,
    /// Nothing after a week, so that queues that come and go use up no room.
    Forgotten,
    /// That the value which this node has seen is gone. A node that is away may [renew](crate::MeshPolicies::renew_policies) it.
    Retracted,
    /// The same, but only for a week. Not for a mesh with 0.7.0.
    RetractedAndForgotten,
}

/// Hand the broker all policies, and return the view that shows them.
pub(crate) fn apply(membership: &Membership, broker: &Broker, configured: &[Policy]) -> Arc<View> {
    let view = membership.core.view();
    let is_provisional = membership.lateness(|it, now| it.is_provisional(now));
    let config = broker.commits().outbox.config();
    let rule = HomeRule {
        implied: implied(membership, &view),
        copies: config.copies,
        uncopied: config.uncopied.clone(),
    };
    broker.set_policies(built(&view, configured).keeping_all(is_provisional).with_home_rule(Arc::new(rule)));
    view
}

/// All that the broker has to follow in a view.
fn built(view: &View, configured: &[Policy]) -> Policies {
    let gates = view.homes().map(|(topic, _)| (topic.as_str(), gates_of(view, topic.as_str())));
    let topics = view.topics();
    let channels = topics.iter().map(|topic| (topic.as_str(), view.lasting_channels(topic.as_str())));
    Policies::new(of(view, configured)).with_gates(gates).with_channels(channels)
}

/// Which topics get a home for their `order` or `dedupe`.
///
/// A member without implied homes counts while it is away too. It may come back as it was, and each switch would reorder messages.
fn implied(membership: &Membership, view: &View) -> Implied {
    let members = || view.members().iter().map(|member| member.peer.id);
    let has_copies = members().any(|node| view.storage(node).is_none_or(|disk| disk.holds_copies));
    let is_in_mesh = (view.members().len() > 1 && has_copies) || membership.joining.lock().is_seeking();
    match members().any(|node| view.predates_implied_homes(node)) {
        true => Implied::Never,
        false if is_in_mesh => Implied::Always,
        false => Implied::IfKnown,
    }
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

pub(crate) async fn follow_views(
    changes: &Changes,
    broker: &Broker,
    configured: &[Policy],
    mut followed: Arc<View>,
) {
    let core = &changes.core;
    loop {
        // Read the counts before the view, so that no newer view is missed.
        let shown = core.views_shown();
        let is_provisional = changes.membership.lateness(|it, now| it.is_provisional(now));
        let [routes_heard, drops_heard] = changes.late_lists().map(|list| list.lock().count());
        let view = core.view();
        let before = broker.policies();
        let is_like = before.keeps_all() == is_provisional
            && before.home_rule().implied == implied(&changes.membership, &view);
        followed = if is_like {
            let news = News::between(&followed, &view, &before);
            if !news.is_empty() {
                broker.change_policies(|before| news.applied_to(before, configured));
            }
            Arc::clone(&view)
        } else {
            apply(&changes.membership, broker, configured)
        };

        let timestamp = broker.clock().timestamp();
        let has_routes = changes.route_changes.lock().follow(routes_heard, timestamp);
        let has_drops = changes.drop_changes.lock().follow(drops_heard, timestamp);
        if has_drops && changes.membership.may_news_be_held_up() {
            late_drops::undo_in_copies(core, &before);
        }
        if has_routes || has_drops {
            core.saves.ask();
        }
        core.progress.policies_followed.raise(shown);
        core.view_after(shown).await;
    }
}

/// What the broker has yet to follow in a view. Thousands of queues may each have their own policies, so the work depends on
/// what has changed.
struct News<'a> {
    view: &'a View,
    /// Those that were set, changed or unset.
    policies: Vec<&'a bruit_gossip::Policy>,
    /// Those whose homes have changed, or whose channels have [reordered](is_reordered) them.
    topics: BTreeSet<&'a str>,
}

impl<'a> News<'a> {
    /// The broker has the policies `before`, of the view `followed`.
    fn between(followed: &'a View, view: &'a View, before: &Policies) -> Self {
        let policies =
            if followed.has_policies_of(view) { Vec::new() } else { view.policies_differing(followed) };
        // Only these call for a look at all channels of their topic, which may have thousands.
        let may_decide = |name: &&Name| {
            let topic = name.topic.as_str();
            match name.channel {
                Some(_) if before.is_ordered(topic) && view.was_made(name) => false,
                Some(_) => before.orders_any(topic, name.channel.as_slice()),
                None => view.last_deletion(name) != followed.last_deletion(name),
            }
        };
        let names = view.names_differing(followed).filter(may_decide);
        let mut topics = BTreeSet::from_iter(names.map(|name| name.topic.as_str()));
        topics.retain(|topic| is_reordered(view, before, topic));
        topics.extend(view.homes_differing(followed).map(TopicName::as_str));
        Self { view, policies, topics }
    }

    fn is_empty(&self) -> bool {
        self.policies.is_empty() && self.topics.is_empty()
    }

    /// The same policies as [`built`] makes, and the queues for which they may differ from those `before`.
    fn applied_to(&self, before: &Policies, configured: &[Policy]) -> (Policies, Touched) {
        let view = self.view;
        let patterns = |is_wanted: fn(&str) -> bool| {
            self.policies.iter().filter(move |it| is_wanted(&it.key)).map(|it| it.pattern.as_str())
        };
        let groups = BTreeSet::from_iter(patterns(|key| !is_route(key)).map(group_of));
        let routes = self.policies.iter().filter(|it| is_route(&it.key));
        let after = before
            .with_groups(groups.into_iter().map(|it| (it, in_group(view, configured, it))))
            .with_routes(
                routes.map(|it| (&*it.pattern, &*it.key, value_of(view, configured, &it.pattern, &it.key))),
            );

        // The policy of one channel can give its topic a home, which concerns all channels.
        let arranged = Touched::of(patterns(|key| ARRANGEMENTS.contains(&plain_key(key))));
        let known = if arranged.has_unnamed() { view.topics() } else { Vec::new() };
        let arranged =
            known.iter().map(TopicName::as_str).filter(|it| arranged.has_part_of(it)).chain(arranged.named());
        let mut topics = BTreeSet::from_iter(arranged.filter(|topic| is_reordered(view, &after, topic)));
        topics.extend(patterns(|key| key == SQS_HOME).filter_map(named_topic));
        topics.extend(&self.topics);

        let after = after
            .with_gates(topics.iter().map(|topic| (*topic, gates_of(view, topic))))
            .with_channels(topics.iter().map(|topic| (*topic, view.lasting_channels(topic))));
        (after, Touched::of(patterns(|_| true).chain(topics)))
    }
}

/// Whether a topic has got its first ordered channel since the `policies` were told of its channels, or lost its last.
fn is_reordered(view: &View, policies: &Policies, topic: &str) -> bool {
    policies.orders_any(topic, &view.lasting_channels(topic)) != policies.is_ordered(topic)
}

fn gates_of(view: &View, topic: &str) -> Option<Gates> {
    let home = view.home(topic)?;
    let replays = home.replays_begun.keys().filter_map(|it| Some((it.clone(), home.replay(it.as_str())?)));
    Some(Gates { term: home.current()?.number, open: home.gates.clone(), replays: replays.collect() })
}

/// A policy of the mesh, as the broker follows it.
pub fn followed(policy: &bruit_gossip::Policy) -> Policy {
    Policy { pattern: policy.pattern.clone(), key: policy.key.clone(), value: policy.value.clone() }
}

/// The policies of the mesh, and those `configured` for this node that the mesh does not cover.
pub fn of(view: &View, configured: &[Policy]) -> impl Iterator<Item = Policy> {
    view.policies().map(followed).chain(uncovered(view, configured).cloned())
}

/// Those of them in one [group](group_of).
pub fn in_group(view: &View, configured: &[Policy], group: &str) -> Vec<Policy> {
    let belongs = |pattern: &str, key: &str| !is_route(key) && group_of(pattern) == group;
    let own = uncovered(view, configured).filter(|it| belongs(&it.pattern, &it.key));
    let shared = view.policies_naming(group).filter(|it| belongs(&it.pattern, &it.key));
    shared.map(followed).chain(own.cloned()).collect()
}

/// The value of one of them.
pub fn value_of<'a>(view: &'a View, configured: &'a [Policy], pattern: &str, key: &str) -> Option<&'a str> {
    let own = || configured.iter().rfind(|it| it.pattern == pattern && it.key == key).map(|it| &*it.value);
    view.policy(pattern, key).map(|it| &*it.value).or_else(own)
}

/// Those of the `configured` policies for which the mesh has none with the same pattern and key.
pub fn uncovered<'a>(view: &View, configured: &'a [Policy]) -> impl Iterator<Item = &'a Policy> {
    configured.iter().filter(|policy| view.policy(&policy.pattern, &policy.key).is_none())
}

/// See [`MeshPolicies::hear_policies`](crate::MeshPolicies::hear_policies).
pub(crate) async fn hear(changes: &Arc<Changes>, exit: &Exiting) {
    let core = &changes.core;
    let commits = core.broker.commits();
    // Any other node has the policies that it has saved.
    if commits.outbox.config().waits_alone() && unmet::is_new(&changes.membership) {
        commits.for_policies.set(true);
        let changes = Arc::clone(changes);
        core.env.spawn_until(exit, async move {
            heard(&changes).await;
            changes.core.broker.commits().for_policies.set(false);
        });
    }

    let mut heard = std::pin::pin!(heard(changes));
    let is_seeking = changes.membership.joining.lock().is_seeking();
    if !is_seeking || timeout(FIRST_NEWS, &mut heard).await.is_ok() {
        return;
    }
    // Clients are served while their node is cut off.
    let has_peers = core.view().members().iter().any(|it| it.is_live() && it.peer.id != core.id());
    if has_peers && timeout(FAR_NEWS, heard).await.is_err() && !commits.for_policies.is_on() {
        tracing::info!(
            "the mesh's policies have not arrived in time: this node takes publishes without them until then"
        );
    }
}

async fn heard(changes: &Changes) {
    loop {
        let shown = changes.core.views_shown();
        if changes.membership.has_settled() {
            return changes.follow_policies().await;
        }
        changes.core.view_after(shown).await;
    }
}

/// Finish settings that were just written. Return whether they are on disk.
pub(crate) async fn show_and_save(changes: &Changes, settings: &[Setting]) -> bool {
    changes.show();

    ages::note_own(changes, settings.iter().map(|it| (it.pattern.as_str(), it.key.as_str())));
    changes.core.saves.settled_at_first_try().await
}

/// Write settings under one stamp. Of several for one policy, the last counts.
pub(crate) fn write(mesh: &mut Mesh, now: Now, settings: &[Setting], by: &str, unset: Unset) {
    let edits = BTreeMap::from_iter(settings.iter().map(|it| {
        let edit = match (it.value.as_deref(), unset) {
            (None, Unset::Forgotten) => PolicyEdit::Forget,
            (None, Unset::Retracted) => PolicyEdit::Retract,
            (None, Unset::RetractedAndForgotten) => PolicyEdit::RetractAndForget,
            (value, _) => PolicyEdit::Set(value, step(mesh, it)),
        };
        ((it.pattern.as_str(), it.key.as_str()), edit)
    }));
    if !edits.is_empty() {
        mesh.edit_policies(now, &edits, by);
    }
}

/// How a setting compares with the value in force. `None` unless it is a default that can drop or delete messages.
pub(crate) fn step(mesh: &Mesh, Setting { pattern, key, value }: &Setting) -> Option<Step> {
    if plain_key(key) == key {
        return None;
    }
    let (old, new) = (mesh.policy_value(pattern, key), value.as_deref());
    Some(Step {
        relaxes: is_stricter(pattern, key, old, new)?,
        tightens: is_stricter(pattern, key, new, old)?,
    })
}

#[cfg(test)]
mod tests;

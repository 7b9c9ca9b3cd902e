//! Whether policies that can be read can also hold in this mesh, and whether it has room for them.

use bruit_cluster::policies::Setting;
use bruit_gossip::{Deletion, Name, POLICIES_MAX, View};
use bruit_homes::is_home_text;
use bruit_policy::{ARRANGEMENTS, Policy, SQS_HOME, STORE, default_key, plain_key};

use super::{notes::matching_topics, source::Source};
use crate::{error::Error, queues::Queues};

/// Most policies that the mesh may have when a queue's attributes add one. The rest is left to operators.
pub const QUEUE_POLICIES_MAX: usize = POLICIES_MAX / 4 * 3;

pub(super) fn check_room(view: &View, settings: &[Setting], source: Source<'_>) -> Result<(), Error> {
    let exists = |it: &Setting| view.policy(&it.pattern, &it.key).is_some();
    let added = settings.iter().filter(|it| it.value.is_some() && !exists(it)).count();
    let removed = settings.iter().filter(|it| it.value.is_none() && exists(it)).count();
    let most = if matches!(source, Source::Attributes { .. }) { QUEUE_POLICIES_MAX } else { POLICIES_MAX };
    if added > 0 && view.policies().len() + added > most + removed {
        return Err(Error::TooManyPolicies);
    }
    Ok(())
}

/// What an operator means: to unset a policy that the pattern has only as a default is to unset that.
pub(super) fn meant(view: &View, typed: &Setting, source: Source<'_>) -> Setting {
    let default = Setting { key: default_key(&typed.key), ..typed.clone() };
    let exists = |it: &Setting| view.policy(&it.pattern, &it.key).is_some();
    let unsets = matches!(source, Source::Operator { .. }) && typed.value.is_none();
    if unsets && !exists(typed) && exists(&default) { default } else { typed.clone() }
}

fn is_default_of_deleted(view: &View, Setting { pattern, key, .. }: &Setting) -> bool {
    let (topic, channel) = pattern.split_once('/').unzip();
    let (Ok(topic), Ok(channel)) = (topic.unwrap_or(pattern).parse(), channel.map(str::parse).transpose())
    else {
        return false;
    };
    plain_key(key) != key && view.last_deletion(&Name { topic, channel }) != Deletion::default()
}

/// Whether a setting that has been read changes anything.
pub(super) fn has_effect(view: &View, setting: &Setting, source: Source<'_>) -> Result<bool, Error> {
    let stored = view.policy(&setting.pattern, &setting.key).map(|it| &it.value);
    match (source, &setting.value) {
        (Source::Declaration(_), value) => Ok(stored != value.as_ref()),
        // `import --prune` deletes a queue, and then unsets its defaults.
        (Source::Operator { .. }, None) if stored.is_none() && is_default_of_deleted(view, setting) => {
            Ok(false)
        }
        (Source::Operator { .. }, None) if stored.is_none() => Err(Error::NoPolicy),
        // Files that 0.2.0 has exported have it, and must still be imported.
        (Source::Operator { .. }, Some(value)) if setting.key == SQS_HOME => match is_home_text(value) {
            true => Ok(false),
            false => Err(Error::InvalidPolicy(format!(
                "{SQS_HOME} is kept by the nodes: to move a home, drain or restart its node"
            ))),
        },
        _ => Ok(true),
    }
}

impl Queues {
    /// Check a setting against the nodes, queues and policies that there are now.
    pub(super) fn check_setting(&self, setting: &Setting, source: Source<'_>) -> Result<(), Error> {
        match (setting.policy(), source) {
            // Such a client knows nothing of policies, and must get its FIFO queue even if `*/*` has a priority.
            (None, _) | (_, Source::Attributes { .. }) => Ok(()),
            (Some(policy), _) => self.check_policy(&policy),
        }
    }

    /// Whether a policy that can be read can also hold in this mesh. The error says what to do first.
    fn check_policy(&self, policy: &Policy) -> Result<(), Error> {
        self.check_store(policy)?;
        self.check_arrangement(policy)
    }

    /// Refuse `store=off` for a topic with channels, where it would change nothing.
    fn check_store(&self, policy: &Policy) -> Result<(), Error> {
        if (policy.key.as_str(), policy.value.as_str()) != (STORE, "off") {
            return Ok(());
        }
        let view = self.node.mesh.view();
        let mut topics = matching_topics(&view, policy).into_iter();
        let found = topics.find_map(|topic| Some((view.channels(topic.as_str()).into_iter().next()?, topic)));
        let Some((channel, topic)) = found else { return Ok(()) };
        Err(Error::InvalidPolicy(format!(
            "{topic} has to store its messages for the channel {channel}: move its consumers to the target of a route, and run bruit \
             channel delete {topic} {channel}"
        )))
    }

    /// Refuse to give a channel a second one of `order`, `priority` and `fair`.
    fn check_arrangement(&self, policy: &Policy) -> Result<(), Error> {
        if !ARRANGEMENTS.contains(&policy.key.as_str()) {
            return Ok(());
        }
        let (view, followed) = (self.node.mesh.view(), self.node.broker.policies());
        let rival_in = |topic: &str, channel: &str| {
            let is_rival = |it: &&Policy| {
                it.key != policy.key
                    && ARRANGEMENTS.contains(&it.key.as_str())
                    && !followed.is_declared(topic, it)
            };
            let others =
                policy.is_about(topic, Some(channel)).then(|| followed.about(topic, Some(channel)))?;
            others.into_iter().find(is_rival).map(|it| (format!("{topic}/{channel}"), it))
        };
        // The pattern stands for the channels that are yet to come.
        let own = policy.pattern.split_once('/').and_then(|(topic, channel)| rival_in(topic, channel));
        let existing = || {
            let mut topics = matching_topics(&view, policy).into_iter();
            topics.find_map(|topic| {
                view.channels(topic.as_str()).iter().find_map(|it| rival_in(topic.as_str(), it.as_str()))
            })
        };
        let Some((channel, Policy { pattern, key, .. })) = own.or_else(existing) else { return Ok(()) };
        Err(Error::InvalidPolicy(format!(
            "{channel} has the policy {key}, and can have only one of order, priority and fair: choose another pattern, or \
             first run bruit policy unset '{pattern}' {key}"
        )))
    }
}

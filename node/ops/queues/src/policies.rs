//! Setting and unsetting policies in the whole mesh.

use bruit_broker::{ARRANGEMENTS, HOME, Policy, SQS_HOME, STORE, is_route, plain_key};
use bruit_cluster::{
    ask::{Missing, NodeName},
    policies::capability_for,
};
use bruit_gossip::POLICY_MAX;
use bruit_homes::is_home_text;
use bruit_wire::TopicName;

use crate::{
    audit::{Author, VALUE_MAX},
    error::Error,
    queues::Queues,
};

/// Longest name of a user who sets a policy.
pub(crate) const BY_MAX: usize = 40;

/// How far a change of policies has got. It applies in any case.
#[derive(Debug)]
pub struct PolicyChange {
    /// Whether it is on this node's disk. A policy may be what frees a full disk, so that is no reason to refuse it.
    pub is_saved: bool,
    /// The live nodes that do not follow yet.
    pub missing: Vec<Missing>,
}

impl Queues {
    /// Set a policy to what a user has `typed`, or unset it. One that is valid but looks like a mistake is refused unless it
    /// `is_forced`.
    ///
    /// # Errors
    /// It is invalid, there is no room for it, or there is none to unset.
    pub async fn set_policy(
        &self,
        pattern: &str,
        key: &str,
        typed: Option<&str>,
        is_forced: bool,
        author: &Author,
    ) -> Result<PolicyChange, Error> {
        let mesh = &self.node.mesh;
        let read = if is_forced { Policy::written } else { Policy::typed };
        let value = match typed {
            Some(typed) => {
                let policy =
                    Policy { pattern: pattern.to_owned(), key: key.to_owned(), value: typed.to_owned() };
                Some(read(policy).map_err(Error::InvalidPolicy)?.value)
            }
            None if mesh.view().policies().any(|it| it.pattern == pattern && it.key == key) => None,
            None => return Err(Error::NoPolicy),
        };

        if let Some(value) = &value {
            self.check_policy(&Policy {
                pattern: pattern.to_owned(),
                key: key.to_owned(),
                value: value.clone(),
            })?;
        }
        if let Some(value) = value.as_deref().filter(|_| key == SQS_HOME) {
            // The exports of 0.2.0 have it, and have to be imported as before.
            return match is_home_text(value) {
                true => Ok(PolicyChange { is_saved: true, missing: Vec::new() }),
                false => Err(Error::InvalidPolicy(format!(
                    "{SQS_HOME} is kept by the nodes: to move a home, drain or restart its node"
                ))),
            };
        }

        let by: String = author.shown().chars().filter(char::is_ascii_graphic).take(BY_MAX).collect();
        let size = pattern.len() + key.len() + value.as_ref().map_or(0, String::len) + by.len();
        if size > POLICY_MAX {
            return Err(Error::PolicyTooLong(size));
        }
        if value.is_some() && !mesh.has_room_for_policy(pattern, key) {
            return Err(Error::TooManyPolicies);
        }

        tracing::info!(pattern, key, value = value.as_deref().unwrap_or("unset"), by, "a policy was changed");
        let before = self.node.broker.policies();
        if plain_key(key) == HOME && value.as_deref() == Some("one") {
            let policy = Policy { pattern: pattern.to_owned(), key: key.to_owned(), value: String::new() };
            let gets_one =
                |topic: &TopicName| policy.matches_topic(topic.as_str()) && !before.has_home(topic.as_str());
            self.node.homes.resume(gets_one).await;
        }
        let is_saved = mesh.set_policy(pattern.to_owned(), key.to_owned(), value, by).await;
        self.record_policy(pattern, key, typed, author);
        Ok(PolicyChange { is_saved, missing: mesh.spread_policies(&[(pattern, key)]).await })
    }

    /// Whether a policy that can be read can also hold in this mesh.
    ///
    /// # Errors
    /// The error says what to do first.
    pub fn check_policy(&self, policy: &Policy) -> Result<(), Error> {
        self.check_capabilities(&policy.key, &policy.value)?;
        self.check_store(policy)?;
        self.check_arrangement(policy)
    }

    /// Refuse `store=off` for a topic with channels, where it would change nothing.
    fn check_store(&self, policy: &Policy) -> Result<(), Error> {
        if (policy.key.as_str(), policy.value.as_str()) != (STORE, "off") {
            return Ok(());
        }
        let view = self.node.mesh.view();
        let mut topics = view.topics().into_iter().filter(|topic| policy.matches_topic(topic.as_str()));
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
            let rival = followed.about(topic, Some(channel)).into_iter().find(is_rival);
            rival
                .filter(|_| policy.is_about(topic, Some(channel)))
                .map(|it| (format!("{topic}/{channel}"), it))
        };
        // The pattern stands for the channels that are yet to come.
        let own = policy.pattern.split_once('/').and_then(|(topic, channel)| rival_in(topic, channel));
        let existing = || {
            let mut topics = view.topics().into_iter().filter(|topic| policy.matches_topic(topic.as_str()));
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

    /// Refuse a policy that holds only if all nodes follow it, while one cannot. One that is away may come back as it was.
    fn check_capabilities(&self, key: &str, value: &str) -> Result<(), Error> {
        let view = self.node.mesh.view();
        let Some(needed) = capability_for(key, value) else { return Ok(()) };
        let Some(older) = view.members().iter().find(|member| view.lacks(member.peer.id, needed)) else {
            return Ok(());
        };
        let NodeName { node, host } = NodeName::of(older);
        let key = if is_route(key) { "routes" } else { key };
        Err(Error::InvalidPolicy(format!(
            "{host} ({node}) runs a release that does not know {key}: upgrade it first, or have it forgotten if it is gone"
        )))
    }

    fn record_policy(&self, pattern: &str, key: &str, typed: Option<&str>, author: &Author) {
        let cut = |text: &str| text.chars().take(VALUE_MAX).collect::<String>();
        let on = cut(pattern);
        let (what, did) = match typed {
            Some(typed) => ("policies set", format!("set the policy {on}: {key}={}", cut(typed))),
            None => ("policies unset", format!("unset the policy {on}: {key}")),
        };
        self.audit.record(author, self.audit.event(author, what, &on, &did));
    }

    /// Set the policies in which a protocol keeps the settings of one queue. An empty value unsets one. The protocol has checked
    /// them and their number, and audits the change in its own words.
    ///
    /// # Errors
    /// One of them is too long.
    pub async fn set_policies(&self, policies: &[Policy], author: &Author) -> Result<PolicyChange, Error> {
        let longest =
            policies.iter().map(|it| it.pattern.len() + it.key.len() + it.value.len()).max().unwrap_or(0);
        let room = POLICY_MAX.checked_sub(longest).ok_or(Error::PolicyTooLong(longest))?;
        let fitting = author.name.char_indices().take_while(|(at, c)| at + c.len_utf8() <= room);
        let by = String::from_iter(fitting.map(|(_, c)| c));

        let is_saved = self.node.mesh.set_policies(policies.to_vec(), &by).await;
        let changed = Vec::from_iter(policies.iter().map(|it| (it.pattern.as_str(), it.key.as_str())));
        Ok(PolicyChange { is_saved, missing: self.node.mesh.spread_policies(&changed).await })
    }
}

//! Declares and deletes the queues that the whole mesh has.

use std::time::Duration;

use bruit_cluster::policies::Setting;
use bruit_delivery::dead_letters::dead_letter_channel;
use bruit_gossip::View;
use bruit_policy::{Policy, UNUSED};
use bruit_queues::{Action, Asker, Author, Error, subscribing};
use bruit_wire::{TopicName, amqp};

use super::{
    Server,
    bindings::{bindings_to, sources_of, unset},
    census::{Among, Census},
    failure,
    lookup::Found,
};
use crate::{
    arguments::{Declared, Settings},
    codec::{Code, Result},
    name::{Name, channel_in, queue_in},
};

/// How long a channel without a declaration may be one that is just being made or deleted.
const IN_TRANSITION: Duration = Duration::from_secs(2);
/// After how long an auto-delete queue goes whose last consumer went with its node.
const ABANDONED_AFTER: &str = "1m";
/// A queue has this policy once it has had an exclusive consumer. Only then does a new consumer have to ask all nodes.
const EXCLUSIVE_CONSUMERS: &str = "amqp-exclusive-consumers";

/// The policies that a declaration and its consumers have given a queue, and its bindings. An operator's other policies are not among them.
pub(crate) fn policies_of<'a>(
    view: &'a View,
    topic: &'a TopicName,
    declared: Option<&Declared>,
) -> Vec<&'a bruit_gossip::Policy> {
    let pattern = queue_in(topic).to_string();
    let name = |it: &Declared| Name::queue(&it.vhost.as_str().into(), &it.name);
    let given =
        declared.map(|it| it.settings.queue_policies(&name(it), topic, it.owns_topic)).unwrap_or_default();
    let is_auto_delete = amqp::Kind::of(topic.as_str()) == Some(amqp::Kind::AutoDeleteQueue);
    let is_own = |it: &&bruit_gossip::Policy| {
        let is_of_consumers = it.key.starts_with("amqp-") || (is_auto_delete && it.key == UNUSED);
        (it.pattern == pattern && is_of_consumers)
            || given.iter().any(|own| (&own.pattern, &own.key) == (&it.pattern, &it.key))
    };
    view.policies_naming(topic.as_str()).filter(is_own).chain(bindings_to(view, topic)).collect()
}

/// Those of them that have outlived their queue, since that was deleted in another way.
pub(crate) fn leftovers(view: &View, topic: &TopicName, declared: Option<&Declared>) -> Vec<Setting> {
    if !view.channel_was_deleted(topic.as_str(), amqp::CHANNEL) {
        return Vec::new();
    }
    let deleted_ms = view.last_deletion(&channel_in(topic)).ms();
    policies_of(view, topic, declared).into_iter().filter(|it| it.set_ms <= deleted_ms).map(unset).collect()
}

/// What it takes to have one declaration's policies in place of another's. An old limit would otherwise drop the new queue's messages.
fn replacing(old: &[Policy], new: &[Policy]) -> Vec<Setting> {
    let gone =
        old.iter().filter(|it| !new.iter().any(|new| (&new.pattern, &new.key) == (&it.pattern, &it.key)));
    gone.map(|it| Setting::new(&it.pattern, &it.key, None)).chain(new.iter().map(Setting::of)).collect()
}

impl Server {
    pub(crate) fn declared(&self, topic: &TopicName) -> Option<Declared> {
        Declared::queue(&self.node().broker.policies(), topic)
    }

    fn has_channel(&self, topic: &TopicName) -> bool {
        self.node().mesh.view().knows_channel(topic.as_str(), amqp::CHANNEL)
    }

    /// Wait a moment while a channel has no declaration, since that may be coming, or the channel may be going.
    async fn until_decided(&self, topic: &TopicName) {
        let is_decided = || self.declared(topic).is_some() || !self.has_channel(topic);
        if !is_decided() {
            self.queues.until(IN_TRANSITION, is_decided).await;
        }
    }

    /// Compare a second declaration. Return false if the queue has gone meanwhile.
    pub(crate) async fn compare(&self, topic: &TopicName, name: &Name, settings: &Settings) -> Result<bool> {
        if *settings != Settings::of_plain_queue() {
            self.until_decided(topic).await;
        }
        let current = self.declared(topic).map_or_else(Settings::of_plain_queue, |it| it.settings);
        if self.has_channel(topic) { current.check_same(settings, name).map(|()| true) } else { Ok(false) }
    }

    pub(crate) async fn renew_queue(&self, topic: &TopicName, name: &Name) {
        if self.may_be_behind() {
            let policies =
                self.declared(topic).map(|it| it.settings.queue_policies(name, topic, it.owns_topic));
            self.renew(&channel_in(topic), &policies.unwrap_or_default()).await;
        }
    }

    /// Make a queue that no node was found to have. Another connection may be quicker, so the caller has to look again.
    pub(crate) async fn create_queue(&self, name: &Name, settings: &Settings, author: &Author) -> Result {
        self.check_members()?;
        let topic = if settings.is_auto_delete() { name.auto_delete_topic() } else { name.topic.clone() };
        let _turn = self.turn(&name.topic).await;
        let mesh = &self.node().mesh;
        let view = mesh.current_view().await;
        if self.known(name).is_some() {
            return Ok(());
        }

        // A publish that meets a deletion can bring the topic back.
        let earlier = self.declared(&topic);
        let owns_topic = !view.knows(topic.as_str())
            || amqp::Kind::of(topic.as_str()).is_some()
            || earlier.as_ref().is_some_and(|it| it.owns_topic);
        let own = settings.queue_policies(name, &topic, owns_topic);
        let policies = |it: &Declared| it.settings.queue_policies(name, &topic, it.owns_topic);
        // A declaration that has failed, or whose node has died, leaves its policies without a queue.
        let failed = earlier.as_ref().map(policies).unwrap_or_default();
        // The policies come first, so that they hold for the first message.
        let all = [leftovers(&view, &topic, earlier.as_ref()), replacing(&failed, &own)].concat();
        let did = format!("declared the {name}");
        self.change_policies(&topic, &all, &did, author).await?;
        if let Some(established) = subscribing(mesh, channel_in(&topic)) {
            established.await.map_err(failure)?;
        }

        let again = match self.declared(&topic) {
            Some(current) if current.settings == *settings => return Ok(()),
            // Another node has made it at the same time, and with other arguments.
            Some(winner) => replacing(&own, &policies(&winner)),
            // A janitor has taken them for the leftovers that they replace.
            None => replacing(&[], &own),
        };
        self.change_policies(&topic, &again, &did, author).await
    }

    /// Fail unless AMQP has declared a queue. Otherwise its messages may be somebody else's.
    pub(crate) fn check_declared(&self, topic: &TopicName, name: &Name) -> Result<Declared> {
        let why = || format!("{name} was not declared over AMQP: use bruit channel to empty or delete it");
        self.declared(topic).ok_or_else(|| Code::AccessRefused.because(why()))
    }

    /// The same before a deletion. Return false if another client has been quicker with that.
    pub(crate) async fn check_deletable(&self, topic: &TopicName, name: &Name) -> Result<bool> {
        self.until_decided(topic).await;
        if self.has_channel(topic) { self.check_declared(topic, name).map(|_| true) } else { Ok(false) }
    }

    /// Delete a queue with its dead letters, policies and bindings. Its topic goes too if it was made for it, and has no other channel.
    pub(crate) async fn delete_queue(&self, topic: &TopicName, name: &Name, author: &Author) -> Result {
        if !self.outlast_dead_letters(topic).await {
            let why =
                format!("{name} has dead letters that cannot move to their exchange now: see bruit doctor");
            return Err(Code::PreconditionFailed.because(why));
        }
        let turn = self.turn(&name.topic).await;
        let view = self.node().mesh.current_view().await;
        let Some(declared) = self.declared(topic).filter(|_| self.has_channel(topic)) else { return Ok(()) };

        // In this order, since a new queue of that name can be made once the channel has gone.
        let settings = Vec::from_iter(policies_of(&view, topic, Some(&declared)).into_iter().map(unset));
        self.change_policies(topic, &settings, &format!("deleted the {name}"), author).await?;
        let dead = dead_letter_channel(topic, &amqp::channel());
        let mut channels = view.channels(topic.as_str());
        channels.retain(|it| it.as_str() == amqp::CHANNEL || Some(it) == dead.as_ref());
        let deleted = async {
            if declared.owns_topic {
                return self.queues.delete_channels(topic, &channels, author).await.map(drop);
            }
            for channel in channels.iter().map(|it| bruit_gossip::Name::channel(topic.clone(), it.clone())) {
                self.queues.change(&channel, Action::Delete, &Asker::client(author.clone())).await?;
            }
            Ok(())
        };
        match deleted.await {
            Ok(()) | Err(Error::NoTopic | Error::NoChannel) => {}
            Err(error) => return Err(failure(error)),
        }

        drop(turn);
        self.delete_unbound(sources_of(&settings), author).await;
        Ok(())
    }

    /// After a consumer has gone: delete its queue if that is auto-delete, and certainly has no other.
    pub(crate) async fn delete_if_abandoned(&self, topic: &TopicName, name: &Name, author: &Author) {
        if amqp::Kind::of(topic.as_str()) != Some(amqp::Kind::AutoDeleteQueue)
            || self.consumers.count(topic) > 0
        {
            return;
        }
        // The policy `unused` deletes it later.
        if self.lacks_a_member() {
            return;
        }
        let is_abandoned = |census: Census| census.consumers == 0 && census.silent.is_none();
        if is_abandoned(self.census(topic, Among::All).await)
            && self.outlast_dead_letters(topic).await
            && is_abandoned(self.close(topic).await)
            && self.known(name) == Some(Found::Shared(topic.clone()))
        {
            // If this fails, the policy `unused` deletes it.
            let _ = self.delete_queue(topic, name, author).await;
        }
    }

    /// Prepare a queue for a consumer that is [counted](super::census::Consumers::add) at this node already. So of two that race, at
    /// least one finds the other.
    pub(crate) async fn admit_consumer(
        &self,
        topic: &TopicName,
        name: &Name,
        is_exclusive: bool,
        author: &Author,
    ) -> Result {
        self.outlast_closing(topic).await;
        if !self.has_channel(topic) {
            return Err(name.not_found());
        }
        let (view, pattern) = (self.node().mesh.view(), queue_in(topic).to_string());
        let has = |key| view.policy(&pattern, key).is_some();
        let is_auto_delete = amqp::Kind::of(topic.as_str()) == Some(amqp::Kind::AutoDeleteQueue);
        let wanted = [(EXCLUSIVE_CONSUMERS, "true", is_exclusive), (UNUSED, ABANDONED_AFTER, is_auto_delete)];
        let missing = wanted.into_iter().filter(|(key, _, is_wanted)| *is_wanted && !has(key));
        let settings =
            Vec::from_iter(missing.map(|(key, value, _)| Setting::new(&pattern, key, Some(value))));
        if !settings.is_empty() {
            self.change_policies(topic, &settings, &format!("began to consume the {name}"), author).await?;
        }

        if is_exclusive || has(EXCLUSIVE_CONSUMERS) {
            let census = self.census(topic, Among::All).await;
            if census.exclusive_consumers > 0 && census.consumers > 1 {
                return Err(in_exclusive_use(name));
            }
        }
        Ok(())
    }
}

pub(crate) fn in_exclusive_use(name: &Name) -> crate::codec::Exception {
    Code::AccessRefused
        .because(format!("{name} in exclusive use: an exclusive consumer has to be its only one"))
}

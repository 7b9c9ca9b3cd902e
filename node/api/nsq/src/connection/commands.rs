//! What each command does to a [`Connection`]: stage publishes, and apply answers.

use std::{
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use bruit_broker::{Charge, Topic};
use bruit_delivery::{queue::RequeueError, window::NotYours};
use bruit_journal::admission::Refused;
use bruit_policy::MESSAGE_OVERHEAD;
use bruit_queues::{Message, Pipeline, PublishKind};
use bruit_relay::{NotSubscribed, Reach, Subscription};
use bruit_wire::{
    ChannelName, MessageId, TopicName,
    nsq::{self, ClientError, Command, Content, Decoded, FrameType, MAGIC_V2},
    relay::GiveBack,
};
use bytes::Bytes;
use tokio::time::Instant;

use super::{Connection, clamp, upgrade::Upgrade};
use crate::{outbox::refused, session::Identified};

/// Most bytes of publishes staged under one lock.
const GROUP_MAX: usize = 256 * 1024;
/// The end of a `REQ` that asks for a dead letter.
const DEAD: &[u8] = b" dead\n";

/// Publishes to one topic that were read together.
struct Group {
    count: usize,
    /// The bytes of all but the first.
    taken: usize,
    /// What is wrong with the command behind them.
    error: Option<ClientError>,
}

impl Connection {
    /// Take the commands at the front of `bytes`. Return how many bytes they had.
    pub(super) fn take_commands(&mut self, bytes: &[u8]) -> usize {
        let mut at = 0;
        if !self.opened {
            match self.open(bytes) {
                Some(taken) => at = taken,
                None => return 0,
            }
        }
        let start = at;
        self.need = None;
        while !self.ending && !self.upgrade.holds_reading() {
            let waits = self.is_backed_up() || self.authorization.is_asking();
            // A consumer's answers take no room, and must not stand in line with publishers.
            let only_consumes = self.subscription.is_some() && self.topic.is_none();
            if waits || (!only_consumes && self.broker.commits().throttle(&self.client.signal)) {
                self.blocked = at < bytes.len();
                break;
            }
            match self.decoder.decode(&bytes[at..], &self.session.rules) {
                Ok(Decoded::Command { command, .. })
                    if !self.may(&command)
                        || self.waits_for_channel(&command)
                        || self.waits_for_policies(&command) =>
                {
                    self.blocked = !self.ending;
                    break;
                }
                Ok(Decoded::Command { command: Command::Requeue { id, .. }, consumed })
                    if self.session.has_headers && bytes[..at + consumed].ends_with(nsq::UNSEEN) =>
                {
                    at += consumed;
                    self.give_back(id).unwrap_or_else(|error| self.fail(&error));
                }
                Ok(Decoded::Command { command: Command::Requeue { id, delay_ms }, consumed })
                    if self.session.has_headers && bytes[..at + consumed].ends_with(DEAD) =>
                {
                    at += consumed;
                    self.reject(id, delay_ms).unwrap_or_else(|error| self.fail(&error));
                }
                Ok(Decoded::Command { command: Command::Auth { secret }, consumed })
                    if bytes[at..].starts_with(b"REAUTH") =>
                {
                    at += consumed;
                    self.reauthenticate(secret);
                }
                Ok(Decoded::Command { command, consumed }) => {
                    at += consumed;
                    at += self.apply(command, &bytes[at..]);
                }
                Ok(Decoded::Need(need)) => {
                    self.need = Some(need);
                    if let Some(error) = self.premature(&bytes[at..], need) {
                        self.fail(&error);
                    }
                    break;
                }
                Err(error) => {
                    let error = self.complaint(&bytes[at..], error);
                    self.fail(&error);
                }
            }
        }
        if self.upgrade.holds_reading() {
            // A client has to wait for the answer. What it sent before, in clear text, must not be taken for
            // protected data.
            at = bytes.len();
        }
        if at > start {
            self.deadlines.command(Instant::now());
        }
        at
    }

    /// Whether this is a publish that a new node cannot take yet.
    fn waits_for_policies(&self, command: &Command<'_>) -> bool {
        matches!(
            command,
            Command::Publish { .. } | Command::DeferredPublish { .. } | Command::MultiPublish { .. }
        ) && self.broker.commits().for_policies.holds(&self.client.signal)
    }

    /// Check the first four bytes, and return their number. `None` if they are incomplete or not a client's.
    fn open(&mut self, bytes: &[u8]) -> Option<usize> {
        let magic = bytes.first_chunk().filter(|magic| self.other_protocol(magic).is_none())?;
        if *magic != MAGIC_V2 {
            self.fail(&ClientError::bad_protocol());
            return None;
        }
        self.opened = true;
        self.deadlines.opened(Instant::now());
        if self.is_shut_out() {
            self.refuse_stranger();
        }
        Some(magic.len())
    }

    /// Execute a command. Return how many of the following bytes were taken too.
    fn apply<'a>(&mut self, command: Command<'a>, behind: &'a [u8]) -> usize {
        let mut taken = 0;
        let done = match command {
            Command::Nop => Ok(()),
            Command::Finish { id } => {
                taken = self.finish(id, behind);
                Ok(())
            }
            Command::Publish { topic, body } if self.session.has_headers => {
                self.stage(topic, 0, std::iter::once(body), "PUB", (1, body.len()))
            }
            Command::Publish { topic, body } => self.publish(topic, body, behind).map(|more| taken = more),
            Command::DeferredPublish { topic, delay_ms, body } => {
                self.stage(topic, delay_ms, std::iter::once(body), "DPUB", (1, body.len()))
            }
            Command::MultiPublish { topic, messages } => {
                let size = (messages.len(), messages.body_bytes());
                self.stage(topic, 0, messages.iter(), "MPUB", size)
            }
            Command::Ready { count } => {
                self.session.ready = count;
                self.client.set_ready(count);
                Ok(())
            }
            Command::Requeue { id, delay_ms } => self.requeue(id, delay_ms),
            Command::Touch { id } => self.touch(id),
            Command::Subscribe { topic, channel } => self.subscribe(topic, channel),
            Command::Identify { body } => self.identify(body),
            Command::Auth { secret } => self.authenticate(secret),
            Command::Close => {
                self.session.close();
                self.client.set_ready(0);
                self.client.state.store(self.session.state(), Ordering::Relaxed);
                self.outbox.reply(Bytes::from_static(&nsq::CLOSE_WAIT_FRAME));
                Ok(())
            }
        };
        if let Err(error) = done {
            self.fail(&error);
        }
        taken
    }

    fn identify(&mut self, body: &[u8]) -> Result<(), ClientError> {
        let Identified { identify, reply, granted } = self.session.identify(body)?;
        if self.session.has_reauth {
            self.decoder.allow_reauth();
        }
        self.client.set_metadata(&identify);
        self.client.msg_timeout.store(clamp(self.session.msg_timeout), Ordering::Relaxed);
        let (region, zone) = (&identify.topology_region, &identify.topology_zone);
        self.client.locate(&self.facts.location, region, zone, false);
        self.deadlines.set_interval(Instant::now(), self.session.heartbeat);
        self.reply(FrameType::Response, &reply);
        self.upgrade = Upgrade::to(granted);
        Ok(())
    }

    /// Stage a message, together with the publishes to the same topic that have already been read after it: one
    /// lock, one record.
    fn publish<'a>(&mut self, name: &str, body: &'a [u8], behind: &'a [u8]) -> Result<usize, ClientError> {
        if let Some(queue) = exclusive_queue(name) {
            return self.route(&queue, &[(body.into(), Duration::ZERO)], 1, "PUB").map(|()| 0);
        }
        let failed = |why: Refused| refused("PUB", &why);
        let topic = self.topic(name).map_err(failed)?;
        let Group { count, taken, error } = if let Some(timestamp) = self.fast_path(&topic) {
            let mut stager = topic.stager(timestamp, Charge::Publish).map_err(failed)?;
            let group = self
                .take_group(name, (body, behind), GROUP_MAX, |body| stager.push(0, std::iter::once(body)));
            self.outbox.acknowledge(stager.finish(Some(&self.client.signal)), group.count, "PUB");
            group
        } else {
            let most = if topic.is_routed() { self.router.group_max() } else { GROUP_MAX };
            let mut messages = Vec::new();
            let group = self
                .take_group(name, (body, behind), most, |body| messages.push((body.into(), Duration::ZERO)));
            self.route(topic.name(), &messages, group.count, "PUB")?;
            group
        };
        self.published += count as u64;
        error.map_or(Ok(taken), Err)
    }

    /// Hand `push` a body, and those of the publishes to the same topic that stand right `behind` it, up to `most` bytes.
    fn take_group<'a>(
        &mut self,
        name: &str,
        (body, behind): (&'a [u8], &'a [u8]),
        most: usize,
        mut push: impl FnMut(&'a [u8]),
    ) -> Group {
        push(body);
        let (mut count, mut taken, mut bytes) = (1, 0, body.len() + MESSAGE_OVERHEAD);
        let mut error = None;
        while bytes < most {
            // Anything except a publish to this topic is decoded again by the caller; the decoder allows that.
            match self.decoder.decode(&behind[taken..], &self.session.rules) {
                Ok(Decoded::Command { command: Command::Publish { topic: other, body }, consumed })
                    if other == name && bytes + body.len() + MESSAGE_OVERHEAD <= most =>
                {
                    push(body);
                    count += 1;
                    taken += consumed;
                    bytes += body.len() + MESSAGE_OVERHEAD;
                }
                Ok(_) => break,
                Err(found) => {
                    error = Some(found);
                    break;
                }
            }
        }
        Group { count, taken, error }
    }

    /// The timestamp for a publish that can be staged right here, since the router would have nothing to decide. The decoder
    /// has applied the limit on sizes.
    fn fast_path(&self, topic: &Topic) -> Option<i64> {
        // First the time, as in the router.
        let timestamp = self.broker.clock().timestamp();
        let is_behind = self.pipeline.as_deref().is_some_and(Pipeline::is_busy);
        let needs_router =
            topic.is_routed() || topic.has_home() || self.router.check(topic.name()).has_rules();
        (!needs_router && !is_behind).then_some(timestamp)
    }

    /// Hand the messages of `count` commands to the router.
    fn route(
        &mut self,
        topic: &TopicName,
        messages: &[Message<'_>],
        count: usize,
        command: &'static str,
    ) -> Result<(), ClientError> {
        let pipeline = self.pipeline.get_or_insert_with(|| Box::new(Pipeline::new(&self.client.signal)));
        let pending =
            self.router.publish(topic, PublishKind::Batch.into(), messages.iter().copied(), Some(pipeline));
        let pending = self.router.plain(pending.map_err(|why| refused(command, &why))?);
        self.outbox.acknowledge_routed(pending, count, command);
        Ok(())
    }

    fn stage<'a>(
        &mut self,
        name: &str,
        delay: u64,
        bodies: impl Iterator<Item = &'a [u8]> + Clone,
        command: &'static str,
        (count, bytes): (usize, usize),
    ) -> Result<(), ClientError> {
        let failed = |why: Refused| refused(command, &why);
        let read = || bodies.clone().map(Content::published).collect::<Result<Vec<_>, _>>();
        let with_headers = self.session.has_headers.then(read).transpose();
        let with_headers = with_headers.map_err(|why| ClientError::bad_headers(command, &why))?;
        let unforged = self.unforged(with_headers.as_deref().unwrap_or_default());
        let mut with_headers = with_headers;
        for (place, block) in &unforged {
            with_headers.iter_mut().for_each(|messages| messages[*place].headers = block.headers());
        }

        let routed = || {
            let contents =
                with_headers.clone().unwrap_or_else(|| bodies.clone().map(Content::from).collect());
            Vec::from_iter(contents.into_iter().map(|content| (content, Duration::from_millis(delay))))
        };
        if let Some(queue) = exclusive_queue(name) {
            return self.route(&queue, &routed(), 1, command);
        }
        let topic = self.topic(name).map_err(failed)?;
        let Some(timestamp) = self.fast_path(&topic) else {
            self.published += count as u64;
            return self.route(topic.name(), &routed(), 1, command);
        };
        let due = topic.due(delay).map_err(failed)?;
        let mut stager = topic.stager(timestamp, Charge::Publish).map_err(failed)?;
        stager.reserve(count, bytes);
        match with_headers {
            Some(messages) => stager.push_with_headers(due, &messages),
            None => stager.push(due, bodies),
        }
        let ticket = stager.finish(Some(&self.client.signal));
        self.outbox.acknowledge(ticket, 1, command);
        self.published += count as u64;
        Ok(())
    }

    /// The topic to publish to. The last one is remembered, since most connections need no other.
    fn topic(&mut self, name: &str) -> Result<Arc<Topic>, Refused> {
        let last = self.topic.as_ref().filter(|topic| topic.name().as_str() == name && !topic.is_closed());
        if let Some(topic) = last {
            return Ok(Arc::clone(topic));
        }
        self.count_published();
        self.client.forget_deleted_topics(|topic| self.broker.topic(topic.as_str()).is_some());
        let name = TopicName::new(name).map_err(|error| Refused::Failed(error.to_string().into()))?;
        let topic = self.broker.topic_for_publish(&name, Charge::Publish)?;
        self.topic = Some(Arc::clone(&topic));
        Ok(topic)
    }

    pub(super) fn count_published(&mut self) {
        if let Some(topic) = self.topic.as_ref().filter(|_| self.published > 0) {
            self.client.count_published(topic.name(), std::mem::take(&mut self.published));
        }
    }

    fn subscribe(&mut self, topic: &str, channel: &str) -> Result<(), ClientError> {
        let topic_name =
            TopicName::new(topic).map_err(|_| ClientError::bad_topic("SUB", topic.as_bytes()))?;
        let channel_name =
            ChannelName::new(channel).map_err(|_| ClientError::bad_channel(channel.as_bytes()))?;
        let reach = if self.session.relays { Reach::Mesh } else { Reach::ThisNode };
        let subscribed = self.relays.subscribe(&self.client, (&topic_name, &channel_name), reach);
        let (subscription, created) = subscribed.map_err(|why| match why {
            NotSubscribed::Refused(why) => refused("SUB", &why),
            NotSubscribed::TooManyConsumers => ClientError::too_many_consumers(
                topic,
                channel,
                self.facts.limits.max_channel_consumers as u64,
            ),
            NotSubscribed::Deleted => ClientError::subscribe_failed_deleted(),
        })?;
        self.subscription = Some(subscription);
        self.session.subscribed();
        self.client.state.store(self.session.state(), Ordering::Relaxed);

        // If the channel is new, `OK` means that it survives a restart.
        if let Some(created) = created {
            self.broker.commits().wake_after(created, &self.client.signal);
        }
        self.outbox.acknowledge(created.unwrap_or_default(), 1, "SUB");
        Ok(())
    }

    /// Finish a message, together with those whose FINs have already been read after it, under one lock. Return
    /// how many bytes those FINs had.
    fn finish<'a>(&mut self, mut id: &'a [u8; 16], behind: &'a [u8]) -> usize {
        let (mut ids, mut taken) = (Vec::new(), 0);
        let error = loop {
            match MessageId::from_hex(id) {
                Some(id) => ids.push(id),
                None => break Some(ClientError::finish_failed(id, ClientError::NOT_IN_FLIGHT)),
            }
            // Anything except a FIN is decoded again by the caller.
            match self.decoder.decode(&behind[taken..], &self.session.rules) {
                Ok(Decoded::Command { command: Command::Finish { id: next }, consumed }) => {
                    id = next;
                    taken += consumed;
                }
                Ok(_) => break None,
                Err(error) => break Some(error),
            }
        };
        let mut refused = Vec::new();
        if let Some(subscription) = &self.subscription {
            subscription.finish(&ids, |id, why| {
                refused.push(ClientError::finish_failed(&id.to_hex(), &why.to_string()));
            });
        }
        refused.iter().chain(&error).for_each(|error| self.fail(error));
        taken
    }

    fn requeue(&self, id: &[u8; 16], delay: u64) -> Result<(), ClientError> {
        let failed = |error: RequeueError| ClientError::requeue_failed(id, &error.to_string());
        let (subscription, id) = self.subscribed(id).map_err(|error| failed(error.into()))?;
        subscription.requeue(id, delay).map_err(failed)
    }

    /// Make a message a dead letter, or requeue it if its channel can have none.
    fn reject(&self, id: &[u8; 16], delay: u64) -> Result<(), ClientError> {
        let is_dead = self.subscribed(id).is_ok_and(|(subscription, id)| subscription.reject(id));
        if is_dead { Ok(()) } else { self.requeue(id, delay) }
    }

    fn give_back(&self, id: &[u8; 16]) -> Result<(), ClientError> {
        let failed = |error: NotYours| ClientError::requeue_failed(id, &error.to_string());
        let (subscription, id) = self.subscribed(id).map_err(failed)?;
        subscription.give_back(id, GiveBack::Unseen).map_err(failed)
    }

    fn touch(&self, id: &[u8; 16]) -> Result<(), ClientError> {
        let failed = |error: NotYours| ClientError::touch_failed(id, &error.to_string());
        let (subscription, id) = self.subscribed(id).map_err(failed)?;
        let timeout = clamp(self.session.msg_timeout);
        let max = clamp(self.facts.limits.max_msg_timeout);
        subscription.touch(id, timeout, max).map_err(failed)
    }

    /// The connection's subscription, if it has one, and the id of a message.
    fn subscribed(&self, id: &[u8; 16]) -> Result<(&Subscription, MessageId), NotYours> {
        self.subscription.as_ref().zip(MessageId::from_hex(id)).ok_or(NotYours::NotInFlight)
    }
}

/// The name if it is that of an exclusive queue of AMQP. Only its node has such a topic, and the router finds that.
fn exclusive_queue(name: &str) -> Option<TopicName> {
    bruit_wire::amqp::is_exclusive(name).then(|| TopicName::new(name).ok()).flatten()
}

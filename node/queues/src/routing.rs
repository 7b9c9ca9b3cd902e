//! Stores the copies of a publish that its routes ask for. All protocols call this for a topic that [is routed](Topic::is_routed),
//! and then store the publish in its own topic as usual.
//!
//! A copy is an ordinary publish to its target, with an id of its own. The answer waits for all of them. They are no transaction:
//! a publish that fails may be in some topics. All local ones are asked first, so that this is rare.

use std::{sync::Arc, time::Duration};

use bruit_broker::{Broker, Policies, Reached, Refused, Signal, TARGETS_MAX, Ticket, Topic, millis};
use bruit_cluster::MeshHandle;
use bruit_homes::{Batch, Forwarded, Homes, Mode, Sequence};
use bruit_wire::{TopicName, human::grouped, nsq::Content};

/// Most bytes in all copies of one publish.
const ROUTED_MAX: usize = 256 * 1024 * 1024;
/// What a message counts for beyond its headers and body.
pub const MESSAGE_OVERHEAD: usize = 64;
/// Separate publishes of up to so many bytes can be routed as one, since they stay within the limit wherever they go.
pub const ROUTED_GROUP_MAX: usize = ROUTED_MAX / TARGETS_MAX;

/// A message with its delay.
pub type Message<'a> = (Content<'a>, Duration);

/// What routing needs of a node, and of the publisher.
pub struct Router<'a> {
    pub broker: &'a Broker,
    pub mesh: &'a MeshHandle,
    pub homes: &'a Homes,
    /// Woken when a commit is settled.
    pub signal: Option<&'a Arc<Signal>>,
    /// For a publisher that does not wait for one answer before its next publish.
    pub sequence: Option<&'a Sequence>,
}

/// Copies that are on their way.
#[derive(Debug, Default)]
pub struct Routed {
    pub tickets: Vec<Ticket>,
    /// Those for topics with a home, each with its bytes.
    pub forwarded: Vec<(Forwarded, usize)>,
    /// How many other topics store any of the messages.
    pub targets: usize,
    /// `None` if the topic of the publish is to store it. Else the places of the messages that no other topic stores.
    pub unrouted: Option<Vec<usize>>,
}

/// Whether a topic stores what reaches it. One with channels always does, since their consumers wait for it.
pub fn stores(broker: &Broker, mesh: &MeshHandle, policies: &Policies, topic: &TopicName) -> bool {
    policies.stores(topic.as_str())
        || broker.topic(topic.as_str()).is_some_and(|topic| !topic.channels().is_empty())
        || !mesh.view().channels(topic.as_str()).is_empty()
}

impl Router<'_> {
    /// Stage or forward the copies of a publish.
    ///
    /// # Errors
    /// One of the topics refuses it, or there would be too many copies.
    pub fn route(&self, source: &Topic, messages: &[Message<'_>]) -> Result<Routed, Refused> {
        let policies = self.broker.policies();
        let reached = policies.route(source.name(), messages.iter().map(|(content, _)| *content));
        let mut targets =
            reached.ok_or_else(|| too_much(source, &format!("{} topics", grouped(TARGETS_MAX as f64))))?;
        let is_storing = |topic| stores(self.broker, self.mesh, &policies, topic);
        targets.retain(|it| it.by.is_some() && is_storing(it.topic));

        let size = |place: &usize| {
            let (Content { headers, body }, _) = messages[*place];
            headers.as_bytes().len() + body.len() + MESSAGE_OVERHEAD
        };
        if targets.iter().flat_map(|it| &it.messages).map(size).sum::<usize>() > ROUTED_MAX {
            return Err(too_much(source, &format!("{} MiB", ROUTED_MAX >> 20)));
        }

        let unrouted = (!is_storing(source.name())).then(|| unrouted(&targets, messages.len()));
        let longest = messages.iter().map(|(_, delay)| millis(*delay)).max().unwrap_or(0);
        if unrouted.is_none() {
            check(source, longest)?;
        }
        let open = |target: &Reached<'_>| {
            let topic = self.broker.topic_or_create(target.topic);
            topic
                .and_then(|topic| check(&topic, longest).map(|()| topic))
                .map_err(|why| in_target(target.topic, why))
        };
        let topics = targets.iter().map(open).collect::<Result<Vec<_>, _>>()?;

        let mut routed = Routed { targets: targets.len(), unrouted, ..Routed::default() };
        for (topic, target) in topics.iter().zip(&targets) {
            let copies = Vec::from_iter(target.messages.iter().map(|place| messages[*place]));
            for alike in copies.chunk_by(|(_, one), (_, other)| one == other) {
                self.store(topic, alike, &mut routed).map_err(|why| in_target(target.topic, why))?;
            }
        }
        Ok(routed)
    }

    /// Store messages with the same delay in one topic, together or not at all, and add that to what is `routed`.
    ///
    /// # Errors
    /// The topic refuses them.
    pub fn store(
        &self,
        topic: &Arc<Topic>,
        messages: &[Message<'_>],
        routed: &mut Routed,
    ) -> Result<(), Refused> {
        if topic.has_home() {
            let mut batch = Batch::new(Mode::Together, (0, 0));
            messages.iter().for_each(|(content, delay)| batch.push(*content, *delay));
            let bytes = batch.bytes();
            routed.forwarded.push((self.homes.forward(topic.name(), batch, self.sequence)?, bytes));
            return Ok(());
        }
        let due = topic.due(messages.first().map_or(0, |(_, delay)| millis(*delay)))?;
        let mut stager = topic.stager(self.broker.clock().timestamp())?;
        stager.reserve(
            messages.len(),
            messages.iter().map(|(it, _)| it.headers.as_bytes().len() + it.body.len()).sum(),
        );
        stager.push_with_headers(due, &Vec::from_iter(messages.iter().map(|(content, _)| *content)));
        let ticket = stager.finish(self.signal);
        if !routed.tickets.contains(&ticket) {
            routed.tickets.push(ticket);
        }
        Ok(())
    }
}

impl Routed {
    /// Whether the topic of the publish is to store nothing. Messages that are then stored nowhere are counted.
    pub fn passes(&self, source: &Topic) -> bool {
        let Some(unrouted) = &self.unrouted else { return false };
        if !unrouted.is_empty() && source.count_unrouted(unrouted.len() as u64) {
            let (topic, count) = (source.name(), source.stats().unrouted_count);
            tracing::warn!(
                count,
                "messages to {topic} are dropped: it has store=off, and no route takes them. A route with --otherwise would"
            );
        }
        true
    }
}

/// Whether a topic would take a publish with this delay. Only its home can tell, if it has one.
fn check(topic: &Topic, delay: u64) -> Result<(), Refused> {
    if topic.has_home() { Ok(()) } else { topic.check_open().and_then(|()| topic.due(delay).map(drop)) }
}

fn unrouted(targets: &[Reached<'_>], count: usize) -> Vec<usize> {
    let mut is_routed = vec![false; count];
    targets.iter().flat_map(|it| &it.messages).for_each(|place| is_routed[*place] = true);
    (0..count).filter(|place| !is_routed[*place]).collect()
}

fn too_much(source: &Topic, limit: &str) -> Refused {
    Refused::Failed(format!("the routes of {} would copy this publish to more than {limit}: publish less at once, or use channels to fan out", source.name()).into())
}

/// The publisher may never have heard of the topic that refuses.
fn in_target(target: &TopicName, why: Refused) -> Refused {
    match why {
        Refused::Exiting | Refused::Draining => why,
        why => Refused::Failed(format!("{why}, in the topic {target} to which a route leads").into()),
    }
}

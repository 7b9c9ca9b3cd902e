//! The policy `dead-to`: which dead letters [move](crate::moving) to its topic, and the headers that they get.
//!
//! Routes and further moves may bring a letter back to where it has died, as a retry topic does. Every channel there gets it
//! again, so a message that fails in two of them would double in each round. Therefore a letter remembers its channels, and goes
//! round only by the way that it has taken before.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use bruit_broker::Charge;
use bruit_cluster::ask::{INTERACTIVE, Who};
use bruit_delivery::queue::leases::Outcome;
use bruit_env::BoxFut;
use bruit_policy::{
    DEAD_ID, DEAD_TO, ERRORS, Gate, Policies,
    moves::{DEAD_BEFORE, DEAD_ERROR, DEAD_FROM, DEAD_MOVES},
};
use bruit_pull::{Leased, Queue};
use bruit_wire::{
    TopicName,
    nsq::{Content, HeaderBlock, Headers, MessageView},
};

use crate::{moving::Destination, queues::Queues, router::PublishKind};

/// A message that was moved so often stays a dead letter.
const MOVES_MAX: u32 = 10;
/// How long a letter that stays is not looked at again, in ms.
const RING_REST: u64 = 3_600_000;
/// In a larger mesh, only the nodes that are known to have errors are asked for them. Gossip may be late with a node's first.
const ALL_ASKED_MAX: usize = 32;

/// The topic that the policy `dead-to` names.
pub struct DeadTo(pub Arc<Queues>);

impl Destination for DeadTo {
    fn key(&self) -> &'static str {
        DEAD_TO
    }

    /// A target that nobody has made may be a typing mistake. The letters then stay where `bruit doctor` reports them.
    fn takes(&self, policies: &Policies, source: &Queue) -> bool {
        let target = policies.dead_to(source.topic.as_str(), source.channel.as_str());
        target.is_some_and(|it| policies.is_routed(it.as_str()) || self.0.node.mesh.view().knows(it.as_str()))
    }

    fn carry<'a>(
        &'a self,
        source: &'a Queue,
        dead: &'a Queue,
        letters: &'a [Leased],
    ) -> BoxFut<'a, Result<(), String>> {
        Box::pin(async move {
            let Self(queues) = self;
            let ids = Vec::from_iter(letters.iter().map(|it| it.receipt.owners_id().to_string()));
            let is_small = queues.node.mesh.view().members().len() <= ALL_ASKED_MAX;
            let who = if is_small { Who::All } else { Who::Messages(ERRORS, None) };
            let errors = queues.last_errors(source, &ids, who, INTERACTIVE).await;

            let policies = queues.node.broker.policies();
            let target = policies.dead_to(source.topic.as_str(), source.channel.as_str());
            let target = target.ok_or("its policy dead-to has gone")?;
            let mut marked = Vec::new();
            let mut moving = Vec::new();
            let mut staying = Vec::new();
            for (letter, id) in letters.iter().zip(&ids) {
                match MessageView::parse_frame(&letter.frame) {
                    Some(message) if may_move(message.headers, source, target, &policies) => {
                        let error = errors.get(id).map(|(_, text)| text.as_str());
                        marked.push((marks(&message, source, error), message.body));
                        moving.push(letter.clone());
                    }
                    _ => staying.push(letter.clone()),
                }
            }

            let contents = marked.iter().map(|(block, body)| Content { headers: block.headers(), body });
            let messages = Vec::from_iter(contents.map(|content| (content, Duration::ZERO)));
            if !messages.is_empty() {
                let published = queues.publisher(target).await.charged(Charge::Move).publish(
                    target,
                    PublishKind::Moved,
                    messages.iter().copied(),
                );
                published.await.map_err(|why| why.to_string())?;
            }
            queues.answer_moved(dead, &moving, Outcome::Finish).await;
            queues.answer_moved(dead, &staying, Outcome::Requeue { delay: RING_REST }).await;
            Ok(())
        })
    }
}

/// Whether a letter may go from `source` to `target`. It may not if another channel has already taken it out of the same topic,
/// or into the same target: the ring branches there.
fn may_move(headers: Headers<'_>, source: &Queue, target: &TopicName, policies: &Policies) -> bool {
    let is_other_branch = |(topic, channel): (&str, &str)| match topic == source.topic.as_str() {
        true => channel != source.channel.as_str(),
        false => policies.dead_to(topic, channel) == Some(target),
    };
    moves(headers) < MOVES_MAX
        && !earlier_channels(headers).filter_map(|it| it.split_once('/')).any(is_other_branch)
}

/// How often a message has been moved as a dead letter.
fn moves(headers: Headers<'_>) -> u32 {
    headers.get(DEAD_MOVES).and_then(|count| str::from_utf8(count).ok()?.parse().ok()).unwrap_or(0)
}

/// The channels out of which it was moved, as `TOPIC/CHANNEL`.
fn earlier_channels(headers: Headers<'_>) -> impl Iterator<Item = &str> {
    let lists =
        [DEAD_FROM, DEAD_BEFORE].into_iter().filter_map(move |name| str::from_utf8(headers.get(name)?).ok());
    lists.flat_map(|list| list.split(',')).take(MOVES_MAX as usize)
}

/// The headers of a dead letter in its new topic. Without a new `error` it keeps the last one, as when it has only waited in a
/// retry topic.
fn marks(message: &MessageView<'_>, source: &Queue, error: Option<&str>) -> HeaderBlock {
    let is_replaced = |name: &str| {
        let mut replaced =
            [DEAD_FROM, DEAD_BEFORE, DEAD_ID, DEAD_MOVES].into_iter().chain(error.map(|_| DEAD_ERROR));
        Gate::is_stamp(name) || replaced.any(|it| it.eq_ignore_ascii_case(name))
    };
    let mut block = message.headers.without(is_replaced);

    let from = source.to_string();
    block.add_unchecked(DEAD_FROM, from.as_bytes());
    block.add_unchecked(DEAD_ID, message.id);
    block.add_unchecked(DEAD_MOVES, (moves(message.headers) + 1).to_string().as_bytes());
    let before = BTreeSet::from_iter(earlier_channels(message.headers).filter(|it| *it != from));
    if !before.is_empty() {
        block.add_unchecked(DEAD_BEFORE, Vec::from_iter(before).join(",").as_bytes());
    }
    if let Some(error) = error {
        // Push turns it into a header of HTTP.
        block.add_unchecked(DEAD_ERROR, error.replace('\n', " ").as_bytes());
    }
    block
}

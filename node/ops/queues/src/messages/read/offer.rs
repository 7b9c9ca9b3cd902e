//! One node's answer in a round: its unread messages, and those of the absent owners that it answers for.

use std::{collections::BTreeMap, io, sync::Arc};

use bruit_broker::{Stretch, Topic};
use bruit_gossip::{LogEnd, NodeId};
use bruit_parts::NodeParts;
use bruit_policy::Gate;
use bruit_wire::{TopicKey, TopicName, nsq::MessageView};
use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::position::{Part, Position, Turn};
use crate::{
    messages::message::{BYTES_MAX, JSON_OVERHEAD, Message},
    queues::Queues,
};

/// What a round asks for.
pub struct Read {
    pub(super) topic: TopicName,
    pub(super) position: Position,
    pub(super) count: usize,
}

/// How much a round has to find out.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Search {
    /// What the nodes serve that are known to have the topic.
    Quick,
    /// That there is nothing else. Every node answers, also for what it has staged and for copies that nobody serves yet.
    Thorough,
}

#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Offer {
    pub(super) parts: Vec<Part<Message>>,
    /// Why it has left some out.
    pub(super) trouble: Option<String>,
    /// In a thorough search: the owners of which it has unread copies, and those that it serves and has nothing of.
    pub(super) copied: Vec<NodeId>,
    pub(super) exhausted: Vec<NodeId>,
}

pub(super) async fn offer(queues: &Queues, wanted: &Read, search: Search) -> Offer {
    let node = &queues.node;
    let troubled = |why| Offer { trouble: Some(why), ..Offer::default() };
    let mut topics = node.broker.topics_named(wanted.topic.as_str());
    topics.retain(|topic| node.replication.answers_for(topic));
    if !topics.is_empty() && node.broker.leases().holds_back() {
        return troubled("is catching up with its replicas".to_owned());
    }

    let mut offer = Offer::default();
    if search == Search::Thorough {
        offer.list_copies(node, wanted);
        if !topics.is_empty() {
            // What cannot be written is no message.
            drop(queues.commit().await);
        }
    }
    let reader = Reader {
        wanted,
        me: node.mesh.node_id(),
        has_home: node.broker.policies().has_home(wanted.topic.as_str()),
        is_standalone: node.replication.is_standalone(),
        log_ends: node.mesh.notes().log_ends(&wanted.topic),
    };
    match reader.parts(&topics).await {
        Ok(parts) => Offer { parts, ..offer },
        Err(error) => troubled(format!("cannot read its messages: {error}")),
    }
}

impl Offer {
    fn list_copies(&mut self, node: &NodeParts, wanted: &Read) {
        let broker = &node.broker;
        for owner in broker.replicas().owners().into_iter().map(NodeId::new) {
            let Some(key) = TopicKey::replica(owner.bits(), &wanted.topic) else { continue };
            let next = wanted.position.next(owner).unwrap_or(0);
            let has_unread = || {
                broker.replicas().present(&key).is_some_and(|it| it.within(next, u64::MAX).next().is_some())
            };
            if node.replication.serves(owner) && broker.topic_here(key.as_str()).is_none() {
                self.exhausted.push(owner);
            } else if has_unread() && broker.replicas().messages(&key) > 0 {
                self.copied.push(owner);
            }
        }
    }
}

struct Reader<'a> {
    wanted: &'a Read,
    me: NodeId,
    has_home: bool,
    is_standalone: bool,
    log_ends: BTreeMap<NodeId, LogEnd>,
}

impl Reader<'_> {
    /// Those with the oldest messages get the room in the answer. The others only say when their turn is.
    async fn parts(&self, topics: &[Arc<Topic>]) -> io::Result<Vec<Part<Message>>> {
        if let [only] = topics {
            return Ok(Vec::from_iter(
                self.part(only, (self.wanted.count, BYTES_MAX)).await?.map(|(part, _)| part),
            ));
        }
        let mut heads = Vec::new();
        for topic in topics {
            let Some((mut head, _)) = self.part(topic, (1, 1)).await? else { continue };
            if let Some((sequence, turn, _)) = head.messages.pop_front() {
                (head.end, head.more) = (sequence, Some(turn));
            }
            heads.push((head, topic));
        }
        heads.sort_by_key(|(head, _)| head.more);

        let (mut parts, mut room) = (Vec::new(), BYTES_MAX);
        for (head, topic) in heads {
            let whole = if head.more.is_some() && room > 0 {
                self.part(topic, (self.wanted.count, room)).await?
            } else {
                None
            };
            let (part, bytes) = whole.unwrap_or((head, 0));
            room = room.saturating_sub(bytes);
            parts.push(part);
        }
        Ok(parts)
    }

    /// One owner's part, with about how many bytes it has. `None` for one that the position need not list, since it has no message.
    async fn part(
        &self,
        topic: &Topic,
        (count, bytes): (usize, usize),
    ) -> io::Result<Option<(Part<Message>, usize)>> {
        let (position, owner) = (&self.wanted.position, topic.key().owner().map_or(self.me, NodeId::new));
        let listed = position.unread(owner);
        let first = if listed.is_some() { 0 } else { topic.messages().first_from(position.from_ms).await };
        let unread = listed.clone().unwrap_or_else(|| vec![(first, u64::MAX)]);
        let Stretch { messages, end, has_more, open, mut gone_at } =
            topic.messages().read_unread(&unread, count, bytes).await?;

        if listed.is_some() {
            gone_at = gone_at.or_else(|| self.lost_last(owner, &open));
        } else if messages.is_empty() && topic.stats().message_count == 0 && owner == self.me {
            return Ok(None);
        } else {
            // A new reader misses nothing before its first message, unless it expects that.
            let in_between = gone_at.filter(|at| messages.first().is_some_and(|(first, _)| first < at));
            gone_at = self.has_lost_expected(topic, owner).await.then_some(0).or(in_between);
        }
        // In a mesh, each start takes numbers that no reader has passed.
        let coming = topic.messages().end();
        let is_set_back = self.is_standalone
            && messages.is_empty()
            && owner == self.me
            && !unread.iter().any(|(first, end)| (*first..*end).contains(&coming));

        let size = messages.iter().map(|(_, frame)| frame.len() + JSON_OVERHEAD).sum();
        let messages =
            Vec::from_iter(messages.iter().filter_map(|(sequence, frame)| self.message(*sequence, frame)));
        let more = messages.last().map(|(_, turn, _)| *turn).filter(|_| has_more);
        Ok(Some((
            Part {
                owner,
                first,
                messages: messages.into(),
                end,
                more,
                open,
                gone_at,
                is_set_back,
                may_fill: false,
            },
            size,
        )))
    }

    /// Whether messages are gone that the reader expects of an owner which it has never read from. Only their time can tell.
    async fn has_lost_expected(&self, topic: &Topic, owner: NodeId) -> bool {
        let expects_ms = self.wanted.position.expects_ms;
        if expects_ms == 0 {
            return false;
        }
        if owner != self.me {
            // The numbers of a copy do not tell whether it is whole.
            let noted = self.log_ends.get(&owner);
            let stored = topic.messages().stored_count();
            if stored >= topic.stats().message_count.max(noted.map_or(0, |noted| noted.count)) {
                return false;
            }
            if let Some(noted) = noted.filter(|_| stored == 0) {
                return noted.last_ms.0 >= expects_ms;
            }
        }
        topic.history().gone_before_ms().await.is_some_and(|before| before > expects_ms)
    }

    /// The last message of an absent owner, if the reader has yet to pass it and the copy lacks it. Otherwise it could hide in the
    /// gap that a start leaves.
    fn lost_last(&self, owner: NodeId, open: &[(u64, u64)]) -> Option<u64> {
        let last = self.log_ends.get(&owner).filter(|_| owner != self.me)?.end.checked_sub(1)?;
        let is_lacking = open.iter().any(|(first, end)| (*first..*end).contains(&last));
        (is_lacking && last >= self.wanted.position.next(owner)?).then_some(last)
    }

    fn message(&self, sequence: u64, frame: &Bytes) -> Option<(u64, Turn, Message)> {
        let view = MessageView::parse_frame(frame)?;
        let turn = Turn {
            term: if self.has_home { Gate::term_of(view.headers) } else { 1 },
            timestamp: view.timestamp,
        };
        let mut message = Message::new(&view, usize::MAX);
        // As in a pull.
        message.headers.get_or_insert_default();
        Some((sequence, turn, message))
    }
}

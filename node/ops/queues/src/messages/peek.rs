//! Shows the oldest messages of a selection. Nothing is consumed or created.

use bruit_broker::{MessageState, Selector};
use bruit_cluster::ask::{Answers, At, Missing, Request};
use bruit_delivery::dead_letters::{Cause, is_dead_letter_channel};
use bruit_fetch::escaped;
use bruit_parts::NodeParts;
use bruit_policy::{Policy, moves::DEAD_ERROR};
use bruit_wire::MessageId;
use serde::{Deserialize, Serialize};

use super::{
    errors::{self, ErrorGroups, LastErrors},
    message::{BYTES_MAX, MESSAGES_MAX, Message},
    reach::{MessagesError, Reach, add_missing, here, unreadable},
    selection::Selection,
    target::{Gone, Queue, TOPIC_WITH_FILTER, Target, gone, gone_with_owners, selector},
};
use crate::queues::Queues;

pub const STATES: [(&str, MessageState); 4] = [
    ("waiting", MessageState::Waiting),
    ("deferred", MessageState::Deferred),
    ("in-flight", MessageState::InFlight),
    ("done", MessageState::Done),
];

pub struct Peek {
    pub target: Target,
    pub state: Option<MessageState>,
    pub count: usize,
    /// The value of a policy `only`, if the client may see no more than that lets through.
    pub filter: Option<String>,
}

impl Request for Peek {
    type Response = Messages;

    fn target(&self) -> (impl AsRef<str> + Send, String) {
        let target = match &self.filter {
            Some(filter) => {
                format!("{}&filter={}", self.target.query_with(TOPIC_WITH_FILTER), escaped(filter))
            }
            None => self.target.query(),
        };
        let mut query = format!("{target}&n={}", self.count);
        query.extend(
            STATES.iter().find(|(_, it)| Some(*it) == self.state).map(|(name, _)| format!("&state={name}")),
        );
        ("/messages", query)
    }
}

#[derive(Debug, Default, Serialize, Deserialize)]
pub struct Messages {
    pub messages: Vec<At<Message>>,
    #[serde(default)]
    pub missing: Vec<Missing>,
    /// Where to resume if a node has stopped early, so that messages may be missing from then on.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub next_ms: Option<u64>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub gone: Option<Gone>,
}

impl Queues {
    /// # Errors
    /// No node has the queue, or this one cannot read its disk.
    #[bruit_env::compiled_once]
    pub async fn peek(&self, reach: Reach, peek: &Peek) -> Result<Messages, MessagesError> {
        let mut found = self.peek_everywhere(reach, peek).await?;
        if let Some(channel) = peek.target.channel.clone().filter(|_| reach != Reach::Peer) {
            let queue = bruit_pull::Queue { topic: peek.target.topic.clone(), channel };
            if is_dead_letter_channel(&queue.channel) {
                explain(self, &queue, &mut found.messages).await;
            } else if found.messages.iter().any(|it| it.value.attempts > 0) {
                let (mut texts, _) = errors::retry_texts(&self.node, reach, &queue).await;
                for message in found.messages.iter_mut().map(|it| &mut it.value).filter(|it| it.attempts > 0)
                {
                    message.error = texts.remove(&message.id).map(|(_, text)| text);
                }
            }
            if self
                .node
                .broker
                .policies()
                .letters_moved_to(queue.topic.as_str(), queue.channel.as_str())
                .is_some()
            {
                for message in
                    found.messages.iter_mut().map(|it| &mut it.value).filter(|it| it.error.is_none())
                {
                    message.error = message.headers.as_ref().and_then(|all| all.get(DEAD_ERROR)).cloned();
                }
            }
        }
        Ok(found)
    }

    /// Group a channel's latest failures by their errors, as far as their messages are still unfinished.
    ///
    /// # Errors
    /// As [`peek`](Self::peek).
    #[bruit_env::compiled_once]
    pub async fn retry_groups(
        &self,
        reach: Reach,
        queue: &bruit_pull::Queue,
    ) -> Result<ErrorGroups, MessagesError> {
        let (mut texts, mut missing) = errors::retry_texts(&self.node, reach, queue).await;
        let mut unfinished = LastErrors::new();
        // A response holds only so many bytes, so this asks until no more come.
        while !texts.is_empty() && unfinished.len() < MESSAGES_MAX {
            let ids = texts.keys().rev().filter_map(|id| MessageId::from_hex(id.as_bytes().try_into().ok()?));
            let selection = Selection { ids: Some(ids.take(MESSAGES_MAX).collect()), ..Selection::default() };
            let target =
                Target { topic: queue.topic.clone(), channel: Some(queue.channel.clone()), selection };
            let found = self
                .peek_everywhere(reach, &Peek { target, state: None, count: MESSAGES_MAX, filter: None })
                .await?;
            add_missing(&mut missing, found.missing);

            let before = texts.len();
            unfinished.extend(found.messages.iter().filter_map(|it| texts.remove_entry(&it.value.id)));
            if found.next_ms.is_none() || texts.len() == before {
                break;
            }
        }
        Ok(ErrorGroups { groups: errors::by_kind(unfinished), unexplained: 0, missing })
    }

    async fn peek_everywhere(&self, reach: Reach, peek: &Peek) -> Result<Messages, MessagesError> {
        let Peek { ref target, count, .. } = *peek;
        let mine = peek_here(&self.node, peek).await?;
        let Answers { nodes, missing } = target.ask(&self.node, reach, false, peek, mine).await?;
        let mut all = Messages { missing, ..Messages::default() };
        nodes.into_iter().for_each(|node| all.add(node.value, count));
        // Nothing that a node has not looked at could be among the first.
        let last_ms = all.last_ms(count);
        all.next_ms = all.next_ms.filter(|next| last_ms.is_none_or(|last| *next <= last));
        Ok(all)
    }
}

/// This node's part. `None` if it does not have the queue.
pub(super) async fn peek_here(node: &NodeParts, peek: &Peek) -> Result<Option<Messages>, MessagesError> {
    let Peek { ref target, state, count, ref filter } = *peek;
    let read = |value: &String| {
        let filter =
            Policy { pattern: "*/*".to_owned(), key: "only".to_owned(), value: value.clone() }.only();
        filter.ok_or_else(|| MessagesError::Invalid("this node cannot read the channel's filter".to_owned()))
    };
    let filter = filter.as_ref().map(read).transpose()?;

    // Several nodes may serve a message, but only one shows it.
    let mut topics = node.broker.topics_named(target.topic.as_str());
    topics.retain(|topic| node.replication.answers_for(topic));
    let queues = Vec::from_iter(topics.into_iter().filter_map(|topic| match &target.channel {
        Some(name) => topic.channel(name.as_str()).map(|channel| (topic, Some(channel))),
        None => Some((topic, None)),
    }));

    let queues = oldest_first(queues).await;
    // What a channel is not done with is never gone.
    let is_of_past =
        target.selection.from_ms.is_some() && (target.channel.is_none() || state == Some(MessageState::Done));
    let with_owners = (is_of_past && target.is_known(node, false))
        .then(|| gone_with_owners(node, &target.topic, &target.selection))
        .flatten();
    let mut mine = (!queues.is_empty() || with_owners.is_some())
        .then(|| Messages { gone: with_owners, ..Messages::default() });
    for (first_ms, (topic, channel)) in queues {
        let mine = mine.get_or_insert_default();
        if is_of_past {
            mine.gone = mine.gone.take().max(gone(node, &topic, &target.selection).await);
        }
        if mine.last_ms(count).is_some_and(|last_ms| last_ms < first_ms) {
            continue;
        }

        let channel = channel.as_deref().map(|channel| (channel, state));
        let wanted = Selector { filter: filter.clone(), ..selector(node, &topic, &target.selection) };
        let seen = topic.history().look(channel, &wanted, (count, BYTES_MAX)).await;
        let (seen, next_ms) = seen.map_err(|error| unreadable(&topic, error))?;
        let messages = seen.iter().filter_map(Message::with_state).map(|message| here(node, message));
        mine.add(Messages { messages: messages.collect(), next_ms, ..Messages::default() }, count);
    }
    Ok(mine)
}

/// Sort the parts of a queue by a time at which none of their messages was published yet. A node may serve thousands of owners,
/// and the first few parts may have all that is to be shown.
async fn oldest_first(queues: Vec<Queue>) -> Vec<(u64, Queue)> {
    let (is_one, mut timed) = (queues.len() == 1, Vec::new());
    for queue in queues {
        let first_ms = if is_one { None } else { queue.0.messages().published_ms(0).await };
        timed.push((first_ms.unwrap_or(0), queue));
    }
    timed.sort_by_key(|(first_ms, _)| *first_ms);
    timed
}

/// Add its error to each dead letter that has one.
async fn explain(queues: &Queues, queue: &bruit_pull::Queue, messages: &mut [At<Message>]) {
    for At { value: message, .. } in messages.iter_mut() {
        message.error = message.died.as_deref().and_then(errors::vanished_text).map(str::to_owned);
    }

    let has_failed = |message: &&mut Message| message.died.as_deref() == Some(Cause::Requeued.name());
    let failed = Vec::from_iter(messages.iter_mut().map(|message| &mut message.value).filter(has_failed));
    if !failed.is_empty() {
        let deaths = Vec::from_iter(failed.iter().map(|it| (it.id.as_str(), it.died_ms.unwrap_or_default())));
        let texts = errors::texts_of(queues, queue, &deaths).await;
        failed.into_iter().zip(texts).for_each(|(message, text)| message.error = text);
    }
}

impl Messages {
    /// When the last message was published, if there are `count`.
    fn last_ms(&self, count: usize) -> Option<u64> {
        let last = self.messages.last().filter(|_| self.messages.len() == count)?;
        u64::try_from(last.value.timestamp / 1_000_000).ok()
    }

    /// Add a part, and keep the `count` oldest messages.
    fn add(&mut self, part: Self, count: usize) {
        self.messages.extend(part.messages);
        self.messages.sort_by_key(|message| message.value.timestamp);
        self.messages.truncate(count);
        self.next_ms = self.next_ms.into_iter().chain(part.next_ms).min();
        self.gone = self.gone.take().max(part.gone);
    }
}

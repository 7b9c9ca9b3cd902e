//! Dead letters that were [moved](crate::moving) to another queue: where they are, and their way back.
//!
//! They are published anew, and only then skipped in that queue. A crash can leave one in both places, but never in neither.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use bruit_broker::{Charge, Delays};
use bruit_delivery::dead_letters::is_dead_letter_channel;
use bruit_policy::{
    DEAD_ID, Gate, Policies, SQS_DEDUPE,
    amqp::{NAME, QUEUE},
    moves::{AMQP_IS_DEAD, MARKS, SQS_SOURCE},
};
use bruit_pull::Queue;
use bruit_watch::watch::rows::{Holder, TopicRow};
use bruit_wire::{
    MessageId,
    amqp::{EXCHANGE, ROUTING_KEY},
    nsq::{Content, HeaderBlock, Headers},
};
use tokio::time::Instant;

use super::{Change, Outcome, Verb, change_everywhere};
use crate::{
    change::Report,
    messages::{
        message::{MESSAGES_MAX, Message},
        peek::Peek,
        reach::{MessagesError, Reach, add_missing},
        selection::Selection,
        target::Target,
    },
    queues::Queues,
    router::PublishKind,
    sqs_name::topic_of_sqs,
};

/// Says why the client may not have letters published to the topic of a channel.
type MayReturn<'a> = &'a (dyn Fn(&Queue) -> Result<(), String> + Sync);

/// A letter as it goes back.
struct Letter {
    /// Its id in the queue that holds it.
    id: MessageId,
    headers: HeaderBlock,
    body: Vec<u8>,
}

impl Queues {
    /// Say in a topic's row which queues get the dead letters of its channels. This may look at every topic of the mesh.
    pub fn name_holders(&self, row: &mut TopicRow) {
        let (view, policies) = (self.node.mesh.view(), self.node.broker.policies());
        let mut targets = None;
        for channel in row.channels.iter_mut().filter(|it| policies.has_move(&row.topic, &it.channel)) {
            let targets = targets.get_or_insert_with(|| {
                let mut all = view.topics();
                all.retain(|it| policies.dead_letter_sources(it.as_str()).next().is_some());
                all
            });
            let source = (row.topic.as_str(), channel.channel.as_str());
            let (header, value) = policies.mark_of(source.0, source.1);
            let mut holders = Vec::new();
            for topic in targets.iter().filter(|it| policies.moves_dead_letters(source, it.as_str())) {
                let mut names = view.lasting_channels(topic.as_str());
                names.retain(|it| policies.letters_moved_to(topic.as_str(), it.as_str()).is_some());
                holders.extend(names.into_iter().map(|name| Holder {
                    queue: format!("{topic}/{name}"),
                    only: format!("header:{header} = {value}"),
                }));
            }
            channel.moves_to = holders;
        }
    }

    /// Send the selected letters of a queue back to the channels in which they have died. Those in flight are left alone.
    ///
    /// # Errors
    /// The queue gets no dead letters, or a topic does not take them. What has gone back until then stays there.
    #[bruit_env::compiled_once]
    pub async fn return_letters(
        &self,
        reach: Reach,
        change: &Change,
        may_return: MayReturn<'_>,
    ) -> Result<Outcome, MessagesError> {
        let Target { topic, channel, selection } = &change.target;
        let policies = self.node.broker.policies();
        if channel.as_ref().is_none_or(|it| policies.letters_moved_to(topic.as_str(), it.as_str()).is_none())
        {
            return Err(MessagesError::Invalid("a channel cannot hand messages over to itself".to_owned()));
        }

        // Letters that die again would go round for ever.
        let end = self.node.broker.clock().wall() + 1;
        let mut peek = Peek { target: change.target.clone(), state: None, count: MESSAGES_MAX, filter: None };
        peek.target.selection.to_ms = Some(selection.to_ms.map_or(end, |to| to.min(end)));

        let mut outcome = Outcome { dry: change.dry, ..Outcome::default() };
        let (began, mut count, mut missing) = (Instant::now(), 0, Vec::new());
        // The pages overlap. These are the messages that may come again, with their times.
        let mut seen = BTreeMap::new();
        loop {
            let page = self.peek(reach, &peek).await?;
            add_missing(&mut missing, page.missing);
            let mut messages = Vec::from_iter(page.messages.into_iter().map(|it| it.value));
            let last_ms = messages.last().filter(|_| messages.len() == MESSAGES_MAX).map(published_ms);
            let next_ms = page.next_ms.or(last_ms);
            messages.retain(|it| seen.insert(it.id.clone(), published_ms(it)).is_none());

            for (source, letters) in self.by_source(change, &messages, &mut outcome.unreached) {
                may_return(&source).map_err(MessagesError::Forbidden)?;
                outcome.shared_with.extend(self.others_behind(&source));
                if !change.dry {
                    let due = |place: u64| match change.rate {
                        0 => Duration::ZERO,
                        rate => Duration::from_millis((count + place) * 1000 / rate),
                    };
                    self.publish_letters(&source, &letters, |place| {
                        due(place).saturating_sub(began.elapsed())
                    })
                    .await?;
                    let skipped =
                        change_everywhere(self, reach, &skip(change, &letters), Delays::All).await?;
                    add_missing(&mut missing, skipped.report.missing);
                }
                count += letters.len() as u64;
            }

            let Some(next_ms) = next_ms else { break };
            if messages.is_empty() && Some(next_ms) <= peek.target.selection.from_ms {
                outcome.next_ms = Some(next_ms);
                break;
            }
            seen.retain(|_, ms| *ms >= next_ms);
            peek.target.selection.from_ms = Some(next_ms);
        }
        outcome.report = Report { missing, ..Report::here(&self.node.mesh, count) };
        Ok(outcome)
    }

    /// Sort letters by the channel in which they have died. Those of no known channel are `strays`.
    fn by_source(
        &self,
        change: &Change,
        messages: &[Message],
        strays: &mut u64,
    ) -> BTreeMap<Queue, Vec<Letter>> {
        let (policies, mut sorted) = (self.node.broker.policies(), BTreeMap::<Queue, Vec<Letter>>::new());
        for message in messages.iter().filter(|it| it.state.as_deref() != Some("in-flight")) {
            let block = message.header_block();
            let source = policies.died_in(change.target.topic.as_str(), block.headers(), topic_of_sqs);
            let source = source.map(|(topic, channel)| Queue { topic, channel }).filter(|it| self.knows(it));
            let id = message.id.as_bytes().try_into().ok().and_then(MessageId::from_hex);
            match (source, id, message.bytes()) {
                (Some(source), Some(id), Some(body)) => {
                    let headers = unmarked(block.headers(), id, &source, &policies);
                    sorted.entry(source).or_default().push(Letter { id, headers, body });
                }
                _ => *strays += 1,
            }
        }
        sorted
    }

    /// The other channels and topics that get what is published for a channel.
    fn others_behind(&self, source: &Queue) -> BTreeSet<String> {
        let mut channels = self.node.mesh.view().lasting_channels(source.topic.as_str());
        channels.retain(|it| *it != source.channel && !is_dead_letter_channel(it));
        let channels = channels.iter().map(|channel| format!("{}/{channel}", source.topic));
        let policies = self.node.broker.policies();
        channels.chain(policies.downstream_of(&source.topic).into_iter().map(ToString::to_string)).collect()
    }

    /// Store letters in the topic of their `source`, each with the `delay` for its place among them.
    async fn publish_letters(
        &self,
        source: &Queue,
        letters: &[Letter],
        delay: impl Fn(u64) -> Duration,
    ) -> Result<(), MessagesError> {
        let contents = letters.iter().map(|it| Content { headers: it.headers.headers(), body: &it.body });
        let messages = Vec::from_iter(contents.zip((0..).map(delay)));
        let publisher = self.publisher(&source.topic).await.charged(Charge::Move);
        publisher.publish(&source.topic, PublishKind::Queue, messages.iter().copied()).await?;
        Ok(())
    }
}

fn published_ms(message: &Message) -> u64 {
    u64::try_from(message.timestamp / 1_000_000).unwrap_or(0)
}

/// The change that takes letters out of the queue of a redrive.
fn skip(redrive: &Change, letters: &[Letter]) -> Change {
    let selection = Selection { ids: Some(letters.iter().map(|it| it.id).collect()), ..Selection::default() };
    let target = Target { selection, ..redrive.target.clone() };
    Change { verb: Verb::Skip, target, out_of: None, rate: 0, create: false, dry: false }
}

/// The headers of a letter that goes back to its `source`.
fn unmarked(headers: Headers<'_>, id: MessageId, source: &Queue, policies: &Policies) -> HeaderBlock {
    // To AMQP it has come through the default exchange. Celery would send its retries to the dead-letter exchange otherwise.
    let queue = headers.get(AMQP_IS_DEAD).and_then(|_| policies.amqp_record(&source.to_string(), QUEUE));
    let key = queue.as_ref().and_then(|record| record.0.get(NAME));
    let route = if key.is_some() { &[EXCHANGE, ROUTING_KEY][..] } else { &[] };
    let mut block = headers.without(|name| {
        let mut replaced = MARKS.iter().chain(route).chain(&[DEAD_ID]);
        Gate::is_stamp(name) || replaced.any(|it| it.eq_ignore_ascii_case(name))
    });
    if let Some(key) = key {
        block.add_unchecked(ROUTING_KEY, key.as_bytes());
    }

    // A `dedupe`, there or behind a route, would take it for a repeat of its original. SQS has given a FIFO letter a new id.
    let has_new_id = headers.get(SQS_SOURCE).and(headers.get(SQS_DEDUPE)).is_some();
    let topic = source.topic.as_str();
    if policies.is_routed(topic) || (policies.dedupe(topic).is_some() && !has_new_id) {
        block.add_unchecked(DEAD_ID, id.to_string().as_bytes());
    }
    block
}

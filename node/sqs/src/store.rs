//! Stores messages: those of a standard queue at this node, and those of a FIFO queue at its [home](crate::home).

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use bruit_broker::{Gate, Refused};
use bruit_cluster::ask::NORMAL;
use bruit_gossip::{NodeId, View};
use bruit_queues::{Published, Publisher};
use bruit_wire::nsq::{Content, HeaderBlock, Headers, MessageView};
use ring::digest::{SHA256, digest};
use serde::{Deserialize, Deserializer, Serialize};
use tokio::time::{Instant, sleep};

use crate::{
    api::{Api, Inherited, Stored},
    content::DEDUPE,
    error::{Error, Kind, Result},
    home::{HOME, Home},
    name::{CHANNEL, QueueName},
    peers::{self, Question},
};

/// How long a send waits for its queue to have a home. A failover takes a few seconds, and SDKs give up sooner.
pub(crate) const HOME_WAIT: Duration = Duration::from_secs(10);
const RETRY: Duration = Duration::from_millis(100);

/// A message that is ready to be stored.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct Outgoing {
    pub(crate) header_block: Vec<u8>,
    pub(crate) body: Vec<u8>,
    pub(crate) delay: Duration,
}

/// Asks a FIFO queue's home to store messages.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct Accept {
    name: String,
    messages: Vec<Outgoing>,
}

/// Messages that are stored.
#[derive(Serialize, Deserialize)]
pub(crate) struct Accepted {
    pub(crate) stored: Vec<Stored>,
    /// How many nodes have them, if that is too few. It has to come last: 0.2.0 neither sends it nor reads that far.
    #[serde(deserialize_with = "if_sent")]
    pub(crate) too_few_copies: Option<usize>,
}

fn if_sent<'de, D: Deserializer<'de>>(rest: D) -> std::result::Result<Option<usize>, D::Error> {
    Ok(Option::deserialize(rest).unwrap_or_default())
}

/// Store messages as `OK` promises, and say where each one is. A repeat is where the first one is.
pub(crate) async fn store(api: &Api, name: &QueueName, messages: Vec<Outgoing>) -> Result<Accepted> {
    if name.is_fifo() {
        return Box::pin(store_at_home(api, name, Accept { name: name.to_string(), messages })).await;
    }
    let publisher = api.queues().publisher().await;
    api.check_still_there(name)?;
    Ok(publish(api, publisher, name, 1, &messages).await?)
}

/// The same on the thread of requests. Terms change in the background, so only there can none begin between the check of a FIFO
/// queue's home and its staging.
pub(crate) async fn store_sent(
    api: &Arc<Api>,
    name: &QueueName,
    messages: Vec<Outgoing>,
) -> Result<Accepted> {
    if !name.is_fifo() {
        return store(api, name, messages).await;
    }
    let (there, name) = (Arc::clone(api), name.clone());
    let storing = Box::pin(async move { store(&there, &name, messages).await });
    api.node().env.background.hand_over(storing).await.unwrap_or_else(|_| Err(between_homes()))
}

/// The home recognises repeats, so the messages can be sent again and again.
async fn store_at_home(api: &Api, name: &QueueName, question: Accept) -> Result<Accepted> {
    let deadline = Instant::now() + HOME_WAIT;
    loop {
        api.check_still_there(name)?;
        let outcome = match home_of(&api.node().mesh.view(), name.topic()) {
            Some(home) => peers::ask(api, home.node, &question, Kind::NoHome).await,
            None => Err(Kind::NoHome.because("This FIFO queue has no home node. Call CreateQueue for it.")),
        };
        match outcome {
            Err(error) if error.kind == Kind::NoHome && Instant::now() < deadline && !api.exit.is_told() => {
                sleep(RETRY).await
            }
            outcome => return outcome,
        }
    }
}

pub(crate) fn home_of(view: &View, topic: &str) -> Option<Home> {
    let is_home =
        |it: &&bruit_gossip::Policy| it.key == HOME && it.pattern.split_once('/') == Some((topic, CHANNEL));
    Home::parse(&view.policies_naming(topic).find(is_home)?.value)
}

impl Question for Accept {
    type Answer = Accepted;
    const PATH: &str = "/sqs/accept";
    const TIMEOUT: Duration = NORMAL;

    async fn answer(self, api: &Api) -> Result<Accepted> {
        let name = QueueName::parse(&self.name).ok_or_else(Error::no_queue)?;
        let term = own_term(api, &name)?;
        let inherited = inherited(api, &name, term).await?;
        let publisher = api.queues().publisher().await;
        if own_term(api, &name)? != term {
            return Err(between_homes());
        }

        let since_ms = api.node().env.wall_ms().saturating_sub(window_ms(api, &name));
        let earlier = Vec::from_iter(self.messages.iter().map(|message| {
            let known =
                inherited.as_ref()?.messages.get(&dedupe_hash(Headers::stored(&message.header_block))?);
            known.filter(|(_, sent_ms)| *sent_ms > since_ms).map(|(stored, _)| *stored)
        }));
        let new = self.messages.into_iter().zip(&earlier).filter(|(_, earlier)| earlier.is_none());
        let new = Vec::from_iter(new.map(|(message, _)| in_term(message, term)));

        let accepted = publish(api, publisher, &name, term, &new).await.map_err(refusal_at_home)?;
        let mut new = accepted.stored.into_iter();
        let stored = earlier.into_iter().filter_map(|earlier| earlier.or_else(|| new.next())).collect();
        Ok(Accepted { stored, too_few_copies: accepted.too_few_copies })
    }
}

/// The term in which this node is a queue's home, if it is.
fn own_term(api: &Api, name: &QueueName) -> Result<u64> {
    let node = api.node();
    // After a start, the saved policy may be from before a failover.
    let home = home_of(&node.mesh.view(), name.topic())
        .filter(|home| home.node == node.mesh.node_id() && node.mesh.has_settled());
    // The broker has to follow it too, or it would not hold the new term's messages back.
    let followed = node.broker.policies().text(name.topic(), CHANNEL, HOME).and_then(Home::parse);
    let terms = home.zip(followed).map(|(home, followed)| (home.term, followed.term));
    terms
        .filter(|(term, followed)| term == followed && api.knows(name))
        .map(|(term, _)| term)
        .ok_or_else(between_homes)
}

fn between_homes() -> Error {
    Kind::NoHome.because("This FIFO queue is moving to another node. Try again.")
}

/// A home that is drained or stops is about to be replaced.
fn refusal_at_home(refused: Refused) -> Error {
    if matches!(refused, Refused::Draining | Refused::Exiting) { between_homes() } else { refused.into() }
}

fn in_term(mut message: Outgoing, term: u64) -> Outgoing {
    if term > 1 {
        let mut block = HeaderBlock::default();
        block.add_unchecked(Gate::HEADER, term.to_string().as_bytes());
        message.header_block.extend_from_slice(block.headers().as_bytes());
    }
    message
}

async fn publish(
    api: &Api,
    publisher: Publisher<'_>,
    name: &QueueName,
    term: u64,
    messages: &[Outgoing],
) -> std::result::Result<Accepted, Refused> {
    let contents = messages
        .iter()
        .map(|it| (Content { headers: Headers::stored(&it.header_block), body: &it.body }, it.delay));
    let Published { ids, too_few_copies } =
        publisher.each(&name.queue.topic, &Vec::from_iter(contents)).await?;
    let owner = api.node().mesh.node_id();
    let stored = ids.into_iter().map(|sequence| Stored { owner, term, sequence }).collect();
    Ok(Accepted { stored, too_few_copies })
}

/// For how long a queue recognises repeats.
fn window_ms(api: &Api, name: &QueueName) -> u64 {
    api.node().broker.policies().dedupe(name.topic()).map_or(0, |dedupe| dedupe.within)
}

fn dedupe_hash(headers: Headers<'_>) -> Option<[u8; 32]> {
    digest(&SHA256, headers.get(DEDUPE)?).as_ref().try_into().ok()
}

/// What earlier homes have accepted lately. It is read from this node's copies, once in a term.
async fn inherited(api: &Api, name: &QueueName, term: u64) -> Result<Option<Arc<Inherited>>> {
    if term == 1 {
        return Ok(None);
    }
    let mut all = api.inherited.lock().await;
    if let Some(known) = all.get(name.topic()).filter(|known| known.term == term) {
        return Ok(Some(Arc::clone(known)));
    }

    let (broker, mut messages) = (&api.node().broker, BTreeMap::new());
    // The last copies of the former home may still be staged.
    broker.settled(broker.barrier()).await?;
    for part in broker.stored_parts(&name.queue.topic) {
        let owner = part.key().owner().map_or(api.node().mesh.node_id(), NodeId::new);
        let read = part.read_recent(window_ms(api, name), |frames| {
            messages.extend(frames.iter().filter_map(|(sequence, frame)| {
                let MessageView { headers, timestamp, .. } = MessageView::parse_frame(frame)?;
                let stored = Stored { owner, term: Gate::term_of(headers), sequence: *sequence };
                Some((
                    dedupe_hash(headers).filter(|_| stored.term < term)?,
                    (stored, timestamp.unsigned_abs() / 1_000_000),
                ))
            }));
        });
        read.await.map_err(|why| {
            Kind::ServiceUnavailable
                .because(format_args!("The queue's latest messages cannot be read: {why}"))
        })?;
    }
    let inherited =
        Arc::new(Inherited { term, until_ms: api.node().env.wall_ms() + window_ms(api, name), messages });
    all.insert(name.topic().to_owned(), Arc::clone(&inherited));
    Ok(Some(inherited))
}

#[cfg(test)]
mod tests {
    use serde::de::DeserializeOwned;

    use super::*;

    fn sent<T: DeserializeOwned>(answer: impl Serialize) -> T {
        let bytes = postcard::to_stdvec(&Result::Ok(answer)).unwrap();
        postcard::from_bytes::<Result<T>>(&bytes).unwrap().unwrap()
    }

    #[test]
    fn a_home_is_understood_by_nodes_with_and_without_the_count_of_copies() {
        let stored = vec![Stored { owner: NodeId::new(1), term: 2, sequence: 3 }];
        let from_older: Accepted = sent(&stored);
        assert_eq!((from_older.stored[0].sequence, from_older.too_few_copies), (3, None));

        let accepted = Accepted { stored, too_few_copies: Some(1) };
        assert_eq!(sent::<Vec<Stored>>(&accepted)[0].sequence, 3);
        assert_eq!(sent::<Accepted>(&accepted).too_few_copies, Some(1));
    }
}

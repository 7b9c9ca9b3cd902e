//! Stores messages, and has nodes of 0.2.0 take part in FIFO queues.
//!
//! A FIFO queue is a topic with a [home](bruit_homes). That release sends to the home with a question of its own, [`Accept`], and
//! understands no other way.

use std::time::Duration;

use bruit_broker::Charge;
use bruit_cluster::ask::NORMAL;
use bruit_gossip::NodeId;
use bruit_homes::{HOME_WAIT, Oldest, OldestTerms, Place};
use bruit_queues::PublishKind;
use bruit_wire::nsq::{Content, Headers};
use serde::{Deserialize, Deserializer, Serialize};
use tokio::time::{Instant, sleep};

use crate::{
    api::Api,
    error::{Error, Kind, Result},
    name::QueueName,
    peers::{self, Question},
};

const RETRY: Duration = Duration::from_millis(100);

/// A message that is ready to be stored.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct Outgoing {
    pub(crate) header_block: Vec<u8>,
    pub(crate) body: Vec<u8>,
    pub(crate) delay: Duration,
}

/// Where a message is stored.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub(crate) struct Stored {
    pub(crate) owner: NodeId,
    pub(crate) term: u64,
    pub(crate) sequence: u64,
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

/// A message's SequenceNumber: 20 digits that never fall, whichever node has numbered it.
pub(crate) fn sequence_number(term: u64, sequence: u64) -> String {
    format!("{term:05}{sequence:015}")
}

/// Store messages as `OK` promises, and say where each one is. A repeat is where the first one is.
pub(crate) async fn store(
    api: &Api,
    name: &QueueName,
    messages: Vec<Outgoing>,
    charge: Charge,
) -> Result<Accepted> {
    if name.is_fifo() {
        return Box::pin(store_at_home(api, name, Accept { name: name.to_string(), messages }, charge)).await;
    }
    publish(api, name, &messages, charge).await
}

/// The home recognises repeats, so the messages can be sent again and again.
async fn store_at_home(api: &Api, name: &QueueName, question: Accept, charge: Charge) -> Result<Accepted> {
    let deadline = Instant::now() + HOME_WAIT;
    loop {
        api.check_still_there(name)?;
        let outcome = match api.node().homes.older_home(&name.queue.topic) {
            Some(home) => peers::ask(api, home, &question, Kind::NoHome).await,
            None => publish(api, name, &question.messages, charge).await,
        };
        match outcome {
            Err(error) if error.kind == Kind::NoHome && Instant::now() < deadline && !api.exit.is_told() => {
                sleep(RETRY).await
            }
            outcome => return outcome,
        }
    }
}

async fn publish(api: &Api, name: &QueueName, messages: &[Outgoing], charge: Charge) -> Result<Accepted> {
    let (node, topic) = (api.node(), &name.queue.topic);
    let contents = messages
        .iter()
        .map(|it| (Content { headers: Headers::stored(&it.header_block), body: &it.body }, it.delay));
    let contents = Vec::from_iter(contents);
    let publisher = api.queues().publisher(topic).await.charged(charge);
    api.check_still_there(name)?;

    let kind = match name.is_fifo() {
        true if !node.broker.policies().asks_for_home(topic.as_str()) => {
            return Err(Kind::NoHome.because("This FIFO queue has no home node. Call CreateQueue for it."));
        }
        true => PublishKind::FifoQueue,
        false if contents.is_empty() => return Ok(Accepted { stored: Vec::new(), too_few_copies: None }),
        false => PublishKind::Queue,
    };
    match publisher.store(topic, kind, contents.iter().copied()).await {
        Ok(bruit_queues::Accepted { places, too_few_copies, .. }) => {
            let stored = places.into_iter().map(|Place { owner, term, sequence, .. }| Stored {
                owner,
                term,
                sequence,
            });
            Ok(Accepted { stored: stored.collect(), too_few_copies })
        }
        Err(_) if name.is_fifo() && node.homes.older_home(topic).is_some() => Err(between_homes()),
        Err(refused) => Err(api.check_still_there(name).err().unwrap_or_else(|| refused.into())),
    }
}

fn between_homes() -> Error {
    Kind::NoHome.because("This FIFO queue is moving to another node. Try again.")
}

impl Question for Accept {
    type Answer = Accepted;
    const PATH: &str = "/sqs/accept";
    const TIMEOUT: Duration = NORMAL;

    async fn answer(self, api: &Api) -> Result<Accepted> {
        let name = QueueName::parse(&self.name).ok_or_else(Error::no_queue)?;
        // The asker knows the queue. It tries again until it has found the home.
        let outcome = if api.knows(&name) {
            publish(api, &name, &self.messages, Charge::Publish).await
        } else {
            Err(between_homes())
        };
        outcome.map_err(|error| if api.exit.is_told() { between_homes() } else { error })
    }
}

impl Question for Oldest {
    type Answer = OldestTerms;
    const PATH: &str = Self::PATH;
    const TIMEOUT: Duration = NORMAL;

    async fn answer(self, api: &Api) -> Result<OldestTerms> {
        api.node().homes.oldest(self).await.map_err(|why| Kind::ServiceUnavailable.because(why))
    }
}

#[cfg(test)]
mod tests {
    use serde::de::DeserializeOwned;

    use super::*;

    fn sent<T: DeserializeOwned>(answer: impl Serialize) -> T {
        let bytes = postcard::to_vec(&Result::Ok(answer)).unwrap();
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

//! Stores messages. A FIFO queue is a topic with a [home](bruit_homes).

use std::time::Duration;

use bruit_broker::Charge;
use bruit_homes::HOME_WAIT;
use bruit_queues::{Accepted, PublishKind};
use bruit_wire::nsq::{Content, Headers};
use tokio::time::{Instant, sleep};

use crate::{
    api::Api,
    error::{Kind, Result},
    name::QueueName,
};

const RETRY: Duration = Duration::from_millis(100);

/// A message that is ready to be stored.
pub(crate) struct Outgoing {
    pub(crate) header_block: Vec<u8>,
    pub(crate) body: Vec<u8>,
    pub(crate) delay: Duration,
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
        return Box::pin(store_at_home(api, name, &messages, charge)).await;
    }
    publish(api, name, &messages, charge).await
}

/// The policy that gives a new queue its home may still be on its way to this node.
async fn store_at_home(
    api: &Api,
    name: &QueueName,
    messages: &[Outgoing],
    charge: Charge,
) -> Result<Accepted> {
    let deadline = Instant::now() + HOME_WAIT;
    loop {
        api.check_still_there(name)?;
        match publish(api, name, messages, charge).await {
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
    let publisher = api.queues().publisher(topic).await.charged(charge).measured();
    api.check_still_there(name)?;

    let kind = match name.is_fifo() {
        true if !node.broker.policies().asks_for_home(topic.as_str()) => {
            return Err(Kind::NoHome.because("This FIFO queue has no home node. Call CreateQueue for it."));
        }
        true => PublishKind::FifoQueue,
        false if contents.is_empty() => return Ok(Accepted::default()),
        false => PublishKind::Queue,
    };
    let stored = publisher.publish(topic, kind, contents.iter().copied()).await;
    stored.map_err(|refused| api.check_still_there(name).err().unwrap_or_else(|| refused.into()))
}

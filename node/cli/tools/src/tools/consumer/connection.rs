//! One subscription at one node.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use anyhow::{anyhow, bail};
use bruit_client::connection::{Connection, Received, Reply};
use bruit_wire::{ChannelName, TopicName, nsq};
use parking_lot::Mutex;
use tokio::{
    select,
    sync::mpsc,
    time::{Instant, timeout},
};

use super::{
    Answer, Message,
    pace::{Pace, READY_MAX},
};
use crate::client::{Introduction, TcpAddress, Unusable};

/// Factor by which unanswered messages may exceed the requested number. A message that times out no longer counts
/// at the node, but counts here until it is answered.
const OVERRUN_FACTOR: u64 = 4;
/// How long to wait for the node to confirm the end of the subscription.
const GRACE_PERIOD: Duration = Duration::from_secs(5);

/// What to tell the user of a topic, once a node has taken the subscription.
pub(super) type Remarks = Arc<Mutex<BTreeMap<TopicName, String>>>;

/// What all connections of a consumer share.
#[derive(Debug, Clone)]
pub(super) struct Shared {
    pub(super) channel: ChannelName,
    pub(super) introduction: Introduction,
    pub(super) messages: mpsc::UnboundedSender<Message>,
    pub(super) pace: Arc<Pace>,
    pub(super) remarks: Remarks,
    /// Whether a failed message pauses only its own topic.
    pub(super) pauses_by_topic: bool,
}

/// A connection's entry in [`Pace`], removed on drop.
struct PaceEntry<'a> {
    pace: &'a Pace,
    number: u64,
}

impl Drop for PaceEntry<'_> {
    fn drop(&mut self) {
        self.pace.leave(self.number);
    }
}

/// Consume `topic` from the node at `address` until the connection ends.
///
/// # Errors
/// Why the connection ended.
pub(super) async fn run(address: &TcpAddress, topic: &TopicName, shared: &Shared) -> anyhow::Result<()> {
    let mut client = shared.introduction.connect(address).await?;
    nsq::put_subscribe(client.out(), topic.as_str(), shared.channel.as_str());
    match client.next().await? {
        Reply::Ok => {}
        Reply::Error(text) => {
            return Err(Unusable::or_refusal(format!("the node refuses the subscription: {text}")));
        }
        other => bail!("the node responds to the subscription with {other:?}"),
    }
    let remark = shared.remarks.lock().remove(topic);
    remark.iter().for_each(|text| remark!("{text}"));
    let (answers, mut answered) = mpsc::unbounded_channel();
    let pace = &shared.pace;
    let group = shared.pauses_by_topic.then(|| topic.clone());
    let place = PaceEntry { pace, number: pace.join(group.clone()) };
    let (mut ready, mut in_flight, mut most) = (0, 0_u64, 0);
    let mut follow = |client: &mut Connection, most: &mut u64| {
        let share = pace.share(place.number).min(READY_MAX);
        if share != ready {
            nsq::put_ready(client.out(), share);
            // Messages that were allowed before may still arrive.
            *most = (*most).max(ready).max(share);
            ready = share;
        }
    };
    let mut renewal = shared.introduction.renewal();
    loop {
        let seen = pace.changes();
        follow(&mut client, &mut most);
        let answer_by = Instant::now() + client.msg_timeout / 2;
        while let Some(reply) = client.take()? {
            match reply {
                Reply::Message(Received { id, attempts, .. }) if pace.retries.gives_up(attempts) => {
                    let shown = id.escape_ascii();
                    remark!(
                        "bruit: message {shown} of {topic} is dropped at attempt {attempts}, as max_attempts says"
                    );
                    nsq::put_finish(client.out(), &id);
                }
                Reply::Message(Received { id, attempts, headers, body, .. }) => {
                    in_flight += 1;
                    if in_flight > OVERRUN_FACTOR * most {
                        bail!("the node delivers more than was asked for");
                    }
                    let (topic, answers, pace) = (topic.clone(), answers.clone(), Arc::clone(pace));
                    let group = group.clone();
                    let message =
                        Message { topic, headers, body, answer_by, id, attempts, answers, pace, group };
                    if shared.messages.send(message).is_err() {
                        return close(client, answered).await;
                    }
                }
                // The message timed out, and another consumer has it.
                Reply::Error(text) if is_harmless(&text) => remark!("bruit: {address}: {text}"),
                Reply::Error(text) => bail!("the node reports {text}"),
                Reply::Ok | Reply::CloseWait => bail!("the node sent an unexpected response: {reply:?}"),
            }
        }
        select! {
            biased;
            token = renewal.next() => client.renew_token(token),
            Some(answer) = answered.recv() => {
                // Lower RDY before finishing a message, or the node would deliver too much.
                follow(&mut client, &mut most);
                put(&mut client, answer, &mut in_flight);
                while let Ok(answer) = answered.try_recv() {
                    put(&mut client, answer, &mut in_flight);
                }
            }
            () = pace.changed_after(seen) => {}
            () = shared.messages.closed() => return close(client, answered).await,
            moved = client.progress() => moved?,
        }
    }
}

/// Send the pending answers, and wait until the node has seen them. Unanswered messages go back.
async fn close(mut client: Connection, mut answered: mpsc::UnboundedReceiver<Answer>) -> anyhow::Result<()> {
    while let Ok(answer) = answered.try_recv() {
        put(&mut client, answer, &mut 0);
    }
    let grace = timeout(GRACE_PERIOD, client.close());
    grace.await.map_err(|_| anyhow!("the node does not confirm that the messages are finished"))??;
    Ok(())
}

fn put(client: &mut Connection, answer: Answer, in_flight: &mut u64) {
    match answer {
        Answer::Finish(id) => nsq::put_finish(client.out(), &id),
        Answer::Reject(id, delay) => {
            // A server that does not know the last parameter ignores it.
            let parameters = format!(" {} dead\n", delay.as_millis());
            client.out().extend([&b"REQ "[..], &id, parameters.as_bytes()].concat());
        }
        Answer::Requeue(id, delay) => {
            nsq::put_requeue(client.out(), &id, u64::try_from(delay.as_millis()).unwrap_or(u64::MAX));
        }
    }
    *in_flight = in_flight.saturating_sub(1);
}

fn is_harmless(text: &str) -> bool {
    ["E_FIN_FAILED", "E_REQ_FAILED", "E_TOUCH_FAILED"].iter().any(|code| text.starts_with(code))
}

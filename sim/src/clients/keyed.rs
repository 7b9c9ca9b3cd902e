//! An errand with messages that have keys. Those of one key come one after the other, and a publish that repeats an earlier
//! one adds nothing.

use std::{
    cell::RefCell,
    collections::{BTreeMap, BTreeSet},
    io,
    time::Duration,
};

use bruit_machine::dice::Dice;
use bruit_sweep::Finding;
use bruit_wire::{MessageId, nsq};
use serde_json::{Value, json};
use tokio::{join, time::sleep};

use super::{alongside, errands::Errands};
use crate::client::Client;

const CHANNEL: &str = "one-by-one";

/// The messages have numbers, from 0.
const MESSAGES: u64 = 80;

/// Number of keys, which the messages take in turns.
const KEYS: u64 = 5;

/// What happened to the messages.
#[derive(Default)]
struct Ledger {
    /// The id with which each of them came first.
    ids: RefCell<BTreeMap<u64, MessageId>>,
    /// Those for which a consumer was about to send a FIN.
    finished: RefCell<BTreeSet<u64>>,
    findings: RefCell<Vec<Finding>>,
}

impl Ledger {
    fn arrived(&self, number: u64, id: MessageId) {
        let first = *self.ids.borrow_mut().entry(number).or_insert(id);
        if first != id {
            let text = format!("message {number} was published again and came as {first:?} and as {id:?}");
            self.findings.borrow_mut().push(Finding::new("I31", text));
        }
        let finished = self.finished.borrow();
        let mut earlier = (number % KEYS..number).step_by(KEYS as usize);
        if let Some(earlier) = earlier.find(|earlier| !finished.contains(earlier)) {
            let text =
                format!("message {number} came before {earlier}, which has the same key, was finished");
            self.findings.borrow_mut().push(Finding::new("I30", text));
        }
    }
}

impl Errands {
    /// I30, I31: publish messages with keys to `node`, some of them several times, and consume them on both nodes.
    pub(super) async fn repeat_keys(
        &self,
        topic: &str,
        [node, elsewhere]: [usize; 2],
        dice: Dice,
    ) -> Result<(), Finding> {
        self.post(&format!("/policies/set?pattern={topic}/*&key=order&value=by%20json:/key"), node).await?;
        self.post(&format!("/policies/set?pattern={topic}&key=dedupe&value=1h%20by%20json:/number"), node)
            .await?;
        // The node has to hear of its policies before it gets messages.
        sleep(Duration::from_millis(500)).await;
        self.create(topic, CHANNEL, node).await?;
        let ledger = Ledger::default();
        let consumer = async |label, at| {
            let mut dice = dice.fork(label);
            self.consume([topic, CHANNEL], at, async |client| answer(client, &ledger, &mut dice).await).await;
        };
        let consumers = async { join!(consumer(0, node), consumer(1, elsewhere), consumer(2, node)) };
        let finished = alongside(consumers, self.publish_keyed(topic, node, &ledger, dice.clone())).await;
        ledger.findings.take().into_iter().for_each(|finding| self.report(finding));
        finished
    }

    /// Publish all messages, and wait until they are finished.
    async fn publish_keyed(
        &self,
        topic: &str,
        node: usize,
        ledger: &Ledger,
        mut dice: Dice,
    ) -> Result<(), Finding> {
        let what = format!("{} does not take a message for {topic}", self.host(node));
        for number in 0..MESSAGES {
            // Repeat an earlier one, alone or together with the new one.
            let earlier = dice.below(number + 1);
            let commands = match dice.below(5) {
                0 => vec![vec![earlier], vec![number]],
                1 => vec![vec![earlier, number, number]],
                _ => vec![vec![number]],
            };
            for numbers in commands {
                self.keep_trying(&what, async || self.publish_numbers(topic, &numbers, node).await).await?;
            }
            sleep(dice.millis(0, 100)).await;
        }
        let all_finished = async || match ledger.finished.borrow().len() as u64 {
            MESSAGES => Ok(()),
            some => Err(io::Error::other(format!("{some} of {MESSAGES}"))),
        };
        let finished =
            self.keep_trying(&format!("the messages of {topic} are not all finished"), all_finished).await;
        // A message that was added by mistake may still come.
        sleep(Duration::from_secs(1)).await;
        finished
    }

    async fn publish_numbers(&self, topic: &str, numbers: &[u64], node: usize) -> io::Result<()> {
        let body = |number: &u64| json!({ "key": number % KEYS, "number": number }).to_string().into_bytes();
        let bodies: Vec<Vec<u8>> = numbers.iter().map(body).collect();
        let put = |out: &mut Vec<u8>| match bodies.as_slice() {
            [one] => nsq::put_publish(out, topic, one),
            all => nsq::put_multi_publish(out, topic, all.iter().map(Vec::as_slice)),
        };
        self.ask(node, put).await.map(drop)
    }
}

/// Finish each message or make trouble, until an error ends the connection.
async fn answer(mut client: Client, ledger: &Ledger, dice: &mut Dice) -> io::Result<()> {
    loop {
        let Some(message) = client.message().await? else { continue };
        let (id, body) = (message.id.to_hex(), serde_json::from_slice::<Value>(&message.body)?);
        let number = body["number"].as_u64().ok_or(io::ErrorKind::InvalidData)?;
        ledger.arrived(number, message.id);
        sleep(dice.millis(0, 20)).await;
        match dice.below(100) {
            0..10 => client.tell(|out| nsq::put_requeue(out, &id, 0)).await?,
            10..20 => client.tell(|out| nsq::put_requeue(out, &id, dice.between(1, 400))).await?,
            20..23 => return Err(io::ErrorKind::ConnectionAborted.into()),
            // The time of the message runs out.
            23 => {}
            _ => {
                ledger.finished.borrow_mut().insert(number);
                client.tell(|out| nsq::put_finish(out, &id)).await?;
            }
        }
    }
}

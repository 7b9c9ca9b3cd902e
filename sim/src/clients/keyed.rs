//! An errand with messages that have keys. Those of one key come one after the other, and a publish that repeats an earlier
//! one adds nothing.

use std::{
    cell::{Cell, RefCell},
    collections::{BTreeMap, BTreeSet},
    io,
    rc::Rc,
    time::Duration,
};

use bruit_wire::{
    MessageId,
    nsq::{self, FrameType, MessageView},
};
use serde_json::{Value, json};
use tokio::{
    task::spawn_local,
    time::{sleep, timeout},
};

use super::{
    TIMEOUT,
    errands::{Errands, IDENTIFY, SILENCE},
};
use crate::{check::Finding, client::Client, dice::Dice};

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
    over: Cell<bool>,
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
        self: &Rc<Self>,
        topic: &str,
        [node, elsewhere]: [usize; 2],
        mut dice: Dice,
    ) -> Result<(), Finding> {
        self.post(&format!("/policies/set?pattern={topic}/*&key=order&value=by%20json:/key"), node).await?;
        self.post(&format!("/policies/set?pattern={topic}&key=dedupe&value=1h%20by%20json:/number"), node)
            .await?;
        // The node has to hear of its policies before it gets messages.
        sleep(Duration::from_millis(500)).await;
        self.post(&format!("/topic/create?topic={topic}"), node).await?;
        self.post(&format!("/channel/create?topic={topic}&channel={CHANNEL}"), node).await?;
        let ledger = Rc::new(Ledger::default());
        for (label, at) in (0..).zip([node, elsewhere, node]) {
            let (errands, topic, ledger) = (self.clone(), topic.to_owned(), ledger.clone());
            let dice = dice.fork(label);
            spawn_local(async move { errands.answer_until(&topic, at, &ledger, dice).await });
        }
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
                self.insist(&what, async || self.publish_numbers(topic, &numbers, node).await).await?;
            }
            sleep(dice.millis(0, 100)).await;
        }
        let all_finished = async || match ledger.finished.borrow().len() as u64 {
            MESSAGES => Ok(()),
            some => Err(io::Error::other(format!("{some} of {MESSAGES}"))),
        };
        let finished =
            self.insist(&format!("the messages of {topic} are not all finished"), all_finished).await;
        // A message that was added by mistake may still come.
        sleep(Duration::from_secs(1)).await;
        ledger.over.set(true);
        ledger.findings.take().into_iter().for_each(|finding| self.report(finding));
        finished
    }

    async fn publish_numbers(&self, topic: &str, numbers: &[u64], node: usize) -> io::Result<()> {
        let body = |number: &u64| json!({ "key": number % KEYS, "number": number }).to_string().into_bytes();
        let bodies: Vec<Vec<u8>> = numbers.iter().map(body).collect();
        let mut client = Client::connect(self.host(node), TIMEOUT, IDENTIFY).await?;
        let mut out = Vec::new();
        match bodies.as_slice() {
            [one] => nsq::put_publish(&mut out, topic, one),
            all => nsq::put_multi_publish(&mut out, topic, all.iter().map(Vec::as_slice)),
        }
        client.send(&out).await?;
        client.ok().await
    }

    async fn answer_until(&self, topic: &str, node: usize, ledger: &Ledger, mut dice: Dice) {
        while !ledger.over.get() {
            if let Ok(mut client) = self.subscribe(topic, CHANNEL, node).await {
                while !ledger.over.get() && answer(&mut client, ledger, &mut dice).await.is_ok() {}
            }
            sleep(Duration::from_millis(50)).await;
        }
    }
}

/// Take the next message, and finish it or make trouble. An error ends the connection.
async fn answer(client: &mut Client, ledger: &Ledger, dice: &mut Dice) -> io::Result<()> {
    let frame = timeout(SILENCE, client.frame()).await;
    let (kind, payload) = frame.unwrap_or(Err(io::ErrorKind::TimedOut.into()))?;
    let mut out = Vec::new();
    if kind != FrameType::Message {
        nsq::put_nop(&mut out);
        return client.send(&out).await;
    }
    let view = MessageView::parse_payload(&payload).ok_or(io::ErrorKind::InvalidData)?;
    let id = MessageId::from_hex(view.id).ok_or(io::ErrorKind::InvalidData)?;
    let body: Value = serde_json::from_slice(view.body)?;
    let number = body["number"].as_u64().ok_or(io::ErrorKind::InvalidData)?;
    ledger.arrived(number, id);
    sleep(dice.millis(0, 20)).await;
    match dice.below(100) {
        0..10 => nsq::put_requeue(&mut out, view.id, 0),
        10..20 => nsq::put_requeue(&mut out, view.id, dice.between(1, 400)),
        20..23 => return Err(io::ErrorKind::ConnectionAborted.into()),
        // The time of the message runs out.
        23 => return Ok(()),
        _ => {
            ledger.finished.borrow_mut().insert(number);
            nsq::put_finish(&mut out, view.id);
        }
    }
    client.send(&out).await
}

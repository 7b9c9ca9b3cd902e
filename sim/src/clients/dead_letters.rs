//! An errand about policies: messages fail and grow old, and each of them is finished or a dead letter in the end.

use std::{
    cell::{Cell, RefCell},
    collections::{BTreeMap, BTreeSet},
    io,
    rc::Rc,
    time::Duration,
};

use bruit_wire::nsq::{self, FrameType};
use serde_json::Value;
use tokio::{
    task::spawn_local,
    time::{Instant, sleep, timeout},
};

use super::{
    TIMEOUT,
    errands::{Errands, take},
    sums::Sums,
};
use crate::{
    body::Key,
    check::Finding,
    client::{Client, Message, get_json},
    dice::Dice,
};

/// The channel whose consumer fails, and that of its dead letters.
const WORK: &str = "work";
const DEAD_LETTERS: &str = "work.dead";
/// How old a message may be, and how much later it may arrive.
const EXPIRE: Duration = Duration::from_secs(2);
const LATE: Duration = Duration::from_millis(200);
/// How long after the faults all nodes may take to have the same policies, or to serve all letters.
const SETTLED_WITHIN: Duration = Duration::from_secs(20);

/// What became of the messages.
#[derive(Default)]
struct Fates {
    /// When each was acknowledged.
    acknowledged: RefCell<BTreeMap<Key, Instant>>,
    /// Those that a consumer finished, or found among the dead letters.
    ended: RefCell<BTreeSet<Key>>,
    /// One that was delivered although it was too old, and how old it was.
    too_old: Cell<Option<(Key, Duration)>>,
    over: Cell<bool>,
}

impl Errands {
    /// I28, I32, I33 and I35: set policies through one node, and have a consumer of another fail while messages come in.
    pub(super) async fn dead_letters(
        self: &Rc<Self>,
        topic: &str,
        [node, through]: [usize; 2],
        mut dice: Dice,
    ) -> Result<(), Finding> {
        for policy in ["max-attempts&value=2", "expire&value=2s+dead"] {
            self.post(&format!("/policies/set?pattern={topic}/{WORK}&key={policy}"), through).await?;
        }
        let knows = async || match policies(self.host(node)).await?.matches(topic).count() {
            2 => Ok(()),
            _ => Err(io::ErrorKind::NotFound.into()),
        };
        self.insist(&format!("{} does not hear of the policies", self.host(node)), knows).await?;
        self.post(&format!("/topic/create?topic={topic}"), node).await?;
        self.post(&format!("/channel/create?topic={topic}&channel={WORK}"), node).await?;
        let fates = Rc::new(Fates::default());
        let (errands, name, of_task) = (self.clone(), topic.to_owned(), fates.clone());
        spawn_local(async move { errands.write_until(&name, node, &of_task).await });
        let (errands, name, of_task, own) = (self.clone(), topic.to_owned(), fates.clone(), dice.fork(1));
        // Where nodes have links, a consumer may be anywhere.
        let places = if self.has_relays() { [node, through] } else { [node; 2] };
        spawn_local(async move { errands.fail_until(&name, places, &of_task, own).await });
        let mut sums = Sums::default();
        while !self.is_healed() {
            sums.look(self, topic, node).await?;
            // Others change meanwhile, also while the nodes cannot reach each other.
            let value = dice.between(1, 9);
            let _ =
                self.post(&format!("/policies/set?pattern={topic}&key=keep&value={value}h"), through).await;
            sleep(dice.millis(100, 1_500)).await;
        }
        self.agree_on_policies().await?;
        fates.over.set(true);
        self.read_dead_letters(topic, node, &fates).await?;
        sums.look(self, topic, node).await
    }

    async fn write_until(&self, topic: &str, node: usize, fates: &Fates) {
        while !fates.over.get() {
            if let Ok(key) = self.publish_once(topic, node).await {
                fates.acknowledged.borrow_mut().insert(key, Instant::now());
            }
            sleep(Duration::from_millis(30)).await;
        }
    }

    async fn fail_until(&self, topic: &str, places: [usize; 2], fates: &Fates, mut dice: Dice) {
        while !fates.over.get() {
            let node = places[dice.index(2)];
            if let Ok(mut client) = self.subscribe(topic, WORK, node).await {
                let until = Instant::now() + dice.millis(50, 5_000);
                // A link that is cut may bring messages late.
                let is_direct = places[0] == places[1];
                while Instant::now() < until && fail(&mut client, fates, is_direct, &mut dice).await.is_ok() {
                }
            }
            sleep(dice.millis(10, 1_000)).await;
        }
    }

    /// Finish all dead letters until none is missing. What was left in the channel dies of age.
    async fn read_dead_letters(&self, topic: &str, node: usize, fates: &Fates) -> Result<(), Finding> {
        let deadline = Instant::now() + SETTLED_WITHIN;
        let missing = || -> Vec<Key> {
            let ended = fates.ended.borrow();
            fates.acknowledged.borrow().keys().filter(|key| !ended.contains(key)).copied().collect()
        };
        while !missing().is_empty() && Instant::now() < deadline {
            if let Ok(mut client) = self.subscribe(topic, DEAD_LETTERS, node).await {
                while !missing().is_empty()
                    && Instant::now() < deadline
                    && let Ok(key) = take(&mut client).await
                {
                    fates.ended.borrow_mut().extend(key);
                }
            }
            sleep(Duration::from_millis(50)).await;
        }
        let count = fates.acknowledged.borrow().len();
        self.note(format!("{topic} had {count} messages"));
        if let Some((key, age)) = fates.too_old.get() {
            let text = format!("message {key} came to {topic}/{WORK} when it was {age:?} old");
            return Err(Finding::new("I33", text));
        }
        let missing = missing();
        if missing.is_empty() {
            return Ok(());
        }
        let text = format!("{missing:?} of {topic} were neither finished nor are they dead letters");
        Err(Finding::new("I28", text))
    }

    async fn agree_on_policies(&self) -> Result<(), Finding> {
        let deadline = Instant::now() + SETTLED_WITHIN;
        loop {
            let mut found = BTreeMap::new();
            for host in self.hosts() {
                found.insert(host, policies(host).await.unwrap_or_else(|error| error.to_string()));
            }
            let distinct: BTreeSet<&String> = found.values().collect();
            if distinct.len() == 1 {
                return Ok(());
            }
            if Instant::now() > deadline {
                return Err(Finding::new("I32", format!("nodes have different policies: {found:?}")));
            }
            sleep(Duration::from_millis(200)).await;
        }
    }
}

/// Take a message, and finish it, requeue it, or leave it unanswered.
async fn fail(client: &mut Client, fates: &Fates, is_direct: bool, dice: &mut Dice) -> io::Result<()> {
    let Ok(frame) = timeout(Duration::from_secs(1), client.frame()).await else { return Ok(()) };
    let (kind, payload) = frame?;
    let mut out = Vec::new();
    if kind != FrameType::Message {
        nsq::put_nop(&mut out);
        return client.send(&out).await;
    }
    let message = Message::read(&payload)?;
    let key = message.key.ok_or(io::ErrorKind::InvalidData)?;
    let age = fates.acknowledged.borrow().get(&key).map(Instant::elapsed);
    if let Some(age) = age.filter(|age| is_direct && *age > EXPIRE + LATE) {
        fates.too_old.set(Some((key, age)));
    }
    match dice.below(10) {
        0..4 => {
            nsq::put_finish(&mut out, &message.id.to_hex());
            fates.ended.borrow_mut().insert(key);
        }
        4..8 => nsq::put_requeue(&mut out, &message.id.to_hex(), 0),
        _ => return Ok(()),
    }
    client.send(&out).await
}

/// The policies as a node tells them.
pub(super) async fn policies(host: &str) -> io::Result<String> {
    let document: Value = get_json(host, "/policies", TIMEOUT).await?;
    Ok(document["policies"].to_string())
}

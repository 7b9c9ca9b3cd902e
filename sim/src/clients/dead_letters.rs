//! An errand about policies: messages fail and grow old, and each of them is finished or a dead letter in the end.

use std::{
    cell::{Cell, RefCell},
    collections::{BTreeMap, BTreeSet},
    io,
    time::Duration,
};

use bruit_machine::dice::Dice;
use bruit_sweep::Finding;
use bruit_wire::nsq;
use tokio::time::{Instant, sleep, timeout};

use super::{alongside, errands::Errands, requests::Acknowledged, retry, sums::Sums};
use crate::{
    body::{self, Key},
    client::{Client, get_json},
};

/// The channel whose consumer fails, and that of its dead letters.
const WORK: &str = "work";
const DEAD_LETTERS: &str = "work.dead";
/// How old a message may be, and how much later it may arrive.
const EXPIRE: Duration = Duration::from_secs(2);
const LATE: Duration = Duration::from_millis(200);
/// How long after the faults all nodes may take to have the same policies, or to serve all dead letters.
const SETTLED_WITHIN: Duration = Duration::from_secs(20);

/// What became of the messages.
#[derive(Default)]
struct Fates {
    acknowledged: Acknowledged,
    /// Those that a consumer finished.
    finished: RefCell<BTreeSet<Key>>,
    /// One that was delivered although it was too old, and how old it was.
    too_old: Cell<Option<(Key, Duration)>>,
}

impl Errands {
    /// I28, I32, I33 and I35: set policies through one node, and have a consumer of another fail while messages come in.
    pub(super) async fn dead_letters(
        &self,
        topic: &str,
        [node, through]: [usize; 2],
        mut dice: Dice,
    ) -> Result<(), Finding> {
        for policy in ["max-attempts&value=2", "expire&value=2s+dead"] {
            self.post(&format!("/policies/set?pattern={topic}/{WORK}&key={policy}"), through).await?;
        }
        self.until(node, "/policies", |known| known["policies"].to_string().matches(topic).count() == 2)
            .await?;
        self.create(topic, WORK, node).await?;
        let (fates, own, mut sums) = (Fates::default(), dice.fork(1), Sums::default());
        // Where nodes have links, a consumer may be anywhere.
        let places = if self.has_relays() { [node, through] } else { [node; 2] };
        let producer = self.produce(topic, node, 30, &fates.acknowledged);
        let clients = alongside(producer, self.keep_failing(topic, places, &fates, own));
        let operator = async {
            while !self.is_healed() {
                sums.look(self, topic, node).await?;
                // Others change meanwhile, also while the nodes cannot reach each other.
                let keep = format!("/policies/set?pattern={topic}&key=keep&value={}h", dice.between(1, 9));
                let _ = self.post(&keep, through).await;
                sleep(dice.millis(100, 1_500)).await;
            }
            self.agree_on_policies().await
        };
        alongside(clients, operator).await?;
        let acknowledged: BTreeSet<Key> = fates.acknowledged.take().into_keys().collect();
        self.note(format!("{topic} had {} messages", acknowledged.len()));
        let too_old = fates.too_old.get();
        ensure!(too_old.is_none(), "I33", "a message came to {topic}/{WORK} too old: {too_old:?}");
        // What was left in the channel dies of age.
        let unfinished = &acknowledged - &fates.finished.take();
        self.expect("I28", [topic, DEAD_LETTERS], node, unfinished, SETTLED_WITHIN).await?;
        sums.look(self, topic, node).await
    }

    async fn keep_failing(&self, topic: &str, places: [usize; 2], fates: &Fates, mut dice: Dice) {
        loop {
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

    async fn agree_on_policies(&self) -> Result<(), Finding> {
        let compare = async || {
            let mut found = BTreeMap::new();
            for host in self.hosts() {
                let policies = get_json(host, "/policies").await.map(|known| known["policies"].to_string());
                found.insert(host, policies.unwrap_or_else(|error| error.to_string()));
            }
            let distinct: BTreeSet<&String> = found.values().collect();
            ensure!(distinct.len() == 1, "I32", "nodes have different policies: {found:?}");
            Ok(())
        };
        retry(Instant::now() + SETTLED_WITHIN, 200, compare).await
    }
}

/// Take a message, and finish it, requeue it, or leave it unanswered.
async fn fail(client: &mut Client, fates: &Fates, is_direct: bool, dice: &mut Dice) -> io::Result<()> {
    let next = timeout(Duration::from_secs(1), client.message()).await.unwrap_or(Ok(None));
    let Some(message) = next? else { return Ok(()) };
    let key = body::read(&message.body).ok_or(io::ErrorKind::InvalidData)?;
    let age = fates.acknowledged.borrow().get(&key).map(Instant::elapsed);
    if let Some(age) = age.filter(|age| is_direct && *age > EXPIRE + LATE) {
        fates.too_old.set(Some((key, age)));
    }
    match dice.below(10) {
        0..4 => {
            fates.finished.borrow_mut().insert(key);
            client.tell(|out| nsq::put_finish(out, &message.id.to_hex())).await
        }
        4..8 => client.tell(|out| nsq::put_requeue(out, &message.id.to_hex(), 0)).await,
        _ => Ok(()),
    }
}

//! A worker's answers, at any node.
//!
//! A lease is first with the node that has issued it. Once that node or the message's owner has stopped, it is detached, and
//! with whoever serves the message. So an answer looks for it in this order, again and again while it is between the two:
//!
//! ```text
//!  this node --> the issuer --> the owner and its replicas --> wait a moment, for at most PATIENCE
//! ```
//!
//! **Invariant:** [`Fate::Done`] is said only after the node that serves the message has acted and written that down, and
//! a lease is called over only by a node that knows it to be. Silence is never taken for either.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use bruit_cluster::ask::{Missing, NORMAL, Request, Who};
use bruit_delivery::queue::leases::{Delivery, Found, Outcome};
use bruit_env::Backoff;
use bruit_fetch::escaped;
use bruit_gossip::{Member, NodeId, View};
use bruit_wire::{TopicKey, WallMs};
use serde::{Deserialize, Serialize};
use tokio::{
    join,
    time::{Instant, sleep},
};

use crate::{Pulls, Queue, Via, receipt::Receipt};

/// How long an answer waits for somebody to serve its message. A replica takes over from a stopped owner within seven seconds.
pub const PATIENCE: Duration = Duration::from_secs(9);
/// How long an issuer waits for an owner to confirm. A node that has passed the answer on waits twice as long.
const CONFIRMATION: Duration = Duration::from_millis(1_500);
const BACKOFF: Backoff = Backoff::millis(20, 250);
/// Most receipts in a request to another node.
const BATCH_MAX: usize = 100;

/// What has become of an answer. Where nodes say different things, the later variant counts.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Fate {
    /// The node knows nothing of the message.
    Unknown,
    /// The message is stored, but nobody could act on it.
    Unserved,
    /// The issuer has sent the answer on, and has no confirmation.
    Sent,
    /// The lease has ended, and the message waits or was delivered again.
    Over,
    /// The message was finished before.
    Finished,
    Done,
}

/// One answer for several messages.
#[derive(Debug, Clone, Copy)]
pub struct Answer<'a> {
    pub queue: &'a Queue,
    pub via: Via,
    pub outcome: Outcome,
    /// Whether it also counts after the lease has ended, as long as nobody else has the message.
    pub takes_late: bool,
}

/// What has become of the answers for some receipts.
#[derive(Debug)]
pub struct Answered {
    /// In the order of the receipts.
    pub fates: Vec<Fate>,
    /// Why some are not [final](Fate::is_final).
    pub unreached: Option<Unreached>,
}

/// An answer has reached nobody who serves its message. It may be sent again.
#[derive(Debug, Clone, thiserror::Error)]
#[error("{0}: try again")]
pub struct Unreached(String);

/// What a node says to a worker, or to a node that passes receipts on.
#[derive(Debug, Serialize, Deserialize)]
pub struct Settled {
    /// How many receipts were acted on.
    pub done: usize,
    /// The others. To a worker, they hold no message any more.
    pub expired: Vec<String>,
    /// Only between nodes: why nothing was done for each of those.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub fates: Vec<Fate>,
}

impl Fate {
    /// Whether sending the answer again would change nothing.
    pub const fn is_final(self) -> bool {
        matches!(self, Self::Over | Self::Finished | Self::Done)
    }
}

impl<'a> Answer<'a> {
    /// An answer that counts late only if it finishes the message: its work is done.
    pub fn new(queue: &'a Queue, via: Via, outcome: Outcome) -> Self {
        Self { queue, via, outcome, takes_late: outcome == Outcome::Finish }
    }

    /// The path and the query with which another node is asked.
    fn request(&self, receipts: &[String]) -> (&'static str, String) {
        let delay = |ms: u64| if ms > 0 { format!("&delay={ms}ms") } else { String::new() };
        let (path, mut more) = match self.outcome {
            Outcome::Finish => ("/ack", String::new()),
            Outcome::Unseen => ("/nack", "&unseen=true".to_owned()),
            Outcome::Postpone { delay: ms } => ("/nack", format!("&unseen=true{}", delay(ms.into()))),
            Outcome::Requeue { delay: ms } => ("/nack", delay(ms)),
            Outcome::Reject { or_delay } => ("/nack", format!("&dead=true{}", delay(or_delay))),
            Outcome::Extend { lease } => ("/extend", format!("&lease={lease}ms")),
        };
        if self.takes_late != (self.outcome == Outcome::Finish) {
            more += &format!("&late={}", self.takes_late);
        }
        let (topic, channel) = (escaped(self.queue.topic.as_str()), escaped(self.queue.channel.as_str()));
        (path, format!("topic={topic}&channel={channel}&receipt={}{more}", receipts.join(",")))
    }
}

/// Has another node answer for receipts.
struct SettleRequest<'a> {
    answer: Answer<'a>,
    receipts: &'a [String],
}

impl Request for SettleRequest<'_> {
    type Response = Settled;
    const METHOD: &'static str = "POST";

    fn target(&self) -> (impl AsRef<str> + Send, String) {
        self.answer.request(self.receipts)
    }
}

impl Answered {
    /// The fates, if all are final.
    ///
    /// # Errors
    /// Some answer has reached nobody who serves its message.
    pub fn whole(self) -> Result<Vec<Fate>, Unreached> {
        self.unreached.map_or(Ok(self.fates), Err)
    }
}

impl Settled {
    pub fn of(queue: &Queue, receipts: &[Receipt], fates: &[Fate]) -> Self {
        let left = receipts.iter().zip(fates).filter(|(_, fate)| **fate != Fate::Done);
        let (expired, fates): (Vec<_>, Vec<_>) =
            left.map(|(receipt, fate)| (receipt.to_text(queue), *fate)).unzip();
        Self { done: receipts.len() - expired.len(), expired, fates }
    }

    fn fate_of(&self, receipt: &String) -> Fate {
        let place = self.expired.iter().position(|expired| expired == receipt);
        place.map_or(Fate::Done, |place| self.fates.get(place).copied().unwrap_or(Fate::Unknown))
    }
}

/// One attempt to reach the leases of some receipts.
struct Round {
    fates: BTreeMap<Receipt, Fate>,
    /// Those that were [`Fate::Sent`] at some point. A server that is asked afterwards may tell of that very answer.
    sent: BTreeSet<Receipt>,
    /// The nodes that did not answer.
    silent: Vec<Missing>,
}

impl Round {
    /// Begin with what has become of `receipts` at this node.
    fn new(receipts: &[Receipt], here: Vec<Fate>) -> Self {
        let mut round = Self { fates: BTreeMap::new(), sent: BTreeSet::new(), silent: Vec::new() };
        receipts.iter().zip(here).for_each(|(receipt, fate)| round.hear(*receipt, fate));
        round
    }

    /// Note what one node says of a receipt.
    fn hear(&mut self, receipt: Receipt, fate: Fate) {
        self.fates.entry(receipt).and_modify(|known| *known = fate.max(*known)).or_insert(fate);
        if fate == Fate::Sent {
            self.sent.insert(receipt);
        }
    }

    /// The receipts that another node may still act on.
    fn open(&self) -> Vec<Receipt> {
        self.fates.iter().filter(|(_, fate)| **fate != Fate::Done).map(|(receipt, _)| *receipt).collect()
    }

    /// What is known of a receipt, now that everybody was asked. A node that has yet to meet its mesh, or has left it, does
    /// not know all members.
    fn conclude(&self, receipt: &Receipt, queue: &Queue, view: &View, knows_all: bool) -> Fate {
        let is_silent = |node| self.silent.iter().any(|missing| missing.at.node == node);
        let is_gone = || {
            let is_retired = view.member(receipt.owner).is_none() && self.silent.is_empty();
            let is_lost = queue.topic.is_ephemeral() && !view.serves_itself(receipt.owner);
            is_retired || is_lost || view.channel_was_deleted(queue.topic.as_str(), queue.channel.as_str())
        };
        match self.fates[receipt] {
            // The lease may have ended by this very answer, and only the issuer knows.
            Fate::Over if is_silent(receipt.issuer) => Fate::Unserved,
            Fate::Unknown if knows_all && is_gone() => Fate::Finished,
            // No replica inherits the leases of such a channel, and waiting would keep the worker from all other messages.
            Fate::Unknown | Fate::Unserved
                if knows_all && queue.channel.is_ephemeral() && !view.serves_itself(receipt.owner) =>
            {
                Fate::Over
            }
            fate => fate,
        }
    }
}

impl Pulls {
    /// Answer for messages, wherever they are. Wait while nobody serves one of them, as in the restart of its owner.
    pub async fn answer(&self, answer: Answer<'_>, receipts: &[Receipt]) -> Answered {
        let until = Instant::now() + PATIENCE;
        let mut distinct = receipts.to_vec();
        distinct.sort_unstable();
        distinct.dedup();
        let here = self.answer_here(answer, &distinct).await;
        if here.iter().all(|fate| *fate == Fate::Done) {
            return Answered { fates: vec![Fate::Done; receipts.len()], unreached: None };
        }
        self.answer_elsewhere(answer, receipts, Round::new(&distinct, here), until).await
    }

    /// Go on with a first `round` that this node could not complete alone.
    #[bruit_env::compiled_once]
    async fn answer_elsewhere(
        &self,
        answer: Answer<'_>,
        receipts: &[Receipt],
        mut round: Round,
        until: Instant,
    ) -> Answered {
        let mut pause = BACKOFF.first;
        let mut fates: BTreeMap<Receipt, Fate> =
            receipts.iter().map(|receipt| (*receipt, Fate::Unknown)).collect();
        let open = |fates: &BTreeMap<Receipt, Fate>| {
            Vec::from_iter(fates.iter().filter(|(_, fate)| !fate.is_final()).map(|(receipt, _)| *receipt))
        };

        let unreached = loop {
            let asked = open(&fates);
            self.ask_around(answer, &mut round).await;
            let view = self.mesh.view();
            for receipt in &asked {
                let fate = round.conclude(
                    receipt,
                    answer.queue,
                    &view,
                    self.mesh.members().has_settled() && !self.mesh.members().has_left(),
                );
                let known = if round.sent.contains(receipt) { Fate::Sent } else { fates[receipt] };
                fates.insert(*receipt, after(known, fate, answer.outcome));
            }

            let Some(first) = open(&fates).first().copied() else { break None };
            // A node that stops must not hold its clients up. They can ask another.
            if Instant::now() + pause >= until || self.consumers.lock().is_none() {
                break Some(self.why_unreached(&first, &round.silent, &view));
            }
            sleep(pause).await;
            pause = BACKOFF.after(pause);
            let left = open(&fates);
            round = Round::new(&left, self.answer_here(answer, &left).await);
        };
        Answered { fates: receipts.iter().map(|receipt| fates[receipt]).collect(), unreached }
    }

    async fn ask_around(&self, answer: Answer<'_>, round: &mut Round) {
        let issuers: BTreeSet<NodeId> = round.open().iter().map(|receipt| receipt.issuer).collect();
        self.pass_on(answer, issuers.iter().copied(), round).await;

        let view = self.mesh.view();
        let owners: BTreeSet<NodeId> = round.open().iter().map(|receipt| receipt.owner).collect();
        // The replicas of a node that has just retired have yet to say so, and one that has left hears no gossip.
        let servers: BTreeSet<NodeId> =
            if self.mesh.members().has_left() || owners.iter().any(|it| view.member(*it).is_none()) {
                view.members().iter().map(|member| member.peer.id).collect()
            } else {
                let replicas = owners.iter().flat_map(|owner| view.orphaned_replicas(*owner));
                replicas.map(|member| member.peer.id).chain(owners.iter().copied()).collect()
            };
        self.pass_on(answer, servers.difference(&issuers).copied(), round).await;
    }

    /// Have those of `nodes` that are alive answer for the receipts that are still open.
    async fn pass_on(&self, answer: Answer<'_>, nodes: impl Iterator<Item = NodeId>, round: &mut Round) {
        let view = self.mesh.view();
        let alive = Vec::from_iter(
            nodes.filter(|id| *id != view.me() && view.member(*id).is_some_and(Member::is_live)),
        );
        if alive.is_empty() {
            return;
        }
        for receipts in round.open().chunks(BATCH_MAX) {
            let texts = Vec::from_iter(receipts.iter().map(|receipt| receipt.to_text(answer.queue)));
            let answers = self
                .mesh
                .questions()
                .request(Who::Only(&alive), &SettleRequest { answer, receipts: &texts }, NORMAL)
                .await;

            for (receipt, text) in receipts.iter().zip(&texts) {
                for node in &answers.nodes {
                    round.hear(*receipt, node.value.fate_of(text));
                }
            }
            round.silent.extend(answers.missing);
        }
    }

    /// Answer for messages as far as this node can: as their issuer, or as the node that serves them. Return the fates in the
    /// order of the receipts.
    pub async fn answer_here(&self, answer: Answer<'_>, receipts: &[Receipt]) -> Vec<Fate> {
        let mut fates = self.act(answer, receipts);
        // A retry may find a message finished whose record is still on its way. No response follows the answer of a push.
        let is_promised =
            answer.via == Via::Pull && fates.iter().any(|fate| matches!(fate, Fate::Done | Fate::Finished));
        let written = async {
            if is_promised {
                self.issuer.broker.leases().write_answers(&answer.queue.topic, &answer.queue.channel).await;
            }
        };
        join!(biased; self.confirm_sent(answer, receipts, &mut fates), written);
        fates
    }

    /// Wait until the owners of these messages have had all that was [settled](Self::settle) so far, or do not respond.
    pub async fn flush(&self, queue: &Queue, via: Via, receipts: &[Receipt]) {
        let answer = Answer::new(queue, via, Outcome::Finish);
        self.confirm_sent(answer, receipts, &mut vec![Fate::Sent; receipts.len()]).await;
    }

    /// Wait for the owners of the answers that are [`Fate::Sent`], and mark those as done that they confirm.
    async fn confirm_sent(&self, answer: Answer<'_>, receipts: &[Receipt], fates: &mut [Fate]) {
        if !fates.contains(&Fate::Sent) {
            return;
        }
        let Some(consumer) = self.consumer(answer.queue, answer.via) else { return };

        // One question for each link, and all before the first wait.
        let mut confirmations = BTreeMap::new();
        for (receipt, _) in receipts.iter().zip(&*fates).filter(|(_, fate)| **fate == Fate::Sent) {
            confirmations.entry(receipt.id.node()).or_insert_with(|| consumer.confirm(receipt));
        }
        let patience = self.mesh.transport().patience_with_all(CONFIRMATION);
        for (link, confirmation) in confirmations {
            if patience.wait_for(confirmation.arrives()).await.unwrap_or(false) {
                let sent = receipts
                    .iter()
                    .zip(&mut *fates)
                    .filter(|(it, fate)| it.id.node() == link && **fate == Fate::Sent);
                sent.for_each(|(_, fate)| *fate = Fate::Done);
            }
        }
    }

    /// Do for each receipt what can be done at once.
    pub(crate) fn act(&self, answer: Answer<'_>, receipts: &[Receipt]) -> Vec<Fate> {
        if let Some(observer) = self.observer.get().filter(|_| answer.via == Via::Pull) {
            observer(answer.queue, receipts, answer.outcome);
        }
        let mut fates = match self.consumer(answer.queue, answer.via) {
            Some(consumer) => consumer.settle(receipts, answer.outcome),
            None => vec![Fate::Unknown; receipts.len()],
        };

        let mut by_owner: BTreeMap<NodeId, Vec<usize>> = BTreeMap::new();
        for (place, receipt) in
            receipts.iter().enumerate().filter(|(place, _)| fates[*place] == Fate::Unknown)
        {
            by_owner.entry(receipt.owner).or_default().push(place);
        }
        for (owner, places) in by_owner {
            let of_owner = Vec::from_iter(places.iter().map(|place| receipts[*place]));
            places
                .into_iter()
                .zip(self.act_as_server(answer, owner, &of_owner))
                .for_each(|(place, fate)| fates[place] = fate);
        }
        fates
    }

    fn act_as_server(&self, answer: Answer<'_>, owner: NodeId, receipts: &[Receipt]) -> Vec<Fate> {
        let (queue, is_own) = (answer.queue, owner == self.issuer.node);
        let key = if is_own {
            Some(queue.topic.clone().into())
        } else {
            TopicKey::replica(owner.bits(), &queue.topic)
        };
        let Some(key) = key else { return vec![Fate::Unknown; receipts.len()] };
        let deliveries = Vec::from_iter(
            receipts.iter().map(|it| Delivery { sequence: it.id.sequence(), attempts: it.attempts }),
        );
        let found = self.issuer.broker.leases().answer(
            (&key, &queue.channel),
            &deliveries,
            answer.outcome,
            answer.takes_late,
        );

        // A node that has left the mesh still has its messages, but it is a replica that would deliver them again.
        let is_replaced = self.mesh.members().has_left()
            && self.issuer.broker.outgoing().replicates(queue.topic.as_str())
            && self.issuer.broker.repairs().has_holders();
        let fate = |(receipt, found): (&Receipt, Found)| match found {
            Found::Done if is_replaced => Fate::Sent,
            Found::Done => Fate::Done,
            Found::Finished | Found::Over if is_replaced => Fate::Unknown,
            Found::Finished => Fate::Finished,
            // What the issuer has done with the lease is still on its way, or the issuer is dead and its link is not closed yet.
            Found::HeldBy(client) if self.relays.node_of(client) == Some(receipt.issuer) => Fate::Unserved,
            Found::HeldBy(_) | Found::Over => Fate::Over,
            Found::Unserved => Fate::Unserved,
            Found::Absent if is_own => Fate::Finished,
            Found::Absent => Fate::Unknown,
        };
        receipts.iter().zip(found).map(fate).collect()
    }

    fn why_unreached(&self, receipt: &Receipt, silent: &[Missing], view: &View) -> Unreached {
        let silent = |node| silent.iter().find(|missing| missing.at.node == node);
        let away = view.member(receipt.owner).filter(|owner| !owner.is_live());
        let away = away.map(|owner| Missing::away(owner, WallMs(self.env.wall_ms())));
        Unreached(match (silent(receipt.issuer), silent(receipt.owner), away) {
            _ if self.consumers.lock().is_none() => "this node is stopping".to_owned(),
            _ if self.mesh.members().has_left() => "this node has left the mesh".to_owned(),
            (Some(Missing { at, why }), ..) => {
                format!("{at} has delivered some of these messages, and {why}")
            }
            (_, Some(Missing { at, why }), _) => format!("{at} stores some of these messages, and {why}"),
            (.., Some(Missing { at, why })) => {
                format!("{at} stores some of these messages and is {why}, and no other node serves them yet")
            }
            _ => "no node serves some of these messages just now".to_owned(),
        })
    }
}

/// The fate of an answer after another round, in which it was `found`.
fn after(known: Fate, found: Fate, outcome: Outcome) -> Fate {
    // What was sent may have arrived. Then its server finds the message as the answer has left it.
    let has_arrived = match outcome {
        Outcome::Finish => found == Fate::Finished,
        Outcome::Extend { .. } => false,
        Outcome::Requeue { .. } | Outcome::Reject { .. } | Outcome::Unseen | Outcome::Postpone { .. } => {
            found.is_final()
        }
    };
    if known == Fate::Sent && has_arrived { Fate::Done } else { known.max(found) }
}

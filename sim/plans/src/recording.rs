//! Takes down a run that somebody else has carried out, so that it gets the same judgement and the same page. Pure.
//!
//! `bruit-sim` has its own network and clients. It numbers its messages, and a number serves as the body and as the id.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use bruit_wire::nsq::MessageView;

use crate::{
    fault::{Fault, Kind},
    judge,
    ledger::{Held, Id, Ledger, Outage, Party, Publish, fingerprint},
    loss::{self, Loss},
    plan::Plan,
    report::Report,
};

/// A finished run of a plan. Nodes are given by their positions in it, and channels as `topic/channel`.
pub struct Recording {
    plan: Plan,
    ledger: Ledger,
    /// The clients of each node.
    parties: Vec<Arc<Party>>,
    /// The number of each acknowledged message, by its fingerprint.
    numbers: BTreeMap<u64, u64>,
}

/// A message of a recorded run.
#[derive(Debug, Clone, Copy)]
pub struct Numbered {
    pub number: u64,
    /// When its publisher sent it.
    pub sent: Duration,
    /// For how long it was to be deferred.
    pub defer: Duration,
}

impl Recording {
    /// A run in which nothing has happened, and after which the nodes have no message left.
    pub fn new(plan: Plan) -> Self {
        let party =
            |(name, _): &(String, String)| Arc::new(Party { client: "a client".into(), node: name.clone() });
        let parties = plan.nodes.iter().map(party).collect();
        let mut ledger = Ledger::default();
        ledger.began = Some(0);
        ledger.backlogs = Some(BTreeMap::new());
        Self { plan, ledger, parties, numbers: BTreeMap::new() }
    }

    /// A node has answered `OK`. From now on each channel of the topic owes the message.
    pub fn acknowledged(&mut self, topic: &str, message: Numbered, node: usize, at: Duration) {
        let print = fingerprint(&id(message.number));
        self.numbers.insert(print, message.number);
        let publish = Publish {
            party: Arc::clone(&self.parties[node]),
            sent: millis(message.sent),
            answered: millis(at),
            defer: millis(message.defer),
            bodies: vec![print],
        };
        self.ledger.acknowledge(topic.to_owned(), publish);
    }

    /// A node has answered a publish with an error.
    pub fn refused(&mut self, error: &str, node: usize, at: Duration) {
        self.ledger.refuse(&self.parties[node].node, None, error, millis(at));
    }

    /// A consumer at `node` has received a message.
    pub fn delivered(&mut self, queue: &str, message: Numbered, attempts: u16, node: usize, at: Duration) {
        let id = &id(message.number);
        let view = MessageView {
            timestamp: message.sent.as_nanos() as i64,
            attempts,
            id,
            headers: Default::default(),
            body: id,
        };
        self.ledger.delivered(queue, &view, &self.parties[node], millis(at));
    }

    /// A consumer at `node` has sent FIN.
    pub fn finished(&mut self, queue: &str, number: u64, node: usize, at: Duration) {
        self.ledger.finished(queue, &id(number), &self.parties[node], millis(at));
    }

    /// A message is no loss although nobody has finished it: the channel still has it, or never had to.
    pub fn account_for(&mut self, queue: &str, number: u64) {
        let nothing = || Held { waiting: Vec::new(), dead: Vec::new() };
        let held = self.ledger.held.entry(queue.to_owned()).or_insert_with(nothing);
        held.waiting.push((id(number), fingerprint(&id(number))));
    }

    /// A fault has taken place.
    pub fn fault(&mut self, fault: &Fault) {
        self.ledger.note(millis(fault.at), fault.to_string());
        self.ledger.faults.insert(self.ledger.faults.len(), (fault.clone(), millis(fault.end())));
    }

    /// The process of a node has ended, as by this `kind` of fault.
    pub fn down(&mut self, node: usize, kind: Kind, at: Duration) {
        let node = self.parties[node].node.clone();
        if self.ledger.outage(&node).is_none() {
            self.ledger.outages.push(Outage {
                node,
                kind,
                from_ms: millis(at),
                failover_ms: None,
                until_ms: None,
            });
        }
    }

    /// A node serves clients.
    pub fn up(&mut self, node: usize, at: Duration) {
        let name = &self.parties[node].node;
        if let Some(outage) = self.ledger.outage(name) {
            outage.until_ms = Some(millis(at));
            self.ledger.note(millis(at), format!("{name} is back"));
        }
    }

    /// The numbers of the messages that a channel has lost.
    pub fn loss(&self, queue: &str) -> Loss<u64> {
        match loss::judge(&self.plan, &self.ledger, queue) {
            // Each publish has one message.
            Loss::Counted(lost) => Loss::Counted(lost.iter().map(|it| self.numbers[&it.bodies[0]]).collect()),
            Loss::AtLeast(count) => Loss::AtLeast(count),
            Loss::NotCounted(reason) => Loss::NotCounted(reason),
        }
    }

    /// Judge the run, which `took` this long.
    pub fn report(&self, seed: u64, took: Duration) -> Report {
        judge::report(&self.plan, seed, &self.ledger, millis(took), "")
    }
}

/// The last 16 digits of a number.
fn id(number: u64) -> Id {
    format!("{number:020}").as_bytes().last_chunk().copied().unwrap_or_default()
}

const fn millis(time: Duration) -> u64 {
    time.as_millis() as u64
}

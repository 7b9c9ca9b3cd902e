//! Writes the record of a run by hand, for the tests of what judges it.

use std::sync::Arc;

use bruit_wire::nsq::MessageView;

use crate::{
    attempts::{DedupeKey, FifoKeys},
    evidence::Evidence,
    fault::{Fault, Kind, Queue},
    ledger::{Id, Ledger, Outage, Party, Publish, Shutdown, fingerprint},
    operations::{Operation, Verb},
    plan::{Mode, Plan},
};

/// The line of a plan that gives `orders` a home.
pub(crate) const HOME: &str = "policies.orders.home = 'one'";

/// Three nodes, and the topic `orders` with the channels `billing` and `mail`. Clients use the first node.
pub(crate) struct Scene {
    pub(crate) plan: Plan,
    pub(crate) ledger: Ledger,
    pub(crate) now: u64,
    /// For how long publishes are deferred, ms.
    pub(crate) defer: u64,
    pub(crate) party: Arc<Party>,
}

impl Scene {
    /// `more` is added to the plan. Its faults are recorded as if they had happened on time.
    pub(crate) fn new(more: &str) -> Self {
        Self::in_mode(Mode::Test, more)
    }

    pub(crate) fn in_mode(mode: Mode, more: &str) -> Self {
        let text = format!("length = '1h'\ntopics.orders.channels = ['billing', 'mail']\n{more}");
        let mut plan = Plan::parse(&text, "plan".as_ref(), mode).unwrap();
        plan.judges_recovery = true;
        let party = Arc::new(Party { client: "a client".to_owned(), node: "n1".to_owned() });
        let mut ledger = Ledger::default();
        for (position, fault) in plan.faults.iter().enumerate() {
            let [from_ms, end] = [fault.at, fault.at + fault.lasts].map(|time| time.as_millis() as u64);
            ledger.faults.insert(position, (fault.clone(), end));
            ledger.operations.extend(request_of(fault));
            for node in fault.nodes().iter().filter(|_| fault.kind.stops()) {
                let shutdown = Shutdown { fault: position, node: *node, took: from_ms..=from_ms };
                ledger.shutdowns.extend((fault.kind == Kind::Replace).then_some(shutdown));
                let (node, kind) = (plan.nodes[*node].0.clone(), fault.kind);
                ledger.outages.push(Outage { node, kind, from_ms, failover_ms: None, until_ms: Some(end) });
            }
        }
        Self { plan, ledger, now: 0, defer: 0, party }
    }

    pub(crate) fn audited(more: &str) -> Self {
        let mut scene = Self::new(more);
        scene.ledger.evidence = Some(Evidence::default());
        scene
    }

    /// The same on simulated hosts, which have a producer.
    pub(crate) fn simulated(more: &str) -> Self {
        let mut scene = Self::in_mode(Mode::Simulation, &format!("producers.p.topic = 'orders'\n{more}"));
        scene.ledger.evidence = Some(Evidence::default());
        scene
    }

    pub(crate) fn evidence(&mut self) -> &mut Evidence {
        self.ledger.evidence.as_mut().unwrap()
    }

    /// Go on as the client of this name.
    pub(crate) fn act_as(&mut self, client: &str) {
        self.party = Arc::new(Party { client: client.to_owned(), node: self.party.node.clone() });
    }

    fn attempt(&self, body: &str) -> Publish {
        let (party, bodies) = (Arc::clone(&self.party), vec![fingerprint(body.as_bytes())]);
        Publish { party, sent: self.now, answered: self.now, defer: self.defer, bodies }
    }

    /// Send a message, and get no answer.
    pub(crate) fn send(&mut self, body: &str) {
        self.ledger.attempts_at(&self.plan, "orders").add(body.as_bytes().into(), None, self.now, self.defer);
    }

    pub(crate) fn publish(&mut self, body: &str) {
        self.send(body);
        self.ledger.acknowledge("orders".to_owned(), self.attempt(body));
    }

    /// Send a message to the FIFO queue `orders.fifo`, with its body as its deduplication id, and get `OK`.
    pub(crate) fn send_to_fifo(&mut self, body: &str, group: u64) {
        let dedupe = DedupeKey { hash: fingerprint(body.as_bytes()), within_ms: 300_000 };
        let attempts = self.ledger.attempts_at(&self.plan, "orders.fifo");
        attempts.add(body.as_bytes().into(), Some(FifoKeys { group, dedupe }), self.now, 0);
        self.ledger.acknowledge("orders.fifo".to_owned(), self.attempt(body));
    }

    /// Be a consumer at each of these `seconds`.
    pub(crate) fn consume(&mut self, queue: &str, seconds: impl IntoIterator<Item = u64>) {
        seconds.into_iter().for_each(|second| self.ledger.uses.note_sign(queue, 0, second * 1000));
    }

    /// Return the message's id and fingerprint.
    pub(crate) fn deliver(&mut self, queue: &str, body: &str) -> (Id, u64) {
        self.deliver_as(queue, body, &id(body));
        (id(body), fingerprint(body.as_bytes()))
    }

    pub(crate) fn deliver_as(&mut self, queue: &str, body: &str, id: &Id) {
        let message =
            MessageView { timestamp: 0, attempts: 1, id, headers: Default::default(), body: body.as_bytes() };
        self.ledger.delivered(queue, &message, &self.party, self.now);
    }

    /// Have the first node carry out a request about a topic or a `topic/channel`.
    pub(crate) fn operate(&mut self, verb: Verb, queue: &str) {
        let asked = Operation::new(verb, Queue::named(queue), 0, self.now);
        self.ledger.ask(Operation { answered: Some(self.now), ..asked });
    }

    pub(crate) fn finish(&mut self, queue: &str, body: &str) {
        self.ledger.finished(queue, &id(body), &self.party, self.now);
    }
}

/// The record of a `set`, `declare` or `promote` that all nodes have followed at once.
fn request_of(fault: &Fault) -> Option<Operation> {
    let verb = match fault.kind {
        Kind::Declare => Verb::Create,
        Kind::Set => Verb::Set,
        Kind::Promote => Verb::Promote,
        _ => return None,
    };
    let (node, at) = (fault.asked.as_ref().map_or(0, |it| it.nodes[0]), fault.at.as_millis() as u64);
    let asked = Operation::new(verb, Queue::named(&fault.name), node, at);
    Some(Operation {
        answered: Some(at),
        policies: fault.policies.clone(),
        is_forced: fault.is_forced,
        ..asked
    })
}

fn id(body: &str) -> Id {
    format!("{:016x}", fingerprint(body.as_bytes())).as_bytes().try_into().unwrap()
}

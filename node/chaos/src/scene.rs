//! Writes the record of a run by hand, for the tests of what judges it.

use std::sync::Arc;

use bruit_wire::nsq::MessageView;

use crate::{
    ledger::{Id, Ledger, Party, Publish, fingerprint},
    plan::{Mode, Plan},
};

/// Three nodes, and the topic `orders` with the channels `billing` and `mail`. Clients use the first node.
pub(crate) struct Scene {
    pub(crate) plan: Plan,
    pub(crate) ledger: Ledger,
    pub(crate) now: u64,
    party: Arc<Party>,
}

impl Scene {
    /// `more` is added to the plan.
    pub(crate) fn new(more: &str) -> Self {
        let text = format!("length = '1h'\ntopics.orders.channels = ['billing', 'mail']\n{more}");
        let plan = Plan::parse(&text, "plan".as_ref(), Mode::Test).unwrap();
        let party = Arc::new(Party { client: "a client".to_owned(), node: "n1".to_owned() });
        Self { plan, ledger: Ledger::default(), now: 0, party }
    }

    pub(crate) fn attempt(&self, body: &str) -> Publish {
        let (party, bodies) = (Arc::clone(&self.party), vec![fingerprint(body.as_bytes())]);
        Publish { party, sent: self.now, answered: self.now, defer: 0, bodies }
    }

    pub(crate) fn publish(&mut self, body: &str) {
        self.ledger.acknowledge("orders".to_owned(), self.attempt(body));
    }

    /// Return the message's id and fingerprint.
    pub(crate) fn deliver(&mut self, queue: &str, body: &str) -> (Id, u64) {
        let message = MessageView { timestamp: 0, attempts: 1, id: &id(body), body: body.as_bytes() };
        self.ledger.delivered(queue, &message, &self.party, self.now);
        (id(body), fingerprint(body.as_bytes()))
    }

    pub(crate) fn finish(&mut self, queue: &str, body: &str) {
        self.ledger.finished(queue, &id(body), &self.party, self.now);
    }
}

fn id(body: &str) -> Id {
    format!("{:016x}", fingerprint(body.as_bytes())).as_bytes().try_into().unwrap()
}

//! Whether a queue or an exchange exists, and where.
//!
//! What this node knows needs no question. Before it says that a name does not exist, it asks all live nodes: one may have an
//! exclusive queue of that name, or this one may have been left out of a barrier.

use std::{collections::BTreeMap, time::Duration};

use bruit_gossip::NodeId;
use bruit_wire::{TopicName, amqp::CHANNEL};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, sleep_until};

use super::{
    Server,
    peers::{Doubtful, Question},
};
use crate::{
    arguments::{Declared, Settings},
    codec::{Code, Result},
    name::Name,
};

/// How long a lookup waits for a silent node to respond or be marked down, and for news that another node has had.
const PATIENCE: Duration = Duration::from_secs(12);
const RETRY: Duration = Duration::from_millis(100);
/// For how long a node that publishes again and again to a missing queue relies on the others' denial. They make no exclusive
/// queue of that name meanwhile.
const DENIAL: Duration = Duration::from_millis(500);
/// Most names in each table. A full one begins anew.
const REMEMBERED_MAX: usize = 10_000;

/// Where a name is.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Found {
    /// An exchange, or a queue that the whole mesh has, in this topic.
    Shared(TopicName),
    Exclusive(NodeId),
    Missing {
        /// False while a member is down. It may only be cut off, and have declared the name.
        is_certain: bool,
    },
}

/// What a lookup is for.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Purpose {
    /// The name is made if nobody is known to have it, so no silent node is waited for.
    Declare,
    Publish,
    Use,
}

/// All tables go by [`Name::topic`].
#[derive(Default)]
pub(crate) struct Lookups {
    /// Where exclusive queues were last found. That node is asked first.
    hints: Mutex<BTreeMap<TopicName, NodeId>>,
    /// The queues that publishes have missed, each with the time until which all nodes deny it.
    missed: Mutex<BTreeMap<TopicName, Instant>>,
    /// The queues that this node has denied in that way.
    denied: Mutex<BTreeMap<TopicName, Instant>>,
}

#[derive(Serialize, Deserialize)]
pub(crate) struct Find {
    vhost: String,
    name: String,
    is_exchange: bool,
    /// Whether the asker will rely on a denial.
    remembers: bool,
}

#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Seen {
    Nothing,
    Shared,
    Exclusive,
}

impl Find {
    pub(crate) fn of(name: &Name) -> Self {
        Self {
            vhost: name.vhost.to_string(),
            name: name.text.clone(),
            is_exchange: name.is_exchange(),
            remembers: false,
        }
    }
}

impl Question for Find {
    type Answer = Seen;
    const PATH: &str = "/amqp/find";

    async fn answer(&self, server: &Server) -> Seen {
        let vhost = self.vhost.as_str().into();
        let name = if self.is_exchange {
            Name::exchange(&vhost, &self.name)
        } else {
            Name::queue(&vhost, &self.name)
        };
        if self.remembers {
            // Before the look, so that a declaration is seen here or sees this.
            let (mut denied, now) = (server.lookups.denied.lock(), Instant::now());
            if denied.len() >= REMEMBERED_MAX {
                denied.retain(|_, until| *until > now);
            }
            denied.insert(name.topic.clone(), now + DENIAL);
        }
        match server.known(&name) {
            Some(Found::Shared(_)) => Seen::Shared,
            Some(Found::Exclusive(_)) => Seen::Exclusive,
            _ => Seen::Nothing,
        }
    }
}

fn remember<T>(table: &Mutex<BTreeMap<TopicName, T>>, name: &Name, value: T) {
    let mut table = table.lock();
    if table.len() >= REMEMBERED_MAX {
        table.clear();
    }
    table.insert(name.topic.clone(), value);
}

impl Server {
    /// Where a name is, if this node knows that without asking.
    pub(crate) fn known(&self, name: &Name) -> Option<Found> {
        if name.is_exchange() {
            return self.exchange_settings(name).map(|_| Found::Shared(name.topic.clone()));
        }
        let view = self.node().mesh.view();
        if self.exclusive.get(&name.topic).is_some() {
            return Some(Found::Exclusive(view.me()));
        }
        let exists = |topic: &TopicName| view.knows_channel(topic.as_str(), CHANNEL);
        let topic =
            Some(name.topic.clone()).filter(exists).or_else(|| Some(name.auto_delete_topic()).filter(exists));
        topic.map(Found::Shared)
    }

    /// Those of an exchange that this node knows.
    pub(crate) fn exchange_settings(&self, name: &Name) -> Option<Settings> {
        let declared = || Some(Declared::exchange(&self.node().broker.policies(), &name.topic)?.settings);
        Settings::of_built_in(&name.text).or_else(declared)
    }

    /// # Errors
    /// This node cannot tell.
    pub(crate) async fn find(&self, name: &Name, purpose: Purpose) -> Result<Found> {
        match self.known(name) {
            Some(found) => Ok(found),
            None => Box::pin(self.find_elsewhere(name, purpose)).await,
        }
    }

    async fn find_elsewhere(&self, name: &Name, purpose: Purpose) -> Result<Found> {
        let hint = name.node().or_else(|| self.lookups.hints.lock().get(&name.topic).copied());
        if let Some(node) = hint {
            if self.ask_one(node, &Find::of(name), Doubtful::Skip).await == Some(Seen::Exclusive) {
                return Ok(Found::Exclusive(node));
            }
            if name.node().is_some() {
                return Ok(Found::Missing { is_certain: true });
            }
            self.lookups.hints.lock().remove(&name.topic);
        }

        let is_for_queue = purpose == Purpose::Publish && !name.is_exchange();
        let missed = self.lookups.missed.lock().get(&name.topic).copied().filter(|_| is_for_queue);
        let began = Instant::now();
        if missed.is_some_and(|until| began < until) {
            return Ok(self.missing());
        }
        // One miss is often followed by a declaration, which should not have to wait.
        let remembers = missed.is_some_and(|until| began < until + DENIAL);
        let found = self.ask_all(name, &Find { remembers, ..Find::of(name) }, purpose).await?;
        match found {
            Found::Exclusive(node) => remember(&self.lookups.hints, name, node),
            Found::Missing { .. } if is_for_queue => {
                remember(&self.lookups.missed, name, if remembers { began + DENIAL } else { began });
            }
            _ => {}
        }
        Ok(found)
    }

    async fn ask_all(&self, name: &Name, question: &Find, purpose: Purpose) -> Result<Found> {
        let (mesh, until) = (&self.node().mesh, Instant::now() + PATIENCE);
        let doubtful = if purpose == Purpose::Declare { Doubtful::Skip } else { Doubtful::Ask };
        loop {
            let has_settled = mesh.members().has_settled();
            let answers = self.ask(&self.live_nodes(), question, doubtful).await;
            if let Some(found) = self.known(name) {
                return Ok(found);
            }
            let having = |seen| answers.said.iter().find(|(_, it)| **it == seen).map(|(node, _)| *node);
            let why = match (having(Seen::Exclusive), having(Seen::Shared), &answers.silent) {
                (Some(node), ..) => return Ok(Found::Exclusive(node)),
                // Either may be late: this node with its creation, or the other with its deletion.
                (_, Some(_), _) => "another node has it, and this one has yet to hear of it".to_owned(),
                _ if purpose == Purpose::Declare => return Ok(self.missing()),
                (.., Some(host)) => format!("{host} does not respond"),
                _ if !has_settled => "it has not reached its mesh yet".to_owned(),
                _ => return Ok(self.missing()),
            };
            if Instant::now() >= until || self.why_leaving().is_some() {
                return Err(Code::ResourceError
                    .because(format!("this node cannot tell whether {name} exists: {why}")));
            }
            self.queues.until(RETRY, || self.known(name).is_some()).await;
        }
    }

    fn missing(&self) -> Found {
        Found::Missing { is_certain: !self.lacks_a_member() }
    }

    /// After an exclusive queue was made here: wait until no node relies on having been told that there is none.
    pub(crate) async fn outlast_denial(&self, name: &Name) {
        let until = self.lookups.denied.lock().remove(&name.topic);
        if let Some(until) = until {
            sleep_until(until).await;
        }
    }
}

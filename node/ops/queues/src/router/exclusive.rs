//! Stores messages in this node's exclusive queues, whose bindings no other node knows.
//!
//! A publish names *targets*: an [exclusive queue](bruit_wire::amqp::exclusive_topic) itself, or all that are
//! [bound](bruit_wire::amqp::bound_at) to an exchange here. The catalogue has only a route to the latter, which outlasts its bindings.
//! So a queue that comes and goes changes nothing at any other node.
//!
//! **Invariant:** a queue that has missed a message does not go on as if nothing had happened: its [`OnGap`] is called.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use bruit_broker::{Admit, Charge, Staging, Ticket};
use bruit_delivery::Signal;
use bruit_gossip::{Deletion, Name, View};
use bruit_journal::admission::Refused;
use bruit_policy::amqp::{Binding, Bindings};
use bruit_wire::TopicName;
use parking_lot::Mutex;
use tokio::time::Instant;

use super::{Message, PublishRouter};

/// Ends a queue that has missed messages, for this reason.
pub type OnGap = Arc<dyn Fn(&str) + Send + Sync>;

/// Targets, each with the places of its messages in a publish.
pub(super) type Targets = Vec<(TopicName, Vec<usize>)>;

/// How an exclusive queue gets the messages of a target.
pub struct Link {
    pub target: TopicName,
    pub binding: Binding,
    queue: TopicName,
    /// The exchange with its last deletion, since the next one ends the link.
    exchange: Option<(Name, Deletion)>,
    since: Instant,
    on_gap: OnGap,
}

/// The links of each target.
#[derive(Default)]
pub(super) struct Links(Mutex<BTreeMap<TopicName, OfTarget>>);

#[derive(Default)]
struct OfTarget {
    index: Bindings<Entry>,
    all: Vec<Entry>,
}

#[derive(Clone)]
struct Entry(Arc<Link>);

/// What this node's exclusive queues have made of a publish.
#[derive(Default)]
pub(super) struct Received {
    pub(super) tickets: Vec<Ticket>,
    /// The places of the messages that any queue wanted.
    pub(super) taken: BTreeSet<usize>,
    /// Set if one is at its limit. The others have their messages.
    pub(super) refused: Option<Refused>,
}

impl PartialEq for Entry {
    fn eq(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.0, &other.0)
    }
}

impl Link {
    /// The link by which a queue gets what is published to its own name.
    pub fn direct(queue: &TopicName, on_gap: OnGap) -> Self {
        let (target, queue) = (queue.clone(), queue.clone());
        Self { target, binding: Binding::Any, queue, exchange: None, since: Instant::now(), on_gap }
    }

    /// Another link of the same queue, for a binding to an exchange.
    pub fn bound(&self, view: &View, exchange: &TopicName, binding: Binding) -> Self {
        let name = Name::topic(exchange.clone());
        let deletion = view.last_deletion(&name);
        Self {
            target: bruit_wire::amqp::bound_at(view.me().bits(), exchange),
            binding,
            queue: self.queue.clone(),
            exchange: Some((name, deletion)),
            since: Instant::now(),
            on_gap: Arc::clone(&self.on_gap),
        }
    }

    /// Whether its exchange has not been deleted since it was made.
    pub fn holds(&self, view: &View) -> bool {
        self.exchange.as_ref().is_none_or(|(name, known)| view.last_deletion(name) <= *known)
    }

    /// A message that was held up must not reach a queue that was bound after its publish: it may be a command.
    fn is_owed(&self, view: &View, age: Duration) -> bool {
        self.since.elapsed() >= age && self.holds(view)
    }
}

impl PublishRouter {
    /// Have an exclusive queue get messages until it is [unlinked](Self::unlink).
    pub fn link(&self, link: &Arc<Link>) {
        let mut links = self.links.0.lock();
        let OfTarget { index, all } = links.entry(link.target.clone()).or_default();
        index.add(link.binding.clone(), Entry(Arc::clone(link)));
        all.push(Entry(Arc::clone(link)));
    }

    pub fn unlink(&self, link: &Arc<Link>) {
        let (mut links, entry) = (self.links.0.lock(), Entry(Arc::clone(link)));
        let Some(OfTarget { index, all }) = links.get_mut(&link.target) else { return };
        index.remove(&link.binding, &entry);
        // Queues that come and go are the latest.
        if let Some(place) = all.iter().rposition(|it| *it == entry) {
            all.swap_remove(place);
        }
        if all.is_empty() {
            links.remove(&link.target);
        }
    }

    /// Whether any queue gets the messages of a target.
    pub fn is_linked(&self, target: &TopicName) -> bool {
        let (links, view) = (self.links.0.lock(), self.mesh.view());
        links.get(target).is_some_and(|it| it.all.iter().any(|Entry(link)| link.holds(&view)))
    }

    /// The queues that want messages of this `age`, each with their places. A queue gets a message once, however many links fit.
    fn wanting(
        &self,
        targets: &Targets,
        messages: &[Message<'_>],
        age: Duration,
    ) -> BTreeMap<TopicName, (OnGap, BTreeSet<usize>)> {
        let (links, view) = (self.links.0.lock(), self.mesh.view());
        let mut queues = BTreeMap::<_, (_, BTreeSet<_>)>::new();
        for (target, places) in targets {
            let Some(OfTarget { index, .. }) = links.get(target) else { continue };
            for (place, (content, _)) in places.iter().filter_map(|at| Some((*at, messages.get(*at)?))) {
                for Entry(link) in index.fitting(content.headers).filter(|it| it.0.is_owed(&view, age)) {
                    let first = || (Arc::clone(&link.on_gap), BTreeSet::new());
                    queues.entry(link.queue.clone()).or_insert_with(first).1.insert(place);
                }
            }
        }
        queues
    }

    /// What [`receive`](Self::receive) has said, for a publish that comes a second time.
    pub(super) fn receive_again(
        &self,
        targets: &Targets,
        messages: &[Message<'_>],
        age: Duration,
    ) -> Received {
        let taken = self.wanting(targets, messages, age).into_values().flat_map(|(_, places)| places);
        Received { taken: taken.collect(), ..Received::default() }
    }

    /// Stage messages that were published `age` ago in the queues that want them.
    pub(super) fn receive(
        &self,
        targets: &Targets,
        messages: &[Message<'_>],
        age: Duration,
        signal: Option<&Arc<Signal>>,
    ) -> Received {
        let timestamp = self.broker.clock().timestamp();
        let staging =
            Staging { timestamp, admit: Admit::Client, charge: Charge::Exempt, is_unit: false, signal };
        let mut received = Received::default();
        for (queue, (on_gap, places)) in self.wanting(targets, messages, age) {
            let Some(topic) = self.broker.topic(queue.as_str()) else {
                on_gap("it was deleted");
                continue;
            };
            let stage = |()| topic.stage(places.iter().map(|place| messages[*place]), staging);
            match topic.check_quotas(Charge::Publish).map(stage) {
                Ok(Ok((tickets, _))) => received.tickets.extend(tickets),
                Ok(Err(full)) if full.is_full() => received.refused = Some(full),
                // One subscriber's disk or quota must not stop publishers at all nodes.
                Ok(Err(why)) | Err(why) => {
                    on_gap(&format!("its node cannot store a message: {why}"));
                    continue;
                }
            }
            received.taken.extend(places);
        }
        received.tickets.dedup();
        received
    }

    /// End all queues that are older than `age`.
    pub(super) fn note_gaps(&self, age: Duration, why: &str) {
        let targets = Vec::from_iter(self.links.0.lock().keys().cloned());
        targets.iter().for_each(|target| self.note_gap(target, age, why));
    }

    /// End the queues that may have wanted a message of a target, which was published `age` ago and is gone.
    pub(super) fn note_gap(&self, target: &TopicName, age: Duration, why: &str) {
        let view = self.mesh.view();
        let all = self.links.0.lock().get(target).map(|it| it.all.clone()).unwrap_or_default();
        all.iter().filter(|it| it.0.is_owed(&view, age)).for_each(|it| (it.0.on_gap)(why));
    }
}

//! Stores messages in this node's exclusive queues, whose bindings no other node knows.
//!
//! A publish names *targets*: an [exclusive queue](bruit_wire::amqp::exclusive_topic) itself, or all that are
//! [bound](bruit_wire::amqp::bound_at) to an exchange here. The catalogue has only a route to the latter, which outlasts its bindings.
//! So a queue that comes and goes changes nothing at any other node.
//!
//! **Invariant:** a queue that has missed a message does not go on as if nothing had happened: its [`OnGap`] is called.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, OnceLock},
    time::Duration,
};

use bruit_broker::{Admit, Charge, Staging, Ticket};
use bruit_delivery::Signal;
use bruit_gossip::{Deletion, Name, View};
use bruit_journal::admission::Refused;
use bruit_policy::amqp::{
    Binding, Bindings,
    former::{DELETED, pattern_of},
};
use bruit_wire::{MeshMs, TopicName};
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
    exchange: Option<Exchange>,
    since: Instant,
    /// When its binding was removed. It is still owed what other nodes have accepted before.
    until: OnceLock<Instant>,
    on_gap: OnGap,
}

/// The exchange of a link, with its last deletions: the next one ends the link.
struct Exchange {
    name: Name,
    deletion: Deletion,
    /// The pattern and time of [`DELETED`], which stands for the deletion of the topic while that has to wait.
    pattern: String,
    marked_ms: Option<MeshMs>,
}

/// How long ago a message was published.
#[derive(Clone, Copy)]
pub(super) struct Age {
    pub(super) least: Duration,
    pub(super) greatest: Duration,
}

impl Age {
    /// A message that seems to be younger was not held up: that may be a mere difference of clocks.
    pub(super) const PROMPT: Duration = Duration::from_millis(250);

    pub(super) const fn exactly(age: Duration) -> Self {
        Self { least: age, greatest: age }
    }

    /// The age on arrival, if a request seems to have been `under_way` for so long.
    pub(super) fn after(self, under_way: Duration) -> Self {
        let greatest = self.greatest.saturating_add(under_way);
        if greatest < Self::PROMPT {
            self
        } else {
            Self { greatest: greatest.saturating_add(Self::PROMPT), ..self }
        }
    }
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
        Self {
            target,
            binding: Binding::Any,
            queue,
            exchange: None,
            since: Instant::now(),
            until: OnceLock::new(),
            on_gap,
        }
    }

    /// Another link of the same queue, for a binding to an exchange.
    pub fn bound(&self, view: &View, exchange: &TopicName, binding: Binding) -> Self {
        let name = Name::topic(exchange.clone());
        let (deletion, pattern) = (view.last_deletion(&name), pattern_of(exchange.as_str()));
        let marked_ms = view.policy(&pattern, DELETED).map(|it| it.set_ms);
        Self {
            target: bruit_wire::amqp::bound_at(view.me().bits(), exchange),
            binding,
            queue: self.queue.clone(),
            exchange: Some(Exchange { name, deletion, pattern, marked_ms }),
            until: OnceLock::new(),
            since: Instant::now(),
            on_gap: Arc::clone(&self.on_gap),
        }
    }

    /// Note that its binding has been removed.
    pub fn end(&self) {
        self.until.get_or_init(Instant::now);
    }

    /// How long ago that was.
    pub fn ended(&self) -> Option<Duration> {
        self.until.get().map(Instant::elapsed)
    }

    /// Whether it has not ended, and its exchange has not been deleted since it was made.
    pub fn holds(&self, view: &View) -> bool {
        self.until.get().is_none()
            && self.exchange.as_ref().is_none_or(|it| it.has_topic(view) && it.deleted_ms(view).is_none())
    }

    /// Whether it was there when a message of this `age` was published. One that was held up must not reach a queue that was
    /// bound later: it may be a command.
    fn is_owed(&self, view: &View, now: MeshMs, age: Age) -> bool {
        let deleted = self.exchange.as_ref().and_then(|it| it.deleted_ms(view));
        let ended = self.ended().max(deleted.map(|at| Duration::from_millis(now.since(at))));
        self.since.elapsed() >= age.least
            && ended.is_none_or(|ended| ended < age.greatest)
            && self.exchange.as_ref().is_none_or(|it| it.has_topic(view))
    }
}

impl Exchange {
    fn has_topic(&self, view: &View) -> bool {
        view.last_deletion(&self.name) <= self.deletion
    }

    /// When it was deleted, if its topic has stayed.
    fn deleted_ms(&self, view: &View) -> Option<MeshMs> {
        view.policy(&self.pattern, DELETED).map(|it| it.set_ms).filter(|at| Some(*at) > self.marked_ms)
    }
}

impl PublishRouter {
    /// Have an exclusive queue get messages until it is [unlinked](Self::unlink).
    pub fn link(&self, link: &Arc<Link>) {
        let mut links = self.links.0.lock();
        let OfTarget { index, all } = links.entry(link.target.clone()).or_default();
        let entry = Entry(Arc::clone(link));
        index.add(&link.binding, &entry);
        all.push(entry);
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

    /// Whether any queue may still be owed messages of a target, although its link has ended.
    pub fn has_ended_links(&self, target: &TopicName) -> bool {
        self.links
            .0
            .lock()
            .get(target)
            .is_some_and(|it| it.all.iter().any(|Entry(link)| link.ended().is_some()))
    }

    /// The queues that want messages of this `age`, each with their places. A queue gets a message once, however many links fit.
    fn wanting(
        &self,
        targets: &Targets,
        messages: &[Message<'_>],
        age: Age,
    ) -> BTreeMap<TopicName, (OnGap, BTreeSet<usize>)> {
        let (links, view) = (self.links.0.lock(), self.mesh.view());
        let now = self.broker.clock().mesh_ms();
        let mut queues = BTreeMap::<_, (_, BTreeSet<_>)>::new();
        for (target, places) in targets {
            let Some(OfTarget { index, .. }) = links.get(target) else { continue };
            for (place, (content, _)) in places.iter().filter_map(|at| Some((*at, messages.get(*at)?))) {
                for Entry(link) in index.fitting(content.headers).filter(|it| it.0.is_owed(&view, now, age)) {
                    let first = || (Arc::clone(&link.on_gap), BTreeSet::new());
                    queues.entry(link.queue.clone()).or_insert_with(first).1.insert(place);
                }
            }
        }
        queues
    }

    /// What [`receive`](Self::receive) has said, for a publish that comes a second time.
    pub(super) fn receive_again(&self, targets: &Targets, messages: &[Message<'_>], age: Age) -> Received {
        let taken = self.wanting(targets, messages, age).into_values().flat_map(|(_, places)| places);
        Received { taken: taken.collect(), ..Received::default() }
    }

    /// Stage messages that were published `age` ago in the queues that want them.
    pub(super) fn receive(
        &self,
        targets: &Targets,
        messages: &[Message<'_>],
        age: Age,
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
        let (view, now) = (self.mesh.view(), self.broker.clock().mesh_ms());
        let age = Age::exactly(age);
        let all = self.links.0.lock().get(target).map(|it| it.all.clone()).unwrap_or_default();
        all.iter().filter(|it| it.0.is_owed(&view, now, age)).for_each(|it| (it.0.on_gap)(why));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn even_a_short_way_counts_for_a_message_that_was_held_up() {
        let greatest = |told, under_way| {
            Age::exactly(Duration::from_millis(told))
                .after(Duration::from_millis(under_way))
                .greatest
                .as_millis()
        };
        assert_eq!([greatest(2, 40), greatest(2000, 40), greatest(2, 900)], [2, 2290, 1152]);
    }
}

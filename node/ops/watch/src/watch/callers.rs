//! Who has lately published or pulled over HTTP or SQS.
//!
//! Such clients keep no connection that could be listed, and all workers of a channel share one consumer. So their requests are
//! counted by who has sent them. Nothing depends on these figures, and a client that finds no room is left out.

use std::{
    collections::{BTreeMap, VecDeque},
    fmt,
    net::IpAddr,
    sync::Arc,
};

use bruit_broker::Broker;
use bruit_gossip::NodeId;
use bruit_pull::{Leased, Queue, Receipt};
use parking_lot::Mutex;

use super::rows::ClientRow;

/// Most publishers and workers. A worker counts once for each of its channels.
const ROWS_MAX: usize = 2_000;
/// For how long one is listed after its last request, in ms.
const LISTED: u64 = 120_000;
/// How many of a worker's latest leases are remembered, to say who has a message.
const LEASES_MAX: usize = 100;

/// A client, as far as its requests tell it from others.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Caller {
    /// `HTTP` or `SQS`.
    pub via: &'static str,
    pub ip: Option<IpAddr>,
    /// What it calls itself. This and the next two may be empty.
    pub name: String,
    pub agent: String,
    /// Whose token it has.
    pub identity: String,
}

/// What a caller has done at one channel, or as a publisher.
#[derive(Default)]
struct Work {
    messages: u64,
    since_ms: u64,
    seen_ms: u64,
    leases: VecDeque<Receipt>,
}

#[derive(Default)]
struct Known {
    work: BTreeMap<Caller, BTreeMap<Option<Queue>, Work>>,
    rows: usize,
}

pub struct Callers {
    broker: Arc<Broker>,
    known: Mutex<Known>,
}

impl Callers {
    pub(super) fn new(broker: &Arc<Broker>) -> Self {
        Self { broker: Arc::clone(broker), known: Mutex::default() }
    }

    pub fn note_publish(&self, caller: &Caller, messages: usize) {
        self.note(caller, None, |work| work.messages += messages as u64);
    }

    /// Note a pull. One that has yet to get its messages has none.
    pub fn note_pull(&self, caller: &Caller, queue: &Queue, leased: &[Leased]) {
        self.note(caller, Some(queue.clone()), |work| {
            work.messages += leased.len() as u64;
            work.leases.drain(
                ..(work.leases.len() + leased.len()).saturating_sub(LEASES_MAX).min(work.leases.len()),
            );
            work.leases.extend(leased.iter().map(|it| it.receipt));
        });
    }

    fn note(&self, caller: &Caller, queue: Option<Queue>, change: impl FnOnce(&mut Work)) {
        let now = self.broker.clock().wall();
        let mut known = self.known.lock();
        if let Some(work) = known.work.get_mut(caller).and_then(|all| all.get_mut(&queue)) {
            work.seen_ms = now;
            change(work);
        } else if known.rows < ROWS_MAX {
            let mut work = Work { since_ms: now, seen_ms: now, ..Work::default() };
            change(&mut work);
            known.work.entry(caller.clone()).or_default().insert(queue, work);
            known.rows += 1;
        }
    }

    /// The workers that got a message of `owner`, each with its receipt. At most one of these still holds.
    pub fn takers(&self, queue: &Queue, owner: NodeId, sequence: u64) -> Vec<(String, Receipt)> {
        let (known, queue) = (self.known.lock(), Some(queue.clone()));
        let workers = known.work.iter().filter_map(|(caller, all)| Some((caller, all.get(&queue)?)));
        let leases =
            workers.flat_map(|(caller, work)| work.leases.iter().map(move |receipt| (caller, receipt)));
        let wanted = leases.filter(|(_, it)| it.owner == owner && it.owners_id().sequence() == sequence);
        wanted.map(|(caller, receipt)| (caller.to_string(), *receipt)).collect()
    }

    /// Forget those that have been silent, unless their channel has messages in flight: a long job may be running.
    pub(super) fn forget_silent(&self) {
        let now = self.broker.clock().wall();
        let is_busy = |queue: &Queue| {
            let channel =
                self.broker.topic(queue.topic.as_str()).and_then(|it| it.channel(queue.channel.as_str()));
            channel.is_some_and(|channel| channel.clients().iter().any(|client| client.in_flight_count > 0))
        };
        let mut known = self.known.lock();
        let is_crowded = known.rows > ROWS_MAX / 2;
        known.work.retain(|_, all| {
            all.retain(|queue, work| {
                let may_work = !is_crowded && !work.leases.is_empty();
                now.abs_diff(work.seen_ms) < LISTED || (may_work && queue.as_ref().is_some_and(is_busy))
            });
            !all.is_empty()
        });
        known.rows = known.work.values().map(BTreeMap::len).sum();
    }

    /// The workers of a topic and channel, or else all workers and publishers.
    pub(super) fn rows(&self, of: Option<(&str, &str)>) -> Vec<ClientRow> {
        let (known, now) = (self.known.lock(), self.broker.clock().wall());
        let mut rows = Vec::new();
        for (caller, all) in &known.work {
            for (queue, work) in all.iter().filter(|(_, work)| now.abs_diff(work.seen_ms) < LISTED) {
                let names = queue.as_ref().map_or(("", ""), |it| (it.topic.as_str(), it.channel.as_str()));
                rows.extend(of.is_none_or(|wanted| wanted == names).then(|| caller.row(names, work)));
            }
        }
        rows
    }
}

impl Caller {
    fn row(&self, (topic, channel): (&str, &str), work: &Work) -> ClientRow {
        let (published, taken) = if topic.is_empty() { (work.messages, 0) } else { (0, work.messages) };
        let address = self.ip.map(|ip| ip.to_string()).unwrap_or_default();
        ClientRow {
            id: self.to_string(),
            host: if self.name.is_empty() { address.clone() } else { self.name.clone() },
            address,
            agent: self.agent.clone(),
            identity: self.identity.clone(),
            topic: topic.to_owned(),
            channel: channel.to_owned(),
            via: self.via.to_owned(),
            published,
            taken,
            since_ms: work.since_ms,
            seen_ms: work.seen_ms,
            takes_ms: Some(0),
            ..ClientRow::default()
        }
    }
}

/// Its name, or else its token's and its address.
impl fmt::Display for Caller {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match (self.name.as_str(), self.identity.as_str(), self.ip) {
            ("", "", Some(ip)) => write!(f, "{ip}"),
            ("", identity, Some(ip)) => write!(f, "{identity} ({ip})"),
            ("", identity, None) => f.write_str(identity),
            (name, ..) => f.write_str(name),
        }
    }
}

//! Who has lately published or pulled over HTTP or SQS.
//!
//! Such clients keep no connection that could be listed, and all workers of a channel share one consumer. So their requests are
//! counted by who has sent them. Nothing depends on these figures, and a client that finds no room is left out.
//!
//! An answer counts for the worker that took the message, at the node that handed it out, wherever the answer was sent.

use std::{
    collections::{BTreeMap, btree_map::Entry},
    fmt,
    net::IpAddr,
    sync::Arc,
};

use bruit_broker::Broker;
use bruit_delivery::queue::leases::Outcome;
use bruit_gossip::NodeId;
use bruit_policy::LEASE_MAX;
use bruit_pull::{Leased, Observer, Queue, Receipt};
use bruit_wire::TopicName;
use parking_lot::Mutex;

pub use super::seats::{Named, Seat};
use super::{rows::ClientRow, seats::Seats, worker_stats::WorkerStats};

/// Most publishers and workers. A worker counts once for each of its channels.
const ROWS_MAX: usize = 2_000;
/// For how long one is listed after its last request, in ms.
const LISTED: u64 = 120_000;
/// So many leases of each worker are followed, and more while the node follows fewer than [`LEASES_MAX`] in all.
const LEASES_EACH: u64 = 100;
const LEASES_MAX: usize = 50_000;
/// Each protocol, and its name over TLS.
const PROTOCOLS: [(&str, &str); 3] = [("HTTP", "HTTPS"), ("SQS", "SQS over TLS"), ("AMQP", "AMQP over TLS")];

/// The [`Caller::via`] of a protocol over TLS.
pub fn over_tls(via: &'static str) -> &'static str {
    PROTOCOLS.iter().find(|(plain, _)| *plain == via).map_or(via, |(_, secure)| secure)
}

/// A client, as far as its requests tell it from others.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Caller {
    /// `HTTP`, `SQS` or `AMQP`, or one of them [`over_tls`].
    pub via: &'static str,
    pub ip: Option<IpAddr>,
    /// What it calls itself. This and the next two may be empty.
    pub name: String,
    pub agent: String,
    /// Whose token it has.
    pub identity: String,
}

/// What a caller has done at one channel, or as a publisher.
struct Work {
    /// Names it in [`Known::stats`].
    number: u64,
    messages: u64,
    since_ms: u64,
    seen_ms: u64,
}

/// A message that a worker has. Times are node time.
struct Lease {
    worker: u64,
    taken: u64,
    ends: u64,
}

#[derive(Default)]
struct Known {
    /// Publishers have no queue.
    work: BTreeMap<Option<Queue>, BTreeMap<Caller, Work>>,
    rows: usize,
    last_number: u64,
    /// By number, which spares each answer the comparison of names.
    stats: BTreeMap<u64, WorkerStats>,
    leases: BTreeMap<Queue, BTreeMap<Receipt, Lease>>,
    lease_count: usize,
    /// The node time of the last measurement.
    measured: u64,
}

impl Known {
    /// Count a request with so many messages. Return the number of its row, if there is room for that.
    fn note(&mut self, caller: &Caller, queue: Option<Queue>, messages: u64, now_ms: u64) -> Option<u64> {
        if let Some(work) = self.work.get_mut(&queue).and_then(|all| all.get_mut(caller)) {
            work.seen_ms = now_ms;
            work.messages += messages;
            return Some(work.number);
        }
        if self.rows >= ROWS_MAX {
            return None;
        }
        self.rows += 1;
        self.last_number += 1;
        let work = Work { number: self.last_number, messages, since_ms: now_ms, seen_ms: now_ms };
        self.work.entry(queue).or_default().insert(caller.clone(), work);
        Some(self.last_number)
    }

    fn answer(&mut self, queue: &Queue, receipts: &[Receipt], outcome: Outcome, now: u64, now_ms: u64) {
        let Some(leases) = self.leases.get_mut(queue) else { return };
        for receipt in receipts {
            let Entry::Occupied(mut entry) = leases.entry(*receipt) else { continue };
            let mut stats = self.stats.get_mut(&entry.get().worker);
            if let Some(stats) = &mut stats {
                stats.heard_ms = now_ms;
            }
            let is_late = entry.get().ends < now;
            if let Outcome::Extend { lease } = outcome
                && !is_late
            {
                entry.get_mut().ends = now + u64::from(lease);
                continue;
            }
            let lease = entry.remove();
            self.lease_count -= 1;
            match stats {
                Some(stats) if is_late => stats.time_out(),
                Some(stats) => stats.answer(outcome, now.saturating_sub(lease.taken)),
                None => {}
            }
        }
    }

    /// Count the leases that have timed out, and drop those of forgotten workers.
    fn expire_leases(&mut self, now: u64) {
        self.leases.retain(|_, leases| {
            leases.retain(|_, lease| {
                let Some(stats) = self.stats.get_mut(&lease.worker) else { return false };
                if lease.ends < now {
                    stats.time_out();
                }
                lease.ends >= now
            });
            !leases.is_empty()
        });
        self.lease_count = self.leases.values().map(BTreeMap::len).sum();
    }

    /// Forget those that have been silent, unless they have messages: a long job may be running.
    fn forget_silent(&mut self, now_ms: u64) {
        let is_crowded = self.rows > ROWS_MAX / 2;
        self.work.retain(|_, all| {
            all.retain(|_, work| {
                let is_busy = self.stats.get(&work.number).is_some_and(|stats| stats.in_flight > 0);
                let stays = now_ms.abs_diff(work.seen_ms) < LISTED || (is_busy && !is_crowded);
                if !stays {
                    self.stats.remove(&work.number);
                }
                stays
            });
            !all.is_empty()
        });
        self.rows = self.work.values().map(BTreeMap::len).sum();
    }
}

pub struct Callers {
    broker: Arc<Broker>,
    /// `--warn-failing`, in percent.
    too_many: u8,
    known: Arc<Mutex<Known>>,
    pub(super) seats: Seats,
}

impl Callers {
    pub(super) fn new(broker: &Arc<Broker>, too_many: u8) -> Self {
        Self { broker: Arc::clone(broker), too_many, known: Arc::default(), seats: Seats::default() }
    }

    /// List a consumer of AMQP.
    pub fn attend(&self, caller: Caller, queue: &Queue) -> Seat {
        let now_ms = self.broker.clock().wall();
        let work = Work { number: 0, messages: 0, since_ms: now_ms, seen_ms: now_ms };
        let row = caller.row((queue.topic.as_str(), queue.channel.as_str()), &work);
        // Its name is a tag, which says nothing of where it runs.
        self.seats.take(queue, ClientRow { host: row.address.clone(), id: caller.name, ..row })
    }

    /// How many consumers of AMQP a queue has at this node.
    pub fn attending(&self, queue: &Queue) -> u64 {
        self.seats.count(queue)
    }

    /// Show an exclusive queue under its full name.
    pub fn name_queue(&self, topic: &TopicName, full_name: String) -> Named {
        self.seats.give_name(topic, full_name)
    }

    pub fn note_publish(&self, caller: &Caller, messages: usize) {
        let now_ms = self.broker.clock().wall();
        self.known.lock().note(caller, None, messages as u64, now_ms);
    }

    /// Note a pull. One that has yet to get its messages has none.
    pub fn note_pull(&self, caller: &Caller, queue: &Queue, leased: &[Leased]) {
        self.note_leases(caller, queue, leased, LEASE_MAX as u32);
    }

    /// The same for messages that time out after `lease` ms.
    pub fn note_leases(&self, caller: &Caller, queue: &Queue, leased: &[Leased], lease: u32) {
        let clock = self.broker.clock();
        let known = &mut *self.known.lock();
        let Some(worker) = known.note(caller, Some(queue.clone()), leased.len() as u64, clock.wall()) else {
            return;
        };
        let stats = known.stats.entry(worker).or_default();
        if leased.is_empty() {
            return;
        }
        let (leases, taken) = (known.leases.entry(queue.clone()).or_default(), clock.now());
        for Leased { receipt, .. } in leased {
            let has_room = stats.in_flight < LEASES_EACH || known.lease_count < LEASES_MAX;
            if has_room && let Entry::Vacant(place) = leases.entry(*receipt) {
                place.insert(Lease { worker, taken, ends: taken + u64::from(lease) });
                stats.in_flight += 1;
                known.lease_count += 1;
            }
        }
    }

    /// What has to hear the workers' answers.
    pub fn observer(&self) -> Observer {
        let (broker, known) = (Arc::clone(&self.broker), Arc::clone(&self.known));
        Box::new(move |queue, receipts, outcome| {
            known.lock().answer(queue, receipts, outcome, broker.clock().now(), broker.clock().wall())
        })
    }

    /// The workers that got a message of `owner`, each with its receipt. At most one of these still holds.
    pub fn takers(&self, queue: &Queue, owner: NodeId, sequence: u64) -> Vec<(String, Receipt)> {
        let known = self.known.lock();
        let workers = known.work.get(&Some(queue.clone()));
        let name = |number| Some(workers?.iter().find(|(_, work)| work.number == number)?.0.to_string());
        let leases = known.leases.get(queue).into_iter().flatten();
        let wanted = leases.filter(|(it, _)| it.owner == owner && it.owners_id().sequence() == sequence);
        wanted.filter_map(|(receipt, lease)| Some((name(lease.worker)?, *receipt))).collect()
    }

    /// Update the workers' rates, and forget what is over.
    pub(super) fn measure(&self) {
        let (now, mut known) = (self.broker.clock().now(), self.known.lock());
        known.forget_silent(self.broker.clock().wall());
        known.expire_leases(now);
        let period_ms = now.saturating_sub(std::mem::replace(&mut known.measured, now));
        known.stats.values_mut().for_each(|stats| stats.measure(period_ms));
        drop(known);
        self.seats.measure(period_ms, self.too_many);
    }

    /// The workers of a channel, or else all workers and publishers.
    pub(super) fn rows(&self, of: Option<Queue>) -> Vec<ClientRow> {
        let known = self.known.lock();
        let queues = if of.is_some() { known.work.range(of.clone()..=of) } else { known.work.range(of..) };
        let mut rows = Vec::new();
        for (queue, all) in queues {
            let names = queue.as_ref().map_or(("", ""), |it| (it.topic.as_str(), it.channel.as_str()));
            rows.extend(all.iter().map(|(caller, work)| match known.stats.get(&work.number) {
                Some(stats) => stats.fill(caller.row(names, work), self.too_many),
                None => caller.row(names, work),
            }));
        }
        rows
    }
}

impl Caller {
    fn row(&self, (topic, channel): (&str, &str), work: &Work) -> ClientRow {
        let (published, taken) = if topic.is_empty() { (work.messages, 0) } else { (0, work.messages) };
        let address = self.ip.map(|ip| ip.to_string()).unwrap_or_default();
        let plain = PROTOCOLS.iter().find(|(_, secure)| *secure == self.via).map(|(plain, _)| *plain);
        ClientRow {
            id: self.to_string(),
            host: if self.name.is_empty() { address.clone() } else { self.name.clone() },
            address,
            agent: self.agent.clone(),
            identity: self.identity.clone(),
            topic: topic.to_owned(),
            channel: channel.to_owned(),
            via: plain.unwrap_or(self.via).to_owned(),
            tls: plain.is_some(),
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

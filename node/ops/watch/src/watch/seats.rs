//! The consumers of AMQP at this node, and the names of its exclusive queues.
//!
//! A channel knows all these consumers as one, and the catalogue knows nothing of those queues. So AMQP's connections say what
//! they have, each for as long as it holds a guard.

use std::{
    collections::BTreeMap,
    net::SocketAddr,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
};

use bruit_delivery::client::ClientStats;
use bruit_pull::Queue;
use bruit_wire::TopicName;
use parking_lot::Mutex;

use super::rows::ClientRow;

/// Whether a client is the consumer that a node runs for those of AMQP. A connection could claim the same agent.
pub(super) fn is_shared(client: &ClientStats) -> bool {
    client.user_agent.starts_with("bruit-amqp/") && client.remote_address.parse::<SocketAddr>().is_err()
}

#[derive(Default, Clone)]
pub(super) struct Seats(Arc<Mutex<Known>>);

#[derive(Default)]
struct Known {
    consumers: BTreeMap<Queue, BTreeMap<u64, Consumer>>,
    /// A queue may be declared again before its last guard has gone, so each name has that guard's number.
    names: BTreeMap<String, (u64, String)>,
    last_number: u64,
}

struct Consumer {
    /// Who it is, and how it has done up to the last measurement.
    row: ClientRow,
    counts: Arc<Counts>,
}

#[derive(Default)]
struct Counts {
    prefetch: AtomicU64,
    delivered: AtomicU64,
    finished: AtomicU64,
    requeued: AtomicU64,
}

/// Lists a consumer until it is dropped. Counting takes no lock.
pub struct Seat {
    seats: Seats,
    queue: Queue,
    number: u64,
    counts: Arc<Counts>,
}

/// Gives an exclusive queue its name until it is dropped.
pub struct Named {
    seats: Seats,
    topic: TopicName,
    number: u64,
}

impl Seats {
    pub(super) fn take(&self, queue: &Queue, mut row: ClientRow) -> Seat {
        let (mut known, counts) = (self.0.lock(), Arc::<Counts>::default());
        known.last_number += 1;
        let number = known.last_number;
        // Many consumers of a host may have the same tag.
        row.address = format!("{} #{number}", row.address);
        let consumer = Consumer { row, counts: Arc::clone(&counts) };
        known.consumers.entry(queue.clone()).or_default().insert(number, consumer);
        Seat { seats: self.clone(), queue: queue.clone(), number, counts }
    }

    pub(super) fn count(&self, queue: &Queue) -> u64 {
        self.0.lock().consumers.get(queue).map_or(0, |all| all.len() as u64)
    }

    /// The consumers of a queue.
    pub(super) fn rows(&self, queue: &Queue) -> Vec<ClientRow> {
        self.0.lock().consumers.get(queue).into_iter().flatten().map(|(_, it)| it.row()).collect()
    }

    /// End a period of `period_ms`. A consumer fails if it has requeued `too_many` percent of the messages that it answered last.
    pub(super) fn measure(&self, period_ms: u64, too_many: u8) {
        let mut known = self.0.lock();
        for Consumer { row, counts } in known.consumers.values_mut().flat_map(BTreeMap::values_mut) {
            let finished = counts.finished.load(Relaxed) - row.finished;
            let requeued = counts.requeued.load(Relaxed) - row.requeued;
            (row.finished, row.requeued) = (row.finished + finished, row.requeued + requeued);
            row.finished_per_s = finished as f64 * 1000.0 / period_ms.max(1) as f64;
            if let Some(share) = (requeued * 100).checked_div(requeued + finished) {
                row.fails = requeued > 0 && share >= too_many.into();
            }
        }
    }

    pub(super) fn give_name(&self, topic: &TopicName, name: String) -> Named {
        let mut known = self.0.lock();
        known.last_number += 1;
        let number = known.last_number;
        known.names.insert(topic.to_string(), (number, name));
        Named { seats: self.clone(), topic: topic.clone(), number }
    }

    pub(super) fn name(&self, topic: &str) -> Option<String> {
        self.0.lock().names.get(topic).map(|(_, name)| name.clone())
    }
}

impl Consumer {
    fn row(&self) -> ClientRow {
        let Counts { prefetch, delivered, finished, requeued } = &*self.counts;
        let [finished, requeued, taken, ready] =
            [finished, requeued, delivered, prefetch].map(|it| it.load(Relaxed));
        let in_flight = taken.saturating_sub(finished + requeued);
        // Little's law: messages in flight, divided by throughput.
        let takes = in_flight as f64 / self.row.finished_per_s * 1000.0;
        let takes_ms = if in_flight == 0 { Some(0) } else { takes.is_finite().then_some(takes as u64) };
        ClientRow { ready, taken, in_flight, finished, requeued, takes_ms, ..self.row.clone() }
    }
}

impl Seat {
    pub fn set_prefetch(&self, messages: u64) {
        self.counts.prefetch.store(messages, Relaxed);
    }

    pub fn note_delivered(&self, messages: u64) {
        self.counts.delivered.fetch_add(messages, Relaxed);
    }

    pub fn note_finished(&self, messages: u64) {
        self.counts.finished.fetch_add(messages, Relaxed);
    }

    pub fn note_requeued(&self, messages: u64) {
        self.counts.requeued.fetch_add(messages, Relaxed);
    }
}

impl Drop for Seat {
    fn drop(&mut self) {
        let mut known = self.seats.0.lock();
        let Some(all) = known.consumers.get_mut(&self.queue) else { return };
        all.remove(&self.number);
        if all.is_empty() {
            known.consumers.remove(&self.queue);
        }
    }
}

impl Drop for Named {
    fn drop(&mut self) {
        let mut known = self.seats.0.lock();
        if known.names.get(self.topic.as_str()).is_some_and(|(number, _)| *number == self.number) {
            known.names.remove(self.topic.as_str());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_consumer_is_listed_with_its_counts_while_it_has_its_seat() {
        let (seats, queue) =
            (Seats::default(), Queue { topic: "t".parse().unwrap(), channel: "amqp".parse().unwrap() });
        let [sound, failing] = [(); 2].map(|()| seats.take(&queue, ClientRow::default()));
        sound.note_delivered(12);
        sound.note_finished(10);
        failing.note_delivered(3);
        failing.note_requeued(3);
        seats.measure(5_000, 10);
        let rows = Vec::from_iter(seats.rows(&queue).iter().map(|it| (it.in_flight, it.takes_ms, it.fails)));
        assert_eq!(rows, [(2, Some(1_000), false), (0, Some(0), true)]);

        drop(sound);
        assert_eq!(seats.count(&queue), 1);
        drop(failing);
        assert!(seats.0.lock().consumers.is_empty());
    }

    #[test]
    fn a_queue_that_is_declared_again_keeps_its_name() {
        let (seats, topic) = (Seats::default(), "t".parse().unwrap());
        let [old, new] = [(); 2].map(|()| seats.give_name(&topic, "a@b".to_owned()));
        drop(old);
        assert_eq!(seats.name("t").as_deref(), Some("a@b"));
        drop(new);
        assert_eq!(seats.name("t"), None);
    }
}

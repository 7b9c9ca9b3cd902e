//! A channel's figures.

use std::sync::{
    Arc,
    atomic::{AtomicU64, Ordering},
};

use bruit_delivery::{
    client::{Client, ClientStats},
    latency::Sketch,
};

use super::{Channel, allowance::Limit};

/// A channel's figures (protocol.md, "Stats").
#[derive(Debug, Clone, Copy, Default)]
pub struct ChannelStats {
    /// Messages that wait for delivery, without those in flight or deferred.
    pub depth: u64,
    /// Those of `depth` that nsqd would have on disk.
    pub backend_depth: u64,
    /// Messages delivered but not yet answered.
    pub in_flight_count: u64,
    /// Messages held back until they are due.
    pub deferred_count: u64,
    /// Messages that have reached the channel.
    pub message_count: u64,
    /// REQ commands accepted.
    pub requeue_count: u64,
    /// Deliveries that timed out.
    pub timeout_count: u64,
    /// Consumers connected to this node.
    pub client_count: u64,
    /// Other nodes that consume for their own clients.
    pub relay_client_count: u64,
    /// Messages that the channel has to redeliver since the start: replayed ones and dead letters.
    pub redelivery_count: u64,
    /// Messages that were finished since the start: by consumers, by a command, or because nobody wanted them.
    pub finish_count: u64,
    /// Messages that were dropped because they were too old.
    pub expired_count: u64,
    /// Messages that were dropped because too many waited, or because they failed too often.
    pub dropped_count: u64,
    /// Messages that were handed over as dead letters.
    pub dead_count: u64,
    /// Whether publishes are refused because too many messages wait.
    pub full: bool,
    /// Whether messages wait for those of an earlier home of the topic.
    pub is_gated: bool,
    /// The policy that keeps the whole channel from going faster, if one does.
    pub held_by: Option<Limit>,
    /// Whether a limit keeps it from following its policy `priority` or `fair`.
    pub is_beyond_sorting: bool,
    /// How many more messages the consumers at this node have asked for.
    pub room: u64,
    /// The depth, if every message waits for an older one of its key; otherwise 0.
    pub behind_keys: u64,
    /// Whether the channel is paused.
    pub paused: bool,
    /// Deliveries to consumers in the node's zone, in its region, and to all others (protocol.md, "Delivery").
    pub delivered: [u64; 3],
}

impl Channel {
    /// A snapshot for `/stats`.
    pub fn stats(&self) -> ChannelStats {
        let state = self.state.lock();
        let tail = self.tail.lock();
        let queue = &state.queue;
        let depth = queue.depth(&tail);
        let clients = state.waiters.all().len() as u64;
        let relay_client_count = state.waiters.all().iter().filter(|client| client.is_relay()).count() as u64;
        ChannelStats {
            depth,
            backend_depth: self.shared.limits.backend_depth(depth, !queue.storage.journalled),
            in_flight_count: queue.flight.window.len(),
            deferred_count: queue.deferred_count(),
            message_count: queue.message_count(tail.mark()),
            requeue_count: queue.requeue_count,
            timeout_count: queue.timeout_count,
            redelivery_count: queue.redelivery_count,
            finish_count: queue.done_count.saturating_sub(queue.dead_count),
            expired_count: queue.expired_count,
            dropped_count: queue.dropped_count,
            dead_count: queue.dead_count,
            full: state.full,
            is_beyond_sorting: queue.is_beyond_sorting(),
            held_by: state.allowance.as_ref().and_then(|allowance| allowance.held_by),
            is_gated: queue.is_gated(),
            client_count: clients - relay_client_count,
            relay_client_count,
            room: state
                .waiters
                .all()
                .iter()
                .filter(|client| !client.is_relay())
                .map(|client| client.free())
                .sum(),
            behind_keys: if queue.waits_for_keys(&tail) { depth } else { 0 },
            paused: queue.paused,
            delivered: state.delivered,
        }
    }

    /// How many messages each policy has dropped since the start.
    pub fn drop_counts(&self) -> [(&'static str, u64); 4] {
        let queue = &self.state.lock().queue;
        [
            ("expire", queue.expired_count),
            ("max-attempts", queue.exhausted_count),
            ("max-depth", queue.dropped_count.saturating_sub(queue.exhausted_count)),
            ("only", queue.filtered_count),
        ]
    }

    /// Messages that consumers have finished since the start. Those that were emptied or skipped are not among them.
    pub fn acknowledged(&self) -> u64 {
        self.state.lock().queue.acknowledged_count
    }

    /// Messages that the channel is not done with.
    pub fn unfinished(&self) -> u64 {
        let state = self.state.lock();
        state.queue.unfinished(&self.tail.lock())
    }

    /// Latencies of recently finished messages, from publish to FIN; `None` if they are not kept.
    pub fn latency(&self) -> Option<Sketch> {
        let now = self.shared.clock.now();
        self.state.lock().latencies.as_mut().map(|latencies| latencies.sketch(now))
    }

    /// The channel's consumers, including relays.
    pub fn clients(&self) -> Vec<ClientStats> {
        self.state.lock().waiters.all().iter().map(|client| client.stats()).collect()
    }

    /// The ids of all consumers, with how many messages each has finished and how many requeued.
    pub fn answer_counts(&self) -> Vec<(u64, u64, u64)> {
        let state = self.state.lock();
        let count = |count: &AtomicU64| count.load(Ordering::Relaxed);
        let counts =
            |client: &Arc<Client>| (client.id, count(&client.finish_count), count(&client.requeue_count));
        state.waiters.all().iter().map(counts).collect()
    }
}

//! A broker on a simulated disk, which counts its bytes and can be small. Time is simulated too.

use std::ops::Range;

use bruit_machine::{dice::Dice, disk::SimDisk, trace::Trace};

use super::*;

pub(super) const MIB: u64 = 1 << 20;

/// A body of `size` bytes that begins with a key, and is unlike all others of its topic.
pub(super) fn body(key: usize, number: usize, size: usize) -> String {
    let mut body = format!("{key}|{number}|");
    body += &".".repeat(size - body.len());
    body
}

impl Fixture {
    pub(super) async fn simulated(segment_size: u64, capacity: Option<u64>) -> (Self, SimDisk) {
        let dir = tempfile::tempdir().unwrap();
        let disk = SimDisk::new(Dice::new(1), Trace::off(), dir.path());
        disk.set_faults(|faults| faults.capacity = capacity);
        let env = Env { disk: Arc::new(disk.mount()), ..real::env(Handle::current(), Handle::current()) };
        let journal = JournalConfig {
            segment_size,
            min_free_bytes: 2 * MIB,
            cache_bytes: 4 << 20,
            ..JournalConfig::default()
        };
        (Self::open_in(dir, env, Limits::default(), journal, Numbering::default()).await, disk)
    }

    pub(super) async fn after_power_cut(self, disk: &SimDisk) -> Self {
        disk.lose_power();
        let Shared { env, limits, journal, .. } = &**self.broker.shared();
        let env = Env { disk: Arc::new(disk.mount()), ..env.clone() };
        Self::open_in(self.dir, env, limits.clone(), journal.clone(), Numbering::default()).await
    }

    pub(super) fn follow(&self, pattern: &str, key: &str, value: &str) {
        let policy = bruit_policy::Policy { pattern: pattern.into(), key: key.into(), value: value.into() };
        self.broker.set_policies(bruit_policy::Policies::new([policy].into_iter()));
    }

    /// The topics `t0`, `t1` and so on, each with a channel `c`.
    pub(super) fn topics(&self, count: usize) -> Vec<Arc<Topic>> {
        let topics = Vec::from_iter((0..count).map(|number| self.topic(&format!("t{number}"))));
        for topic in &topics {
            topic.channel_or_create(&ChannelName::new("c").unwrap()).unwrap();
        }
        topics
    }

    /// Make one commit for each number, with a message for each topic.
    pub(super) async fn interleave(
        &self,
        topics: &[Arc<Topic>],
        numbers: Range<usize>,
        size: usize,
    ) -> Result<(), Refused> {
        for number in numbers {
            let body = body(0, number, size);
            let tickets =
                Vec::from_iter(topics.iter().map(|it| it.publish([body.as_bytes()].into_iter(), None)));
            for ticket in tickets {
                self.broker.settled(ticket?).await?;
            }
        }
        Ok(())
    }

    /// Consume what [`interleave`](Self::interleave) has published, and check it.
    pub(super) async fn expect(&self, topics: &[Arc<Topic>], numbers: Range<usize>, size: usize) {
        let bodies = Vec::from_iter(numbers.map(|number| body(0, number, size)));
        for topic in topics {
            let consumer = self.consumer(topic, "c");
            let came = tokio::time::timeout(Duration::from_secs(60), consumer.consume(bodies.len())).await;
            assert!(came.is_ok_and(|came| came == bodies), "{} lacks messages", topic.name());
            consumer.channel.leave(&consumer.client);
        }
    }
}

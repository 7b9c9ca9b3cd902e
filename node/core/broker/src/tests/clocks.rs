//! Retries and leases that one clock has written and another one reads.

use std::{
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    time::{Duration, SystemTime},
};

use bruit_env::{Env, WallClock, real};
use bruit_journal::JournalConfig;
use tokio::{runtime::Handle, time::timeout};

use super::{Fixture, failover::take_over};
use crate::Limits;

struct Fast {
    right: Arc<dyn WallClock>,
    hours: AtomicU64,
}

impl WallClock for Fast {
    fn now(&self) -> SystemTime {
        self.right.now() + Duration::from_secs(3600 * self.hours.load(Relaxed))
    }
}

#[tokio::test]
async fn a_retry_or_lease_of_a_fast_clock_waits_its_own_length_after_a_failover_a_crash_and_a_restart() {
    let env = real::env(Handle::current(), Handle::current());
    let clock = Arc::new(Fast { right: Arc::clone(&env.wall), hours: 0.into() });
    let journal = JournalConfig { segment_size: 1 << 20, min_free_bytes: 0, ..JournalConfig::default() };
    let owner = Fixture::open(Env { wall: Arc::clone(&clock) as _, ..env }, Limits::default(), journal).await;
    let replica = Fixture::start(Limits::default()).await;
    let topic = owner.topic("t");
    let consumer = owner.consumer(&topic, "c");
    owner.publish(&topic, &["retried", "leased", "retried much later"]).await;
    let held = consumer.hold(3).await;

    clock.hours.store(5, Relaxed);
    consumer.channel.requeue(&consumer.client, held[0].0, 3_000).unwrap();
    consumer.channel.detach(&consumer.client, &[(held[1].0, 4_000)]);
    consumer.channel.requeue(&consumer.client, held[2].0, 600_000).unwrap();
    clock.hours.store(0, Relaxed);

    let served = take_over(&owner, &topic, &replica).await;
    let killed = owner.killed().await;
    let restarted = owner.restarted().await;
    for (node, topic) in
        [(&replica, served), (&killed, killed.topic("t")), (&restarted, restarted.topic("t"))]
    {
        let consumer = node.consumer(&topic, "c");
        let mut bodies = timeout(Duration::from_secs(60), consumer.consume(2)).await.expect("both come");
        bodies.sort_unstable();
        assert_eq!(bodies, ["leased", "retried"]);
        assert_eq!(consumer.channel.stats().deferred_count, 1);
    }
}

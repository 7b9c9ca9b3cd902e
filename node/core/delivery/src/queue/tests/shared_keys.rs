//! Channels of one topic that read the same key from its messages.

use bruit_journal::Span;
use bruit_policy::{Policies, Policy};
use bruit_wire::{MessageId, TopicKey, nsq};
use bytes::BytesMut;

use super::{Bench, Queue, Rules};
use crate::key_cache::KeyCache;

const MESSAGES: u64 = 60;
const TENANTS: u64 = 10;

impl Bench {
    /// Make channels, and then publish messages whose `key` is their number modulo [`TENANTS`].
    fn with_channels(count: u64) -> (Self, Vec<Queue>) {
        let mut bench = Self::new(None);
        let queues = Vec::from_iter((0..count).map(|_| Queue::new(&bench.tail, bench.queue.storage)));
        let mut frames = BytesMut::new();
        for number in 1..=MESSAGES {
            let body = format!(r#"{{"number":{number},"key":{}}}"#, number % TENANTS);
            nsq::put_message(&mut frames, 1, 1, MessageId::new(7, number), body.as_bytes());
        }
        bench.store(Span { first: 1, count: MESSAGES as u32 }, frames, 0);
        bench.tail.advance();
        (bench, queues)
    }

    fn set(&mut self, queue: &mut Queue, key: &str, value: &str, cache: &KeyCache) {
        let policy = Policy { pattern: "t/c".into(), key: key.into(), value: value.into() };
        let policies = Policies::new([policy].into_iter());
        queue.follow_sort(policies.sort("t", "c"));
        queue.follow(Rules::of(&policies, &TopicKey::parse("t").unwrap(), "c"));
        queue.share_keys(&mut self.tail, cache);
    }

    fn work_off_channel(&mut self, queue: &mut Queue) -> Vec<u64> {
        std::mem::swap(&mut self.queue, queue);
        let came = self.work_off(4, false);
        std::mem::swap(&mut self.queue, queue);
        came
    }
}

fn of_tenant(tenant: u64) -> Vec<u64> {
    Vec::from_iter((1..=MESSAGES).filter(|number| number % TENANTS == tenant))
}

#[test]
fn a_body_is_parsed_once_for_all_filters_in_memory_and_on_disk() {
    let ((mut bench, mut queues), cache) = (Bench::with_channels(TENANTS), KeyCache::default());
    for (queue, tenant) in queues.iter_mut().zip(0..) {
        bench.set(queue, "only", &format!("json:/key = {tenant}"), &cache);
    }
    for (queue, tenant) in queues.iter_mut().zip(0..) {
        if tenant == TENANTS / 2 {
            bench.evict();
        }
        assert_eq!(bench.work_off_channel(queue), of_tenant(tenant));
    }
    assert_eq!(cache.counts().0, MESSAGES);
}

#[test]
fn order_priority_and_fair_share_their_keys_too() {
    for policy in ["order", "priority", "fair"] {
        let ((mut bench, mut queues), cache) = (Bench::with_channels(3), KeyCache::default());
        bench.set(&mut queues[0], policy, "by json:/key", &cache);
        let alone = bench.work_off_channel(&mut queues[0]);
        assert_eq!((alone.len() as u64, cache.counts()), (MESSAGES, (0, 0)), "{policy}");

        for queue in &mut queues[1..] {
            bench.set(queue, policy, "by json:/key", &cache);
            assert_eq!(bench.work_off_channel(queue), alone, "{policy}");
            assert_eq!(cache.counts().0, MESSAGES, "{policy}");
        }
    }
}

#[test]
fn a_changed_filter_applies_to_messages_whose_keys_are_known() {
    let ((mut bench, mut queues), cache) = (Bench::with_channels(3), KeyCache::default());
    queues.iter_mut().for_each(|queue| bench.set(queue, "only", "json:/key = 1", &cache));
    assert_eq!(bench.work_off_channel(&mut queues[0]), of_tenant(1));
    bench.set(&mut queues[1], "only", "json:/key = 2", &cache);
    bench.set(&mut queues[2], "only", "json:/number = 1,12", &cache);
    assert_eq!(bench.work_off_channel(&mut queues[1]), of_tenant(2));
    assert_eq!(bench.work_off_channel(&mut queues[2]), [1, 12]);
}

#[test]
fn the_only_channel_that_reads_json_needs_no_table() {
    let ((mut bench, mut queues), cache) = (Bench::with_channels(3), KeyCache::default());
    queues.iter_mut().for_each(|queue| bench.set(queue, "only", "json:/key = 1", &cache));
    queues.pop();
    bench.set(&mut queues[1], "only", "header:key = 1", &cache);
    assert_eq!(bench.work_off_channel(&mut queues[0]), of_tenant(1));
    assert_eq!(cache.counts(), (0, 0));
}

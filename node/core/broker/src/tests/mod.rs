//! A broker with its journal in a temporary directory, and consumers without sockets.

mod amqp;
mod bad_blocks;
mod bounds;
mod checkpoints;
mod clocks;
mod committing;
mod costs;
mod crashes;
mod damage;
mod dead;
mod doubts;
mod ephemeral;
mod failover;
mod filtered_dead;
mod history;
mod keys;
mod late;
mod limits;
mod model;
mod private;
mod ranges;
mod replays;
mod replicas;
mod resting;
mod simulated;
mod space;

use std::{
    sync::Arc,
    time::{Duration, SystemTime},
};

use bruit_delivery::{
    client::Client,
    queue::{Output, delivery::Want},
};
use bruit_env::{
    AlignedBuf, Env, Open,
    exit::{self, Exit},
    real,
};
use bruit_journal::{JournalConfig, admission::Refused, numbering::Numbering};
use bruit_wire::{ChannelName, MessageId, TopicName, nsq};
use tokio::runtime::Handle;

use crate::{
    Broker, Channel, LatencyConfig, Limits, Opening, ReplicationConfig, Tasks, Topic, shared::Shared,
};

struct Fixture {
    broker: Arc<Broker>,
    exit: Exit,
    tasks: Tasks,
    dir: tempfile::TempDir,
}

impl Fixture {
    async fn start(limits: Limits) -> Self {
        // No cache, so that messages are read back from the disk.
        let journal = JournalConfig {
            segment_size: 1 << 20,
            min_free_bytes: 0,
            cache_bytes: 0,
            ..JournalConfig::default()
        };
        Self::open(real::env(Handle::current(), Handle::current()), limits, journal).await
    }

    async fn open(env: Env, limits: Limits, journal: JournalConfig) -> Self {
        Self::open_in(tempfile::tempdir().unwrap(), env, limits, journal, Numbering::default()).await
    }

    async fn open_in(
        dir: tempfile::TempDir,
        env: Env,
        limits: Limits,
        journal: JournalConfig,
        numbering: Numbering,
    ) -> Self {
        let opening = Opening {
            env,
            dir: dir.path().to_owned(),
            node: 1,
            limits,
            journal,
            latency: LatencyConfig::default(),
            copies: ReplicationConfig::default(),
            numbering,
        };
        let (exit, exiting) = exit::channel();
        let (broker, tasks, _) = Broker::open(opening, exiting).await.unwrap();
        broker.set_policies(bruit_policy::Policies::default());
        Self { broker, exit, tasks, dir }
    }

    /// Stop the broker as SIGTERM does, and start another one in its directory.
    async fn restarted(self) -> Self {
        let Self { broker, exit, tasks, dir } = self;
        drop(exit);
        for task in [tasks.committed].into_iter().chain(tasks.helpers) {
            task.await.unwrap();
        }
        let Shared { env, limits, journal, .. } = &**broker.shared();
        Self::open_in(dir, env.clone(), limits.clone(), journal.clone(), Numbering::default()).await
    }

    /// Start another broker with what this one has on disk by now, as after kill -9.
    async fn killed(&self) -> Self {
        self.copied(Numbering::default()).await
    }

    /// Start another broker from a copy of this disk, with a gap in its numbers, as a node in a mesh leaves.
    async fn copied(&self, numbering: Numbering) -> Self {
        self.broker.settled(self.broker.barrier()).await.unwrap();
        let dir = tempfile::tempdir().unwrap();
        let disk = &self.broker.shared().env.disk;
        for entry in disk.list(self.dir.path()).await.unwrap() {
            // Spare and temporary files come and go.
            if entry.name.ends_with(".spare") {
                continue;
            }
            let from = match disk.open(&self.dir.path().join(&entry.name), Open::Read).await {
                Err(error) if error.kind() == std::io::ErrorKind::NotFound => continue,
                opened => opened.unwrap(),
            };
            let mut bytes = AlignedBuf::default();
            bytes.extend_from_slice(&from.read_at(0, entry.len as usize).await.unwrap());
            let to = disk.open(&dir.path().join(&entry.name), Open::Write).await.unwrap();
            to.write_at(0, bytes, false).await.1.unwrap();
        }
        let Shared { env, limits, journal, .. } = &**self.broker.shared();
        Self::open_in(dir, env.clone(), limits.clone(), journal.clone(), numbering).await
    }

    fn topic(&self, name: &str) -> Arc<Topic> {
        self.broker.topic_or_create(&TopicName::new(name).unwrap()).unwrap()
    }

    /// Subscribe a consumer to a channel, which is created if needed.
    fn consumer(&self, topic: &Arc<Topic>, channel: &str) -> Consumer {
        let channel = topic.channel_or_create(&ChannelName::new(channel).unwrap()).unwrap();
        let client = self.broker.connections().connect(String::new(), String::new(), SystemTime::UNIX_EPOCH);
        channel.subscribe(&client).unwrap();
        Consumer { channel, client }
    }

    /// Publish messages, and wait until they are committed.
    async fn publish(&self, topic: &Arc<Topic>, bodies: &[&str]) {
        self.try_publish(topic, bodies, None).await.unwrap();
    }

    async fn try_publish(
        &self,
        topic: &Arc<Topic>,
        bodies: &[&str],
        delay: Option<Duration>,
    ) -> Result<(), Refused> {
        let ticket = topic.publish(bodies.iter().map(|body| body.as_bytes()), delay)?;
        self.broker.settled(ticket).await
    }
}

struct Consumer {
    channel: Arc<Channel>,
    client: Arc<Client>,
}

impl Consumer {
    /// Take up to `count` messages. Return the number and body of each.
    fn take(&self, count: u64) -> Vec<(u64, String)> {
        let mut out = Output::new();
        let want = Want {
            client: self.client.id,
            messages: count,
            bytes: 1 << 20,
            timeout: 60_000,
            sample: None,
            whole_keys: false,
        };
        self.channel.take(&self.client, want, &mut out);
        let mut frames = Vec::from_iter(out).concat();
        let mut taken = Vec::new();
        while let Some(len) = nsq::message_frame_len(&frames) {
            let rest = frames.split_off(len);
            let message = nsq::MessageView::parse_frame(&frames).unwrap();
            let number = MessageId::from_hex(message.id).unwrap().sequence();
            taken.push((number, String::from_utf8(message.body.to_vec()).unwrap()));
            frames = rest;
        }
        taken
    }

    /// Take `count` messages, however long they take to come.
    async fn hold(&self, count: usize) -> Vec<(u64, String)> {
        let mut held = Vec::new();
        while held.len() < count {
            held.extend(self.take((count - held.len()) as u64));
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
        held
    }

    /// Like [`Self::hold`], and finish the messages.
    async fn consume(&self, count: usize) -> Vec<String> {
        let (numbers, bodies): (Vec<_>, _) = self.hold(count).await.into_iter().unzip();
        self.finish(&numbers);
        bodies
    }

    fn finish(&self, numbers: &[u64]) {
        self.channel.finish(&self.client, numbers, |number, why| panic!("{number}: {why}"));
    }
}

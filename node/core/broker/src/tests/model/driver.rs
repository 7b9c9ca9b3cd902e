//! Takes each step in the lists and then in the broker, so that the lists know of one that a crash cuts short.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::{Duration, SystemTime},
};

use bruit_delivery::{
    client::Client,
    queue::{Output, delivery::Want},
};
use bruit_wire::{MessageId, nsq, relay::GiveBack};
use tokio::time::sleep;

use super::{
    compare::{self, ROUNDING},
    lists::{Lists, MAX_ATTEMPTS, Message, TopicList},
    machine::{Machine, unless_frozen},
    steps::{ChannelStep, Crash, Name, Pick, Step, TOPICS, TopicStep, dead_letters},
};
use crate::{Broker, Channel, Charge, Selector, Ticket, Topic, tasks::reclaim};

/// Acks and nacks have no answer. They are synced within so many ms.
const SYNCED_WITHIN: u64 = 1_100;
/// No delivery times out during a case.
const TIMEOUT: u32 = 86_400_000;

pub(super) struct Driver {
    machine: Machine,
    broker: Arc<Broker>,
    /// Each channel's only consumer, by the channel's number.
    clients: BTreeMap<u64, Arc<Client>>,
    lists: Lists,
    /// Their earlier versions since the last sync.
    unsynced: Vec<Lists>,
    /// Otherwise several commands share a commit, as those of several users do.
    awaits_commands: bool,
    publishes: u64,
    /// What happens when the disk freezes.
    crash: Crash,
}

/// A channel with its consumer.
struct Target {
    topic: Arc<Topic>,
    name: Name,
    channel: Arc<Channel>,
    client: Arc<Client>,
}

impl Driver {
    pub(super) async fn run(seed: u64, steps: &[Step]) {
        let mut machine = Machine::new(seed);
        let broker = machine.start().await;
        let mut driver = Self {
            machine,
            broker,
            clients: BTreeMap::new(),
            lists: Lists::new(),
            unsynced: Vec::new(),
            awaits_commands: !seed.is_multiple_of(3),
            publishes: 0,
            crash: Crash::default(),
        };
        for step in steps {
            driver.step(*step).await;
        }
        driver.machine.disk.thaw();
        driver.drain().await;
    }

    /// Have everything delivered that is left, history too. Only that shows that it can still be read.
    async fn drain(&mut self) {
        compare::check(&self.broker, std::slice::from_ref(&self.lists));
        for topic in TOPICS {
            self.step(Step::CreateChannel(topic, "a")).await;
            self.step(Step::Topic(topic, TopicStep::Pause(false))).await;
            self.step(Step::Channel(topic, "a", ChannelStep::Replay(Pick::All))).await;
        }
        self.step(Step::Wait { ms: 21_000 }).await;
        for (topic, list) in self.lists.clone() {
            for channel in list.channels.into_keys() {
                for step in
                    [ChannelStep::Pause(false), ChannelStep::Take(10_000), ChannelStep::Ack(Pick::All)]
                {
                    self.step(Step::Channel(topic, channel, step)).await;
                }
                assert!(self.lists[topic].channels[channel].unfinished.is_empty());
            }
        }
    }

    async fn step(&mut self, step: Step) {
        self.unsynced.push(self.lists.clone());
        let is_done = unless_frozen(self.machine.disk.clone(), self.apply(step)).await.is_some();
        if !is_done || matches!(step, Step::Restart | Step::Crash(Crash { at_operation: 0, .. })) {
            self.recover().await;
        }
        compare::check_counts(&self.broker, &self.lists);
    }

    /// End the process, start another, and go on from what that has found.
    async fn recover(&mut self) {
        self.broker = loop {
            self.machine.kill(self.crash.loses_power);
            if let Some(operations) = self.crash.again_at.take() {
                self.machine.disk.freeze_after(operations);
            }
            if let Some(broker) = unless_frozen(self.machine.disk.clone(), self.machine.start()).await {
                break broker;
            }
        };
        self.clients.clear();
        self.unsynced.push(self.lists.clone());
        self.lists = compare::check(&self.broker, &std::mem::take(&mut self.unsynced));
    }

    async fn apply(&mut self, step: Step) {
        match step {
            Step::CreateTopic(name) if self.lists.contains_key(name) => {}
            Step::CreateTopic(name) => {
                self.lists.insert(name, TopicList::default());
                self.broker.topic_or_create(&name.parse().unwrap()).unwrap();
                self.commanded(self.broker.barrier()).await;
            }
            Step::CreateChannel(topic, name) => {
                let Some(topic) = self.broker.topic(topic).filter(|it| it.channel(name).is_none()) else {
                    return;
                };
                self.list(&topic).channel(name);
                self.list(&topic).fan_out();
                topic.channel_or_create(&name.parse().unwrap()).unwrap();
                self.commanded(self.broker.barrier()).await;
            }
            Step::Topic(name, step) => {
                let Some(topic) = self.broker.topic(name) else { return };
                self.apply_to_topic(&topic, step).await;
            }
            Step::Channel(topic, name, step) => {
                let Some(target) = self.target(topic, name) else { return };
                self.apply_to_channel(&target, step).await;
            }
            Step::Wait { ms } => {
                sleep(Duration::from_millis(ms)).await;
                if ms >= SYNCED_WITHIN && !self.machine.disk.is_frozen() {
                    self.unsynced.clear();
                }
            }
            Step::Checkpoint => {
                let filler = self.broker.topic_or_create(&"filler".parse().unwrap()).unwrap();
                let body = vec![b'.'; self.broker.shared().journal.segment_size as usize / 2];
                let segment = self.broker.segment_begun.now();
                while self.broker.segment_begun.now() == segment {
                    self.synced(filler.publish([&body[..]].into_iter(), None).unwrap()).await;
                }
                filler.empty();
            }
            Step::Clean { nth } | Step::Regroup { nth } => {
                let work = reclaim::copy_forward(
                    Arc::clone(&self.broker),
                    nth,
                    matches!(step, Step::Regroup { .. }),
                );
                self.broker.shared().env.background.spawn(Box::pin(work));
            }
            Step::Restart => {
                self.machine.stop().await;
                self.unsynced.clear();
            }
            Step::Crash(crash) => {
                self.crash = crash;
                self.machine.disk.freeze_after(crash.at_operation);
            }
        }
    }

    async fn apply_to_topic(&mut self, topic: &Arc<Topic>, step: TopicStep) {
        let now = self.broker.clock().wall();
        let list = self.list(topic);
        match step {
            TopicStep::Publish { count, size } => self.publish(topic, count, size, 0).await,
            TopicStep::Schedule { count, period } => {
                self.publish(topic, count, 20, (now + 1).next_multiple_of(period)).await
            }
            TopicStep::Cancel(pick) => {
                let numbers = pick
                    .among(list.messages.iter().filter(|(_, it)| it.due > now).map(|(number, _)| *number));
                for (_, channel) in list.channels.iter_mut().filter(|(name, _)| dead_letters(name).is_some())
                {
                    channel.skip(&numbers);
                }
                topic.history().cancel(&selector(numbers), false).await.unwrap();
            }
            TopicStep::Promote(pick) => {
                let numbers = pick.among(list.messages.keys().copied());
                let entries = list.channels.values_mut().flat_map(|channel| &mut channel.unfinished);
                entries
                    .filter(|(number, _)| numbers.contains(number))
                    .for_each(|(_, entry)| entry.due = entry.due.min(now));
                topic.history().promote(crate::Delays::All, None, &selector(numbers), false).await.unwrap();
            }
            TopicStep::Pause(paused) => {
                list.paused = paused;
                list.fan_out();
                self.commanded(topic.set_paused(paused)).await;
            }
            TopicStep::Evict => topic.with_tail(|tail| while tail.evict_oldest() > 0 {}),
            TopicStep::Empty => {
                list.messages.retain(|number, _| !list.hidden.contains(number));
                list.hidden.clear();
                self.commanded(topic.empty()).await;
            }
            TopicStep::Delete => {
                self.lists.remove(topic.name().as_str());
                self.commanded(self.broker.delete_topic(topic.name().as_str(), topic.number()).unwrap())
                    .await;
            }
        }
    }

    async fn apply_to_channel(&mut self, target: &Target, step: ChannelStep) {
        let Target { topic, name, channel, client } = target;
        let list = self.list(topic);
        match step {
            ChannelStep::Take(count) => self.take(target, count).await,
            ChannelStep::Ack(pick) => {
                let numbers = pick.among(list.channel(name).numbers(|entry| entry.in_flight));
                list.channel(name).unfinished.retain(|number, _| !numbers.contains(number));
                channel.finish(client, &Vec::from_iter(numbers), |number, why| panic!("{number}: {why}"));
            }
            ChannelStep::Nack { pick, delay } => self.nack(target, pick, Some(delay)).await,
            ChannelStep::Reject(pick) => self.nack(target, pick, None).await,
            ChannelStep::Redrive(pick) => {
                let Some((dead, from)) =
                    dead_letters(name).and_then(|dead| Some((dead, topic.channel(dead)?)))
                else {
                    return;
                };
                let numbers = pick.among(list.channel(dead).numbers(|entry| !entry.in_flight));
                numbers.iter().for_each(|number| list.hand_over(dead, name, *number));
                self.broker
                    .dead_letters()
                    .redrive(topic, (&from, channel), &selector(numbers), 0, false)
                    .await
                    .unwrap();
            }
            // Only a failure makes a dead letter.
            ChannelStep::Replay(_) if !channel.follows() => {}
            ChannelStep::Replay(pick) => {
                let stored = topic.positions().stored(u64::MAX);
                let numbers =
                    pick.among(list.messages.keys().copied().filter(|number| stored.contains(*number)));
                numbers.iter().for_each(|number| list.replay(name, *number));
                if topic.history().replay(channel, &selector(numbers), 0, false).await.unwrap().messages > 0 {
                    self.commanded(self.broker.barrier()).await;
                }
            }
            ChannelStep::Skip(pick) => self.skip(target, pick).await,
            ChannelStep::Pause(paused) => {
                list.channel(name).paused = paused;
                self.commanded(topic.set_channel_paused(channel, paused)).await;
            }
            ChannelStep::Empty => {
                list.channel(name).unfinished.clear();
                self.commanded(topic.empty_channel(channel)).await;
            }
            ChannelStep::Delete => {
                list.channels.remove(name);
                self.commanded(topic.delete_channel(name, channel.number()).unwrap()).await;
            }
        }
    }

    async fn publish(&mut self, topic: &Arc<Topic>, count: u64, size: usize, due: u64) {
        self.publishes += 1;
        let message = Message { publish: self.publishes, size, due };
        let first = topic.stage.lock().next();
        let list = self.list(topic);
        for number in first..first + count {
            assert!(list.messages.insert(number, message).is_none(), "the number {number} is used twice");
            list.hidden.insert(number);
        }
        list.fan_out();

        let bodies = Vec::from_iter((first..first + count).map(|number| message.body(number)));
        let mut stager = topic.stager(self.broker.clock().timestamp(), Charge::Publish).unwrap();
        stager.push(due, bodies.iter().map(String::as_bytes));
        let ticket = stager.finish(None);
        self.synced(ticket).await;
    }

    /// Ask for `count` messages, wait for those that have to come, and check each.
    async fn take(&mut self, Target { topic, name, channel, client }: &Target, count: usize) {
        let clock = self.broker.clock().clone();
        let TopicList { messages, channels, hidden, .. } = self.list(topic);
        let list = channels.get_mut(name).unwrap();
        let began = clock.wall();
        let mut room = count as u64;
        loop {
            let want = Want {
                client: client.id,
                messages: room,
                bytes: 1 << 20,
                timeout: TIMEOUT,
                sample: None,
                whole_keys: false,
            };
            let mut out = Output::new();
            room -= channel.take(client, want, &mut out);
            for frame in out.iter().flat_map(|frames| nsq::message_frames(frames)) {
                let message = nsq::MessageView::parse_frame(frame).unwrap();
                let number = MessageId::from_hex(message.id).unwrap().sequence();
                assert!(!hidden.contains(&number), "{number} came from a paused topic");
                list.deliver(number, message.attempts, clock.wall());
                assert!(
                    message.body == messages[&number].body(number).as_bytes(),
                    "{number} has another body"
                );
            }

            let ready = list.numbers(|entry| !entry.in_flight && entry.due + ROUNDING < began).next();
            let Some(ready) = ready.filter(|_| room > 0 && !list.paused) else { return };
            assert!(clock.wall() < began + 10_000, "{ready} does not come");
            sleep(Duration::from_millis(1 + (clock.wall() - began) / 100)).await;
        }
    }

    /// Give messages back with a `delay`, or reject them. Wait until those without another attempt are dead letters.
    async fn nack(
        &mut self,
        Target { topic, name, channel, client }: &Target,
        pick: Pick,
        delay: Option<u64>,
    ) {
        let now = self.broker.clock().wall();
        let list = self.list(topic);
        let mut dying = Vec::new();
        for number in pick.among(list.channel(name).numbers(|entry| entry.in_flight)) {
            let is_last = delay.is_none() || list.channel(name).unfinished[&number].attempts >= MAX_ATTEMPTS;
            let dead = dead_letters(name).filter(|_| is_last);
            dying.extend(dead.map(|dead| (dead, number)));
            list.nack(name, number, delay.filter(|_| dead.is_none()).map_or(0, |delay| now + delay));
            match delay {
                Some(delay) => channel.requeue(client, number, delay).unwrap(),
                None => channel.give_back(client, number, GiveBack::Rejected).unwrap(),
            }
        }
        dying.into_iter().for_each(|(dead, number)| list.hand_over(name, dead, number));
        while !channel.failed().is_empty() {
            sleep(Duration::from_millis(1)).await;
        }
    }

    async fn skip(&mut self, Target { topic, name, channel, .. }: &Target, pick: Pick) {
        let list = self.list(topic).channel(name);
        let numbers = pick.among(list.numbers(|_| true));
        let last = numbers.last().copied().unwrap_or(0);
        // Those before a skipped one take turns with those behind it.
        list.unfinished.range_mut(..last).for_each(|(_, entry)| entry.in_line = false);
        list.skip(&numbers);
        topic.history().skip(channel, &selector(numbers), false).await.unwrap();
    }

    async fn commanded(&mut self, ticket: Ticket) {
        if self.awaits_commands {
            self.synced(ticket).await;
        }
    }

    /// Wait for a commit that syncs. No crash may undo it, or anything before it.
    async fn synced(&mut self, ticket: Ticket) {
        self.broker.settled(ticket).await.unwrap();
        self.unsynced.clear();
    }

    fn list(&mut self, topic: &Topic) -> &mut TopicList {
        self.lists.get_mut(topic.name().as_str()).unwrap()
    }

    fn target(&mut self, topic: Name, name: Name) -> Option<Target> {
        let topic = self.broker.topic(topic)?;
        let channel = topic.channel(name)?;
        let client = self.clients.entry(channel.number()).or_insert_with(|| {
            let client =
                self.broker.connections().connect(String::new(), String::new(), SystemTime::UNIX_EPOCH);
            channel.subscribe(&client).unwrap();
            client
        });
        Some(Target { topic, name, channel, client: Arc::clone(client) })
    }
}

fn selector(numbers: BTreeSet<u64>) -> Selector {
    Selector { numbers: Some(Vec::from_iter(numbers)), ..Selector::default() }
}

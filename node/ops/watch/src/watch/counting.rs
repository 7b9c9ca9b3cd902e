//! Keeps this process's [`Tally`], and sees to it that the tally outlasts the process.
//!
//! Two other nodes get what has changed after each measurement. A node that stops or leaves counts once more, and hands on its
//! tally with those of ended processes that it keeps. It also saves them, in case the whole mesh stops.

use std::{
    any::Any,
    collections::BTreeMap,
    sync::{Arc, Weak},
    time::Duration,
};

use bruit_broker::{Channel, Topic};
use bruit_cluster::ask::{INTERACTIVE, NORMAL, QUESTION_MAX};
use bruit_gossip::{Member, MemberState, Peer, View};
use bruit_wire::amqp::is_exclusive;
use futures_util::{StreamExt, stream::FuturesUnordered};
use serde::{Deserialize, Serialize};
use tokio::time::{sleep_until, timeout};

pub use super::tally::Tally;
use super::{
    Watch, broadcast::is_broadcast, members::keeps_copies, report::Life, tally::Tallies, tiles::Tiles,
};

/// Where nodes post tallies.
const PATH: &str = "/ui/counts";
const FILE: &str = "counts";
/// How many nodes keep a tally while its process runs, and how many get it in the end.
const KEEPERS: usize = 2;
const HEIRS: usize = 3;
/// How long a measurement may take. It finds the messages that came before it.
const MEASURING: Duration = Duration::from_secs(1);

pub(super) struct Counting {
    own: Tally,
    /// How often it has risen.
    rises: u64,
    others: Tallies,
    /// How far the counter of each topic and channel has been counted, by its number, for as long as it exists.
    counted: BTreeMap<u64, (u64, Weak<dyn Any + Send + Sync>)>,
    /// The channels that were served for absent owners at the last look. A failover may end between two measurements.
    taken_over: Vec<Arc<Channel>>,
}

#[derive(Serialize, Deserialize)]
struct Saved {
    /// Of the process that has written it.
    generation: u64,
    tallies: Vec<Tally>,
}

impl Counting {
    /// The `topics` still count the messages of earlier processes.
    pub(super) fn new(life: Life, now_ms: u64, topics: impl Iterator<Item = Arc<Topic>>) -> Self {
        let (others, counted, taken_over) = Default::default();
        let mut counting = Self { own: Tally::new(life, now_ms), rises: 0, others, counted, taken_over };
        for topic in topics {
            counting.rise(&topic, topic.number(), topic.stats().message_count);
        }
        counting
    }

    /// By how much a queue's `total` has risen since the last call.
    fn rise(&mut self, queue: &Arc<impl Any + Send + Sync>, number: u64, total: u64) -> u64 {
        let (last, _) = self.counted.entry(number).or_insert_with(|| {
            let queue = Arc::downgrade(queue);
            (0, queue as Weak<dyn Any + Send + Sync>)
        });
        let rise = total.saturating_sub(*last);
        *last += rise;
        rise
    }

    fn add(&mut self, queue: String, now_ms: u64, messages: u64) {
        self.own.add(queue, now_ms.saturating_sub(MEASURING.as_millis() as u64), messages);
        self.rises += 1;
    }
}

/// The generation in which this node runs.
pub(super) fn own_life(view: &View) -> Life {
    (view.me(), view.member(view.me()).map_or(0, |me| me.peer.generation))
}

impl Watch {
    /// Count what has happened in a topic and its channels since the last time.
    pub(super) fn count(&self, topic: &Arc<Topic>) {
        // Such queues come and go with connections, and would take the room of all others.
        if is_exclusive(topic.name().as_str()) {
            return;
        }
        topic.channels().iter().for_each(|channel| self.count_finished(channel));

        // A copy has its owner's count.
        let total = if topic.key().is_replica() { 0 } else { topic.stats().message_count };
        let mut counting = self.counting.lock();
        let published = counting.rise(topic, topic.number(), total);
        if published > 0 {
            counting.add(topic.name().to_string(), self.now_ms(), published);
        }
    }

    fn count_finished(&self, channel: &Arc<Channel>) {
        let (topic, name) = (channel.topic_key().name().as_str(), channel.name().as_str());
        let total = channel.acknowledged();
        let mut counting = self.counting.lock();
        let finished = counting.rise(channel, channel.number(), total);
        if finished > 0 && !is_broadcast(name) {
            counting.add(format!("{topic}/{name}"), self.now_ms(), finished);
        }
    }

    /// Count in the failovers that go on, and in those that have ended since the last time.
    pub(super) fn count_failovers(&self) {
        let now = Vec::from_iter(self.broker.failovers().topics().flat_map(|topic| topic.channels()));
        let before = std::mem::replace(&mut self.counting.lock().taken_over, now.clone());
        before.iter().chain(&now).for_each(|channel| self.count_finished(channel));
    }

    /// Add to the tiles what this process has counted since `since_ms`, and those that have ended.
    pub(super) fn add_counts<'a>(&self, tiles: &mut Tiles, queues: impl Iterator<Item = &'a String>) {
        let (view, since_ms) = (self.mesh.view(), tiles.since_ms);
        let counting = self.counting.lock();
        let ended = self.ended(&view, &counting).filter(|tally| tally.until_ms >= since_ms);
        let tallies = Vec::from_iter(ended.chain([&counting.own]));
        for tally in &tallies {
            tiles.counted_from_ms = tiles.counted_from_ms.max(tally.lacks_until_ms);
            match tally.is_closed || std::ptr::eq(*tally, &counting.own) {
                true => drop(tiles.whole.insert(tally.id())),
                false => drop(tiles.cut_off.insert(tally.id(), tally.until_ms)),
            }
        }
        for queue in queues {
            let counts = tallies.iter().map(|tally| (tally.id(), tally.count(queue, since_ms)));
            let counts = BTreeMap::from_iter(counts.filter(|(_, count)| *count > 0));
            tiles.counts.extend((!counts.is_empty()).then(|| (queue.clone(), counts)));
        }
    }

    fn ended<'a>(&'a self, view: &'a View, counting: &'a Counting) -> impl Iterator<Item = &'a Tally> {
        counting.others.0.values().filter(move |it| it.life.0 == view.me() || self.has_ended(view, it.life))
    }

    /// Keep the tallies that another node has sent.
    pub fn keep_tallies(&self, tallies: Vec<Tally>) {
        let mut counting = self.counting.lock();
        let own = counting.own.id();
        tallies.into_iter().filter(|it| it.id() != own).for_each(|tally| counting.others.merge(tally));
    }

    /// The nodes that should keep this one's tally, the best first: those that stay, in the order of the ring.
    fn keepers(&self, view: &View) -> impl Iterator<Item = Peer> {
        let responds = |it: &&Member| {
            let id = it.peer.id;
            it.state == MemberState::Alive && id != view.me() && !self.mesh.questions().is_silent(id)
        };
        let mut all = Vec::from_iter(view.members().iter().filter(responds));
        all.sort_by_cached_key(|it| {
            let distance = it.peer.id.bits().wrapping_sub(view.me().bits());
            (view.is_stopping(it.peer.id), !keeps_copies(view, it), distance)
        });
        Vec::from_iter(all.into_iter().map(|it| it.peer)).into_iter()
    }

    pub(super) async fn share_counts(&self) {
        // How often the tally had risen when each keeper last took it, and when that was. One that restarts is another peer.
        let mut sent: BTreeMap<Peer, (u64, u64)> = BTreeMap::new();
        loop {
            sleep_until(self.next_step() + MEASURING).await;
            let (view, now_ms) = (self.mesh.view(), self.now_ms());
            self.tidy_counts(&view, now_ms);

            let keepers = Vec::from_iter(self.keepers(&view).take(KEEPERS));
            sent.retain(|peer, _| keepers.contains(peer));
            for peer in keepers {
                let (rises, news) = {
                    let Counting { own, rises, .. } = &*self.counting.lock();
                    match sent.get(&peer) {
                        Some((taken, _)) if taken == rises => continue,
                        last => (*rises, own.after(last.map_or(0, |(_, at_ms)| *at_ms))),
                    }
                };
                let body = serde_json::to_vec(&[news]).unwrap_or_default();
                let answers = self.mesh.questions().post(vec![peer], (PATH, &body), NORMAL).await;
                // The last release refuses it, and would do so again.
                if answers.get(&peer.id).is_some_and(Result::is_ok) {
                    sent.insert(peer, (rises, now_ms.saturating_sub(MEASURING.as_millis() as u64)));
                }
            }
        }
    }

    /// Note which processes still run, and forget what is old or gone.
    fn tidy_counts(&self, view: &View, now_ms: u64) {
        let Counting { own, others, counted, .. } = &mut *self.counting.lock();
        counted.retain(|_, (_, queue)| queue.strong_count() > 0);
        for tally in others.0.values_mut().filter(|it| !it.is_closed && it.life.0 != view.me()) {
            if !self.has_ended(view, tally.life) {
                tally.until_ms = now_ms;
            }
        }
        own.expire(now_ms);
        own.until_ms = now_ms;
        own.lacks_until_ms = own.lacks_until_ms.max(others.expire(now_ms)).min(now_ms);
    }

    /// Count once more, and return this process's tally with those that have ended.
    fn last_tallies(&self) -> Vec<Tally> {
        self.broker.topics().for_each(|topic| self.count(&topic));
        self.count_failovers();
        let (view, counting) = (self.mesh.view(), self.counting.lock());
        let mut own = counting.own.clone();
        (own.until_ms, own.is_closed) = (self.now_ms(), true);
        self.ended(&view, &counting).cloned().chain([own]).collect()
    }

    /// Give the counts to other nodes, before this one leaves the mesh. Wait only for the first that stays: another may just have gone.
    #[bruit_env::compiled_once]
    pub async fn hand_on_counts(&self) {
        let heirs = Vec::from_iter(self.keepers(&self.mesh.view()).take(HEIRS));
        if heirs.is_empty() || self.mesh.members().has_left() {
            return;
        }
        let body = &serde_json::to_vec(&self.last_tallies()).unwrap_or_default();
        let hand_to = |heir: Peer| async move {
            let answers = self.mesh.questions().post(vec![heir], (PATH, body), INTERACTIVE).await;
            answers.values().any(Result::is_ok) && !self.mesh.view().is_stopping(heir.id)
        };
        let mut posts = FuturesUnordered::from_iter(heirs.into_iter().map(hand_to));
        while posts.next().await == Some(false) {}
    }

    /// Save the counts for the node's next process. If that fails, the next one knows that its count is partial.
    #[bruit_env::compiled_once]
    pub async fn save_counts(&self) {
        let saved = Saved { generation: own_life(&self.mesh.view()).1, tallies: self.last_tallies() };
        let content = serde_json::to_vec(&saved).unwrap_or_default();
        let written =
            timeout(INTERACTIVE, self.env.disk.replace_small(&self.config.data_path, FILE, &content));
        if let Ok(Err(error)) = written.await {
            tracing::debug!("cannot write the file {FILE}: {error}");
        }
    }

    /// Read the counts of earlier processes. The last of them had the `previous_generation`, if there was one.
    #[bruit_env::compiled_once]
    pub async fn load_counts(&self, previous_generation: Option<u64>) {
        let content = self.env.disk.read_small(&self.config.data_path, FILE, QUESTION_MAX).await;
        let saved = content.ok().flatten().and_then(|it| serde_json::from_slice::<Saved>(&it).ok());
        if previous_generation.is_none() || previous_generation == saved.as_ref().map(|it| it.generation) {
            self.counting.lock().own.lacks_until_ms = 0;
        }
        self.keep_tallies(saved.map(|it| it.tallies).unwrap_or_default());
        self.is_first_process.get_or_init(|| previous_generation.is_none());
    }
}

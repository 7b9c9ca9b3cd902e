//! What this node tells of its queues: figures, rates, and what its neighbours were last known to hold.
//!
//! When a node dies, its unread messages must not vanish from view with it. So each node remembers what waits at the two
//! live nodes whose ids follow its own. `history` is what queues did in the last day; `share` is what a screen needs of every
//! node, and `survey` gathers that here. `facts` are what is known of a channel, and `rules` judge them.

pub(crate) mod activity;
pub(crate) mod charts;
mod collect;
mod facts;
pub(crate) mod findings;
mod measure;
mod rates;
pub(crate) mod report;
mod rows;
pub(crate) mod rules;
pub(crate) mod snapshot;

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use bruit_broker::{Broker, Channel, Topic};
use bruit_cluster::MeshHandle;
use bruit_config::Config;
use bruit_env::{Env, Seldom, exit::Exiting};
use bruit_gossip::{Member, MemberState, NodeId, Peer, View};
use bruit_replication::Copies;
use parking_lot::Mutex;
use tokio::time::{Instant, sleep_until};

pub(crate) use self::rows::{ChannelRow, LastKnown, QueueReport, TopicRow};
use self::{
    activity::Activity,
    charts::{Charts, STEP_MS},
    collect::Survey,
    rates::Rates,
};

/// Time over which rates are measured, and after which neighbours are asked again.
const EVERY: Duration = Duration::from_millis(STEP_MS);
const TIMEOUT: Duration = Duration::from_secs(3);
const NEIGHBOURS: usize = 2;
/// Clocks that are further apart are worth a warning: an answer takes no longer than `TIMEOUT`.
const SKEW_MAX: Duration = Duration::from_secs(5);
/// Most channels that are remembered of a neighbour: those with most messages.
const REMEMBERED_MAX: usize = 100;

/// Gathers figures of queues, here and at the neighbours.
pub struct Watch {
    env: Env,
    config: Arc<Config>,
    broker: Arc<Broker>,
    mesh: MeshHandle,
    started: Instant,
    copies: Arc<Copies>,
    rates: Mutex<Arc<Rates>>,
    charts: Mutex<Charts>,
    survey: Mutex<Option<Arc<Survey>>>,
    /// Who changed what here.
    pub(crate) activity: Activity,
    neighbours: Mutex<BTreeMap<NodeId, Neighbour>>,
    skews: Seldom,
}

struct Neighbour {
    asked: Instant,
    topics: Vec<TopicRow>,
    /// The log says that it is down.
    is_logged: bool,
}

impl std::fmt::Debug for Watch {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Watch").finish_non_exhaustive()
    }
}

impl Watch {
    /// Start to watch, until the node exits.
    pub fn start(
        env: &Env,
        config: &Arc<Config>,
        broker: &Arc<Broker>,
        mesh: &MeshHandle,
        copies: &Arc<Copies>,
        exit: Exiting,
    ) -> Arc<Self> {
        let watch = Arc::new(Self {
            env: env.clone(),
            config: Arc::clone(config),
            broker: Arc::clone(broker),
            mesh: mesh.clone(),
            started: Instant::now(),
            copies: Arc::clone(copies),
            rates: Mutex::default(),
            charts: Mutex::default(),
            survey: Mutex::default(),
            activity: Activity::default(),
            neighbours: Mutex::default(),
            skews: Seldom::default(),
        });
        env.background.spawn(Box::pin(Arc::clone(&watch).run(exit)));
        watch
    }

    async fn run(self: Arc<Self>, exit: Exiting) {
        self.measure().await;
        let mut next = self.next_step();
        loop {
            let shown = self.mesh.views_shown();
            self.log_lost_backlogs(&self.mesh.view());
            tokio::select! {
                biased;
                () = exit.told() => return,
                () = sleep_until(next) => {
                    next = self.next_step();
                    self.measure().await;
                    tokio::select! {
                        biased;
                        () = exit.told() => return,
                        () = self.ask_neighbours() => {}
                    }
                }
                () = self.mesh.view_after(shown) => {}
            }
        }
    }

    /// When to measure next: on the grid of the wall clock, so that the charts of all nodes have the same steps.
    fn next_step(&self) -> Instant {
        Instant::now() + EVERY - Duration::from_millis(self.now_ms() % STEP_MS)
    }

    /// The figures of this node: of one topic, or of all. What is left of an owner that is away counts here, where it is
    /// handed out.
    pub(crate) async fn held(&self, topic: Option<&str>) -> QueueReport {
        let mut backlogs = self.copies.backlogs();
        backlogs.retain(|name, _| topic.is_none_or(|topic| topic == name));
        let own: Vec<Arc<Topic>> = match topic {
            Some(topic) => self.broker.topic(topic).into_iter().collect(),
            None => self.broker.topics().collect(),
        };
        let is_copied = self.copies.is_whole_elsewhere();
        let mut topics = BTreeMap::new();
        for topic in own {
            let mut row = self.exactly(&topic).await;
            row.copied = is_copied && topic.is_copied();
            topics.insert(row.topic.clone(), row);
        }
        for (topic, left) in backlogs {
            let row =
                topics.entry(topic.clone()).or_insert_with(|| TopicRow { topic, ..TopicRow::default() });
            for backlog in left {
                row.add(self.exactly(&backlog).await);
            }
        }
        let topics = topics.into_values().collect();
        QueueReport { topics, remembered: self.remembered(topic), now_ms: self.now_ms() }
    }

    /// What waits here, for a neighbour that remembers it.
    pub(crate) fn waiting(&self) -> QueueReport {
        let is_copied = self.copies.is_whole_elsewhere();
        // Neighbours ask all the time, and most queues are empty.
        let topics = self.broker.topics().filter_map(|topic| {
            let channels = topic.unfinished_channels();
            if channels.is_empty() && topic.stats().depth == 0 {
                return None;
            }
            let row = |channel: &Arc<Channel>| self.told_lately(channel);
            let row = self.topic(&topic, channels.iter().map(row).collect());
            Some(TopicRow { copied: is_copied && topic.is_copied(), ..row })
        });
        let mut held =
            QueueReport { topics: topics.collect(), remembered: Vec::new(), now_ms: self.now_ms() };
        let mut sizes: Vec<u64> =
            held.topics.iter().flat_map(|topic| topic.channels.iter().map(ChannelRow::held)).collect();
        sizes.sort_unstable_by(|one, other| other.cmp(one));
        let least = sizes.get(REMEMBERED_MAX).map_or(1, |size| size + 1);
        for topic in &mut held.topics {
            topic.channels.retain(|channel| channel.held() >= least);
        }
        held.topics.retain(|topic| topic.depth > 0 || !topic.channels.is_empty());
        held.topics.truncate(REMEMBERED_MAX);
        held
    }

    pub(crate) fn now_ms(&self) -> u64 {
        self.env.wall_ms()
    }

    /// Ask the neighbours what waits there.
    async fn ask_neighbours(&self) {
        let view = self.mesh.view();
        let neighbours = neighbours(&view);
        if neighbours.is_empty() {
            return;
        }
        let ids: Vec<NodeId> = neighbours.iter().map(|peer| peer.id).collect();
        let answers = self.mesh.ask(neighbours, "GET /mesh/queues?nodes=here&waiting=1", TIMEOUT).await;
        let mut known = self.neighbours.lock();
        // Forget who is a neighbour no more, unless it is the one that died.
        let is_down = |id| view.member(id).is_some_and(|member| member.state == MemberState::Down);
        known.retain(|id, _| ids.contains(id) || is_down(*id));
        for (id, answer) in answers {
            let Ok((200, body)) = answer else { continue };
            let Ok(QueueReport { topics, now_ms, .. }) = serde_json::from_slice(&body) else { continue };
            self.compare_clocks(&view, id, now_ms);
            known.insert(id, Neighbour { asked: Instant::now(), topics, is_logged: false });
        }
    }

    /// Warn if a neighbour's clock is far from this one's. Deferred messages are due by the clock of their node.
    fn compare_clocks(&self, view: &View, id: NodeId, theirs_ms: u64) {
        let apart = Duration::from_millis(self.now_ms().abs_diff(theirs_ms));
        if theirs_ms == 0 || apart <= SKEW_MAX {
            return;
        }
        if self.skews.due().is_some() {
            let host =
                view.member(id).and_then(|member| member.about.as_ref()).map_or("", |about| &about.hostname);
            let direction = if theirs_ms > self.now_ms() { "ahead of" } else { "behind" };
            tracing::warn!(
                "the clock of {host} ({id}) is {} s {direction} this node's: delayed messages come early or late, and \
                 times in tables are wrong. Synchronise the clocks",
                apart.as_secs()
            );
        }
    }

    /// What neighbours that are gone were last known to hold.
    fn remembered(&self, topic: Option<&str>) -> Vec<LastKnown> {
        let view = self.mesh.view();
        let neighbours = self.neighbours.lock();
        let gone = neighbours.iter().filter(|(id, _)| !view.member(**id).is_some_and(Member::is_live));
        let remembered = gone.map(|(id, neighbour)| LastKnown {
            node: *id,
            as_of_ms: neighbour.asked.elapsed().as_millis() as u64,
            topics: neighbour
                .topics
                .iter()
                .filter(|row| topic.is_none_or(|one| one == row.topic))
                .cloned()
                .collect(),
        });
        remembered.collect()
    }

    /// Say in the log what a neighbour held that has just died.
    fn log_lost_backlogs(&self, view: &View) {
        for (id, neighbour) in &mut *self.neighbours.lock() {
            let member = view.member(*id).filter(|member| member.state == MemberState::Down);
            let Some(member) = member.filter(|_| !neighbour.is_logged) else { continue };
            neighbour.is_logged = true;
            // Other nodes hand out the rest.
            let lacking: Vec<&TopicRow> = neighbour.topics.iter().filter(|topic| !topic.copied).collect();
            let held = summary(&lacking);
            if !held.is_empty() {
                let host = member.about.as_ref().map_or("", |about| &about.hostname);
                tracing::warn!("{host} ({id}) is down, and {held} with it until it is back");
            }
        }
    }
}

/// The live nodes whose ids follow this one's, in a circle.
fn neighbours(view: &View) -> Vec<Peer> {
    let others = view.members().iter().filter(|member| member.peer.id != view.me() && member.is_live());
    let (before, behind): (Vec<&Member>, Vec<&Member>) =
        others.partition(|member| member.peer.id < view.me());
    behind.into_iter().chain(before).take(NEIGHBOURS).map(|member| member.peer).collect()
}

/// `499 messages of invoices/bill, 3 of orders/mail`, for the three largest.
fn summary(topics: &[&TopicRow]) -> String {
    let channels = topics.iter().flat_map(|topic| topic.channels.iter().map(move |channel| (topic, channel)));
    let mut channels: Vec<_> = channels.map(|(topic, channel)| (channel.held(), topic, channel)).collect();
    channels.sort_by_key(|(held, ..)| std::cmp::Reverse(*held));
    let named = channels.iter().take(3).filter(|(held, ..)| *held > 0).enumerate();
    let named = named.map(|(place, (held, topic, channel))| {
        let noun = if place == 0 { " messages" } else { "" };
        format!("{held}{noun} of {}/{}", topic.topic, channel.channel)
    });
    named.collect::<Vec<_>>().join(", ")
}

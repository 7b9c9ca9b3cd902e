//! HTTP push: the node posts each message of a channel to the application beside it.
//!
//! Each entry of the settings is an [`application`], with its [`connections`] and its [`budget`]. Each of its topics has a
//! [`pusher`], which takes messages from a [`source`], posts them, and forms a [`verdict`] on each answer. The pusher's [`breaker`] decides how many
//! requests are open, and whether a failure is the message's fault or the application's. This module keeps one pusher for each
//! channel that the settings name.
//!
//! **Invariants:** only the node's own settings name a URL, and no redirect is followed. Otherwise whoever can set a policy
//! could make every node call its local services. While different messages fail and none succeeds, none uses an attempt,
//! unless the health check passes or the grace period is over.

mod application;
mod breaker;
mod budget;
mod connections;
mod intake;
mod page;
mod pusher;
mod report;
mod request;
mod source;
mod subscription;
mod verdict;

use std::{
    collections::BTreeMap,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering::SeqCst},
    },
    time::Duration,
};

use bruit_broker::Broker;
use bruit_cluster::MeshHandle;
use bruit_config::{Config, PushTarget};
use bruit_env::{Env, LogThrottle, Rising, exit::Exiting};
use bruit_fetch::HttpClient;
use bruit_journal::matches;
use bruit_policy::{ERRORS, EVENTS};
use bruit_pull::{Pulls, Queue};
use bruit_wire::{ChannelName, TopicName, show_duration};
use futures_util::future::join;
use parking_lot::Mutex;
use tokio::time::{Instant, sleep, timeout};

use self::{application::Application, budget::Budget, pusher::Pusher, source::OwnNode};
pub use self::{
    report::{PushFigures, TroubledPush},
    source::{Declare, LastDeletion, Pulled, Source, SourceError, Terms, Wanted},
    verdict::Status,
};

/// The least time between two comparisons of the patterns with all topics.
const MATCH_EVERY: Duration = Duration::from_millis(50);
/// How long open requests may take when their topic is gone.
const LAST_REQUESTS: Duration = Duration::from_secs(5);

/// All that a node pushes.
pub struct Pushes {
    shared: Arc<Shared>,
    applications: Vec<Arc<Application>>,
    /// `None` once the node stops.
    pushers: Mutex<Option<BTreeMap<Queue, Arc<Pusher>>>>,
}

/// What to push, and what all entries together may take.
#[derive(Debug, Clone, Copy)]
pub struct Setup<'a> {
    pub targets: &'a [PushTarget],
    pub requests_max: usize,
    /// Bytes of messages that applications have yet to read.
    pub unsent_max: usize,
    /// See [`Config::push_grace_period`].
    pub grace_period: Duration,
}

/// What all pushers need.
struct Shared {
    env: Env,
    source: Arc<dyn Source>,
    declarer: Option<Arc<dyn Declare>>,
    grace_period: Duration,
    refusals: LogThrottle,
    /// How many [`Held`] live.
    holds: AtomicUsize,
    /// Rises when pushers have to look again whether they may take messages.
    news: News,
}

/// A count that any thread may raise by one.
#[derive(Default)]
struct News {
    count: Rising,
    telling: Mutex<()>,
}

/// While this lives, the node takes no messages to push.
#[must_use = "pushes go on when this is dropped"]
pub struct Held(Arc<Shared>);

impl Pushes {
    /// Begin to push what the settings name. `declarer` sets the policies of the entries that have any.
    pub fn start(
        config: &Config,
        declarer: Option<Arc<dyn Declare>>,
        env: &Env,
        broker: &Arc<Broker>,
        mesh: &MeshHandle,
        pulls: &Arc<Pulls>,
        exit: &Exiting,
    ) -> Arc<Self> {
        let (broker, pulls, longest_delay) =
            (Arc::clone(broker), Arc::clone(pulls), config.limits.max_req_timeout);
        // The other half is for other consumers: an application that does not read may keep its part for a whole lease.
        let unsent_max = config.limits.max_waiting_output / 2;
        let setup = Setup {
            targets: &config.push,
            requests_max: config.max_push_requests,
            unsent_max,
            grace_period: config.push_grace_period,
        };
        Self::from_source(
            setup,
            declarer,
            env,
            Arc::new(OwnNode { broker, mesh: mesh.clone(), pulls, longest_delay }),
            exit,
        )
    }

    /// Begin to push the messages of any `source`.
    pub fn from_source(
        setup: Setup<'_>,
        declarer: Option<Arc<dyn Declare>>,
        env: &Env,
        source: Arc<dyn Source>,
        exit: &Exiting,
    ) -> Arc<Self> {
        let shared = Arc::new(Shared {
            declarer,
            env: env.clone(),
            source,
            grace_period: setup.grace_period,
            refusals: LogThrottle::default(),
            holds: AtomicUsize::new(0),
            news: News::default(),
        });
        let applications = applications(setup, &shared, exit);
        let pushes = Arc::new(Self { shared, applications, pushers: Mutex::new(Some(BTreeMap::new())) });
        pushes.reconcile(&[]);
        let patterns = setup.targets.iter().filter(|target| target.topic.contains('*'));
        let channels = Vec::from_iter(patterns.map(|target| target.channel.clone()));
        if !channels.is_empty() {
            env.spawn_until(exit, Arc::clone(&pushes).follow_topics(channels));
        }
        pushes
    }

    async fn follow_topics(self: Arc<Self>, channels: Vec<ChannelName>) {
        let mut seen = None;
        loop {
            let (number, topics) = self.shared.source.topics(&channels, seen).await;
            self.reconcile(&topics);
            seen = Some(number);
            sleep(MATCH_EVERY).await;
        }
    }

    /// Start the pushers that are missing, and end those whose topics are gone.
    fn reconcile(&self, topics: &[TopicName]) {
        let mut pushers = self.pushers.lock();
        let Some(pushers) = &mut *pushers else { return };
        let wanted = wanted(&self.applications, topics);
        let gone = Vec::from_iter(pushers.keys().filter(|queue| !wanted.contains_key(queue)).cloned());
        if !gone.is_empty() {
            let ends_at = Instant::now() + LAST_REQUESTS;
            gone.iter().filter_map(|queue| pushers.remove(queue)).for_each(|pusher| pusher.end(ends_at));
            self.shared.news.tell();
        }

        for (queue, application) in wanted {
            pushers.entry(queue).or_insert_with_key(|queue| {
                let pusher = Pusher::new(&self.shared, queue.clone(), application);
                let running = Arc::clone(&pusher);
                self.shared.env.background.spawn(Box::pin(async move { running.run().await }));
                pusher
            });
        }
    }

    fn pushers(&self) -> Vec<Arc<Pusher>> {
        self.pushers.lock().iter().flat_map(BTreeMap::values).cloned().collect()
    }

    /// The channels that wait for their application.
    pub fn paused(&self) -> Vec<TroubledPush> {
        let now = Instant::now();
        self.pushers().iter().filter_map(|pusher| pusher.paused(now)).collect()
    }

    /// Whether this channel is one of them.
    pub fn is_paused(&self, topic: &TopicName, channel: &ChannelName) -> bool {
        let queue = Queue { topic: topic.clone(), channel: channel.clone() };
        let pusher = self.pushers.lock().as_ref().and_then(|pushers| pushers.get(&queue).cloned());
        pusher.is_some_and(|pusher| pusher.paused(Instant::now()).is_some())
    }

    /// Whether a channel is pushed, however its application is.
    pub fn has(&self, topic: &TopicName, channel: &ChannelName) -> bool {
        let queue = Queue { topic: topic.clone(), channel: channel.clone() };
        self.pushers.lock().as_ref().is_some_and(|pushers| pushers.contains_key(&queue))
    }

    /// The channels that go on, although their last request has failed.
    pub fn failing(&self) -> Vec<TroubledPush> {
        let now = Instant::now();
        self.pushers().iter().filter_map(|pusher| pusher.failing(now)).collect()
    }

    /// The figures of each entry.
    pub fn figures(&self) -> Vec<PushFigures> {
        let (now, pushers) = (Instant::now(), self.pushers());
        let figures = self.applications.iter().map(|application| {
            let PushTarget { topic, channel, concurrency, .. } = &application.target;
            let mut figures = PushFigures {
                topic: topic.clone(),
                channel: channel.to_string(),
                requests: application.requests.lock().clone(),
                concurrency: *concurrency,
                ..PushFigures::default()
            };
            for pusher in pushers.iter().filter(|pusher| Arc::ptr_eq(&pusher.application, application)) {
                figures.paused += usize::from(pusher.paused(now).is_some());
                let standing = pusher.standing.lock();
                figures.open += standing.open;
                figures.concurrency = figures.concurrency.min(standing.limit);
            }
            figures
        });
        figures.collect()
    }

    /// Each entry, and whether the mesh refuses the pull or the declaration of any of its channels.
    pub fn refusals(&self) -> Vec<(&PushTarget, bool)> {
        let mut refused = self.pushers();
        refused.retain(|pusher| pusher.subscription.is_refused());
        let is_refused = |application| refused.iter().any(|it| Arc::ptr_eq(&it.application, application));
        self.applications.iter().map(|application| (&application.target, is_refused(application))).collect()
    }

    /// Take no more messages while the result lives, and give back those that are not being worked on. Return once all open
    /// requests are answered and settled, or after `wait`. Those that are still open then go on.
    pub async fn hold(&self, wait: Duration) -> Held {
        self.shared.holds.fetch_add(1, SeqCst);
        let held = Held(Arc::clone(&self.shared));
        let (news, pushers) = (self.shared.news.tell(), self.pushers());
        log_wait(&pushers, wait);
        let _ = timeout(wait, all_rested(&pushers, news)).await;
        held
    }

    /// Take no more messages, for good. Requests that are still open after `wait` are cut off, and use no attempt.
    pub async fn stop(&self, wait: Duration) {
        let pushers = Vec::from_iter(self.pushers.lock().take().unwrap_or_default().into_values());
        let ends_at = Instant::now() + wait;
        pushers.iter().for_each(|pusher| pusher.end(ends_at));
        self.shared.news.tell();
        log_wait(&pushers, wait);
        all_rested(&pushers, u64::MAX).await;
    }
}

impl Drop for Pushes {
    /// A start may fail half-way.
    fn drop(&mut self) {
        self.pushers().iter().for_each(|pusher| pusher.end(Instant::now()));
        self.shared.news.tell();
    }
}

impl News {
    /// Return the new count.
    fn tell(&self) -> u64 {
        let _telling = self.telling.lock();
        self.count.raise(self.count.now() + 1);
        self.count.now()
    }
}

impl Drop for Held {
    fn drop(&mut self) {
        self.0.holds.fetch_sub(1, SeqCst);
        self.0.news.tell();
    }
}

/// One application for each entry, with its share of the budgets.
fn applications(setup: Setup<'_>, shared: &Arc<Shared>, exit: &Exiting) -> Vec<Arc<Application>> {
    let client = Arc::new(HttpClient::new(&shared.env, Default::default()));
    let wants = Vec::from_iter(setup.targets.iter().map(PushTarget::requests_max));
    let bytes = (setup.unsent_max / wants.len().max(1)).max(1);
    let entries = setup.targets.iter().zip(budget::shares(setup.requests_max, &wants));
    let applications = entries.map(|(target, places)| {
        // If its concurrency is all that limits an entry, messages from which to choose a probe need no connection.
        let places = if places == target.requests_max() { places + breaker::PROBE_CHOICE } else { places };
        let application = Application::new(target, &client, Budget::new(&shared.source, places, bytes));
        let (tended, client, shared, exit) =
            (Arc::clone(&application), Arc::clone(&client), Arc::clone(shared), exit.clone());
        // A socket belongs to the runtime that opened it.
        shared.env.background.clone().spawn(Box::pin(async move {
            let checking = tended.check_health(&client, || _ = shared.news.tell());
            tokio::select! {
                biased;
                () = exit.told() => {}
                _ = join(checking, tended.connections.close_old()) => {}
            }
        }));
        application
    });
    applications.collect()
}

async fn all_rested(pushers: &[Arc<Pusher>], news: u64) {
    for pusher in pushers {
        pusher.rested.reaches(news).await;
    }
}

fn log_wait(pushers: &[Arc<Pusher>], wait: Duration) {
    let open = pushers.iter().map(|pusher| (pusher.standing.lock().open, &pusher.queue));
    let busy = Vec::from_iter(open.filter(|(open, _)| *open > 0));
    let Some((_, first)) = busy.first() else { return };
    let requests: usize = busy.iter().map(|(open, _)| open).sum();
    let others = if busy.len() > 1 { format!(" and {} more", busy.len() - 1) } else { String::new() };
    tracing::info!(requests, "waiting up to {} for open pushes of {first}{others}", show_duration(wait));
}

/// The channels to push, each with the entry that names it most closely.
fn wanted<'a>(
    applications: &'a [Arc<Application>],
    topics: &[TopicName],
) -> BTreeMap<Queue, &'a Arc<Application>> {
    let mut applications = Vec::from_iter(applications);
    applications.sort_by_key(|it| (!it.target.topic.contains('*'), it.target.topic.replace('*', "").len()));
    let mut wanted = BTreeMap::new();
    for application in applications {
        let target = &application.target;
        // A consumer would keep an ephemeral topic alive for good.
        let is_users =
            |topic: &&TopicName| ![EVENTS, ERRORS].contains(&topic.as_str()) && !topic.is_ephemeral();
        let matched = topics.iter().filter(is_users).filter(|topic| matches(&target.topic, topic.as_str()));
        for topic in matched.cloned().chain(TopicName::new(&target.topic)) {
            wanted.insert(Queue { topic, channel: target.channel.clone() }, application);
        }
    }
    wanted
}

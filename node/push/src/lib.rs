//! HTTP push: the node posts each message of a channel to the application beside it.
//!
//! A [`pusher`] pulls as many messages as it has free slots. The [`verdict`] on an answer decides about its message, and a
//! [`pause`] spares an application that is down or overloaded. This module keeps one pusher for each channel that the node's
//! settings name.
//!
//! **Invariants:** only the node's own settings name a URL, and no redirect is followed. Otherwise whoever can set a policy
//! could make every node call its local services. A message that has not reached the application has used no attempt.

mod pause;
mod pusher;
mod verdict;

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use bruit_access::http_client::HttpClient;
use bruit_broker::{Broker, ERRORS, EVENTS, millis};
use bruit_cluster::MeshHandle;
use bruit_config::{Config, PushTarget};
use bruit_env::{
    Env, LogThrottle,
    exit::{self, Exit},
};
use bruit_journal::matches;
use bruit_pull::{Pulls, Queue};
use bruit_wire::TopicName;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::{
    sync::oneshot,
    time::{Instant, sleep},
};

use self::pusher::Pusher;

/// The least time between two comparisons of the patterns with all topics.
const MATCH_EVERY: Duration = Duration::from_millis(50);

/// All that a node pushes.
pub struct Pushes {
    shared: Arc<Shared>,
    /// `None` once the node stops.
    pushers: Mutex<Option<BTreeMap<Queue, Running>>>,
}

/// What all pushers need.
struct Shared {
    env: Env,
    broker: Arc<Broker>,
    mesh: MeshHandle,
    pulls: Arc<Pulls>,
    http: HttpClient,
    /// `--max-req-timeout`.
    longest_delay: Duration,
    pauses: LogThrottle,
    refusals: LogThrottle,
}

/// A pusher's task. Dropping this stops it.
struct Running {
    pusher: Arc<Pusher>,
    stop: Exit,
    ended: oneshot::Receiver<()>,
}

/// A channel that waits for its application.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct PausedPush {
    pub topic: String,
    pub channel: String,
    /// The application's scheme, host and port.
    pub server: String,
    pub for_ms: u64,
    /// The last error: why there is no connection, or the status.
    pub error: String,
}

impl Pushes {
    /// Begin to push what the settings name.
    pub fn start(
        config: &Config,
        env: &Env,
        broker: &Arc<Broker>,
        mesh: &MeshHandle,
        pulls: &Arc<Pulls>,
        exit: &exit::Exiting,
    ) -> Arc<Self> {
        let shared = Shared {
            env: env.clone(),
            broker: Arc::clone(broker),
            mesh: mesh.clone(),
            pulls: Arc::clone(pulls),
            http: HttpClient::new(env, Default::default()).cutting_answers(),
            longest_delay: config.limits.max_req_timeout,
            pauses: LogThrottle::default(),
            refusals: LogThrottle::default(),
        };
        let pushes = Arc::new(Self { shared: Arc::new(shared), pushers: Mutex::new(Some(BTreeMap::new())) });
        pushes.reconcile(&config.push, &[]);
        if config.push.iter().any(|target| target.topic.contains('*')) {
            env.spawn_until(exit, Arc::clone(&pushes).follow_topics(config.push.clone()));
        }
        pushes
    }

    async fn follow_topics(self: Arc<Self>, targets: Vec<PushTarget>) {
        let mesh = &self.shared.mesh;
        loop {
            // Read the count before the view, so that no newer view is missed.
            let shown = mesh.views_shown();
            self.reconcile(&targets, &mesh.view().topics());
            sleep(MATCH_EVERY).await;
            mesh.view_after(shown).await;
        }
    }

    /// Start the pushers that are missing, and stop those whose topics are gone.
    fn reconcile(&self, targets: &[PushTarget], topics: &[TopicName]) {
        let mut pushers = self.pushers.lock();
        let Some(pushers) = &mut *pushers else { return };
        let wanted = wanted(targets, topics);
        pushers.retain(|queue, _| wanted.contains_key(queue));
        for (queue, target) in wanted {
            pushers.entry(queue).or_insert_with_key(|queue| self.run(queue, target));
        }
    }

    fn run(&self, queue: &Queue, target: &PushTarget) -> Running {
        let ((stop, stopping), (done, ended)) = (exit::channel(), oneshot::channel());
        let pusher = Pusher::new(&self.shared, queue.clone(), target.clone());
        let running = Arc::clone(&pusher);
        self.shared.env.background.spawn(Box::pin(async move {
            running.run(&stopping).await;
            let _ = done.send(());
        }));
        Running { pusher, stop, ended }
    }

    /// The channels that wait for their application.
    pub fn paused(&self) -> Vec<PausedPush> {
        let (now, pushers) = (Instant::now(), self.pushers.lock());
        let paused = pushers.iter().flatten().filter_map(|(queue, Running { pusher, .. })| {
            let pause = pusher.pause.lock().clone().filter(|pause| pause.is_current(now))?;
            Some(PausedPush {
                topic: queue.topic.to_string(),
                channel: queue.channel.to_string(),
                server: pusher.target.url.to_string(),
                for_ms: millis(now - pause.since),
                error: pause.error,
            })
        });
        paused.collect()
    }

    /// Take no more messages, and give open requests a few seconds.
    pub async fn stop(&self) {
        let pushers = self.pushers.lock().take().unwrap_or_default();
        pushers.values().for_each(|running| running.stop.tell());
        for running in pushers.into_values() {
            let _ = running.ended.await;
        }
    }
}

/// The channels to push, each with the entry that names it most closely.
fn wanted<'a>(targets: &'a [PushTarget], topics: &[TopicName]) -> BTreeMap<Queue, &'a PushTarget> {
    let mut targets = Vec::from_iter(targets);
    targets.sort_by_key(|target| (!target.topic.contains('*'), target.topic.replace('*', "").len()));
    let mut wanted = BTreeMap::new();
    for target in targets {
        // A consumer would keep an ephemeral topic alive for good.
        let is_users =
            |topic: &&TopicName| ![EVENTS, ERRORS].contains(&topic.as_str()) && !topic.is_ephemeral();
        let matched = topics.iter().filter(is_users).filter(|topic| matches(&target.topic, topic.as_str()));
        for topic in matched.cloned().chain(TopicName::new(&target.topic)) {
            wanted.insert(Queue { topic, channel: target.channel.clone() }, target);
        }
    }
    wanted
}

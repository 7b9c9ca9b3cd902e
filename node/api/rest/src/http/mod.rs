//! The HTTP API of nsqd and nsqlookupd on one port, with figures, and endpoints for bruit's own tools.
//!
//! Start at `endpoints`, the table of all paths. A request passes through `serve` (connection limits), `app`, `guard`
//! (authorisation) and one handler, and ends in `audit` if it changed something. Every handler takes a
//! `call::Call`, which can ask the other nodes. Only publishes run on the data plane (`shortcut`), so a slow request never delays messages.
//! What is `expensive` does not run in the background either, where it would delay gossip and probes.
//! An [`Extension`] gets the requests that match no path. What both can do with queues is in [`bruit_queues`].
//!
//! **Invariant:** nothing a client sends makes this module hold more than its named limits: connections and header
//! sizes in `serve`, bodies in `body`, long answers in `expensive` and `document`.

mod app;
mod audit;
mod call;
mod document;
mod endpoints;
#[cfg(test)]
mod fixture;
mod handlers;
mod listeners;
mod openapi;
mod parameters;
mod route;
mod shortcut;
#[cfg(test)]
mod sizes;
#[cfg(test)]
mod states;
mod ui;

use std::{
    future::Future,
    ops::Deref,
    sync::{Arc, OnceLock},
};

use bruit_config::Ports;
use bruit_http::{
    extension::Extension,
    front::Front,
    reply::{self, ApiError},
};
use bruit_lookupd::Lookups;
use bruit_parts::NodeParts;
use bruit_queues::Queues;
use bytes::Bytes;
use tokio::sync::oneshot;

use self::{endpoints::app, handlers::options::LiveOptions};

pub use self::{app::App, listeners::Listeners};
// The answers that commands read.
pub use self::handlers::{
    dismiss::Dismissed,
    events::Events,
    policies::{HomeRow, PolicyRow},
    routes::{Explained, ReachedRow, RouteRow, Routes},
    unauthorized::{Checking, Unauthorized},
    usage::{DiskUsage, UsageRow},
};

/// What the handlers share. Cheap to clone.
#[derive(Clone, derive_more::AsRef)]
pub struct HttpState {
    #[as_ref]
    front: Front,
    ports: Ports,
    /// Set once the listeners are served.
    https_port: Arc<OnceLock<u16>>,
    options: Arc<LiveOptions>,
    snapshots: ui::SnapshotCache,
}

impl Deref for HttpState {
    type Target = NodeParts;

    fn deref(&self) -> &NodeParts {
        self.front.node()
    }
}

impl HttpState {
    /// Create the state of a node that is starting.
    pub fn new(node: NodeParts, lookups: Arc<Lookups>, ports: Ports) -> Self {
        let log = &node.config.log;
        Self {
            ports,
            https_port: Arc::default(),
            options: Arc::new(LiveOptions::new(log.level.clone(), Arc::clone(&log.set), lookups)),
            snapshots: ui::SnapshotCache::default(),
            front: Front::new(Arc::new(Queues::new(node))),
        }
    }

    /// Run `work` to completion even if the client disconnects.
    async fn finish(&self, work: impl Future<Output = reply::Answer> + Send + 'static) -> reply::Answer {
        let (done, answer) = oneshot::channel();
        self.env.background.spawn(Box::pin(async move { drop(done.send(work.await)) }));
        answer.await.unwrap_or(Err(ApiError::internal()))
    }
}

/// Answer other nodes from now on, for as long as the result is kept.
pub fn answer_peers(state: &HttpState, extension: Option<Arc<dyn Extension>>) -> Arc<App> {
    let app = Arc::new(app(state.clone()).extended(extension));
    // The handlers keep the mesh alive, so the mesh must not keep them alive.
    let answering = Arc::downgrade(&app);
    state.mesh.questions().answer_by(Arc::new(move |method, target, body| {
        let app = answering.upgrade();
        Box::pin(async move {
            match app {
                Some(app) => app.answer_peer(&method, &target, body).await,
                None => (503, Bytes::new()),
            }
        })
    }));
    app
}

#[cfg(test)]
mod tests {
    use bruit_env::real;
    use serde_json::{Value, json};
    use tokio::runtime::{Builder, Handle};

    use super::fixture::{Fixture, error, ok};

    #[tokio::test]
    async fn what_is_published_is_counted() {
        let node = Fixture::start().await;
        assert_eq!(node.post("/pub?topic=t", "one").await, ok("OK"));
        assert_eq!(node.post("/mpub?topic=t", "two\nthree\n").await, ok("OK"));
        assert_eq!(node.post("/mpub?topic=t&binary=1", "\0\0\0\x01\0\0\0\x01x").await, ok("OK"));
        assert_eq!(node.post("/mpub?topic=empty", "").await, ok("OK"));
        assert_eq!(node.post("/pub?topic=t", "longer than ten").await, error(413, "MSG_TOO_BIG"));
        assert_eq!(node.post("/pub?topic=t&defer=x", "one").await, error(400, "INVALID_DEFER"));
        let topics = node.topics("").await;
        assert_eq!(topics[0]["topic_name"], "empty");
        assert_eq!(topics[0]["message_count"], 0);
        assert_eq!(topics[1]["message_count"], 4);
        assert_eq!(topics[1]["message_bytes"], 12);
        assert_eq!(topics[1]["depth"], 4);
    }

    #[tokio::test]
    async fn topics_and_channels_are_made_changed_and_unmade() {
        let node = Fixture::start().await;
        let missing = error(404, "TOPIC_NOT_FOUND");
        assert_eq!(node.post("/channel/create?topic=t&channel=c", "").await, missing);
        assert_eq!(node.post("/topic/pause?topic=t", "").await, missing);
        for target in [
            "/topic/create?topic=t",
            "/channel/create?topic=t&channel=c",
            "/topic/pause?topic=t",
            "/channel/pause?topic=t&channel=c",
        ] {
            assert_eq!(node.post(target, "").await, ok(""), "{target}");
        }
        let topics = node.topics("").await;
        assert_eq!((&topics[0]["paused"], &topics[0]["channels"][0]["paused"]), (&json!(true), &json!(true)));
        assert_eq!(node.post("/pub?topic=t", "one").await, ok("OK"));
        assert_eq!(node.topics("").await[0]["depth"], 1);
        for target in ["/topic/empty?topic=t", "/topic/unpause?topic=t", "/channel/unpause?topic=t&channel=c"]
        {
            assert_eq!(node.post(target, "").await, ok(""), "{target}");
        }
        let topics = node.topics("").await;
        assert_eq!(
            (&topics[0]["paused"], &topics[0]["channels"][0]["paused"]),
            (&json!(false), &json!(false))
        );
        assert_eq!(topics[0]["depth"], 0);
        assert_eq!(node.post("/channel/empty?topic=t&channel=c", "").await, ok(""));
        assert_eq!(node.post("/channel/delete?topic=t&channel=c", "").await, ok(""));
        assert_eq!(node.post("/channel/delete?topic=t&channel=d", "").await, error(404, "CHANNEL_NOT_FOUND"));
        assert_eq!(node.post("/topic/delete?topic=t", "").await, ok(""));
        assert_eq!(node.topics("").await, json!([]));
    }

    #[tokio::test]
    async fn filters_tell_an_unknown_topic_from_one_without_the_channel() {
        let node = Fixture::start().await;
        for target in ["/topic/create?topic=a", "/topic/create?topic=b", "/channel/create?topic=b&channel=c"]
        {
            assert_eq!(node.post(target, "").await, ok(""), "{target}");
        }
        assert_eq!(node.topics("&topic=none").await, Value::Null);
        assert_eq!(node.topics("&topic=a&channel=c").await, json!([]));
        let topics = node.topics("&channel=c").await;
        assert_eq!((topics.as_array().map(Vec::len), &topics[0]["topic_name"]), (Some(1), &json!("b")));
    }

    #[tokio::test]
    async fn a_stopping_node_says_so() {
        let node = Fixture::start().await;
        assert_eq!(node.post("/topic/create?topic=t", "").await, ok(""));
        node.broker.intake().refuse();
        assert_eq!(node.post("/pub?topic=t", "one").await, error(503, "EXITING"));
        assert_eq!(node.post("/topic/create?topic=new", "").await, error(503, "EXITING"));
        node.exit.tell();
    }

    #[tokio::test]
    async fn probes_publishes_and_lookups_are_answered_while_a_query_computes() {
        let thread = Builder::new_multi_thread().worker_threads(1).enable_all().build().unwrap();
        let queries = real::spawn(thread.handle().clone());
        let (end, computing) = std::sync::mpsc::channel::<()>();
        queries.spawn(Box::pin(async move { computing.recv().unwrap_or_default() }));
        let mut env = real::env(Handle::current(), Handle::current());
        env.queries = Some(queries);
        let node = Fixture::start_in(env).await;
        let others = async {
            assert_eq!(node.post("/pub?topic=t", "one").await.0, 200);
            for path in ["/ping", "/health/live", "/health/ready", "/lookup?topic=t"] {
                assert_eq!(node.read(path).await.0, 200, "{path}");
            }
            drop(end);
        };
        let ((_, stats), ()) = tokio::join!(biased; node.read("/stats?format=json"), others);
        assert!(stats.contains(r#""message_count":1"#), "it was asked first, and has waited: {stats}");
        thread.shutdown_background();
    }
}

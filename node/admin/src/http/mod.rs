//! The HTTP API of nsqd and nsqlookupd on one port, with figures, and endpoints for bruit's own tools.
//!
//! A request passes `serve` (connections and their limits), `route` (paths and methods), possibly a `guard`, and
//! one handler (nsqd's: `publish`, `admin`, `stats`, `options`, `info`; nsqlookupd's: `lookup`, `nodes`, `names`;
//! bruit's: `mesh`, `history`, `policies`, `usage`, `metrics`, and the web `ui`). The handler reads its `query` and
//! possibly its `body`, and makes a `reply`. Where
//! both daemons have a path, the answer is nsqd's; `lookup_app` gives nsqlookupd's. Everything runs on the
//! background runtime, so slow HTTP requests do not slow messages.
//!
//! **Invariant:** nothing a client sends makes this module hold more than its named limits: connections and header
//! sizes in `serve`, bodies in `body`, pieces of long answers in `document`.

mod audit;
mod body;
mod change;
mod cookie;
mod copies;
mod create;
mod directory;
mod document;
mod door;
mod everywhere;
mod filter;
#[cfg(test)]
mod fixture;
mod guard;
mod history;
mod info;
mod keys;
mod listeners;
mod lookup;
mod mesh;
mod messages;
mod metrics;
mod names;
mod nodes;
mod options;
mod origin;
mod parameters;
mod policies;
mod publish;
mod query;
mod queues;
mod reply;
mod route;
mod serve;
#[cfg(test)]
mod states;
mod stats;
mod timeouts;
mod ui;
mod usage;

use std::{future::Future, sync::Arc};

use axum::response::Response;
use bruit_broker::Broker;
use bruit_cluster::MeshHandle;
use bruit_config::{Config, Ports};
use bruit_env::{Env, Seldom};
use bruit_lookupd::Lookups;
use bytes::Bytes;
use tokio::sync::oneshot;

pub use self::door::{Door, serve_door};
use self::{
    body::Bodies,
    everywhere::RecentChanges,
    guard::Guard,
    options::LiveOptions,
    parameters::{Parameter, flag, number, text},
    reply::ApiError,
    route::Routes,
};
pub use self::{listeners::Listeners, route::App};
use crate::{figures::Sources, watch::Watch};

/// What the handlers share. Cheap to clone.
#[derive(Debug, Clone)]
pub struct HttpState {
    broker: Arc<Broker>,
    mesh: MeshHandle,
    config: Arc<Config>,
    env: Env,
    figures: Sources,
    ports: Ports,
    bodies: Bodies,
    options: Arc<LiveOptions>,
    lookups: Arc<Lookups>,
    refusals: Arc<Seldom>,
    guard: Option<Arc<Guard>>,
    watch: Arc<Watch>,
    recent_changes: RecentChanges,
    answers: ui::Answers,
}

impl HttpState {
    /// Create the state of a node that is starting.
    pub fn new(figures: Sources, lookups: Arc<Lookups>, ports: Ports) -> Self {
        let Sources { env, config, broker, mesh, auth, watch, .. } = figures.clone();
        let log = &config.log;
        let options = LiveOptions::new(log.level.clone(), Arc::clone(&log.set), Arc::clone(&lookups));
        let bodies = Bodies::new(&config.limits);
        let guard = Guard::new(&config, auth.as_ref(), &env, &mesh);
        Self {
            broker,
            mesh,
            env,
            figures,
            ports,
            bodies,
            options: Arc::new(options),
            lookups,
            guard,
            config,
            refusals: Arc::default(),
            watch,
            recent_changes: RecentChanges::default(),
            answers: ui::Answers::default(),
        }
    }
}

impl HttpState {
    /// Do `work` to its end, even if the client goes meanwhile.
    async fn finish(
        &self,
        work: impl Future<Output = Result<Response, ApiError>> + Send + 'static,
    ) -> Result<Response, ApiError> {
        let (done, answer) = oneshot::channel();
        self.env.background.spawn(Box::pin(async move { drop(done.send(work.await)) }));
        answer.await.unwrap_or(Err(ApiError::internal()))
    }
}

/// Answer other nodes from now on, for as long as the result is kept.
pub fn answer_peers(state: &HttpState) -> Arc<App> {
    let app = Arc::new(app(state.clone()).for_peers());
    // The handlers keep the mesh alive, so the mesh must not keep them alive.
    let answering = Arc::downgrade(&app);
    state.mesh.answer_by(Arc::new(move |method, target| {
        let app = answering.upgrade();
        Box::pin(async move {
            match app {
                Some(app) => app.answer_peer(&method, &target).await,
                None => (503, Bytes::new()),
            }
        })
    }));
    app
}

/// Which messages are meant.
const SELECTION: [Parameter; 7] =
    [text("topic"), text("channel"), text("from"), text("to"), text("zone"), text("id"), text("contains")];

/// All endpoints, for the HTTP port.
fn app(state: HttpState) -> App {
    let routes = Routes::new()
        .get("/ping", info::ping)
        .get("/info", info::info)
        .get("/stats", stats::stats)
        .post("/pub", publish::publish)
        .post("/mpub", publish::multi_publish)
        .post("/topic/create", create::create_topic)
        .post("/topic/delete", change::delete_topic)
        .post("/topic/empty", change::empty_topic)
        .post("/topic/pause", change::pause_topic)
        .post("/topic/unpause", change::unpause_topic)
        .post("/channel/create", create::create_channel)
        .post("/channel/delete", change::delete_channel)
        .post("/channel/empty", change::empty_channel)
        .post("/channel/pause", change::pause_channel)
        .post("/channel/unpause", change::unpause_channel)
        .get("/config/{option}", options::read)
        .put("/config/{option}", options::write)
        .put("/debug/setblockrate", info::set_block_rate)
        .post("/debug/freememory", info::free_memory)
        .get("/lookup", lookup::lookup)
        .get("/topics", lookup::topics)
        .get("/channels", lookup::channels)
        .get("/nodes", nodes::nodes)
        .get("/debug", nodes::debug)
        .post("/topic/tombstone", nodes::tombstone)
        .get("/metrics", metrics::metrics)
        .get("/ui/", ui::page)
        .get("/ui/data", ui::data)
        .post("/ui/login", ui::login)
        .post("/ui/logout", ui::logout)
        .get("/ui/{*file}", ui::file);
    own(routes).into_app(state)
}

/// Endpoints that NSQ does not have. `takes` is the table of an endpoint's parameters; all others are refused. The rest of the
/// endpoints have none: NSQ's ignore what they do not know. So do `/metrics`, for which monitoring has one address for many
/// programs, and what the page reads, which may be open since another version.
fn own(routes: Routes) -> Routes {
    routes
        .get("/mesh/keys", keys::offer)
        .takes(&[])
        .post("/mesh/keys", keys::change)
        .takes(&[])
        .get("/mesh/members", mesh::members)
        .takes(&[])
        .get("/mesh/topics", mesh::topics)
        .takes(&[])
        .get("/mesh/queues", queues::queues)
        .takes(&[text("topic"), flag("waiting")])
        .get("/mesh/messages", messages::messages)
        .takes(&[text("topic"), number("last"), text("after"), text("filter"), number("cut")])
        .get("/messages", history::look)
        .takes(&SELECTION)
        .takes(&[text("state"), number("n")])
        .post("/messages/finish", history::finish)
        .takes(&SELECTION)
        .takes(&[flag("dry")])
        .post("/messages/give", history::give)
        .takes(&SELECTION)
        .takes(&[text("out_of"), number("rate"), flag("create"), flag("dry")])
        .get("/usage", usage::usage)
        .takes(&[text("topic")])
        .get("/policies", policies::list)
        .takes(&[text("topic"), text("channel")])
        .get("/policies/losses", policies::losses)
        .takes(&[text("pattern"), text("key"), text("value")])
        .post("/policies/set", policies::set)
        .takes(&[text("pattern"), text("key"), text("value"), text("by")])
        .post("/policies/unset", policies::unset)
        .takes(&[text("pattern"), text("key"), text("by")])
        .get("/mesh/copies", copies::copies)
        .takes(&[])
        .get("/mesh/stats", mesh::stats)
        .takes(&[])
        .post("/mesh/join", mesh::join)
        .takes(&[text("peer")])
        .post("/mesh/leave", mesh::leave)
        .takes(&[flag("for_good")])
        .get("/mesh/drain", mesh::handover)
        .takes(&[text("at")])
        .post("/mesh/drain", mesh::drain)
        .takes(&[flag("cancel"), text("at")])
        .get("/mesh/settings", mesh::settings)
        .takes(&[text("at")])
        .get("/mesh/log", mesh::log)
        .takes(&[text("at")])
        .post("/mesh/log_level", mesh::log_level)
        .takes(&[text("level"), text("at")])
        .post("/mesh/disconnect", mesh::disconnect)
        .takes(&[text("client"), text("at")])
        .post("/mesh/forget", mesh::forget)
        .takes(&[text("node")])
}

/// nsqlookupd's endpoints with its own rules, for a separate port.
fn lookup_app(state: HttpState) -> App {
    Routes::new()
        .get("/ping", lookup::ping)
        .get("/info", lookup::info)
        .get("/lookup", lookup::lookup)
        .get("/topics", lookup::topics)
        .get("/channels", lookup::channels)
        .get("/nodes", nodes::nodes)
        .get("/debug", nodes::debug)
        .post("/topic/create", names::create_topic)
        .post("/topic/delete", names::delete_topic)
        .post("/topic/tombstone", nodes::tombstone)
        .post("/channel/create", names::create_channel)
        .post("/channel/delete", names::delete_channel)
        .into_app(state)
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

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
        node.broker.refuse();
        assert_eq!(node.post("/pub?topic=t", "one").await, error(503, "EXITING"));
        assert_eq!(node.post("/topic/create?topic=new", "").await, error(503, "EXITING"));
        node.exit.tell();
    }
}

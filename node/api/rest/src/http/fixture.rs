//! A broker whose journal has its own directory, with the handlers on top.

use std::{
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::{Duration, SystemTime},
};

use axum::{body::Body, extract::Request};
use bruit_access::gate::{Credentials, Gate, Server};
use bruit_broker::{Broker, Opening};
use bruit_cluster::MeshHandle;
use bruit_config::{Config, Ports};
use bruit_env::Ends;
use bruit_env::{
    Env, WallClock,
    exit::{self, Exit},
    real,
};
use bruit_gossip::Identity;
use bruit_parts::NodeParts;
use bruit_pull::Pulls;
use bruit_relay::Relays;
use bruit_replication::Replication;
use bruit_watch::watch::Watch;
use http_body_util::BodyExt;
use serde_json::Value;
use tokio::{runtime::Handle, time::Instant};

use super::{
    App, HttpState,
    endpoints::{app, lookup_app},
};

/// A wall clock that tests set.
pub(super) struct Clock(pub(super) AtomicU64);

impl Clock {
    pub(super) fn start() -> (Arc<Self>, Env) {
        let clock = Arc::new(Self(AtomicU64::new(1_795_262_400_000)));
        let env = real::env(Handle::current(), Handle::current());
        (Arc::clone(&clock), Env { wall: clock, ..env })
    }
}

impl WallClock for Clock {
    fn now(&self) -> SystemTime {
        SystemTime::UNIX_EPOCH + Duration::from_millis(self.0.load(Ordering::Relaxed))
    }
}

/// A node without sockets.
pub(super) struct Fixture {
    pub(super) app: App,
    /// Only nsqlookupd's API.
    pub(super) lookup: App,
    pub(super) broker: Arc<Broker>,
    pub(super) mesh: MeshHandle,
    pub(super) watch: Arc<Watch>,
    pub(super) exit: Exit,
    _dir: tempfile::TempDir,
}

impl Fixture {
    pub(super) async fn start() -> Self {
        Self::start_in(real::env(Handle::current(), Handle::current())).await
    }

    pub(super) async fn start_in(env: Env) -> Self {
        Self::start_with(env, 0).await
    }

    /// Start a node that takes publishes only while so much of the disk is free.
    pub(super) async fn start_with(env: Env, min_free_bytes: u64) -> Self {
        let dir = tempfile::tempdir().unwrap();
        let mut config = Config::default();
        config.journal.min_free_bytes = min_free_bytes;
        config.limits.max_msg_size = 10;
        // Nobody comes back to it.
        config.alarms.settled = Duration::ZERO;
        let opening = Opening {
            latency: config.latency.clone(),
            env: env.clone(),
            dir: dir.path().to_owned(),
            node: 1,
            limits: config.limits.clone(),
            journal: config.journal.clone(),
            copies: config.copies.clone(),
            numbering: Default::default(),
        };
        let (exit, exiting) = exit::channel();
        let (broker, _, _) = Broker::open(opening, exiting.clone()).await.unwrap();
        let ports = Ports { tcp: 4150, http: 4151 };
        config.mesh.gossip_address = None;
        config.data_path = dir.path().to_owned();
        config.broadcast_addresses = vec!["127.0.0.1".to_owned()];
        config.hostname = "vm".to_owned();
        let joining = bruit_cluster::Opening {
            retired: false,
            config: &config,
            env: &env,
            identity: Identity::first(1),
            broker: &broker,
            tcp: ([127, 0, 0, 1], ports.tcp).into(),
            http: Some(([127, 0, 0, 1], ports.http).into()),
        };
        let mesh = bruit_cluster::start(joining, None, None, &exiting).await.unwrap().handle;
        config.log.set = Arc::new(|_| true);
        let config = Arc::new(config);
        let replication =
            Replication::start(&config, &Default::default(), &env, &broker, &mesh, exiting.clone())
                .await
                .unwrap();
        let relays = Relays::start(&config, &env, &broker, &mesh, exiting.clone());
        let pulls = Pulls::start(&config, &env, &broker, &relays, mesh.node_id(), &exiting);
        let pushes = bruit_push::Pushes::start(&config, None, &env, &broker, &mesh, &pulls, &exiting);
        let homes = bruit_homes::Homes::start(&config.limits, &env, &broker, &mesh, &replication, &exiting);
        let watch = Watch::start(&env, &config, &broker, &mesh, &replication, &pushes, exiting);
        let figures = NodeParts {
            pulls,
            started: env.wall.now(),
            started_at: Instant::now(),
            env,
            config,
            broker: Arc::clone(&broker),
            mesh: mesh.clone(),
            relays,
            replication,
            homes,
            watch: Arc::clone(&watch),
            auth: None,
            gate: Arc::new(Gate::new(Server::Node, None, Credentials::None)),
        };
        let state = HttpState::new(figures, Arc::default(), ports);
        Self { app: app(state.clone()), lookup: lookup_app(state), broker, mesh, watch, exit, _dir: dir }
    }

    pub(super) async fn post(&self, target: &str, body: &str) -> (u16, String) {
        ask(&self.app, "POST", target, body).await
    }

    pub(super) async fn read(&self, target: &str) -> (u16, String) {
        ask(&self.app, "GET", target, "").await
    }

    /// Like [`Self::post`], for the port of nsqlookupd's API.
    pub(super) async fn lookup_post(&self, target: &str) -> (u16, String) {
        ask(&self.lookup, "POST", target, "").await
    }

    pub(super) async fn lookup_read(&self, target: &str) -> (u16, String) {
        ask(&self.lookup, "GET", target, "").await
    }

    pub(super) async fn topics(&self, query: &str) -> Value {
        let (status, body) = self.read(&format!("/stats?format=json{query}")).await;
        assert_eq!(status, 200);
        serde_json::from_str::<Value>(&body).unwrap()["topics"].clone()
    }
}

pub(super) fn ok(body: &str) -> (u16, String) {
    (200, body.to_owned())
}

pub(super) fn error(status: u16, code: &str) -> (u16, String) {
    (status, format!(r#"{{"message":"{code}"}}"#))
}

async fn ask(app: &App, method: &str, target: &str, body: &str) -> (u16, String) {
    let request = Request::builder()
        .method(method)
        .uri(target)
        .extension(Ends::on_loopback(1))
        .body(Body::from(body.to_owned()));
    let response = app.answer(request.unwrap()).await;
    let status = response.status().as_u16();
    let body = response.into_body().collect().await.unwrap().to_bytes();
    (status, String::from_utf8(body.to_vec()).unwrap())
}

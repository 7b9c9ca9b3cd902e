//! `bruit sidecar`: what an application uses of a node, on loopback, by a process that is no member of the mesh.
//!
//! It has a token, and no secret or gossip. [`nsq`] and [`http`] pass the application's requests on to whichever node
//! [`Nodes`] chooses, [`source`] feeds the node's own code for pushing, and [`presence`] says whether all that can work.
//!
//! **Invariants:** a success is a node's success, unless a `buffer` has synced the publish. No right is checked here, so a changed
//! sidecar gains nothing.

pub mod buffer;
mod framing;
mod http;
mod metrics;
mod nsq;
mod presence;
mod source;
mod sqs;

use std::{sync::Arc, time::Duration};

use bruit_access::gate::{Credentials, Gate, Server};
use bruit_client::nodes::Nodes;
use bruit_config::PushTarget;
use bruit_env::{
    Env, Listener, WatchedFiles,
    exit::{self, Exit, Exiting},
};
use bruit_http::serve::{Prelude, serve};
use bruit_push::{Pushes, Setup};
use bruit_wire::trust::Trusted;
use tokio::{
    sync::oneshot,
    time::{Instant, timeout},
};

use self::{
    buffer::{Buffer, reporter::Reporter},
    metrics::Metrics,
    presence::Presence,
    source::Remote,
};

/// Most connections of applications on each port, and most open pushes.
pub const CONNECTIONS_MAX: u32 = 1_000;
/// Most bytes of messages that applications have yet to read, for HTTP and for pushes each.
pub const OUTPUT_MAX: usize = 64 << 20;
/// Most connections on the port for monitoring.
const MONITORS_MAX: u32 = 16;
/// How long the last answers may take to reach a node when the sidecar stops.
const LAST_ANSWERS: Duration = Duration::from_secs(3);

#[derive(Debug, Clone)]
pub struct Settings {
    /// How it appears among the nodes' clients.
    pub name: String,
    pub push: Vec<PushTarget>,
    /// How long all pushes of a channel may fail before they use attempts, one message at a time.
    pub push_grace_period: Duration,
    /// Largest body of a request, in bytes.
    pub body_max: usize,
    /// The other hosts that may use its token.
    pub trust: Option<Trusted>,
    /// Whether a program may name any `Host`. Beyond loopback it is reached by names that it cannot know.
    pub takes_any_host: bool,
}

/// A sidecar that runs until it is stopped or dropped.
#[derive(derive_more::Debug)]
#[debug("Sidecar {{ .. }}")]
pub struct Sidecar {
    pushes: Arc<Pushes>,
    served: oneshot::Receiver<()>,
    front: Arc<http::Front>,
    reporter: Option<Reporter>,
    exit: Exit,
    exiting: Exiting,
}

impl Sidecar {
    /// Serve NSQ's protocol on `tcp` and HTTP on `http`, and begin to push. This waits for no node.
    ///
    /// Publishes go into the `buffer`, if there is one, which [`stop`](Self::stop) closes.
    pub fn start(
        settings: &Settings,
        env: &Env,
        nodes: &Nodes,
        tcp: Box<dyn Listener>,
        http: Box<dyn Listener>,
        buffer: Option<Arc<Buffer>>,
    ) -> Self {
        let (exit, exiting) = exit::channel();
        let presence = Arc::new(Presence::new(nodes, &settings.name));
        if buffer.is_some() {
            env.spawn_until(&exiting, Arc::clone(&presence).check_over_http());
        } else {
            env.spawn_until(&exiting, Arc::clone(&presence).keep());
        }

        let setup = Setup {
            targets: &settings.push,
            requests_max: CONNECTIONS_MAX as usize,
            unsent_max: OUTPUT_MAX,
            grace_period: settings.push_grace_period,
        };
        let source = Remote::new(env, nodes, &settings.name);
        if !settings.push.is_empty() {
            env.spawn_until(&exiting, source.clone().extend_leases());
        }
        let declarer = Arc::new(source.clone());
        let pushes = Pushes::from_source(setup, Some(declarer), env, Arc::new(source), &exiting);
        let metrics = Arc::new(Metrics::new(Arc::clone(&pushes)));

        let ports = [&tcp, &http].map(|listener| listener.local_addr().map_or(0, |address| address.port()));
        let gate = Arc::new(Gate::new(Server::Sidecar, settings.trust.clone(), Credentials::None));
        let front = http::Front::new(
            settings,
            nodes,
            Arc::clone(&gate),
            presence,
            Arc::clone(&metrics),
            ports,
            buffer,
        );
        let front = Arc::new(front);
        let serving = Arc::clone(&front);
        let service = Arc::new(move |request| Arc::clone(&serving).answer(request));
        let served = serve(http, Prelude::None, service, env.requests(), exiting.clone(), CONNECTIONS_MAX);
        env.spawn_until(
            &exiting,
            nsq::serve(
                (tcp, gate),
                env.clone(),
                nodes.clone(),
                settings.name.clone(),
                metrics,
                front.buffer.clone(),
                exiting.clone(),
            ),
        );

        let reporter = front.buffer.as_ref().map(Reporter::start);
        Self { pushes, served, front, reporter, exit, exiting }
    }

    /// Serve `/metrics` and the probes on a further listener, and nothing else.
    pub fn serve_metrics(&self, env: &Env, listener: Box<dyn Listener>) {
        let front = Arc::clone(&self.front);
        let service = Arc::new(move |request| front.answer_monitor(&request));
        drop(serve(listener, Prelude::None, service, env.requests(), self.exiting.clone(), MONITORS_MAX));
    }

    /// Show in the metrics whether these files are rejected.
    pub fn report_files(&self, kind: &'static str, files: Arc<WatchedFiles>) {
        self.front.metrics.files.lock().insert(kind, files);
    }

    /// Wait up to `patience` for open pushes and for the buffer, and briefly for open requests.
    ///
    /// If it `drains`, it also waits for a mesh that is out of reach or refuses messages.
    pub async fn stop(self, patience: Duration, drains: bool) {
        let began = Instant::now();
        // Everything else goes on meanwhile: a running job may publish its result.
        let _ = timeout(patience.saturating_add(LAST_ANSWERS), self.pushes.stop(patience)).await;
        if let Some(buffer) = self.front.buffer.as_ref().filter(|_| !drains) {
            buffer.recheck_outage(patience.saturating_sub(began.elapsed())).await;
        }
        self.exit.tell();
        let _ = timeout(LAST_ANSWERS, self.served).await;
        if let Some(buffer) = &self.front.buffer {
            let left = patience.saturating_sub(began.elapsed());
            match drains {
                true => buffer.drain(left).await,
                false => buffer.flush(left).await,
            }
            if let Some(reporter) = self.reporter {
                reporter.stop().await;
            }
            buffer.close().await;
        }
    }
}

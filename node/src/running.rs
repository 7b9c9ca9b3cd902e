//! Starts the parts of a node in order, and stops them.

use std::{future::Future, net::SocketAddr, sync::Arc, time::Duration};

use bruit_access::auth::Auth;
use bruit_amqp::Amqp;
use bruit_broker::{Broker, Tasks};
use bruit_cluster::{Choice, MeshHandle, MeshReady, Namesake, policies};
use bruit_config::{Config, NSQ_VERSION, Options, Ports, Role};
use bruit_delivery::proximity::Location;
use bruit_env::{
    BoxFut, Env, Listener,
    exit::{self, Exit, Exiting},
};
use bruit_gossip::NodeId;
use bruit_homes::Homes;
use bruit_http::listen::{Address, listen, listen_in_background};
use bruit_journal::RecoveryReport;
use bruit_layers::{TlsAcceptor, TlsRequired, follow_certificate};
use bruit_lookupd::Registry;
use bruit_monitor::{health, statsd};
use bruit_nsq::ServerFacts;
use bruit_parts::NodeParts;
use bruit_queues::Queues;
use bruit_replication::{
    Replication,
    drain::{self, Retiring},
};
use bruit_rest::http::{self, HttpState};
use bruit_watch::watch::Watch;
use tokio::{
    sync::oneshot,
    time::{Instant, timeout, timeout_at},
};

use crate::{
    admission::Gatekeeper,
    client_port,
    data::{self, DataDirectory, DataError},
    error::RunError,
    leaving::{CLOSING, Deliveries, flush_closed, pass_on, wind_down},
    nsqd_import,
    scope::Scope,
    storage::Storage,
};

/// How long HTTP requests in progress may then take to finish.
const GRACE_PERIOD: Duration = Duration::from_secs(2);

/// What a node reports once it serves.
#[derive(Debug, Clone)]
pub struct Ready {
    /// Where clients connect; port 0 if the node accepts none.
    pub tcp_address: SocketAddr,
    /// Where HTTP is served, if at all.
    pub http_address: Option<SocketAddr>,
    /// Where HTTPS is served, if at all.
    pub https_address: Option<SocketAddr>,
    /// Where nsqlookupd's HTTP API is served on its own, if at all.
    pub lookup_http_address: Option<SocketAddr>,
    /// Where classic nsqds register, if at all.
    pub registry_address: Option<SocketAddr>,
    /// The node's id. It changes only if the node turns out to be a clone.
    pub node_id: NodeId,
    /// How long the start took.
    pub took: Duration,
    /// What recovery found in the data directory.
    pub recovery: RecoveryReport,
    /// The node's addresses in the mesh, if it takes part.
    pub mesh: Option<MeshReady>,
    /// Whether there may be other nodes, which keep copies.
    pub has_others: bool,
}

/// Run a node until `shutdown` resolves, then stop gracefully: refuse new connections, close the open ones, and
/// write what was received. `ready` is called once, when the node serves. One that turns out to be a clone stops, and starts
/// again on the same ports under another id. One whose host gets another address does the same, and keeps its id.
///
/// Polled on the data plane's runtime. Simulation and production both come through here.
///
/// # Errors
/// The data directory or an address cannot be used, or a bug ended the commit loop.
pub fn run_with<'a>(
    config: Config,
    options: Options,
    env: Env,
    shutdown: impl Future<Output = ()> + Send + 'a,
    ready: impl FnOnce(&Ready) + Send + 'a,
) -> BoxFut<'a, Result<(), RunError>> {
    run_boxed(config, options, env, Box::pin(shutdown), Box::new(ready))
}

/// Neither generic nor `async`, or the node's tasks would be compiled again in every crate that runs one.
#[inline(never)]
fn run_boxed<'a>(
    mut config: Config,
    options: Options,
    env: Env,
    mut shutdown: BoxFut<'a, ()>,
    ready: Box<dyn FnOnce(&Ready) + Send + 'a>,
) -> BoxFut<'a, Result<(), RunError>> {
    Box::pin(async move {
        let mut address = tokio::select! {
            biased;
            address = bruit_cluster::first_address(&config, &env) => address,
            () = &mut shutdown => return Ok(()),
        };
        let (mut ready, mut displaced_by) = (Some(ready), None);
        loop {
            let scope = Scope::default();
            let (mut node, mut says) =
                start(config.clone(), address, &options, scope.enclose(env.clone()), Clients::OverSockets)
                    .await?;
            if let Some(mesh) = says.mesh.as_ref().filter(|_| address.is_change) {
                tracing::info!("gossip: listening on {} (UDP)", mesh.gossip);
            }
            // Most clones find out while they start. Nobody has to hear of the id that they give up.
            if let Some(ready) = ready.take_if(|_| node.queues.node().mesh.members().displaced_by().is_none())
            {
                ready(&says);
            }
            if let Some(winner) = displaced_by.take() {
                node.queues.node().mesh.members().note_displacement(winner);
            }

            let watching = watch_address(node.queues.node(), address, &node.exiting);
            let (members, mut better) = (node.queues.node().mesh.members(), None);
            let cause = tokio::select! {
                biased;
                _ = &mut node.tasks.committed => Cause::Died,
                () = &mut shutdown => Cause::Told,
                Ok(()) = &mut node.retired => Cause::Told,
                winner = members.displaced() => {
                    displaced_by = Some(winner);
                    Cause::StartsAgain
                }
                Ok(new) = watching => {
                    tracing::warn!("this host's address has changed to {}: starting again to announce that", new.ip);
                    better = Some(new);
                    Cause::StartsAgain
                }
            };
            let mut data = node.stop(cause).await?;
            if displaced_by.is_none() && better.is_none() {
                return Ok(());
            }

            scope.end().await;
            if let Some(Namesake { node, host, address, .. }) = &displaced_by {
                data.fork(&env, &config.data_path).await?;
                tracing::warn!(
                    "node {node} also runs on {host} at {address}, from a copy of the same data directory: starting again as \
                     node {}, with all messages",
                    data.identity.id
                );
            }
            // No peer knows the ports of a placeholder.
            says.mesh.take_if(|_| address.is_placeholder());
            keep_ports(&mut config, &says);
            address = better.unwrap_or(address);
        }
    })
}

/// Have the host's addresses watched. The result tells of one that the node should announce instead.
fn watch_address(node: &NodeParts, address: Choice, exiting: &Exiting) -> oneshot::Receiver<Choice> {
    let (tell, better) = oneshot::channel();
    let mesh = node.mesh.clone();
    node.env.spawn_until(exiting, async move {
        let _ = tell.send(mesh.members().better_address(address).await);
    });
    better
}

/// Have the next start listen where clients were told, also if the system has chosen the ports.
fn keep_ports(config: &mut Config, ready: &Ready) {
    let listeners = [
        (Some(&mut config.tcp_address), Some(ready.tcp_address)),
        (config.http_address.as_mut(), ready.http_address),
        (config.https_address.as_mut(), ready.https_address),
        (config.mesh.lookupd_http_address.as_mut(), ready.lookup_http_address),
        (config.classic.listen.as_mut(), ready.registry_address),
        (config.mesh.gossip_address.as_mut(), ready.mesh.as_ref().map(|mesh| mesh.gossip)),
        (Some(&mut config.mesh.mesh_address), ready.mesh.as_ref().map(|mesh| mesh.mesh)),
    ];
    for (wanted, bound) in listeners.into_iter().filter_map(|(wanted, bound)| wanted.zip(bound)) {
        wanted.set_port(bound.port());
    }
}

/// How clients reach a node.
#[derive(Clone, Copy)]
pub(crate) enum Clients {
    OverSockets,
    InProcess,
}

/// Why a node stops.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Cause {
    /// It was told to. Its disk may go too.
    Told,
    /// It starts again in this process.
    StartsAgain,
    /// The commit loop has ended because of a bug.
    Died,
}

/// A running node, with what is needed to stop it.
pub(crate) struct Running {
    deliveries: Deliveries,
    pub(crate) queues: Arc<Queues>,
    amqp: Amqp,
    pub(crate) tasks: Tasks,
    /// Resolve when the HTTP listeners have ended.
    served: Vec<oneshot::Receiver<()>>,
    /// Resolve when the tasks of the mesh have ended. The first is the one that gossips.
    parted: [oneshot::Receiver<()>; 3],
    exit: Exit,
    exiting: Exiting,
    /// Ends the mesh and replication, which the last publishes still need.
    mesh_exit: Exit,
    /// Keeps the port for clients open, if there is one.
    port_exit: Option<Exit>,
    commit_exit: Exit,
    data: DataDirectory,
    /// Resolves once the node was asked to retire, and has nothing left that others lack.
    retired: oneshot::Receiver<()>,
    /// Answers other nodes while it is kept.
    pub(crate) app: Arc<http::App>,
}

/// Assemble a node, starting with the parts that others depend on.
pub(crate) async fn start(
    mut config: Config,
    address: Choice,
    options: &Options,
    env: Env,
    clients: Clients,
) -> Result<(Running, Ready), RunError> {
    let began = Instant::now();
    address.apply(&mut config);
    let mut data = data::open(&env, &config.data_path, !matches!(clients, Clients::InProcess)).await?;
    let mut gatekeeper = Gatekeeper::open(&config, &env, &data).await?;
    let ((exit, exiting), (mesh_exit, mesh_exiting)) = (exit::channel(), exit::channel());
    let auth = open_auth(&config, options, &env, &exiting).await?;
    let (tcp, tcp_address) = listen_to_clients(&config, &env, clients).await?;
    let acceptor = TlsAcceptor::open(&config.tls, &env).await?;
    let http = http::Listeners::bind(&config, &env, acceptor.as_ref()).await?;
    let (http_address, https_address) = (http.http_address(), http.https_address());
    let lookup_http_address = http.lookup_http_address();
    let registry = listen_in_background(&env, config.classic.listen, "lookupd-listen-tcp").await?;
    let Storage { broker, tasks, recovery, commit_exit } =
        Storage::open(&config, address, options, &env, &mut data).await?;
    nsqd_import::run(&env, &config, &broker).await?;
    gatekeeper.guard_gossip(&mut config).await?;
    let unreadable = |error| DataError::Unusable { path: config.data_path.clone(), error };
    let joining = bruit_cluster::Opening {
        config: &config,
        env: &env,
        identity: data.identity,
        broker: &broker,
        tcp: tcp_address,
        http: http_address,
        retired: stays_retired(&config, &env).await.map_err(unreadable)?,
    };
    let bruit_cluster::Started { handle: mesh, ready: mesh_ready, broadcast_addresses, ended: parted } =
        bruit_cluster::start(joining, Some(address), data.previous_generation, &mesh_exiting).await?;
    drain::resume(&env, &config.data_path, &broker, &mesh).await.map_err(unreadable)?;
    let statsd_host = config.broadcast_address().to_owned();
    config.broadcast_addresses = broadcast_addresses;
    let ports = Ports { tcp: tcp_address.port(), http: http_address.map_or(0, |address| address.port()) };
    // Before replication announces the status that has it.
    mesh.status().announce_admission(gatekeeper.gate.admission());
    // Before anybody can consume.
    follow_policies(&config, &env, &broker, &mesh, &exiting).await;
    let replication = Replication::start(&config, options, &env, &broker, &mesh, mesh_exiting);
    let replication = replication.await.map_err(unreadable)?;
    let has_others = mesh_ready.is_some() && (config.mesh.has_seeds() || !replication.is_alone());
    let homes = Homes::start(&config.limits, &env, &broker, &mesh, &replication, &exiting);
    let deliveries = Deliveries::start(&config, &env, &broker, &mesh, &exiting);
    let lookups = bruit_lookupd::start(&config, &env, &broker, &mesh, ports, &exiting);
    let config = Arc::new(config);
    let watch = start_watch(&env, &config, &mesh, &replication, &deliveries, &data, &exiting).await;
    let figures = NodeParts {
        started: env.wall.now(),
        started_at: Instant::now(),
        env,
        watch,
        config,
        broker,
        mesh,
        relays: Arc::clone(&deliveries.relays),
        pulls: Arc::clone(&deliveries.pulls),
        replication,
        homes,
        auth,
        gate: Arc::clone(&gatekeeper.gate),
    };
    nsqd_import::leftovers::report(&figures, &exiting).await;
    let retired = retire_on_request(&figures, &exiting);
    let lookup_port = lookup_http_address.or(http_address).map_or(0, |address| address.port());
    let registry_address = registry.and_then(|tcp| serve_registry(&figures, tcp, lookup_port, &exiting));
    start_upkeep(&figures, acceptor.clone(), (&statsd_host, ports.http), &exiting);
    let (facts, state) = (server_facts(&figures, acceptor), HttpState::new(figures, lookups, ports));
    let queues = Arc::clone(&state.as_ref().queues);
    queues.router.keep_always(options.keep_routed, queues.node().config.mesh.secret.is_some());
    let amqp = Amqp::start(&queues, facts.acceptor.clone(), &exiting);
    let (peers, served) = serve_http(http, state, gatekeeper, &exiting).await;
    deliveries.declarer.begin(&queues);
    let port_exit = tcp.map(|tcp| client_port::serve(tcp, &queues, facts, amqp.clone(), &exiting));
    let says = Ready {
        tcp_address,
        http_address,
        https_address,
        lookup_http_address,
        registry_address,
        node_id: data.identity.id,
        took: began.elapsed(),
        recovery,
        mesh: mesh_ready,
        has_others,
    };
    let node = Running {
        deliveries,
        queues,
        amqp,
        tasks,
        served,
        parted,
        exit,
        exiting,
        mesh_exit,
        port_exit,
        commit_exit,
        data,
        retired,
        app: peers,
    };
    Ok((node, says))
}

/// Start the watch with the counts of earlier processes, and see to it that they are handed on.
async fn start_watch(
    env: &Env,
    config: &Arc<Config>,
    mesh: &MeshHandle,
    replication: &Arc<Replication>,
    deliveries: &Deliveries,
    data: &DataDirectory,
    exiting: &Exiting,
) -> Arc<Watch> {
    let Deliveries { broker, pushes, .. } = deliveries;
    let watch = Watch::start(env, config, broker, mesh, replication, pushes, exiting.clone());
    deliveries.hand_over_before_leaving(replication, &watch);
    watch.load_counts(data.previous_generation).await;
    watch
}

/// Open what checks tokens, if the node has any.
async fn open_auth(
    config: &Config,
    options: &Options,
    env: &Env,
    exiting: &Exiting,
) -> Result<Option<Arc<Auth>>, RunError> {
    let options = options.auth(Some(config.data_path.clone()));
    Ok(Auth::open(&config.auth, &options, config.tls.root_ca.as_deref(), env, exiting.clone()).await?)
}

/// Start the tasks that serve no client.
fn start_upkeep(
    node: &NodeParts,
    acceptor: Option<Arc<TlsAcceptor>>,
    (host, http_port): (&str, u16),
    exiting: &Exiting,
) {
    node.pulls.observe(node.watch.callers.observer());
    node.watch.measure_relays(&node.relays);
    // Not before recovery, which removes unfinished files: the issuer's keys are saved through one.
    if let Some(auth) = &node.auth {
        let clock = node.broker.clock().clone();
        auth.follow_issuer(move || clock.mesh_ms().0, exiting);
    }
    follow_secrets(node, acceptor, exiting);
    health::supervise(node, exiting);
    statsd::start(node, host, http_port, exiting);
}

/// Answer other nodes while the first result is kept. Once the node has heard of routes, homes and tokens, answer clients until it exits.
async fn serve_http(
    listeners: http::Listeners,
    state: HttpState,
    gatekeeper: Gatekeeper,
    exiting: &Exiting,
) -> (Arc<http::App>, Vec<oneshot::Receiver<()>>) {
    let sqs = (state.config.role == Role::Node).then(|| bruit_sqs::start(&state, exiting));
    let queues = Arc::clone(&state.as_ref().queues);
    state.env.spawn_until(exiting, Arc::clone(&queues.router).route_late(state.config.policies.clone()));
    state.env.spawn_until(exiting, Arc::clone(&queues).delete_unused_channels());
    state
        .env
        .spawn_until(exiting, Arc::clone(&queues).move_dead_letters(Arc::new(bruit_queues::DeadTo(queues))));
    state.watch.follow_gate(Arc::clone(&gatekeeper.gate), gatekeeper.unprepared.clone());
    let peers = http::answer_peers(&state, sqs.clone());

    state.mesh.policies().hear_policies(exiting).await;
    gatekeeper.follow(state.mesh.clone(), exiting);
    (peers, listeners.serve(&state, sqs.as_ref(), exiting))
}

impl Running {
    /// Hand over what consumers have and stop whatever brings messages in, then the mesh, then the commit loop, so that everything received is written,
    /// copied and answered.
    pub(crate) async fn stop(self, cause: Cause) -> Result<DataDirectory, RunError> {
        let Self {
            deliveries,
            queues,
            amqp,
            mut tasks,
            served,
            parted: [gossiped, parted @ ..],
            exit,
            mesh_exit,
            port_exit,
            commit_exit,
            data,
            retired: _,
            exiting: _,
            app: _app,
        } = self;
        let node @ NodeParts { homes, replication, config, .. } = queues.node();
        let died = cause == Cause::Died;
        let mut stop = (cause == Cause::Told).then(|| replication.begin_stop(config.stop_timeout));
        if !died {
            amqp.stop().await;
            queues.stop_moving().await;
            homes.hand_over().await;
        }
        deliveries.finish_jobs().await;
        if let Some(stop) = &mut stop {
            wind_down(node, stop).await;
        }
        deliveries.stop(&exit).await;
        let broker = deliveries.broker;
        broker.connections().close_all();
        let copied = async {
            flush_closed(&broker).await;
            if let Some(stop) = stop {
                pass_on(node, stop).await;
            }
        };
        let died = died
            || tokio::select! {
                biased;
                _ = &mut tasks.committed => true,
                () = copied => false,
            };
        homes.parted().await;
        if !died {
            node.watch.note_stop();
            tokio::join!(biased; node.watch.hand_on_counts(), node.watch.save_counts());
        }
        mesh_exit.tell();
        // Gossip runs on another thread. A peer that found the port closed before the goodbye came would report a crash.
        let _ = gossiped.await;
        drop(port_exit);
        // Closed connections put back their messages in flight, so the last checkpoint contains them. The commit
        // loop still runs, so publishers get their answers first.
        let _ = timeout(CLOSING, broker.connections().drained()).await;
        // Requests in progress get their answer, unless they take too long.
        let grace = Instant::now() + GRACE_PERIOD;
        for served in served {
            let _ = timeout_at(grace, served).await;
        }
        if died {
            commit_exit.tell();
            return Err(RunError::CommitLoop);
        }
        // The mesh saves its names one last time, and needs a commit for that.
        for task in parted {
            let _ = task.await;
        }
        commit_exit.tell();
        // An error means that the commit loop is gone: nothing more is written.
        let ended = tasks.committed.await;
        // On a slow disk, publishers whose messages are in the last batch are answered only now.
        let _ = timeout(CLOSING, broker.connections().drained()).await;
        for helper in tasks.helpers {
            // A helper that panicked has ended as well.
            let _ = helper.await;
        }
        ended.map(|()| data).map_err(|_| RunError::CommitLoop)
    }
}

/// Apply the policies now, and again whenever they change.
async fn follow_policies(
    config: &Config,
    env: &Env,
    broker: &Arc<Broker>,
    mesh: &MeshHandle,
    exiting: &Exiting,
) {
    let followed = policies::apply(mesh, broker, &config.policies);
    policies::warn_of_patterns(config, broker);
    broker.dedupe().recover().await;
    broker.count_quotas().await;
    let (mesh, broker, own) = (mesh.clone(), Arc::clone(broker), config.policies.clone());
    env.spawn_until(exiting, policies::follow(mesh, broker, own, followed));
}

/// Report on tokens and certificates, and read the certificate for clients again whenever it changes.
fn follow_secrets(node: &NodeParts, acceptor: Option<Arc<TlsAcceptor>>, exiting: &Exiting) {
    node.watch.follow_secrets(node.auth.clone(), acceptor.clone());
    let Some(acceptor) = acceptor else { return };
    node.env.background.spawn(Box::pin(follow_certificate(
        acceptor,
        node.config.reload.clone(),
        exiting.clone(),
    )));
}

/// What clients are told, and what they may do.
fn server_facts(node: &NodeParts, acceptor: Option<Arc<TlsAcceptor>>) -> Arc<ServerFacts> {
    let NodeParts { config, env, auth, gate, .. } = node;
    Arc::new(ServerFacts {
        limits: config.limits.clone(),
        version: NSQ_VERSION,
        location: Location { region: config.topology_region.clone(), zone: config.topology_zone.clone() },
        auth: auth.clone(),
        gate: Arc::clone(gate),
        mesh: Some(node.mesh.clone()),
        acceptor,
        threads: env.client_threads.clone(),
        tls_required: config.tls.required != TlsRequired::No,
    })
}

/// Whether the node retired before this start, and is to stay out of the mesh.
async fn stays_retired(config: &Config, env: &Env) -> std::io::Result<bool> {
    if !config.remember_drain {
        drain::forget(env, &config.data_path).await?;
    }
    drain::has_retired(env, &config.data_path).await
}

/// Have the node retire once it is asked to. The result tells that it has.
fn retire_on_request(node: &NodeParts, exiting: &Exiting) -> oneshot::Receiver<()> {
    let (done, retired) = oneshot::channel();
    let NodeParts { config, env, broker, mesh, replication, .. } = node.clone();
    let retiring = Retiring { env, broker, mesh, replication };
    let (dir, asked) = (Arc::from(config.data_path.as_path()), config.retire.clone());
    node.env.background.spawn(Box::pin(retiring.run(dir, asked, exiting.clone(), done)));
    retired
}

/// Listen for clients, if the node accepts any.
async fn listen_to_clients(
    config: &Config,
    env: &Env,
    clients: Clients,
) -> Result<(Option<Box<dyn Listener>>, SocketAddr), RunError> {
    let address = Address::either(config.sockets.tcp.clone(), config.tcp_address);
    let tcp = match (config.role, clients) {
        (Role::Node, Clients::OverSockets) => Some(listen(env, address, "tcp").await?),
        (Role::Lookup, _) | (_, Clients::InProcess) => None,
    };
    let bound = tcp.as_ref().and_then(|listener| listener.local_addr().ok());
    Ok((tcp, bound.unwrap_or(SocketAddr::new(config.tcp_address.ip(), 0))))
}

/// Let classic nsqds register at a listener, and return its address.
fn serve_registry(node: &NodeParts, tcp: Box<dyn Listener>, http: u16, exit: &Exiting) -> Option<SocketAddr> {
    let address = tcp.local_addr().ok();
    let registry = Registry::new(&node.config, &node.env, &node.mesh, &node.gate, http, &*tcp);
    node.env.spawn_until(exit, registry.serve(tcp, exit.clone()));
    address
}

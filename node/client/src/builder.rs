//! The settings of a client.

use std::{io, path::PathBuf, sync::Arc, time::Duration};

use bruit_env::{BoxFut, Conn, Env, Spawn, real};
use bruit_fetch::{Dial, Dialer, HttpClient, HttpServer, Proxy};
use bruit_layers::certificates::{FlagFile, Trust};
use tokio::{
    io::{AsyncRead, AsyncWrite},
    runtime::Handle,
    time::{Instant, sleep},
};

use crate::{
    client::Client,
    error::{Error, ErrorKind},
    isolation::Isolation,
    nodes::{Nodes, Setup, Spread, TokenSource, node_address},
};

const PATIENCE: Duration = Duration::from_secs(15);
/// Longer times would overflow the clock.
const PATIENCE_MAX: Duration = Duration::from_secs(365 * 86_400);
const RETRY: Duration = Duration::from_millis(200);

/// Collects the settings of a [`Client`].
///
/// ```no_run
/// # async fn example() -> Result<(), bruit_client::Error> {
/// let client = bruit_client::Builder::new("https://bruit.example:4152")
///     .token("4f0c...a9")
///     .tls_ca_file("ca.pem")
///     .zone("eu-west-1a")
///     .name("billing-7d9f")
///     .connect()
///     .await?;
/// # Ok(()) }
/// ```
#[derive(Clone, derive_more::Debug)]
#[must_use]
// The token must not appear in logs.
#[debug("Builder {{ seeds: {seeds:?}, zone: {zone:?}, .. }}")]
pub struct Builder {
    seeds: Vec<Result<HttpServer, String>>,
    tcp_port: Option<u16>,
    token: Option<TokenSource>,
    zone: Option<String>,
    spread: Spread,
    name: Option<String>,
    trust: Trust,
    patience: Duration,
    dial: Option<Dial>,
    proxy: Option<Proxy>,
    spawn: Option<Arc<dyn Spawn>>,
}

impl Builder {
    /// Begin with any node of the mesh: `host`, `host:4151` with its port for HTTP, or `https://host:4152` to encrypt everything.
    ///
    /// A token goes to another host only after `https://`, or after `http://` where a service mesh or the network encrypts. The
    /// first address decides that for the nodes that the client discovers.
    pub fn new(node: &str) -> Self {
        Self::of_servers([]).node(node)
    }

    /// Begin as a sidecar does, from flags that are parsed already. It spreads past a load balancer too.
    #[doc(hidden)]
    pub fn for_sidecar(seeds: Vec<HttpServer>, trust: Trust, proxy: Option<Proxy>) -> Self {
        Self { trust, proxy, spread: Spread::UnlessLocal, ..Self::of_servers(seeds) }
    }

    fn of_servers(servers: impl IntoIterator<Item = HttpServer>) -> Self {
        let (token, zone, name, trust, dial, spawn) = Default::default();
        Self {
            seeds: servers.into_iter().map(Ok).collect(),
            tcp_port: None,
            token,
            zone,
            spread: Spread::IfDirect,
            name,
            trust,
            patience: PATIENCE,
            dial,
            proxy: None,
            spawn,
        }
    }

    /// Name a further node, in case the first one is away at the start.
    pub fn node(mut self, node: &str) -> Self {
        self.seeds.push(node_address(node).map_err(|why| format!("{node:?} {why}")));
        self
    }

    /// Reach the named nodes' port for NSQ's protocol under this number, if it is forwarded. By default they are asked for it.
    pub fn tcp_port(self, port: u16) -> Self {
        Self { tcp_port: Some(port), ..self }
    }

    /// Show this token. White space around it is left out, so the content of a file will do.
    pub fn token(self, token: impl AsRef<str>) -> Self {
        let token = token.as_ref().to_owned();
        self.token_from(move || token.clone())
    }

    /// Ask for the token before each request and connection, so that it can be renewed. The function should be quick.
    pub fn token_from(self, current: impl Fn() -> String + Send + Sync + 'static) -> Self {
        Self { token: Some(Arc::new(current)), ..self }
    }

    /// Prefer the nodes with this `--topology-zone`.
    pub fn zone(self, zone: impl Into<String>) -> Self {
        Self { zone: Some(zone.into()), ..self }
    }

    /// Whether to pick a node at random, so that many clients spread over the mesh, or to prefer the named nodes.
    ///
    /// By default it spreads if the first address is a node's own, on another host. So a program keeps the node beside it, and a
    /// load balancer keeps its say.
    pub fn spread(self, spreads: bool) -> Self {
        Self { spread: if spreads { Spread::Always } else { Spread::Never }, ..self }
    }

    /// Appear under this name among the nodes' clients.
    pub fn name(self, name: impl Into<String>) -> Self {
        Self { name: Some(name.into()), ..self }
    }

    /// Look for a node for this long before a call fails. The default is 15 seconds.
    pub fn timeout(self, timeout: Duration) -> Self {
        Self { patience: timeout.min(PATIENCE_MAX), ..self }
    }

    /// Another name for [`timeout`](Self::timeout).
    pub fn patience(self, patience: Duration) -> Self {
        self.timeout(patience)
    }

    /// Trust the authorities in this PEM file, in place of the system's.
    pub fn tls_ca_file(mut self, path: impl Into<PathBuf>) -> Self {
        self.trust.authorities = Some(FlagFile { flag: "tls-ca-file", path: path.into() });
        self
    }

    /// Present the certificate in these PEM files to nodes that ask for one.
    pub fn tls_identity(mut self, certificate: impl Into<PathBuf>, key: impl Into<PathBuf>) -> Self {
        let file = |flag, path: PathBuf| FlagFile { flag, path };
        self.trust.shown =
            Some((file("tls-cert-file", certificate.into()), file("tls-key-file", key.into())));
        self
    }

    /// Open all streams with `connect`, which gets a host and a port. This is how a client runs in a simulation.
    /// So that a run can be repeated, it then does not [spread](Self::spread) by default.
    pub fn connect_with<S, F>(self, connect: impl Fn(String, u16) -> F + Send + Sync + 'static) -> Self
    where
        S: AsyncRead + AsyncWrite + Send + Sync + 'static,
        F: Future<Output = io::Result<S>> + Send + 'static,
    {
        let dial: Dial = Arc::new(move |endpoint| {
            let stream = connect(endpoint.host().to_owned(), endpoint.port());
            Box::pin(async move {
                let (reader, writer) = tokio::io::split(stream.await?);
                Ok(Conn { reader: Box::new(reader), writer: Box::new(writer) })
            })
        });
        let spread = if self.spread == Spread::IfDirect { Spread::Never } else { self.spread };
        Self { dial: Some(dial), spread, ..self }
    }

    /// Start the client's tasks with `spawn`, in place of the current runtime.
    pub fn spawn_with(self, spawn: impl Fn(BoxFut<'static, ()>) + Send + Sync + 'static) -> Self {
        Self { spawn: Some(Arc::new(Spawner(spawn))), ..self }
    }

    /// Wait until a node has answered.
    ///
    /// # Errors
    /// An address, the token or a certificate is wrong, or no node answers within the [timeout](Self::timeout).
    ///
    /// # Panics
    /// This is called outside of a tokio runtime.
    pub async fn connect(self) -> Result<Client, Error> {
        // The hosts of a simulation share a process, but no crash. Nor may one run depend on another.
        let isolation = if self.dial.is_some() { Arc::default() } else { Isolation::of_process() };
        let (name, nodes) = (self.name.clone(), self.start(real::env(Handle::current(), Handle::current()))?);
        let deadline = Instant::now() + nodes.patience();
        loop {
            match nodes.discover().await {
                Err(why) if why.is_transient() && Instant::now() < deadline => sleep(RETRY).await,
                found => return found.map(|()| Client::over(nodes, name, isolation)),
            }
        }
    }

    /// The nodes alone, without waiting for any.
    #[doc(hidden)]
    pub fn start(self, mut env: Env) -> Result<Nodes, Error> {
        let Self { seeds, tcp_port, token, zone, spread, trust, patience, dial, proxy, spawn, .. } = self;
        let seeds: Vec<HttpServer> =
            seeds.into_iter().collect::<Result<_, _>>().map_err(|why| Error::new(ErrorKind::Invalid, why))?;
        if seeds.windows(2).any(|pair| pair[0].secure != pair[1].secure) {
            let why = "write https:// before all nodes or before none: the token must not depend on which one responds";
            return Err(Error::new(ErrorKind::Invalid, why));
        }
        if let Some(spawn) = spawn {
            (env.spawn, env.background) = (Arc::clone(&spawn), spawn);
        }
        let http = HttpClient::over(Dialer::new(&env, trust, dial).remembering_addresses().through(proxy));
        // Every seed is checked, so that a wrong one shows now and not in the first failover.
        if token.as_ref().is_some_and(|current| !current().trim().is_empty()) {
            for seed in &seeds {
                http.dialer().check_token_for(seed).map_err(|why| Error::withheld(&seed.endpoint, why))?;
            }
        }
        Ok(Nodes::start(Setup { env, http, seeds, tcp_port, token, zone, spread, patience }))
    }
}

#[derive(derive_more::Debug)]
#[debug("Spawner")]
struct Spawner<F>(F);

impl<F: Fn(BoxFut<'static, ()>) + Send + Sync + 'static> Spawn for Spawner<F> {
    fn spawn(&self, task: BoxFut<'static, ()>) {
        (self.0)(task);
    }
}

impl Client {
    /// Connect with the usual settings. A [`Builder`] has the others.
    ///
    /// # Errors
    /// As [`Builder::connect`].
    pub async fn connect(node: &str) -> Result<Self, Error> {
        Builder::new(node).connect().await
    }
}

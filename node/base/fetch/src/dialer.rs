//! Opens connections to servers, and encrypts them.

use std::{
    io,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
};

use bruit_env::{BoxFut, Conn, Env, Reload};
use bruit_layers::{
    Layered, Stack,
    certificates::{TlsError, Trust, client_config},
    wrap,
};
use bruit_wire::Endpoint;
use parking_lot::Mutex;
use rustls::{ClientConfig, ClientConnection, pki_types::ServerName};
use tokio::sync::OnceCell;

use crate::{proxy::Proxy, resolver::Resolver};

/// Opens a stream in place of the environment's network.
pub type Dial = Arc<dyn Fn(Endpoint) -> BoxFut<'static, io::Result<Conn>> + Send + Sync>;

/// The way to servers, and which of them to trust.
#[derive(derive_more::Debug)]
#[debug("Dialer {{ trust: {trust:?}, .. }}")]
pub struct Dialer {
    pub(crate) env: Env,
    dial: Option<Dial>,
    pub(crate) trust: Trust,
    /// The configuration made from `trust` on first use.
    tls: OnceCell<Arc<ClientConfig>>,
    /// Replaces it once the files have changed.
    reloaded_tls: Mutex<Option<Arc<ClientConfig>>>,
    /// The requests to read the files again, and how many of them have been followed.
    reload: Reload,
    reloads_followed: AtomicU64,
    resolver: Option<Resolver>,
    pub(crate) proxy: Option<Proxy>,
}

impl Dialer {
    /// Connect with `dial` if there is one, and otherwise over the network of `env`.
    #[must_use]
    pub fn new(env: &Env, trust: Trust, dial: Option<Dial>) -> Self {
        Self {
            env: env.clone(),
            dial,
            trust,
            tls: OnceCell::new(),
            reloaded_tls: Mutex::default(),
            reload: Reload::default(),
            reloads_followed: AtomicU64::new(0),
            resolver: None,
            proxy: None,
        }
    }

    /// Use the last known addresses of a name while DNS is slow. This is for callers with short timeouts.
    #[must_use]
    pub fn remembering_addresses(self) -> Self {
        Self { resolver: Some(Resolver::default()), ..self }
    }

    /// Reach all hosts through this proxy, if there is one.
    #[must_use]
    pub fn through(self, proxy: Option<Proxy>) -> Self {
        Self { proxy, ..self }
    }

    /// After each request, read the TLS files again for the next connection. Unusable ones replace nothing.
    #[must_use]
    pub fn reloading_at(self, reload: &Reload) -> Self {
        Self { reload: reload.clone(), reloads_followed: reload.asked().into(), ..self }
    }

    pub const fn has_proxy(&self) -> bool {
        self.proxy.is_some()
    }

    /// Use these authorities and this certificate for new connections.
    pub fn set_tls(&self, config: Arc<ClientConfig>) {
        *self.reloaded_tls.lock() = Some(config);
    }

    /// Open a stream. The caller sets the timeout.
    ///
    /// # Errors
    /// The host has no address, or does not accept the connection.
    #[bruit_env::compiled_once]
    pub async fn open(&self, endpoint: &Endpoint) -> io::Result<Conn> {
        let Some(proxy) = self.proxy.as_ref().filter(|_| endpoint.path().is_none()) else {
            return self.open_directly(endpoint).await;
        };
        let tunnel = async { proxy.tunnel(self.open_directly(&proxy.endpoint).await?, endpoint).await };
        // The kind of the error is dropped: callers would take a refused connection for the server's.
        tunnel.await.map_err(|why| io::Error::other(format!("the proxy at {proxy} {why}")))
    }

    async fn open_directly(&self, endpoint: &Endpoint) -> io::Result<Conn> {
        match (&self.dial, endpoint.path()) {
            (Some(dial), _) => dial(endpoint.clone()).await,
            (None, Some(path)) => self.env.net.connect_unix(path).await,
            (None, None) => match &self.resolver {
                Some(resolver) => self.env.connect_to_any(resolver.resolve(&self.env, endpoint).await?).await,
                None => self.env.connect(endpoint.host(), endpoint.port()).await,
            },
        }
    }

    /// Start TLS with a server whose certificate has to be for `host`. The handshake happens with the first bytes.
    ///
    /// # Errors
    /// A file is unusable, or the host cannot be a name in a certificate.
    #[bruit_env::compiled_once]
    pub async fn encrypt(&self, conn: Conn, host: &str) -> Result<(Conn, Layered), TlsError> {
        let asked = self.reload.asked();
        if self.reloads_followed.swap(asked, Relaxed) != asked
            && let Ok(config) = client_config(&self.trust, &self.env).await
        {
            self.set_tls(config);
        }

        let reloaded = self.reloaded_tls.lock().clone();
        let config = match reloaded {
            Some(config) => config,
            None => Arc::clone(self.read_trust().await?),
        };
        let name = ServerName::try_from(host.to_owned()).map_err(|_| TlsError::Setup {
            reason: format!(
                "{host:?} is not a valid name for a certificate: write a host name or an address"
            ),
        })?;
        let tls = ClientConnection::new(config, name)
            .map_err(|error| TlsError::Setup { reason: error.to_string() })?;
        Ok(wrap(conn, Stack::tls(tls)))
    }

    pub(crate) async fn read_trust(&self) -> Result<&Arc<ClientConfig>, TlsError> {
        self.tls.get_or_try_init(|| client_config(&self.trust, &self.env)).await
    }
}

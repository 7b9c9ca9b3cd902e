//! The HTTP listeners of a node: plain, over TLS, and for lookups only.

use std::{net::SocketAddr, sync::Arc};

use bruit_config::Config;
use bruit_env::{Env, Listener, exit::Exiting};
use bruit_http::{
    extension::Extension,
    listen::{Address, ListenError, listen_on},
    serve::Server,
};
use bruit_layers::{TlsAcceptor, TlsRequired};
use tokio::sync::oneshot;

use super::{
    HttpState,
    app::Refusing,
    endpoints::{app, lookup_app},
    shortcut,
};

/// Listeners that are bound but not served yet.
pub struct Listeners {
    http: Option<Box<dyn Listener>>,
    https: Option<(Box<dyn Listener>, Arc<TlsAcceptor>)>,
    lookup_http: Option<Box<dyn Listener>>,
}

impl Listeners {
    /// Bind the addresses in `config`. HTTPS needs an `acceptor` to start handshakes.
    ///
    /// # Errors
    /// An address cannot be listened on.
    pub async fn bind(
        config: &Config,
        env: &Env,
        acceptor: Option<&Arc<TlsAcceptor>>,
    ) -> Result<Self, ListenError> {
        let http = config.http_address.map(|address| Address::either(config.sockets.http.clone(), address));
        let runtime = &*env.requests();
        let http = listen_on(runtime, env, http, "http").await?;
        let https_address = config.https_address.filter(|_| acceptor.is_some());
        let https = listen_on(runtime, env, https_address, "https").await?;
        let lookup_http = listen_on(runtime, env, config.mesh.lookupd_http_address, "lookupd-http").await?;
        Ok(Self { http, https: https.zip(acceptor.cloned()), lookup_http })
    }

    /// Address of plain HTTP, if bound.
    pub fn http_address(&self) -> Option<SocketAddr> {
        self.http.as_ref()?.local_addr().ok()
    }

    /// Address of HTTPS, if bound.
    pub fn https_address(&self) -> Option<SocketAddr> {
        self.https.as_ref()?.0.local_addr().ok()
    }

    /// Address for lookups only, if bound.
    pub fn lookup_http_address(&self) -> Option<SocketAddr> {
        self.lookup_http.as_ref()?.local_addr().ok()
    }

    /// Serve all listeners. Each receiver resolves when one of them has ended.
    pub fn serve(
        self,
        state: &HttpState,
        extension: Option<&Arc<dyn Extension>>,
        exiting: &Exiting,
    ) -> Vec<oneshot::Receiver<()>> {
        let https_port = self.https_address().map_or(0, |address| address.port());
        state.https_port.get_or_init(|| https_port);
        let is_required = state.config.tls.required == TlsRequired::Everywhere;
        let refusing = |which| is_required.then_some((which, https_port));
        let full = || app(state.clone()).extended(extension.cloned());
        let plain = || full().refusing(refusing(Refusing::AllButProbes));
        // Client libraries look up without TLS.
        let lookups = || lookup_app(state.clone()).refusing(refusing(Refusing::Changes));
        let http = self.http.map(|listener| {
            let app = Arc::new(plain());
            (listener, None, (!is_required).then(|| shortcut::prelude(Arc::clone(&app))), app)
        });
        let https = self.https.map(|(listener, tls)| (listener, Some(tls), None, Arc::new(full())));
        let lookup_http = self.lookup_http.map(|listener| (listener, None, None, Arc::new(lookups())));
        let served =
            [http, https, lookup_http].into_iter().flatten().map(|(listener, tls, shortcut, app)| {
                let server = Server {
                    service: Arc::new(move |request| Arc::clone(&app).answer_client(request)),
                    tls,
                    shortcut,
                    max_connections: state.config.limits.max_http_connections,
                    is_shared: state.front.guard().is_some_and(|guard| guard.is_enforced()),
                };
                server.serve(listener, state.env.requests(), exiting.clone())
            });
        served.collect()
    }
}

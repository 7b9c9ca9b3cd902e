//! The sidecars of a plan's producers and consumers. Each runs the code of `bruit sidecar`, without its sockets.
//!
//! Their connections to nodes pass fault proxies like any other, so faults hit them, and the ledger has what the nodes have said there.

use std::{
    collections::{BTreeMap, btree_map::Entry},
    io,
    net::{Ipv4Addr, SocketAddr},
};

use bruit_client::Builder;
use bruit_env::{BoxFut, Conn, Env, Listener};
use bruit_sidecar::{Settings, Sidecar};
use tokio::sync::mpsc;

/// The running sidecars, by the name of their client and the node that they were given.
#[derive(Default)]
pub(crate) struct Sidecars(BTreeMap<(String, usize), Pod>);

struct Pod {
    /// For NSQ's protocol and for HTTP.
    doors: [mpsc::UnboundedSender<Conn>; 2],
    _sidecar: Sidecar,
}

/// Hands out the connections that are put in.
struct Door(mpsc::UnboundedReceiver<Conn>);

impl Sidecars {
    /// Hand a client's connection to its sidecar. The first one starts that, with the settings of `builder`.
    pub(crate) fn connect(
        &mut self,
        env: &Env,
        (name, node): (&str, usize),
        is_http: bool,
        builder: Builder,
        conn: Conn,
    ) -> io::Result<()> {
        let pod = match self.0.entry((name.to_owned(), node)) {
            Entry::Occupied(pod) => pod.into_mut(),
            Entry::Vacant(place) => place.insert(Pod::start(env, name, builder)?),
        };
        pod.doors[usize::from(is_http)].send(conn).map_err(|_| io::ErrorKind::ConnectionRefused.into())
    }
}

impl Pod {
    fn start(env: &Env, name: &str, builder: Builder) -> io::Result<Self> {
        let nodes = builder.start(env.clone()).map_err(io::Error::other)?;
        let settings = Settings {
            name: name.to_owned(),
            push: Vec::new(),
            body_max: usize::MAX >> 4,
            push_grace_period: bruit_node::Config::default().push_grace_period,
            takes_any_host: true,
        };
        let ((tcp, at_tcp), (http, at_http)) = (mpsc::unbounded_channel(), mpsc::unbounded_channel());
        let sidecar = Sidecar::start(&settings, env, &nodes, Box::new(Door(at_tcp)), Box::new(Door(at_http)));
        Ok(Self { doors: [tcp, http], _sidecar: sidecar })
    }
}

impl Listener for Door {
    fn accept(&mut self) -> BoxFut<'_, io::Result<(Conn, SocketAddr)>> {
        Box::pin(async { Ok((self.0.recv().await.ok_or(io::ErrorKind::NotConnected)?, self.local_addr()?)) })
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        Ok((Ipv4Addr::LOCALHOST, 0).into())
    }
}

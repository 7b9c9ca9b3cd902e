//! The sidecars of a plan's producers and consumers. Each runs the code of `bruit sidecar`, without its sockets.
//!
//! Their connections to nodes pass fault proxies like any other, so faults hit them, and the ledger has what the nodes have said there.

use std::{
    collections::{BTreeMap, btree_map::Entry},
    io,
    net::{Ipv4Addr, SocketAddr},
    sync::{Arc, Weak},
};

use bruit_client::{Builder, nodes::Nodes};
use bruit_env::{BoxFut, Conn, Ends, Env, Listener};
use bruit_sidecar::{Settings, Sidecar, buffer::Buffer};
use tokio::sync::mpsc;

#[derive(Default)]
pub(crate) struct Sidecars {
    /// Those without a buffer, by the name of their client and the node that they were given.
    plain: BTreeMap<(String, usize), (Doors, Sidecar)>,
    /// The latest process of each of the others, by its producer. Its host owns it.
    buffering: BTreeMap<String, (Doors, Weak<Buffer>)>,
}

/// The ways into a sidecar, for NSQ's protocol and for HTTP.
pub(crate) struct Doors([mpsc::UnboundedSender<Conn>; 2]);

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
        let (doors, _) = match self.plain.entry((name.to_owned(), node)) {
            Entry::Occupied(running) => running.into_mut(),
            Entry::Vacant(place) => {
                let nodes = builder.start(env.clone()).map_err(io::Error::other)?;
                place.insert(Doors::open(env, name, &nodes, None))
            }
        };
        doors.enter(is_http, conn)
    }

    pub(crate) fn add_buffering(&mut self, producer: &str, doors: Doors, buffer: Weak<Buffer>) {
        self.buffering.insert(producer.to_owned(), (doors, buffer));
    }

    pub(crate) fn connect_buffering(&self, producer: &str, is_http: bool, conn: Conn) -> io::Result<()> {
        let (doors, _) = self.buffering.get(producer).ok_or(io::ErrorKind::ConnectionRefused)?;
        doors.enter(is_http, conn)
    }

    pub(crate) fn buffer_of(&self, producer: &str) -> Option<Arc<Buffer>> {
        self.buffering.get(producer)?.1.upgrade()
    }
}

impl Doors {
    /// Start a sidecar.
    pub(crate) fn open(env: &Env, name: &str, nodes: &Nodes, buffer: Option<Arc<Buffer>>) -> (Self, Sidecar) {
        let settings = Settings {
            name: name.to_owned(),
            push: Vec::new(),
            body_max: usize::MAX >> 4,
            push_grace_period: bruit_node::Config::default().push_grace_period,
            trust: None,
            takes_any_host: true,
        };
        let ((tcp, at_tcp), (http, at_http)) = (mpsc::unbounded_channel(), mpsc::unbounded_channel());
        let sidecar =
            Sidecar::start(&settings, env, nodes, Box::new(Door(at_tcp)), Box::new(Door(at_http)), buffer);
        (Self([tcp, http]), sidecar)
    }

    fn enter(&self, is_http: bool, conn: Conn) -> io::Result<()> {
        self.0[usize::from(is_http)].send(conn).map_err(|_| io::ErrorKind::ConnectionRefused.into())
    }
}

impl Listener for Door {
    fn accept(&mut self) -> BoxFut<'_, io::Result<(Conn, Ends)>> {
        Box::pin(async {
            Ok((self.0.recv().await.ok_or(io::ErrorKind::NotConnected)?, Ends::on_loopback(0)))
        })
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        Ok((Ipv4Addr::LOCALHOST, 0).into())
    }
}

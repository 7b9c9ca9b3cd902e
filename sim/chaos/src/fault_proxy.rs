//! Every connection of a client passes a fault proxy, which refuses it or opens a [`Passage`] to its node.

use std::{io, net::SocketAddr, sync::Arc, time::Duration};

use bruit_client::Builder;
use bruit_env::Conn;
use tokio::{
    io::duplex,
    time::{Instant, sleep},
};

use crate::{
    board::{Board, Client, Conditions},
    link::{CHUNK, pipe},
    passage::Passage,
    plan::Protocol,
    socket::ClientEnd,
};

#[derive(Clone)]
pub(crate) struct FaultProxy {
    pub(crate) board: Arc<Board>,
    pub(crate) node: usize,
    pub(crate) is_http: bool,
}

impl FaultProxy {
    /// Connect a client in this process to a node. Stories call it `name`.
    pub(crate) fn connect(board: &Arc<Board>, node: usize, name: &str) -> io::Result<Conn> {
        Self { board: Arc::clone(board), node, is_http: false }.connect_with(name, CHUNK)
    }

    /// The same to the node's HTTP port.
    pub(crate) fn connect_http(board: &Arc<Board>, node: usize, name: &str) -> io::Result<Conn> {
        Self { board: Arc::clone(board), node, is_http: true }.connect_with(name, CHUNK)
    }

    /// Connect a client that reads while it works, as libraries do. The node would give up one that leaves large
    /// messages unread.
    pub(crate) fn connect_reading_ahead(board: &Arc<Board>, node: usize, name: &str) -> io::Result<Conn> {
        // RDY bounds what it holds.
        Self { board: Arc::clone(board), node, is_http: false }.connect_with(name, usize::MAX)
    }

    /// Connect the [AMQP client](crate::amqp_client), which reads while it works. No tap can `describe` it to the faults.
    pub(crate) fn connect_amqp(
        board: &Arc<Board>,
        node: usize,
        name: &str,
        describe: impl FnOnce(&mut Client),
    ) -> io::Result<Conn> {
        let fault_proxy = Self { board: Arc::clone(board), node, is_http: false };
        if !fault_proxy.accepts(&board.now.lock()) {
            return Err(io::ErrorKind::ConnectionRefused.into());
        }
        let number = board.change(|now| {
            let number = fault_proxy.admit(now, name, false);
            now.clients.entry(number).and_modify(describe);
            number
        });
        let (commands, answers) = (duplex(CHUNK), duplex(usize::MAX));
        let passage = Passage::new(Arc::clone(board), number, name, Protocol::Amqp, ClientEnd::Plain);
        board.spawn(passage.run(
            Conn { reader: Box::new(commands.1), writer: Box::new(answers.1) },
            async move {
                let address = fault_proxy.inside().ok_or(io::ErrorKind::ConnectionRefused)?;
                fault_proxy.board.env.net.connect(address).await
            },
        ));
        Ok(Conn { reader: Box::new(answers.0), writer: Box::new(commands.0) })
    }

    /// The settings of a `bruit-client` that begins with a node, and reaches all nodes through their fault proxies.
    pub(crate) fn client(board: &Arc<Board>, node: usize, name: &str) -> Builder {
        let port =
            board.now.lock().http_ports.iter().find(|(_, it)| **it == node).map_or(0, |(port, _)| *port);
        // The board has the sidecars, which must not keep it alive.
        let (builder, board, name) =
            (Builder::new(&format!("127.0.0.1:{port}")).name(name), Arc::downgrade(board), name.to_owned());
        builder.connect_with(move |_, port| {
            let (board, name) = (board.upgrade(), name.clone());
            async move {
                // Without this, a loop that reconnects at once would stop the clock.
                sleep(Duration::from_millis(1)).await;
                if let Some(board) = &board {
                    board.until(|now| !now.cuts_off_buffer(&name)).await;
                }
                let fault_proxy = board
                    .and_then(|board| Self::at_port(board, port))
                    .ok_or(io::ErrorKind::ConnectionRefused)?;
                let conn = fault_proxy.open(&name, CHUNK, ClientEnd::Library)?;
                Ok(tokio::io::join(conn.reader, conn.writer))
            }
        })
    }

    fn at_port(board: Arc<Board>, port: u16) -> Option<Self> {
        let (node, is_http) = {
            let now = board.now.lock();
            (*now.tcp_ports.get(&port).or(now.http_ports.get(&port))?, now.http_ports.contains_key(&port))
        };
        Some(Self { board, node, is_http })
    }

    fn connect_with(&self, name: &str, unread_max: usize) -> io::Result<Conn> {
        let Self { board, node, is_http } = self;
        if board.plan.has_buffer(name) {
            let (near, far) = pipe();
            return board.sidecars.lock().connect_buffering(name, *is_http, far).map(|()| near);
        }
        // A sidecar whose only address is that of a node which the plan has yet to add could not find the mesh.
        if !board.plan.has_sidecar(name) || board.now.lock().absent.contains(node) {
            return self.open(name, unread_max, ClientEnd::Plain);
        }
        let builder = Self::client(board, *node, name);
        let (near, far) = pipe();
        board.sidecars.lock().connect(&board.env, (name, *node), *is_http, builder, far).map(|()| near)
    }

    fn open(&self, name: &str, unread_max: usize, end: ClientEnd) -> io::Result<Conn> {
        if !self.accepts(&self.board.now.lock()) {
            return Err(io::ErrorKind::ConnectionRefused.into());
        }
        let (commands, answers) = (duplex(CHUNK), duplex(unread_max));
        self.attach(Conn { reader: Box::new(commands.1), writer: Box::new(answers.1) }, name, end);
        Ok(Conn { reader: Box::new(answers.0), writer: Box::new(commands.0) })
    }

    /// A host without power refuses nothing: connections to it hang. So do those to a node that is still starting.
    pub(crate) fn accepts(&self, now: &Conditions) -> bool {
        let listens = !self.is_http && now.listening.contains_key(&self.node);
        listens || now.running.contains_key(&self.node) || now.is_dark(self.node)
    }

    /// Let a `client` through.
    pub(crate) fn attach(&self, client: Conn, name: &str, end: ClientEnd) {
        let number = self.board.change(|now| self.admit(now, name, end.is_outside()));
        let protocol = if self.is_http { Protocol::Http } else { Protocol::Nsq };
        let (fault_proxy, passage) =
            (self.clone(), Passage::new(Arc::clone(&self.board), number, name, protocol, end));
        self.board.spawn(passage.run(client, async move {
            let address = fault_proxy.inside().ok_or(io::ErrorKind::ConnectionRefused)?;
            fault_proxy.board.env.net.connect(address).await
        }));
    }

    /// Let a node through to an `application` that it pushes to. Return the node's end.
    pub(crate) fn lead_out(board: &Arc<Board>, node: usize, application: Conn, name: &str) -> Conn {
        let fault_proxy = Self { board: Arc::clone(board), node, is_http: true };
        let (number, (theirs, near)) = (board.change(|now| fault_proxy.admit(now, name, false)), pipe());
        let passage = Passage::new(Arc::clone(board), number, name, Protocol::Push, ClientEnd::Plain);
        board.spawn(passage.run(application, async { Ok(near) }));
        theirs
    }

    fn admit(&self, now: &mut Conditions, name: &str, is_outside: bool) -> u64 {
        let buffer = self.board.plan.has_buffer(name).then(|| name.to_owned());
        let mut client = Client { node: self.node, buffer, ..Client::default() };
        client.manner.is_outside = is_outside;
        now.met.extend(
            now.faults.iter().filter(|(_, fault)| client.is_hit_by(fault)).map(|(position, _)| position),
        );
        now.connected_at.insert(self.node, Instant::now());
        now.connections += 1;
        now.clients.insert(now.connections, client);
        now.connections
    }

    /// Where the node listens, if it does.
    fn inside(&self) -> Option<SocketAddr> {
        let now = self.board.now.lock();
        if self.is_http {
            Some(now.running.get(&self.node)?.http)
        } else {
            now.listening.get(&self.node).copied()
        }
    }
}

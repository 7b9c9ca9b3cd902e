//! Every connection of a client passes a valve, which holds it back, delays it or ends it as the board says.

use std::{io, net::SocketAddr, sync::Arc, time::Duration};

use bruit_env::Conn;
use parking_lot::Mutex;
use tokio::{
    io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, duplex},
    select,
    time::sleep,
};

use crate::{
    board::{Board, Client, Conditions, Cut},
    ledger::Party,
    link::CHUNK,
    tap::Tap,
};

/// How long a `disconnect` waits for its moment.
const CUT_WAIT: Duration = Duration::from_secs(1);

#[derive(Clone)]
pub(crate) struct Valve {
    pub(crate) board: Arc<Board>,
    pub(crate) node: usize,
    pub(crate) is_http: bool,
}

impl Valve {
    /// Connect a client in this process to a node. Stories call it `name`.
    pub(crate) fn connect(board: &Arc<Board>, node: usize, name: &str) -> io::Result<Conn> {
        Self::connect_with(board, node, name, CHUNK)
    }

    /// Connect a client that reads while it works, as libraries do. The node would give up one that leaves large
    /// messages unread.
    pub(crate) fn connect_reading_ahead(board: &Arc<Board>, node: usize, name: &str) -> io::Result<Conn> {
        // RDY bounds what it holds.
        Self::connect_with(board, node, name, usize::MAX)
    }

    fn connect_with(board: &Arc<Board>, node: usize, name: &str, unread_max: usize) -> io::Result<Conn> {
        let valve = Self { board: Arc::clone(board), node, is_http: false };
        if !valve.accepts(&board.now.lock()) {
            return Err(io::ErrorKind::ConnectionRefused.into());
        }
        let (commands, answers) = (duplex(CHUNK), duplex(unread_max));
        valve.attach(Conn { reader: Box::new(commands.1), writer: Box::new(answers.1) }, name);
        Ok(Conn { reader: Box::new(answers.0), writer: Box::new(commands.0) })
    }

    /// A host without power refuses nothing: connections to it hang. So do those to a node that is still starting.
    pub(crate) fn accepts(&self, now: &Conditions) -> bool {
        let listens = !self.is_http && now.listening.contains_key(&self.node);
        listens || now.running.contains_key(&self.node) || now.is_dark(self.node)
    }

    pub(crate) fn attach(&self, client: Conn, name: &str) {
        let (valve, number) = (self.clone(), self.board.change(|now| self.admit(now)));
        let party = Party { client: name.to_owned(), node: self.board.plan.nodes[self.node].0.clone() };
        let tap = Mutex::new(Tap::new(Arc::clone(&self.board), number, party, !self.is_http));
        self.board.spawn(async move {
            // However it ends, the client sees its connection close.
            let _ = valve.pass(client, number, &tap).await;
            valve.board.now.lock().clients.remove(&number);
        });
    }

    fn admit(&self, now: &mut Conditions) -> u64 {
        let client = Client { node: self.node, ..Client::default() };
        now.met.extend(
            now.faults.iter().filter(|(_, fault)| client.is_hit_by(fault)).map(|(position, _)| position),
        );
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

    async fn pass(&self, client: Conn, number: u64, tap: &Mutex<Tap>) -> io::Result<()> {
        self.unblocked(number).await;
        let Some(address) = self.inside() else { return Ok(()) };
        let node = self.board.env.net.connect(address).await?;
        let doom = async {
            self.board.until(|now| now.clients[&number].cut.is_some()).await;
            sleep(CUT_WAIT).await;
        };
        select! {
            biased;
            () = doom => Ok(()),
            ended = self.answers(node.reader, client.writer, number, tap) => ended,
            ended = self.commands(client.reader, node.writer, number, tap) => ended,
        }
    }

    async fn commands(
        &self,
        mut from: impl AsyncRead + Unpin,
        mut to: impl AsyncWrite + Unpin,
        number: u64,
        tap: &Mutex<Tap>,
    ) -> io::Result<()> {
        let mut chunk = Vec::with_capacity(CHUNK);
        loop {
            chunk.clear();
            let read = from.read_buf(&mut chunk).await;
            self.unblocked(number).await;
            let has_fin = tap.lock().read_commands(&chunk);
            if has_fin && self.board.now.lock().clients[&number].cut == Some(Cut::AtFin) {
                return Ok(());
            }
            if read? == 0 || to.write_all(&chunk).await.is_err() {
                // The node's last answers still go out.
                let _ = to.shutdown().await;
                return std::future::pending().await;
            }
        }
    }

    async fn answers(
        &self,
        mut from: impl AsyncRead + Unpin,
        mut to: impl AsyncWrite + Unpin,
        number: u64,
        tap: &Mutex<Tap>,
    ) -> io::Result<()> {
        let mut chunk = Vec::with_capacity(CHUNK);
        loop {
            chunk.clear();
            let read = from.read_buf(&mut chunk).await;
            let delay = self.board.now.lock().delay(number);
            if !delay.is_zero() {
                sleep(delay).await;
            }
            self.unblocked(number).await;
            if read? == 0 {
                return Ok(());
            }
            tap.lock().read_frames(&chunk);
            to.write_all(&chunk).await?;
            if self.board.now.lock().clients[&number].cut == Some(Cut::AtDelivery) {
                return Ok(());
            }
        }
    }

    async fn unblocked(&self, number: u64) {
        self.board.until(|now| !now.is_blocked(number)).await;
    }
}

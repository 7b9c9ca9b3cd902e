//! The port through which clients reach a node. It stays the same over restarts, and it holds back, delays or ends
//! connections as the board says. Nodes announce it as their own, so lookups lead here too.

use std::{
    io,
    net::{Ipv4Addr, SocketAddr},
    sync::Arc,
    time::Duration,
};

use parking_lot::Mutex;
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::{
        TcpSocket, TcpStream,
        tcp::{ReadHalf, WriteHalf},
    },
    runtime::Handle,
    select,
    time::sleep,
};

use crate::{
    board::{Board, Client, Conditions},
    tap::Tap,
};

/// How long a `disconnect` waits for a FIN that it can swallow.
const FIN_WAIT: Duration = Duration::from_secs(1);
const RETRY: Duration = Duration::from_millis(50);
const CHUNK: usize = 64 * 1024;

#[derive(Clone)]
pub(crate) struct Valve {
    pub(crate) board: Arc<Board>,
    pub(crate) node: usize,
    pub(crate) is_http: bool,
}

impl Valve {
    /// Serve at `port`, or at a free one if it is 0, and return the address.
    pub(crate) fn open(self, port: u16) -> io::Result<SocketAddr> {
        // A socket that is bound and does not listen keeps the port, while connections are refused.
        let reservation = bind((Ipv4Addr::LOCALHOST, port).into())?;
        let address = reservation.local_addr()?;
        Handle::current().spawn(async move {
            let _reservation = reservation;
            loop {
                self.board.until(|now| self.accepts(now)).await;
                select! {
                    biased;
                    () = self.board.until(|now| !self.accepts(now)) => {}
                    _ = self.accept(address) => sleep(RETRY).await,
                }
            }
        });
        Ok(address)
    }

    /// A host without power refuses nothing: connections to it hang.
    fn accepts(&self, now: &Conditions) -> bool {
        now.running.contains_key(&self.node) || now.is_dark(self.node)
    }

    async fn accept(&self, address: SocketAddr) -> io::Result<()> {
        let listener = bind(address)?.listen(1024)?;
        loop {
            let (stream, _) = listener.accept().await?;
            let (valve, number) = (self.clone(), self.board.change(|now| self.admit(now)));
            Handle::current().spawn(async move {
                // However it ends, the client sees its connection close.
                let _ = valve.pass(stream, number).await;
                valve.board.change(|now| now.clients.remove(&number));
            });
        }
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

    async fn pass(&self, mut client: TcpStream, number: u64) -> io::Result<()> {
        self.unblocked(number).await;
        let Some(at) = self.board.now.lock().running.get(&self.node).copied() else { return Ok(()) };
        let mut node = TcpStream::connect(if self.is_http { at.http } else { at.tcp }).await?;
        client.set_nodelay(true).and(node.set_nodelay(true))?;
        let tap = Mutex::new(Tap::new(Arc::clone(&self.board), number, !self.is_http));
        let ((from_client, to_client), (from_node, to_node)) = (client.split(), node.split());
        let doom = async {
            self.board.until(|now| now.clients[&number].doomed).await;
            sleep(FIN_WAIT).await;
        };
        select! {
            biased;
            () = doom => Ok(()),
            ended = self.answers(from_node, to_client, number, &tap) => ended,
            ended = self.commands(from_client, to_node, number, &tap) => ended,
        }
    }

    async fn commands(
        &self,
        mut from: ReadHalf<'_>,
        mut to: WriteHalf<'_>,
        number: u64,
        tap: &Mutex<Tap>,
    ) -> io::Result<()> {
        let mut chunk = Vec::with_capacity(CHUNK);
        loop {
            chunk.clear();
            let read = from.read_buf(&mut chunk).await;
            self.unblocked(number).await;
            let has_fin = tap.lock().commands(&chunk);
            if has_fin && self.board.now.lock().clients[&number].doomed {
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
        mut from: ReadHalf<'_>,
        mut to: WriteHalf<'_>,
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
            tap.lock().frames(&chunk);
            to.write_all(&chunk).await?;
        }
    }

    async fn unblocked(&self, number: u64) {
        self.board.until(|now| !now.is_blocked(number)).await;
    }
}

fn bind(address: SocketAddr) -> io::Result<TcpSocket> {
    let socket = TcpSocket::new_v4()?;
    socket.set_reuseaddr(true)?;
    socket.bind(address)?;
    Ok(socket)
}

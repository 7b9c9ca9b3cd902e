//! AMQP 0-9-1 as RabbitMQ's clients speak it, on the clients' port of every node. The crate's README has the design.
//!
//! | layer | modules |
//! |---|---|
//! | bytes, pure | [`codec`] has frames, messages and their headers; [`arguments`] and [`name`] have what is declared |
//! | a connection | [`handshake`], then [`connection`] reads for all its channels, which share a [`session`], its [`access`] and an [`outbox`] |
//! | a channel | [`channel`] runs methods in order, publishes and consumes |
//! | the mesh | the [`server`] finds, declares, binds and counts queues, for all connections |
//! | without a client | [`dead_letters`] and the [`janitor`] |
//!
//! Nothing is stored here. Messages go through [`bruit_queues`] and come through [`bruit_pull`].
//!
//! **Invariants:** what is not done is refused by name. A confirmed publish reaches every queue whose `bind-ok` came before it.
//! Only `queue.declare` creates a queue.

mod access;
mod arguments;
mod channel;
pub mod codec;
mod connection;
mod dead_letters;
mod handshake;
mod janitor;
mod name;
mod outbox;
mod reader;
mod server;
mod session;

use std::{sync::Arc, time::Duration};

use bruit_access::places::Place;
use bruit_env::{BoxFut, Conn, Ends, exit::Exiting};
use bruit_layers::TlsAcceptor;
use bruit_queues::Queues;
use tokio::time::{sleep, timeout};

use self::server::Server;

/// How long a node that stops waits for its connections to give back what they hold.
const STOP_WAIT: Duration = Duration::from_secs(5);
const LOOK: Duration = Duration::from_millis(5);

/// A node's AMQP. Cheap to clone.
#[derive(Clone)]
pub struct Amqp(Arc<Server>);

impl Amqp {
    /// Answer other nodes, and start the tasks that need no client.
    pub fn start(queues: &Arc<Queues>, acceptor: Option<Arc<TlsAcceptor>>, exit: &Exiting) -> Self {
        let server = Arc::new(Server::new(Arc::clone(queues), acceptor));
        server::calls::answer_calls(&server);
        let (env, mover) = (&queues.node().env, Arc::new(dead_letters::Mover(Arc::clone(&server))));
        env.spawn_until(exit, Arc::clone(queues).move_dead_letters(mover));
        env.spawn_until(exit, janitor::run(Arc::clone(&server)));
        Self(server)
    }

    /// Serve a connection from its first byte until it has ended.
    pub fn serve(&self, socket: (Conn, Ends), has_tls: bool, place: Arc<Place>) -> BoxFut<'static, ()> {
        Box::pin(connection::serve(Arc::clone(&self.0), socket, has_tls, place))
    }

    /// Close all connections while the node can still store and requeue. Leases that outlasted them would hide their messages for
    /// half an hour.
    pub async fn stop(&self) {
        let Self(server) = self;
        server.stop.tell();
        let closed = async {
            while server.connections.count() > 0 {
                sleep(LOOK).await;
            }
        };
        let _ = timeout(STOP_WAIT, closed).await;
    }
}

//! Serves the port for clients, and keeps it open for as long as the node is a member.
//!
//! Peers take a refused connection as proof that the process is dead. They would cut off a node that is stopping, while its last
//! copies and answers are still on their way.

use std::{io, net::SocketAddr, sync::Arc, time::Duration};

use bruit_amqp::Amqp;
use bruit_env::{
    BoxFut, Conn, Ends, Env, Listener,
    exit::{self, Exit, Exiting},
};
use bruit_nsq::{Parts, ServerFacts};
use bruit_parts::NodeParts;
use bruit_queues::Queues;
use tokio::{select, sync::Mutex, time::sleep};

/// The pause after a failed accept.
const BACKOFF: Duration = Duration::from_millis(100);

struct SharedListener {
    listener: Arc<Mutex<Box<dyn Listener>>>,
    address: Result<SocketAddr, io::ErrorKind>,
}

impl Listener for SharedListener {
    fn accept(&mut self) -> BoxFut<'_, io::Result<(Conn, Ends)>> {
        Box::pin(async { self.listener.lock().await.accept().await })
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        Ok(self.address?)
    }
}

/// Serve the clients of NSQ and AMQP until the node exits. Their port stays open while the result is kept.
pub(crate) fn serve(
    tcp: Box<dyn Listener>,
    queues: &Queues,
    facts: Arc<ServerFacts>,
    amqp: Amqp,
    exiting: &Exiting,
) -> Exit {
    let NodeParts { env, broker, relays, mesh, homes, .. } = queues.node().clone();
    let (port_exit, port_exiting) = exit::channel();
    let tcp = keep_open(tcp, &env, exiting.clone(), port_exiting);
    let amqp = Arc::new(move |socket, has_tls, place| amqp.serve(socket, has_tls, place));
    let (parts, router) = (Parts { broker, relays, mesh, homes, amqp }, Arc::clone(&queues.router));
    env.spawn.spawn(Box::pin(bruit_nsq::serve(tcp, parts, router, facts, env.clone(), exiting.clone())));
    port_exit
}

/// Return a listener to serve until the node is `exiting`. From then until it has `left` the mesh, connections are accepted
/// and closed at once, so that clients move on.
fn keep_open(listener: Box<dyn Listener>, env: &Env, exiting: Exiting, left: Exiting) -> Box<dyn Listener> {
    let address = listener.local_addr().map_err(|error| error.kind());
    let listener = Arc::new(Mutex::new(listener));
    let shared = SharedListener { listener: Arc::clone(&listener), address };

    let turn_away = async move {
        exiting.told().await;
        let mut listener = listener.lock().await;
        loop {
            if listener.accept().await.is_err() {
                sleep(BACKOFF).await;
            }
        }
    };
    env.spawn.spawn(Box::pin(async move {
        select! {
            biased;
            () = left.told() => {}
            () = turn_away => {}
        }
    }));
    Box::new(shared)
}

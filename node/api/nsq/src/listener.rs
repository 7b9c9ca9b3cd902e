//! Accepts connections and starts their tasks.

use std::{net::SocketAddr, sync::Arc, time::Duration};

use bruit_env::{Conn, Env, Listener, LogThrottle, exit::Exiting};
use bruit_queues::PublishRouter;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use super::{
    connection::{self, Parts},
    session::ServerFacts,
};

/// Delay after a failed accept, for example because the node is out of file descriptors.
const ACCEPT_BACKOFF: Duration = Duration::from_millis(100);

/// Like [`serve_routed`], with a router of its own, which makes up for no route that comes late.
pub async fn serve(
    listener: Box<dyn Listener>,
    parts: Parts,
    facts: Arc<ServerFacts>,
    env: Env,
    exit: Exiting,
) {
    let router = PublishRouter::new(&env, &parts.broker, &parts.mesh, &parts.homes, facts.limits.max_routed);
    serve_routed(listener, parts, router, facts, env, exit).await;
}

/// Accept connections until the node exits. Those beyond the limit are closed at once.
pub async fn serve_routed(
    mut listener: Box<dyn Listener>,
    parts: Parts,
    router: Arc<PublishRouter>,
    facts: Arc<ServerFacts>,
    env: Env,
    exit: Exiting,
) {
    // One permit for each open socket. Another node returns its permit after the handshake.
    let places = Arc::new(Semaphore::new(facts.limits.max_connections.min(Semaphore::MAX_PERMITS)));
    let refusals = LogThrottle::default();
    let start = |conn: Conn, peer: SocketAddr, place: OwnedSemaphorePermit| {
        let client = parts.broker.connect(peer.to_string(), peer.ip().to_string(), env.wall.now());
        let mut seed = [0; 8];
        env.entropy.fill(&mut seed);
        let (mesh, parts, facts) = (parts.mesh.clone(), parts.clone(), Arc::clone(&facts));
        let router = Arc::clone(&router);
        env.spawn.spawn(Box::pin(async move {
            let trunk = connection::run(parts, router, client, facts, u64::from_le_bytes(seed), conn).await;
            if let Some(conn) = trunk
                && let Err(error) = mesh.accept_trunk(conn).await
            {
                tracing::debug!("refused a trunk from {peer}: {error}");
            }
            drop(place);
        }));
    };
    loop {
        let accepted = tokio::select! {
            biased;
            () = exit.told() => return,
            accepted = listener.accept() => accepted,
        };
        match accepted {
            Ok((conn, peer)) => match Arc::clone(&places).try_acquire_owned() {
                Ok(place) => start(conn, peer, place),
                Err(_) => {
                    if let Some(count) = refusals.due() {
                        tracing::warn!(
                            "connections refused: {count}, the last one from {peer}; raise --max-connections"
                        );
                    }
                }
            },
            Err(error) if connection::is_shortage(&error) => {
                tracing::warn!("cannot accept connections: {error}");
                tokio::time::sleep(ACCEPT_BACKOFF).await;
            }
            Err(_) => {}
        }
    }
}

//! Accepts connections and starts their tasks.

use std::{sync::Arc, time::Duration};

use bruit_access::{
    gate::client_of,
    places::{Holder, Place, Places},
};
use bruit_delivery::client::Client;
use bruit_env::{Conn, Ends, Env, Listener, LogThrottle, exit::Exiting};
use bruit_queues::PublishRouter;
use tokio::{
    sync::{OwnedSemaphorePermit, Semaphore},
    time::timeout,
};

use super::{
    connection::{self, Other, Parts},
    session::ServerFacts,
};

/// Delay after a failed accept, for example because the node is out of file descriptors.
const ACCEPT_BACKOFF: Duration = Duration::from_millis(100);
/// Most connections beyond the limit that may show a token, and how long each has for that.
const CANDIDATES_MAX: usize = 16;
const AUTH_TIMEOUT: Duration = Duration::from_secs(2);
/// How long a further one waits for its turn.
const TURN_TIMEOUT: Duration = Duration::from_millis(250);

/// Accept connections until the node exits. Those beyond the limit are closed, unless their token has less than its share.
#[bruit_env::compiled_once]
pub async fn serve(
    mut listener: Box<dyn Listener>,
    parts: Parts,
    router: Arc<PublishRouter>,
    facts: Arc<ServerFacts>,
    env: Env,
    exit: Exiting,
) {
    // One for each open socket. Another node returns its place after the handshake.
    let places = Places::new(facts.limits.max_connections);
    let is_shared = facts.auth.is_some() && !facts.gate.trusted().is_any();
    let candidates = Arc::new(Semaphore::new(CANDIDATES_MAX));
    let refusals = LogThrottle::default();
    let start = |conn: Conn, ends: Ends, place: Arc<Place>, turn: Option<OwnedSemaphorePermit>| {
        let peer = ends.peer;
        let client =
            parts.broker.connections().connect(peer.to_string(), peer.ip().to_string(), env.wall.now());
        let mut seed = [0; 8];
        env.entropy.fill(&mut seed);
        let (mesh, parts, facts) = (parts.mesh.clone(), parts.clone(), Arc::clone(&facts));
        let (router, amqp) = (Arc::clone(&router), Arc::clone(&parts.amqp));
        env.spawn.spawn(Box::pin(async move {
            let seed = u64::from_le_bytes(seed);
            let serving = async {
                let socket = (conn, client_of(ends));
                let (client, held) = (Arc::clone(&client), Arc::clone(&place));
                match connection::run(parts, router, client, held, facts, seed, socket).await? {
                    (Other::Trunk, conn) => return Some(conn),
                    (other, conn) => {
                        amqp((conn, ends), other == Other::AmqpOverTls, Arc::clone(&place)).await
                    }
                }
                None
            };
            let trunk = tokio::select! {
                biased;
                () = async { Box::pin(close_without(&place, turn, &client)).await }, if is_shared => None,
                trunk = serving => trunk,
            };
            // Without a place, nothing would limit such handshakes. A node that is refused uses QUIC.
            if let Some(conn) = trunk.filter(|_| place.is_held())
                && let Err(error) = mesh.transport().accept_trunk(conn).await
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
            Ok((conn, ends @ Ends { peer, .. })) => {
                let place = Arc::new(places.enter(&Holder::default()));
                if place.is_held() {
                    start(conn, ends, place, None);
                    continue;
                }
                if let Some(count) = refusals.due() {
                    let fate = if is_shared { "refused or made to give way" } else { "refused" };
                    tracing::warn!(
                        "connections {fate}: {count}, the last one from {peer}; raise --max-connections"
                    );
                }
                if is_shared
                    && let Ok(Ok(turn)) = timeout(TURN_TIMEOUT, Arc::clone(&candidates).acquire_owned()).await
                {
                    start(conn, ends, place, Some(turn));
                }
            }
            Err(error) if connection::is_shortage(&error) => {
                tracing::warn!("cannot accept connections: {error}");
                tokio::time::sleep(ACCEPT_BACKOFF).await;
            }
            Err(_) => {}
        }
    }
}

/// Have a client closed once it has lost its place, or has not got one in its `turn`. Never returns, since the connection has to
/// end by itself.
async fn close_without(place: &Place, mut turn: Option<OwnedSemaphorePermit>, client: &Client) {
    if place.is_claimed_within(AUTH_TIMEOUT).await {
        drop(turn.take());
        place.revoked().await;
    }
    client.close();
    std::future::pending().await
}

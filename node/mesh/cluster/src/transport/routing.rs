//! Which way a [bulk](super::bulk) stream takes.
//!
//! | stream | begins on |
//! |---|---|
//! | copies and forwarded publishes | a trunk: a publisher waits for them, and TCP reports a killed peer at once |
//! | the same to a far peer | QUIC, and moves at once: a publisher would wait six round trips for a trunk |
//! | to a peer to which such a stream has begun on a trunk | that trunk |
//! | to a peer that has many streams already | a trunk |
//! | any other, and all where no trunk can be had | QUIC, and [moves](super::moves) once its connection carries much |

use std::{
    io,
    sync::{Arc, Weak},
    time::Duration,
};

use bruit_gossip::Peer;
use bruit_wire::peer::Purpose;
use parking_lot::Mutex;
use tokio::time::Instant;

use super::{
    bulk::BulkStream,
    moves::Continuation,
    patience::Distances,
    trunk::{self, Trunks},
};

/// So many bulk streams may begin on one QUIC connection. Its limit on streams has to leave room for requests.
const OVER_QUIC_MAX: usize = 256;
/// When a busy stream tries again to move.
const RETRY: Duration = Duration::from_secs(5);

/// See [`Transport::open_bulk`](crate::Transport::open_bulk).
pub(crate) async fn open(
    trunks: &Arc<Trunks>,
    distances: &Distances,
    peer: &Peer,
    purpose: Purpose,
) -> io::Result<BulkStream> {
    let pool = trunks.pool()?;
    let is_for_publishers = trunk::is_for_publishers(purpose);
    let takes_trunk = trunks.serves_publishers(peer) || {
        // The handshake measures the distance.
        let connection = pool.connect(peer).await?;
        (is_for_publishers && distances.to(peer.id).is_zero())
            || connection.bulk_streams.count() >= OVER_QUIC_MAX
    };
    if takes_trunk && let Some(stream) = trunk::open(trunks, peer, purpose).await? {
        return Ok(BulkStream::of_trunk(stream));
    }

    let stream = pool.open(peer, purpose).await?;
    let continuation = Continuation::of(&stream);
    let mover = Arc::new(Mover {
        trunks: Arc::downgrade(trunks),
        peer: *peer,
        continuation: Arc::downgrade(&continuation),
        due: Mutex::new(Some(Instant::now())),
    });
    if is_for_publishers && !takes_trunk {
        mover.begin(Instant::now());
    }
    Ok(BulkStream::of_quic(stream, continuation, Some(Box::new(move |now| mover.begin(now)))))
}

/// Moves one stream that this node has opened.
struct Mover {
    trunks: Weak<Trunks>,
    peer: Peer,
    continuation: Weak<Continuation>,
    /// From when it may try. `None` while it does, and once it has succeeded.
    due: Mutex<Option<Instant>>,
}

impl Mover {
    fn begin(self: &Arc<Self>, now: Instant) {
        let due = self.due.lock().take_if(|due| *due <= now);
        let Some(trunks) = due.and_then(|_| self.trunks.upgrade()) else { return };
        let (mover, spawn) = (Arc::clone(self), Arc::clone(&trunks.env.spawn));
        spawn.spawn(Box::pin(async move {
            if mover.try_once(&trunks).await.is_none() {
                *mover.due.lock() = Some(Instant::now() + RETRY);
            }
        }));
    }

    async fn try_once(&self, trunks: &Arc<Trunks>) -> Option<()> {
        let stream = trunk::open(trunks, &self.peer, Purpose::Trunk).await.ok()??;
        self.continuation.upgrade()?.offer(stream).await.ok()?;
        tracing::debug!("a busy stream to {} moves to a trunk", trunks.hosts.label(self.peer.id));
        Some(())
    }
}

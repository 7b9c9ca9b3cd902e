//! Tell another node at once that it is hidden from lookups of a topic, ahead of gossip.
//!
//! nsqadmin hides a producer with one request to any node, and deletes the topic on the producer with the next. If
//! gossip loses that race, the producer takes the delete for one of the whole mesh. HTTP would not do: the other
//! node may require TLS or a token, or listen at another address.

use std::{io, sync::Arc, time::Duration};

use bruit_gossip::{Input, NodeId};
use bruit_wire::{TopicName, peer::Purpose};

use super::Changes;
use crate::{core::Core, transport::quic::PeerStream};

/// How long to wait for the other node before leaving it to gossip. nsqadmin waits for 5 s.
const TIMEOUT: Duration = Duration::from_secs(2);
/// The longest topic name, in bytes.
const REQUEST_MAX: usize = 64;

/// Tell `node` that it is hidden. Return once it knows, or when telling it has failed.
pub(crate) async fn tell(core: &Arc<Core>, node: NodeId, topic: &TopicName) {
    let view = core.view();
    let (Some(pool), Some(member)) = (&core.pool, view.member(node)) else { return };
    let told = pool.request(&member.peer, Purpose::Hide, topic.as_str().as_bytes(), 0);
    match core.patience(node, TIMEOUT).wait_for(told).await {
        Ok(Ok(_)) => {}
        Ok(Err(error)) => {
            tracing::debug!("node {} was not told at once that it is hidden: {error}", core.hosts.label(node))
        }
        Err(_) => tracing::debug!("node {} was not told in time that it is hidden", core.hosts.label(node)),
    }
}

/// Hide this node from lookups at a peer's request, and acknowledge.
///
/// # Errors
/// The stream broke, or the request is not a topic name.
pub(crate) async fn serve(changes: &Changes, mut stream: PeerStream) -> io::Result<()> {
    let request = stream.recv(REQUEST_MAX).await?;
    let name = std::str::from_utf8(&request).map_err(io::Error::other)?;
    let topic = TopicName::new(name).map_err(io::Error::other)?;
    changes.core.input(Input::Tombstone { topic, node: changes.core.id() });
    changes.show();
    stream.send(b"").await?;
    stream.finish().await;
    Ok(())
}

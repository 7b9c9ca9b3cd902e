//! Follows a deletion without positions, which a peer brings ahead of gossip before its user gets an answer.
//!
//! This node opens no such stream: its own deletions go through the [`barrier`](super::barrier).

use std::io;

use bruit_gossip::{Input, NEWS_MAX, NodeId};

use crate::{changes::Changes, transport::quic::PeerStream};

/// Hear a peer's news, and acknowledge once the broker has followed it.
///
/// # Errors
/// The stream broke.
pub(crate) async fn serve(changes: &Changes, sender: NodeId, mut stream: PeerStream) -> io::Result<()> {
    let news = stream.recv(NEWS_MAX).await?;
    changes.core.input(Input::News { sender, news: &news });
    changes.follow_news().await;
    stream.send(b"").await?;
    stream.finish().await;
    Ok(())
}

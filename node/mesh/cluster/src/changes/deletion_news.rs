//! Tell every node of a deletion before its user gets an answer, ahead of gossip.
//!
//! The user's next request may go to any node. One that has not heard of the deletion would give a new message to the
//! deleted channel, and drop both a moment later.

use std::{collections::BTreeSet, io, sync::Arc, time::Duration};

use bruit_gossip::{Input, NEWS_MAX, Name, NodeId};
use bruit_wire::peer::Purpose;
use tokio::sync::mpsc;

use crate::{
    changes::Changes,
    membership::Membership,
    transport::{patience::Patience, quic::PeerStream},
};

/// How long to wait for the other nodes before leaving it to gossip. nsqadmin waits for 5 s.
const TIMEOUT: Duration = Duration::from_secs(2);

/// Tell all live nodes when `name` was deleted. Return once each has carried that out, or cannot be told in time.
pub(crate) async fn tell(membership: &Arc<Membership>, name: &Name) {
    let core = &membership.core;
    let Some(news) = core.state.lock().mesh.news_of_deletion(name) else { return };
    let view = core.view();
    let others = view.members().iter().filter(|member| member.is_live() && member.peer.id != core.id());

    let (done, mut finished) = mpsc::unbounded_channel();
    let mut awaited = BTreeSet::new();
    for peer in others.map(|member| member.peer) {
        // A node that hangs must not slow down every deletion until it is declared down.
        if !membership.silent.lock().contains(&peer.id) {
            awaited.insert(peer.id);
        }
        let (shared, done, news) = (Arc::clone(membership), done.clone(), news.clone());
        core.env.background.spawn(Box::pin(async move {
            let told = async { shared.core.pool()?.request(&peer, Purpose::News, &news, 0).await };
            match told.await {
                Ok(_) => drop(shared.silent.lock().remove(&peer.id)),
                Err(error) => tracing::debug!(
                    "node {} was not told of a deletion at once: {error}",
                    shared.core.hosts.label(peer.id)
                ),
            }
            // Nobody may be waiting any more.
            let _ = done.send(peer.id);
        }));
    }

    let patience = Patience::new(&core.distances, None, TIMEOUT);
    while !awaited.is_empty()
        && let Ok(Some(id)) = patience.wait_for(finished.recv()).await
    {
        awaited.remove(&id);
    }
    membership.silent.lock().extend(awaited);
}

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

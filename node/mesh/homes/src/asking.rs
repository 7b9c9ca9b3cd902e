//! Questions to other nodes.

use std::{io, sync::Arc, time::Duration};

use bruit_cluster::framed::{Framed, frame_of};
use bruit_gossip::NodeId;
use bruit_wire::peer::Purpose;
use serde::de::DeserializeOwned;
use tokio::{select, sync::mpsc, time::timeout};

use crate::{messages::Request, node::Node};

/// Ask another node a question.
///
/// # Errors
/// It has given no answer within `patience`, or has gone.
pub(crate) async fn ask<T: DeserializeOwned>(
    node: &Node,
    other: NodeId,
    question: &Request,
    patience: Duration,
) -> io::Result<T> {
    let peer = node.mesh.view().member(other).ok_or(io::ErrorKind::NotFound)?.peer;
    let asking = async {
        let mut link = Framed::over(node.mesh.open_over_quic(&peer, Purpose::Home).await?, node.frame_max);
        link.output.send(vec![frame_of(question)]).await?;
        link.input.message().await
    };
    // A node that stops may leave a question unanswered, and its connection open.
    let gone = async {
        loop {
            let shown = node.mesh.views_shown();
            if !node.mesh.view().serves_itself(other) {
                return Err(io::Error::other("it has gone"));
            }
            node.mesh.view_after(shown).await;
        }
    };
    select! {
        biased;
        answer = timeout(patience, asking) => answer?,
        gone = gone => gone,
    }
}

/// Run `work` for all these nodes at once, and return the results in the order in which they come.
pub(crate) async fn for_each<T: Send + 'static, Work: Future<Output = T> + Send + 'static>(
    node: &Arc<Node>,
    others: impl Iterator<Item = NodeId>,
    work: impl Fn(Arc<Node>, NodeId) -> Work,
) -> Vec<(NodeId, T)> {
    let (done, mut results) = mpsc::unbounded_channel();
    for other in others {
        let (done, work) = (done.clone(), work(Arc::clone(node), other));
        node.env.spawn_until(&node.exit, async move { drop(done.send((other, work.await))) });
    }
    drop(done);

    let mut all = Vec::new();
    while let Some(result) = results.recv().await {
        all.push(result);
    }
    all
}

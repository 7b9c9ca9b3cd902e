//! Questions to other nodes.

use std::{io, sync::Arc, time::Duration};

use bruit_cluster::{
    fan_out::FanOut,
    framed::{Framed, frame_of},
};
use bruit_gossip::NodeId;
use bruit_wire::peer::Purpose;
use serde::de::DeserializeOwned;
use tokio::select;

use crate::{messages::Request, node::Node};

/// Ask another node a question.
///
/// # Errors
/// It has been silent for `patience` and its round trips, or has gone.
pub(crate) async fn ask<T: DeserializeOwned>(
    node: &Node,
    other: NodeId,
    question: &Request,
    patience: Duration,
) -> io::Result<T> {
    let peer = node.mesh.view().member(other).ok_or(io::ErrorKind::NotFound)?.peer;
    let patience = node.mesh.transport().patience(other, patience);
    let asking = async {
        let mut link =
            Framed::over(node.mesh.transport().open_over_quic(&peer, Purpose::Home).await?, node.frame_max);
        link.output.send(vec![frame_of(question)]).await?;
        link.input.message_within(&patience).await
    };
    // A node that stops may leave a question unanswered, and its connection open.
    let gone = node.until_view(|view| !view.serves_itself(other));
    select! {
        biased;
        answer = patience.wait_for(asking) => answer?,
        () = gone => Err(io::Error::other("it has gone")),
    }
}

/// Run `work` for all these nodes at once, and return the results in the order in which they come.
pub(crate) async fn for_each<T: Send + 'static, Work: Future<Output = T> + Send + 'static>(
    node: &Arc<Node>,
    others: impl Iterator<Item = NodeId>,
    work: impl Fn(Arc<Node>, NodeId) -> Work,
) -> Vec<(NodeId, T)> {
    let jobs = others.map(|other| {
        let work = work(Arc::clone(node), other);
        async move { (other, work.await) }
    });
    let running = FanOut::start(|job| node.env.spawn_until(&node.exit, job), jobs);
    running.all().await
}

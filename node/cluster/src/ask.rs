//! Questions to other nodes: an HTTP request over QUIC, which the other node answers for itself alone.
//!
//! HTTP itself would not do: another node may ask for TLS or a token, or listen at an address that this one cannot
//! reach.

use std::{
    collections::BTreeMap,
    io,
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use bruit_gossip::{Member, NodeId, Peer};
use bruit_wire::peer::Purpose;
use bytes::Bytes;
use tokio::{
    sync::mpsc,
    time::{Instant, timeout_at},
};

use super::{
    MeshHandle,
    core::{Answer, Answerer, Core},
    quic::PeerStream,
};

/// Longest question, in bytes. A place in the messages of 1,000 nodes fits.
const QUESTION_MAX: usize = 64 * 1024;
/// Longest answer, in bytes.
const ANSWER_MAX: usize = 16 * 1024 * 1024;

impl MeshHandle {
    /// Whether this node was told to leave the mesh. Others may still answer it.
    pub fn has_left(&self) -> bool {
        self.core.left.load(Ordering::Relaxed)
    }

    /// Answer the questions of other nodes by `answerer` from now on.
    pub fn answer_by(&self, answerer: Answerer) {
        // There is one HTTP side for each node.
        drop(self.core.answerer.set(answerer));
    }

    /// Whether a peer was late with an answer, and has given none since. Whoever only wants to show something need not wait for
    /// it again.
    pub fn is_silent(&self, peer: NodeId) -> bool {
        self.core.silent.lock().contains(&peer)
    }

    /// Ask all `peers` at once. Those that have not answered after `patience` are left out with a reason.
    pub async fn ask(
        &self,
        peers: Vec<Peer>,
        question: &str,
        patience: Duration,
    ) -> BTreeMap<NodeId, Result<Answer, String>> {
        let deadline = Instant::now() + patience;
        let (done, mut answers) = mpsc::unbounded_channel();
        let late = || Err(format!("did not answer within {} ms", patience.as_millis()));
        let mut found: BTreeMap<_, _> = peers.iter().map(|peer| (peer.id, late())).collect();
        for peer in peers {
            let (core, done, question) = (Arc::clone(&self.core), done.clone(), question.to_owned());
            // This goes on after the deadline: the connection may lead to an earlier life of the peer, and is only then
            // given up.
            self.core.env.background.spawn(Box::pin(async move {
                let answer = ask_one(&core, &peer, &question).await;
                if answer.is_ok() {
                    core.silent.lock().remove(&peer.id);
                }
                drop(done.send((peer.id, answer.map_err(|error| format!("did not answer: {error}")))));
            }));
        }
        drop(done);
        while let Ok(Some((id, answer))) = timeout_at(deadline, answers.recv()).await {
            found.insert(id, answer);
        }
        let view = self.core.view();
        let mut silent = self.core.silent.lock();
        silent.retain(|id| view.member(*id).is_some_and(Member::is_live));
        silent.extend(found.iter().filter(|(_, answer)| answer.is_err()).map(|(id, _)| *id));
        drop(silent);
        found
    }
}

async fn ask_one(core: &Core, peer: &Peer, question: &str) -> io::Result<Answer> {
    let pool = core.pool.as_ref().ok_or_else(|| io::Error::other("this node is in no mesh"))?;
    let answer = pool.request(peer, Purpose::Ask, question.as_bytes(), ANSWER_MAX + 2).await?;
    let status = answer.first_chunk().ok_or(io::ErrorKind::InvalidData)?;
    Ok((u16::from_le_bytes(*status), answer.slice(2..)))
}

/// Answer a peer.
///
/// # Errors
/// The stream broke, or the question is not one.
pub(super) async fn serve(core: &Core, mut stream: PeerStream) -> io::Result<()> {
    let question = stream.recv(QUESTION_MAX).await?;
    let question = str::from_utf8(&question).map_err(io::Error::other)?;
    let (method, target) = question.split_once(' ').ok_or(io::ErrorKind::InvalidData)?;
    let answerer = core.answerer.get().ok_or_else(|| io::Error::other("the node is starting"))?;
    let (status, body) = answerer(method.to_owned(), target.to_owned()).await;
    let (status, body) = if body.len() > ANSWER_MAX { (413, Bytes::new()) } else { (status, body) };
    stream.send(&[&status.to_le_bytes()[..], &body].concat()).await?;
    stream.finish().await;
    Ok(())
}

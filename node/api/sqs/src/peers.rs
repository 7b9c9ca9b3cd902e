//! What nodes ask each other for this API. Question and answer are in postcard.

use std::{collections::BTreeMap, time::Duration};

use bruit_gossip::{Member, NodeId, Peer};
use serde::{Serialize, de::DeserializeOwned};

use crate::{
    api::Api,
    error::{Kind, Result},
};

/// A question to another node.
pub(crate) trait Question: Serialize + DeserializeOwned + Send + Sync + 'static {
    type Answer: Serialize + DeserializeOwned + Send;
    /// A question whose form changes gets a new path.
    const PATH: &str;
    const TIMEOUT: Duration;

    fn answer(self, api: &Api) -> impl Future<Output = Result<Self::Answer>> + Send;
}

/// What a node has said.
pub(crate) enum Reply<T> {
    Answered(Result<T>),
    Silent(String),
}

/// The other nodes that are alive.
pub(crate) fn others(api: &Api) -> Vec<Peer> {
    let view = api.node().mesh.view();
    let is_asked = |it: &&Member| it.is_live() && it.peer.id != view.me();
    view.members().iter().filter(is_asked).map(|it| it.peer).collect()
}

/// Those of them that have not missed their last deadline.
pub(crate) fn responsive(api: &Api) -> Vec<Peer> {
    others(api).into_iter().filter(|peer| !api.node().mesh.questions().is_silent(peer.id)).collect()
}

pub(crate) async fn ask_all<Q: Question>(
    api: &Api,
    peers: Vec<Peer>,
    question: &Q,
) -> BTreeMap<NodeId, Reply<Q::Answer>> {
    if peers.is_empty() {
        return BTreeMap::new();
    }
    let body = postcard::to_vec(question).expect("a question has no part that postcard cannot write");
    let answers = api.node().mesh.questions().post(peers, (Q::PATH, &body), Q::TIMEOUT).await;
    let reply = |answer: std::result::Result<(u16, bytes::Bytes), String>| match answer {
        Ok((200, body)) => postcard::from_bytes(&body)
            .map_or_else(|_| Reply::Silent("has sent an unreadable response".to_owned()), Reply::Answered),
        Ok((status, _)) => Reply::Silent(format!("responded with {status}")),
        Err(why) => Reply::Silent(why),
    };
    answers.into_iter().map(|(node, answer)| (node, reply(answer))).collect()
}

/// Ask one node, which may be this one. If it does not answer, the error is of the kind `silence`.
pub(crate) async fn ask<Q: Question + Clone>(
    api: &Api,
    node: NodeId,
    question: &Q,
    silence: Kind,
) -> Result<Q::Answer> {
    let view = api.node().mesh.view();
    if node == view.me() {
        return question.clone().answer(api).await;
    }
    let peer = view.member(node).filter(|member| member.is_live()).map(|member| member.peer);
    let why = match ask_all(api, Vec::from_iter(peer), question).await.remove(&node) {
        Some(Reply::Answered(answer)) => return answer,
        Some(Reply::Silent(why)) => why,
        None => "is away".to_owned(),
    };
    Err(silence.because(format_args!("The node {node} is needed for this, and {why}. Try again.")))
}

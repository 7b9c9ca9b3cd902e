//! Asking other nodes, in the terms of [`ask`](mod@crate::ask).

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use bruit_gossip::{Member, MemberState, NodeId, Peer, View};
use serde::{Serialize, de::DeserializeOwned};

use crate::{
    handle::parts::Questions,
    membership::ask::{self, Answer, Answerer, Answers, CallAnswerer, Missing, Question, Request, Who},
};

impl Questions<'_> {
    /// Answer the questions of other nodes by `answerer` from now on.
    pub fn answer_by(&self, answerer: Answerer) {
        // There is one HTTP side for each node.
        drop(self.mesh.membership.answerer.set(answerer));
    }

    /// Answer the [calls](Self::call) of other nodes by `answerer` from now on.
    pub fn answer_calls_by(&self, answerer: CallAnswerer) {
        drop(self.mesh.membership.call_answerer.set(answerer));
    }

    /// Send a request in postcard to each peer, and return their responses, or why there are none. It takes one round trip, and
    /// may arrive twice.
    pub async fn call<T: DeserializeOwned>(
        &self,
        peers: Vec<Peer>,
        (path, request): (&str, &(impl Serialize + Sync)),
        timeout: Duration,
    ) -> BTreeMap<NodeId, Result<T, String>> {
        if peers.is_empty() {
            return BTreeMap::new();
        }
        let mut question = format!("{} {path}\n", ask::CALL).into_bytes();
        postcard::to_extend(request, &mut question).expect("writing to memory cannot fail");
        let read = |answer: Answer| match answer {
            (200, body) => {
                postcard::from_bytes(&body).map_err(|_| "has sent an unreadable response".to_owned())
            }
            (status, _) => Err::<T, _>(format!("responded with {status}")),
        };
        let answers = ask::ask_each(&self.mesh.membership, peers, question.into(), timeout).await;
        answers.into_iter().map(|(node, answer)| (node, answer.and_then(read))).collect()
    }

    /// Whether a peer missed its last deadline. A screen refresh need not wait for it again.
    pub fn is_silent(&self, peer: NodeId) -> bool {
        self.mesh.membership.silent.lock().contains(&peer)
    }

    /// The members of a view that are away, and had this topic or channel when they went.
    pub fn absent<'v>(&self, view: &'v View, topic: &str, channel: Option<&str>) -> Vec<&'v Member> {
        self.mesh.core.absent(view, topic, channel)
    }

    /// The nodes that would be asked if they were not away.
    pub fn away(&self, who: Who<'_>) -> Vec<Missing> {
        let view = self.mesh.view();
        let (_, away) = who.members(&self.mesh.core, &view);
        away.into_iter().map(|member| Missing::away(member, self.mesh.core.now().wall_ms)).collect()
    }

    /// Ask other nodes concurrently. A node that no longer has the queue in question is neither an answer nor missing.
    pub async fn request<R: Request>(
        &self,
        who: Who<'_>,
        request: &R,
        timeout: Duration,
    ) -> Answers<R::Response> {
        let (path, query) = request.target();
        let question = Question { method: R::METHOD, path: path.as_ref(), query: &query, timeout };
        ask::ask_and_read(&self.mesh.membership, who, question, R::read_response).await
    }

    /// Like [`request`](Self::request), for a client's HTTP request that is passed on as it is.
    pub async fn ask<T: DeserializeOwned>(&self, who: Who<'_>, question: Question<'_>) -> Answers<T> {
        ask::ask_and_read(&self.mesh.membership, who, question, |json| serde_json::from_slice(json)).await
    }

    /// Like [`request`](Self::request), but also ask the other nodes that are alive, since gossip may not have told yet that they have the
    /// queue. Those are not reported as missing.
    pub async fn request_widely<R: Request>(
        &self,
        who: Who<'_>,
        request: &R,
        timeout: Duration,
    ) -> Answers<R::Response> {
        let view = self.mesh.view();
        let (expected, away) = who.members(&self.mesh.core, &view);
        let expected = BTreeSet::from_iter(expected.iter().map(|member| member.peer.id));
        let alive = view.members().iter().filter(|it| it.state == MemberState::Alive).map(|it| it.peer.id);
        let asked = Vec::from_iter(&expected | &alive.collect());

        let mut answers = self.request(Who::Only(&asked), request, timeout).await;
        answers.missing.retain(|it| expected.contains(&it.at.node));
        answers
            .missing
            .splice(..0, away.into_iter().map(|it| Missing::away(it, self.mesh.core.now().wall_ms)));
        answers
    }

    /// Return each peer's status and body as they are, or why there are none.
    pub async fn ask_raw(
        &self,
        peers: Vec<Peer>,
        question: Question<'_>,
    ) -> BTreeMap<NodeId, Result<Answer, String>> {
        ask::ask_raw(&self.mesh.membership, peers, question).await
    }

    /// Like [`ask_raw`](Self::ask_raw), for a POST with a body.
    pub async fn post(
        &self,
        peers: Vec<Peer>,
        (path, body): (&str, &[u8]),
        timeout: Duration,
    ) -> BTreeMap<NodeId, Result<Answer, String>> {
        ask::ask_each(
            &self.mesh.membership,
            peers,
            [format!("POST {path}?nodes=here\n").as_bytes(), body].concat().into(),
            timeout,
        )
        .await
    }
}

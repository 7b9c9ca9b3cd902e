//! Answers what other nodes ask.

use std::sync::Arc;

use bruit_queues::HANDOVER_PATH;
use bytes::Bytes;

use super::{
    Server,
    census::Count,
    claims::{Claim, Release},
    interests::IsLinked,
    lookup::Find,
    peers::{Question, Started},
    unbinding::AreOwed,
};

/// Answer the questions of other nodes for as long as the server exists.
pub(crate) fn answer_calls(server: &Arc<Server>) {
    async fn answer<Q: Question>(server: &Server, body: &[u8]) -> Option<Bytes> {
        let question: Q = postcard::from_bytes(body).ok()?;
        postcard::to_vec(&question.answer(server).await).ok().map(Bytes::from)
    }

    // The server keeps the mesh alive, so the mesh must not keep it alive.
    let answering = Arc::downgrade(server);
    server.node().mesh.questions().answer_calls_by(Box::new(move |path, body| {
        let (server, path) = (answering.upgrade(), path.to_owned());
        Box::pin(async move {
            let server = server?;
            match path.as_str() {
                HANDOVER_PATH => server.queues.router.take_handover(&body).await,
                Find::PATH => answer::<Find>(&server, &body).await,
                Count::PATH => answer::<Count>(&server, &body).await,
                Claim::PATH => answer::<Claim>(&server, &body).await,
                Release::PATH => answer::<Release>(&server, &body).await,
                AreOwed::PATH => answer::<AreOwed>(&server, &body).await,
                IsLinked::PATH => answer::<IsLinked>(&server, &body).await,
                Started::PATH => answer::<Started>(&server, &body).await,
                _ => None,
            }
        })
    }));
}

//! How a publish ends that may have gone to a home.

use std::{
    future::poll_fn,
    pin::Pin,
    task::{Context, Poll, ready},
};

use bruit_broker::Refused;
use bruit_wire::refusal::{Code, Refusal};
use tokio::sync::oneshot;

use crate::messages::Stored;

/// Why a publish is refused. [`Refused`] is released, and has no room for what only a home or a route can say.
#[derive(Debug, Clone, PartialEq, Eq, derive_more::Display)]
#[display("{refused}")]
pub struct PublishError {
    pub refused: Refused,
    pub refusal: Refusal,
}

impl PublishError {
    pub fn new(refusal: Refusal, why: &str) -> Self {
        let variant = if refusal.code == Code::Full { Refused::Full } else { Refused::Failed };
        Self { refused: variant(why.into()), refusal }
    }

    /// What a home has said. Releases up to 0.5.0 send only the sentence.
    pub(crate) fn of_home(refusal: Option<Refusal>, why: &str) -> Self {
        match refusal.unwrap_or_else(|| Refusal::of_sentence(why, Code::Unavailable)) {
            // The client would leave this node, and reach the same home through another.
            Refusal { code: Code::Leaving, .. } => Self::new(Code::Unavailable.into(), why),
            refusal => Self::new(refusal, why),
        }
    }
}

impl From<Refused> for PublishError {
    fn from(refused: Refused) -> Self {
        Self { refusal: refused.refusal(), refused }
    }
}

impl From<PublishError> for Refused {
    fn from(error: PublishError) -> Self {
        error.refused
    }
}

/// The answer to a batch.
#[derive(Debug)]
pub struct Forwarded(Receiver);

#[derive(Debug)]
enum Receiver {
    Typed(oneshot::Receiver<Result<Stored, PublishError>>),
    Released(oneshot::Receiver<Result<Stored, Refused>>),
}

impl Forwarded {
    /// A response that somebody else puts together, for a publish of several batches.
    pub fn channel() -> (oneshot::Sender<Result<Stored, Refused>>, Self) {
        let (respond, response) = oneshot::channel();
        (respond, Self(Receiver::Released(response)))
    }

    /// The same, with the fields of a refusal.
    pub fn typed_channel() -> (oneshot::Sender<Result<Stored, PublishError>>, Self) {
        let (respond, response) = oneshot::channel();
        (respond, Self(Receiver::Typed(response)))
    }

    /// Wait for the answer, and keep the fields of a refusal.
    pub fn typed(mut self) -> impl Future<Output = Result<Stored, PublishError>> {
        poll_fn(move |cx| self.poll_typed(cx))
    }

    fn poll_typed(&mut self, cx: &mut Context<'_>) -> Poll<Result<Stored, PublishError>> {
        let answer = match &mut self.0 {
            Receiver::Typed(answer) => ready!(Pin::new(answer).poll(cx)),
            Receiver::Released(answer) => ready!(Pin::new(answer).poll(cx)).map(|it| Ok(it?)),
        };
        Poll::Ready(answer.unwrap_or_else(|_| Err(Refused::Exiting.into())))
    }
}

impl Future for Forwarded {
    type Output = Result<Stored, Refused>;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        self.poll_typed(cx).map_err(Refused::from)
    }
}

#[cfg(test)]
mod tests {
    use serde::{Deserialize, Serialize, de::DeserializeOwned};

    use super::*;
    use crate::messages::Answer;

    /// As of 0.5.0.
    #[derive(Debug, PartialEq, Serialize, Deserialize)]
    enum OlderAnswer {
        Ready,
        Stored,
        Refused(String),
    }

    fn sent<T: DeserializeOwned>(answer: &impl Serialize) -> T {
        postcard::from_bytes(&postcard::to_vec(answer).unwrap()).unwrap()
    }

    fn heard(answer: &impl Serialize) -> PublishError {
        let Answer::Refused(why, refusal) = sent(answer) else { panic!("it is no refusal") };
        PublishError::of_home(refusal, &why)
    }

    #[test]
    fn the_fields_count_whatever_the_sentence_says() {
        let refusal = Code::BodyTooLarge.with_limit(7).at(2);
        let error = heard(&Answer::Refused("channel c is full".to_owned(), Some(refusal)));
        assert_eq!((error.refusal, error.refused.is_full()), (refusal, false));
    }

    #[test]
    fn older_nodes_understand_refusals_and_are_understood() {
        for refused in [Refused::Full("c".into()), Refused::Alone(2), Refused::TooMany("topics")] {
            let older: OlderAnswer = sent(&Answer::Refused(refused.to_string(), Some(refused.refusal())));
            assert_eq!(older, OlderAnswer::Refused(refused.to_string()));

            let error = heard(&older);
            assert_eq!((error.refusal, error.to_string()), (refused.refusal(), refused.to_string()));
            assert_eq!(error.refused.is_full(), refused.is_full());
        }
    }

    #[test]
    fn a_home_that_leaves_sends_no_client_away_from_the_forwarder() {
        assert_eq!(
            heard(&OlderAnswer::Refused(Refused::Draining.to_string())).refusal.code,
            Code::Unavailable
        );
    }
}

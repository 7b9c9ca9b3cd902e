//! How a publish ends that may have gone to a home.

use std::{
    pin::Pin,
    task::{Context, Poll},
};

use bruit_journal::admission::Refused;
use tokio::sync::oneshot;

use crate::messages::Stored;

/// The answer to a batch.
#[derive(Debug)]
pub struct Forwarded(oneshot::Receiver<Result<Stored, Refused>>);

impl Forwarded {
    /// An answer, and the means to give it.
    pub fn channel() -> (oneshot::Sender<Result<Stored, Refused>>, Self) {
        let (respond, response) = oneshot::channel();
        (respond, Self(response))
    }
}

impl Future for Forwarded {
    type Output = Result<Stored, Refused>;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        Pin::new(&mut self.0).poll(cx).map(|answer| answer.unwrap_or(Err(Refused::Exiting)))
    }
}

#[cfg(test)]
mod tests {
    use bruit_wire::refusal::{Code, Refusal};

    use super::*;
    use crate::messages::Answer;

    fn heard(why: &str, refusal: Refusal) -> Refused {
        let sent = postcard::to_vec(&Answer::Refused(why.to_owned(), Some(refusal))).unwrap();
        let Ok(Answer::Refused(why, refusal)) = postcard::from_bytes(&sent) else {
            panic!("it is no refusal")
        };
        Refused::of_home(refusal, &why)
    }

    #[test]
    fn the_fields_count_whatever_the_sentence_says() {
        let refusal = Code::BodyTooLarge.with_limit(7).at(2);
        let error = heard("channel c is full", refusal);
        assert_eq!((error.refusal(), error.is_full()), (refusal, false));
    }

    #[test]
    fn a_refusal_arrives_as_the_home_has_made_it() {
        for refused in [Refused::Full("c".into()), Refused::Alone(2), Refused::TooMany("topics")] {
            let error = heard(&refused.to_string(), refused.refusal());
            assert_eq!((error.refusal(), error.to_string()), (refused.refusal(), refused.to_string()));
            assert_eq!(error.is_full(), refused.is_full());
        }
    }

    #[test]
    fn a_home_that_leaves_sends_no_client_away_from_the_forwarder() {
        let error = heard(&Refused::Draining.to_string(), Refused::Draining.refusal());
        assert_eq!(error.refusal().code, Code::Unavailable);
    }
}

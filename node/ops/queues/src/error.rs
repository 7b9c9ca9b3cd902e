//! Why an operation fails. Each protocol has its own codes for these.

use bruit_gossip::{PAUSES_MAX, POLICIES_MAX, POLICY_MAX};
use bruit_journal::admission::Refused;
use bruit_pull::{PullError, Unreached};
use bruit_wire::human::grouped;

#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("there is no such topic")]
    NoTopic,
    #[error("there is no such channel")]
    NoChannel,
    #[error("there is no such policy")]
    NoPolicy,
    /// Says what to write instead.
    #[error("{0}")]
    InvalidPolicy(String),
    #[error(
        "the policy is too long: pattern, name, value and who sets it may have {POLICY_MAX} bytes together, and have {0}"
    )]
    PolicyTooLong(usize),
    #[error("{} policies are set already: unset some, and match several names with *", grouped(POLICIES_MAX as f64))]
    TooManyPolicies,
    #[error("{} topics and channels are paused already: resume or delete some", grouped(PAUSES_MAX as f64))]
    TooManyPauses,
    #[error(
        "too many pulls are waiting: take more messages at a time on fewer connections, or raise --max-http-connections"
    )]
    TooManyPulls,
    #[error("other clients have yet to read large responses: try again, or raise --max-waiting-output")]
    AnswersUnread,
    #[error(transparent)]
    Unreached(#[from] Unreached),
    #[error("the queue seems empty, but {0}: try again")]
    Uncounted(String),
    #[error("the request has come too late, and gossip carries it out")]
    TooLate,
    #[error(transparent)]
    CannotConsume(PullError),
    #[error(transparent)]
    Refused(#[from] Refused),
}

impl From<PullError> for Error {
    fn from(error: PullError) -> Self {
        match error {
            PullError::Refused(refused) => Self::Refused(refused),
            other => Self::CannotConsume(other),
        }
    }
}

//! What all requests share: the node, and the little that the API remembers.

use std::sync::{
    Arc,
    atomic::{AtomicU64, Ordering::Relaxed},
};

use bruit_env::exit::Exiting;
use bruit_http::{front::Front, reply::ApiError};
use bruit_journal::admission::Refused;
use bruit_parts::NodeParts;
use bruit_pull::{Leased, Queue, Receipt};
use bruit_queues::Queues;
use bruit_wire::refusal::Code;
use http::StatusCode;
use parking_lot::Mutex;
use tokio::time::Instant;

use crate::{
    checksum::{Uuid, uuid},
    error::{Error, Kind, Result},
    name::{CHANNEL, FULL_NAME, QueueName},
    recent::Recent,
    task_list::TaskList,
};

/// Most messages of which a node remembers the first receive, and most receipts of FIFO queues of which it remembers the use.
pub(crate) const REMEMBERED_MAX: usize = 100_000;
/// Most bytes of answers that are kept for a repeated ReceiveRequestAttemptId.
pub(crate) const ATTEMPTS_MAX: usize = 16 * 1024 * 1024;

pub(crate) struct Api {
    pub(crate) front: Front,
    pub(crate) exit: Exiting,
    /// Ids of requests are this random number and a count.
    id_prefix: [u8; 8],
    requests: AtomicU64,
    /// When each message was first received here, by a hash of its id and channel.
    pub(crate) first_received: Mutex<Recent<[u8; 16], u64>>,
    pub(crate) attempts: Mutex<Recent<(Queue, String), Attempt>>,
    pub(crate) used_receipts: Mutex<Recent<Receipt, Use>>,
    pub(crate) tasks: Mutex<TaskList>,
}

/// What a receive from a FIFO queue has returned, and when.
pub(crate) type Attempt = (Instant, Vec<Leased>);

/// What was done with a receipt.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Use {
    Deleted,
    Changed,
}

impl Api {
    pub(crate) fn new(front: Front, exit: Exiting) -> Self {
        Self {
            id_prefix: front.node().env.random(),
            front,
            exit,
            requests: AtomicU64::new(0),
            first_received: Recent::new(REMEMBERED_MAX).into(),
            attempts: Recent::new(ATTEMPTS_MAX).into(),
            used_receipts: Recent::new(REMEMBERED_MAX).into(),
            tasks: Mutex::default(),
        }
    }

    pub(crate) fn node(&self) -> &NodeParts {
        self.front.node()
    }

    pub(crate) const fn queues(&self) -> &Arc<Queues> {
        &self.front.queues
    }

    pub(crate) fn next_request_id(&self) -> Uuid {
        let mut bytes = [0; 16];
        bytes[..8].copy_from_slice(&self.id_prefix);
        bytes[8..].copy_from_slice(&self.requests.fetch_add(1, Relaxed).to_be_bytes());
        uuid(bytes)
    }

    /// Whether the mesh knows a queue, as far as this node has heard.
    pub(crate) fn knows(&self, name: &QueueName) -> bool {
        self.queues().knows(&name.queue)
    }

    /// Fail if a queue is gone. Publishing and pulling would create it again, so no await may come between this and them.
    pub(crate) fn check_still_there(&self, name: &QueueName) -> Result<()> {
        self.knows(name).then_some(()).ok_or_else(Error::no_queue)
    }

    /// The name by which clients know a channel.
    pub(crate) fn name_of(&self, topic: &str, channel: &str) -> Option<QueueName> {
        let policies = self.node().broker.policies();
        let full = policies
            .text(topic, CHANNEL, FULL_NAME)
            .and_then(|full| QueueName::parse(&format!("{full}/{channel}")));
        full.filter(|full| full.topic() == topic).or_else(|| QueueName::parse(&format!("{topic}/{channel}")))
    }
}

impl From<ApiError> for Error {
    fn from(error: ApiError) -> Self {
        let kind = match error.status {
            StatusCode::NOT_FOUND => return Self::no_queue(),
            StatusCode::BAD_REQUEST | StatusCode::PAYLOAD_TOO_LARGE => Kind::InvalidParameterValue,
            StatusCode::UNAUTHORIZED => Kind::InvalidClientTokenId,
            StatusCode::FORBIDDEN => Kind::AccessDenied,
            _ => Kind::ServiceUnavailable,
        };
        kind.because(error.why()).with_refusal(error.refusal)
    }
}

impl From<bruit_queues::Error> for Error {
    fn from(error: bruit_queues::Error) -> Self {
        match error {
            bruit_queues::Error::PolicyTooLong(_) => Kind::InvalidAttributeValue
                .because("The names of the queue and of its dead-letter queue are too long together."),
            other => ApiError::from(other).into(),
        }
    }
}

impl From<Refused> for Error {
    fn from(refused: Refused) -> Self {
        let refusal = refused.refusal();
        let kind = match refusal.code {
            _ if refused == Refused::Reserved => Kind::AccessDenied,
            Code::MessageTooLarge | Code::Invalid => Kind::InvalidParameterValue,
            _ => Kind::ServiceUnavailable,
        };
        kind.because(refused).with_refusal(refusal)
    }
}

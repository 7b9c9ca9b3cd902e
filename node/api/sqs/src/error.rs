//! Amazon's errors. Pure.

use std::fmt::Display;

use bruit_wire::refusal::{Code, Refusal};
use serde::{Deserialize, Serialize};

/// Most characters of a client's value that an error repeats.
const QUOTED_MAX: usize = 100;

pub(crate) type Result<T> = std::result::Result<T, Error>;

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Error {
    pub(crate) kind: Kind,
    pub(crate) message: String,
    /// What the kind does not tell. Between nodes, only the kind travels.
    #[serde(skip)]
    refusal: Option<Refusal>,
}

/// Nodes send these to each other by position, so a new one goes at the end.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Kind {
    NonExistentQueue,
    QueueAlreadyExists,
    MissingParameter,
    InvalidParameterValue,
    InvalidAttributeName,
    InvalidAttributeValue,
    InvalidMessageContents,
    EmptyBatchRequest,
    TooManyEntriesInBatchRequest,
    BatchEntryIdsNotDistinct,
    InvalidBatchEntryId,
    BatchRequestTooLong,
    ReceiptHandleIsInvalid,
    MessageNotInflight,
    ResourceNotFound,
    UnsupportedOperation,
    OverLimit,
    InvalidAction,
    MissingAuthenticationToken,
    InvalidClientTokenId,
    SignatureDoesNotMatch,
    AccessDenied,
    RequestExpired,
    IncompleteSignature,
    ServiceUnavailable,
    /// A FIFO queue has no home yet. To a client, the service is unavailable.
    NoHome,
}

/// How an error is written.
pub(crate) struct Spelling {
    pub(crate) status: u16,
    /// What programs compare.
    pub(crate) code: &'static str,
    /// From which SDKs choose the class of their exception.
    pub(crate) class: &'static str,
}

impl Kind {
    pub(crate) const fn spelling(self) -> Spelling {
        /// Some of Amazon's errors have a prefix in their code.
        macro_rules! prefixed {
            ($name:literal) => {
                (400, concat!("AWS.SimpleQueueService.", $name), $name)
            };
        }
        let (status, code, class) = match self {
            Self::NonExistentQueue => (400, "AWS.SimpleQueueService.NonExistentQueue", "QueueDoesNotExist"),
            Self::QueueAlreadyExists => (400, "QueueAlreadyExists", "QueueNameExists"),
            Self::MissingParameter => (400, "MissingParameter", "MissingRequiredParameterException"),
            Self::InvalidParameterValue => (400, "InvalidParameterValue", "InvalidParameterValueException"),
            Self::InvalidAttributeName => (400, "InvalidAttributeName", "InvalidAttributeName"),
            Self::InvalidAttributeValue => (400, "InvalidAttributeValue", "InvalidAttributeValue"),
            Self::InvalidMessageContents => (400, "InvalidMessageContents", "InvalidMessageContents"),
            Self::EmptyBatchRequest => prefixed!("EmptyBatchRequest"),
            Self::TooManyEntriesInBatchRequest => prefixed!("TooManyEntriesInBatchRequest"),
            Self::BatchEntryIdsNotDistinct => prefixed!("BatchEntryIdsNotDistinct"),
            Self::InvalidBatchEntryId => prefixed!("InvalidBatchEntryId"),
            Self::BatchRequestTooLong => prefixed!("BatchRequestTooLong"),
            Self::ReceiptHandleIsInvalid => (400, "ReceiptHandleIsInvalid", "ReceiptHandleIsInvalid"),
            Self::MessageNotInflight => prefixed!("MessageNotInflight"),
            Self::ResourceNotFound => (404, "ResourceNotFoundException", "ResourceNotFoundException"),
            Self::UnsupportedOperation => prefixed!("UnsupportedOperation"),
            Self::OverLimit => (403, "OverLimit", "OverLimit"),
            Self::InvalidAction => (400, "InvalidAction", "UnknownOperationException"),
            Self::MissingAuthenticationToken => {
                (403, "MissingAuthenticationToken", "MissingAuthenticationTokenException")
            }
            Self::InvalidClientTokenId => (403, "InvalidClientTokenId", "UnrecognizedClientException"),
            Self::SignatureDoesNotMatch => (403, "SignatureDoesNotMatch", "InvalidSignatureException"),
            Self::AccessDenied => (403, "AccessDenied", "AccessDeniedException"),
            Self::RequestExpired => (400, "RequestExpired", "RequestExpired"),
            Self::IncompleteSignature => (400, "IncompleteSignature", "IncompleteSignature"),
            Self::ServiceUnavailable | Self::NoHome => (503, "ServiceUnavailable", "ServiceUnavailable"),
        };
        Spelling { status, code, class }
    }

    /// An error of this kind.
    pub(crate) fn because(self, message: impl Display) -> Error {
        Error { kind: self, message: message.to_string(), refusal: None }
    }
}

impl Error {
    /// Programs match on this text, and on that of [`invalid`](Self::invalid), so both are Amazon's.
    pub(crate) fn no_queue() -> Self {
        Kind::NonExistentQueue.because("The specified queue does not exist.")
    }

    pub(crate) fn invalid(parameter: &str, value: impl Display, reason: impl Display) -> Self {
        let value = quoted(&value.to_string());
        Kind::InvalidParameterValue
            .because(format_args!("Value {value} for parameter {parameter} is invalid. Reason: {reason}."))
    }

    pub(crate) fn missing(parameter: &str) -> Self {
        Kind::MissingParameter.because(format_args!("The request must contain the parameter {parameter}."))
    }

    pub(crate) fn with_refusal(self, refusal: impl Into<Refusal>) -> Self {
        Self { refusal: Some(refusal.into()), ..self }
    }

    /// Blame one entry of a batch.
    pub(crate) fn at(self, index: usize) -> Self {
        Self { refusal: Some(self.refusal().at(index)), ..self }
    }

    pub(crate) fn refusal(&self) -> Refusal {
        let Spelling { status, code, .. } = self.kind.spelling();
        self.refusal.unwrap_or_else(|| Code::of_sqs(code).unwrap_or(Code::of_status(status)).into())
    }

    /// Whether repeating the request is of no use.
    pub(crate) const fn is_senders_fault(&self) -> bool {
        self.kind.spelling().status < 500
    }
}

/// As much of a client's text as an error repeats.
pub(crate) fn quoted(text: &str) -> String {
    text.chars().take(QUOTED_MAX).collect()
}

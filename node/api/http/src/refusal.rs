//! Gives a refusal over HTTP its code, index and limit.

use axum::response::{IntoResponse, Response};
use bruit_wire::refusal::{Code, Refusal};

use crate::reply::{ApiError, with_refusal};

/// An error with its fields. [`ApiError`] is released, and has no room for them.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TypedError {
    pub error: ApiError,
    pub refusal: Refusal,
}

impl ApiError {
    pub fn typed(self, refusal: impl Into<Refusal>) -> TypedError {
        TypedError { error: self, refusal: refusal.into() }
    }

    /// For the error of reading a body: if that was too large, name the limit.
    pub fn with_body_limit(self, limit: usize) -> TypedError {
        if self.status == http::StatusCode::PAYLOAD_TOO_LARGE {
            self.typed(Code::BodyTooLarge.with_limit(limit as u64))
        } else {
            self.into()
        }
    }
}

impl TypedError {
    /// Blame one message of a batch.
    #[must_use]
    pub fn at(self, index: usize) -> Self {
        Self { refusal: self.refusal.at(index), ..self }
    }
}

impl From<ApiError> for TypedError {
    fn from(error: ApiError) -> Self {
        Self { refusal: error.own_code().into(), error }
    }
}

impl IntoResponse for TypedError {
    fn into_response(self) -> Response {
        with_refusal(self.error.into_response(), self.refusal)
    }
}

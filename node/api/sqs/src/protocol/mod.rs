//! Amazon's two protocols. Pure.
//!
//! Requests and answers have the shape of AWS JSON 1.0. For the query protocol, [`form`] puts a form into that shape, and
//! [`xml`] writes it out.

pub(crate) mod form;
mod xml;

use serde::{Serialize, de::DeserializeOwned};

use crate::error::{Error, Kind, Result, quoted};

/// Room for an answer with one small message, in bytes. Allocators have a fast path up to this size.
const USUAL_ANSWER: usize = 1024;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Protocol {
    Json,
    Query,
}

/// The parameters of a request.
pub(crate) enum Parameters<B> {
    /// The body.
    Json(B),
    Query(serde_json::Value),
}

impl<B: std::ops::Deref<Target = [u8]>> Parameters<B> {
    pub(crate) fn read<T: DeserializeOwned>(self) -> Result<T> {
        let read = match self {
            Self::Json(body) => match body.trim_ascii_start().first() {
                None => serde_json::from_slice(b"{}"),
                Some(b'{') => serde_json::from_slice(&body),
                Some(_) => Err(serde::de::Error::custom("it is no JSON object")),
            },
            Self::Query(shaped) => serde_json::from_value(shaped),
        };
        read.map_err(|why| {
            Kind::InvalidParameterValue
                .because(format_args!("The request cannot be read: {}", quoted(&why.to_string())))
        })
    }
}

impl Protocol {
    pub(crate) const fn content_type(self) -> &'static str {
        match self {
            Self::Json => "application/x-amz-json-1.0",
            Self::Query => "text/xml",
        }
    }

    pub(crate) fn write(self, action: &str, answer: &impl Serialize, request_id: &str) -> Vec<u8> {
        const NEVER: &str = "an answer has only strings for keys";
        match self {
            Self::Json => {
                let mut json = Vec::with_capacity(USUAL_ANSWER);
                serde_json::to_writer(&mut json, answer).expect(NEVER);
                json
            }
            Self::Query => {
                xml::answer(action, &serde_json::to_value(answer).expect(NEVER), request_id).into_bytes()
            }
        }
    }

    pub(crate) fn write_error(self, error: &Error, request_id: &str) -> Vec<u8> {
        match self {
            Self::Json => {
                let class = format!("com.amazonaws.sqs#{}", error.kind.spelling().class);
                serde_json::json!({ "__type": class, "message": error.message }).to_string().into_bytes()
            }
            Self::Query => xml::error(error, fault(error), request_id).into_bytes(),
        }
    }
}

/// Whose fault an error is.
pub(crate) const fn fault(error: &Error) -> &'static str {
    if error.is_senders_fault() { "Sender" } else { "Receiver" }
}

/// Whether XML 1.0 can carry a character. Amazon allows no others in a message.
pub(crate) const fn is_xml(c: char) -> bool {
    matches!(c, '\t' | '\n' | '\r' | ' '..='\u{fffd}' | '\u{10000}'..)
}

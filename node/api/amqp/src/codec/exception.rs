//! The protocol's errors. Each closes a channel or a connection.

use std::fmt;

use amq_protocol::{
    protocol::{AMQPClass, channel, connection},
    types::ShortString,
};

pub type Result<T = (), E = Exception> = std::result::Result<T, E>;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Code {
    ConnectionForced = 320,
    AccessRefused = 403,
    NotFound = 404,
    ResourceLocked = 405,
    PreconditionFailed = 406,
    FrameError = 501,
    SyntaxError = 502,
    CommandInvalid = 503,
    ChannelError = 504,
    UnexpectedFrame = 505,
    ResourceError = 506,
    NotAllowed = 530,
    NotImplemented = 540,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Exception {
    pub code: Code,
    /// What has happened, and what to do.
    pub why: String,
    /// The class and the method that have caused it.
    method: (u16, u16),
}

impl Code {
    pub fn because(self, why: impl fmt::Display) -> Exception {
        Exception { code: self, why: why.to_string(), method: (0, 0) }
    }

    /// Whether it closes only the channel on which it happens.
    pub const fn is_soft(self) -> bool {
        matches!(self, Self::AccessRefused | Self::NotFound | Self::ResourceLocked | Self::PreconditionFailed)
    }

    /// Clients look for this at the start of a text.
    const fn name(self) -> &'static str {
        match self {
            Self::ConnectionForced => "CONNECTION_FORCED",
            Self::AccessRefused => "ACCESS_REFUSED",
            Self::NotFound => "NOT_FOUND",
            Self::ResourceLocked => "RESOURCE_LOCKED",
            Self::PreconditionFailed => "PRECONDITION_FAILED",
            Self::FrameError => "FRAME_ERROR",
            Self::SyntaxError => "SYNTAX_ERROR",
            Self::CommandInvalid => "COMMAND_INVALID",
            Self::ChannelError => "CHANNEL_ERROR",
            Self::UnexpectedFrame => "UNEXPECTED_FRAME",
            Self::ResourceError => "RESOURCE_ERROR",
            Self::NotAllowed => "NOT_ALLOWED",
            Self::NotImplemented => "NOT_IMPLEMENTED",
        }
    }
}

impl Exception {
    /// Blame a method, by the ids of its class and of itself.
    #[must_use]
    pub fn in_method(self, method: (u16, u16)) -> Self {
        Self { method, ..self }
    }

    pub fn closing_channel(&self) -> AMQPClass {
        let (reply_code, reply_text, (class_id, method_id)) = (self.code as u16, self.text(), self.method);
        AMQPClass::Channel(channel::AMQPMethod::Close(channel::Close {
            reply_code,
            reply_text,
            class_id,
            method_id,
        }))
    }

    pub fn closing_connection(&self) -> AMQPClass {
        let (reply_code, reply_text, (class_id, method_id)) = (self.code as u16, self.text(), self.method);
        let close = connection::Close { reply_code, reply_text, class_id, method_id };
        AMQPClass::Connection(connection::AMQPMethod::Close(close))
    }

    fn text(&self) -> ShortString {
        super::frames::short(&self.to_string())
    }
}

impl fmt::Display for Exception {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} - {}", self.code.name(), self.why)
    }
}

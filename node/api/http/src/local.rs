//! What a sidecar and the node inside it, which stores its buffer, know of each other.

use std::{sync::Arc, time::Duration};

use axum::{extract::Request, response::Response};
use bruit_env::{
    BoxFut,
    exit::{Exit, Exiting},
};
use bruit_queues::Queues;
use bruit_wire::{TopicName, nsq::Content};

/// Most messages in one publish to a buffer. Each gets headers there, which may be many times its size.
pub const MESSAGES_MAX: usize = 100_000;

/// An empty file in a buffer's directory, which exists from when damage is found until that is dismissed.
pub const DAMAGED: &str = "damaged";

/// A running node without sockets or peers.
pub struct LocalNode {
    pub queues: Arc<Queues>,
    /// Its HTTP API, which checks no permission.
    pub service: Box<dyn Fn(Request) -> BoxFut<'static, Response> + Send + Sync>,
    /// Its quota for all topics together, in bytes.
    pub size: u64,
    /// Whether the start has found the file [`DAMAGED`].
    pub was_damaged: bool,
    /// Stops it.
    pub exit: Exit,
    /// Told once it has stopped, and its directory is free.
    pub ended: Exiting,
}

/// When a message is to be delivered.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Due {
    /// So long after its publish.
    After(Duration),
    /// By the mesh's clock, in milliseconds since 1970.
    At(u64),
}

impl Due {
    pub const NOW: Self = Self::After(Duration::ZERO);
}

/// Takes the messages of a publish that the node has checked, if the request has an `Arc<dyn Intake>` among its extensions.
pub trait Intake: Send + Sync {
    /// Respond with `success` once they are durable, or else with a refusal.
    fn take(
        self: Arc<Self>,
        topic: &TopicName,
        messages: &[(Content<'_>, Due)],
        success: Response,
    ) -> BoxFut<'static, Response>;
}

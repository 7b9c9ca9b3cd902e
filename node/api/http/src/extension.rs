//! How a further API gets its requests from the node's HTTP ports.

use std::sync::Arc;

use axum::{extract::Request, response::Response};
use bruit_env::BoxFut;

use crate::reply::ApiError;

/// Another API on the node's HTTP ports. It is offered the requests that match no endpoint.
pub trait Extension: Send + Sync {
    /// Whether a request is for it.
    fn claims(&self, request: &Request) -> bool;

    /// Answer a request that it has claimed. No guard has seen that, and it may come from another node.
    fn answer(self: Arc<Self>, request: Request) -> BoxFut<'static, Response>;

    /// Put the refusal of a request that it has claimed into its own form.
    fn refuse(&self, request: &Request, refusal: ApiError) -> Response;
}

/// Marks a request that came from another node.
#[derive(Debug, Clone, Copy)]
pub struct FromPeer;

/// Whether another node has sent a request. It has authorised its own client.
pub fn is_from_peer(request: &Request) -> bool {
    request.extensions().get::<FromPeer>().is_some()
}

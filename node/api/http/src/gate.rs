//! The [`Gate`] for requests over HTTP.

use std::net::Ipv4Addr;

use bruit_access::gate::{Gate, client_of};
use bruit_env::Ends;
use bruit_layers::Layered;
use bruit_wire::{refusal::Code, trust::ClientAddress};
use http::{Extensions, StatusCode};

use crate::reply::ApiError;

/// Whether a path is for supervisors and load balancers, which call from other hosts and show no token.
pub fn is_probe(path: &str) -> bool {
    matches!(path, "/ping" | "/health/live" | "/health/ready" | "/health/startup")
}

/// Where a request comes from. One that came over no connection is a stranger's.
pub fn client(request: &Extensions) -> ClientAddress {
    let unknown = ClientAddress { ip: Ipv4Addr::UNSPECIFIED.into(), is_own_host: false };
    request.get::<Ends>().copied().map_or(unknown, client_of)
}

/// Whether a request is served without a valid token.
pub fn admits(gate: &Gate, request: &Extensions) -> bool {
    gate.admits(client(request), request.get::<Layered>().is_some())
}

/// Check a request to a server without tokens.
///
/// # Errors
/// The answer to send instead.
pub fn check(gate: &Gate, request: &Extensions) -> Result<(), ApiError> {
    if admits(gate, request) { Ok(()) } else { Err(refuse(gate, client(request))) }
}

/// The answer of a server without tokens to a client that it does not trust.
pub fn refuse(gate: &Gate, client: ClientAddress) -> ApiError {
    ApiError::sentence(StatusCode::FORBIDDEN, gate.refuse(client)).with_code(Code::Untrusted)
}

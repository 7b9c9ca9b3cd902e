//! What browsers are told about the pages of a web UI.

use axum::response::Response;
use http::{HeaderName, HeaderValue};

/// What a page of the UI may do: run its own scripts and styles, and talk to the node from which it came. Text never becomes
/// markup or a script.
const POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self' data:; \
    connect-src 'self'; form-action 'self'; base-uri 'none'; frame-ancestors 'none'; \
    require-trusted-types-for 'script'; trusted-types 'none'";

/// Add the headers that every answer below `/ui/` has.
pub fn protect(response: &mut Response) {
    for (name, value) in [
        ("content-security-policy", POLICY),
        ("x-content-type-options", "nosniff"),
        ("referrer-policy", "no-referrer"),
    ] {
        response.headers_mut().insert(HeaderName::from_static(name), HeaderValue::from_static(value));
    }
}

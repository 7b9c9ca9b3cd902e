//! Signing in to the page with a token.
//!
//! The cookie carries the sealed token, so any node of the mesh knows it, and a token that is taken back ends at once.
//! Nodes remember only the sessions that were ended. Scripts cannot read it, and other sites' pages cannot have it sent.

use axum::response::{IntoResponse, Response};
use bruit_http::reply::{self, ApiError};
use bruit_layers::Layered;
use http::header::SET_COOKIE;

use crate::http::call::Call;

/// Longest token, in bytes: a browser keeps no cookie of more than 4096 characters.
const TOKEN_MAX: usize = 2900;

/// `POST /ui/login` with the token as its body. It ends the session that the browser had.
pub(in crate::http) async fn login(call: Call) -> reply::Answer {
    let token = call.body(TOKEN_MAX, &ApiError::too_large("TOKEN_TOO_LONG")).await?;
    let Some(guard) = call.state.front.guard() else { return Ok(reply::empty()) };
    let token = token.trim_ascii();
    let grant = guard.knows(&call.request, token).await?;
    guard.end_session(&call.request).await?;
    tracing::debug!(identity = grant.identity, "signed in to the web UI");
    let cookie = guard.cookies.keep(token).ok_or_else(ApiError::internal)?;
    let secure = if call.request.extensions.get::<Layered>().is_some() { "; Secure" } else { "" };
    Ok(with_cookie(cookie + secure))
}

/// `POST /ui/logout`
pub(in crate::http) async fn logout(Call { state, request, .. }: Call) -> reply::Answer {
    let Some(guard) = state.front.guard() else { return Ok(reply::empty()) };
    guard.end_session(&request).await?;
    Ok(with_cookie(guard.cookies.forget()))
}

fn with_cookie(cookie: String) -> Response {
    ([(SET_COOKIE, cookie)], reply::empty()).into_response()
}

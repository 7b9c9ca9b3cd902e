//! The page below `/nsq/`, for clusters with classic nsqds. It borrows the web UI's style and DOM library.

use axum::response::{IntoResponse, Response};
use bruit_http::page::protect;
use http::{
    StatusCode,
    header::{CACHE_CONTROL, CONTENT_TYPE},
};

pub(crate) fn file(name: &str) -> Response {
    let (kind, content) = match name {
        "" => ("text/html", include_str!("page/index.html")),
        "app.js" => ("text/javascript", include_str!("page/app.js")),
        "dom.js" => ("text/javascript", include_str!("../../rest/src/http/ui/page/dom.js")),
        "ui.css" => (
            "text/css",
            concat!(
                include_str!("../../rest/src/http/ui/page/theme.css"),
                include_str!("../../rest/src/http/ui/page/ui.css")
            ),
        ),
        _ => return StatusCode::NOT_FOUND.into_response(),
    };
    let mut response = ([(CONTENT_TYPE, kind), (CACHE_CONTROL, "no-store")], content).into_response();
    protect(&mut response);
    response
}

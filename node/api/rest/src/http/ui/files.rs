//! The files of the page, out of the binary.
//!
//! The page itself is never cached. Its other files lie in a folder named after the hash of all of them, so they are cached for
//! good. There are two: a browser needs longer for twenty small scripts than for one, so the modules are joined.

use std::{fmt::Write as _, sync::LazyLock};

use axum::response::{IntoResponse, Response};
use bruit_http::reply::ApiError;
use http::{
    StatusCode,
    header::{CACHE_CONTROL, CONTENT_TYPE, LOCATION},
};
use ring::digest;

use crate::http::call::Call;

macro_rules! files {
    ($($name:literal),+ $(,)?) => { [$(($name, include_str!(concat!("page/", $name)))),+] };
}

const INDEX: &str = include_str!("page/index.html");
const STYLE: &str =
    concat!(include_str!("page/theme.css"), include_str!("page/ui.css"), include_str!("page/drawings.css"));
/// Each comes after those that it imports.
static MODULES: [(&str, &str); 30] = files![
    "dom.js",
    "live.js",
    "format.js",
    "parts.js",
    "confirm.js",
    "losses.js",
    "dialogs.js",
    "chart.js",
    "history.js",
    "messages.js",
    "tail.js",
    "map/model.js",
    "map/layout.js",
    "map/map.js",
    "flow.js",
    "session.js",
    "screens/activity.js",
    "screens/overview.js",
    "screens/routes.js",
    "screens/policies.js",
    "screens/topic.js",
    "screens/channel.js",
    "screens/clients.js",
    "screens/dead_letters.js",
    "screens/find.js",
    "screens/mesh.js",
    "screens/node.js",
    "screens/topics.js",
    "screens/wall.js",
    "app.js",
];

/// The page, with the folder of its files in place of `FILES`.
static PAGE: LazyLock<String> = LazyLock::new(|| INDEX.replace("FILES", &FOLDER));

/// All modules as one.
static SCRIPT: LazyLock<String> = LazyLock::new(|| {
    MODULES
        .iter()
        .fold("const modules = {}\n".to_owned(), |script, (name, text)| script + &joined(name, text))
});

static FOLDER: LazyLock<String> = LazyLock::new(|| {
    let mut hash = digest::Context::new(&digest::SHA256);
    hash.update(STYLE.as_bytes());
    hash.update(SCRIPT.as_bytes());
    bruit_gossip::hex::encode(&hash.finish().as_ref()[..8])
});

/// `GET /ui/`
pub(in crate::http) async fn page(_: Call) -> Response {
    answer("text/html", PAGE.as_str(), "no-store")
}

/// `GET /ui/HASH/FILE`
pub(in crate::http) async fn file(call: Call) -> Response {
    let path = call.request.uri.path().strip_prefix("/ui/").and_then(|path| path.split_once('/'));
    let Some((folder, name)) = path else { return ApiError::absent("NOT_FOUND").into_response() };
    let (kind, content) = match name {
        "ui.css" => ("text/css", STYLE),
        "app.js" => ("text/javascript", SCRIPT.as_str()),
        _ => return ApiError::absent("NOT_FOUND").into_response(),
    };
    // Behind a proxy, the page may come from a node of another version. Its files must not be kept under that name.
    let cache = if folder == *FOLDER { "public, max-age=31536000, immutable" } else { "no-store" };
    answer(kind, content, cache)
}

/// A module as a function of its own, which leaves what it exports in `modules`.
fn joined(name: &str, text: &str) -> String {
    let (mut body, mut exports) = (String::new(), Vec::new());
    for line in text.lines() {
        let import = line.strip_prefix("import ").and_then(|line| line.split_once(" from "));
        // Writing to a string cannot fail.
        let _ = if let Some((names, from)) = import {
            writeln!(body, "const {} = modules.{}", names.replace(" as ", ": "), stem(from))
        } else if let Some(line) = line.strip_prefix("export ") {
            let name = line.trim_start_matches("async ").split([' ', '(']).nth(1);
            exports.extend(name);
            writeln!(body, "{line}")
        } else {
            writeln!(body, "{line}")
        };
    }
    format!("modules.{} = (() => {{\n{body}return {{ {} }}\n}})()\n", stem(name), exports.join(", "))
}

/// `chart` for `'../chart.js'`.
fn stem(path: &str) -> &str {
    let name = path.rsplit('/').next().unwrap_or_default();
    name.split('.').next().unwrap_or_default()
}

fn answer(kind: &str, content: &'static str, cache: &'static str) -> Response {
    let headers = [(CONTENT_TYPE, &*format!("{kind}; charset=utf-8")), (CACHE_CONTROL, cache)];
    (headers, content).into_response()
}

/// Lead a browser from the address of the node to the page. The URL is relative, since a proxy may serve the node below a path.
pub(in crate::http) fn lead() -> Response {
    (StatusCode::FOUND, [(LOCATION, "ui/")]).into_response()
}

#[cfg(test)]
mod tests {

    use super::*;

    #[tokio::test]
    async fn the_page_names_the_folder_of_its_files_and_every_import_is_there() {
        let (_, page) = crate::http::fixture::Fixture::start().await.read("/ui/").await;
        assert!(page.contains(&format!("{}/app.js", *FOLDER)) && !page.contains("FILES"), "{page}");
        let mut exported: Vec<String> = Vec::new();
        for (name, text) in MODULES {
            for (names, from) in
                text.lines().filter_map(|line| line.strip_prefix("import ")?.split_once(" from "))
            {
                for one in names.trim_matches(['{', '}', ' ']).split(", ") {
                    let one = one.split(" as ").next().unwrap_or_default();
                    let wanted = format!("{}.{one}", stem(from));
                    assert!(
                        exported.contains(&wanted),
                        "{name} imports {wanted}, which no module before it exports"
                    );
                }
            }
            let joined = joined(name, text);
            assert!(!joined.contains("\nimport ") && !joined.contains("\nexport "), "{joined}");
            let exports = joined.rsplit("return { ").next().and_then(|rest| rest.split(" }").next());
            exported
                .extend(exports.unwrap_or_default().split(", ").map(|one| format!("{}.{one}", stem(name))));
        }
    }
}

//! Which build this is: the version and, if the binary knows them, the commit and its date.

use std::sync::OnceLock;

use jiff::Timestamp;

const VERSION: &str = env!("CARGO_PKG_VERSION");

/// The commit, and when it was made.
static SOURCE: OnceLock<(Option<&'static str>, Option<&'static str>)> = OnceLock::new();

/// Note what the binary knows of its source.
pub fn built_from(commit: Option<&'static str>, seconds: Option<&'static str>) {
    SOURCE.get_or_init(|| (commit.filter(|commit| !commit.is_empty()), seconds));
}

fn source() -> (Option<&'static str>, Option<&'static str>) {
    SOURCE.get().copied().unwrap_or_default()
}

/// `1.2.3 (1a2b3c4d5e6f 2026-11-21)`, or the version alone.
pub fn long() -> &'static str {
    static LONG: OnceLock<String> = OnceLock::new();
    LONG.get_or_init(|| describe(VERSION, source()))
}

/// `1.2.3+1a2b3c4d5e6f`, as a node tells other nodes, or the version alone.
pub fn announced() -> String {
    source().0.map_or_else(|| VERSION.to_owned(), |commit| format!("{VERSION}+{commit}"))
}

fn describe(version: &str, (commit, seconds): (Option<&str>, Option<&str>)) -> String {
    let date = seconds.and_then(|seconds| Timestamp::from_second(seconds.parse().ok()?).ok());
    let date = date.map(|date| date.strftime("%Y-%m-%d").to_string());
    let source: Vec<&str> = commit.into_iter().chain(date.as_deref()).collect();
    if source.is_empty() { version.to_owned() } else { format!("{version} ({})", source.join(" ")) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_version_names_what_is_known_of_the_source() {
        for (commit, seconds, expected) in [
            (None, None, "1.2.3"),
            (None, Some("soon"), "1.2.3"),
            (Some("1a2b3c"), None, "1.2.3 (1a2b3c)"),
            (Some("1a2b3c"), Some("1795242404"), "1.2.3 (1a2b3c 2026-11-21)"),
        ] {
            assert_eq!(describe("1.2.3", (commit, seconds)), expected);
        }
    }

    #[test]
    fn a_node_announces_its_commit() {
        built_from(Some("1a2b3c"), None);
        assert_eq!(announced(), format!("{VERSION}+1a2b3c"));
    }
}

//! The pages of the manual, and their index.

/// It says in which group each page is, and what it is about.
const INDEX: &str = include_str!("../../../../manual/README.md");

/// That of the longest name, so that lists of pages have columns.
pub(super) const NAME_WIDTH: usize = 23;

pub(super) struct Page {
    pub(super) name: &'static str,
    pub(super) text: &'static str,
}

/// It lies at the top of the repository, so links between it and the other pages have a folder.
pub(super) const CHANGELOG: Page =
    Page { name: "changelog", text: include_str!("../../../../../CHANGELOG.md") };

macro_rules! pages {
    ($($name:literal),* $(,)?) => {
        &[$(Page { name: $name, text: include_str!(concat!("../../../../manual/", $name, ".md")) },)* CHANGELOG]
    };
}

/// In the order of the index.
pub(super) const PAGES: &[Page] = pages![
    "how-it-works",
    "tutorial",
    "concepts",
    "guarantees",
    "choosing",
    "installing",
    "nsq",
    "deploying",
    "consuming",
    "broadcast",
    "tools",
    "mesh",
    "replication",
    "sizing",
    "operating",
    "upgrading",
    "backups",
    "chaos",
    "simulating",
    "sidecars",
    "pull",
    "push",
    "buffering",
    "kubernetes",
    "service-accounts",
    "python",
    "typescript",
    "rust",
    "django",
    "rabbitmq",
    "celery",
    "sqs",
    "recipes",
    "changes",
    "policies",
    "retries",
    "dead-letters",
    "scheduling",
    "headers",
    "ordering",
    "filtering",
    "rate-limits",
    "routes",
    "history",
    "reading",
    "troubleshooting",
    "ui",
    "finding",
    "metrics",
    "event-log",
    "memory",
    "security",
    "permissions",
    "rotating",
    "quotas",
    "settings",
    "http",
    "errors",
    "protocol",
    "clients",
    "plans",
    "reports",
    "limits",
    "mesh-reference",
    "replication-reference",
    "operating-reference",
    "changes-reference",
    "policies-reference",
    "topics-reference",
    "delivery-reference",
    "compatibility-reference",
    "sidecars-reference",
    "buffering-reference",
    "kubernetes-reference",
    "security-reference",
];

pub(super) fn page_named(name: &str) -> Option<&'static Page> {
    // As links have it, which a pipe gets unchanged.
    let name = linked_name(name).unwrap_or(name);
    PAGES.iter().find(|page| page.name == name)
}

/// The name of the page that a link to this file leads to.
pub(super) fn linked_name(file: &str) -> Option<&str> {
    match file.trim_start_matches("node/manual/").strip_suffix(".md")? {
        "CHANGELOG" | "../../CHANGELOG" => Some(CHANGELOG.name),
        "README" => None,
        name => (!name.contains('/')).then_some(name),
    }
}

/// The pages of the reference that a guide links to, which have its rare cases.
pub(super) fn references_of(guide: &Page) -> impl Iterator<Item = &'static Page> {
    let files = guide.text.split("](").skip(1).filter_map(|rest| rest.split([')', '#']).next());
    files.filter_map(page_named).filter(|page| is_reference(page))
}

/// Whether the index lists a page after the guides.
pub(super) fn is_reference(page: &Page) -> bool {
    let group = INDEX.lines().skip_while(|line| !line.starts_with("## Reference"));
    group.filter_map(entry).any(|(name, _)| name == page.name)
}

/// The name of a page and what it is about, if a line of the index lists one.
fn entry(line: &str) -> Option<(&str, &str)> {
    let (name, rest) = line.strip_prefix("- [")?.split_once(']')?;
    Some((name, rest.split_once(": ")?.1))
}

/// What the index says that a page is about.
pub(super) fn about(page: &Page) -> &'static str {
    INDEX.lines().filter_map(entry).find(|(name, _)| *name == page.name).map_or("", |(_, about)| about)
}

/// The list of pages, for the end of `bruit --help`.
pub(crate) fn contents() -> String {
    let mut text = "Manual, `bruit help PAGE`; `bruit help QUESTION` searches it.\n".to_owned();
    for line in INDEX.lines() {
        text.extend(line.strip_prefix("## ").map(|group| format!("\n{group}:\n")));
        text.extend(entry(line).map(|(name, about)| format!("  {name:<NAME_WIDTH$} {about}\n")));
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_index_lists_every_page() {
        let listed = Vec::from_iter(INDEX.lines().filter_map(entry).map(|(name, _)| name));
        assert_eq!(listed, Vec::from_iter(PAGES.iter().map(|page| page.name)));
    }
}

//! A page, cut at its headings. Pure.

use super::{
    pages::{Page, page_named},
    vocabulary::words,
};

/// A heading with the text up to the next one.
#[derive(Clone, Copy)]
pub(super) struct Section {
    pub(super) page: &'static Page,
    pub(super) heading: &'static str,
    /// 1 for the page's title.
    pub(super) level: usize,
    /// With the heading's line.
    pub(super) text: &'static str,
}

/// A link to a section of the manual.
pub(super) struct Link {
    pub(super) label: &'static str,
    pub(super) target: Address,
}

/// A page's name, and the letters and digits of a heading. A page's title has none.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Address(&'static str, String);

impl Section {
    /// Case and punctuation do not matter, so a link's anchor will do.
    pub(super) fn is_named(&self, heading: &str) -> bool {
        words(self.heading).concat() == words(heading).concat()
    }

    pub(super) fn address(&self) -> Address {
        Address(self.page.name, if self.level == 1 { String::new() } else { words(self.heading).concat() })
    }

    pub(super) fn links(self) -> impl Iterator<Item = Link> {
        self.text.split('[').skip(1).filter_map(move |rest| {
            let (label, rest) = rest.split_once("](")?;
            let (target, _) = rest.split_once(')')?;
            let (file, anchor) = target.split_once('#').unwrap_or((target, ""));
            let page = if file.is_empty() { self.page } else { page_named(file)? };
            Some(Link { label, target: Address(page.name, words(anchor).concat()) })
        })
    }
}

pub(super) fn sections(page: &'static Page) -> Vec<Section> {
    let mut headings = Vec::new();
    let (mut offset, mut is_code) = (0, false);
    for line in page.text.split_inclusive('\n') {
        is_code ^= line.starts_with("```");
        if !is_code && line.starts_with('#') {
            headings.push((offset, line));
        }
        offset += line.len();
    }

    let ends = headings.iter().skip(1).map(|(start, _)| *start).chain([page.text.len()]);
    let section = |(&(start, line), end): (&(usize, &'static str), usize)| {
        let heading = line.trim_start_matches('#');
        Section {
            page,
            heading: heading.trim(),
            level: line.len() - heading.len(),
            text: &page.text[start..end],
        }
    };
    headings.iter().zip(ends).map(section).collect()
}

/// The text under a heading, with its subsections. The first words will do, if no other heading begins with them.
pub(super) fn under_heading(page: &'static Page, heading: &str) -> Option<String> {
    let (all, wanted) = (sections(page), words(heading));
    let exact = all.iter().position(|section| section.is_named(heading));
    let begun = Vec::from_iter((0..all.len()).filter(|at| words(all[*at].heading).starts_with(&wanted)));
    let start = exact.or_else(|| (begun.len() == 1).then(|| begun[0]))?;

    let (first, rest) = all[start..].split_first()?;
    let inner = rest.iter().take_while(|section| section.level > first.level);
    Some([first].into_iter().chain(inner).map(|section| section.text).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    static PAGE: Page = Page {
        name: "p",
        text: "# Title\n## A node's `id`\n```sh\n# comment\n```\n### Inner\ntext\n## Next\n",
    };

    #[test]
    fn a_comment_in_code_is_no_heading() {
        let found = Vec::from_iter(sections(&PAGE).iter().map(|section| (section.level, section.heading)));
        assert_eq!(found, [(1, "Title"), (2, "A node's `id`"), (3, "Inner"), (2, "Next")]);
    }

    #[test]
    fn a_link_has_the_address_of_its_section() {
        static LINKS: Page = Page {
            name: "p",
            text: "# Title\n[node] [near](#a-nodes-id), [far](mesh.md), [out](https://nsq.io)\n## A node's `id`\n",
        };
        let (here, mesh) = (sections(&LINKS), sections(page_named("mesh").unwrap()));
        let found = Vec::from_iter(here[0].links().map(|link| (link.label, link.target)));
        assert_eq!(found, [("near", here[1].address()), ("far", mesh[0].address())]);
    }

    #[test]
    fn a_heading_has_its_subsections() {
        let text = under_heading(&PAGE, "a-nodes-id").unwrap();
        assert!(text.starts_with("## A node") && text.ends_with("### Inner\ntext\n"), "{text}");
        assert_eq!(under_heading(&PAGE, "a node"), Some(text));
        assert_eq!(under_heading(&PAGE, "title").unwrap(), PAGE.text);
        assert_eq!(under_heading(&PAGE, "comment"), None);
    }
}

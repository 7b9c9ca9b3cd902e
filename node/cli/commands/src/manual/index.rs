//! Which terms each section of the manual has, and how much each says about it. Pure.
//!
//! The index is built for each search. That is quick enough for a person, and it cannot differ from the pages.

use std::collections::BTreeMap;

use super::{
    layout::without_links,
    pages::{PAGES, about},
    sections::{Section, sections},
    vocabulary::{Term, names, stem, stop_words, words},
};

/// BM25's `k1`: how soon repeats of a term stop adding to the score.
const SATURATION: f64 = 1.2;
/// BM25's `b`: how much a long section's terms are discounted.
const LENGTH_DISCOUNT: f64 = 0.6;
/// What a term adds if it is in the heading, and in what the manual's index says of the page. Once in the text adds about 1.
const IN_HEADING: f64 = 1.0;
const IN_SUBJECT: f64 = 0.5;

pub(super) struct Index {
    pub(super) entries: Vec<Entry>,
    /// Every word of the manual with its stem. Stop words have none.
    stems: BTreeMap<String, Option<Term>>,
    mean_length: f64,
}

pub(super) struct Entry {
    pub(super) section: Section,
    /// The lines below the heading. Each is a paragraph, a list's item, a table's row or a line of code.
    pub(super) lines: Vec<Line>,
    heading: Terms,
    subject: Terms,
    /// In words.
    length: usize,
}

pub(super) struct Line {
    pub(super) text: String,
    pub(super) terms: Terms,
}

/// The terms of a text in their order, each between spaces, so that a phrase is found like a word.
pub(super) struct Terms(String);

impl Terms {
    pub(super) fn count(&self, term: &str) -> usize {
        let is_whole = |at: usize| self.0[..at].ends_with(' ') && self.0[at + term.len()..].starts_with(' ');
        self.0.match_indices(term).filter(|(at, _)| is_whole(*at)).count()
    }

    pub(super) fn has(&self, term: &str) -> bool {
        self.count(term) > 0
    }
}

impl Index {
    pub(super) fn new() -> Self {
        let stems = stop_words().map(|word| (word.to_owned(), None)).collect();
        let mut index = Self { entries: Vec::new(), stems, mean_length: 0.0 };
        PAGES.iter().flat_map(sections).for_each(|section| index.add(section));
        let length: usize = index.entries.iter().map(|entry| entry.length).sum();
        index.mean_length = length as f64 / index.entries.len() as f64;
        index
    }

    fn add(&mut self, section: Section) {
        // A table's head would make an excerpt that says nothing.
        let following = section.text.lines().skip(2).chain([""]);
        let lines = section.text.lines().skip(1).zip(following).filter(|(_, next)| !next.starts_with("|-"));
        let is_markup =
            |line: &str| line.is_empty() || ["<!--", "|-", "```"].iter().any(|it| line.starts_with(it));
        let lines = lines.map(|(line, _)| line).filter(|line| !is_markup(line));
        let lines = lines.map(without_links).map(|text| Line { terms: self.terms(&text), text }).collect();
        let heading = self.terms(section.heading);
        let subject = self.terms(&format!("{} {}", section.page.name, about(section.page)));
        let length = section.text.split_ascii_whitespace().count();
        self.entries.push(Entry { section, lines, heading, subject, length });
    }

    fn terms(&mut self, text: &str) -> Terms {
        let mut terms = String::from(" ");
        for word in words(text) {
            if let Some(stem) = self.stems.entry(word).or_insert_with_key(|word| Some(stem(word))) {
                terms.extend([stem, " "]);
            }
        }
        names(text).for_each(|name| terms.extend([&name, " "]));
        Terms(terms)
    }

    /// Every word of the manual but the stop words, with its stem.
    pub(super) fn vocabulary(&self) -> impl Iterator<Item = (&str, &Term)> {
        self.stems.iter().filter_map(|(word, stem)| Some((word.as_str(), stem.as_ref()?)))
    }

    /// How much it means to find a term: BM25's inverse document frequency. `None` if the manual lacks it.
    pub(super) fn rarity(&self, term: &str) -> Option<f64> {
        let has_it =
            |entry: &&Entry| entry.heading.has(term) || entry.lines.iter().any(|line| line.terms.has(term));
        let with = self.entries.iter().filter(has_it).count() as f64;
        let without = self.entries.len() as f64 - with;
        (with > 0.0).then(|| ((without + 0.5) / (with + 0.5)).ln_1p())
    }

    /// How much a section is about a term.
    pub(super) fn prominence(&self, entry: &Entry, term: &str) -> f64 {
        let count = entry.lines.iter().map(|line| line.terms.count(term)).sum::<usize>() as f64;
        let length = 1.0 - LENGTH_DISCOUNT + LENGTH_DISCOUNT * entry.length as f64 / self.mean_length;
        let in_text = count * (SATURATION + 1.0) / (count + SATURATION * length);
        in_text
            + IN_HEADING * f64::from(entry.heading.has(term))
            + IN_SUBJECT * f64::from(entry.subject.has(term))
    }
}

//! Which terms each section of the manual has, and how much each says about it. Pure.
//!
//! The index is built for each search. That is quick enough for a person, and it cannot differ from the pages.

use std::collections::BTreeMap;

use super::{
    layout::without_links,
    pages::{PAGES, about},
    sections::{Address, Section, sections},
    vocabulary::{Term, names, stem, stop_words, words},
};

/// BM25's `k1`: how soon repeats of a term stop adding to the score.
const SATURATION: f64 = 1.2;
/// BM25's `b`: how much a long section's terms are discounted.
const LENGTH_DISCOUNT: f64 = 0.6;
/// The share that a term loses in a link's label, which is about another section.
const LINK_DISCOUNT: f64 = 0.6;

/// What a term adds for each place that has it. Once in the text adds about 1.
const IN_HEADING: f64 = 1.3;
const IN_FIRST_LINE: f64 = 0.3;
const IN_SUBJECT: f64 = 1.0;
const IN_LINKS_HERE: f64 = 0.5;
/// Added wherever the term is, so that having all words of a question beats repeating one.
const ANYWHERE: f64 = 0.9;

pub(super) struct Index {
    pub(super) entries: Vec<Entry>,
    /// Every word of the manual.
    words: BTreeMap<String, Word>,
    mean_length: f64,
}

struct Word {
    stem: Term,
    is_stop_word: bool,
}

pub(super) struct Entry {
    pub(super) section: Section,
    /// The lines below the heading. Each is a paragraph, a list's item, a table's row or a line of code.
    pub(super) lines: Vec<Line>,
    pub(super) heading: Terms,
    /// The heading and the first line, with their stop words.
    pub(super) opening: Terms,
    /// All lines together.
    text: Terms,
    /// The page's name, and what the manual's index says of it.
    subject: Terms,
    /// The labels of the links that lead to this section, and of those in it.
    links_here: Terms,
    links_away: Terms,
    /// In words.
    length: usize,
}

pub(super) struct Line {
    pub(super) text: String,
    pub(super) terms: Terms,
}

/// The terms of a text in their order, each between spaces, so that a phrase is found like a word.
#[derive(Clone)]
pub(super) struct Terms(String);

impl Terms {
    pub(super) fn count(&self, term: &str) -> usize {
        // Most texts lack the term, and this says so much sooner than a search for its places.
        if !self.0.contains(term) {
            return 0;
        }
        let is_whole = |at: usize| self.0[..at].ends_with(' ') && self.0[at + term.len()..].starts_with(' ');
        self.0.match_indices(term).filter(|(at, _)| is_whole(*at)).count()
    }

    pub(super) fn has(&self, term: &str) -> bool {
        self.count(term) > 0
    }

    /// The share of these terms that meet a condition.
    pub(super) fn share(&self, condition: impl Fn(&str) -> bool) -> f64 {
        let all = self.0.split_whitespace();
        all.clone().filter(|term| condition(term)).count() as f64 / all.count().max(1) as f64
    }
}

impl Index {
    pub(super) fn new() -> Self {
        let words = stop_words().map(|word| (word.to_owned(), Word { stem: stem(word), is_stop_word: true }));
        let mut index = Self { entries: Vec::new(), words: words.collect(), mean_length: 0.0 };

        let all = Vec::from_iter(PAGES.iter().flat_map(sections));
        let mut labels = BTreeMap::<Address, String>::new();
        for link in all.iter().flat_map(|section| section.links()) {
            labels.entry(link.target).or_default().extend([link.label, " "]);
        }
        for page in all.chunk_by(|a, b| a.page.name == b.page.name) {
            let subject = index.terms(&format!("{} {}", page[0].page.name, about(page[0].page)));
            for section in page {
                let links_here = index.terms(&labels.remove(&section.address()).unwrap_or_default());
                index.add(*section, subject.clone(), links_here);
            }
        }

        let length: usize = index.entries.iter().map(|entry| entry.length).sum();
        index.mean_length = length as f64 / index.entries.len() as f64;
        index
    }

    fn add(&mut self, section: Section, subject: Terms, links_here: Terms) {
        // A table's head would make an excerpt that says nothing.
        let following = section.text.lines().skip(2).chain([""]);
        let lines = section.text.lines().skip(1).zip(following).filter(|(_, next)| !next.starts_with("|-"));
        let is_markup =
            |line: &str| line.is_empty() || ["<!--", "|-", "```"].iter().any(|it| line.starts_with(it));
        let lines = lines.map(|(line, _)| line).filter(|line| !is_markup(line));
        let lines =
            Vec::from_iter(lines.map(without_links).map(|text| Line { terms: self.terms(&text), text }));

        let first_line = lines.first().map_or("", |line| &line.text);
        let entry = Entry {
            section,
            heading: self.terms(section.heading),
            opening: self.terms_of(&format!("{} {first_line}", section.heading), |_| true),
            text: Terms(lines.iter().map(|line| line.terms.0.as_str()).collect()),
            subject,
            links_here,
            links_away: self.terms(&String::from_iter(section.links().flat_map(|link| [link.label, " "]))),
            length: section.text.split_ascii_whitespace().count(),
            lines,
        };
        self.entries.push(entry);
    }

    fn terms(&mut self, text: &str) -> Terms {
        self.terms_of(text, |word| !word.is_stop_word)
    }

    fn terms_of(&mut self, text: &str, counts: impl Fn(&Word) -> bool) -> Terms {
        let mut terms = String::from(" ");
        for word in words(text) {
            let word = self
                .words
                .entry(word)
                .or_insert_with_key(|word| Word { stem: stem(word), is_stop_word: false });
            if counts(word) {
                terms.extend([&word.stem, " "]);
            }
        }
        for parted in text.split_ascii_whitespace().filter(|it| it.bytes().any(|c| c == b'-' || c == b'_')) {
            names(parted).for_each(|name| terms.extend([&name, " "]));
        }
        Terms(terms)
    }

    /// Every word of the manual but the stop words, with its stem.
    pub(super) fn vocabulary(&self) -> impl Iterator<Item = (&str, &Term)> {
        self.words
            .iter()
            .filter(|(_, word)| !word.is_stop_word)
            .map(|(text, word)| (text.as_str(), &word.stem))
    }

    /// How much it means to find a term: BM25's inverse document frequency. `None` if the manual lacks it.
    pub(super) fn rarity(&self, term: &str) -> Option<f64> {
        self.rarity_of(|entry| entry.heading.has(term) || entry.text.has(term))
    }

    /// The same for anything else that a section can have.
    pub(super) fn rarity_of(&self, has_it: impl Fn(&Entry) -> bool) -> Option<f64> {
        let with = self.entries.iter().filter(|entry| has_it(entry)).count() as f64;
        let without = self.entries.len() as f64 - with;
        (with > 0.0).then(|| ((without + 0.5) / (with + 0.5)).ln_1p())
    }

    /// How much a section is about a term.
    pub(super) fn prominence(&self, entry: &Entry, term: &str) -> f64 {
        let count = entry.text.count(term);
        let count = count as f64 - LINK_DISCOUNT * entry.links_away.count(term).min(count) as f64;
        let length = 1.0 - LENGTH_DISCOUNT + LENGTH_DISCOUNT * entry.length as f64 / self.mean_length;
        let in_text = count * (SATURATION + 1.0) / (count + SATURATION * length);

        let sum = in_text
            + IN_HEADING * f64::from(entry.heading.has(term))
            + IN_FIRST_LINE * f64::from(entry.lines.first().is_some_and(|line| line.terms.has(term)))
            + IN_SUBJECT * f64::from(entry.subject.has(term))
            + IN_LINKS_HERE * f64::from(entry.links_here.has(term));
        sum + ANYWHERE * f64::from(sum > 0.0)
    }
}

//! Ranks the sections of the manual for a question. Pure.
//!
//! A question is turned into clues: its words, its pairs of neighbouring words, and names such as `max-attempts`. A section
//! need not have all of them. It scores for each one that it has, by BM25, and again for those that its best line has
//! together: the answer is often one row of a long table. It gains if its heading has nothing but the question's words, and
//! if it opens as the question is worded. Guides come before the reference.
//!
//! History comes last, unless the question is about a release.

use std::collections::BTreeMap;

use super::{
    index::{Entry, Index, Terms},
    pages::{CHANGELOG, PAGES, Page, is_reference, page_named},
    sections::Section,
    vocabulary::{
        AMBIGUOUS, PHRASES, SPECIAL_PAGES, SUBJECTS, Term, names, stem, stems, stop_words, synonyms, words,
    },
};

/// Most sections that a search lists.
const HITS_MAX: usize = 8;
/// A section is left out if it has less than this share of the best score.
const SCORE_SHARE_MIN: f64 = 0.4;
/// Each word takes a pass over the manual, and somebody may paste a log.
const WORDS_MAX: usize = 60;
/// Shorter words have too many neighbours to guess what was meant.
const TYPO_LETTERS_MIN: usize = 6;
const PREFIX_LETTERS_MIN: usize = 3;
/// How the name ends of a page that has a guide's exact rules and rare cases.
const RARE_CASES: &str = "-reference";

/// Weights beside that of a word as it was typed, which is 1.
const SYNONYM: f64 = 0.8;
const WHOLE_NAME: f64 = 2.0;
const PAIR: f64 = 0.25;
const IN_ONE_LINE: f64 = 0.25;
const WHOLE_HEADING: f64 = 0.5;
const SAME_WORDING: f64 = 0.55;
/// Added to the sections of a page if the question has another name for its subject. That is as much as a rare word adds.
const ON_SUBJECT: f64 = 6.0;
/// The share of its score that a page for another kind of reader keeps.
const FOR_OTHERS: f64 = 0.7;
/// The same for a page of the reference, and for one of rare cases.
const FOR_REFERENCE: f64 = 0.85;
const FOR_RARE_CASES: f64 = 0.75;

pub(super) struct Found {
    /// The best comes first.
    pub(super) hits: Vec<Hit>,
    /// The words of the question that did not count, because the manual has nothing like them.
    pub(super) unknown: Vec<String>,
}

pub(super) struct Hit {
    pub(super) section: Section,
    /// The line that matches best, as Markdown without links.
    pub(super) excerpt: String,
    score: f64,
}

/// The terms that can stand for one part of a question, each with its weight. Only the best match counts.
struct Clue(Vec<(Term, f64)>);

impl Clue {
    fn new(index: &Index, terms: impl IntoIterator<Item = (Term, f64)>) -> Self {
        let weighed = |(term, weight): (Term, f64)| index.rarity(&term).map(|rarity| (term, weight * rarity));
        Self(terms.into_iter().filter_map(weighed).collect())
    }

    fn of_word(index: &Index, word: &str) -> Self {
        let term = stem(word);
        let mut clue = Self::new(index, synonyms(&term).map(|other| (other, SYNONYM)));
        // "Server" is rare in the manual only because it says "node", so that word is no strong clue.
        let usual = clue.0.iter().map(|(_, weight)| *weight).fold(f64::INFINITY, f64::min);
        clue.0.extend(index.rarity(&term).map(|rarity| (term, rarity.midpoint(rarity.min(usual)))));
        clue
    }

    fn has(&self, term: &str) -> bool {
        self.0.iter().any(|(own, _)| own == term)
    }

    fn score(&self, presence: impl Fn(&str) -> f64) -> f64 {
        self.0.iter().map(|(term, weight)| weight * presence(term)).fold(0.0, f64::max)
    }
}

/// The page whose subject has just this name.
pub(super) fn page_about(subject: &str) -> Option<&'static Page> {
    let wanted = stems(subject);
    PAGES.iter().find(|page| other_names(page).chain([page.name]).any(|name| stems(name) == wanted))
}

/// The overview, if a question has no subject but bruit itself. That name is on every page, so a search ignores it.
pub(super) fn overview_for(question: &str) -> Option<&'static Page> {
    let typed = words(question);
    let is_general = typed.iter().any(|word| word == "bruit") && typed.iter().all(|word| is_stop_word(word));
    is_general.then(|| page_named("how-it-works"))?
}

fn other_names(page: &Page) -> impl Iterator<Item = &'static str> {
    SUBJECTS.iter().filter(|(name, _)| *name == page.name).flat_map(|(_, all)| all.split(", "))
}

pub(super) fn search(index: &Index, question: &str) -> Found {
    let typed =
        Vec::from_iter(words(question).into_iter().take(WORDS_MAX).map(|word| corrected(index, word)));
    let asked = Vec::from_iter(typed.iter().filter(|word| !is_stop_word(word)).cloned());
    let unknown = asked.iter().filter(|word| !is_known(index, word)).cloned().collect();

    let mut clues = Vec::from_iter(asked.iter().map(|word| Clue::of_word(index, word)));
    let pairs = asked.windows(2).map(|pair| (stems(&pair.join(" ")).join(" "), PAIR));
    let whole_names = names(question).take(WORDS_MAX).map(|name| (name, WHOLE_NAME));
    clues.extend(pairs.chain(whole_names).map(|term| Clue::new(index, [term])));

    let wording = wording(index, &typed);
    let typed = stems(&typed.join(" "));
    for (_, ours) in
        PHRASES.iter().filter(|(phrases, _)| phrases.split(", ").any(|it| has_phrase(&typed, it)))
    {
        clues.push(Clue::new(
            index,
            ours.split(' ').map(|word| (names(word).next().unwrap_or_else(|| stem(word)), SYNONYM)),
        ));
    }

    let mut biases = BTreeMap::from_iter(PAGES.iter().map(|page| (page.name, Bias::of(page, &typed))));
    if names_a_release(question) {
        biases.insert(CHANGELOG.name, Bias::OnSubject);
    }
    let judge = |entry: &Entry| hit(index, entry, &clues, &wording, biases[entry.section.page.name]);
    let with_text = index.entries.iter().filter(|entry| !entry.lines.is_empty());
    let mut hits = Vec::from_iter(with_text.map(judge).filter(|hit| hit.score > 0.0));
    hits.sort_by(|a, b| b.score.total_cmp(&a.score));
    if !names_a_release(question) && !typed.contains(&stem(CHANGELOG.name)) {
        hits.sort_by_key(|hit| is_history(&hit.section));
    }
    let least = hits.first().map_or(0.0, |best| best.score * SCORE_SHARE_MIN);
    hits.retain(|hit| hit.score >= least);
    hits.truncate(HITS_MAX);
    Found { hits, unknown }
}

/// The pairs of neighbouring words that have a stop word. They tell "how many nodes" from "which node".
fn wording(index: &Index, typed: &[String]) -> Vec<Clue> {
    let clue = |pair: Term| {
        index.rarity_of(|entry| entry.opening.has(&pair)).map(|rarity| Clue(vec![(pair, rarity)]))
    };
    let pairs = typed.windows(2).filter(|pair| pair.iter().any(|word| is_stop_word(word)));
    pairs.map(|pair| stems(&pair.join(" ")).join(" ")).filter_map(clue).collect()
}

/// Whether a section is about one release, and so may describe what is no longer true.
fn is_history(section: &Section) -> bool {
    section.page.name == CHANGELOG.name || names_a_release(section.heading)
}

/// Whether a text has a version that the changelog lists, with or without its last number.
fn names_a_release(text: &str) -> bool {
    let numbers =
        text.split(|c: char| !c.is_ascii_digit() && c != '.').map(|number| number.trim_end_matches('.'));
    numbers
        .filter(|number| number.contains('.'))
        .any(|number| CHANGELOG.text.contains(&format!("\n## {number}")))
}

fn is_stop_word(word: &str) -> bool {
    stop_words().any(|stop| stop == word)
}

fn is_known(index: &Index, word: &str) -> bool {
    let term = stem(word);
    index.vocabulary().any(|(_, other)| *other == term)
        || synonyms(&term).next().is_some()
        || page_about(word).is_some()
}

/// For a word that the manual lacks, the most common one that begins like it, or differs by a slip of the finger.
fn corrected(index: &Index, word: String) -> String {
    if word.len() < PREFIX_LETTERS_MIN || is_stop_word(&word) || is_known(index, &word) {
        return word;
    }
    let is_slip = |other: &str| {
        word.len() >= TYPO_LETTERS_MIN
            && other.len().abs_diff(word.len()) <= 1
            && strsim::osa_distance(&word, other) == 1
    };
    let near = index.vocabulary().filter(|(other, _)| other.starts_with(&word) || is_slip(other));
    let best = near
        .filter_map(|(other, term)| Some((index.rarity(term)?, other)))
        .min_by(|a, b| a.0.total_cmp(&b.0));
    best.map_or(word, |(_, other)| other.to_owned())
}

fn has_phrase(typed: &[Term], phrase: &str) -> bool {
    let terms = stems(phrase);
    typed.windows(terms.len()).any(|part| part == terms)
}

/// What a question says about a page as a whole.
#[derive(Clone, Copy)]
enum Bias {
    /// It begins with the page's name, or has another name for its subject.
    OnSubject,
    /// The page is for one kind of reader, and nothing shows that such a reader asks.
    ForOthers,
    None,
}

impl Bias {
    fn of(page: &Page, typed: &[Term]) -> Self {
        let is_typed = |phrase: &str| has_phrase(typed, phrase);
        let guide = page.name.trim_end_matches(RARE_CASES);
        let signs = SPECIAL_PAGES.iter().find(|(name, _)| *name == guide).map(|(_, signs)| signs);
        if typed.starts_with(&stems(page.name))
            || other_names(page).filter(|name| !AMBIGUOUS.contains(name)).any(is_typed)
        {
            Self::OnSubject
        } else if signs.is_some_and(|signs| !signs.split(' ').any(is_typed)) {
            Self::ForOthers
        } else {
            Self::None
        }
    }

    fn apply(self, score: f64) -> f64 {
        match self {
            Self::OnSubject => score + ON_SUBJECT,
            Self::ForOthers => score * FOR_OTHERS,
            Self::None => score,
        }
    }
}

/// The share of its score that a page keeps, whatever the question. Most questions are about the common case.
fn standing(page: &Page) -> f64 {
    if page.name == CHANGELOG.name || !is_reference(page) {
        1.0
    } else if page.name.ends_with(RARE_CASES) {
        FOR_RARE_CASES
    } else {
        FOR_REFERENCE
    }
}

fn hit(index: &Index, entry: &Entry, clues: &[Clue], wording: &[Clue], bias: Bias) -> Hit {
    let scored = clues.iter().map(|clue| (clue, clue.score(|term| index.prominence(entry, term))));
    let (found, scores): (Vec<&Clue>, Vec<f64>) = scored.filter(|(_, score)| *score > 0.0).unzip();
    let found_in =
        |terms: &Terms| -> f64 { found.iter().map(|clue| clue.score(|term| terms.has(term).into())).sum() };

    // Of equal lines, `max_by` takes the last.
    let lines = entry.lines.iter().rev().map(|line| (found_in(&line.terms), line.text.as_str()));
    let (in_best_line, excerpt) = lines.max_by(|a, b| a.0.total_cmp(&b.0)).unwrap_or_default();
    let heading_share = entry.heading.share(|term| found.iter().any(|clue| clue.has(term)));
    let mut score = scores.iter().sum::<f64>()
        + IN_ONE_LINE * in_best_line
        + WHOLE_HEADING * heading_share * found_in(&entry.heading);

    // Stop words alone find nothing.
    if !found.is_empty() {
        let alike = wording.iter().map(|clue| clue.score(|pair| entry.opening.has(pair).into()));
        score += SAME_WORDING * alike.sum::<f64>();
    }
    score *= standing(entry.section.page);
    Hit { section: entry.section, excerpt: excerpt.to_owned(), score: bias.apply(score) }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn pages(index: &Index, question: &str) -> Vec<&'static str> {
        search(index, question).hits.iter().map(|hit| hit.section.page.name).collect()
    }

    #[test]
    fn every_name_of_a_subject_leads_to_its_page() {
        let inflected = [
            ("rate-limits", "Rate limit"),
            ("retries", "retry"),
            ("dead-letters", "DLQs"),
            ("permissions", "permission"),
        ];
        for (page, names) in SUBJECTS.iter().chain(&inflected) {
            for name in names.split(", ") {
                assert_eq!(page_about(name).map(|page| page.name), Some(*page), "{name}");
            }
        }
        assert!(SPECIAL_PAGES.iter().all(|(name, _)| PAGES.iter().any(|page| page.name == *name)));
    }

    #[test]
    fn a_question_about_bruit_itself_gets_the_overview() {
        for question in ["What is bruit?", "why use bruit", "what does Bruit do"] {
            assert_eq!(overview_for(question).map(|page| page.name), Some("how-it-works"), "{question}");
        }
        for question in ["what is a bruit channel", "how do I", ""] {
            assert!(overview_for(question).is_none(), "{question}");
        }
    }

    #[test]
    fn a_question_has_its_answer_among_the_first_three() {
        let index = Index::new();
        let questions = [
            ("How do I run a job every night?", "scheduling"),
            ("how do I get the return value of a task", "celery"),
            ("can a job report its progress", "celery"),
            ("does it work with Django", "django"),
            ("only enqueue if my postgres transaction commits", "recipes"),
            ("can the handler choose the delay of a retry", "clients"),
            ("how do I make a job unique", "celery"),
            ("how do I run several workers in one process", "python"),
            ("where do I see the stack trace", "clients"),
            ("how do I retry all failed jobs", "dead-letters"),
            ("how do I pause a queue", "tools"),
            ("what is the maximum message size", "limits"),
            ("moving over from BullMQ", "celery"),
            ("can a worker use several processes", "celery"),
            ("cancel a job I already submitted", "scheduling"),
            ("which ports do I open in the firewall", "mesh"),
            ("upgarde with no downtime", "upgrading"),
            ("kuber", "kubernetes"),
            ("replaced_after", "plans"),
            ("E_REQ_FAILED", "protocol"),
        ];
        let found = questions.iter().map(|(question, page)| (question, page, pages(&index, question)));
        let missed =
            Vec::from_iter(found.filter(|(_, page, found)| !found.iter().take(3).any(|it| it == *page)));
        assert!(missed.is_empty(), "{missed:?}");
    }

    #[test]
    fn an_everyday_question_has_its_answer_first() {
        let index = Index::new();
        let questions = [
            ("what is the difference between a topic and a channel", "concepts", "Topics and channels"),
            ("what if both copies are lost", "guarantees", "If both copies are lost"),
            ("channel per host", "nsq", "A channel per host"),
            // The reference has these words too.
            ("do sqs fifo queues work", "sqs", "FIFO queues"),
            // Other sections have these in their links.
            ("unit test my python handler", "python", "A worker and its test"),
            // All but one of these are stop words.
            ("when should I not use bruit", "choosing", "When it does not"),
        ];
        for (question, page, heading) in questions {
            let best = search(&index, question).hits[0].section;
            assert_eq!((best.page.name, best.heading), (page, heading), "{question}");
        }
    }

    #[test]
    fn guides_stand_above_the_reference_and_rare_cases_below_it() {
        let of = |name| standing(page_about(name).unwrap());
        assert!(of("quotas") > of("settings") && of("limits") > of("mesh-reference"));
    }

    #[test]
    fn history_comes_last_unless_it_is_asked_for() {
        let index = Index::new();
        for question in
            ["can a partition lose messages", "message loss fixed", "other fixes", "listen on 0.0.0.0"]
        {
            let history =
                Vec::from_iter(search(&index, question).hits.iter().map(|hit| is_history(&hit.section)));
            assert!(!history[0] && history.is_sorted(), "{question}: {history:?}");
        }
        for question in ["what is new in 0.8.0?", "message loss fixed in v0.8", "changelog partition"] {
            assert_eq!(pages(&index, question)[0], "changelog", "{question}");
        }
    }

    #[test]
    fn questions_about_the_design_lead_to_its_page() {
        let index = Index::new();
        for question in [
            "how do nodes discover each other",
            "how many nodes can there be",
            "how soon is a failure detected",
        ] {
            assert_eq!(pages(&index, question)[0], "how-it-works", "{question}");
        }
    }

    #[test]
    fn words_that_the_manual_lacks_are_named_and_do_not_count() {
        let index = Index::new();
        assert_eq!(search(&index, "xyzzy known weaknesses").unknown, ["xyzzy"]);
        assert_eq!(pages(&index, "xyzzy known weaknesses")[0], "guarantees");
        for nothing in ["xyzzy", "?", "", "how do I", "消息 İ", &"y".repeat(10_000)] {
            assert_eq!(pages(&index, nothing), [""; 0], "{nothing}");
        }
    }
}

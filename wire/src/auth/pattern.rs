//! A regular expression for names that matches anywhere in them, like Go's `MatchString`.
//!
//! Most patterns are a word with `^`, `$` or `.*` at its ends. These are compared as text, because a compiled
//! expression takes kilobytes and every connection may have its own.

use std::fmt;

use regex::bytes::{Regex, RegexBuilder};
use serde::{Deserialize, Deserializer, de::Error};

use super::{cover, overlap::have_common_name};

/// Longest pattern in bytes: four times the longest name.
const PATTERN_MAX: usize = 256;
/// Largest compiled expression in bytes: with ASCII letters only, and with Unicode.
const COMPILED_MAX: usize = 32 * 1024;
const COMPILED_UNICODE_MAX: usize = 256 * 1024;
/// How deep groups may nest.
const NESTED_MAX: u32 = 32;

/// A pattern for the names of topics or channels.
#[derive(Clone, Debug)]
pub struct Pattern(Form);

#[derive(Clone, Debug)]
enum Form {
    /// A text at the beginning of the name, at its end, at both (then it is the whole name), or anywhere in
    /// it.
    Text {
        begins: bool,
        ends: bool,
        text: Box<str>,
    },
    Expression(Regex),
}

/// Why a text is not a usable pattern.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum InvalidPattern {
    #[error("the pattern has {0} bytes; use at most 256")]
    Long(usize),
    #[error("{pattern:?} is not a usable regular expression: {why}")]
    Expression {
        pattern: String,
        /// The error, in one line.
        why: String,
    },
}

impl Pattern {
    /// Compile a pattern.
    ///
    /// # Errors
    /// The text is too long or not a regular expression.
    pub fn new(text: &str) -> Result<Self, InvalidPattern> {
        if text.len() > PATTERN_MAX {
            return Err(InvalidPattern::Long(text.len()));
        }
        plain(text).map_or_else(|| compile(text).map(Form::Expression), Ok).map(Self)
    }

    /// Whether the pattern matches somewhere in `name`.
    pub fn matches(&self, name: &str) -> bool {
        match &self.0 {
            Form::Text { begins: true, ends: true, text } => name == &**text,
            Form::Text { begins: true, ends: false, text } => name.starts_with(&**text),
            Form::Text { begins: false, ends: true, text } => name.ends_with(&**text),
            Form::Text { begins: false, ends: false, text } => name.contains(&**text),
            Form::Expression(expression) => expression.is_match(name.as_bytes()),
        }
    }

    /// Whether the pattern matches every name that `glob` stands for, in which `*` is any characters.
    pub(super) fn covers(&self, glob: &str) -> bool {
        match &self.0 {
            _ if !glob.contains('*') => self.matches(glob),
            Form::Text { begins, ends, text } if text.is_empty() => !(*begins && *ends),
            _ => cover::covers(&self.expression(), glob),
        }
    }

    /// Whether the pattern may match any of those names. In doubt it does.
    pub(super) fn meets(&self, glob: &str) -> bool {
        if !glob.contains('*') {
            return self.matches(glob);
        }
        self.meets_expression(&format!("^{}$", regex::escape(glob).replace(r"\*", ".*")))
    }

    /// The same for the names that a regular expression matches.
    pub(super) fn meets_expression(&self, names: &str) -> bool {
        have_common_name(&self.expression(), names, "^$") != Some(false)
    }

    /// Whether the pattern can match only at the beginning of a name.
    pub fn is_anchored(&self) -> bool {
        cover::compile(&self.expression()).is_some_and(|nfa| nfa.is_always_start_anchored())
    }

    /// The pattern as a regular expression.
    pub(super) fn expression(&self) -> String {
        match &self.0 {
            Form::Text { begins, ends, text } => {
                format!(
                    "{}{}{}",
                    if *begins { "^" } else { "" },
                    regex::escape(text),
                    if *ends { "$" } else { "" }
                )
            }
            Form::Expression(expression) => expression.as_str().to_owned(),
        }
    }

    /// Whether the pattern needs a compiled expression, which is what costs memory.
    pub(super) const fn is_compiled(&self) -> bool {
        matches!(self.0, Form::Expression(_))
    }
}

impl<'de> Deserialize<'de> for Pattern {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        Self::new(&String::deserialize(deserializer)?).map_err(D::Error::custom)
    }
}

/// Turn a pattern into text if it needs no expression. Names contain no line feed, the only character that
/// `.` does not match.
fn plain(pattern: &str) -> Option<Form> {
    let (begins, rest) = cut(pattern, pattern.strip_prefix('^'));
    let (ends, rest) = cut(rest, rest.strip_suffix('$'));
    let (free_before, rest) = cut(rest, rest.strip_prefix(".*"));
    let (free_behind, rest) = cut(rest, rest.strip_suffix(".*"));
    let (begins, ends) = (begins && !free_before, ends && !free_behind);
    let mut text = String::with_capacity(rest.len());
    let mut characters = rest.chars();
    while let Some(c) = characters.next() {
        // A trailing backslash would mean that one of the characters cut off above was escaped.
        let escaped = c == '\\';
        let c = if escaped { characters.next()? } else { c };
        let stands_for_itself = c.is_ascii_alphanumeric() || matches!(c, '_' | '-' | '#');
        if !(if escaped { matches!(c, '.' | '-') } else { stands_for_itself }) {
            return None;
        }
        text.push(c);
    }
    Some(Form::Text { begins, ends, text: text.into() })
}

/// Return whether `text` could be cut, and the rest of it.
fn cut<'a>(text: &'a str, rest: Option<&'a str>) -> (bool, &'a str) {
    rest.map_or((false, text), |rest| (true, rest))
}

/// Try ASCII letters first: names contain no others, and the expression takes much less memory. Go's classes
/// such as `\pL` need Unicode.
fn compile(pattern: &str) -> Result<Regex, InvalidPattern> {
    let build = |unicode: bool, size: usize| {
        let mut builder = RegexBuilder::new(pattern);
        builder.unicode(unicode).size_limit(size).dfa_size_limit(COMPILED_MAX).nest_limit(NESTED_MAX);
        builder.build()
    };
    build(false, COMPILED_MAX).or_else(|_| build(true, COMPILED_UNICODE_MAX)).map_err(|error| {
        let why = error.to_string();
        let why = why.lines().last().unwrap_or_default().trim_start_matches("error: ").to_owned();
        InvalidPattern::Expression { pattern: pattern.to_owned(), why }
    })
}

impl fmt::Display for Pattern {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.0 {
            Form::Text { begins, ends, text } => {
                let mark = |there: bool, mark| if there { mark } else { "" };
                write!(f, "{}{text}{}", mark(*begins, "^"), mark(*ends, "$"))
            }
            Form::Expression(expression) => f.write_str(expression.as_str()),
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn matches(pattern: &str, name: &str) -> bool {
        Pattern::new(pattern).unwrap().matches(name)
    }

    #[test]
    fn a_pattern_matches_anywhere_unless_it_says_where() {
        for (pattern, name, expected) in [
            ("t1", "xt1x", true),
            ("^t1$", "xt1x", false),
            ("^t1$", "t1", true),
            ("^t1", "t1x", true),
            ("t1$", "xt1", true),
            ("", "", true),
            (".*", "", true),
            ("^.*$", "", true),
            ("^$", "", true),
            ("^$", "c", false),
            ("^c1$", "", false),
            ("^orders\\..*$", "orders.new", true),
            ("^orders\\..*$", "orders", false),
            ("^(a|b)$", "b", true),
            ("^[a-z]+$", "B", false),
            ("(?i)^t", "T", true),
            ("^.$", "x", true),
            ("^\\w+#ephemeral$", "t#ephemeral", true),
            ("^\\pL+$", "abc", true),
        ] {
            assert_eq!(matches(pattern, name), expected, "{pattern} {name}");
        }
    }

    #[test]
    fn a_pattern_meets_a_glob_unless_it_surely_does_not() {
        for (pattern, glob, expected) in [
            ("^eu$", "eu", true),
            ("^eu$", "e*", true),
            ("^eu-", "*-mail", true),
            ("^billing$", "eu*", false),
            ("^eu$", "*.eu", false),
            (r"^\pL$", "eu*", true),
        ] {
            assert_eq!(Pattern::new(pattern).unwrap().meets(glob), expected, "{pattern} {glob}");
        }
    }

    #[test]
    fn what_is_no_expression_or_too_large_is_refused() {
        let because = |pattern: &str| Pattern::new(pattern).unwrap_err().to_string();
        assert!(because("(").contains("unclosed group"), "{}", because("("));
        assert!(because("[z-a]").starts_with("\"[z-a]\" is not a usable regular expression"));
        assert!(because("a\\").contains("incomplete escape"), "{}", because("a\\"));
        assert_eq!(because(&"x".repeat(257)), "the pattern has 257 bytes; use at most 256");
        assert!(because("(a{1000}){1000}").contains("size limit"), "{}", because("(a{1000}){1000}"));
        let nested = format!("{}a{}", "(".repeat(100), ")".repeat(100));
        assert!(because(&nested).contains("nest"), "{}", because(&nested));
    }

    #[test]
    fn words_with_anchors_need_no_expression() {
        for pattern in ["", "t", "^t$", ".*", "^.*$", "^a\\.b-c_d.*", ".*#ephemeral$"] {
            assert!(!Pattern::new(pattern).unwrap().is_compiled(), "{pattern}");
        }
        for pattern in ["a.b", "a\\$", "a\\.*", "a+", "^^a", "a|b"] {
            assert!(Pattern::new(pattern).unwrap().is_compiled(), "{pattern}");
        }
    }

    proptest! {
        #[test]
        fn a_comparison_says_what_the_expression_would(
            pattern in r"(\^)?(\.\*)?([ab]|\\\.|\\-|\.|\*|\\){0,4}(\.\*)?(\$)?",
            name in "[ab.-]{0,6}",
        ) {
            let expression = Regex::new(&pattern);
            match Pattern::new(&pattern) {
                Ok(pattern) => prop_assert_eq!(pattern.matches(&name), expression.unwrap().is_match(name.as_bytes())),
                Err(_) => prop_assert!(expression.is_err()),
            }
        }
    }
}

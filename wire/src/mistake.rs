//! How every reader of a file that people write reports a mistake: with its line, and in the words of the file's format.

use std::ops::Range;

/// Characters that word processors, chats and web pages put in place of others, each with what it should be.
const LOOKALIKES: [(&str, &str); 4] = [
    ("“”„‟«»", "a straight quotation mark (\")"),
    ("‘’‚‛", "a straight quotation mark (')"),
    ("\u{a0}\u{2002}\u{2003}\u{2007}\u{2009}\u{200a}\u{202f}\u{3000}", "a space"),
    ("\u{ad}\u{200b}\u{200e}\u{200f}\u{2060}\u{feff}", "deleted"),
];

/// Serde's words for Rust's types, each with what the author of a file calls it.
const JARGON: [(&str, &str); 5] = [
    ("type: sequence", "type: list"),
    ("type: map", "type: table"),
    ("expected a sequence", "expected a list"),
    ("expected a map", "expected a table"),
    ("expected a boolean", "expected true or false"),
];

/// What is wrong in a file. It is shown as `LINE: PROBLEM`, to follow the file's name and a colon.
#[derive(Debug, Clone, PartialEq, Eq, derive_more::Display)]
#[display("{line}: {problem}")]
pub struct Mistake {
    /// From 1.
    pub line: usize,
    pub problem: String,
}

impl Mistake {
    /// The `text` is not TOML. `span` and `message` are the parser's.
    pub fn not_toml(text: &str, span: Option<Range<usize>>, message: &str) -> Self {
        let start = span.unwrap_or_default().start;
        // The parser takes `30s` and `10.0.0.1:4152` for numbers, and a word that begins with t or f for a boolean.
        let is_unquoted = ["float", "integer", "boolean", "number"].iter().any(|it| message.contains(it));
        let hint = match message.contains("escape") {
            true => ". Put text with a backslash in single quotes",
            false if is_unquoted => ". Put text in quotes",
            false => "",
        };
        Self::of_syntax("TOML", text, line_at(text, start), &format!("{}{hint}", message.trim_end()))
    }

    /// The `text` is TOML, but a key or value is not what its reader expects.
    pub fn in_toml(text: &str, span: Option<Range<usize>>, message: &str) -> Self {
        Self { line: line_at(text, span.unwrap_or_default().start), problem: without_jargon(message) }
    }

    /// Either kind of mistake in JSON.
    pub fn in_json(text: &str, error: &serde_json::Error) -> Self {
        let (line, message) = (error.line(), error.to_string());
        let message = message.rsplit_once(" at line ").map_or(&*message, |(message, _)| message);
        match error.is_data() {
            true => Self { line, problem: without_jargon(message) },
            false => Self::of_syntax("JSON", text, line, message),
        }
    }

    fn of_syntax(format: &str, text: &str, line: usize, message: &str) -> Self {
        let written = text.lines().nth(line.saturating_sub(1));
        let cause = written.and_then(lookalike).unwrap_or_else(|| message.trim_end().to_owned());
        Self { line, problem: format!("this is not {format}: {cause}") }
    }
}

/// The line, from 1, of the byte at `offset`.
pub fn line_at(text: &str, offset: usize) -> usize {
    text.bytes().take(offset).filter(|byte| *byte == b'\n').count() + 1
}

/// Say which character of a line only looks right, if there is one. Within a string or a comment, any character is right.
fn lookalike(line: &str) -> Option<String> {
    let mut rest = line.chars();
    while let Some(character) = rest.next().filter(|it| *it != '#') {
        if let Some((_, meant)) = LOOKALIKES.iter().find(|(characters, _)| characters.contains(character)) {
            return Some(format!("{character:?} should be {meant}"));
        }
        // A string without an end may have been closed by a typographic quotation mark.
        if let ('"' | '\'', Some((_, after))) = (character, rest.as_str().split_once(character)) {
            rest = after.chars();
        }
    }
    None
}

fn without_jargon(message: &str) -> String {
    let message = match message.rsplit_once(", expected struct ") {
        Some((found, _)) => format!("{found}, expected a table"),
        None => message.trim_end().to_owned(),
    };
    JARGON.iter().fold(message, |message, (jargon, plain)| message.replace(jargon, plain))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_lookalike_outside_strings_and_comments_is_blamed() {
        for (line, cause) in [
            ("a =\u{202f}1", "'\\u{202f}' should be a space"),
            ("\u{200b}a = 1", "'\\u{200b}' should be deleted"),
            ("a = \"b”", "'”' should be a straight quotation mark (\")"),
            ("a = [\"“b”\",\u{a0}'c']", "'\\u{a0}' should be a space"),
            ("a \"“b”\u{a0}\" # it’s", "no ="),
        ] {
            let mistake = Mistake::not_toml(&format!("\n{line}"), Some(1..2), "no =");
            assert_eq!(mistake.to_string(), format!("2: this is not TOML: {cause}"));
        }
    }
}

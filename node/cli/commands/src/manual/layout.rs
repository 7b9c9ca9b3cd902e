//! Lays out Markdown for a terminal, without I/O.
//!
//! This supports what the manual uses: headings, paragraphs, lists, code, tables, bold text and links. Libraries
//! for all of Markdown bring some forty crates, which everyone who builds bruit would have to compile.

use std::iter::Peekable;

use super::pages::linked_name;

/// Left margins of text and of code.
const MARGIN: usize = 2;
const CODE_MARGIN: usize = 4;
/// Space between the columns of a table.
const GAP: usize = 2;
/// A last column narrower than this makes the cells go below each other.
const LAST_COLUMN_MIN: usize = 20;
/// The most that an excerpt shows, and how it ends if there is more.
const EXCERPT_LINES: usize = 2;
const CUT: &str = " ...";

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Style {
    Plain,
    Bold,
    Code,
}

impl Style {
    const fn escape(self) -> &'static str {
        match self {
            Self::Plain => "\u{1b}[0m",
            Self::Bold => "\u{1b}[0;1m",
            Self::Code => "\u{1b}[0;36m",
        }
    }
}

/// A word with the style of each character.
type Word = Vec<(char, Style)>;

/// Lay out `markdown` in lines of at most `width` columns, as far as the length of words allows.
pub(super) fn lay_out(markdown: &str, width: usize, colour: bool) -> String {
    let mut page = Page { text: String::new(), width, colour };
    let mut lines = markdown.lines().peekable();
    while let Some(line) = lines.next() {
        if line.starts_with("```") {
            for code in lines.by_ref().take_while(|line| !line.starts_with("```")) {
                page.push(CODE_MARGIN, code);
            }
        } else if line.starts_with('|') {
            let mut rows = vec![cells(line)];
            while let Some(row) = lines.next_if(|line| line.starts_with('|')) {
                rows.push(cells(row));
            }
            page.table(&rows);
        } else if line.starts_with('#') {
            let heading = page.paint(&embolden(&words(line.trim_start_matches('#'))));
            page.push(0, &heading);
        } else if line.is_empty() {
            page.text.push('\n');
        } else if !line.starts_with("<!--") {
            page.paragraph(line, &mut lines);
        }
    }
    page.text
}

/// The beginning of one line of Markdown, indented and without styles. A table's row reads as a list of its cells.
pub(super) fn excerpt(markdown: &str, width: usize) -> String {
    let parts = if markdown.starts_with('|') { cells(markdown) } else { vec![markdown.to_owned()] };
    let text = Vec::from_iter(parts.into_iter().filter(|part| !part.is_empty())).join("; ");
    let lines = wrap(&words(&text[marker_len(&text)..]), width.saturating_sub(CODE_MARGIN + CUT.len()));

    let mut page = Page { text: String::new(), width, colour: false };
    for (number, line) in (1..=EXCERPT_LINES).zip(&lines) {
        let end = if number == EXCERPT_LINES && lines.len() > number { CUT } else { "" };
        page.push(CODE_MARGIN, &(page.paint(line) + end));
    }
    page.text
}

struct Page {
    text: String,
    width: usize,
    colour: bool,
}

impl Page {
    fn push(&mut self, margin: usize, line: &str) {
        let line = format!("{:margin$}{line}", "");
        self.text.push_str(line.trim_end());
        self.text.push('\n');
    }

    /// Add a paragraph or a list item, with the lines that belong to it.
    fn paragraph<'a>(&mut self, first: &str, lines: &mut Peekable<impl Iterator<Item = &'a str>>) {
        let mut text = first.to_owned();
        while let Some(line) = lines.next_if(|line| continues(line)) {
            text.push(' ');
            text.push_str(line.trim_start());
        }
        let (marker, text) = text.split_at(marker_len(first));
        let indent = MARGIN + marker.len();
        for (at, line) in wrap(&words(text), self.width.saturating_sub(indent)).iter().enumerate() {
            let line = self.paint(line);
            match at {
                0 => self.push(MARGIN, &format!("{marker}{line}")),
                _ => self.push(indent, &line),
            }
        }
    }

    fn table(&mut self, rows: &[Vec<String>]) {
        let Some((heading, rows)) = rows.split_first() else { return };
        let heading: Vec<Vec<Word>> = heading.iter().map(|cell| embolden(&words(cell))).collect();
        // The row below the heading is only a separator.
        let rows = rows.iter().skip(1).map(|row| row.iter().map(|cell| words(cell)).collect());
        let has_heading = heading.iter().any(|cell| !cell.is_empty());
        let rows: Vec<Vec<Vec<Word>>> = has_heading.then_some(heading).into_iter().chain(rows).collect();
        match column_widths(&rows, self.width.saturating_sub(MARGIN)) {
            Some(widths) => rows.iter().for_each(|row| self.row(row, &widths)),
            None => {
                // Two columns are a term and its meaning, which needs no label.
                let labels = rows
                    .first()
                    .filter(|first| has_heading && first.len() > 2)
                    .map_or(&[][..], Vec::as_slice);
                rows.iter().skip(usize::from(has_heading)).for_each(|row| self.stacked_row(row, labels));
            }
        }
    }

    fn row(&mut self, row: &[Vec<Word>], widths: &[usize]) {
        let cells: Vec<_> = row.iter().zip(widths).map(|(cell, width)| wrap(cell, *width)).collect();
        for at in 0..cells.iter().map(Vec::len).max().unwrap_or(0) {
            let mut line = String::new();
            for (cell, width) in cells.iter().zip(widths) {
                let part = cell.get(at).map(Vec::as_slice).unwrap_or_default();
                let padding = (width + GAP).saturating_sub(width_of(part));
                line.push_str(&format!("{}{:padding$}", self.paint(part), ""));
            }
            self.push(MARGIN, &line);
        }
    }

    /// Put the cells below each other, for a narrow terminal. All but the first begin with their column's label.
    fn stacked_row(&mut self, row: &[Vec<Word>], labels: &[Vec<Word>]) {
        for (column, cell) in row.iter().enumerate().filter(|(_, cell)| !cell.is_empty()) {
            let mut text = labels.get(column).filter(|_| column > 0).cloned().unwrap_or_default();
            if let Some(last) = text.last_mut() {
                last.push((':', Style::Bold));
            }
            text.extend_from_slice(cell);

            let margin = if column == 0 { MARGIN } else { 2 * MARGIN };
            for line in wrap(&text, self.width.saturating_sub(margin)) {
                self.push(margin, &self.paint(&line));
            }
        }
    }

    fn paint(&self, line: &[Word]) -> String {
        let mut text = String::new();
        for (at, word) in line.iter().enumerate() {
            if at > 0 {
                text.push(' ');
            }
            let mut style = Style::Plain;
            for (character, wanted) in word {
                if self.colour && style != *wanted {
                    text.push_str(wanted.escape());
                }
                style = *wanted;
                text.push(*character);
            }
            if self.colour && style != Style::Plain {
                text.push_str(Style::Plain.escape());
            }
        }
        text
    }
}

/// The width of each column, or `None` if the last one would be too narrow to read.
fn column_widths(rows: &[Vec<Vec<Word>>], width: usize) -> Option<Vec<usize>> {
    let columns = rows.iter().map(Vec::len).max()?;
    let widest = |column: usize, measure: fn(&[Word]) -> usize| {
        rows.iter().filter_map(|row| row.get(column)).map(|cell| measure(cell)).max().unwrap_or(0)
    };
    let full: Vec<usize> = (0..columns).map(|column| widest(column, width_of)).collect();
    let least: Vec<usize> = (0..columns).map(|column| widest(column, longest_word)).collect();
    let mut widths = full.clone();
    let room = width.saturating_sub(GAP * (columns - 1));
    while widths.iter().sum::<usize>() > room {
        let shrinkable = (0..columns).filter(|column| widths[*column] > least[*column]);
        let widest = shrinkable.max_by_key(|column| widths[*column])?;
        widths[widest] -= 1;
    }
    let last = columns - 1;
    (widths[last] >= full[last].min(LAST_COLUMN_MIN)).then_some(widths)
}

fn width_of(line: &[Word]) -> usize {
    line.iter().map(Vec::len).sum::<usize>() + line.len().saturating_sub(1)
}

fn longest_word(line: &[Word]) -> usize {
    line.iter().map(Vec::len).max().unwrap_or(0)
}

fn wrap(text: &[Word], width: usize) -> Vec<Vec<Word>> {
    let mut lines: Vec<Vec<Word>> = Vec::new();
    for word in text {
        match lines.last_mut() {
            Some(line) if width_of(line) + 1 + word.len() <= width => line.push(word.clone()),
            _ => lines.push(vec![word.clone()]),
        }
    }
    lines
}

fn cells(row: &str) -> Vec<String> {
    row.trim_matches('|').split('|').map(|cell| cell.trim().to_owned()).collect()
}

/// Whether a line continues the paragraph before it.
fn continues(line: &str) -> bool {
    !line.is_empty() && !line.starts_with(['|', '#', '`', '<']) && marker_len(line) == 0
}

/// Length of the list marker at the start of `line`: `- ` or `1. `.
fn marker_len(line: &str) -> usize {
    let number = line.find(|c: char| !c.is_ascii_digit()).unwrap_or(0);
    match &line[number..] {
        rest if number > 0 && rest.starts_with(". ") => number + 2,
        rest if number == 0 && rest.starts_with("- ") => 2,
        _ => 0,
    }
}

fn embolden(line: &[Word]) -> Vec<Word> {
    line.iter().map(|word| word.iter().map(|(character, _)| (*character, Style::Bold)).collect()).collect()
}

fn words(markdown: &str) -> Vec<Word> {
    let text = unlink(markdown);
    let (mut words, mut word, mut style) = (Vec::new(), Word::new(), Style::Plain);
    let mut characters = text.chars().peekable();
    while let Some(character) = characters.next() {
        let turned = match character {
            '`' => Style::Code,
            '*' if style != Style::Code && characters.next_if_eq(&'*').is_some() => Style::Bold,
            ' ' => {
                words.push(std::mem::take(&mut word));
                continue;
            }
            _ => {
                word.push((character, style));
                continue;
            }
        };
        style = if style == turned { Style::Plain } else { turned };
    }
    words.push(word);
    words.retain(|word| !word.is_empty());
    words
}

/// Write links as text: the command that shows a page of the manual, or the address of a web page.
fn unlink(markdown: &str) -> String {
    let mut text = String::new();
    let mut rest = markdown;
    while let Some((before, label, target, after)) = next_link(rest) {
        // A terminal shows no pictures.
        text.extend(before.strip_suffix('!').map_or([before, label], |before| [before, ""]));
        let (file, anchor) = target.split_at(target.find('#').unwrap_or(target.len()));
        match linked_name(file) {
            Some(page) => text.push_str(&format!(" (`bruit help {page}{anchor}`)")),
            _ if target.starts_with("https://") => text.push_str(&format!(" ({target})")),
            _ if target.starts_with("examples") => text.push_str(&format!(" (`node/manual/{target}`)")),
            _ => {}
        }
        rest = after;
    }
    text + rest
}

/// Leave only the labels of links.
pub(super) fn without_links(markdown: &str) -> String {
    let mut text = String::new();
    let mut rest = markdown;
    while let Some((before, label, _, after)) = next_link(rest) {
        text.extend([before, label]);
        rest = after;
    }
    text + rest
}

/// Split `text` at the next `[label](target)` into the text before it, the label, the target, and the text after
/// it.
fn next_link(text: &str) -> Option<(&str, &str, &str, &str)> {
    let (label, after) = text.split_once("](")?;
    let (before, label) = label.rsplit_once('[')?;
    let (target, after) = after.split_once(')')?;
    Some((before, label, target, after))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn paragraphs_and_items_are_wrapped_and_code_is_not() {
        let markdown = "# A page\n\nOne two\nthree `four`.\n\n- An **item** that is\n  long enough\n1. First\n\n\
                        ```sh\na command that is longer than the page is wide\n```\n";
        let expected = "A page\n\n  One two three\n  four.\n\n  - An item that\n    is long enough\n  1. First\n\n    \
                        a command that is longer than the page is wide\n";
        assert_eq!(lay_out(markdown, 18, false), expected);
    }

    #[test]
    fn tables_wrap_their_cells_and_stack_them_where_there_is_no_room() {
        let markdown =
            "| name | meaning |\n|---|---|\n| `--a-flag` | what it does, told in a sentence |\n| b | c |\n";
        let wide =
            "  name      meaning\n  --a-flag  what it does, told in a\n            sentence\n  b         c\n";
        assert_eq!(lay_out(markdown, 38, false), wide);
        let narrow = "  --a-flag\n    what it does, told in a\n    sentence\n  b\n    c\n";
        assert_eq!(lay_out(markdown, 30, false), narrow);

        let three = "| | node | sidecar |\n|---|---|---|\n| has | a secret | a token, and a disk |\n";
        assert_eq!(
            lay_out(three, 24, false),
            "  has\n    node: a secret\n    sidecar: a token,\n    and a disk\n"
        );
    }

    #[test]
    fn links_say_where_they_lead_without_a_browser() {
        let markdown = "See [Mesh](mesh.md#ports), [NSQ](https://nsq.io) and [the code](../src).![A](a.png)";
        let text = "  See Mesh (bruit help mesh#ports), NSQ (https://nsq.io) and the code.\n";
        assert_eq!(lay_out(markdown, 100, false), text);
        assert_eq!(unlink("[Go](examples/go)"), "Go (`node/manual/examples/go`)");
        assert_eq!(unlink("[New](../../CHANGELOG.md#060)"), "New (`bruit help changelog#060`)");
        assert_eq!(unlink("[Mesh](node/manual/mesh.md)"), "Mesh (`bruit help mesh`)");
    }

    #[test]
    fn an_excerpt_is_plain_and_short() {
        assert_eq!(excerpt("| `a` | | **b** |", 80), "    a; b\n");
        assert_eq!(excerpt("- one two three four five six", 18), "    one two\n    three four ...\n");
    }

    #[test]
    fn colours_end_with_each_word() {
        let painted = "  \u{1b}[0;1mA\u{1b}[0m \u{1b}[0;1mb\u{1b}[0m \u{1b}[0;36mc\u{1b}[0m,\n";
        assert_eq!(lay_out("**A b** `c`,", 100, true), painted);
    }
}

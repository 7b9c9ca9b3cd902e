//! The output of commands: a table for people, JSON for programs.

use std::io::{self, IsTerminal, Write};

use bruit_log::escape_directions;
use clap::ValueEnum;
use jiff::{Timestamp, tz::TimeZone};

/// Output format.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum Output {
    /// Columns; the default on a terminal
    Table,
    /// JSON; the default in a file or a pipe
    Json,
    /// Like `table`, with more columns
    Wide,
}

impl Output {
    /// The requested format, or the one that suits standard output.
    pub(crate) fn or_suitable(asked: Option<Self>) -> Self {
        let suitable = if io::stdout().is_terminal() { Self::Table } else { Self::Json };
        asked.unwrap_or(suitable)
    }
}

/// Rows under a heading, in columns as wide as their widest entry.
#[derive(Debug)]
pub struct Table {
    rows: Vec<Vec<String>>,
}

impl Table {
    /// Create a table that has only a heading.
    pub fn new(heading: &[&str]) -> Self {
        Self { rows: vec![heading.iter().map(|name| (*name).to_owned()).collect()] }
    }

    /// Add a row. Control characters are left out, since others may have chosen the text.
    pub fn row(&mut self, cells: impl IntoIterator<Item = String>) {
        self.rows.push(cells.into_iter().map(|cell| printable(&cell)).collect());
    }

    /// Format the table. Empty entries are shown as `-`.
    pub fn render(&self) -> String {
        let columns = self.rows.iter().map(Vec::len).max().unwrap_or(0);
        let width = |column: usize| {
            let cells = self.rows.iter().filter_map(|row| row.get(column));
            cells.map(|cell| cell.chars().count().max(1)).max().unwrap_or(0)
        };
        let widths: Vec<usize> = (0..columns).map(width).collect();
        let mut text = String::new();
        for row in &self.rows {
            let mut line = String::new();
            for (cell, width) in row.iter().zip(&widths) {
                let cell = if cell.is_empty() { "-" } else { cell };
                line.push_str(&format!("{cell:width$}  "));
            }
            text.push_str(line.trim_end());
            text.push('\n');
        }
        text
    }
}

/// Milliseconds since 1970 in this machine's time zone, to the minute.
pub(crate) fn local_time(ms: u64) -> String {
    let time = Timestamp::from_millisecond(ms as i64).unwrap_or_default();
    time.to_zoned_datetime(TimeZone::system()).strftime("%Y-%m-%d %H:%M").to_string()
}

/// `text` without control characters, and with direction controls spelt out.
pub(crate) fn printable(text: &str) -> String {
    escape_directions(text).chars().filter(|c| !c.is_control()).collect()
}

/// Write to standard output. A reader that has stopped reading is not an error.
///
/// # Errors
/// Standard output cannot be written.
pub fn print(text: &str) -> anyhow::Result<()> {
    let text = if io::stdout().is_terminal() { escape_directions(text) } else { text.into() };
    write(&mut io::stdout(), text.as_bytes())?;
    Ok(())
}

/// Write and flush. Return `false` if the reader has stopped reading.
pub(crate) fn write(output: &mut impl Write, text: impl AsRef<[u8]>) -> io::Result<bool> {
    match output.write_all(text.as_ref()).and_then(|()| output.flush()) {
        Err(error) if error.kind() == io::ErrorKind::BrokenPipe => Ok(false),
        written => written.map(|()| true),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn columns_line_up_and_nothing_in_them_reaches_the_terminal() {
        let mut table = Table::new(&["A", "LONG"]);
        table.row(["wide entry".to_owned(), String::new()]);
        table.row(["\u{1b}[31mü".to_owned(), "x".to_owned()]);
        assert_eq!(table.render(), "A           LONG\nwide entry  -\n[31mü       x\n");
    }
}

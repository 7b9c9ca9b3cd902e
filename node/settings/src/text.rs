//! Reads text files, and cleans up values that have not passed through a shell.
#![expect(clippy::disallowed_types, reason = "the command line reads files itself")]

use std::{
    fs::File,
    io::{self, Read},
    path::Path,
};

use bruit_wire::decode_text;

/// Read the text file at `path`, or standard input if that is `-`, however it was saved.
///
/// # Errors
/// It cannot be read, has more than `max` bytes, or is not text.
pub fn read(path: &Path, max: u64) -> io::Result<String> {
    let mut content = Vec::new();
    let source: Box<dyn Read> =
        if path.as_os_str() == "-" { Box::new(io::stdin().lock()) } else { Box::new(File::open(path)?) };
    source.take(max + 1).read_to_end(&mut content)?;
    if content.len() as u64 > max {
        return Err(io::Error::other(format!("it has more than {max} bytes; is it another file?")));
    }
    decode_text(&content).map_err(io::Error::other)
}

/// Clean up a value that has not passed through a shell. Env files from Windows leave a `\r` at its end, and
/// Docker and YAML leave quotes around it.
pub fn plain(value: &str) -> &str {
    let value = value.strip_suffix('\r').unwrap_or(value);
    let inner =
        |quote: char| value.strip_prefix(quote)?.strip_suffix(quote).filter(|inner| !inner.contains(quote));
    inner('"').or_else(|| inner('\'')).unwrap_or(value)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_value_is_meant_without_what_other_programs_leave_around_it() {
        for (value, meant) in [
            ("/data", "/data"),
            ("/data\r", "/data"),
            ("\"/data\"", "/data"),
            ("'/data'\r", "/data"),
            ("\"a\",\"b\"", "\"a\",\"b\""),
            ("\"", "\""),
            ("", ""),
            ("\"\"", ""),
            ("it's", "it's"),
        ] {
            assert_eq!(plain(value), meant, "{value}");
        }
    }
}

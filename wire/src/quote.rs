//! Go's `%q`. NSQ quotes bad names with it in its error texts, and some clients compare the whole text.

use std::{fmt::Write, sync::LazyLock};

use regex::Regex;

/// Quote `bytes` as Go's `%q` does: in double quotes, with Go's escapes, and `\xNN` for bytes that are not
/// UTF-8. The result is at most six times as long as `bytes`, plus two.
pub fn go_quote(bytes: &[u8]) -> String {
    let mut quoted = String::with_capacity(bytes.len() + 2);
    quoted.push('"');
    for chunk in bytes.utf8_chunks() {
        chunk.valid().chars().for_each(|c| push_escaped(&mut quoted, c));
        chunk.invalid().iter().for_each(|b| push_formatted(&mut quoted, format_args!("\\x{b:02x}")));
    }
    quoted.push('"');
    quoted
}

fn push_escaped(quoted: &mut String, c: char) {
    match c {
        '"' | '\\' => quoted.extend(['\\', c]),
        '\x07' => quoted.push_str("\\a"),
        '\x08' => quoted.push_str("\\b"),
        '\x0c' => quoted.push_str("\\f"),
        '\n' => quoted.push_str("\\n"),
        '\r' => quoted.push_str("\\r"),
        '\t' => quoted.push_str("\\t"),
        '\x0b' => quoted.push_str("\\v"),
        ' '..='~' => quoted.push(c),
        '\0'..='\x7f' => push_formatted(quoted, format_args!("\\x{:02x}", u32::from(c))),
        _ if is_printable(c) => quoted.push(c),
        '\0'..='\u{ffff}' => push_formatted(quoted, format_args!("\\u{:04x}", u32::from(c))),
        _ => push_formatted(quoted, format_args!("\\U{:08x}", u32::from(c))),
    }
}

/// Whether Go's `%q` leaves `c` as it is: a letter, mark, number, punctuation or symbol.
fn is_printable(c: char) -> bool {
    #[cfg_attr(not(test), expect(clippy::expect_used, reason = "the pattern is a constant"))]
    static PRINTABLE: LazyLock<Regex> =
        LazyLock::new(|| Regex::new(r"[\pL\pM\pN\pP\pS]").expect("the pattern is valid"));
    PRINTABLE.is_match(c.encode_utf8(&mut [0; 4]))
}

fn push_formatted(quoted: &mut String, text: std::fmt::Arguments<'_>) {
    // Writing to a String cannot fail.
    let _ = quoted.write_fmt(text);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn quotes_as_go_does() {
        // By the rules of strconv.Quote.
        for (bytes, quoted) in [
            (&b""[..], r#""""#),
            (b"a b", r#""a b""#),
            (b"say \"hi\" \\ '", r#""say \"hi\" \\ '""#),
            (b"\x07\x08\x0c\n\r\t\x0b", r#""\a\b\f\n\r\t\v""#),
            (b"\0\x1b\x7f", r#""\x00\x1b\x7f""#),
            ("héé 世界".as_bytes(), r#""héé 世界""#),
            ("\u{a0}\u{200b}\u{2028}\u{feff}".as_bytes(), r#""\u00a0\u200b\u2028\ufeff""#),
            ("e\u{301}".as_bytes(), "\"e\u{301}\""),
            ("\u{301}".as_bytes(), "\"\u{301}\""),
            ("\u{fffd}".as_bytes(), "\"\u{fffd}\""),
            ("\u{e000}\u{10ffff}".as_bytes(), r#""\ue000\U0010ffff""#),
            (b"\xff\xe2\x82A\xc0\x80", r#""\xff\xe2\x82A\xc0\x80""#),
        ] {
            assert_eq!(go_quote(bytes), quoted, "{bytes:?}");
        }
    }
}

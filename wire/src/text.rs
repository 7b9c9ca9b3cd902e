//! Text files as people's programs save them: in UTF-8 with or without a byte-order mark, or in UTF-16 with one, and
//! with the line ends of Windows, Unix or the old Mac OS.

use encoding_rs::{DecoderResult, UTF_8};

/// Why the content of a file is not text.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("line {line} has the byte 0x{byte:02X}, which is not text in UTF-8: save the file as UTF-8")]
pub struct NotText {
    /// The line, from 1.
    pub line: usize,
    /// The first byte that does not belong in a text.
    pub byte: u8,
}

/// Decode the content of a text file. All lines of the result end in `\n`, and none begins with a byte-order mark, as
/// those of joined files do.
///
/// # Errors
/// The content is not text, or in an encoding that only a guess could tell, such as Windows-1252.
pub fn decode_text(content: &[u8]) -> Result<String, NotText> {
    // A byte-order mark overrides the decoder's encoding.
    let mut decoder = UTF_8.new_decoder();
    let room = decoder.max_utf8_buffer_length_without_replacement(content.len());
    let mut text = String::with_capacity(room.unwrap_or_default());
    let (outcome, read) = decoder.decode_to_string_without_replacement(content, &mut text, true);
    if text.contains(['\r', '\u{feff}']) {
        text = text.replace("\r\n", "\n").replace('\r', "\n").replace("\n\u{feff}", "\n");
    }

    let not_text = |before: &str, byte| NotText { line: before.matches('\n').count() + 1, byte };
    if let DecoderResult::Malformed(len, beyond) = outcome {
        let at = read.saturating_sub(usize::from(len + beyond));
        return Err(not_text(&text, content.get(at).copied().unwrap_or_default()));
    }
    match text.split_once('\0') {
        // UTF-16 without a mark, or no text at all.
        Some((before, _)) => Err(not_text(before, 0)),
        None => Ok(text),
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn utf16(text: &str, big_endian: bool) -> Vec<u8> {
        let units = "\u{feff}".encode_utf16().chain(text.encode_utf16());
        units.flat_map(|unit| if big_endian { unit.to_be_bytes() } else { unit.to_le_bytes() }).collect()
    }

    #[test]
    fn a_text_is_the_same_however_it_was_saved() {
        let text = "a = \"Köln 🐘\"\nb = 2\n";
        let marked = [b"\xef\xbb\xbf", text.as_bytes()].concat();
        for content in [text.as_bytes(), &marked, &utf16(text, false), &utf16(text, true)] {
            assert_eq!(decode_text(content).as_deref(), Ok(text));
        }
        assert_eq!(decode_text(text.replace('\n', "\r\n").as_bytes()).as_deref(), Ok(text));
        assert_eq!(decode_text(text.replace('\n', "\r").as_bytes()).as_deref(), Ok(text));
        for content in [marked, utf16(text, false)] {
            assert_eq!(decode_text(&content.repeat(2)), Ok(text.repeat(2)));
        }
        assert_eq!(decode_text(b"").as_deref(), Ok(""));
        assert_eq!(decode_text(b"\xef\xbb\xbf").as_deref(), Ok(""));
    }

    #[test]
    fn what_is_no_text_is_refused_with_its_line_and_byte() {
        for (content, line, byte) in [
            (&b"a\nb\nK\xf6ln\n"[..], 3, 0xf6),
            (b"a\rb\r\nK\xf6ln\r", 3, 0xf6),
            (b"\xef\xbb\xbfa\n\xf6", 2, 0xf6),
            (b"\xef\xbba", 1, 0xef),
            (b"a\0\n\0", 1, 0),
            (b"\xff", 1, 0xff),
            (b"\xff\xfea\0\n\0b", 2, b'b'),
            (b"\xff\xfea\0\n\0\x3d\xd8", 2, 0x3d),
            (b"\xff\xfea\0\n\0\x3d\xd8b\0", 2, 0x3d),
            (b"\xfe\xff\xdc\x00", 1, 0xdc),
        ] {
            assert_eq!(decode_text(content), Err(NotText { line, byte }), "{content:?}");
        }
        assert_eq!(
            decode_text(b"K\xf6ln").unwrap_err().to_string(),
            "line 1 has the byte 0xF6, which is not text in UTF-8: save the file as UTF-8"
        );
    }

    proptest! {
        #[test]
        fn any_text_in_utf16_is_decoded(text in "\\PC{0,20}", big in any::<bool>()) {
            prop_assert_eq!(decode_text(&utf16(&text, big)), Ok(text));
        }

        #[test]
        fn no_content_causes_a_panic(content in prop::collection::vec(any::<u8>(), 0..40)) {
            let _ = decode_text(&content);
        }
    }
}

//! The lines of a file or of standard input, in chunks and numbered as in an editor; or messages that are given one
//! by one.

use std::{
    io::{self, BufRead, BufReader, Read},
    ops::Range,
};

use bruit_wire::NotText;
use encoding_rs::Encoding;
use encoding_rs_io::DecodeReaderBytesBuilder;
use tokio::sync::mpsc;

/// Bytes to read at a time.
const READ_SIZE: usize = 256 << 10;
/// Longest line, bytes: no node takes a larger message.
const LINE_MAX: usize = 32 << 20;

/// A byte-order mark in UTF-8.
const MARK: &[u8] = "\u{feff}".as_bytes();

/// Lines that arrived together. Empty lines are left out, since no message is empty.
#[derive(Debug, Default)]
pub(crate) struct Chunk {
    bytes: Vec<u8>,
    lines: Vec<Line>,
    taken: usize,
    /// Whether a line ended in `\r\n`, and lost the `\r`.
    pub(crate) was_stripped: bool,
    /// How the text is encoded, if it began with a byte-order mark, which is left out.
    pub(crate) mark: Option<&'static Encoding>,
    /// The first line that should be text and is not, with its byte.
    pub(crate) foreign: Option<NotText>,
    /// Whether a later line began with a byte-order mark, as in joined files, and lost it.
    pub(crate) was_joined: bool,
    /// The first line of a text with NUL or a lone `\r` in it, and that byte.
    pub(crate) odd: Option<(u64, u8)>,
    /// The first line of a text in UTF-16 with U+FFFD, which the decoder puts in place of what is broken.
    pub(crate) replaced: Option<u64>,
}

/// A line that no node takes.
#[derive(Debug, thiserror::Error)]
#[error("line {line} is longer than {LINE_MAX} bytes, and no node takes such a message")]
pub(crate) struct TooLong {
    /// Its number, from 1.
    pub(crate) line: u64,
}

/// How to find messages in a text.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Format {
    /// The byte that ends a line.
    pub(crate) delimiter: u8,
    /// Whether the lines are text: it may begin with a byte-order mark, and its lines may end in `\r\n`, as on Windows.
    /// Otherwise, every byte is left as it is.
    pub(crate) is_text: bool,
    /// How many lines to leave out at the beginning.
    pub(crate) skip: u64,
}

#[derive(Debug, Clone)]
struct Line {
    number: u64,
    range: Range<usize>,
}

impl Chunk {
    /// A chunk of whole messages, which may have any bytes in them, without the first `skip`.
    pub(crate) fn of(messages: &[impl AsRef<[u8]>], skip: u64) -> Self {
        let mut chunk = Self::default();
        for (number, message) in (1..).zip(messages).filter(|(number, _)| *number > skip) {
            let start = chunk.bytes.len();
            chunk.bytes.extend_from_slice(message.as_ref());
            chunk.lines.push(Line { number, range: start..chunk.bytes.len() });
        }
        chunk
    }

    /// The next lines: at most `count`, and no more than `size` bytes unless the first is larger.
    pub(crate) fn peek(&self, count: usize, size: usize) -> impl ExactSizeIterator<Item = &[u8]> + Clone {
        let rest = &self.lines[self.taken..];
        let mut total = 0;
        let fitting = rest.iter().take(count).take_while(|line| {
            total += line.range.len();
            total <= size
        });
        let fitting = fitting.count().max(1).min(count).min(rest.len());
        rest[..fitting].iter().map(|line| &self.bytes[line.range.clone()])
    }

    /// Remove the next `count` lines, and return the number of the last one, from 1.
    pub(crate) fn remove(&mut self, count: usize) -> u64 {
        self.taken += count;
        self.lines[self.taken - 1].number
    }

    /// Find the first byte of a line that is not UTF-8.
    fn find_foreign(&self) -> Option<NotText> {
        let at = std::str::from_utf8(&self.bytes).err()?.valid_up_to();
        let Line { number, .. } = self.lines.iter().find(|line| line.range.contains(&at))?;
        Some(NotText { line: usize::try_from(*number).ok()?, byte: self.bytes[at] })
    }

    /// Find the first byte that a line of text does not have, although it is UTF-8.
    fn find_odd(&self) -> Option<(u64, u8)> {
        self.lines.iter().find_map(|Line { number, range }| {
            let line = &self.bytes[range.clone()];
            memchr::memchr2(0, b'\r', line).map(|at| (*number, line[at]))
        })
    }

    fn find_replaced(&self) -> Option<u64> {
        self.mark.filter(|encoding| *encoding != encoding_rs::UTF_8)?;
        let at = memchr::memmem::find(&self.bytes, "\u{fffd}".as_bytes())?;
        self.lines.iter().find(|line| line.range.contains(&at)).map(|line| line.number)
    }

    /// Take over what was noticed about the lines before these.
    pub(crate) fn follow(&mut self, earlier: &Self) {
        self.was_stripped |= earlier.was_stripped;
        self.was_joined |= earlier.was_joined;
        self.foreign = earlier.foreign.or(self.foreign);
        self.odd = earlier.odd.or(self.odd);
        self.replaced = earlier.replaced.or(self.replaced);
    }

    /// Whether all lines are removed.
    pub(crate) fn is_empty(&self) -> bool {
        self.taken == self.lines.len()
    }
}

/// Read `source` to its end and send its lines; the last one needs no delimiter. This blocks, and needs its own
/// thread. It ends early if the receiver is gone.
pub(crate) fn read(source: impl Read, format: Format, chunks: &mpsc::Sender<io::Result<Chunk>>) {
    let opened = if format.is_text { decoded(source) } else { Ok((Box::new(source) as _, None)) };
    let (mut source, mark) = match opened {
        Ok(opened) => opened,
        Err(error) => return drop(chunks.blocking_send(Err(error))),
    };
    let mut splitter = Splitter { format, number: 0, carry: Vec::new() };
    loop {
        let outcome = splitter.next(&mut source).transpose();
        let Some(mut outcome) = outcome else { return };
        if let Ok(chunk) = &mut outcome
            && format.is_text
        {
            chunk.mark = mark;
            chunk.foreign = chunk.find_foreign();
            chunk.odd = chunk.find_odd();
            chunk.replaced = chunk.find_replaced();
        }
        let is_over = outcome.is_err();
        if chunks.blocking_send(outcome).is_err() || is_over {
            return;
        }
    }
}

/// Drop the byte-order mark of `source`, and convert UTF-16 to UTF-8. Also return the encoding that the mark names.
fn decoded<'a>(source: impl Read + 'a) -> io::Result<(Box<dyn Read + 'a>, Option<&'static Encoding>)> {
    // The decoder waits for three bytes, which would hold back a shorter first line on a pipe. So it gets only marked texts.
    let (mut source, mut start) = (BufReader::with_capacity(READ_SIZE, source), Vec::new());
    source.by_ref().take(MARK.len() as u64).read_until(b'\n', &mut start)?;
    start.extend_from_slice(source.buffer());
    let mark = Encoding::for_bom(&start);
    let whole = io::Cursor::new(start).chain(source.into_inner());
    let Some((encoding, _)) = mark else { return Ok((Box::new(whole), None)) };

    let mut decoder = DecodeReaderBytesBuilder::new();
    let text = decoder.utf8_passthru(true).strip_bom(true).build_with_buffer(whole, vec![0; READ_SIZE])?;
    Ok((Box::new(text), Some(encoding)))
}

struct Splitter {
    format: Format,
    /// Lines seen, skipped and empty ones included.
    number: u64,
    /// The start of a line whose end has not been read yet.
    carry: Vec<u8>,
}

impl Splitter {
    fn next(&mut self, source: &mut impl Read) -> io::Result<Option<Chunk>> {
        loop {
            let mut bytes = std::mem::take(&mut self.carry);
            let known = bytes.len();
            bytes.resize(known + READ_SIZE, 0);
            let read = match source.read(&mut bytes[known..]) {
                Err(error) if error.kind() == io::ErrorKind::Interrupted => 0,
                Err(error) => return Err(error),
                Ok(0) if known == 0 => return Ok(None),
                Ok(0) => {
                    bytes.truncate(known);
                    return Ok(Some(self.chunk_of(bytes)).filter(|chunk| !chunk.is_empty()));
                }
                Ok(read) => read,
            };
            bytes.truncate(known + read);
            let Some(last) = memchr::memrchr(self.format.delimiter, &bytes[known..]) else {
                let line = self.number + 1;
                // A line that is left out may have any length.
                self.carry = if line > self.format.skip { bytes } else { Vec::new() };
                if self.carry.len() > LINE_MAX {
                    return Err(io::Error::other(TooLong { line }));
                }
                continue;
            };
            self.carry = bytes.split_off(known + last + 1);
            let chunk = self.chunk_of(bytes);
            if !chunk.is_empty() {
                return Ok(Some(chunk));
            }
        }
    }

    fn chunk_of(&mut self, bytes: Vec<u8>) -> Chunk {
        let Format { delimiter, is_text, skip } = self.format;
        let (mut lines, mut was_stripped, mut was_joined) = (Vec::new(), false, false);
        let mut start = 0;
        while start < bytes.len() {
            let end = memchr::memchr(delimiter, &bytes[start..]).map_or(bytes.len(), |at| start + at);
            let is_of_windows = is_text && end < bytes.len() && bytes[start..end].ends_with(b"\r");
            let is_marked = is_text && bytes[start..end].starts_with(MARK);
            let range = start + usize::from(is_marked) * MARK.len()..end - usize::from(is_of_windows);
            self.number += 1;
            if !range.is_empty() && self.number > skip {
                was_stripped |= is_of_windows;
                was_joined |= is_marked;
                lines.push(Line { number: self.number, range });
            }
            start = end + 1;
        }
        Chunk { bytes, lines, was_stripped, was_joined, ..Chunk::default() }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns a few bytes at a time, so that reads split lines everywhere.
    struct Dribble<'a>(&'a [u8], usize);

    impl Read for Dribble<'_> {
        fn read(&mut self, buf: &mut [u8]) -> io::Result<usize> {
            let few = self.1.min(buf.len());
            Read::read(&mut self.0, &mut buf[..few])
        }
    }

    const PLAIN: Format = Format { delimiter: b'\n', is_text: false, skip: 0 };

    fn lines(content: &[u8], step: usize, skip: u64) -> Vec<(u64, String)> {
        formatted(content, step, Format { skip, ..PLAIN })
    }

    fn formatted(content: &[u8], step: usize, format: Format) -> Vec<(u64, String)> {
        let (sender, mut receiver) = mpsc::channel(1000);
        read(Dribble(content, step), format, &sender);
        drop(sender);
        let mut lines = Vec::new();
        while let Some(chunk) = receiver.blocking_recv() {
            let mut chunk = chunk.unwrap();
            assert!(!chunk.is_empty());
            while !chunk.is_empty() {
                let line = String::from_utf8(chunk.peek(1, 0).next().unwrap().to_vec()).unwrap();
                lines.push((chunk.remove(1), line));
            }
        }
        lines
    }

    #[test]
    fn lines_are_numbered_wherever_they_are_torn_and_empty_ones_count_but_are_left_out() {
        let expected: Vec<(u64, String)> =
            [(1, "one"), (3, "three\r"), (6, "last")].map(|(number, line)| (number, line.to_owned())).into();
        for step in 1..30 {
            assert_eq!(lines(b"one\n\nthree\r\n\n\nlast", step, 0), expected, "{step}");
            assert_eq!(lines(b"one\n\nthree\r\n\n\nlast\n", step, 0), expected, "{step}");
            assert_eq!(lines(b"one\n\nthree\r\n\n\nlast", step, 2), expected[1..], "{step}");
            assert_eq!(lines(b"one\n\nthree\r\n\n\nlast", step, 6), [], "{step}");
        }
        assert_eq!(lines(b"", 1, 0), []);
        assert_eq!(lines(b"\n\n\n", 1, 0), []);
    }

    #[test]
    fn line_ends_of_windows_are_stripped_where_that_is_wanted() {
        let windows = Format { is_text: true, ..PLAIN };
        let expected = [(1, "one".to_owned()), (3, "t\rwo".to_owned()), (4, "three\r".to_owned())];
        for step in 1..20 {
            assert_eq!(formatted(b"one\r\n\r\nt\rwo\nthree\r", step, windows), expected, "{step}");
        }
        let mut splitter = Splitter { format: windows, number: 0, carry: Vec::new() };
        assert!(!splitter.chunk_of(b"a\n\r\n".to_vec()).was_stripped, "an empty line is no message");
        assert!(splitter.chunk_of(b"a\nb\r\n".to_vec()).was_stripped);
    }

    #[test]
    fn a_text_of_windows_is_published_as_utf8_without_its_mark() {
        let text = Format { is_text: true, ..PLAIN };
        let utf16: Vec<u8> = "\u{feff}Köln\r\n🐘\n".encode_utf16().flat_map(u16::to_le_bytes).collect();
        let expected = [(1, "Köln".to_owned()), (2, "🐘".to_owned())];
        for content in [&utf16, "\u{feff}Köln\r\n🐘\n".as_bytes()] {
            for step in 1..9 {
                assert_eq!(formatted(content, step, text), expected, "{step}");
            }
            let (sender, mut receiver) = mpsc::channel(2);
            read(content, text, &sender);
            assert!(receiver.blocking_recv().unwrap().unwrap().mark.is_some());
        }
        for step in 1..9 {
            let joined = utf16.repeat(2);
            for content in [&joined, "\u{feff}Köln\r\n🐘\n".repeat(2).as_bytes()] {
                assert_eq!(formatted(content, step, text)[2], (3, "Köln".to_owned()), "{step}");
            }
        }
        assert_eq!(formatted("\u{feff}a".as_bytes(), 2, PLAIN), [(1, "\u{feff}a".to_owned())]);
        assert_eq!(formatted(b"\xfe\xff\0a", 1, text), [(1, "a".to_owned())]);
        assert_eq!(formatted(b"\xff\xfe", 1, text), []);
    }

    #[test]
    fn broken_utf16_is_replaced() {
        let lines = formatted(b"\xff\xfea\0\x3d\xd8\n\0b", 100, Format { is_text: true, ..PLAIN });
        assert_eq!(lines, [(1, "a\u{fffd}".to_owned()), (2, "\u{fffd}".to_owned())]);
    }

    #[test]
    fn the_first_line_with_a_replacement_is_noted_only_in_utf16() {
        let noted = |text: &[u8]| {
            let (chunks, mut received) = mpsc::channel(8);
            read(text, Format { is_text: true, ..PLAIN }, &chunks);
            std::iter::from_fn(|| received.try_recv().ok()).find_map(|chunk| chunk.unwrap().replaced)
        };
        assert_eq!(noted(b"\xff\xfea\0\n\0x"), Some(2));
        assert_eq!([noted(b"\xff\xfea\0\n\0"), noted("\u{feff}\u{fffd}\n".as_bytes())], [None; 2]);
    }

    #[test]
    fn a_line_is_sent_before_anything_more_is_read() {
        /// Stands for a pipe on which nothing more has arrived.
        struct Silent;

        impl Read for Silent {
            fn read(&mut self, _: &mut [u8]) -> io::Result<usize> {
                Err(io::ErrorKind::WouldBlock.into())
            }
        }

        for (arrived, line) in [
            (&b"a\n"[..], &b"a"[..]),
            (b"ab\n", b"ab"),
            (b"\xff\n", b"\xff"),
            (b"\xef\xbb\n", b"\xef\xbb"),
            (b"\xef\xbb\xbf\xf6\n", b"\xf6"),
            (b"\xff\xfea\0\n\0", b"a"),
        ] {
            for step in [1, 100] {
                let (sender, mut receiver) = mpsc::channel(2);
                read(Dribble(arrived, step).chain(Silent), Format { is_text: true, ..PLAIN }, &sender);
                let chunk = receiver.blocking_recv().unwrap().unwrap();
                assert_eq!(Vec::from_iter(chunk.peek(2, 100)), [line], "{arrived:?}");
            }
        }
    }

    #[test]
    fn a_line_in_another_encoding_is_named_and_stays_as_it_is() {
        let (sender, mut receiver) = mpsc::channel(2);
        let foreign = b"a\n\nK\xf6ln\n";
        read(&foreign[..], Format { is_text: true, ..PLAIN }, &sender);
        read(&foreign[..], PLAIN, &sender);
        let chunk = receiver.blocking_recv().unwrap().unwrap();
        assert_eq!(chunk.foreign, Some(NotText { line: 3, byte: 0xf6 }));
        assert_eq!(chunk.peek(2, 100).last(), Some(&b"K\xf6ln"[..]));
        assert_eq!(receiver.blocking_recv().unwrap().unwrap().foreign, None, "this is no text");
    }

    #[test]
    fn given_messages_are_numbered_and_may_hold_anything() {
        let mut chunk = Chunk::of(&["skipped", "a\nb\r", "c"], 1);
        assert_eq!(chunk.peek(5, 100).collect::<Vec<_>>(), [b"a\nb\r".as_slice(), b"c"]);
        assert_eq!(chunk.remove(2), 3);
        assert!(chunk.is_empty() && Chunk::of(&["a"], 1).is_empty());
    }

    #[test]
    fn a_batch_has_as_many_lines_as_fit_and_one_that_is_too_large_goes_alone() {
        let mut splitter = Splitter { format: PLAIN, number: 0, carry: Vec::new() };
        let mut chunk = splitter.chunk_of(b"aaaa\nbb\ncc\nd\n".to_vec());
        assert_eq!(chunk.peek(10, 3).len(), 1);
        assert_eq!(chunk.peek(10, 6).len(), 2);
        assert_eq!(chunk.peek(3, 100).len(), 3);
        assert_eq!(chunk.peek(0, 100).len(), 0);
        assert_eq!(chunk.remove(2), 2);
        assert_eq!(chunk.peek(10, 100).collect::<Vec<_>>(), [b"cc".as_slice(), b"d"]);
        assert_eq!(chunk.remove(2), 4);
        assert!(chunk.is_empty());
    }

    #[test]
    fn a_line_that_no_node_takes_is_an_error() {
        let (sender, mut receiver) = mpsc::channel(10);
        read(Read::chain(&b"ok\n"[..], io::repeat(b'x')), PLAIN, &sender);
        assert!(receiver.blocking_recv().unwrap().is_ok());
        let error = receiver.blocking_recv().unwrap().unwrap_err();
        assert!(error.to_string().starts_with("line 2 is longer than"), "{error}");
        let long = Read::chain(io::repeat(b'x').take(LINE_MAX as u64 + 1_000_000), &b"\nnext\n"[..]);
        read(long, Format { skip: 1, ..PLAIN }, &sender);
        assert_eq!(
            receiver.blocking_recv().unwrap().unwrap().remove(1),
            2,
            "a line that is skipped may be longer"
        );
    }
}

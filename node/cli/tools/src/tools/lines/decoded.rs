//! Reading UTF-8 or UTF-16 input as UTF-8.

use std::io::{self, Read};

use bruit_wire::{Encoding, Utf16};

/// Reads `source`, dropping its byte-order mark and converting UTF-16 to UTF-8.
pub(super) struct Decoded<R> {
    source: R,
    state: Decoding,
    /// Decoded bytes that have not been read yet.
    ready: io::Cursor<Vec<u8>>,
    /// How the text is encoded, if it has a mark.
    pub(super) mark: Option<Encoding>,
}

enum Decoding {
    /// The first bytes, which do not tell the encoding yet.
    Start(Vec<u8>),
    Plain,
    Utf16(Utf16),
}

impl<R> Decoded<R> {
    pub(super) fn new(source: R) -> Self {
        Self { source, state: Decoding::Start(Vec::new()), ready: io::Cursor::default(), mark: None }
    }

    /// Leave every byte as it is.
    pub(super) fn verbatim(source: R) -> Self {
        Self { state: Decoding::Plain, ..Self::new(source) }
    }
}

impl<R: Read> Read for Decoded<R> {
    fn read(&mut self, buf: &mut [u8]) -> io::Result<usize> {
        loop {
            let copied = self.ready.read(buf)?;
            if copied > 0 {
                return Ok(copied);
            }
            let read = self.source.read(buf)?;
            let ready = match &mut self.state {
                Decoding::Plain => return Ok(read),
                Decoding::Start(start) => {
                    start.extend_from_slice(&buf[..read]);
                    let (encoding, mark) = match Encoding::detect(start) {
                        Some(detected) => detected,
                        None if read == 0 => (Encoding::Utf8, 0),
                        None => continue,
                    };
                    let rest = start.split_off(mark);
                    self.mark = (mark > 0).then_some(encoding);
                    match encoding {
                        Encoding::Utf8 => {
                            self.state = Decoding::Plain;
                            rest
                        }
                        Encoding::Utf16 { big_endian } => {
                            let mut decoder = Utf16::new(big_endian);
                            let text = decode(&mut decoder, &rest)?;
                            self.state = Decoding::Utf16(decoder);
                            text
                        }
                    }
                }
                Decoding::Utf16(decoder) if read == 0 => {
                    decoder.finish().map_err(io::Error::other)?;
                    return Ok(0);
                }
                Decoding::Utf16(decoder) => decode(decoder, &buf[..read])?,
            };
            self.ready = io::Cursor::new(ready);
            if read == 0 && self.ready.get_ref().is_empty() {
                return Ok(0);
            }
        }
    }
}

fn decode(decoder: &mut Utf16, bytes: &[u8]) -> io::Result<Vec<u8>> {
    let mut text = String::new();
    decoder.decode(bytes, &mut text).map_err(io::Error::other)?;
    Ok(text.into_bytes())
}

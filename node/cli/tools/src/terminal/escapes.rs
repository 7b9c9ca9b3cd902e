//! Standard output for text that others have chosen, such as the bodies of messages.

use std::io::{self, IsTerminal, Write};

use bruit_log::escape_directions;

/// Passes every byte to a file or a pipe. A terminal would obey escape sequences, so it gets no control characters but tabs
/// and newlines. Direction controls are spelt out for it.
pub struct Guarded<W> {
    output: W,
    is_terminal: bool,
}

/// Guard `output`, which leads to standard output. Each write has to hold whole characters.
pub fn guarded<W: Write>(output: W) -> Guarded<W> {
    Guarded { output, is_terminal: io::stdout().is_terminal() }
}

impl<W: Write> Write for Guarded<W> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if !self.is_terminal {
            return self.output.write(bytes);
        }
        let text =
            String::from_utf8_lossy(bytes).replace(|c: char| c.is_control() && !matches!(c, '\t' | '\n'), "");
        self.output.write_all(escape_directions(&text).as_bytes()).map(|()| bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        self.output.flush()
    }
}

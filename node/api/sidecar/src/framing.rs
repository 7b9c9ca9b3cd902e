//! Finds where an application's NSQ commands end, so that the sidecar can put one of its own between two. Pure.
//!
//! It keeps no body and checks nothing: the node ends a connection at its first invalid command.

/// So much of a line tells the commands apart.
const PREFIX_MAX: usize = 8;

#[derive(Debug, Default)]
pub(crate) struct Framing {
    part: Part,
    /// The first bytes of the current line or number.
    seen: Vec<u8>,
    /// How many bodies the current command has yet to begin.
    bodies: u32,
}

#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
enum Part {
    #[default]
    Line,
    /// An MPUB's size and count. As in nsqd, only the count says where it ends.
    BatchSize,
    Count,
    Size,
    /// With this many bytes to go.
    Body(usize),
}

impl Framing {
    pub(crate) fn is_between_commands(&self) -> bool {
        self.part == Part::Line && self.seen.is_empty()
    }

    /// Follow the next `bytes` of the connection. Return the first place in or around them that lies between commands.
    pub(crate) fn follow(&mut self, bytes: &[u8]) -> Option<usize> {
        let (mut at, mut first) = (0, None);
        loop {
            first = first.or(self.is_between_commands().then_some(at));
            if at == bytes.len() {
                return first;
            }
            at += match self.part {
                Part::Line => self.take_line(&bytes[at..]),
                Part::Body(left) => self.take_body(left, bytes.len() - at),
                _ => self.take_number(&bytes[at..]),
            };
        }
    }

    fn take_line(&mut self, bytes: &[u8]) -> usize {
        let end = bytes.iter().position(|byte| *byte == b'\n');
        let taken = end.map_or(bytes.len(), |end| end + 1);
        self.seen.extend(&bytes[..taken.min(PREFIX_MAX - self.seen.len())]);
        if end.is_some() {
            self.part = match self.seen.split(u8::is_ascii_whitespace).next().unwrap_or_default() {
                b"MPUB" => Part::BatchSize,
                b"PUB" | b"DPUB" | b"IDENTIFY" | b"AUTH" | b"REAUTH" => Part::Size,
                _ => Part::Line,
            };
            self.seen.clear();
        }
        taken
    }

    fn take_number(&mut self, bytes: &[u8]) -> usize {
        let taken = bytes.len().min(size_of::<u32>() - self.seen.len());
        self.seen.extend(&bytes[..taken]);
        let Some(number) = self.seen.first_chunk().copied().map(u32::from_be_bytes) else { return taken };
        self.seen.clear();
        match self.part {
            Part::BatchSize => self.part = Part::Count,
            Part::Count => {
                self.bodies = number;
                self.next_body();
            }
            _ => self.part = Part::Body(number as usize),
        }
        taken
    }

    fn take_body(&mut self, left: usize, available: usize) -> usize {
        if available < left {
            self.part = Part::Body(left - available);
        } else {
            self.next_body();
        }
        left.min(available)
    }

    const fn next_body(&mut self) {
        self.part = if self.bodies > 0 { Part::Size } else { Part::Line };
        self.bodies = self.bodies.saturating_sub(1);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_command_ends_with_its_last_byte_wherever_it_is_cut() {
        let mut framing = Framing::default();
        for command in [
            &b"FIN 0123456789abcdef\n"[..],
            b"PUB t\n\0\0\0\x05NOP\n\n",
            b"MPUB t\n\0\0\0\x01\0\0\0\x02\0\0\0\x01\n\0\0\0\x02ab",
            b"IDENTIFY\r\n\0\0\0\x02{}",
        ] {
            for cut in 1..command.len() {
                assert_eq!(framing.follow(&command[..cut]), Some(0));
                assert_eq!(framing.follow(&[&command[cut..], b"NOP\n"].concat()), Some(command.len() - cut));
            }
        }
    }
}

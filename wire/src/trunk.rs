//! A trunk: one TCP connection that carries the [copies](crate::replication) and [links](crate::relay) that one node
//! opens to another.
//!
//! ```text
//! over QUIC      a stream with the purpose Trunk, on which the callee sends one blob: a pass, or nothing if it
//!                accepts no trunks
//! pass           port u16 LE | id [16] | secret [16]
//! over TCP       "  B1" | id, from the caller to the port for clients; then mutual TLS 1.3
//! inside of TLS  the secret, answered by one zero byte; then frames in both directions
//! frame          kind u8 | stream u64 LE | value u32 LE
//! ```
//!
//! A pass works once, and only while its QUIC stream is open. So reaching the port for clients is not enough to open a
//! trunk. Only the caller opens streams, and it never uses a number twice.
//!
//! A stream of the trunk with the purpose Trunk continues one that the caller has opened over
//! QUIC. Its first frame names that: 8 bytes that TLS exports for its connection under the label `bruit connection`, and its id
//! (u64 LE). The callee accepts with a frame of one byte. In each direction, all further data follows the end of the QUIC stream.

use crate::peer::Purpose;

/// What a node sends where a client sends `"  V2"`.
pub const MAGIC: [u8; 4] = *b"  B1";
/// Length of a frame without its data.
pub const HEAD: usize = 13;
/// Most bytes of data in one frame.
pub const DATA_MAX: u32 = 64 * 1024;
/// The credit with which each direction of a stream starts.
pub const WINDOW: u32 = 2 * 1024 * 1024;

/// The credit that a frame with `len` bytes of data uses up. Tiny frames take more memory than their length says.
#[must_use]
pub const fn cost(len: u32) -> u32 {
    len.saturating_add(64)
}

/// Permission to open one trunk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Pass {
    /// The callee's port for clients.
    pub port: u16,
    /// Sent in the clear, so that strangers never get to a handshake.
    pub id: [u8; 16],
    /// Sent encrypted, so that an eavesdropper cannot use the pass.
    pub secret: [u8; 16],
}

impl Pass {
    /// Return the bytes to send.
    #[must_use]
    pub fn to_bytes(&self) -> Vec<u8> {
        [&self.port.to_le_bytes()[..], &self.id, &self.secret].concat()
    }

    /// Read a pass. Later versions may append fields.
    #[must_use]
    pub fn parse(bytes: &[u8]) -> Option<Self> {
        let (port, rest) = bytes.split_first_chunk()?;
        let (id, rest) = rest.split_first_chunk()?;
        Some(Self { port: u16::from_le_bytes(*port), id: *id, secret: *rest.first_chunk()? })
    }
}

/// What a frame says about its stream.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Frame {
    /// The sender is alive. The stream's number is ignored.
    Heartbeat,
    /// The stream begins.
    Open(Purpose),
    /// This many bytes follow.
    Data(u32),
    /// The sender has read data, and returns this much credit.
    Credit(u32),
    /// The sender neither writes nor reads any more.
    Close,
}

impl Frame {
    /// Return the bytes to send.
    #[must_use]
    pub fn encode(self, stream: u64) -> [u8; HEAD] {
        let (kind, value) = match self {
            Self::Heartbeat => (0, 0),
            Self::Open(purpose) => (1, purpose as u32),
            Self::Data(len) => (2, len),
            Self::Credit(credit) => (3, credit),
            Self::Close => (4, 0),
        };
        let mut head = [kind; HEAD];
        let [_, number @ .., a, b, c, d] = &mut head;
        *number = stream.to_le_bytes();
        [*a, *b, *c, *d] = value.to_le_bytes();
        head
    }

    /// Read a frame and the number of its stream. `None` if it is invalid.
    #[must_use]
    pub fn decode(head: [u8; HEAD]) -> Option<(Self, u64)> {
        let [kind, stream @ .., a, b, c, d] = head;
        let frame = match (kind, u32::from_le_bytes([a, b, c, d])) {
            (0, _) => Self::Heartbeat,
            (1, code) => Self::Open(Purpose::of(code.try_into().ok()?)?),
            (2, len @ 1..=DATA_MAX) => Self::Data(len),
            (3, credit @ ..=WINDOW) => Self::Credit(credit),
            (4, _) => Self::Close,
            _ => return None,
        };
        Some((frame, u64::from_le_bytes(stream)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn golden_frames() {
        for (frame, kind, value) in [
            (Frame::Heartbeat, 0, 0),
            (Frame::Open(Purpose::Copy), 1, 7),
            (Frame::Data(9), 2, 9),
            (Frame::Credit(200), 3, 200),
            (Frame::Close, 4, 0),
        ] {
            let golden = [kind, 2, 1, 0, 0, 0, 0, 0, 0, value, 0, 0, 0];
            assert_eq!((frame.encode(0x102), Frame::decode(golden)), (golden, Some((frame, 0x102))));
        }
    }

    #[test]
    fn frames_beyond_the_limits_are_invalid() {
        let beyond = [Frame::Data(0), Frame::Data(DATA_MAX + 1), Frame::Credit(WINDOW + 1)];
        for head in beyond.map(|frame| frame.encode(1)).into_iter().chain([[1; HEAD], [5; HEAD]]) {
            assert_eq!(Frame::decode(head), None, "{head:?}");
        }
    }

    #[test]
    fn a_pass_may_grow_but_not_shrink() {
        let pass = Pass { port: 4150, id: [1; 16], secret: [2; 16] };
        let golden = [&[0x36, 0x10][..], &[1; 16], &[2; 16], b"later"].concat();
        assert_eq!((&pass.to_bytes()[..], Pass::parse(&golden)), (&golden[..34], Some(pass)));
        assert_eq!(Pass::parse(&golden[..33]), None);
    }
}

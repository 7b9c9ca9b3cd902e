//! TLS and compression without a socket.

use std::io::{self, BufRead, ErrorKind, IoSlice, Write};

use bruit_wire::TlsSession;
use bruit_wire::compress::{Compression, Packer, Unpacker};
use bytes::{Buf, BufMut, BytesMut};
use rustls::{Connection, ProtocolVersion, ServerConnection};
use tokio::io::ReadBuf;

/// While this many bytes wait for the socket, the stack takes no more to send.
const OUT_MAX: usize = 256 * 1024;
/// Most bytes that the stack holds back until a handshake has ended.
const HELD_MAX: usize = 64 * 1024;
/// Plain bytes of a full TLS record.
const RECORD: usize = 16 * 1024;

/// The layers of one connection: TLS, if any, and compression inside it.
#[derive(derive_more::Debug, Default)]
#[debug("Stack {{ pending: {}, out: {}, .. }}", pending.len(), self.waiting())]
pub struct Stack {
    tls: Option<Box<Connection>>,
    packing: Option<(Packer, Unpacker)>,
    /// The unpacker filled its room last time and may hold more.
    unpacker_full: bool,
    /// Bytes from the socket that nothing has read yet.
    pending: BytesMut,
    /// Bytes for the socket, if there is no TLS.
    out: BytesMut,
    /// Bytes that TLS holds for the socket.
    encrypted: usize,
    /// Plain bytes for the next TLS record.
    record: Vec<u8>,
    /// Bytes that were put while the handshake ran.
    held: usize,
    /// The peer sends no more.
    ended: bool,
}

/// The result of [`Stack::read`].
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Found {
    /// The number of bytes read, at least one.
    Bytes(usize),
    /// Nothing to read before more comes from the socket.
    Nothing,
    End,
}

impl Stack {
    /// Begin with TLS alone and its handshake, in which the client speaks first.
    pub fn tls(tls: impl Into<Connection>) -> Self {
        Self::new(Some(tls.into()), None)
    }

    /// Begin without layers, for a client that will [`pack`](Self::pack).
    pub fn plain() -> Self {
        Self::new(None, None)
    }

    /// Begin with the layers that IDENTIFY agreed on. Each layer starts by sending `greeting`: first TLS
    /// without compression, then the compression inside it.
    pub fn negotiated(
        tls: Option<ServerConnection>,
        compression: Option<Compression>,
        greeting: &[u8],
    ) -> Self {
        let mut stack = Self::new(tls.map(Connection::from), None);
        if stack.tls.is_some() {
            stack.put(greeting);
            stack.flush();
        }
        if let Some(compression) = compression {
            stack.pack(compression);
            stack.put(greeting);
            stack.flush();
        }
        stack
    }

    /// Compress both directions from here on.
    pub(crate) fn pack(&mut self, compression: Compression) {
        self.packing = Some((Packer::new(compression), Unpacker::new(compression)));
    }

    fn new(tls: Option<Connection>, packing: Option<(Packer, Unpacker)>) -> Self {
        let tls = tls.map(|mut tls| {
            // `room` bounds the waiting bytes instead.
            tls.set_buffer_limit(None);
            Box::new(tls)
        });
        Self { tls, packing, ..Self::default() }
    }

    /// Where to append bytes from the socket. Do so only after [`Stack::read`] found nothing.
    pub(crate) const fn input(&mut self) -> &mut BytesMut {
        &mut self.pending
    }

    /// Note that the socket has ended.
    pub(crate) fn end(&mut self) {
        self.ended = true;
    }

    /// Read plain bytes into `room`, which must not be full.
    ///
    /// # Errors
    /// The peer's bytes are invalid; the text is for the log. There may still be bytes to send, because TLS
    /// tells the peer what it did wrong.
    pub(crate) fn read(&mut self, room: &mut ReadBuf<'_>) -> Result<Found, String> {
        loop {
            let found = self.pull(room)?;
            if found != Found::Nothing {
                return Ok(found);
            }
            if self.tls.is_none() || self.pending.is_empty() {
                return Ok(if self.ended { Found::End } else { Found::Nothing });
            }
            self.advance_tls()?;
        }
    }

    /// Read plain bytes from TLS, or from the socket's bytes if there is no TLS.
    fn pull(&mut self, room: &mut ReadBuf<'_>) -> Result<Found, String> {
        loop {
            let mut reader = self.tls.as_mut().map(|tls| tls.reader());
            let input = match &mut reader {
                None => &self.pending[..],
                Some(reader) => match reader.fill_buf() {
                    // Bytes that the unpacker still holds were sent before the end.
                    Ok([]) if self.unpacker_full => &[],
                    Ok([]) => return Ok(Found::End),
                    Ok(input) => input,
                    Err(error) if error.kind() == ErrorKind::WouldBlock => &[],
                    // The peer hung up without announcing the end. Every frame has a length, so no cut goes unnoticed.
                    Err(error) if error.kind() == ErrorKind::UnexpectedEof => return Ok(Found::End),
                    Err(error) => return Err(error.to_string()),
                },
            };
            if input.is_empty() && !self.unpacker_full {
                return Ok(Found::Nothing);
            }
            let (consumed, produced) = if let Some((_, unpacker)) = &mut self.packing {
                let done = unpacker
                    .unpack(input, room.initialize_unfilled())
                    .map_err(|corrupt| corrupt.to_string())?;
                room.advance(done.produced);
                self.unpacker_full = room.remaining() == 0;
                (done.consumed, done.produced)
            } else {
                let len = input.len().min(room.remaining());
                room.put_slice(&input[..len]);
                (len, len)
            };
            let starved = input.is_empty();
            match &mut reader {
                None => self.pending.advance(consumed),
                Some(reader) => reader.consume(consumed),
            }
            if produced > 0 {
                return Ok(Found::Bytes(produced));
            }
            if starved {
                return Ok(Found::Nothing);
            }
        }
    }

    /// Decrypt some of the input. TLS takes no more while it holds unread plain bytes.
    fn advance_tls(&mut self) -> Result<(), String> {
        let Some(tls) = &mut self.tls else { return Ok(()) };
        let mut bytes = &self.pending[..];
        let taken = tls.read_tls(&mut bytes).map_err(|error| error.to_string())?;
        let outcome = tls.process_new_packets().map_err(|error| error.to_string());
        self.pending.advance(taken);
        self.encrypted = outcome?.tls_bytes_to_write();
        if !self.is_handshaking() {
            self.held = 0;
        }
        Ok(())
    }

    /// How many plain bytes [`Stack::put`] may be given now.
    pub(crate) fn room(&self) -> usize {
        if self.held < HELD_MAX { OUT_MAX.saturating_sub(self.waiting()) } else { 0 }
    }

    /// Bytes that were put and not sent yet.
    pub(crate) fn waiting(&self) -> usize {
        self.out.len() + self.encrypted + self.record.len() + self.held
    }

    /// Take plain bytes to send. They may wait for a [`Stack::flush`].
    pub(crate) fn put(&mut self, plain: &[u8]) {
        match (&mut self.packing, &mut self.tls) {
            (None, None) => self.out.extend_from_slice(plain),
            // Whole records are encrypted where they are.
            (None, Some(tls)) if plain.len() >= RECORD && !tls.is_handshaking() => {
                let written = tls.writer().write_vectored(&[IoSlice::new(&self.record), IoSlice::new(plain)]);
                debug_assert_eq!(written.ok(), Some(self.record.len() + plain.len()));
                self.encrypted = unsent(tls);
                self.record.clear();
            }
            (None, Some(_)) => self.record.extend_from_slice(plain),
            (Some((packer, _)), _) => packer.put(plain, &mut self.record),
        }
        if self.tls.is_none() || self.record.len() >= RECORD {
            self.seal();
        }
    }

    /// Make everything that was put ready for the socket.
    pub(crate) fn flush(&mut self) {
        if let Some((packer, _)) = &mut self.packing {
            packer.flush(&mut self.record);
        }
        self.seal();
    }

    /// Announce the end, after everything that was put.
    pub(crate) fn close(&mut self) {
        self.flush();
        if let Some(tls) = &mut self.tls {
            tls.send_close_notify();
        }
    }

    /// Move packed bytes on, through TLS if there is any.
    fn seal(&mut self) {
        if self.record.is_empty() {
            return;
        }
        match &mut self.tls {
            None => self.out.extend_from_slice(&self.record),
            Some(tls) => {
                if tls.is_handshaking() {
                    self.held += self.record.len();
                }
                // This writes to memory, without a limit.
                let written = tls.writer().write_all(&self.record);
                debug_assert!(written.is_ok());
                self.encrypted = unsent(tls);
            }
        }
        self.record.clear();
    }

    /// Whether bytes are ready for the socket.
    pub(crate) fn wants_write(&self) -> bool {
        self.tls.as_ref().map_or(!self.out.is_empty(), |tls| tls.wants_write())
    }

    /// Write to `socket` once, and return how many bytes it took.
    pub(crate) fn write_to(&mut self, socket: &mut dyn Write) -> io::Result<usize> {
        if let Some(tls) = &mut self.tls {
            let written = tls.write_tls(socket)?;
            self.encrypted = unsent(tls);
            return Ok(written);
        }
        let written = socket.write(&self.out)?;
        self.out.advance(written);
        if self.out.is_empty() && self.out.capacity() > OUT_MAX {
            self.out = BytesMut::new();
        }
        Ok(written)
    }

    pub(crate) fn is_handshaking(&self) -> bool {
        self.tls.as_ref().is_some_and(|tls| tls.is_handshaking())
    }

    /// Continue without layers, to tell a peer why its handshake failed.
    pub(crate) fn strip(&mut self) {
        // TLS's alert goes first.
        let mut alert = BytesMut::new().writer();
        while self.wants_write() && self.write_to(&mut alert).is_ok() {}
        self.out = alert.into_inner();
        (self.tls, self.packing) = (None, None);
        (self.held, self.encrypted, self.unpacker_full) = (0, 0, false);
        self.record.clear();
        self.pending.clear();
    }

    /// The TLS session; `None` without TLS and before the handshake has ended.
    pub(crate) fn session(&self) -> Option<TlsSession> {
        let tls = self.tls.as_ref().filter(|tls| !tls.is_handshaking())?;
        let version = match tls.protocol_version()? {
            ProtocolVersion::TLSv1_2 => "TLS1.2",
            ProtocolVersion::TLSv1_3 => "TLS1.3",
            _ => "",
        };
        let suite = tls.negotiated_cipher_suite()?.suite();
        let cipher_suite = suite.as_str().unwrap_or_default().replace("TLS13_", "TLS_");
        let certificate = tls.peer_certificates().and_then(|chain| chain.first());
        let common_name = certificate.and_then(|certificate| common_name(certificate)).unwrap_or_default();
        Some(TlsSession { version, cipher_suite, common_name })
    }
}

/// How many bytes `tls` holds for the socket. After an error it does not tell, and counts as full until they are sent.
fn unsent(tls: &mut Connection) -> usize {
    if !tls.wants_write() {
        return 0;
    }
    tls.process_new_packets().map_or(OUT_MAX, |state| state.tls_bytes_to_write())
}

/// Return the common name of a certificate's subject.
fn common_name(certificate: &[u8]) -> Option<String> {
    let (_, certificate) = x509_parser::parse_x509_certificate(certificate).ok()?;
    let name = certificate.subject().iter_common_name().next()?;
    name.as_str().ok().map(str::to_owned)
}

#[cfg(test)]
mod tests;

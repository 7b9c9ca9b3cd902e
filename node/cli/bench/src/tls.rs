//! The client side of TLS for the load generator. It accepts any certificate, since it sends nothing worth
//! stealing.

use std::{
    io::{self, Read, Write},
    net::SocketAddr,
    sync::Arc,
};

use anyhow::{Context, Result};
use bruit_layers::Verifier;
use rustls::{ClientConfig, ClientConnection, pki_types::ServerName};

/// The encryption of a connection.
#[derive(Debug)]
pub(super) struct Tls(Box<ClientConnection>);

impl Tls {
    /// Prepare a handshake with the server at `address`. The first send and the receives after it carry it out.
    ///
    /// # Errors
    /// The cryptography library supports no version of TLS, which does not happen in practice.
    pub(super) fn begin(address: SocketAddr) -> Result<Self> {
        let crypto = Arc::new(bruit_env::real::crypto());
        let anyone = Arc::new(Verifier::anyone(&crypto));
        let config = ClientConfig::builder_with_provider(crypto)
            .with_safe_default_protocol_versions()
            .context("no version of TLS is there")?
            .dangerous()
            .with_custom_certificate_verifier(anyone)
            .with_no_client_auth();
        let name = ServerName::from(address.ip());
        let mut tls = ClientConnection::new(Arc::new(config), name).context("cannot start TLS")?;
        // A send waits for the socket, so the buffer does not grow.
        tls.set_buffer_limit(None);
        Ok(Self(Box::new(tls)))
    }

    /// Encrypt `bytes` and write them, together with pending handshake data.
    ///
    /// # Errors
    /// The connection is broken.
    pub(super) fn send(&mut self, bytes: &[u8], stream: &mut impl Write) -> io::Result<()> {
        self.0.writer().write_all(bytes)?;
        while self.0.wants_write() {
            self.0.write_tls(stream)?;
        }
        Ok(())
    }

    /// Decrypt bytes from the socket, and append the plain text to `plain`.
    ///
    /// # Errors
    /// The bytes are invalid, or the handshake failed.
    pub(super) fn receive(&mut self, mut bytes: &[u8], plain: &mut Vec<u8>) -> io::Result<()> {
        while !bytes.is_empty() {
            self.0.read_tls(&mut bytes)?;
            let state = self.0.process_new_packets().map_err(io::Error::other)?;
            let (start, more) = (plain.len(), state.plaintext_bytes_to_read());
            plain.resize(start + more, 0);
            self.0.reader().read_exact(&mut plain[start..])?;
        }
        Ok(())
    }
}

//! The beginning of a connection: IDENTIFY, the layers that it agrees on, and AUTH.

use std::{io, time::Duration};

use bruit_env::Conn;
use bruit_fetch::{Dialer, TokenRule};
use bruit_layers::{Stack, wrap};
use bruit_wire::{
    Endpoint,
    compress::Compression,
    nsq::{self, FrameType, MAGIC_V2},
    refusal::{Code, Refusal},
};
use serde_json::{Map, Value};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    time::timeout,
};

use crate::error::{Error, ErrorKind, Result};

/// The deflate level that NSQ's clients ask for.
pub const DEFLATE_LEVEL: u32 = 6;
/// How long to wait for a connection, and then for each answer.
const TIMEOUT: Duration = Duration::from_secs(5);
/// How long a node may take to have its authorisation servers check a token.
const AUTH_TIMEOUT: Duration = Duration::from_secs(30);
/// Bytes of a frame's type, which the frame's size includes.
const KIND: usize = 4;
/// Largest answer, bytes.
const ANSWER_MAX: usize = 64 << 10;
const RESPONSE: u32 = FrameType::Response as u32;
const ERROR: u32 = FrameType::Error as u32;

/// What a client says about itself, and what it asks for.
#[derive(Clone, Default, derive_more::Debug)]
// The token must not appear in logs.
#[debug("Introduction {{ fields: {fields:?}, .. }}")]
pub struct Introduction {
    /// The fields of IDENTIFY, apart from those for the layers.
    pub fields: Map<String, Value>,
    /// Shown if the node asks for one.
    pub token: Option<String>,
    /// What it takes to show the token at this address.
    pub token_rule: TokenRule,
    pub tls: Tls,
    /// The host that the node's certificate has to be for, if that is not the one in its address.
    pub certified_as: Option<String>,
    pub compression: Option<Compression>,
}

/// Whether a connection is encrypted.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Tls {
    #[default]
    Off,
    /// If the node has TLS, and the token is never sent without. A node behind a proxy for HTTPS may have none.
    ForToken,
    Required,
}

impl Introduction {
    /// The body of IDENTIFY.
    #[must_use]
    pub fn identify(&self) -> Value {
        let mut fields = self.fields.clone();
        let mut set = |name: &str, value: Value| drop(fields.insert(name.to_owned(), value));
        set("feature_negotiation", true.into());
        set("tls_v1", (self.tls != Tls::Off).into());
        match self.compression {
            None => {}
            Some(Compression::Snappy) => set("snappy", true.into()),
            Some(Compression::Deflate { level }) => {
                set("deflate", true.into());
                set("deflate_level", level.into());
            }
        }
        fields.into()
    }
}

/// A connection on which no command can be sent yet.
struct Opening<'a> {
    conn: Conn,
    address: &'a Endpoint,
    introduction: &'a Introduction,
}

/// Connect, and get to the point where commands can be sent. Also return the answer to IDENTIFY.
pub(super) async fn introduce(
    dialer: &Dialer,
    address: &Endpoint,
    introduction: &Introduction,
) -> Result<(Conn, Value)> {
    let conn = timeout(TIMEOUT, dialer.open(address)).await;
    let conn =
        conn.unwrap_or_else(|_| Err(io::Error::other(format!("no response within {} s", TIMEOUT.as_secs()))));
    let mut opening =
        Opening { conn: conn.map_err(|error| Error::unreachable(address, &error))?, address, introduction };

    // Missing fields mean off: a server other than nsqd may omit them.
    let mut granted = opening.identify().await?;
    let has_tls = opening.agree(dialer, &granted).await?;
    let has_token = introduction.token.is_some();
    let way_of_token = opening.check_token(dialer, has_tls);
    if way_of_token.is_err()
        && let Some(fields) = granted.as_object_mut()
    {
        // A server could ask for no token now, and wait for the renewed one.
        fields.remove("reauth");
    }
    if granted["auth_required"] == true || (granted["auth_optional"] == true && has_token) {
        if has_token {
            way_of_token?;
        }
        opening.authenticate().await?;
    }
    Ok((opening.conn, granted))
}

impl Opening<'_> {
    async fn identify(&mut self) -> Result<Value> {
        let (address, mut out) = (self.address, MAGIC_V2.to_vec());
        nsq::put_identify(&mut out, self.introduction.identify().to_string().as_bytes());
        match timeout(TIMEOUT, self.exchange(&out)).await {
            Ok(Ok((ERROR, text))) => {
                Err(Error::of_node(ErrorKind::Refused, &format!("the node at {address} refuses us"), &text))
            }
            Ok(Ok((_, reply))) => Ok(serde_json::from_slice(&reply).unwrap_or_default()),
            Ok(Err(error)) if error.kind() == io::ErrorKind::InvalidData => {
                Err(Error::not_nsq(address, &error.to_string()))
            }
            Ok(Err(error)) => Err(Error::lost(address, &error.to_string())),
            Err(_) => Err(Error::not_nsq(
                address,
                &format!("no response to IDENTIFY within {} s", TIMEOUT.as_secs()),
            )),
        }
    }

    /// Put the agreed layers around the connection, and return whether TLS is one. The node sends `OK` once in each of them.
    async fn agree(&mut self, dialer: &Dialer, granted: &Value) -> Result<bool> {
        let (address, Introduction { tls, certified_as, compression, .. }) =
            (self.address, self.introduction);
        let has_tls = *tls != Tls::Off && granted["tls_v1"] == true;
        if *tls == Tls::Required && !has_tls {
            return Err(Error::new(ErrorKind::NoTls, format!("the node at {address} has no TLS")));
        }
        let compression = match compression {
            None => None,
            Some(Compression::Snappy) if granted["snappy"] == true => Some(Compression::Snappy),
            Some(Compression::Deflate { .. }) if granted["deflate"] == true => {
                let level = granted["deflate_level"].as_u64().and_then(|level| level.try_into().ok());
                Some(Compression::Deflate { level: level.unwrap_or(DEFLATE_LEVEL) })
            }
            Some(_) => {
                let why = format!("the node at {address} does not support this compression: try without it");
                return Err(Error::new(ErrorKind::Refused, why));
            }
        };
        if !has_tls && compression.is_none() {
            return Ok(false);
        }

        let bare = std::mem::take(&mut self.conn);
        let layered;
        if has_tls {
            let encrypted = dialer.encrypt(bare, certified_as.as_deref().unwrap_or(address.host())).await;
            (self.conn, layered) = encrypted
                .map_err(|error| Error::new(ErrorKind::Certificate, format!("cannot use TLS: {error}")))?;
            self.expect_ok("TLS").await?;
        } else {
            (self.conn, layered) = wrap(bare, Stack::plain());
        }
        if let Some(compression) = compression {
            layered.pack(compression);
            self.expect_ok("compression").await?;
        }
        Ok(has_tls)
    }

    /// Wait for the node to confirm that a layer works.
    async fn expect_ok(&mut self, layer: &str) -> Result<()> {
        let address = self.address;
        let (kind, why) = match timeout(TIMEOUT, self.read_frame()).await {
            Ok(Ok((RESPONSE, answer))) if answer == b"OK" => return Ok(()),
            Ok(Ok((_, answer))) => (
                ErrorKind::Foreign,
                format!(
                    "the node at {address} responds to {layer} with {:?}",
                    String::from_utf8_lossy(&answer)
                ),
            ),
            Ok(Err(error)) => {
                let kind = if error.kind() == io::ErrorKind::InvalidData {
                    ErrorKind::Certificate
                } else {
                    ErrorKind::Lost
                };
                (kind, format!("{layer} with the node at {address} fails: {error}"))
            }
            Err(_) => (ErrorKind::Lost, format!("the node at {address} does not say whether {layer} works")),
        };
        Err(Error::new(kind, why))
    }

    /// Check that a token may go over this connection.
    fn check_token(&self, dialer: &Dialer, has_tls: bool) -> Result<()> {
        let (address, Introduction { tls, token_rule, .. }) = (self.address, self.introduction);
        if *tls == Tls::ForToken && !has_tls {
            let why = format!(
                "the node at {address} has no TLS, so the token would go unencrypted despite https://"
            );
            return Err(Error::new(ErrorKind::NoTls, why));
        }
        dialer.check_token(address, *token_rule, has_tls).map_err(|why| Error::withheld(address, why))
    }

    /// Send the token, and wait until the node accepts it.
    async fn authenticate(&mut self) -> Result<()> {
        let (address, mut out) = (self.address, Vec::new());
        let Some(token) = &self.introduction.token else {
            return Err(Error::new(ErrorKind::NoToken, format!("the node at {address} wants a token")));
        };
        nsq::put_auth(&mut out, token.as_bytes());
        match timeout(AUTH_TIMEOUT, self.exchange(&out)).await {
            Ok(Ok((RESPONSE, _))) => Ok(()),
            Ok(Ok((_, text))) => {
                // No authorisation server has answered, or the node has too many connections. Both may pass.
                let refusal = Refusal::of_frame(&String::from_utf8_lossy(&text));
                let kind = if matches!(refusal.code, Code::AuthUnavailable | Code::Unavailable | Code::Busy) {
                    ErrorKind::Unreachable
                } else {
                    ErrorKind::WrongToken
                };
                Err(Error::of_node(kind, &format!("the node at {address} does not take the token"), &text))
            }
            Ok(Err(error)) => Err(Error::lost(address, &error.to_string())),
            Err(_) => Err(Error::new(
                ErrorKind::Lost,
                format!("the node at {address} does not say whether it takes the token"),
            )),
        }
    }

    /// Send a command, and return the answer. A node that refuses a connection may answer and close it before everything is sent.
    async fn exchange(&mut self, command: &[u8]) -> io::Result<(u32, Vec<u8>)> {
        let mut sent = self.send(command).await;
        loop {
            match self.read_frame().await {
                Ok((RESPONSE, answer)) if answer == b"_heartbeat_" => sent = self.send(b"NOP\n").await,
                Ok(answer) => return Ok(answer),
                Err(error) => return sent.and(Err(error)),
            }
        }
    }

    async fn send(&mut self, command: &[u8]) -> io::Result<()> {
        self.conn.writer.write_all(command).await?;
        self.conn.writer.flush().await
    }

    /// Read the type and body of the next frame, and not a byte more: what follows may be in another layer.
    async fn read_frame(&mut self) -> io::Result<(u32, Vec<u8>)> {
        let reader = &mut self.conn.reader;
        let size = reader.read_u32().await? as usize;
        let Some(size) = size.checked_sub(KIND).filter(|size| *size <= ANSWER_MAX) else {
            return Err(io::Error::new(io::ErrorKind::InvalidData, format!("a frame of {size} bytes")));
        };
        let kind = reader.read_u32().await?;
        let mut body = vec![0; size];
        reader.read_exact(&mut body).await?;
        Ok((kind, body))
    }
}

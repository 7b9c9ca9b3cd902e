//! How a client introduces itself to a node: IDENTIFY, then the agreed layers, then AUTH (PROTOCOL.md, "IDENTIFY").

use std::{io, time::Duration};

use anyhow::bail;
use bruit_env::Conn;
use bruit_layers::{Stack, wrap};
use bruit_wire::{
    compress::Compression,
    nsq::{self, FrameType},
};
use serde_json::{Map, Value};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    time::timeout,
};

use super::{Access, Client, TIMEOUT, access::LEVEL, options::Options, payload};
use crate::system::hostname;

/// Bytes of a frame's type, which the frame's size includes.
const KIND: usize = 4;
/// Largest answer to IDENTIFY, bytes.
const ANSWER_MAX: usize = 64 << 10;
const RESPONSE: u32 = FrameType::Response as u32;
const ERROR: u32 = FrameType::Error as u32;
/// How long a node may take to have its authorisation servers check a token.
const AUTH_TIMEOUT: Duration = Duration::from_secs(30);

/// What a client says about itself, and what it asks for.
#[derive(Debug, Clone)]
pub(crate) struct Introduction {
    fields: Map<String, Value>,
    access: Access,
    /// Whether the node was found through an address with `https://`.
    follows_https: bool,
}

impl Introduction {
    /// Introduce the client as `user_agent`, with the access that the command line asks for.
    pub(crate) fn new(user_agent: &str) -> Self {
        let hostname = hostname();
        let fields = [("client_id", hostname.as_str()), ("hostname", &hostname), ("user_agent", user_agent)];
        let fields = fields.map(|(name, value)| (name.to_owned(), value.into())).into_iter().collect();
        Self { fields, access: Access::chosen(), follows_https: false }
    }

    /// If the node was found through `https://`, use TLS where it has that, and never send the token without. A node behind a
    /// proxy for HTTPS may have none.
    pub(crate) const fn following_https(mut self, follows: bool) -> Self {
        self.follows_https = follows;
        self
    }

    /// Add what `options` say.
    ///
    /// # Errors
    /// An option has an invalid value.
    pub(crate) fn with(mut self, options: &Options) -> anyhow::Result<Self> {
        self.follows_https &= options.text("tls_v1").is_none();
        self.fields.extend(options.fields()?);
        self.access = options.access(self.access)?;
        Ok(self)
    }

    /// Ask for the messages that the node holds itself, without those of the other nodes of its mesh.
    pub(crate) fn without_relay(mut self) -> Self {
        self.fields.insert("relay".to_owned(), false.into());
        self
    }

    /// Ask to send and receive headers. [`Client::has_headers`] says whether the node can do that.
    pub(crate) fn with_headers(mut self) -> Self {
        self.fields.insert("headers".to_owned(), true.into());
        self
    }

    fn identify(&self) -> Vec<u8> {
        let (access, mut fields) = (&self.access, self.fields.clone());
        fields.insert("feature_negotiation".to_owned(), true.into());
        fields.insert("tls_v1".to_owned(), (access.tls || self.follows_https).into());
        match access.compression {
            None => {}
            Some(Compression::Snappy) => drop(fields.insert("snappy".to_owned(), true.into())),
            Some(Compression::Deflate { level }) => {
                fields.insert("deflate".to_owned(), true.into());
                fields.insert("deflate_level".to_owned(), level.into());
            }
        }
        Value::from(fields).to_string().into_bytes()
    }
}

impl Client {
    /// Introduce the client, up to the point where commands can be sent.
    pub(super) async fn introduce(&mut self, introduction: &Introduction) -> anyhow::Result<()> {
        nsq::put_identify(self.out(), &introduction.identify());
        // Missing fields mean off: a server other than nsqd may omit them.
        let granted: Value = match timeout(TIMEOUT, self.exchange()).await {
            Ok(Ok((ERROR, text))) => {
                bail!("the node at {} refuses us: {}", self.address, String::from_utf8_lossy(&text))
            }
            Ok(Ok((_, reply))) => serde_json::from_slice(&reply).unwrap_or_default(),
            Ok(Err(error)) if error.kind() == io::ErrorKind::InvalidData => {
                return Err(self.not_nsq(&error.to_string()));
            }
            Ok(Err(error)) => return Err(self.lost(&error.to_string())),
            Err(_) => {
                let seconds = TIMEOUT.as_secs();
                return Err(self.not_nsq(&format!("no answer to IDENTIFY within {seconds} s")));
            }
        };
        self.msg_timeout = granted["msg_timeout"].as_u64().map_or(self.msg_timeout, Duration::from_millis);
        self.has_headers = granted["headers"] == true;
        let mut access = introduction.access.clone();
        access.tls |= introduction.follows_https && granted["tls_v1"] == true;
        self.agree(&access, &granted).await?;
        if granted["auth_required"] == true || (granted["auth_optional"] == true && access.token.is_some()) {
            if introduction.follows_https && !access.tls && access.token.is_some() {
                bail!(
                    "the node at {0} has no TLS, so the token would go unencrypted despite https://: give it --tls-cert and \
                     --tls-key, or accept that with --nsqd-tcp-address {0}",
                    self.address
                );
            }
            self.authenticate(access.token.as_deref()).await?;
        }
        Ok(())
    }

    /// Put the agreed layers around the connection. The node sends `OK` once in each of them.
    async fn agree(&mut self, access: &Access, granted: &Value) -> anyhow::Result<()> {
        let address = self.address.clone();
        if access.tls && granted["tls_v1"] != true {
            bail!("the node at {address} has no TLS: give it --tls-cert and --tls-key, or leave out --tls");
        }
        let compression = match access.compression {
            None => None,
            Some(Compression::Snappy) if granted["snappy"] == true => Some(Compression::Snappy),
            Some(Compression::Deflate { .. }) if granted["deflate"] == true => {
                let level = granted["deflate_level"].as_u64().and_then(|level| level.try_into().ok());
                Some(Compression::Deflate { level: level.unwrap_or(LEVEL) })
            }
            Some(_) => bail!("the node at {address} does not support this compression: try without it"),
        };
        if !access.tls && compression.is_none() {
            return Ok(());
        }
        let conn = self.take_conn();
        let layered = if access.tls {
            let (conn, layered) = access.encrypt(conn, &address).await?;
            self.conn = conn;
            self.expect_ok("TLS").await?;
            layered
        } else {
            let (conn, layered) = wrap(conn, Stack::plain());
            self.conn = conn;
            layered
        };
        if let Some(compression) = compression {
            layered.pack(compression);
            self.expect_ok("compression").await?;
        }
        Ok(())
    }

    fn take_conn(&mut self) -> Conn {
        let nothing = Conn { reader: Box::new(tokio::io::empty()), writer: Box::new(tokio::io::empty()) };
        std::mem::replace(&mut self.conn, nothing)
    }

    /// Wait for the node to confirm that a layer works.
    async fn expect_ok(&mut self, layer: &str) -> anyhow::Result<()> {
        let address = self.address.clone();
        let Ok(outcome) = timeout(TIMEOUT, self.read_frame()).await else {
            bail!("the node at {address} does not say whether {layer} works")
        };
        match outcome {
            Ok((RESPONSE, answer)) if answer == b"OK" => Ok(()),
            Ok((_, answer)) => {
                bail!("the node at {address} answers {layer} with {:?}", String::from_utf8_lossy(&answer))
            }
            Err(error) => {
                let text = error.to_string();
                let hint = match text.contains("UnknownIssuer") {
                    true => ": name the authority that its certificate comes from with --tls-ca-file",
                    false => "",
                };
                bail!("{layer} with the node at {address} fails: {text}{hint}")
            }
        }
    }

    /// Send everything in `out`, and return the answer. A node that refuses a connection may answer and close it
    /// before everything is sent.
    async fn exchange(&mut self) -> io::Result<(u32, Vec<u8>)> {
        let out = std::mem::take(&mut self.out);
        let sent = match self.conn.writer.write_all(&out).await {
            Ok(()) => self.conn.writer.flush().await,
            failed => failed,
        };
        let answer = self.read_frame().await;
        if answer.is_ok() { answer } else { sent.and(answer) }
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

    /// Send the token, and wait until the node accepts it.
    async fn authenticate(&mut self, token: Option<&str>) -> anyhow::Result<()> {
        let address = self.address.clone();
        let Some(token) = token else {
            bail!(
                "the node at {address} wants a token: name a file that holds it with --token-file, or set BRUIT_TOKEN"
            );
        };
        nsq::put_auth(self.out(), token.as_bytes());
        let answer = timeout(AUTH_TIMEOUT, self.wait_for(Self::take_frame)).await;
        match answer.ok().transpose()? {
            Some((FrameType::Response, _)) => Ok(()),
            Some((_, frame)) => {
                bail!(
                    "the node at {address} does not take the token: {}",
                    String::from_utf8_lossy(payload(&frame))
                )
            }
            None => bail!("the node at {address} does not say whether it takes the token"),
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn told(options: &[&str]) -> Value {
        let options: Vec<String> = options.iter().map(|option| (*option).to_owned()).collect();
        let options = Options::parse(&options).unwrap();
        serde_json::from_slice(&Introduction::new("a/1").with(&options).unwrap().identify()).unwrap()
    }

    #[test]
    fn options_say_what_is_asked_for() {
        let plain = told(&[]);
        assert_eq!((&plain["user_agent"], &plain["tls_v1"]), (&json!("a/1"), &json!(false)));
        assert_eq!((&plain["snappy"], &plain["msg_timeout"]), (&Value::Null, &Value::Null));
        let asked =
            told(&["user_agent,b/2", "tls_v1,true", "deflate,true", "deflate_level,3", "msg_timeout,90s"]);
        assert_eq!((&asked["user_agent"], &asked["tls_v1"]), (&json!("b/2"), &json!(true)));
        assert_eq!((&asked["deflate"], &asked["deflate_level"]), (&json!(true), &json!(3)));
        assert_eq!(asked["msg_timeout"], 90_000);
        assert_eq!(told(&["snappy"])["snappy"], true);
    }

    #[test]
    fn other_nodes_messages_come_too_unless_they_are_declined() {
        let identify = |introduction: Introduction| -> Value {
            serde_json::from_slice(&introduction.identify()).unwrap()
        };
        assert_eq!(identify(Introduction::new("a/1")).get("relay"), None);
        assert_eq!(identify(Introduction::new("a/1").without_relay())["relay"], false);
    }
}

//! From a connection's first byte to `connection.open-ok`.

use std::sync::Arc;

use amq_protocol::{
    protocol::{
        AMQPClass,
        connection::{AMQPMethod, OpenOk, Start, StartOk, Tune, TuneOk},
    },
    types::{AMQPValue, FieldTable, parsing::parse_field_table},
};
use bruit_access::{
    auth::Asker,
    gate::client_of,
    places::{Holder, Place},
};
use bruit_env::Ends;
use bruit_layers::{Layered, TlsRequired};
use bruit_watch::watch::callers::{Caller, over_tls};

use crate::{
    access::{Access, Login},
    codec::{
        Code, Decoder, Exception, Incoming, Result,
        frames::{table, text},
        message::scalar_text,
    },
    outbox::Outbox,
    reader::Reader,
    server::Server,
    session::{Session, Terms},
};

const PROTOCOL_HEADER: [u8; 8] = *b"AMQP\0\0\x09\x01";
const FRAME_MIN: u32 = 4096;
const FRAME_MAX: u32 = 131_072;
const CHANNEL_MAX: u16 = 2047;
/// In seconds.
const HEARTBEAT: u16 = 60;
/// The largest frame of a client that has yet to show its token, which may be a long JWT.
const STRANGER_FRAME_MAX: usize = 40 * 1024;
/// Most characters of what a client says about itself.
const SHOWN_MAX: usize = 64;

/// RabbitMQ's, without `consumer_priorities`.
const CAPABILITIES: [&str; 8] = [
    "authentication_failure_close",
    "basic.nack",
    "connection.blocked",
    "consumer_cancel_notify",
    "direct_reply_to",
    "exchange_exchange_bindings",
    "per_consumer_qos",
    "publisher_confirms",
];

/// Why a handshake has ended.
pub(crate) enum Failure {
    /// There is nothing more to say: the client has gone, or speaks another version.
    Silently,
    With(Exception),
}

impl From<Exception> for Failure {
    fn from(exception: Exception) -> Self {
        Self::With(exception)
    }
}

pub(crate) const fn first_decoder() -> Decoder {
    Decoder::new(STRANGER_FRAME_MAX, 0, 0)
}

pub(crate) struct Handshake<'a> {
    pub(crate) server: &'a Arc<Server>,
    pub(crate) outbox: &'a Arc<Outbox>,
    pub(crate) ends: Ends,
    pub(crate) tls: Option<&'a Layered>,
    pub(crate) place: &'a Place,
}

impl Handshake<'_> {
    pub(crate) async fn run(self, reader: &mut Reader) -> Result<Session, Failure> {
        if reader.read_header().await.ok_or(Failure::Silently)? != PROTOCOL_HEADER {
            self.outbox.put(|out| out.extend_from_slice(&PROTOCOL_HEADER));
            return Err(Failure::Silently);
        }
        let node = self.server.node();
        if self.tls.is_none() && node.config.tls.required != TlsRequired::No {
            // Before the client sends its token.
            return Err(Code::AccessRefused.because("this node requires TLS: use amqps://").into());
        }
        self.send(AMQPMethod::Start(start()));
        let AMQPMethod::StartOk(introduced) = next(reader).await? else { return Err(misplaced("start-ok")) };
        let (access, caller) = self.log_in(&introduced).await?;

        self.send(AMQPMethod::Tune(Tune {
            channel_max: CHANNEL_MAX,
            frame_max: FRAME_MAX,
            heartbeat: HEARTBEAT,
        }));
        let AMQPMethod::TuneOk(TuneOk { channel_max, frame_max, heartbeat }) = next(reader).await? else {
            return Err(misplaced("tune-ok"));
        };
        if channel_max > CHANNEL_MAX {
            return Err(Code::NotAllowed.because(format!("channel_max can be at most {CHANNEL_MAX}")).into());
        }
        let frame_max = if frame_max == 0 { FRAME_MAX } else { frame_max };
        if !(FRAME_MIN..=FRAME_MAX).contains(&frame_max) {
            return Err(Code::NotAllowed
                .because(format!("frame_max has to be from {FRAME_MIN} to {FRAME_MAX}"))
                .into());
        }
        let AMQPMethod::Open(open) = next(reader).await? else { return Err(misplaced("open")) };
        if let Some(why) = self.server.why_leaving() {
            return Err(Code::ConnectionForced.because(why).into());
        }

        let (properties, vhost) = (&introduced.client_properties, open.virtual_host.as_str());
        let terms = Terms {
            // A URL that ends in a slash names the empty one, and means the default.
            vhost: if vhost.is_empty() { bruit_wire::amqp::DEFAULT_VHOST } else { vhost }.into(),
            frame_max: frame_max as usize,
            channel_max: if channel_max == 0 { CHANNEL_MAX } else { channel_max },
            heartbeat,
            hears_cancel: can(properties, "consumer_cancel_notify"),
            hears_blocked: can(properties, "connection.blocked"),
            changes_prefetch: shown(properties, "product") == "py-amqp",
        };
        reader.decoder =
            Decoder::new(terms.frame_max, terms.channel_max, self.server.queues.router.size_limit().bytes);
        self.send(AMQPMethod::OpenOk(OpenOk {}));
        Ok(Session::new(Arc::clone(self.server), terms, access, Arc::clone(self.outbox), caller))
    }

    fn send(&self, method: AMQPMethod) {
        self.outbox.send(0, AMQPClass::Connection(method));
    }

    async fn log_in(&self, introduced: &StartOk) -> Result<(Access, Caller)> {
        let (user, password) = credentials(introduced).ok_or_else(|| {
            Code::AccessRefused.because("log in by PLAIN or AMQPLAIN, with the token as the password")
        })?;
        let (ip, properties) = (self.ends.peer.ip(), &introduced.client_properties);
        // py-amqp has a name of its own for it.
        let version = shown(properties, "version") + &shown(properties, "product_version");
        let agent = format!("{}/{version}", shown(properties, "product"));
        let common_name = self.tls.and_then(Layered::session).map(|it| it.common_name).unwrap_or_default();
        let asker = Asker { ip, tls: self.tls.is_some(), common_name };
        let login = Login { address: client_of(self.ends), asker, user, agent: agent.clone() };
        let access = Access::open(self.server.node(), login, &password).await?;

        let grant = access.grant();
        if !self.place.claim(&Holder::of(grant.as_deref())) {
            return Err(Code::ResourceError.because("too many connections on this node: try again later"));
        }
        let via = if self.tls.is_some() { over_tls("AMQP") } else { "AMQP" };
        let identity = grant.map(|it| it.identity.clone()).unwrap_or_default();
        Ok((
            access,
            Caller { via, ip: Some(ip), name: shown(properties, "connection_name"), agent, identity },
        ))
    }
}

fn start() -> Start {
    let capabilities = table(CAPABILITIES.map(|name| (name, AMQPValue::Boolean(true))));
    let properties = [
        ("product", text("bruit")),
        ("version", text(env!("CARGO_PKG_VERSION"))),
        ("capabilities", AMQPValue::FieldTable(capabilities)),
    ];
    Start {
        version_major: 0,
        version_minor: 9,
        server_properties: table(properties),
        mechanisms: b"PLAIN AMQPLAIN".to_vec().into(),
        locales: b"en_US".to_vec().into(),
    }
}

async fn next(reader: &mut Reader) -> Result<AMQPMethod, Failure> {
    loop {
        match reader.decode()? {
            Some((_, Incoming::Method(method))) => match *method {
                AMQPClass::Connection(AMQPMethod::Close(_)) => return Err(Failure::Silently),
                AMQPClass::Connection(method) => return Ok(method),
                _ => return Err(misplaced("open")),
            },
            Some(_) => return Err(misplaced("open")),
            None if reader.read().await => {}
            None => return Err(Failure::Silently),
        }
    }
}

fn misplaced(expected: &str) -> Failure {
    Code::CommandInvalid.because(format!("expected connection.{expected}")).into()
}

/// The user and the password.
fn credentials(introduced: &StartOk) -> Option<(String, Vec<u8>)> {
    let response = introduced.response.as_bytes();
    let (user, password) = match introduced.mechanism.as_str() {
        "PLAIN" => {
            let mut parts = response.splitn(3, |byte| *byte == 0).skip(1).map(<[u8]>::to_vec);
            (parts.next()?, parts.next()?)
        }
        "AMQPLAIN" => {
            // It is a table without its length.
            let with_length = [&(response.len() as u32).to_be_bytes(), response].concat();
            let (_, fields) = parse_field_table(&with_length[..]).ok()?;
            let field = |name| Some(scalar_text(fields.inner().get(name)?)?.into_owned());
            (field("LOGIN")?, field("PASSWORD")?)
        }
        _ => return None,
    };
    Some((String::from_utf8_lossy(&user).into_owned(), password))
}

fn can(properties: &FieldTable, capability: &str) -> bool {
    let capabilities = properties.inner().get("capabilities").and_then(AMQPValue::as_field_table);
    capabilities.is_some_and(|it| it.inner().get(capability) == Some(&AMQPValue::Boolean(true)))
}

/// Something that a client says about itself, for people.
fn shown(properties: &FieldTable, name: &str) -> String {
    let value = properties.inner().get(name).and_then(scalar_text).unwrap_or_default();
    String::from_utf8_lossy(&value).chars().filter(|c| !c.is_control()).take(SHOWN_MAX).collect()
}

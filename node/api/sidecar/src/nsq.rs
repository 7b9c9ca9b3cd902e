//! NSQ's protocol: each connection of an application gets one to a node.
//!
//! Only the beginning is understood. The sidecar makes the application's IDENTIFY its own, adds TLS and AUTH, and answers as a node
//! without those would. From then on it copies bytes, so a connection ends with its node, and the client connects again.
//! When the token changes, it puts a REAUTH between two commands.
//!
//! With a buffer, [`buffered`] stands before all this, and lets only those commands through that need a node.

mod buffered;

use std::{io, sync::Arc, time::Duration};

use bruit_access::gate::{Gate, client_of};
use bruit_client::{
    ErrorKind,
    connection::Introduction,
    nodes::{Node, Nodes, TokenChanges},
};
use bruit_env::{Conn, Env, Listener, LogThrottle, exit::Exiting};
use bruit_wire::nsq::{FrameType, MAGIC_V2, put_frame, put_reauth};
use bytes::{Buf, BytesMut};
use serde_json::{Map, Value};
use tokio::{
    io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt},
    select,
    sync::OwnedSemaphorePermit,
    time::{Instant, sleep, timeout},
};

use crate::{CONNECTIONS_MAX, buffer::Buffer, framing::Framing, metrics::Metrics};

/// Largest body of an IDENTIFY, bytes.
const IDENTIFY_MAX: usize = 64 << 10;
/// How long an application may take for its first command. By then a node would have sent it a heartbeat.
const FIRST_COMMAND: Duration = Duration::from_secs(30);
/// How long a stranger may take to read its refusal.
const REFUSING: Duration = Duration::from_secs(1);
/// Most bytes on their way in each direction of a connection.
const CHUNK: usize = 32 << 10;
/// Nothing on loopback needs these, and the node must not grant them: the sidecar could not tell.
const LAYERS: [&str; 3] = ["tls_v1", "snappy", "deflate"];

/// The first bytes of an application, as far as they have come.
#[derive(Debug, PartialEq, Eq)]
enum Beginning {
    Partial,
    /// The magic, and IDENTIFY with these fields. Together they have this many bytes.
    Identify(Map<String, Value>, usize),
    /// The magic, and another command.
    Other,
    /// The error for the application.
    Refused(&'static str),
}

/// What an application has sent first.
struct Opening {
    /// The fields of its IDENTIFY, if it begins with one.
    asked: Option<Map<String, Value>>,
    /// The bytes of the magic and that command.
    len: usize,
    /// All that was read, those bytes included.
    input: BytesMut,
}

/// What all connections share.
struct Port {
    env: Env,
    nodes: Nodes,
    name: String,
    exit: Exiting,
    terms: buffered::KnownTerms,
}

/// A connection counts against the limit until all its tasks have ended.
type Place = Arc<OwnedSemaphorePermit>;

impl Port {
    fn spawn(&self, place: Place, task: impl Future<Output = io::Result<()>> + Send + 'static) {
        let task = Box::pin(task);
        self.env.spawn_until(&self.exit, async move {
            if let Err(error) = task.await {
                tracing::debug!("a connection of the application has ended: {error}");
            }
            drop(place);
        });
    }
}

pub(crate) async fn serve(
    (mut listener, gate): (Box<dyn Listener>, Arc<Gate>),
    env: Env,
    nodes: Nodes,
    name: String,
    metrics: Arc<Metrics>,
    buffer: Option<Arc<Buffer>>,
    exit: Exiting,
) {
    let port = Arc::new(Port { env, nodes, name, exit, terms: buffered::KnownTerms::default() });
    let failures = LogThrottle::default();
    loop {
        let accepted = listener.accept().await.map_err(|error| error.to_string()).and_then(|(conn, ends)| {
            let place = Arc::clone(&metrics.nsq_places).try_acquire_owned();
            Ok((conn, client_of(ends), place.map_err(|_| format!("there are {CONNECTIONS_MAX} already"))?))
        });
        match accepted {
            Ok((conn, client, place)) if !gate.admits(client, false) => {
                port.spawn(Arc::new(place), turn_away(conn, gate.refuse(client)));
            }
            Ok((conn, _, place)) => {
                let (shared, place) = (Arc::clone(&port), Arc::new(place));
                match buffer.clone() {
                    Some(buffer) => {
                        port.spawn(Arc::clone(&place), buffered::serve(conn, shared, buffer, place))
                    }
                    None => {
                        port.spawn(place, async move { pass_on(conn, &shared.nodes, &shared.name).await })
                    }
                }
            }
            Err(why) => {
                if let Some(count) = failures.due() {
                    tracing::warn!(count, "a connection of the application is not accepted: {why}");
                }
                sleep(Duration::from_millis(10)).await;
            }
        }
    }
}

/// Refuse a stranger. What it sends is read for a moment, since closing at once could reset the connection before it has the error.
async fn turn_away(mut stranger: Conn, sentence: String) -> io::Result<()> {
    let refuse = async {
        say(&mut stranger, FrameType::Error, &format!("E_UNAUTHORIZED {sentence}")).await?;
        stranger.writer.shutdown().await?;
        tokio::io::copy(&mut stranger.reader, &mut tokio::io::sink()).await.map(drop)
    };
    timeout(REFUSING, refuse).await?
}

async fn pass_on(mut application: Conn, nodes: &Nodes, name: &str) -> io::Result<()> {
    let Some(Opening { asked, len, mut input }) = begin(&mut application).await? else { return Ok(()) };
    input.advance(len);

    let introduction = introduction(asked.clone().unwrap_or_default(), name, nodes.zone());
    // Before the token is first shown, so that no change is missed.
    let token_changes = nodes.token_changes();
    let (connection, node) = match nodes.connect(&introduction, Instant::now() + nodes.patience()).await {
        Ok(connected) => connected,
        Err(why) => {
            let code = if why.kind() == ErrorKind::NoToken { "E_AUTH_FAILED" } else { "E_FAILED" };
            let of_node = why.answer().filter(|answer| answer.starts_with("E_"));
            let mut text = of_node.map_or_else(|| format!("{code} {why}"), str::to_owned);
            if text.starts_with("E_OTHER_MESH") {
                text += ": if the node's ports are forwarded, give the sidecar --node-tcp-port";
            }
            return say(&mut application, FrameType::Error, &text).await;
        }
    };
    if let Some(asked) = &asked {
        say(&mut application, FrameType::Response, &reply(asked, connection.granted.clone())).await?;
    }

    let token_changes = connection.has_reauth().then_some(token_changes);
    let ended = select! {
        biased;
        ended = join(application, connection.into_stream(), input, (nodes, &node), token_changes) => ended,
        why = nodes.until_silent(&node) => return Err(io::Error::other(why)),
    };
    // A node that drains takes connections, and closes them at each publish.
    nodes.is_ready(&node).await;
    ended
}

/// `None` if the application was refused.
async fn begin(application: &mut Conn) -> io::Result<Option<Opening>> {
    let mut input = BytesMut::new();
    let (asked, len) = match timeout(FIRST_COMMAND, read_beginning(application, &mut input)).await {
        // Only a node tells its id. The client may be this very sidecar, if its node's port has the same number as its own.
        Ok(Ok(Beginning::Identify(fields, _))) if fields.contains_key("mesh_of") => {
            let why = "E_OTHER_MESH IDENTIFY this port leads to a sidecar, and not to the node that named it";
            return say(application, FrameType::Error, why).await.map(|()| None);
        }
        Ok(Ok(Beginning::Identify(fields, len))) => (Some(fields), len),
        Ok(Ok(Beginning::Refused(why))) => {
            return say(application, FrameType::Error, why).await.map(|()| None);
        }
        Ok(Err(error)) => return Err(error),
        _ if input.starts_with(&MAGIC_V2) => (None, MAGIC_V2.len()),
        _ => return Err(io::ErrorKind::TimedOut.into()),
    };
    Ok(Some(Opening { asked, len, input }))
}

async fn read_beginning(application: &mut Conn, input: &mut BytesMut) -> io::Result<Beginning> {
    loop {
        match beginning(input) {
            Beginning::Partial if application.reader.read_buf(input).await? == 0 => {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
            Beginning::Partial => {}
            whole => return Ok(whole),
        }
    }
}

fn beginning(input: &[u8]) -> Beginning {
    let Some(command) = input.strip_prefix(&MAGIC_V2) else {
        return if MAGIC_V2.starts_with(input) {
            Beginning::Partial
        } else {
            Beginning::Refused("E_BAD_PROTOCOL")
        };
    };
    let lines = [&b"IDENTIFY\n"[..], b"IDENTIFY\r\n"];
    let Some(sized) = lines.iter().find_map(|line| command.strip_prefix(*line)) else {
        return if lines.iter().any(|line| line.starts_with(command)) {
            Beginning::Partial
        } else {
            Beginning::Other
        };
    };

    let Some((size, rest)) = sized.split_first_chunk() else { return Beginning::Partial };
    let size = u32::from_be_bytes(*size) as usize;
    if size > IDENTIFY_MAX {
        return Beginning::Refused("E_BAD_BODY IDENTIFY body too big");
    }
    let Some(body) = rest.get(..size) else { return Beginning::Partial };
    match serde_json::from_str::<Option<Map<String, Value>>>(&String::from_utf8_lossy(body)) {
        // Nodes read the names in any case.
        Ok(fields) => {
            let fields = fields.into_iter().flatten().map(|(name, value)| (name.to_lowercase(), value));
            Beginning::Identify(fields.collect(), input.len() - rest.len() + size)
        }
        Err(_) => Beginning::Refused("E_BAD_BODY IDENTIFY failed to decode JSON body"),
    }
}

/// What the node is told in place of what the application has `asked`.
fn introduction(mut asked: Map<String, Value>, name: &str, zone: Option<&str>) -> Introduction {
    // Only a client that negotiates can learn that headers are granted.
    let negotiates = negotiates(&asked);
    asked.retain(|field, _| !LAYERS.contains(&field.as_str()) && (negotiates || field != "headers"));
    asked.insert("hostname".to_owned(), name.into());
    asked.entry("client_id").or_insert(name.into());
    if let Some(zone) = zone {
        asked.insert("topology_zone".to_owned(), zone.into());
    }
    Introduction { fields: asked, ..Introduction::default() }
}

fn negotiates(asked: &Map<String, Value>) -> bool {
    asked.get("feature_negotiation").is_some_and(|it| *it == true)
}

/// What the application is told in place of what the node has `granted`.
fn reply(asked: &Map<String, Value>, granted: Value) -> String {
    let (Value::Object(mut granted), true) = (granted, negotiates(asked)) else { return "OK".to_owned() };
    granted.extend(["tls_v1", "auth_required"].map(|field| (field.to_owned(), false.into())));
    granted.remove("auth_optional");
    granted.remove("reauth");
    Value::from(granted).to_string()
}

async fn say(application: &mut Conn, kind: FrameType, text: &str) -> io::Result<()> {
    let mut frame = Vec::new();
    put_frame(&mut frame, kind, text.as_bytes());
    application.writer.write_all(&frame).await
}

/// Copy both ways, beginning with the commands that were `read` already, until the node's side ends.
async fn join(
    mut application: Conn,
    mut upstream: Conn,
    read: BytesMut,
    (nodes, node): (&Nodes, &Node),
    token_changes: Option<TokenChanges>,
) -> io::Result<()> {
    let up = async {
        // Whatever goes wrong here, the node's last words still have to be passed on.
        let (from, to) = (&mut application.reader, &mut upstream.writer);
        let _ = match token_changes {
            Some(changes) => copy_with_reauth(from, to, read, nodes, changes).await,
            None => copy(from, to, read, || {}).await,
        };
        let _ = upstream.writer.shutdown().await;
        std::future::pending().await
    };
    select! {
        biased;
        ended = copy(&mut upstream.reader, &mut application.writer, BytesMut::new(), || node.hear()) => ended,
        ended = up => ended,
    }
}

/// Copy commands, and put each new token between two of them.
async fn copy_with_reauth(
    from: &mut (impl AsyncRead + Unpin),
    to: &mut (impl AsyncWrite + Unpin),
    mut bytes: BytesMut,
    nodes: &Nodes,
    mut token_changes: TokenChanges,
) -> io::Result<()> {
    let (mut framing, mut new_token) = (Framing::default(), None::<String>);
    loop {
        if let Some(boundary) = framing.follow(&bytes)
            && let Some(token) = new_token.take()
        {
            let mut front = bytes.split_to(boundary).to_vec();
            put_reauth(&mut front, token.as_bytes());
            to.write_all(&front).await?;
        }
        to.write_all_buf(&mut bytes).await?;
        to.flush().await?;
        bytes.reserve(CHUNK);
        select! {
            biased;
            () = token_changes.changed() => new_token = nodes.token(),
            read = from.read_buf(&mut bytes) => if read? == 0 {
                return Ok(());
            },
        }
    }
}

async fn copy(
    from: &mut (impl AsyncRead + Unpin),
    to: &mut (impl AsyncWrite + Unpin),
    mut bytes: BytesMut,
    heard: impl Fn(),
) -> io::Result<()> {
    loop {
        to.write_all_buf(&mut bytes).await?;
        to.flush().await?;
        bytes.reserve(CHUNK);
        if from.read_buf(&mut bytes).await? == 0 {
            return Ok(());
        }
        heard();
    }
}

#[cfg(test)]
mod tests {
    use bruit_wire::nsq::put_identify;
    use serde_json::json;

    use super::*;

    #[test]
    fn an_identify_is_whole_only_with_its_last_byte_and_leaves_what_follows() {
        let mut input = MAGIC_V2.to_vec();
        put_identify(&mut input, br#"{"Snappy":true}"#);
        let len = input.len();
        (0..len).for_each(|cut| assert_eq!(beginning(&input[..cut]), Beginning::Partial, "{cut}"));
        input.extend(b"NOP\n");
        assert_eq!(
            beginning(&input),
            Beginning::Identify(Map::from_iter([("snappy".to_owned(), true.into())]), len)
        );

        assert_eq!(beginning(b"  V2PUB"), Beginning::Other);
        assert!(matches!(beginning(b"POST /"), Beginning::Refused(_)));
        assert!(matches!(beginning(b"  V2IDENTIFY\n\x7f\0\0\0"), Beginning::Refused(_)));
    }

    #[test]
    fn the_node_is_asked_for_nothing_that_the_application_could_not_read() {
        let told = |asked: Value| introduction(asked.as_object().unwrap().clone(), "pod", None).identify();
        let told = told(json!({ "snappy": true, "tls_v1": true, "headers": true, "msg_timeout": 5000 }));
        let expected = json!({ "client_id": "pod", "hostname": "pod", "feature_negotiation": true, "tls_v1": false, "msg_timeout": 5000 });
        assert_eq!(told, expected);
    }
}

//! The one way to ask other nodes: say [`Who`] should answer a [`Request`], and get their typed [`Answers`] plus the nodes that
//! are missing.
//!
//! A question travels as an HTTP request line over QUIC. Plain HTTP would
//! not do: the other node may require TLS or a token, or listen on an address that this one cannot reach.

use std::{collections::BTreeMap, fmt, io, sync::Arc, time::Duration};

use bruit_env::BoxFut;
use bruit_gossip::{Member, MemberState, NodeId, Peer, View};
use bruit_wire::{WallMs, human::age, peer::Purpose};
use bytes::Bytes;
use serde::{Deserialize, Serialize, de::DeserializeOwned};
use tokio::sync::oneshot;

use super::Membership;
use crate::{core::Core, transport::quic::PeerStream};

/// Longest question, in bytes.
pub const QUESTION_MAX: usize = 16 * 1024 * 1024;
/// Longest answer, in bytes.
pub const ANSWER_MAX: usize = 16 * 1024 * 1024;
const NO_PAGE: &str = "has a version without this page";

/// Timeout for figures that a person is waiting for.
pub const INTERACTIVE: Duration = Duration::from_secs(1);
/// Timeout for changes and background work. nsqadmin gives up after 5 s.
pub const NORMAL: Duration = Duration::from_secs(3);
/// Timeout for questions that may read many messages from disk.
pub const SCAN: Duration = Duration::from_secs(6);

/// A status and a body.
pub(crate) type Answer = (u16, Bytes);

/// Answers a peer's request: its method, its path with the query, and its body.
pub(crate) type Answerer = Arc<dyn Fn(String, String, Bytes) -> BoxFut<'static, Answer> + Send + Sync>;

/// The method of a [call](crate::Questions::call), which no HTTP handler sees.
pub(crate) const CALL: &str = "CALL";

/// Answers a peer's call, by its path and its body. `None` if it cannot.
pub(crate) type CallAnswerer = Box<dyn Fn(&str, Bytes) -> BoxFut<'static, Option<Bytes>> + Send + Sync>;

/// Which of the other nodes to ask.
#[derive(Debug, Clone, Copy)]
pub enum Who<'a> {
    /// Every live node.
    All,
    /// Nodes that have this topic, or this channel of it. Those that are away are reported as missing.
    Queue(&'a str, Option<&'a str>),
    /// Nodes that have this queue, or may serve it for an absent owner. An owner that is served is not missing.
    Messages(&'a str, Option<&'a str>),
    Only(&'a [NodeId]),
}

/// Something that nodes ask each other, with the type of the response. Its path and parameters are a protocol between releases.
pub trait Request: Sync {
    type Response: DeserializeOwned;
    const METHOD: &str = "GET";

    /// The path, and the query as in a [`Question`].
    fn target(&self) -> (impl AsRef<str> + Send, String);

    /// Read a response. As it stands, this is compiled in every crate that asks. A request with a large response repeats it
    /// with `#[inline(never)]`, so that it is compiled once.
    fn read_response(json: &[u8]) -> serde_json::Result<Option<Self::Response>> {
        serde_json::from_slice(json)
    }
}

type ReadResponse<T> = fn(&[u8]) -> serde_json::Result<Option<T>>;

/// An HTTP request that each node answers for itself, in JSON.
#[derive(Debug, Clone, Copy)]
pub struct Question<'a> {
    pub method: &'a str,
    pub path: &'a str,
    /// The query string, already escaped. Whatever follows a line break is the body.
    pub query: &'a str,
    /// For how long a near node may be silent. A far one gets its round trips on top.
    pub timeout: Duration,
}

/// What the nodes said.
#[derive(Debug, Serialize)]
pub struct Answers<T> {
    pub nodes: Vec<At<T>>,
    pub missing: Vec<Missing>,
}

/// A value with the node that it came from. In JSON the fields of both are side by side.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct At<T> {
    #[serde(flatten)]
    pub at: NodeName,
    #[serde(flatten)]
    pub value: T,
}

/// How answers name a node.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct NodeName {
    pub node: NodeId,
    #[serde(default)]
    pub host: String,
}

/// A node that is away or did not answer.
#[derive(Debug, Serialize, Deserialize)]
pub struct Missing {
    #[serde(flatten)]
    pub at: NodeName,
    #[serde(default)]
    pub why: String,
}

impl NodeName {
    pub fn of(member: &Member) -> Self {
        let host = member.about.as_ref().map(|about| about.hostname.clone()).filter(|host| !host.is_empty());
        Self { node: member.peer.id, host: host.unwrap_or_else(|| member.peer.gossip.ip().to_string()) }
    }

    /// Whether a user means this node by `name`: its id, its host, or what reports call nodes that share a host. That is the
    /// host with the HTTP port, or with the id if the port is not known.
    pub fn is_called(&self, name: &str, http_port: Option<u16>) -> bool {
        let Self { node, host } = self;
        [node.to_string(), host.clone(), format!("{host}:{node}")].iter().any(|it| it == name)
            || http_port.is_some_and(|port| name == format!("{host}:{port}"))
    }
}

/// The host, or else the id. Control characters are left out, since another node chose the name.
impl fmt::Display for NodeName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.host.is_empty() { self.node.fmt(f) } else { self.host.replace(char::is_control, "").fmt(f) }
    }
}

impl Missing {
    /// A member that is down or has left.
    pub fn away(member: &Member, now_ms: WallMs) -> Self {
        let state = if member.state == MemberState::Left { "away" } else { "down" };
        let why = format!("{state} for {}", age(now_ms.since(member.since_ms)));
        Self { at: NodeName::of(member), why }
    }
}

impl Who<'_> {
    /// The members to ask, and those that would be asked if they were not away.
    pub(crate) fn members<'v>(self, core: &Core, view: &'v View) -> (Vec<&'v Member>, Vec<&'v Member>) {
        match self {
            Self::All => (view.members().iter().filter(|member| member.is_live()).collect(), Vec::new()),
            Self::Only(ids) => (ids.iter().filter_map(|id| view.member(*id)).collect(), Vec::new()),
            Self::Messages(topic, channel) => {
                // Several replicas that all serve an owner have yet to merge what they have.
                let is_served = |owner| {
                    core.broker.outgoing().replicates(topic) && view.orphaned_replicas(owner).count() == 1
                };
                (
                    view.producers(topic).into_iter().map(|producer| producer.member).collect(),
                    core.absent(view, topic, channel)
                        .into_iter()
                        .filter(|owner| !is_served(owner.peer.id))
                        .collect(),
                )
            }
            Self::Queue(topic, channel) => {
                let has_channel = |id| channel.is_none_or(|channel| view.holds_channel(id, topic, channel));
                let owners = view.producers(topic).into_iter().map(|producer| producer.member);
                (
                    owners.filter(|owner| has_channel(owner.peer.id)).collect(),
                    core.absent(view, topic, channel),
                )
            }
        }
    }
}

/// See [`Members::name`](crate::Members::name).
pub(crate) fn own_name(core: &Core) -> NodeName {
    let view = core.view();
    view.member(view.me()).map_or(NodeName { node: view.me(), host: String::new() }, NodeName::of)
}

pub(crate) async fn ask_and_read<T>(
    membership: &Arc<Membership>,
    who: Who<'_>,
    question: Question<'_>,
    read: ReadResponse<T>,
) -> Answers<T> {
    let core = &membership.core;
    let view = core.view();
    let (mut asked, away) = who.members(core, &view);
    asked.retain(|member| member.peer.id != view.me());
    let mut raw = ask_raw(membership, asked.iter().map(|member| member.peer).collect(), question).await;
    let missing = away.into_iter().map(|member| Missing::away(member, core.now().wall_ms));
    let mut answers = Answers { nodes: Vec::new(), missing: missing.collect() };
    for at in asked.into_iter().map(NodeName::of) {
        match raw.remove(&at.node).and_then(|answer| answer.and_then(|it| decode(it, read)).transpose()) {
            Some(Ok(value)) => answers.nodes.push(At { at, value }),
            Some(Err(why)) => answers.missing.push(Missing { at, why }),
            None => {}
        }
    }
    answers
}

/// See [`Questions::ask_raw`](crate::Questions::ask_raw).
pub(crate) async fn ask_raw(
    membership: &Arc<Membership>,
    peers: Vec<Peer>,
    question: Question<'_>,
) -> BTreeMap<NodeId, Result<Answer, String>> {
    let Question { method, path, query, timeout } = question;
    // The first value of a parameter wins, and the client may have given `nodes` too.
    ask_each(membership, peers, format!("{method} {path}?nodes=here&{query}").into(), timeout).await
}

#[bruit_env::compiled_once]
pub(crate) async fn ask_each(
    membership: &Arc<Membership>,
    peers: Vec<Peer>,
    question: Bytes,
    timeout: Duration,
) -> BTreeMap<NodeId, Result<Answer, String>> {
    let core = &membership.core;
    let mut running = Vec::new();
    for peer in peers {
        let (shared, question) = (Arc::clone(membership), question.clone());
        let (patience, (done, answer)) = (Arc::new(core.patience(peer.id, timeout)), oneshot::channel());
        running.push((peer.id, Arc::clone(&patience), answer));
        // It goes on if nobody waits any more: only its failure ends a connection to an earlier process of the peer.
        core.env.background.spawn(Box::pin(async move {
            let answer = ask_one(&shared.core, &peer, &question, || patience.renew()).await;
            if answer.is_ok() {
                shared.silent.lock().remove(&peer.id);
            }
            drop(done.send(answer.map_err(|error| format!("did not respond: {error}"))));
        }));
    }

    let mut found = BTreeMap::new();
    for (id, patience, answer) in running {
        let late = || Err(format!("did not respond within {} ms", patience.limit().as_millis()));
        found.insert(id, patience.wait_for(answer).await.ok().and_then(Result::ok).unwrap_or_else(late));
    }

    let view = core.view();
    let mut silent = membership.silent.lock();
    silent.retain(|id| view.member(*id).is_some_and(Member::is_live));
    silent.extend(found.iter().filter(|(_, answer)| answer.is_err()).map(|(id, _)| *id));
    drop(silent);
    found
}

/// Decode the answer of a node that may run another version. `None` if it does not have the queue.
fn decode<T>((status, body): Answer, read: ReadResponse<T>) -> Result<Option<T>, String> {
    match status {
        200 => read(&body).map_err(|_| "gave a response that this version cannot read".to_owned()),
        404 if body == r#"{"message":"NOT_FOUND"}"# => Err(NO_PAGE.to_owned()),
        404 => Ok(None),
        _ => Err(format!("responded with {status}")),
    }
}

async fn ask_one(core: &Core, peer: &Peer, question: &[u8], progress: impl Fn()) -> io::Result<Answer> {
    let pool = core.pool.as_ref().ok_or_else(|| io::Error::other("this node is in no mesh"))?;
    // A question that goes with the hello saves a round trip, but may arrive twice.
    let may_repeat = question.starts_with(b"GET ") || question.starts_with(CALL.as_bytes());
    let mut stream = pool.open_with(peer, Purpose::Ask, may_repeat.then_some(question)).await?;
    if !may_repeat {
        stream.send(question).await?;
    }
    let answer = stream.recv_noting(ANSWER_MAX + 2, progress).await?;
    let status = answer.first_chunk().ok_or(io::ErrorKind::InvalidData)?;
    Ok((u16::from_le_bytes(*status), answer.slice(2..)))
}

/// Answer a peer.
///
/// # Errors
/// The stream broke, or the question is not one.
pub(crate) async fn serve(membership: &Membership, mut stream: PeerStream) -> io::Result<()> {
    let mut body = stream.recv(QUESTION_MAX).await?;
    let line = body.split_to(body.iter().position(|byte| *byte == b'\n').map_or(body.len(), |end| end + 1));
    let line = str::from_utf8(&line).map_err(io::Error::other)?.trim_end_matches('\n');
    let (method, target) = line.split_once(' ').ok_or(io::ErrorKind::InvalidData)?;
    let answerer = membership.answerer.get().ok_or_else(|| io::Error::other("the node is starting"))?;
    let (status, body) = match membership.call_answerer.get().filter(|_| method == CALL) {
        Some(answerer) => answerer(target, body).await.map_or((400, Bytes::new()), |body| (200, body)),
        None => answerer(method.to_owned(), target.to_owned(), body).await,
    };
    let (status, body) = if body.len() > ANSWER_MAX { (413, Bytes::new()) } else { (status, body) };
    stream.send(&[&status.to_le_bytes()[..], &body].concat()).await?;
    stream.finish().await;
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_of_another_version_is_named_if_it_cannot_answer() {
        let read = |status, body: &'static str| {
            decode::<u64>((status, Bytes::from_static(body.as_bytes())), |json| serde_json::from_slice(json))
        };
        assert_eq!((read(200, "5"), read(404, r#"{"message":"TOPIC_NOT_FOUND"}"#)), (Ok(Some(5)), Ok(None)));
        assert!(read(200, r#"{"sums":7}"#).unwrap_err().contains("this version cannot read"));
        assert!(read(404, r#"{"message":"NOT_FOUND"}"#).unwrap_err().contains("without this page"));
        assert_eq!(read(500, "").unwrap_err(), "responded with 500");
    }
}

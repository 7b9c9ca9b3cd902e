//! Messages of a topic or channel, picked by time, id or what they say: to look at them, to have a channel skip them, or to
//! have it deliver them again. Each holds for all nodes that have the queue, whichever is asked.

use std::{sync::Arc, time::Duration};

use axum::{
    Extension,
    extract::{Request, State as Shared},
    http::{StatusCode, Uri},
    response::Response,
};
use bruit_access::http_client::escaped;
use bruit_broker::{Channel, Picked, Seen, Selector, State, Topic, Whereabouts, holds_letters};
use bruit_wire::{ChannelName, MessageId, TopicName, nsq::MessageView};
use jiff::tz::TimeZone;
use serde::{Deserialize, Serialize};

use super::{
    HttpState,
    directory::Directory,
    everywhere::{Missing, NodeName, ask_holders},
    lookup::{TOPIC_NOT_FOUND, named_topic},
    messages::{BYTES_MAX, MESSAGES_MAX, readable},
    query::Query,
    reply::{self, ApiError},
    route::FromPeer,
};
use crate::{
    selection::{Selection, SelectionInput},
    time,
};

const CHANNEL_NOT_FOUND: ApiError = ApiError::absent("CHANNEL_NOT_FOUND");
/// How long other nodes may take. They may have to look into many bodies.
const TIMEOUT: Duration = Duration::from_secs(6);
/// Messages to show if nobody says how many.
const SHOWN: usize = 20;
/// Longest body that is looked at, bytes. It should be empty.
const BODY_MAX: usize = 4096;

type Answer = Result<Response, ApiError>;
/// A topic, or one of its channels.
type Queue = (Arc<Topic>, Option<Arc<Channel>>);

/// A request, as it is put to other nodes too.
struct Wanted {
    topic: TopicName,
    channel: Option<ChannelName>,
    selector: Selector,
    /// Whether nothing was said about which messages.
    is_unselective: bool,
    period: Period,
    state: Option<State>,
    count: usize,
    rate: u64,
    dry: bool,
    /// Whether to make the channel where it is missing.
    create: bool,
    /// The channel that hands the messages over, if they are not from the topic's past.
    out_of: Option<ChannelName>,
    is_local: bool,
    /// The parameters for other nodes, with times that mean the same there.
    parameters: String,
}

#[derive(Debug, Serialize, Deserialize)]
struct Message {
    #[serde(flatten)]
    place: NodeName,
    id: String,
    timestamp: i64,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    state: Option<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    due_ms: Option<u64>,
    /// Who has it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    client: Option<String>,
    attempts: u16,
    /// Why it is a dead letter, if it is one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    died: Option<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    died_ms: Option<u64>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    body: Option<String>,
    /// In place of `body` where the bytes are not UTF-8.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    body_base64: Option<String>,
}

/// How the times of a request were understood, in its zone.
#[derive(Debug, Default, Clone, Serialize)]
struct Period {
    #[serde(skip_serializing_if = "Option::is_none")]
    from: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    to: Option<String>,
}

#[derive(Debug, Default, Serialize, Deserialize)]
struct Messages {
    messages: Vec<Message>,
    #[serde(default, skip_deserializing)]
    missing: Vec<Missing>,
    #[serde(flatten, skip_deserializing)]
    period: Period,
}

/// What was done where.
#[derive(Debug, Default, Serialize, Deserialize)]
struct Report {
    done: Vec<Done>,
    #[serde(default, skip_deserializing)]
    missing: Vec<Missing>,
    /// Whether the messages were only counted.
    #[serde(default)]
    dry: bool,
    #[serde(flatten, skip_deserializing)]
    period: Period,
    /// Where a search for a text goes on, if it has not come to the end.
    next_ms: Option<u64>,
}

#[derive(Debug, Serialize, Deserialize)]
struct Done {
    #[serde(flatten)]
    place: NodeName,
    messages: u64,
}

/// `GET /messages?topic=&channel=&from=&to=&zone=&id=&contains=&state=&n=`
pub(super) async fn look(
    Shared(state): Shared<HttpState>,
    from_peer: Option<Extension<FromPeer>>,
    uri: Uri,
) -> Answer {
    // Too many messages do no harm here, so an empty field of a form is one that was not filled in.
    let wanted = match Wanted::of(&state, &uri, (from_peer.is_some(), true))? {
        Ok(wanted) => wanted,
        Err(why) => return Ok(wrong(&why)),
    };
    let overview = Directory::now(&state).await;
    let me = overview.view().member(overview.view().me()).map(NodeName::of);
    let mut found = Messages { period: wanted.period.clone(), ..Messages::default() };
    let mut is_known = false;
    if let (Some((topic, channel)), Some(me)) = (wanted.here(&state)?, me) {
        is_known = true;
        let channel = channel.as_deref().map(|channel| (channel, wanted.state));
        let seen = topic.look(channel, &wanted.selector, (wanted.count, BYTES_MAX)).await;
        let seen = seen.map_err(|error| unreadable(&topic, &error))?;
        found.messages = seen.iter().filter_map(|seen| shown(&me, seen)).collect();
    }
    if !wanted.is_local {
        let asked = format!("GET /messages?{}", wanted.parameters);
        let (answers, missing) = ask_holders(&state, &overview, &wanted.name(), &asked, TIMEOUT).await;
        found.missing = missing;
        for (_, body) in answers {
            is_known = true;
            let theirs: Messages = serde_json::from_slice(&body).unwrap_or_default();
            found.messages.extend(theirs.messages);
        }
    }
    if !is_known && found.missing.is_empty() {
        return Err(wanted.unknown(&overview));
    }
    found.messages.sort_by_key(|message| message.timestamp);
    found.messages.truncate(wanted.count);
    Ok(reply::json(&found))
}

/// `POST /messages/finish?topic=&channel=&from=&to=&zone=&id=&contains=&dry=`: what consumers have is left to them.
pub(super) async fn finish(Shared(state): Shared<HttpState>, request: Request) -> Answer {
    pick(state, request, "finish").await
}

/// `POST /messages/give?topic=&channel=&from=&to=&zone=&id=&contains=&rate=&create=&out_of=&dry=`
pub(super) async fn give(Shared(state): Shared<HttpState>, request: Request) -> Answer {
    pick(state, request, "give").await
}

async fn pick(state: HttpState, request: Request, verb: &'static str) -> Answer {
    let (parts, body) = request.into_parts();
    let is_from_peer = parts.extensions.get::<FromPeer>().is_some();
    let wanted = match Wanted::of(&state, &parts.uri, (is_from_peer, false))? {
        Ok(wanted) if wanted.channel.is_none() => return Err(ApiError::bad("MISSING_ARG_CHANNEL")),
        Ok(wanted) if verb == "finish" && !is_from_peer && wanted.means_all_by_accident() => {
            return Ok(wrong("say which messages, by from, to, id or contains: to=now means all that wait"));
        }
        Ok(wanted) => wanted,
        Err(why) => return Ok(wrong(&why)),
    };
    let body = state.bodies.take(&parts.headers, body, BODY_MAX).await;
    let body = body.map_err(|error| error.reply("BODY_TOO_BIG"))?;
    // Some clients cannot send nothing. But a dry run must not get lost there.
    if ![&b""[..], b"{}", b"null"].contains(&body.trim_ascii()) {
        return Ok(wrong("write the parameters into the URL: a body is not read here"));
    }
    let owned = state.clone();
    // Otherwise a client that gives up would leave it done on some nodes only.
    state.finish(async move { pick_now(&owned, &wanted, verb).await }).await
}

async fn pick_now(state: &HttpState, wanted: &Wanted, verb: &str) -> Answer {
    let overview = Directory::now(state).await;
    let mut report = Report { dry: wanted.dry, period: wanted.period.clone(), ..Report::default() };
    if let Some((topic, channel)) = wanted.here(state)? {
        let Wanted { selector, rate, dry, .. } = wanted;
        let source = wanted.out_of.as_ref().map(|name| topic.channel(name.as_str()));
        let picked = match (verb, source, &channel) {
            // Nothing was handed over here yet.
            (_, Some(None), _) => Ok(Picked::default()),
            // The channel is still to be made, so this only counts.
            (_, Some(Some(source)), None) => topic.skip(&source, selector, true).await,
            (_, None, None) => topic.count(selector).await,
            (_, Some(Some(source)), Some(channel)) => {
                state.broker.redeliver(&topic, (&source, channel), selector, *rate, *dry).await
            }
            ("give", None, Some(channel)) => topic.replay(channel, selector, *rate, *dry).await,
            (_, None, Some(channel)) => topic.skip(channel, selector, *dry).await,
        };
        let Picked { messages, next_ms } = picked.map_err(|error| unreadable(&topic, &error))?;
        if !dry && messages > 0 {
            let settled = state.broker.settled(state.broker.barrier()).await;
            settled.map_err(|refused| ApiError::of_change(&refused))?;
            let done = if verb == "give" { "delivers" } else { "skips" };
            let channel = wanted.channel.as_ref().map_or("", ChannelName::as_str);
            tracing::info!(topic = %topic.name(), channel, "{done} {messages} messages, as a user wants");
        }
        report.next_ms = next_ms;
        let me = overview.view().member(overview.view().me()).map(NodeName::of);
        report.done.extend(me.map(|place| Done { place, messages }));
    }
    if !wanted.is_local {
        let asked = format!("POST /messages/{verb}?{}", wanted.parameters);
        let (answers, missing) = ask_holders(state, &overview, &wanted.name(), &asked, TIMEOUT).await;
        report.missing = missing;
        for (_, body) in answers {
            let theirs: Report = serde_json::from_slice(&body).unwrap_or_default();
            report.done.extend(theirs.done);
            report.next_ms = report.next_ms.into_iter().chain(theirs.next_ms).min();
        }
    }
    if report.done.is_empty() && report.missing.is_empty() {
        return Err(wanted.unknown(&overview));
    }
    Ok(reply::json(&report))
}

impl Wanted {
    /// Read the parameters of a request: of another node, and of somebody who only looks. The inner error is a sentence about a
    /// value.
    fn of(
        state: &HttpState,
        uri: &Uri,
        (is_from_peer, looks): (bool, bool),
    ) -> Result<Result<Self, String>, ApiError> {
        let query = Query::of(uri)?;
        let topic = TopicName::new(&named_topic(&query)?).map_err(|_| ApiError::bad("INVALID_TOPIC"))?;
        let channel = query.first("channel").filter(|channel| !channel.is_empty());
        let channel = channel.map(|channel| ChannelName::new(&channel)).transpose();
        let channel = channel.map_err(|_| ApiError::bad("INVALID_CHANNEL"))?;
        let now_ms = state.broker.clock().wall();
        Ok(selected(&query, now_ms, (is_from_peer, looks))
            .and_then(|selected| Self::read(state, &query, (topic, channel), selected)))
    }

    fn read(
        state: &HttpState,
        query: &Query,
        (topic, channel): (TopicName, Option<ChannelName>),
        (selection, period): (Selection, Period),
    ) -> Result<Self, String> {
        let value = |key: &str| query.first(key).filter(|value| !value.is_empty());
        let out_of = value("out_of").map(|name| ChannelName::new(&name)).transpose();
        let out_of = out_of.map_err(|error| format!("out_of: {error}"))?;
        if out_of.is_some() && out_of == channel {
            return Err("a channel cannot hand messages over to itself".to_owned());
        }
        let number =
            |key: &str, default| value(key).and_then(|text| text.parse::<u64>().ok()).unwrap_or(default);
        let shown = value("state").as_deref().map(state_of).transpose()?;
        let mut parameters = format!("nodes=here&topic={}{}", escaped(topic.as_str()), selection.query());
        let mut add = |key: &str, value: &str| parameters.push_str(&format!("&{key}={}", escaped(value)));
        channel.iter().for_each(|channel| add("channel", channel.as_str()));
        for key in ["state", "n", "rate", "create", "out_of", "dry"] {
            value(key).iter().for_each(|value| add(key, value));
        }
        let is_unselective = selection.is_everything();
        let Selection { from_ms, to_ms, ids, contains } = selection;
        let mine = |ids: Vec<MessageId>| {
            ids.iter().filter(|id| id.node() == state.broker.tag()).map(|id| id.sequence()).collect()
        };
        Ok(Self {
            topic,
            channel,
            selector: Selector {
                from_ms: from_ms.unwrap_or(0),
                to_ms,
                numbers: ids.map(mine),
                contains: contains.unwrap_or_default().into_bytes(),
            },
            is_unselective,
            period,
            state: shown,
            count: usize::try_from(number("n", SHOWN as u64)).unwrap_or(MESSAGES_MAX).min(MESSAGES_MAX),
            rate: number("rate", 0),
            dry: query.flag("dry", false),
            create: query.flag("create", false),
            out_of,
            is_local: value("nodes").as_deref() == Some("here"),
            parameters,
        })
    }

    /// Whether nothing was said about which messages. For dead letters that is the way to say all.
    fn means_all_by_accident(&self) -> bool {
        self.is_unselective && !self.channel.as_ref().is_some_and(holds_letters)
    }

    fn name(&self) -> (&str, Option<&str>) {
        let channel = self.channel.as_ref().filter(|_| !self.create);
        (self.topic.as_str(), channel.map(ChannelName::as_str))
    }

    /// This node's part of the queue. A channel that is to be made is missing while messages are only counted.
    fn here(&self, state: &HttpState) -> Result<Option<Queue>, ApiError> {
        let Some(topic) = state.broker.topic(self.topic.as_str()) else { return Ok(None) };
        let Some(name) = &self.channel else { return Ok(Some((topic, None))) };
        match topic.channel(name.as_str()) {
            None if self.create && self.dry => Ok(Some((topic, None))),
            None if self.create => {
                let made = topic.channel_or_create(name).map_err(|refused| ApiError::of_change(&refused))?;
                Ok(Some((topic, Some(made))))
            }
            found => Ok(found.map(|channel| (topic, Some(channel)))),
        }
    }

    fn unknown(&self, overview: &Directory) -> ApiError {
        let is_known = self.channel.is_some() && overview.view().knows(self.topic.as_str());
        if is_known { CHANNEL_NOT_FOUND } else { TOPIC_NOT_FOUND }
    }
}

/// Which messages a request means, and how its times were understood.
fn selected(
    query: &Query,
    now_ms: u64,
    (is_from_peer, looks): (bool, bool),
) -> Result<(Selection, Period), String> {
    let given = |key: &str| query.first(key).filter(|value| !looks || !value.is_empty());
    let zone = given("zone").map_or(Ok(TimeZone::UTC), |zone| time::zone(&zone))?;
    let [from, to] = ["from", "to"].map(given);
    let written =
        SelectionInput { id: given("id"), contains: given("contains"), ..SelectionInput::default() };
    if is_from_peer {
        // The clock of a node may be far behind, so any number is one of milliseconds.
        let ms =
            |text: Option<String>| text.map(|text| text.parse().map_err(|_| format!("{text:?} is no time")));
        let (from_ms, to_ms) = (ms(from).transpose()?, ms(to).transpose()?);
        return Ok((Selection { from_ms, to_ms, ..written.read(now_ms, &zone)? }, Period::default()));
    }
    let selection = SelectionInput { from, to, ..written }.read(now_ms, &zone)?;
    let exact = |ms| time::exact(ms, &zone);
    let from = selection.from_ms.filter(|from| *from > 0).map(exact);
    let period = Period { from, to: selection.to_ms.map(exact) };
    Ok((selection, period))
}

fn state_of(text: &str) -> Result<State, String> {
    Ok(match text {
        "waiting" => State::Waiting,
        "deferred" => State::Deferred,
        "in-flight" => State::InFlight,
        "done" => State::Done,
        _ => return Err(format!("{text:?} is not a state: write waiting, deferred, in-flight or done")),
    })
}

fn shown(place: &NodeName, seen: &Seen) -> Option<Message> {
    let MessageView { timestamp, id, body, .. } = MessageView::parse_frame(&seen.frame)?;
    let (body, body_base64) = readable(body);
    let (state, due_ms, client) = match &seen.whereabouts {
        None => (None, None, None),
        Some(Whereabouts::Waiting) => (Some("waiting"), None, None),
        Some(Whereabouts::Deferred(due)) => (Some("deferred"), Some(*due), None),
        Some(Whereabouts::InFlight(client)) => (Some("in-flight"), None, Some(client.clone())),
        Some(Whereabouts::Done) => (Some("done"), None, None),
    };
    Some(Message {
        place: place.clone(),
        id: String::from_utf8_lossy(id).into_owned(),
        timestamp,
        state: state.map(str::to_owned),
        due_ms,
        client,
        attempts: seen.attempts,
        died: seen.died.map(|(cause, _)| cause.name().to_owned()),
        died_ms: seen.died.map(|(_, at)| at),
        body,
        body_base64,
    })
}

fn wrong(why: &str) -> Response {
    reply::message(StatusCode::BAD_REQUEST, why)
}

fn unreadable(topic: &Topic, error: &std::io::Error) -> ApiError {
    tracing::warn!("cannot read the messages of topic {}: {error}", topic.name());
    ApiError::internal()
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use serde_json::Value;

    use super::*;
    use crate::http::fixture::{Fixture, error};

    #[tokio::test]
    async fn messages_are_shown_skipped_and_given_again() {
        let node = Fixture::start().await;
        node.post("/topic/create?topic=t", "").await;
        node.post("/channel/create?topic=t&channel=c", "").await;
        node.post("/mpub?topic=t", "one\ntwo\nthree").await;
        let json = |(status, body): (u16, String)| -> Value {
            assert_eq!(status, 200, "{body}");
            serde_json::from_str(&body).unwrap()
        };
        let look = json(node.read("/messages?topic=t&channel=c&n=2").await);
        assert_eq!(
            (&look["messages"][1]["body"], &look["messages"][1]["state"]),
            (&"two".into(), &"waiting".into())
        );
        assert_eq!(look["messages"].as_array().unwrap().len(), 2);
        let id = look["messages"][1]["id"].as_str().unwrap();
        let count = |answer: Value| answer["done"][0]["messages"].as_u64().unwrap();
        let target = format!("/messages/finish?topic=t&channel=c&id={id}");
        assert_eq!(count(json(node.post(&format!("{target}&dry=true"), "").await)), 1);
        assert_eq!(count(json(node.post(&target, "").await)), 1);
        assert_eq!(count(json(node.post(&target, "").await)), 0);
        assert_eq!(node.topics("").await[0]["channels"][0]["depth"], 2);
        assert_eq!(count(json(node.post("/messages/give?topic=t&channel=c&from=-1h", "").await)), 1);
        assert_eq!(node.topics("").await[0]["channels"][0]["depth"], 3);
        let new = "/messages/give?topic=t&channel=new&create=true&contains=t";
        assert_eq!(count(json(node.post(&format!("{new}&dry=true"), "").await)), 2);
        assert_eq!(
            node.topics("").await[0]["channels"].as_array().unwrap().len(),
            1,
            "counting makes nothing"
        );
        assert_eq!(count(json(node.post(new, "").await)), 2);
    }

    #[tokio::test]
    async fn a_wrong_value_is_answered_with_what_to_write() {
        let node = Fixture::start().await;
        node.post("/topic/create?topic=t", "").await;
        for (query, says) in [
            ("topic=t&from=someday", "-2h"),
            ("topic=t&from=10", "10 digits"),
            ("topic=t&from=now&to=-1h", "is not before"),
            ("topic=t&from=10:15&zone=here", "Europe/Berlin"),
            ("topic=t&id=12", "16 hexadecimal"),
            ("topic=t&state=gone", "in-flight"),
            ("topic=t&n=x", "not a number"),
        ] {
            let (status, body) = node.read(&format!("/messages?{query}")).await;
            assert!(status == 400 && body.contains(says), "{query}: {status} {body}");
        }
        assert_eq!(node.read("/messages?topic=none").await, error(404, "TOPIC_NOT_FOUND"));
        assert_eq!(node.read("/messages?topic=t&channel=none").await, error(404, "CHANNEL_NOT_FOUND"));
        assert_eq!(node.post("/messages/give?topic=t", "").await, error(400, "MISSING_ARG_CHANNEL"));
    }

    #[tokio::test]
    async fn a_dry_run_drops_nothing_however_it_is_written() {
        let node = Fixture::start().await;
        node.post("/topic/create?topic=t", "").await;
        node.post("/channel/create?topic=t&channel=c", "").await;
        node.post("/pub?topic=t", "one").await;
        let target = "/messages/finish?topic=t&channel=c";
        for dry in ["true", "True", "yes", "on", "1"] {
            let (status, body) = node.post(&format!("{target}&to=now&dry={dry}"), "{}").await;
            let answer: Value = serde_json::from_str(&body).unwrap();
            assert!(status == 200 && answer["dry"] == true && answer["done"][0]["messages"] == 1, "{body}");
            assert!(answer["to"].as_str().is_some_and(|to| to.ends_with("+00:00")), "{body}");
        }
        for (query, body) in [
            ("&to=now&dry=", ""),
            ("&to=now&dry=perhaps", ""),
            ("&to=now&dry_run=true", ""),
            ("&to=now", "dry=true"),
            ("", ""),
            ("&contain=x", ""),
            ("&contains=", ""),
            ("&id=", ""),
            ("&ids=0001000000000001", ""),
            ("&until=now", ""),
            ("&to=", ""),
            ("&to=1030", ""),
        ] {
            let (status, why) = node.post(&format!("{target}{query}"), body).await;
            assert!(status == 400 && why.contains(' '), "{query}: {status} {why}");
        }
        assert_eq!(node.topics("").await[0]["channels"][0]["depth"], 1);
        let (_, body) = node.post(&format!("{target}&from=first&dry=no"), "").await;
        assert!(body.contains(r#""dry":false"#), "{body}");
        assert_eq!(node.topics("").await[0]["channels"][0]["depth"], 0);
    }

    #[tokio::test]
    async fn what_nodes_of_earlier_releases_ask_is_understood() {
        let node = Fixture::start().await;
        node.post("/topic/create?topic=t", "").await;
        node.post("/channel/create?topic=t&channel=c", "").await;
        node.post("/pub?topic=t", "one").await;
        for (method, target, says) in [
            ("GET", "/messages?nodes=here&topic=t&from=0&channel=c&n=5", r#""body":"one""#),
            ("GET", "/messages?nodes=here&topic=t&from=17&to=1030", r#""messages":[]"#),
            ("GET", "/mesh/messages?nodes=here&nodes=all&topic=t&last=9&later=1", r#""body":"one""#),
            ("GET", "/mesh/queues?nodes=here&waiting=1", "{"),
            ("POST", "/messages/finish?nodes=here&topic=t&from=0&channel=c&dry=True", r#""messages":1"#),
            ("POST", "/messages/finish?nodes=here&topic=t&from=0&channel=c", r#""messages":1"#),
        ] {
            let (status, body) = node.app.answer_peer(method, target).await;
            let body = String::from_utf8_lossy(&body);
            assert!(status == 200 && body.contains(says), "{target}: {status} {body}");
        }
    }

    proptest! {
        #[test]
        fn nodes_of_any_kind_read_a_selection_as_it_was_sent(
            (from, long) in (1_000_000_000_000..4_000_000_000_000_u64, 1..1_000_000_000_u64),
            (from_given, to_given) in any::<(bool, bool)>(),
            ids in prop::option::of(prop::collection::vec(0..1_u64 << 48, 1..4)),
            contains in prop::option::of(".{1,9}"),
        ) {
            let meant = Selection {
                from_ms: from_given.then_some(from),
                to_ms: to_given.then_some(from + long),
                ids: ids.map(|ids| ids.into_iter().map(|id| MessageId::new(7, id)).collect()),
                contains,
            };
            let uri = format!("/messages?topic=t{}", meant.query()).parse().unwrap();
            for client in [(false, false), (false, true), (true, false)] {
                let read = selected(&Query::of(&uri).unwrap(), 0, client);
                prop_assert_eq!(&read.unwrap().0, &meant);
            }
        }
    }
}

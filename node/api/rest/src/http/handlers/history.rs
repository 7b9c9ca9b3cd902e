//! `/messages`: peeks at, skips, cancels and redelivers messages, selected by time, id or content.

use bruit_broker::MessageState;
use bruit_http::{
    query::Query,
    reply::{self, Answer, ApiError},
};
use bruit_pull::Queue;
use bruit_queues::{
    Among, Reader,
    messages::{
        change::{Change, Outcome, Verb},
        message::MESSAGES_MAX,
        peek::{Peek, STATES},
        selection::{Selection, SelectionInput},
        target::{TOPIC_WITH_CONDITIONS, TOPIC_WITH_FILTER, TOPIC_WITH_RETRIES, Target},
        time,
    },
};
use bruit_wire::{ChannelName, MessageId};
use jiff::tz::TimeZone;
use serde::Serialize;

use super::publish::topic_name;
use crate::http::{audit::Touched, call::Call};

/// How many messages to show by default.
const SHOWN: usize = 20;

/// Most ids, and most characters of a text, that the audit trail repeats.
const IDS_NAMED: usize = 5;
const TEXT_NAMED: usize = 100;

/// Stands for the topics whose names a team may not see.
const OTHERS: &str = "other topics";

/// How the times of a request were understood, in its zone, and how its conditions.
#[derive(Debug, Default, Serialize)]
pub(crate) struct Period {
    #[serde(skip_serializing_if = "Option::is_none")]
    from: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    to: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    only: Option<String>,
    /// What to write if the conditions were meant otherwise.
    #[serde(skip_serializing_if = "Option::is_none")]
    hint: Option<String>,
}

/// A response that repeats how its request was understood.
#[derive(Serialize)]
pub(super) struct Echoed<T> {
    #[serde(flatten)]
    pub(super) result: T,
    #[serde(flatten)]
    pub(super) period: Period,
}

/// `GET /messages?topic=&channel=&from=&to=&zone=&id=&contains=&state=&n=`
pub(crate) async fn peek(call: Call) -> Answer {
    let count = call.query.number("n").unwrap_or(SHOWN).min(MESSAGES_MAX);
    let state = call.query.text("state").as_deref().map(state_of).transpose().map_err(ApiError::invalid)?;
    let (target, period) = target(&call, true)?;
    let filter = binding_filter(&call, &target, state)?;
    let result = call.queues().peek(call.reach(), &Peek { target, state, count, filter }).await?;
    Ok(reply::json(&Echoed { result, period }))
}

/// The filter through which the client has to look at a channel. Without a channel, it has to be allowed the whole topic.
fn binding_filter(
    call: &Call,
    target: &Target,
    state: Option<MessageState>,
) -> Result<Option<String>, ApiError> {
    if call.is_from_peer() {
        return Ok(call.query.text("filter"));
    }
    let topic = target.topic.as_str();
    let Some(channel) = &target.channel else {
        return call.require(|reader| reader.check_topic(topic)).map(|()| None);
    };
    let Some(grant) = call.grant().filter(|_| !call.is_open()) else { return Ok(None) };
    let among = if state == Some(MessageState::Done) { Among::Done } else { Among::Unfinished };
    let policies = &call.state.broker.policies();
    Ok(Reader { grant, policies }.filter_of(topic, channel.as_str(), among).map(|it| it.value.clone()))
}

/// `POST /messages/finish?topic=&channel=&from=&to=&zone=&id=&contains=&dry=`: messages in flight are left alone.
pub(crate) async fn skip(call: Call) -> Answer {
    change(call, Verb::Skip).await
}

/// `POST /messages/give?topic=&channel=&from=&to=&zone=&id=&contains=&rate=&create=&out_of=&dry=`
pub(crate) async fn redeliver(call: Call) -> Answer {
    change(call, Verb::Redeliver).await
}

/// `POST /messages/cancel?topic=&from=&to=&zone=&id=&contains=&only=&dry=`: scheduled messages, in all channels.
pub(crate) async fn cancel(call: Call) -> Answer {
    change(call, Verb::Cancel).await
}

/// `POST /messages/promote?topic=&channel=&from=&to=&zone=&id=&contains=&only=&retrying=&dry=`
pub(crate) async fn promote(call: Call) -> Answer {
    change(call, Verb::Promote).await
}

async fn change(call: Call, verb: Verb) -> Answer {
    let (change, period) = parse_change(&call, verb)?;
    call.require(|reader| check_reading(reader, &change))?;
    call.refuse_body().await?;
    let mut which = which(&call, &change);
    let mut result = if verb == Verb::Promote && call.query.flag("retrying", false) {
        which.push_str(" waiting for a retry");
        call.queues().promote_retries(call.reach(), change.target, change.dry).await?
    } else if change.out_of.is_some() && change.out_of == change.target.channel {
        return_letters(&call, &change).await?
    } else {
        call.queues().change_messages(call.reach(), &change).await?
    };

    for (topic, count) in std::mem::take(&mut result.routed) {
        let is_shown = call.team().is_none_or(|team| team.manages_part_of(&topic));
        *result.routed.entry(if is_shown { topic } else { OTHERS.to_owned() }).or_default() += count;
    }
    let messages = result.report.messages() + result.routed.values().sum::<u64>();
    let mut response = reply::json(&Echoed { result, period });
    response.extensions_mut().insert(Touched { messages, which });
    Ok(response)
}

/// Moved dead letters are published anew, so their way back takes the rights of a move.
async fn return_letters(call: &Call, change: &Change) -> Result<Outcome, ApiError> {
    let (topic, channel) = (change.target.topic.as_str(), change.out_of.as_ref().map(ChannelName::as_str));
    let may_return = |source: &Queue| {
        call.require(|reader| reader.check_passing_on(topic, channel, source.topic.as_str()))
            .map_err(|error| error.why())
    };
    let mut outcome = call.queues().return_letters(call.reach(), change, &may_return).await?;
    if let Some(team) = call.team() {
        let is_shown = |name: &str| name.split('/').next().is_some_and(|topic| team.manages_part_of(topic));
        let shown = |name: String| if is_shown(&name) { name } else { OTHERS.to_owned() };
        outcome.shared_with = outcome.shared_with.into_iter().map(shown).collect();
    }
    Ok(outcome)
}

/// Fail if a change would tell a token of messages that it may not read. A count of those with some content does, dry or not.
fn check_reading(reader: Reader<'_>, Change { verb, target, out_of, .. }: &Change) -> Result<(), String> {
    let (topic, channel) = (target.topic.as_str(), target.channel.as_ref());
    if let Some(channel) = channel.filter(|_| *verb == Verb::Redeliver) {
        reader.check_redelivery(topic, channel.as_str())?;
    }
    if !target.selection.needs_content() {
        return Ok(());
    }
    let checked = match (verb, out_of, channel) {
        (Verb::Cancel, ..) | (.., None) => reader.check_topic(topic),
        (Verb::Redeliver, None, Some(channel)) => reader.check_channel(topic, channel.as_str(), Among::Done),
        (Verb::Redeliver, Some(channel), _) | (Verb::Skip | Verb::Promote, _, Some(channel)) => {
            reader.check_channel(topic, channel.as_str(), Among::Unfinished)
        }
    };
    checked.map_err(|why| format!("contains and only read the messages: {why}. Select them by id or time"))
}

fn parse_change(call: &Call, verb: Verb) -> Result<(Change, Period), ApiError> {
    let query = &call.query;
    let (target, period) = target(call, false)?;
    let out_of = query
        .text("out_of")
        .filter(|_| verb == Verb::Redeliver)
        .map(|name| ChannelName::new(&name))
        .transpose();
    let out_of = out_of.map_err(|error| ApiError::invalid(format!("out_of: {error}")))?;
    if verb == Verb::Cancel && target.selection.is_everything() {
        return Err(ApiError::bad(
            "say which scheduled messages to cancel, such as id=ID, or to=now for all",
        ));
    }
    // An empty name is a script's mistake, and does not mean all channels.
    let is_of_topic = verb == Verb::Cancel || (verb == Verb::Promote && query.get("channel").is_none());
    if !is_of_topic && target.channel.is_none() {
        return Err(ApiError::bad("MISSING_ARG_CHANNEL"));
    }
    let change = Change {
        verb,
        target,
        out_of,
        rate: query.number("rate").unwrap_or(0),
        create: query.flag("create", false),
        dry: query.flag("dry", false),
    };
    Ok((change, period))
}

fn target(call: &Call, is_peek: bool) -> Result<(Target, Period), ApiError> {
    let query = &call.query;
    let key = [TOPIC_WITH_CONDITIONS, TOPIC_WITH_FILTER, TOPIC_WITH_RETRIES]
        .into_iter()
        .find(|key| query.text(key).is_some());
    let topic = match key.filter(|_| call.is_from_peer()) {
        Some(key) => query.name(key)?,
        None => topic_name(query)?,
    };
    let channel = query.text("channel").map(|name| ChannelName::new(&name)).transpose();
    let channel = channel.map_err(|_| ApiError::bad("INVALID_CHANNEL"))?;
    let selected = selected(query, call.state.broker.clock().wall(), (call.is_from_peer(), is_peek));
    let (selection, period) = selected.map_err(ApiError::invalid)?;
    Ok((Target { topic, channel, selection }, period))
}

/// The selection for the audit trail, as the end of a sentence.
fn which(call: &Call, Change { target, out_of, .. }: &Change) -> String {
    let Selection { ids, contains, only, .. } = &target.selection;
    let out_of = out_of.as_ref().map(|channel| format!(" out of {channel}"));
    let ids = ids.as_ref().map(|ids| {
        let named = Vec::from_iter(ids.iter().take(IDS_NAMED).map(MessageId::to_string)).join(", ");
        let more = if ids.len() > IDS_NAMED {
            format!(" and {} more", ids.len() - IDS_NAMED)
        } else {
            String::new()
        };
        format!(" with the id {named}{more}")
    });
    // The text is a piece of the bodies, and events are shown to those who may not read these.
    let text = contains.as_ref().map(|text| match call.state.front.guard() {
        None => format!(" containing {:?}", text.chars().take(TEXT_NAMED).collect::<String>()),
        Some(_) => " containing a given text".to_owned(),
    });
    let only = only.as_ref().map(|only| match call.state.front.guard() {
        None => format!(" with {}", only.to_string().chars().take(TEXT_NAMED).collect::<String>()),
        Some(_) => " meeting given conditions".to_owned(),
    });
    [out_of, Some(target.selection.period(&TimeZone::UTC)), ids, text, only].into_iter().flatten().collect()
}

/// Which messages a request means, and how its times were understood.
pub(crate) fn selected(
    query: &Query,
    now_ms: u64,
    (is_from_peer, is_peek): (bool, bool),
) -> Result<(Selection, Period), String> {
    // Showing too many messages is harmless, so a peek treats an empty form field as absent.
    let given = |key: &str| query.first(key).filter(|value| !is_peek || !value.is_empty());
    let zone = given("zone").map_or(Ok(TimeZone::UTC), |zone| time::zone(&zone))?;
    let [from, to] = ["from", "to"].map(given);
    let written = SelectionInput {
        id: given("id"),
        contains: given("contains"),
        only: given("only"),
        ..SelectionInput::default()
    };
    let written = match given("q") {
        Some(sought) => written.with_sought(&sought)?,
        None => written,
    };
    if is_from_peer {
        // A peer always sends milliseconds, however few digits they have.
        let ms = |text: Option<String>| {
            text.map(|text| text.parse().map_err(|_| format!("{text:?} is not a time")))
        };
        let (from_ms, to_ms) = (ms(from).transpose()?, ms(to).transpose()?);
        return Ok((Selection { from_ms, to_ms, ..written.read(now_ms, &zone)? }, Period::default()));
    }
    let selection = SelectionInput { from, to, ..written }.read(now_ms, &zone)?;
    let exact = |ms| time::exact(ms, &zone);
    let from = selection.from_ms.filter(|from| *from > 0).map(exact);
    let period = Period {
        from,
        to: selection.to_ms.map(exact),
        only: selection.only.as_ref().map(ToString::to_string),
        hint: selection.only.as_ref().and_then(|only| only.hint()),
    };
    Ok((selection, period))
}

fn state_of(text: &str) -> Result<MessageState, String> {
    let known = STATES.iter().find(|(name, _)| *name == text).map(|(_, state)| *state);
    known.ok_or_else(|| format!("{text:?} is not a state: write waiting, deferred, in-flight or done"))
}

#[cfg(test)]
mod tests;

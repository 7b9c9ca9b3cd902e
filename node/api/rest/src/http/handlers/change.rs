//! nsqd's endpoints that create, pause, resume, empty and delete topics and channels.
//!
//! The reply says what was done where. If no other node is involved, it is empty, like nsqd's.

use axum::response::Response;
use bruit_cluster::ask::At;
use bruit_gossip::Name;
use bruit_http::reply::{self, Answer, TOPIC_NOT_FOUND, late_nodes};
use bruit_policy::DECLARABLE;
use bruit_queues::{Action, Asker, Changed, Report};
use bruit_wire::TopicName;

use super::{names, publish::topic_name};
use crate::http::call::Call;

/// `POST /topic/create?topic=`
pub(crate) async fn create_topic(call: Call) -> Answer {
    create(&call, Name::topic(topic_name(&call.query)?)).await
}

/// `POST /channel/create?topic=&channel=`: the topic must exist.
pub(crate) async fn create_channel(call: Call) -> Answer {
    let (topic, channel) = names::topic_and_channel(&call.query)?;
    create(&call, Name::channel(topic, channel)).await
}

/// `POST /declare?topic=&channel=&POLICY=&force=`
pub(crate) async fn declare(call: Call) -> Answer {
    let query = &call.query;
    let channel = query.get("channel").map(|_| query.name("channel")).transpose()?;
    let name = Name { topic: query.name("topic")?, channel };
    let typed = Vec::from_iter(DECLARABLE.into_iter().filter_map(|key| Some((key, query.first(key)?))));
    if let Some(channel) = &name.channel {
        let pattern = format!("{}/{channel}", name.topic);
        for (key, value) in &typed {
            super::refusing::check(&call, &pattern, &bruit_policy::default_key(key), Some(value))?;
        }
    }
    let is_forced = query.flag("force", false);
    Ok(reply::json(&call.queues().declare(&name, &typed, is_forced, &call.author()).await?))
}

async fn create(call: &Call, name: Name) -> Answer {
    let missing = match call.queues().create(&name, &call.author()).await {
        Err(bruit_queues::Error::NoTopic) => {
            return Err(TOPIC_NOT_FOUND.because("/declare creates the topic too"));
        }
        created => created?,
    };
    Ok(match call.query.is("format", "json") {
        true => reply::json(&Report { missing, ..Report::here(&call.state.mesh, 0) }),
        false => {
            late_nodes(&missing).map_or_else(reply::empty, |late| reply::text(format!("created; {late}\n")))
        }
    })
}

/// `POST /topic/ACTION?topic=` and `POST /channel/ACTION?topic=&channel=`
pub(crate) async fn apply(call: Call, action: Action) -> Answer {
    let name = if call.request.uri.path().starts_with("/channel/") {
        let (topic, channel) = names::topic_and_channel(&call.query)?;
        Name::channel(topic, channel)
    } else if action == Action::Empty {
        Name::topic(topic_name(&call.query)?)
    } else {
        // nsqd looks up an invalid topic like any other, and does not find it.
        Name::topic(TopicName::new(&call.query.required("topic")?).map_err(|_| TOPIC_NOT_FOUND)?)
    };
    let asker = Asker {
        author: (!call.is_from_peer()).then(|| call.author()),
        is_local: call.is_local(),
        asked_by: call.query.first("asked_by"),
        asked_ms: call.query.number("asked_ms"),
    };
    let changed = call.queues().change(&name, action, &asker).await?;
    // It cannot be refused: scripts for nsqd send the same query to the endpoints of topics and of channels.
    let is_ignored = name.channel.is_none() && call.query.text("channel").is_some();
    let hint = is_ignored.then(|| "channel was ignored: this endpoint is about the whole topic".to_owned());
    Ok(reply::hinted(answer(&call, &changed, action), hint))
}

fn answer(call: &Call, changed: &Changed, action: Action) -> Response {
    let report = &changed.report;
    let me = call.state.mesh.node_id();
    if call.query.is("format", "json") {
        reply::json(changed)
    } else if report.done.iter().any(|part| part.at.node != me) || !report.missing.is_empty() {
        reply::text(sentence(report, action))
    } else {
        reply::empty()
    }
}

/// The report for people: `emptied 9860 messages on h1; h4 is down for 2 min and does it when it is back`.
fn sentence(report: &Report, action: Action) -> String {
    let done = report.done.iter().map(|At { at, value }| match action {
        Action::Empty | Action::Delete => format!("{} messages on {}", value.messages, at.host),
        Action::Pause | Action::Resume => format!("on {}", at.host),
    });
    let done = done.reduce(|all, one| format!("{all}, {one}")).map(|all| format!("{} {all}", action.past()));
    Vec::from_iter(done.into_iter().chain(late_nodes(&report.missing))).join("; ") + "\n"
}

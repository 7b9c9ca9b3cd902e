//! Words for the audit log, for the changes that only this API offers.

use bruit_http::{front::Front, query::Query};
use bruit_queues::VALUE_MAX;
use bruit_watch::events::event::Event;
use bruit_wire::human::counted;
use http::request::Parts;

/// What a handler has done to messages. It adds this to its response.
#[derive(Debug, Clone)]
pub(super) struct Touched {
    pub(super) messages: u64,
    /// Which ones, as the end of a sentence.
    pub(super) which: String,
}

/// Record a request that has succeeded, unless it was a dry run.
pub(super) fn record(front: &Front, request: &Parts, touched: Option<&Touched>) {
    let query = Query::lenient(&request.uri);
    let what = request.uri.path().trim_matches('/').replace('/', " ");
    // Other endpoints ignore `dry`, and make the change.
    if what.starts_with("messages ") && query.flag("dry", false) {
        return;
    }
    let named = |name| query.first(name).unwrap_or_default().chars().take(VALUE_MAX).collect::<String>();
    let on =
        ["node", "peer", "client", "at"].map(named).into_iter().find(|on| !on.is_empty()).unwrap_or_default();
    let (topic, channel) =
        (named("topic"), if what.starts_with("topic ") { String::new() } else { named("channel") });
    let queue = if channel.is_empty() { topic.clone() } else { format!("{topic}/{channel}") };
    let node = front.node().watch.events.name(named("at").parse().ok());
    let labelled = || on.parse().map_or_else(|_| on.clone(), |id| front.node().mesh.members().label(id));
    let messages = touched.map_or_else(|| "messages".to_owned(), |it| counted(it.messages, "message"));
    let which = touched.map_or("", |touched| &touched.which);
    let did = match what.split_once(' ').unwrap_or_default() {
        (_, "tombstone") => format!("tombstoned topic {queue} on {on}"),
        ("messages", "finish") => format!("skipped {messages} of {queue}{which}"),
        ("messages", "cancel") => format!("cancelled {messages} of {queue}{which}"),
        ("messages", "promote") => format!("promoted {messages} of {queue}{which}"),
        ("messages", _) => format!("redelivered {messages} to {queue}{which}"),
        (_, "drain") if query.flag("cancel", false) => format!("stopped draining {node}"),
        (_, "drain") => format!("started draining {node}"),
        (_, "join") => format!("told {node} to join {on}"),
        (_, "leave") => format!("told {node} to leave the mesh"),
        (_, "forget") => format!("removed {} from the mesh", labelled()),
        (_, "dismiss") => format!("dismissed the findings about {}", labelled()),
        (_, "disconnect") => format!("disconnected the client {on} from {node}"),
        (_, "keys") => "listed or changed the cluster's keys".to_owned(),
        (_, setting) => format!("changed {setting} on {node}"),
    };
    let author = front.author(request);
    let event = front.queues.audit.event(&author, &what, &on, &did);
    front.queues.audit.record(
        &author,
        Event { topic, channel, messages: touched.map(|touched| touched.messages), ..event },
    );
}

//! Records who changed what as an event, and notifies a webhook in nsqadmin's format if one is configured.

use std::{sync::Arc, time::Duration};

use bruit_access::http_client::{Bounds, HttpClient, Url};
use bruit_config::Config;
use bruit_env::Env;
use bruit_http::{
    query::Query,
    serve::{ClientAddress, scheme},
};
use bruit_layers::certificates::{FlagFile, Trust};
use bruit_monitor::{
    events::event::{Change, Event, Level},
    watch::Watch,
};
use bruit_pull::Queue;
use bruit_wire::{auth::Grant, human::counted};
use bytes::Bytes;
use http::{
    Request,
    header::{CONTENT_TYPE, USER_AGENT},
    request::Parts,
};
use serde::Serialize;

const TIMEOUT: Bounds =
    Bounds { connect: Duration::from_secs(2), answer: Duration::from_secs(5), body_max: 64 << 10 };

/// Most characters of a parameter that an event repeats.
const VALUE_MAX: usize = 200;
/// Longest name that a request may give for its author.
const NAME_MAX: usize = 40;

/// Records changes.
#[derive(Clone)]
pub(super) struct AuditLog {
    watch: Arc<Watch>,
    env: Env,
    host: String,
    webhook: Option<(Url, Arc<HttpClient>)>,
}

/// What a handler has done to messages. It adds this to its response.
#[derive(Debug, Clone)]
pub(super) struct Touched {
    pub(super) messages: u64,
    /// Which ones, as the end of a sentence.
    pub(super) which: String,
}

/// What nsqadmin sends to `--notification-http-endpoint`.
#[derive(Serialize)]
struct AdminAction<'a> {
    action: String,
    topic: &'a str,
    #[serde(skip_serializing_if = "str::is_empty")]
    channel: &'a str,
    #[serde(skip_serializing_if = "str::is_empty")]
    node: &'a str,
    timestamp: u64,
    #[serde(skip_serializing_if = "str::is_empty")]
    user: &'a str,
    remote_ip: &'a str,
    user_agent: String,
    url: String,
    via: &'a str,
}

/// Who made a change: the token's owner, or else the name in the request.
pub(super) fn author(grant: Option<&Grant>, query: &Query) -> String {
    let owner = grant.map(|grant| grant.identity.clone()).filter(|name| !name.is_empty());
    let named =
        || query.first("by").unwrap_or_default().chars().filter(|c| !c.is_control()).take(NAME_MAX).collect();
    owner.unwrap_or_else(named)
}

impl AuditLog {
    pub(super) fn new(env: &Env, config: &Config, watch: &Arc<Watch>) -> Self {
        let authorities = config.tls.root_ca.clone();
        let trust = Trust {
            authorities: authorities.map(|path| FlagFile { flag: "tls-root-ca-file", path }),
            ..Trust::default()
        };
        let client = || Arc::new(HttpClient::new(env, trust));
        let webhook = config.notification_endpoint.clone().map(|webhook| (webhook, client()));
        Self { watch: Arc::clone(watch), env: env.clone(), host: config.hostname.clone(), webhook }
    }

    /// What a request did. `None` for a dry run.
    fn describe(&self, request: &Parts, touched: Option<&Touched>) -> Option<Event> {
        let query = Query::of(&request.uri).ok()?;
        let what = request.uri.path().trim_matches('/').replace('/', " ");
        // Other endpoints ignore `dry`, and make the change.
        if what.starts_with("messages ") && query.flag("dry", false) {
            return None;
        }
        let named = |name| query.first(name).unwrap_or_default().chars().take(VALUE_MAX).collect::<String>();
        let on = ["node", "peer", "client", "at", "pattern"]
            .map(named)
            .into_iter()
            .find(|on| !on.is_empty())
            .unwrap_or_default();
        let (topic, channel) =
            (named("topic"), if what.starts_with("topic ") { String::new() } else { named("channel") });
        let queue = if channel.is_empty() { topic.clone() } else { format!("{topic}/{channel}") };
        let node = self.watch.events.name(named("at").parse().ok());
        let messages = touched.map_or_else(|| "messages".to_owned(), |it| counted(it.messages, "message"));
        let which = touched.map_or("", |touched| &touched.which);
        let lost =
            touched.filter(|it| it.messages > 0).map(|_| format!(" with {messages}")).unwrap_or_default();
        let did = match what.split_once(' ').unwrap_or_default() {
            (kind, verb @ ("create" | "delete" | "pause" | "unpause")) => {
                format!("{verb}d {kind} {queue}{lost}")
            }
            (kind, "empty") => format!("emptied {kind} {queue}{lost}"),
            (_, "tombstone") => format!("tombstoned topic {queue} on {on}"),
            ("messages", "finish") => format!("skipped {messages} of {queue}{which}"),
            ("messages", _) => format!("redelivered {messages} to {queue}{which}"),
            ("policies", "set") => format!("set the policy {on}: {}={}", named("key"), named("value")),
            ("policies", _) => format!("unset the policy {on}: {}", named("key")),
            (_, "drain") if query.flag("cancel", false) => format!("stopped draining {node}"),
            (_, "drain") => format!("started draining {node}"),
            (_, "join") => format!("told {node} to join {on}"),
            (_, "leave") => format!("told {node} to leave the mesh"),
            (_, "forget") => format!("removed {on} from the mesh"),
            (_, "dismiss") => format!("dismissed the findings about {on}"),
            (_, "disconnect") => format!("disconnected the client {on} from {node}"),
            (_, "keys") => "listed or changed the cluster's keys".to_owned(),
            (_, setting) => format!("changed {setting} on {node}"),
        };
        let event = self.event(request, (what, on), &did);
        Some(Event { topic, channel, messages: touched.map(|touched| touched.messages), ..event })
    }

    /// The event that says who `did` something.
    fn event(&self, request: &Parts, (what, on): (String, String), did: &str) -> Event {
        let who = author(
            request.extensions.get::<Arc<Grant>>().map(|grant| &**grant),
            &Query::lenient(&request.uri),
        );
        let from =
            request.extensions.get().map(|ClientAddress(from)| from.ip().to_string()).unwrap_or_default();
        let event =
            Event::new("change", Level::Info, format!("{} {did}", if who.is_empty() { &from } else { &who }));
        Event { at_ms: self.env.wall_ms(), change: Some(Change { what, on, who, from }), ..event }
    }

    /// Record a change to a queue that a request to an extension has made.
    pub(super) fn record_other(&self, request: &Parts, queue: &Queue, what: &str, did: &str) {
        let event = self.event(request, (what.to_owned(), String::new()), did);
        self.watch.events.record(Event {
            topic: queue.topic.to_string(),
            channel: queue.channel.to_string(),
            ..event
        });
    }

    /// Record a request that has succeeded.
    pub(super) fn record(&self, request: &Parts, touched: Option<&Touched>) {
        let Some(event) = self.describe(request, touched) else { return };
        if let Some((webhook, client)) = &self.webhook
            && let Some(body) = self.action(&event, request)
        {
            let (url, client) = (webhook.clone(), Arc::clone(client));
            self.env.background.spawn(Box::pin(async move {
                let request = Request::post(url.target()).header(CONTENT_TYPE, "application/json").body(body);
                let Ok(request) = request else { return };
                match client.fetch(url.server(), request, TIMEOUT).await {
                    Ok(answer) if answer.status().is_success() => {}
                    Ok(answer) => {
                        tracing::warn!("{url} answers a notification with {}", answer.status())
                    }
                    Err(error) => tracing::warn!("{url} cannot be notified: {error}"),
                }
            }));
        }
        self.watch.events.record(event);
    }

    /// The URL that the client requested.
    fn absolute_url(&self, request: &Parts) -> String {
        let header = |name| request.headers.get(name).and_then(|value| value.to_str().ok());
        let target = request.uri.path_and_query().map_or("/", |target| target.as_str());
        format!("{}://{}{target}", scheme(request), header("host").unwrap_or(&self.host))
    }

    /// The event in nsqadmin's format; `None` for what nsqadmin cannot do.
    fn action(&self, event: &Event, request: &Parts) -> Option<Bytes> {
        let change = event.change.as_ref()?;
        let (kind, verb) =
            change.what.split_once(' ').filter(|(kind, _)| ["topic", "channel"].contains(kind))?;
        let action = if verb == "tombstone" {
            "tombstone_topic_producer".to_owned()
        } else {
            format!("{verb}_{kind}")
        };
        let agent = request
            .headers
            .get(USER_AGENT)
            .map(|agent| String::from_utf8_lossy(agent.as_bytes()).into_owned());
        let action = AdminAction {
            action,
            topic: &event.topic,
            channel: &event.channel,
            node: &change.on,
            timestamp: event.at_ms / 1000,
            user: &change.who,
            remote_ip: &change.from,
            user_agent: agent.unwrap_or_default(),
            url: self.absolute_url(request),
            via: &self.host,
        };
        serde_json::to_vec(&action).ok().map(Bytes::from)
    }
}

//! Records who changed what as an event, and notifies a webhook in nsqadmin's format if one is configured.

use std::{net::IpAddr, sync::Arc, time::Duration};

use bruit_config::Config;
use bruit_env::Env;
use bruit_fetch::{Bounds, HttpClient, Url};
use bruit_gossip::Name;
use bruit_layers::certificates::{FlagFile, Trust};
use bruit_pull::Queue;
use bruit_watch::{
    events::event::{Change, Event, Level},
    watch::Watch,
};
use bruit_wire::human::counted;
use bytes::Bytes;
use http::{Request, header::CONTENT_TYPE};
use serde::Serialize;

const TIMEOUT: Bounds =
    Bounds { connect: Duration::from_secs(2), answer: Duration::from_secs(5), body_max: 64 << 10 };

/// Most characters of a parameter that an event repeats.
pub const VALUE_MAX: usize = 200;

/// Who asks for a change. What a protocol cannot tell is empty.
#[derive(Debug, Clone, Default)]
pub struct Author {
    /// The owner of the token, or else the name that the client gives.
    pub name: String,
    pub ip: Option<IpAddr>,
    pub user_agent: String,
    /// What the client has requested.
    pub url: String,
}

impl Author {
    /// The name, or else the address.
    pub(crate) fn shown(&self) -> String {
        self.ip.filter(|_| self.name.is_empty()).map_or_else(|| self.name.clone(), |ip| ip.to_string())
    }
}

/// Records changes.
pub struct AuditLog {
    watch: Arc<Watch>,
    env: Env,
    host: String,
    webhook: Option<(Url, Arc<HttpClient>)>,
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
    user_agent: &'a str,
    url: &'a str,
    via: &'a str,
}

impl AuditLog {
    pub(crate) fn new(env: &Env, config: &Config, watch: &Arc<Watch>) -> Self {
        let authorities = config.tls.root_ca.clone();
        let trust = Trust {
            authorities: authorities.map(|path| FlagFile { flag: "tls-root-ca-file", path }),
            ..Trust::default()
        };
        let client = || Arc::new(HttpClient::new(env, trust));
        let webhook = config.notification_endpoint.clone().map(|webhook| (webhook, client()));
        Self { watch: Arc::clone(watch), env: env.clone(), host: config.hostname.clone(), webhook }
    }

    /// The event for a change. `what` is its kind, such as `topic create`, and `on` a node or pattern that it concerns. `did`
    /// ends a sentence that begins with the author.
    pub fn event(&self, author: &Author, what: &str, on: &str, did: &str) -> Event {
        let from = author.ip.map(|ip| ip.to_string()).unwrap_or_default();
        let change = Change { what: what.to_owned(), on: on.to_owned(), who: author.name.clone(), from };
        let event = Event::new("change", Level::Info, format!("{} {did}", author.shown()));
        Event { at_ms: self.env.wall_ms(), change: Some(change), ..event }
    }

    /// Record that a topic or channel was created, paused, unpaused, emptied or deleted, and how many `messages` went.
    pub(crate) fn record_name(&self, author: &Author, verb: &str, name: &Name, messages: Option<u64>) {
        let topic = name.topic.to_string();
        let channel = name.channel.as_ref().map(ToString::to_string).unwrap_or_default();
        let kind = if channel.is_empty() { "topic" } else { "channel" };
        let queue = if channel.is_empty() { topic.clone() } else { format!("{topic}/{channel}") };

        let past = if verb == "empty" { "emptied".to_owned() } else { format!("{verb}d") };
        let lost =
            messages.filter(|count| *count > 0).map(|count| format!(" with {}", counted(count, "message")));
        let did = format!("{past} {kind} {queue}{}", lost.unwrap_or_default());
        let event = self.event(author, &format!("{kind} {verb}"), "", &did);
        self.record(author, Event { topic, channel, messages, ..event });
    }

    /// Record a change to a queue that only one protocol has words for.
    pub fn record_other(&self, author: &Author, queue: &Queue, what: &str, did: &str) {
        let event = self.event(author, what, "", did);
        self.watch.events.record(Event {
            topic: queue.topic.to_string(),
            channel: queue.channel.to_string(),
            ..event
        });
    }

    /// Record a change that has succeeded.
    pub fn record(&self, author: &Author, event: Event) {
        if let Some((webhook, client)) = &self.webhook
            && let Some(body) = self.action(&event, author)
        {
            let (url, client) = (webhook.clone(), Arc::clone(client));
            self.env.background.spawn(Box::pin(async move {
                let request = Request::post(url.target()).header(CONTENT_TYPE, "application/json").body(body);
                let Ok(request) = request else { return };
                match client.fetch(url.server(), request, TIMEOUT).await {
                    Ok(answer) if answer.status().is_success() => {}
                    Ok(answer) => {
                        tracing::warn!("{url} responds to a notification with {}", answer.status())
                    }
                    Err(error) => tracing::warn!("{url} cannot be notified: {error}"),
                }
            }));
        }
        self.watch.events.record(event);
    }

    /// The event in nsqadmin's format; `None` for what nsqadmin cannot do.
    fn action(&self, event: &Event, author: &Author) -> Option<Bytes> {
        let change = event.change.as_ref()?;
        let (kind, verb) =
            change.what.split_once(' ').filter(|(kind, _)| ["topic", "channel"].contains(kind))?;
        let action = if verb == "tombstone" {
            "tombstone_topic_producer".to_owned()
        } else {
            format!("{verb}_{kind}")
        };
        let action = AdminAction {
            action,
            topic: &event.topic,
            channel: &event.channel,
            node: &change.on,
            timestamp: event.at_ms / 1000,
            user: &change.who,
            remote_ip: &change.from,
            user_agent: &author.user_agent,
            url: &author.url,
            via: &self.host,
        };
        serde_json::to_vec(&action).ok().map(Bytes::from)
    }
}

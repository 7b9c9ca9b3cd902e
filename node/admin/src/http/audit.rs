//! What happens after somebody has changed something: it is noted for the activity list, and told to a server, in nsqadmin's
//! form, if one is named.

use std::{sync::Arc, time::Duration};

use axum::http::{header::USER_AGENT, request::Parts};
use bruit_access::http_client::{Bounds, HttpClient};
use bruit_config::{Config, Webhook};
use bruit_env::Env;
use bruit_layers::{
    Layered,
    certificates::{Named, Trust},
};
use bruit_wire::auth::Grant;
use bytes::Bytes;
use http::{Request, header::CONTENT_TYPE};
use serde::Serialize;

use super::{query::Query, serve::ClientAddress};
use crate::watch::{Watch, activity::AuditEvent};

const TIMEOUT: Bounds =
    Bounds { connect: Duration::from_secs(2), answer: Duration::from_secs(5), body_max: 64 << 10 };

/// Longest name that somebody may give himself.
const NAME_MAX: usize = 40;

/// Notes changes.
#[derive(Debug, Clone)]
pub(super) struct AuditLog {
    watch: Arc<Watch>,
    env: Env,
    host: String,
    webhook: Option<(Webhook, Arc<HttpClient>)>,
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

/// Who changes something: the owner of the token, or whom the request names if nobody had to show one.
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
            authorities: authorities.map(|path| Named { flag: "tls-root-ca-file", path }),
            ..Trust::default()
        };
        let client = || Arc::new(HttpClient::new(env, trust));
        let webhook = config.notification_endpoint.clone().map(|webhook| (webhook, client()));
        Self { watch: Arc::clone(watch), env: env.clone(), host: config.hostname.clone(), webhook }
    }

    /// What a request is about to do; `None` if it changes nothing.
    pub(super) fn describe(&self, request: &Parts) -> Option<AuditEvent> {
        let path = request.uri.path();
        let query = Query::of(&request.uri).ok()?;
        if query.flag("dry", false) {
            return None;
        }
        let named = |name| query.first(name).unwrap_or_default();
        let on = ["node", "peer", "client", "at", "pattern"].into_iter().find_map(|name| query.first(name));
        Some(AuditEvent {
            at_ms: self.watch.now_ms(),
            who: author(request.extensions.get::<Arc<Grant>>().map(|grant| &**grant), &query),
            from: request
                .extensions
                .get::<ClientAddress>()
                .map(|ClientAddress(from)| from.ip().to_string())
                .unwrap_or_default(),
            what: path.trim_matches('/').replace('/', " "),
            topic: named("topic"),
            channel: named("channel"),
            on: on.unwrap_or_default(),
            node: String::new(),
        })
    }

    /// Note that it was done.
    pub(super) fn note(&self, event: AuditEvent, request: &Parts) {
        if let Some((webhook, client)) = &self.webhook
            && let Some(body) = self.action(&event, request)
        {
            let (Webhook { server, target, .. }, client) = (webhook.clone(), Arc::clone(client));
            self.env.background.spawn(Box::pin(async move {
                let request = Request::post(&target).header(CONTENT_TYPE, "application/json").body(body);
                let Ok(request) = request else { return };
                match client.fetch(&server, request, TIMEOUT).await {
                    Ok(answer) if answer.status().is_success() => {}
                    Ok(answer) => {
                        tracing::warn!("{server}{target} answers a notification with {}", answer.status())
                    }
                    Err(error) => tracing::warn!("{server}{target} cannot be notified: {error}"),
                }
            }));
        }
        self.watch.activity.note(event);
    }

    /// The URL that the client requested. A proxy that terminates TLS says so in a header, as for nsqadmin.
    fn absolute_url(&self, request: &Parts) -> String {
        let header = |name| request.headers.get(name).and_then(|value| value.to_str().ok());
        let is_secure = request.extensions.get::<Layered>().is_some()
            || ["x-scheme", "x-forwarded-proto"].map(header).contains(&Some("https"));
        let target = request.uri.path_and_query().map_or("/", |target| target.as_str());
        format!("http{}://{}{target}", if is_secure { "s" } else { "" }, header("host").unwrap_or(&self.host))
    }

    /// The event as nsqadmin tells it; `None` for what nsqadmin cannot do.
    fn action(&self, event: &AuditEvent, request: &Parts) -> Option<Bytes> {
        let (kind, verb) =
            event.what.split_once(' ').filter(|(kind, _)| ["topic", "channel"].contains(kind))?;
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
            node: &event.on,
            timestamp: event.at_ms / 1000,
            user: &event.who,
            remote_ip: &event.from,
            user_agent: agent.unwrap_or_default(),
            url: self.absolute_url(request),
            via: &self.host,
        };
        serde_json::to_vec(&action).ok().map(Bytes::from)
    }
}

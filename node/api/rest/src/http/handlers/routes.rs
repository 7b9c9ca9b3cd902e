//! `/routes`: which topics get copies of what is published to others.

use bruit_cluster::policies::uncovered;
use bruit_fetch::message_headers;
use bruit_http::reply::{self, Answer, ApiError};
use bruit_policy::{Policy, Route, TARGETS_MAX, When, amqp::Binding, is_route};
use bruit_watch::watch::labels::Labels;
use bruit_wire::{TopicName, amqp::node_of, auth::Grant, nsq::Content};
use http::StatusCode;
use serde::{Deserialize, Serialize};

use super::policies;
use crate::http::call::Call;

#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
pub struct RouteRow {
    pub source: String,
    pub target: String,
    /// The conditions, with ` && ` between them.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub only: Option<String>,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub otherwise: bool,
    /// What a binding of AMQP takes, such as `key=paid`, or `fanout` for all.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub binding: Option<String>,
    /// The key of a binding's policy. Nothing else may tell two apart.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub key: Option<String>,
    #[serde(skip_serializing_if = "String::is_empty")]
    pub by: String,
    /// `None` if it comes from the settings of this node.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub set_ms: Option<u64>,
}

#[derive(Serialize, Deserialize)]
pub struct Routes {
    pub routes: Vec<RouteRow>,
    #[serde(default, skip_serializing_if = "Labels::is_empty")]
    pub amqp_labels: Labels,
}

/// Where a message would go, beginning with the topic of its publish.
#[derive(Serialize, Deserialize)]
pub struct Explained {
    pub topics: Vec<ReachedRow>,
    #[serde(default, skip_serializing_if = "Labels::is_empty")]
    pub amqp_labels: Labels,
}

#[derive(Serialize, Deserialize)]
pub struct ReachedRow {
    pub topic: TopicName,
    pub stores: bool,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub route: Option<RouteRow>,
}

impl RouteRow {
    fn of(route: Route) -> Self {
        let row = Self { source: route.source.clone(), target: route.target.to_string(), ..Self::default() };
        match route.when {
            When::Always => row,
            When::Only(text) => Self { only: Some(text), ..row },
            When::Otherwise => Self { otherwise: true, ..row },
            When::Bound(ref binding) => {
                let binding = match binding {
                    // That host has the bindings of its exclusive queues, and chooses among the messages.
                    _ if node_of(&row.target).is_some() => "kept at that host".to_owned(),
                    Binding::Any => "fanout".to_owned(),
                    other => other.to_string(),
                };
                Self { binding: Some(binding), key: Some(route.to_policy().key), ..row }
            }
        }
    }
}

/// The routes of the whole mesh, each with the policy that it is.
fn shared(call: &Call) -> Vec<(Route, bruit_gossip::Policy)> {
    let view = call.state.mesh.view();
    let read = |it: &bruit_gossip::Policy| {
        let policy = Policy { pattern: it.pattern.clone(), key: it.key.clone(), value: it.value.clone() };
        Some((Route::of(&policy).ok()?, it.clone()))
    };
    view.policies().filter(|it| is_route(&it.key)).filter_map(read).collect()
}

/// `GET /routes?topic=`: all routes, or those that lead to or from a topic.
pub(crate) async fn list(call: Call) -> Answer {
    let (view, topic, team) = (call.state.mesh.view(), call.query.text("topic"), call.team());
    let shared = shared(&call).into_iter().map(|(route, policy)| (route, policy.by, Some(policy.set_ms)));
    let own = uncovered(&view, &call.state.config.policies).filter_map(|policy| Route::of(policy).ok());
    let routes = shared
        .chain(own.map(|route| (route, "settings of this node".to_owned(), None)))
        .filter(|(route, ..)| {
            topic.as_ref().is_none_or(|topic| route.leaves(topic) || route.target.as_str() == topic)
        })
        .filter(|(route, ..)| {
            let touches_its_own = |team: &Grant| {
                team.manages_part_of(&route.source)
                    || team.manages(route.target.as_str(), None)
                    || topic.as_ref().is_some_and(|it| route.leaves(it))
            };
            team.as_deref().is_none_or(touches_its_own)
        })
        .map(|(route, by, set_ms)| RouteRow { by, set_ms: set_ms.map(|it| it.0), ..RouteRow::of(route) });
    let routes = Vec::from_iter(routes);
    let amqp_labels = call.state.watch.labels(routes.iter().flat_map(|it| [&*it.source, &*it.target]));
    Ok(reply::json(&Routes { routes, amqp_labels }))
}

/// The route that a request names.
fn named(call: &Call) -> Result<Route, ApiError> {
    let query = &call.query;
    let when = match (query.first("only"), query.flag("otherwise", false)) {
        (Some(_), true) => {
            return Err(ApiError::bad(
                "write either only or otherwise: add a route for each if you want both",
            ));
        }
        (Some(text), false) => When::Only(text),
        (None, true) => When::Otherwise,
        (None, false) => When::Always,
    };
    Route::new(&query.required("source")?, &query.required("target")?, when).map_err(ApiError::invalid)
}

/// `POST /routes/add?source=&target=&only=&otherwise=&by=&force=`
pub(crate) async fn add(call: Call) -> Answer {
    call.refuse_body().await?;
    let doubt = call.query.first("only").and_then(|typed| When::Only(typed).doubt());
    if let Some(doubt) = doubt.filter(|_| !call.query.flag("force", false)) {
        return Err(ApiError::invalid(doubt));
    }
    let Policy { pattern, key, value } = named(&call)?.to_policy();
    policies::apply(&call, (&pattern, &key), Some(&value)).await
}

/// `POST /routes/remove?source=&target=&only=&otherwise=&by=`: the only route between two topics needs no conditions.
pub(crate) async fn remove(call: Call) -> Answer {
    call.refuse_body().await?;
    let wanted = named(&call)?;
    let mut between = shared(&call);
    between.retain(|(route, _)| (&route.source, &route.target) == (&wanted.source, &wanted.target));
    let is_bound = between.extract_if(.., |(route, _)| matches!(route.when, When::Bound(_))).count() > 0;
    let policy = match (between.iter().find(|(route, _)| *route == wanted), &between[..]) {
        (Some((_, policy)), _) => policy,
        (None, [(_, policy)]) if wanted.when == When::Always => policy,
        (None, [_, _, ..]) if wanted.when == When::Always => {
            return Err(ApiError::invalid(format!(
                "there are {} routes {wanted}: say which one, with only or otherwise",
                between.len()
            )));
        }
        (None, []) if is_bound => {
            return Err(ApiError::invalid(format!(
                "only bindings lead from {} to {}: unbind them with an AMQP client, or run bruit policy unset with the key that \
                 `bruit route ls -o json` shows",
                wanted.source, wanted.target
            )));
        }
        (None, _) => {
            let why = format!("the mesh has no route {wanted}; `bruit route ls` lists all");
            return Err(ApiError::sentence(StatusCode::NOT_FOUND, why));
        }
    };
    policies::apply(&call, (&policy.pattern, &policy.key), None).await
}

/// `POST /routes/explain?topic=`: takes a message as `/publish` does, and stores nothing.
pub(crate) async fn explain(call: Call) -> Answer {
    let (state, topic): (_, TopicName) = (&call.state, call.query.name("topic")?);
    let block = message_headers::from_http(&call.request.headers).map_err(ApiError::invalid)?;
    let body = call.body(state.config.limits.max_msg_size, &reply::MSG_TOO_BIG).await?;

    let policies = state.broker.policies();
    let message = Content { headers: block.headers(), body: &body };
    let stores = |topic: &TopicName| bruit_queues::stores(&state.broker, &state.mesh, &policies, topic);
    let reached =
        policies.route_within(&topic, std::iter::once(message), stores, usize::MAX).map_err(|_| {
            ApiError::invalid(format!("it would reach more than {TARGETS_MAX} topics, and be refused"))
        })?;
    // Where another team's topic leads is that team's business.
    let team = call.team();
    let is_shown = |route: &Route| {
        team.as_ref().is_none_or(|team| route.leaves(topic.as_str()) || team.manages_part_of(&route.source))
    };
    let topics = reached.into_iter().filter(|it| it.by.is_none_or(is_shown)).map(|it| ReachedRow {
        stores: it.stores,
        topic: it.topic.clone(),
        route: it.by.cloned().map(RouteRow::of),
    });
    let topics = Vec::from_iter(topics);
    let amqp_labels = state.watch.labels(topics.iter().map(|it| it.topic.as_str()));
    Ok(reply::json(&Explained { topics, amqp_labels }))
}

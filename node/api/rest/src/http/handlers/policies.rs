//! `/policies`: mesh-wide settings for the topics and channels that match a pattern.

use std::collections::BTreeSet;

use bruit_cluster::{
    ask::NodeName,
    policies::{self, Setting},
};
use bruit_gossip::{Term, View};
use bruit_http::reply::{self, Answer, ApiError};
use bruit_policy::{
    AMQP_DEAD_LETTERS, DEAD_TO, KEYS, Policies, Policy, QUOTA, Route, amqp, default_key, is_route, plain_key,
};
use bruit_queues::{Applied, Source, Viewer};
use bruit_watch::watch::labels::Labels;
use bruit_wire::{ChannelName, auth::Scope};
use serde::{Deserialize, Serialize};
use serde_json::json;

use super::refusing;
use crate::http::call::Call;

/// The policy that stands for SQS's RedrivePolicy.
const SQS_REDRIVE: &str = "sqs-redrive";

const UNSAVED: &str =
    "The change is not saved on this node yet, so a restart may undo it. Check the node's disk.\n";

#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
pub struct PolicyRow {
    pub pattern: String,
    pub key: String,
    pub value: String,
    pub by: String,
    /// `None` if it comes from the settings of this node.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub set_ms: Option<u64>,
    /// Whether it decides for the queue that was asked about; a more specific one may cover it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub holds: Option<bool>,
}

#[derive(Serialize)]
struct Document {
    policies: Vec<PolicyRow>,
    /// The available policies, with their syntax.
    keys: Vec<Key>,
    /// The node that stores all publishes of the topic that was asked about, if there is one.
    #[serde(skip_serializing_if = "Option::is_none")]
    home: Option<HomeRow>,
    /// For a topic that was asked about without a channel: the sources of all routes that lead to it.
    #[serde(skip_serializing_if = "Option::is_none")]
    upstream: Option<BTreeSet<String>>,
    /// What to call the topics in the patterns, if they are AMQP's.
    #[serde(skip_serializing_if = "Labels::is_empty")]
    amqp_labels: Labels,
}

#[derive(Serialize, Deserialize)]
pub struct HomeRow {
    #[serde(flatten)]
    pub at: NodeName,
    pub term: u64,
    /// The channels whose newer messages wait until those of earlier terms are finished.
    #[serde(default)]
    pub waiting: Vec<ChannelName>,
}

fn home_of(view: &View, policies: &Policies, topic: &str) -> Option<HomeRow> {
    let Term { number, node } = view.home(topic).filter(|_| policies.has_home(topic))?.current()?;
    let at = view.member(node).map_or(NodeName { node, host: String::new() }, NodeName::of);
    let mut waiting = view.channels(topic);
    waiting.retain(|it| {
        policies.order(topic, it.as_str()).is_some() && policies.gate(topic, it.as_str()).is_some()
    });
    Some(HomeRow { at, term: number, waiting })
}

/// This is the same for every token: a buffer goes by it to decide which of its messages a cancel or a purge may concern.
fn upstream_of(topic: &str, routes: &[Route], policies: &Policies) -> BTreeSet<String> {
    let leads_there = |route: &&Route| {
        route.target.as_str() == topic
            || policies.downstream_of(&route.target).iter().any(|it| it.as_str() == topic)
    };
    routes.iter().filter(leads_there).map(|route| route.source.clone()).collect()
}

#[derive(Serialize)]
struct Key {
    key: &'static str,
    says: &'static str,
}

/// `GET /policies?topic=&channel=`: all policies, or those about a queue, of which the first for each key holds.
pub(crate) async fn list(call: Call) -> Answer {
    let Call { state, query, .. } = &call;
    let view = state.mesh.view();
    let configured = &state.config.policies;
    let shared = view.policies().map(|policy| {
        let bruit_gossip::Policy { pattern, key, value, by, set_ms } = policy.clone();
        PolicyRow { pattern, key, value, by, set_ms: Some(set_ms.0), holds: None }
    });
    let own = policies::uncovered(&view, configured).map(|policy| {
        let Policy { pattern, key, value } = policy.clone();
        PolicyRow { pattern, key, value, by: "settings of this node".into(), set_ms: None, holds: None }
    });
    let mut all: Vec<PolicyRow> = shared.chain(own).collect();
    let keys = KEYS.iter().map(|(key, says)| Key { key, says }).collect();
    let labels = |rows: &[PolicyRow]| {
        state.watch.labels(BTreeSet::from_iter(rows.iter().map(|it| topics_of(&it.pattern))).into_iter())
    };
    let Some(topic) = query.text("topic") else {
        if let Some(team) = call.team() {
            all.retain(|policy| team.manages_part_of(topics_of(&policy.pattern)));
        }
        let amqp_labels = labels(&all);
        return Ok(reply::json(&Document { policies: all, keys, home: None, upstream: None, amqp_labels }));
    };
    let channel = query.text("channel");
    let in_force = Vec::from_iter(policies::of(&view, configured));
    let routes = in_force.iter().filter(|it| is_route(&it.key)).filter_map(|it| Route::of(it).ok());
    let routes = channel.is_none().then(|| Vec::from_iter(routes));
    let followed = Policies::new(in_force.into_iter());
    let upstream = routes.map(|routes| upstream_of(&topic, &routes, &followed));
    let mut policies: Vec<PolicyRow> = Vec::new();
    for about in followed.about(&topic, channel.as_deref()) {
        let holds =
            about.key == QUOTA || policies.last().is_none_or(|last| plain_key(&last.key) != about.key);
        let key =
            if followed.is_declared(&topic, about) { default_key(&about.key) } else { about.key.clone() };
        let at = all.iter().position(|policy| policy.pattern == about.pattern && policy.key == key);
        policies.extend(at.map(|at| PolicyRow { holds: Some(holds), ..all.swap_remove(at) }));
    }
    let home = home_of(&view, &state.broker.policies(), &topic);
    let amqp_labels = labels(&policies);
    Ok(reply::json(&Document { policies, keys, home, upstream, amqp_labels }))
}

/// `GET /policies/losses?pattern=&key=&value=`: how many messages would go at once, on all nodes, if this policy were set, or
/// unset if there is no value.
pub(crate) async fn losses(call: Call) -> Answer {
    let query = &call.query;
    let setting = Setting {
        pattern: query.required("pattern")?,
        key: query.required("key")?,
        value: query.first("value"),
    };
    let losses = call.queues().preview_policy(&setting, source(&call), &viewer(&call), call.reach()).await?;
    Ok(reply::json(&losses))
}

fn source(call: &Call) -> Source<'static> {
    Source::Operator { is_forced: call.query.flag("force", false) }
}

fn viewer(call: &Call) -> Viewer<'_> {
    Viewer { grant: call.grant(), is_open: call.is_open(), is_team: call.team().is_some() }
}

/// `POST /policies/set?pattern=&key=&value=&by=`
pub(crate) async fn set(call: Call) -> Answer {
    change(&call, Some(call.query.required("value")?)).await
}

/// `POST /policies/unset?pattern=&key=&by=`
pub(crate) async fn unset(call: Call) -> Answer {
    change(&call, None).await
}

async fn change(call: &Call, value: Option<String>) -> Answer {
    apply(call, (&call.query.required("pattern")?, &call.query.required("key")?), value.as_deref()).await
}

/// Set a policy, or unset it if there is no value.
pub(super) async fn apply(call: &Call, (pattern, key): (&str, &str), value: Option<&str>) -> Answer {
    refusing::check(call, pattern, key, value)?;
    // A team must not take away what an administrator has set up, and it could not put back.
    let is_admin = call.grant().is_none_or(|grant| grant.may(Scope::Admin));
    let before = call.state.mesh.view().policy(pattern, key).filter(|_| !is_admin).map(|it| it.value.clone());
    for value in value.map(str::to_owned).into_iter().chain(before) {
        check_may_pass_on(call, &Policy { pattern: pattern.to_owned(), key: key.to_owned(), value })?;
    }

    let setting = Setting::new(pattern, key, value);
    let policy = setting.policy();
    let Applied { is_saved, missing, .. } =
        call.queues().change_policies(&[setting], source(call), &call.author()).await?;

    let mut warning = String::new();
    if let Some(policy) = &policy {
        let warnings = call.queues().policy_warnings(policy, &viewer(call)).await;
        warning.extend(warnings.into_iter().map(|it| it + ". "));
    }
    if !is_saved {
        warning.push_str(UNSAVED);
    }
    Ok(match reply::late_nodes(&missing) {
        None if warning.is_empty() => reply::empty(),
        None => reply::text(warning),
        Some(_) if call.query.is("format", "json") => {
            reply::json(&json!({ "missing": missing, "message": warning }))
        }
        Some(late) => reply::text(format!("{warning}{late}\n")),
    })
}

/// The part of a pattern that is about topics.
fn topics_of(pattern: &str) -> &str {
    pattern.split('/').next().unwrap_or_default()
}

/// Whoever sends messages on to another topic could read them there, and writes to it.
fn check_may_pass_on(call: &Call, Policy { pattern, key, value }: &Policy) -> Result<(), ApiError> {
    let (sources, channels) = (topics_of(pattern), pattern.split_once('/').map(|(_, channels)| channels));
    let of_sqs = bruit_queues::topic_of_sqs(topics_of(value.trim()));
    let target = match key.as_str() {
        DEAD_TO => value.trim(),
        SQS_REDRIVE => of_sqs.as_ref().map_or("", |topic| topic.as_str()),
        key if is_route(key) => key.split(':').nth(1).unwrap_or_default(),
        // Any queue may be bound to that exchange later.
        key if amqp::is_part(key, AMQP_DEAD_LETTERS) => {
            return call.require(|reader| reader.check_source(sources, channels));
        }
        _ => return Ok(()),
    };
    call.require(|reader| {
        // Files that 0.2.0 has exported have SQS's policy, and an administrator must still be able to import them.
        if key != SQS_REDRIVE {
            // A route takes the whole topic, whatever its pattern says of channels.
            let read = reader.check_source(sources, channels.filter(|_| key == DEAD_TO));
            read.map_err(|why| format!("that would pass on the messages of {sources}, and {why}"))?;
        }
        reader.check_passing_on(sources, channels, target)
    })
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use crate::http::fixture::{Fixture, error, ok};

    #[tokio::test]
    async fn policies_are_set_explained_and_unset() {
        let node = Fixture::start().await;
        let set = "/policies/set?key=max-attempts&by=ops";
        assert_eq!(node.post(&format!("{set}&pattern=*/*&value=20"), "").await, ok(""));
        assert_eq!(node.post(&format!("{set}&pattern=orders/*&value=5"), "").await, ok(""));
        let (status, wrong) = node.post(&format!("{set}&pattern=orders/*&value=0"), "").await;
        assert!(status == 400 && wrong.contains("such as 5"), "{wrong}");
        let (_, text) = node.read("/ui/data?activity=1").await;
        let told: Value = serde_json::from_str(&text).unwrap();
        assert_eq!(told["activity"][0]["who"], "ops", "as the policies have it");
        let (_, text) = node.read("/policies?topic=orders&channel=billing").await;
        let document: Value = serde_json::from_str(&text).unwrap();
        let rows = document["policies"].as_array().unwrap();
        assert_eq!(
            (&rows[0]["value"], &rows[0]["holds"], &rows[0]["by"]),
            (&"5".into(), &true.into(), &"ops".into())
        );
        assert_eq!((&rows[1]["value"], &rows[1]["holds"]), (&"20".into(), &false.into()));
        let unset = "/policies/unset?key=max-attempts&pattern=orders/*";
        assert_eq!(node.post(unset, "").await, ok(""));
        assert_eq!(node.post(unset, "").await, error(404, "POLICY_NOT_FOUND"));
        node.post("/topic/create?topic=orders", "").await;
        node.post("/channel/create?topic=orders&channel=billing", "").await;
        node.post("/mpub?topic=orders", "one\ntwo\nthree").await;
        let losses = async |value: &str| {
            let asked = format!("/policies/losses?pattern=orders/*&key=max-depth&value={value}");
            let (status, text) = node.read(&asked).await;
            assert_eq!(status, 200, "{text}");
            let document: Value = serde_json::from_str(&text).unwrap();
            let sum =
                document["losses"].as_array().unwrap().iter().map(|lost| lost["messages"].as_u64().unwrap());
            (sum.sum::<u64>(), document["losses"][0]["dead"] == true)
        };
        assert_eq!((losses("1+dead").await, losses("1+refuse").await), ((2, true), (0, false)));
        let (_, text) = node.read("/policies").await;
        assert!(text.contains(r#""value":"20""#) && !text.contains("orders"), "{text}");
    }
    #[tokio::test]
    async fn what_a_policy_will_do_is_said_before() {
        let node = Fixture::start().await;
        node.post("/topic/create?topic=orders", "").await;
        node.post("/channel/create?topic=orders&channel=eu", "").await;
        node.post("/mpub?topic=orders", "{\"a\":\"b\"}\n{\"a\":\"c\"}\n{\"a\":\"b\"}").await;
        let asked = async |policy: &str| {
            let (status, text) = node.read(&format!("/policies/losses?{policy}")).await;
            assert_eq!(status, 200, "{text}");
            serde_json::from_str::<Value>(&text).unwrap()
        };
        let said = asked("pattern=orders/*&key=only&value=json:/a==%22b%22").await;
        assert_eq!(said["only"], json!({ "messages": 3, "fit": 2 }));
        assert_eq!((&said["value"], &said["notes"]), (&"json:/a = b".into(), &json!([])));
        let said = asked("pattern=ord.*/.*&key=expire&value=1h30m").await;
        assert!(said["notes"][0].as_str().unwrap().ends_with("ord*/*"), "{said}");
        node.post("/channel/create?topic=orders&channel=a%23ephemeral", "").await;
        let said = asked("pattern=orders/*&key=max-attempts&value=5").await;
        assert!(said["notes"][0].as_str().unwrap().starts_with("orders/a#ephemeral cannot"), "{said}");
    }
}

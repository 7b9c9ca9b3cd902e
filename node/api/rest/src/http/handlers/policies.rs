//! `/policies`: mesh-wide settings for the topics and channels that match a pattern.

use bruit_access::{auth::lacks, http_client::escaped};
use bruit_broker::{
    Broker, DEAD_TO, HOME, KEYS, Loss, Policies, Policy, QUOTA, SQS_HOME, STORE, Sifted, Trial,
    dead_letter_channel, default_key, glob_for, is_route, is_source, plain_key,
};
use bruit_cluster::{
    ask::{At, INTERACTIVE, Missing, NodeName, Request, SCAN, Who},
    policies,
};
use bruit_gossip::{Term, View};
use bruit_http::reply::{self, Answer, ApiError};
use bruit_queues::PolicyChange;
use bruit_wire::{
    ChannelName,
    auth::{Grant, Scope},
    human::{counted, grouped},
};
use http::StatusCode;
use serde::{Deserialize, Serialize};
use serde_json::json;

use super::{
    refusing,
    sifting::{self, Lost},
};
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

/// What a change would cost.
#[derive(Default, Serialize, Deserialize)]
pub struct Losses {
    pub losses: Vec<At<Lost>>,
    #[serde(default)]
    pub missing: Vec<Missing>,
    /// The value as the mesh will have it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub value: Option<String>,
    /// How many of the latest messages the policy `only` would let through.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub only: Option<Sifted>,
    /// Waiting messages that the policy `only` would finish unseen. They are apart from `losses`, for which scripts have to say
    /// yes.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub filtered: Vec<At<Lost>>,
    /// Whether more messages wait than were looked at for that.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub filtered_more: bool,
    /// How many of the latest messages have the key of the policy `order` or `dedupe`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    keyed: Option<Sifted>,
    /// Warnings for the user, as sentences without a full stop.
    #[serde(default)]
    pub notes: Vec<String>,
}

#[derive(Serialize)]
struct Document {
    policies: Vec<PolicyRow>,
    /// The available policies, with their syntax.
    keys: Vec<Key>,
    /// The node that stores all publishes of the topic that was asked about, if there is one.
    #[serde(skip_serializing_if = "Option::is_none")]
    home: Option<HomeRow>,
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
        PolicyRow { pattern, key, value, by, set_ms: Some(set_ms), holds: None }
    });
    let own = policies::uncovered(&view, configured).map(|policy| {
        let Policy { pattern, key, value } = policy.clone();
        PolicyRow { pattern, key, value, by: "settings of this node".into(), set_ms: None, holds: None }
    });
    let mut all: Vec<PolicyRow> = shared.chain(own).collect();
    let keys = KEYS.iter().map(|(key, says)| Key { key, says }).collect();
    let Some(topic) = query.text("topic") else {
        if let Some(team) = call.team() {
            all.retain(|policy| team.manages_part_of(topics_of(&policy.pattern)));
        }
        return Ok(reply::json(&Document { policies: all, keys, home: None }));
    };
    let channel = query.text("channel");
    let followed = Policies::new(policies::of(&view, configured));
    let mut policies: Vec<PolicyRow> = Vec::new();
    for about in followed.about(&topic, channel.as_deref()) {
        let holds =
            about.key == QUOTA || policies.last().is_none_or(|last| plain_key(&last.key) != about.key);
        let key =
            if followed.is_declared(&topic, about) { default_key(&about.key) } else { about.key.clone() };
        let at = all.iter().position(|policy| policy.pattern == about.pattern && policy.key == key);
        policies.extend(at.map(|at| PolicyRow { holds: Some(holds), ..all.swap_remove(at) }));
    }
    Ok(reply::json(&Document { policies, keys, home: home_of(&view, &state.broker.policies(), &topic) }))
}

/// `GET /policies/losses?pattern=&key=&value=`: how many messages would go at once, on all nodes, if this policy were set, or
/// unset if there is no value.
pub(crate) async fn losses(mut call: Call) -> Answer {
    let query = &call.query;
    let pattern = query.required("pattern")?;
    let key = query.required("key")?;
    // A peer has judged what its client typed.
    let read =
        if call.is_from_peer() || query.flag("force", false) { Policy::written } else { Policy::typed };
    let changed =
        query.first("value").map(|value| read(Policy { pattern: pattern.clone(), key: key.clone(), value }));
    let changed = changed.transpose().map_err(ApiError::invalid)?;
    if let Some(policy) = &changed {
        // In the words that every version reads.
        call.peer_query = TrialRequest(policy).target().1;
    }
    if let Some(policy) = changed.as_ref().filter(|_| !call.is_from_peer()) {
        call.queues().check_policy(policy)?;
    }
    if let Some(route) = changed.as_ref().filter(|_| is_route(&key) && call.is_from_peer()) {
        // A route drops nothing, and there may be many thousands to compare.
        return Ok(reply::json(&Losses { keyed: try_here(&call, route).await, ..Losses::default() }));
    }
    let trial = changed.as_ref().filter(|_| !is_route(&key)).and_then(Trial::of);
    let state = &call.state;
    let view = &state.mesh.current_view().await;
    let others = policies::of(view, &state.config.policies);
    let others = others.filter(|policy| policy.pattern != pattern || policy.key != key);
    let topics: Vec<_> = state.broker.topics().chain(state.watch.taken_over()).collect();
    let (before, after) = (
        Policies::new(policies::of(view, &state.config.policies)),
        Policies::new(others.chain(changed.clone())),
    );
    let mut found = state.broker.losses(&topics, &after).await;
    // A node that has just started retains all history for a while. That it ceases to is not this change's doing.
    let retention = |policies: &Policies, topic: &str| (policies.keep(topic), policies.history(topic));
    found.retain(|it| {
        it.channel.is_some() || retention(&before, it.topic.as_str()) != retention(&after, it.topic.as_str())
    });
    let (filtered, filtered_more) = sifting::filtered(&topics, &before, &after).await;
    let filtered = filtered.into_iter().map(|lost| call.here(lost)).collect();
    let mut report = Losses { filtered, filtered_more, ..Losses::default() };
    if let Some(policy) = changed {
        report.only = Broker::sift(&topics, &policy).await;
        report.keyed = sifting::keyed(&topics, &policy).await;
        report.notes = notes(&policy, view, call.grant());
        report.notes.extend(note_on_home(&policy, view, &after));
        report.notes.extend(note_on_routing(&policy, view, &after));
        report.notes.extend(note_on_backoff(&policy, &after));
        report.notes.extend(refusing::notes_on_quota(&policy, view, &after));
        report.value = Some(policy.value);
    }
    let lost = |Loss { topic, channel, messages, dead }| call.here(Lost { topic, channel, messages, dead });
    report.losses.extend(found.into_iter().map(lost));
    let answers = call.ask::<Losses>(Who::All, SCAN, None).await;
    for At { value: theirs, .. } in answers.nodes {
        for (all, theirs) in [(&mut report.only, theirs.only), (&mut report.keyed, theirs.keyed)] {
            if let (Some(all), Some(theirs)) = (all, theirs) {
                all.messages += theirs.messages;
                all.fit += theirs.fit;
            }
        }
        report.losses.extend(theirs.losses);
        report.filtered.extend(theirs.filtered);
        report.filtered_more |= theirs.filtered_more;
    }
    withhold_bodies(&call, &pattern, &mut report);
    report.notes.extend(trial.map(|trial| notes_on_trial(&key, &trial, &report)).unwrap_or_default());
    report.missing = answers.missing;
    Ok(reply::json(&report))
}

fn notes_on_trial(key: &str, trial: &Trial, report: &Losses) -> Vec<String> {
    let found = report.keyed.filter(|keyed| keyed.messages > 0).map(|Sifted { messages, fit }| {
        let fit = if fit == 0 { "none".to_owned() } else { grouped(fit as f64) };
        let sought = if matches!(trial, Trial::Priority(_)) { "a number" } else { "its key" };
        format!("{key} finds {sought} in {fit} of the last {}", counted(messages, "message"))
    });
    let fits_none = report.keyed.or(report.only).is_none_or(|it| it.fit == 0);
    found.into_iter().chain(trial.hint().filter(|_| fits_none)).collect()
}

/// Has a node try a policy on its latest messages.
struct TrialRequest<'a>(&'a Policy);

impl Request for TrialRequest<'_> {
    type Response = Losses;

    fn target(&self) -> (impl AsRef<str> + Send, String) {
        let Policy { pattern, key, value } = self.0;
        (
            "/policies/losses",
            format!("pattern={}&key={}&value={}", escaped(pattern), escaped(key), escaped(value)),
        )
    }
}

async fn try_here(call: &Call, route: &Policy) -> Option<Sifted> {
    let topics = call.state.broker.topics().chain(call.state.watch.taken_over());
    let sources = Vec::from_iter(topics.filter(|topic| is_source(&route.pattern, topic.name().as_str())));
    sifting::keyed(&sources, route).await
}

/// The warning for a route whose conditions none of the latest messages meets.
async fn idle_route_warning(call: &Call, policy: &Policy) -> Option<String> {
    let route = Some(policy).filter(|it| is_route(&it.key))?.clone().written().ok()?;
    let mut messages = try_here(call, &route).await.filter(|mine| mine.fit == 0)?.messages;
    let others = call.state.mesh.request(Who::All, &TrialRequest(&route), INTERACTIVE).await;
    for theirs in others.nodes.iter().filter_map(|node| node.value.keyed) {
        messages += (theirs.fit == 0).then_some(theirs.messages)?;
    }

    let none = (messages > 0)
        .then(|| format!("none of the last {} would take this route", counted(messages, "message")));
    let parts = Vec::from_iter(none.into_iter().chain(Trial::of(&route)?.hint()));
    (!parts.is_empty()).then(|| format!("{}. ", parts.join(": ")))
}

/// Take out what would confirm guesses about bodies that the caller may not read. An administrator has to see what a filter
/// does, and can count messages by their text anyway.
fn withhold_bodies(call: &Call, pattern: &str, report: &mut Losses) {
    let grant = call.grant();
    if call.state.is_open() || call.is_from_peer() || grant.is_some_and(|grant| grant.may(Scope::Admin)) {
        return;
    }
    // Nodes sum over all topics that match, so it has to have the right to all of them.
    let topic = topics_of(pattern);
    if let Some(grant) = grant.filter(|grant| grant.may_consume(topic)) {
        report
            .filtered
            .retain(|lost| lost.value.channel.as_ref().is_some_and(|it| grant.may_subscribe(topic, it)));
        return;
    }
    if ["only", "order", "dedupe", "priority", "fair"]
        .contains(&plain_key(&call.query.first("key").unwrap_or_default()))
    {
        let note = "the policy was not tried on messages: that takes the scope admin, or topics that the token may consume";
        report.notes.push(note.to_owned());
    }
    (report.only, report.keyed, report.filtered, report.filtered_more) = (None, None, Vec::new(), false);
}

/// Warnings to show before a policy is set.
fn notes(policy: &Policy, view: &View, grant: Option<&Grant>) -> Vec<String> {
    let (mut is_about_any, mut without) = (false, Vec::new());
    for topic in view.topics().iter().filter(|topic| policy.matches_topic(topic.as_str())) {
        if !policy.pattern.contains('/') {
            is_about_any = true;
            break;
        }
        let channels = view.channels(topic.as_str()).into_iter();
        for channel in channels.filter(|channel| policy.is_about(topic.as_str(), Some(channel.as_str()))) {
            is_about_any = true;
            if dead_letter_channel(topic, &channel).is_none() {
                without.push(format!("{topic}/{channel}"));
            }
        }
    }
    let mut notes = Vec::new();
    if !is_about_any {
        // `data.*` is as likely to be meant as it is written, and `data*` may be beyond a team's permissions.
        let is_allowed = |glob: &String| {
            grant.is_none_or(|it| it.may(Scope::Admin) || it.manages_part_of(topics_of(glob)))
        };
        let meant = glob_for(&policy.pattern)
            .filter(|glob| policy.key != QUOTA && is_allowed(glob))
            .map(|glob| format!("; for any characters write * alone: {glob}"));
        notes.push(format!(
            "there is nothing yet that matches {}{}",
            policy.pattern,
            meant.unwrap_or_default()
        ));
    }
    // Only `keep` takes both times and sizes.
    if let Some(minutes) =
        policy.value.strip_suffix('m').filter(|number| policy.key == "keep" && !number.contains(' '))
    {
        notes.push(format!("{minutes}m means {minutes} minutes; a size is written as {minutes}MiB"));
    }
    if let Some(first) = without.first().filter(|_| policy.makes_dead_letters()) {
        let more = if without.len() > 1 { format!(" and {} more", without.len() - 1) } else { String::new() };
        notes.push(format!("{first}{more} cannot have dead letters: the messages are dropped there"));
    }
    notes
}

/// What a policy means for a topic with a home, or without one.
fn note_on_home(policy: &Policy, view: &View, after: &Policies) -> Option<String> {
    let topics = policy.pattern.split('/').next()?;
    let without_home = || {
        let known = view
            .topics()
            .into_iter()
            .map(|topic| topic.to_string())
            .filter(|topic| policy.matches_topic(topic));
        // A pattern stands for the topics that are yet to come.
        known.chain([topics.to_owned()]).any(|topic| !after.has_home(&topic))
    };
    let meaning = match policy.key.as_str() {
        SQS_HOME => return Some(format!("{SQS_HOME} is kept by the nodes, and this changes nothing")),
        HOME if policy.value == "one" && !after.has_home(topics) => {
            return Some("#ephemeral topics and the nodes' own events have no home".to_owned());
        }
        HOME if policy.value == "any" && after.has_home(topics) => {
            return Some("a FIFO queue keeps its home".to_owned());
        }
        "order" => "messages that are published at different nodes have no order",
        "dedupe" => "a repeat that is published at another node is stored again",
        _ => return None,
    };
    without_home()
        .then(|| format!("{meaning}, unless the topic has a home: bruit policy set '{topics}' home=one"))
}

/// Without a backoff, a short outage uses up all attempts of every message.
fn note_on_backoff(Policy { pattern, key, value }: &Policy, after: &Policies) -> Option<String> {
    let (topic, channel) = pattern.split_once('/')?;
    let retries = key == "max-attempts" && value.split(' ').next() != Some("1");
    (retries && after.backoff(topic, channel).is_none()).then(|| {
        format!("unless consumers ask for a delay, a short outage uses up all attempts: bruit policy set '{pattern}' 'backoff=1s 10m'")
    })
}

/// What becomes of messages that have nowhere to go.
fn note_on_routing(Policy { pattern, key, value }: &Policy, view: &View, after: &Policies) -> Option<String> {
    match key.as_str() {
        STORE if value == "off" => Some(format!(
            "messages that take no route are dropped; to keep them: bruit route add '{pattern}' TOPIC --otherwise"
        )),
        DEAD_TO if !view.knows(value) && !after.is_routed(value) => {
            Some(format!("dead letters stay where they are until {value} exists: bruit topic create {value}"))
        }
        _ => None,
    }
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
    let before = call
        .state
        .mesh
        .view()
        .policies()
        .find(|it| !is_admin && it.pattern == pattern && it.key == key)
        .map(|it| it.value.clone());
    for value in value.map(str::to_owned).into_iter().chain(before) {
        check_may_pass_on(call, &Policy { pattern: pattern.to_owned(), key: key.to_owned(), value })?;
    }
    let is_forced = call.query.flag("force", false);
    let PolicyChange { is_saved, missing } =
        call.queues().set_policy(pattern, key, value, is_forced, &call.author()).await?;

    let policy = value.map(|value| Policy {
        pattern: pattern.to_owned(),
        key: key.to_owned(),
        value: value.to_owned(),
    });
    let mut warning = String::new();
    if let Some(policy) = &policy {
        warning.extend(ring_warning(call, policy));
        let bypassed = refusing::bypassed_quota(&call.state.broker.policies(), policy);
        warning.extend(
            bypassed.map(|quota| {
                format!("the quota {quota} counts what this route brings, and never refuses it. ")
            }),
        );
        if !call.state.is_open() && refusing::refusing_behind(call, policy).is_some() {
            warning.push_str("a channel behind this route has max-depth with refuse: while it is full, publishes to the source fail. ");
        }
        warning.extend(idle_route_warning(call, policy).await);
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

/// The warning for a route or `dead-to` that closes a ring. A retry topic is one, so that is not refused.
fn ring_warning(call: &Call, policy: &Policy) -> Option<String> {
    let ring = call.state.broker.policies().ring_of(policy)?;
    // Where another team's topic leads is that team's business.
    let team = call.team();
    let is_shown = |topic: &str| team.as_ref().is_none_or(|team| team.manages_part_of(topic));
    let names =
        ring.iter().chain(ring.first()).map(|it| if is_shown(it.as_str()) { it.as_str() } else { "..." });
    Some(format!(
        "this closes a ring ({}): all channels on it get a message that keeps failing again, until it has been moved ten times. ",
        Vec::from_iter(names).join(" -> ")
    ))
}

/// The part of a pattern that is about topics.
fn topics_of(pattern: &str) -> &str {
    pattern.split('/').next().unwrap_or_default()
}

/// Whoever sends messages on to another topic could read them there, and writes to it.
fn check_may_pass_on(call: &Call, Policy { pattern, key, value }: &Policy) -> Result<(), ApiError> {
    let Some(grant) = call.grant().filter(|_| !call.state.is_open()) else { return Ok(()) };
    let (sources, is_of_sqs) = (topics_of(pattern), key == SQS_REDRIVE);
    let of_sqs = bruit_queues::topic_of_sqs(topics_of(value.trim()));
    let target = match key.as_str() {
        DEAD_TO => value.trim(),
        SQS_REDRIVE => of_sqs.as_ref().map_or("", |topic| topic.as_str()),
        key if is_route(key) => key.split(':').nth(1).unwrap_or_default(),
        _ => return Ok(()),
    };
    // The exports of 0.2.0 have SQS's policy, and an administrator has to import them as before.
    if grant.may_pass_on(sources, target) && (is_of_sqs || grant.may_consume(sources)) {
        return Ok(());
    }
    let why = match grant.may_consume(sources) {
        true => lacks("publish", target, None),
        false => format!(
            "that would pass on the messages of {sources}: use a token that may also subscribe to all of them"
        ),
    };
    Err(ApiError::new(StatusCode::FORBIDDEN, "FORBIDDEN").because(why))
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

//! One request for the whole mesh: the node that is asked does its part, puts the same request to all others, and says
//! which of them did not answer.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use axum::{
    body::Body,
    http::{StatusCode, Uri},
    response::Response,
};
use bruit_gossip::{Member, MemberState, Name, NodeId, Peer};
use bytes::Bytes;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize, de::DeserializeOwned};
use tokio::time::Instant;

use super::{
    HttpState,
    directory::Directory,
    query::Query,
    reply::{self, ApiError},
};

/// A client that walks over all nodes, as nsqadmin does, is at the next one within this time.
const WALK: Duration = Duration::from_secs(2);

/// How long a node may take that is to do something for another.
const TIMEOUT: Duration = Duration::from_secs(5);

/// Have the node that `at` names do what the request asks. `None` if that is this one.
///
/// # Errors
/// No live node has this id.
pub(super) async fn elsewhere(
    state: &HttpState,
    method: &str,
    uri: &Uri,
) -> Result<Option<Response>, ApiError> {
    let Some(at) = Query::of(uri)?.first("at") else { return Ok(None) };
    let view = state.mesh.view();
    let member = at.parse().ok().and_then(|id| view.member(id));
    let member = member.ok_or(ApiError::absent("NODE_NOT_FOUND"))?;
    if member.peer.id == view.me() {
        return Ok(None);
    }
    let question = format!("{method} {}?nodes=here&{}", uri.path(), uri.query().unwrap_or_default());
    let mut answers = state.mesh.ask(vec![member.peer], &question, TIMEOUT).await;
    let answer = answers.remove(&member.peer.id).unwrap_or_else(|| Err("did not answer".to_owned()));
    Ok(Some(match answer {
        Ok((status, body)) => {
            let mut response = reply::json_bytes(Body::from(body));
            *response.status_mut() = StatusCode::from_u16(status).unwrap_or(StatusCode::BAD_GATEWAY);
            response
        }
        Err(why) => {
            reply::message(StatusCode::GATEWAY_TIMEOUT, &format!("{} {why}", NodeName::of(member).host))
        }
    }))
}

/// A node as answers name it.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(super) struct NodeName {
    pub(super) node: NodeId,
    pub(super) host: String,
}

/// A node that was not asked, or did not answer.
#[derive(Debug, Serialize)]
pub(super) struct Missing {
    #[serde(flatten)]
    pub(super) place: NodeName,
    pub(super) why: String,
}

impl NodeName {
    pub(super) fn of(member: &Member) -> Self {
        let host = member.about.as_ref().map(|about| about.hostname.clone()).filter(|host| !host.is_empty());
        Self { node: member.peer.id, host: host.unwrap_or_else(|| member.peer.gossip.ip().to_string()) }
    }
}

impl Missing {
    /// A member that is down, or has left.
    pub(super) fn away(member: &Member, now_ms: u64) -> Self {
        let state = if member.state == MemberState::Left { "away" } else { "down" };
        let since = now_ms.saturating_sub(member.since_ms);
        Self { place: NodeName::of(member), why: format!("{state} for {}", bruit_wire::human::age(since)) }
    }
}

/// Put a request to all other nodes that hold a topic, or one of its channels. Return the answers of those that have it,
/// and the nodes that did not do it.
pub(super) async fn ask_holders(
    state: &HttpState,
    overview: &Directory,
    (topic, channel): &(&str, Option<&str>),
    question: &str,
    timeout: Duration,
) -> (Vec<(NodeName, Bytes)>, Vec<Missing>) {
    let view = overview.view();
    let holders = view.producers(topic).into_iter().map(|producer| producer.member);
    let holders = holders.filter(|member| member.peer.id != view.me());
    let holders: Vec<&Member> = holders
        .filter(|member| channel.is_none_or(|one| view.holds_channel(member.peer.id, topic, one)))
        .collect();
    let (done, mut missing) = ask(state, holders, question, timeout).await;
    missing.extend(view.absent(topic, *channel).map(|member| Missing::away(member, overview.now_ms())));
    (done, missing)
}

/// Put a request to other nodes. Return the answers of those that did it, and the nodes that did not.
pub(super) async fn ask(
    state: &HttpState,
    members: Vec<&Member>,
    question: &str,
    timeout: Duration,
) -> (Vec<(NodeName, Bytes)>, Vec<Missing>) {
    let peers: Vec<Peer> = members.iter().map(|member| member.peer).collect();
    let mut answers = state.mesh.ask(peers, question, timeout).await;
    let (mut done, mut missing) = (Vec::new(), Vec::new());
    for member in members {
        let why = match answers.remove(&member.peer.id) {
            Some(Ok((200, body))) => {
                done.push((NodeName::of(member), body));
                continue;
            }
            // The name went meanwhile.
            Some(Ok((404, _))) | None => continue,
            Some(Ok((status, _))) => format!("answered {status}"),
            Some(Err(why)) => why,
        };
        missing.push(Missing { place: NodeName::of(member), why });
    }
    (done, missing)
}

/// Put a request to all other live nodes. Return what they answered, and those that did not.
pub(super) async fn ask_others<T: DeserializeOwned>(
    state: &HttpState,
    overview: &Directory,
    uri: &Uri,
    timeout: Duration,
) -> (Vec<(NodeName, T)>, Vec<Missing>) {
    let view = overview.view();
    let others = view.members().iter().filter(|member| member.peer.id != view.me() && member.is_live());
    // First, because the first value counts: a client may have named `nodes` too.
    let question = format!("GET {}?nodes=here&{}", uri.path(), uri.query().unwrap_or_default());
    let (answers, mut missing) = ask(state, others.collect(), &question, timeout).await;
    let mut found = Vec::new();
    for (place, body) in answers {
        match serde_json::from_slice(&body) {
            Ok(answer) => found.push((place, answer)),
            Err(_) => {
                missing
                    .push(Missing { place, why: "gave an answer that this version cannot read".to_owned() });
            }
        }
    }
    (found, missing)
}

/// What other nodes have just had done here: the last thing for each name.
#[derive(Debug, Clone, Default)]
pub(super) struct RecentChanges(Arc<Mutex<BTreeMap<Name, (&'static str, Instant)>>>);

impl RecentChanges {
    pub(super) fn note(&self, name: &Name, what: &'static str) {
        let now = Instant::now();
        let mut done = self.0.lock();
        done.retain(|_, (_, at)| now < *at + WALK);
        done.insert(name.clone(), (what, now));
    }

    /// Whether a peer had this done here a moment ago, and nothing else since. So a client goes from node to node that
    /// puts its request to each of them. Counts once.
    pub(super) fn take(&self, name: &Name, what: &'static str) -> bool {
        let mut done = self.0.lock();
        let last = done.get(name).copied();
        let is_same = last.is_some_and(|(last, at)| last == what && Instant::now() < at + WALK);
        if is_same {
            done.remove(name);
        }
        is_same
    }
}

#[cfg(test)]
mod tests {
    use bruit_wire::{ChannelName, TopicName};

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_client_that_walks_over_the_nodes_is_noticed_once() {
        let name = |channel| Name::channel(TopicName::new("t").unwrap(), ChannelName::new(channel).unwrap());
        let done = RecentChanges::default();
        assert!(!done.take(&name("c"), "paused"));
        done.note(&name("c"), "paused");
        assert!(!done.take(&name("d"), "paused") && !done.take(&name("c"), "resumed"));
        assert!(done.take(&name("c"), "paused") && !done.take(&name("c"), "paused"));
        done.note(&name("c"), "paused");
        done.note(&name("c"), "resumed");
        assert!(!done.take(&name("c"), "paused"), "that would leave the others resumed");
        done.note(&name("c"), "paused");
        tokio::time::advance(WALK).await;
        assert!(!done.take(&name("c"), "paused"));
    }
}

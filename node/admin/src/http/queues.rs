//! `/mesh/queues`: every topic and channel of the mesh with its figures, and what the nodes that are away were last known
//! to hold.

use std::{collections::BTreeMap, time::Duration};

use axum::{extract::State, http::Uri, response::Response};
use bruit_gossip::{MemberState, NodeId};
use serde::Serialize;

use super::{
    HttpState,
    directory::Directory,
    everywhere::{Missing, NodeName, ask_others},
    lookup::TOPIC_NOT_FOUND,
    query::Query,
    reply::{self, ApiError},
};
use crate::watch::rules::Rules;
use crate::watch::{ChannelRow, LastKnown, QueueReport, TopicRow, rules::Trouble};

/// How long other nodes may take: somebody looks at the screen.
const TIMEOUT: Duration = Duration::from_secs(1);

/// `GET /mesh/queues?topic=`
pub(super) async fn queues(State(state): State<HttpState>, uri: Uri) -> Result<Response, ApiError> {
    let query = Query::of(&uri)?;
    let topic = query.first("topic").filter(|topic| !topic.is_empty());
    if query.flag("waiting", false) {
        return Ok(reply::json(&state.watch.waiting()));
    }
    let mine = state.watch.held(topic.as_deref()).await;
    if query.first("nodes").as_deref() == Some("here") {
        return Ok(reply::json(&mine));
    }
    let overview = Directory::now(&state).await;
    let view = overview.view();
    let (answers, late) = ask_others(&state, &overview, &uri, TIMEOUT).await;
    let mut merged = Merged::default();
    if let Some(me) = view.member(view.me()) {
        merged.add(&NodeName::of(me), mine);
    }
    answers.into_iter().for_each(|(place, held)| merged.add(&place, held));
    let gone = view.members().iter().filter(|member| member.state == MemberState::Down);
    let gone: Vec<Absent> = gone
        .filter_map(|member| {
            let mut absent = merged.absent(Missing::away(member, overview.now_ms()));
            let is_handed_out = view.adopters(member.peer.id).next().is_some();
            absent.topics.retain(|topic| !(is_handed_out && topic.copied));
            (!is_handed_out || !absent.topics.is_empty()).then_some(absent)
        })
        .collect();
    let missing: Vec<Absent> =
        gone.into_iter().chain(late.into_iter().map(|late| merged.absent(late))).collect();
    let is_known = !merged.topics.is_empty() || missing.iter().any(|absent| !absent.topics.is_empty());
    if topic.as_deref().is_some_and(|topic| !is_known && !view.knows(topic)) {
        return Err(TOPIC_NOT_FOUND);
    }
    merged.topics.values_mut().for_each(|topic| topic.judge(&Rules(state.config.alarms)));
    Ok(reply::json(&Queues { node: view.me(), topics: merged.topics.into_values().collect(), missing }))
}

#[derive(Serialize)]
struct Queues {
    node: NodeId,
    topics: Vec<Topic>,
    missing: Vec<Absent>,
}

/// A topic over all nodes.
#[derive(Serialize)]
struct Topic {
    #[serde(flatten)]
    sum: TopicRow<Channel>,
    /// What is wrong with it, apart from its channels.
    trouble: Option<Trouble>,
    nodes: Vec<TopicAt>,
}

#[derive(Serialize)]
struct TopicAt {
    #[serde(flatten)]
    place: NodeName,
    depth: u64,
    message_count: u64,
    paused: bool,
}

/// A channel over all nodes.
#[derive(Default, Serialize)]
struct Channel {
    #[serde(flatten)]
    sum: ChannelRow,
    trouble: Option<Trouble>,
    nodes: Vec<ChannelAt>,
}

#[derive(Serialize)]
struct ChannelAt {
    #[serde(flatten)]
    place: NodeName,
    #[serde(flatten)]
    row: ChannelRow,
}

/// A node whose figures are missing, with what it was last known to hold.
#[derive(Serialize)]
struct Absent {
    #[serde(flatten)]
    missing: Missing,
    /// How old that knowledge is.
    as_of_ms: Option<u64>,
    topics: Vec<TopicRow>,
}

#[derive(Default)]
struct Merged {
    topics: BTreeMap<String, Topic>,
    remembered: BTreeMap<NodeId, LastKnown>,
}

impl Topic {
    fn add_channel(&mut self, place: &NodeName, row: ChannelRow) {
        let channels = &mut self.sum.channels;
        let place = place.clone();
        match channels.binary_search_by(|channel| channel.sum.channel.cmp(&row.channel)) {
            Ok(at) => {
                channels[at].sum.add(&row);
                channels[at].nodes.push(ChannelAt { place, row });
            }
            Err(at) => {
                let sum = row.clone();
                channels.insert(at, Channel { sum, trouble: None, nodes: vec![ChannelAt { place, row }] });
            }
        }
    }

    fn judge(&mut self, rules: &Rules) {
        let TopicRow { paused, depth, oldest_ms, channels, .. } = &mut self.sum;
        self.trouble = rules.of_topic(*paused, channels.len() as u64, *depth, *oldest_ms);
        for channel in channels {
            channel.trouble = rules.of_channel(*paused, &channel.sum);
        }
    }
}

impl Merged {
    fn add(&mut self, place: &NodeName, held: QueueReport) {
        for row in held.topics {
            let TopicRow { topic, paused, depth, message_count, in_per_s, oldest_ms, channels, copied: _ } =
                row;
            let merged = self.topics.entry(topic.clone()).or_insert_with(|| Topic {
                sum: TopicRow { topic, ..TopicRow::default() },
                trouble: None,
                nodes: Vec::new(),
            });
            let sum = &mut merged.sum;
            sum.paused |= paused;
            sum.depth += depth;
            sum.message_count += message_count;
            sum.in_per_s += in_per_s;
            sum.oldest_ms = sum.oldest_ms.max(oldest_ms);
            merged.nodes.push(TopicAt { place: place.clone(), depth, message_count, paused });
            channels.into_iter().for_each(|row| merged.add_channel(place, row));
        }
        for remembered in held.remembered {
            let known = self.remembered.get(&remembered.node).map(|known| known.as_of_ms);
            if known.is_none_or(|known| remembered.as_of_ms < known) {
                self.remembered.insert(remembered.node, remembered);
            }
        }
    }

    fn absent(&mut self, missing: Missing) -> Absent {
        let remembered = self.remembered.remove(&missing.place.node);
        let as_of_ms = remembered.as_ref().map(|remembered| remembered.as_of_ms);
        Absent { missing, as_of_ms, topics: remembered.map_or_else(Vec::new, |remembered| remembered.topics) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn figures_of_several_nodes_add_up_and_the_latest_memory_counts() {
        let channel =
            |depth, oldest_ms| ChannelRow { channel: "c".into(), depth, oldest_ms, ..ChannelRow::default() };
        let row = |channels| TopicRow { topic: "t".into(), depth: 1, channels, ..TopicRow::default() };
        let remembered = |as_of_ms| LastKnown { node: NodeId::new(9), as_of_ms, topics: Vec::new() };
        let place = |id| NodeName { node: NodeId::new(id), host: "h".into() };
        let mut merged = Merged::default();
        let held = |depth, age, as_of| QueueReport {
            topics: vec![row(vec![channel(depth, age)])],
            remembered: vec![remembered(as_of)],
            now_ms: 0,
        };
        merged.add(&place(1), held(5, Some(7), 20));
        merged.add(&place(2), held(6, None, 10));
        merged.add(&place(3), held(7, Some(9), 30));
        let topic = &merged.topics["t"];
        assert_eq!((topic.sum.depth, topic.nodes.len()), (3, 3));
        let channel = &topic.sum.channels[0];
        assert_eq!((channel.sum.depth, channel.sum.oldest_ms, channel.nodes.len()), (18, Some(9), 3));
        assert_eq!(merged.remembered[&NodeId::new(9)].as_of_ms, 10);
    }
}

//! Which channels a new topic begins with: those that classic nsqlookupds know.
//!
//! nsqd asks before it hands on the first message of a topic, and keeps the publisher waiting meanwhile. Here the
//! publisher has its answer at once. The topic withholds its messages from all channels until the nsqlookupds have
//! answered or timed out.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use bruit_broker::Topic;
use bruit_cluster::MeshHandle;
use bruit_env::{Env, exit::Exiting};
use bruit_fetch::{Bounds, NSQ_MEDIA_TYPE, escaped};
use bruit_gossip::View;
use bruit_wire::{ChannelName, Endpoint, TopicName};
use bytes::Bytes;
use futures_util::future::join_all;
use http::{Request, StatusCode, header::ACCEPT};
use parking_lot::Mutex;
use serde::Deserialize;
use tokio::{
    sync::mpsc,
    time::{Instant, timeout_at},
};

use super::lookups::{LookupdHttp, Lookups, New};

/// How long nsqlookupds may take to be connected and to answer. nsqd allows 2 s and 5 s.
const TIMEOUT: Duration = Duration::from_secs(5);
/// How much of that is for connecting. Those connected by then still have time to answer.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);
/// Maximum size of an answer, in bytes: 64-byte names for as many channels as a topic may have, twice over.
const ANSWER_MAX: usize = 2 << 20;
/// How long to wait for nsqlookupds when the caller only looks.
const QUERY_TIMEOUT: Duration = Duration::from_secs(2);
/// Marks a question for channels as coming from a node, which asks all nsqlookupds itself. Otherwise two nodes
/// that are each other's lookups would ask each other forever.
pub const FOR_A_NODE: &str = "for_a_node";

/// Ask about each new topic, then release it. Ends with the node.
pub(super) async fn run(
    env: Env,
    lookups: Arc<Lookups>,
    mesh: MeshHandle,
    mut topics: mpsc::UnboundedReceiver<New>,
    exit: Exiting,
) {
    while let Some(new) = topics.recv().await {
        let (lookups, mesh) = (Arc::clone(&lookups), mesh.clone());
        env.spawn_until(&exit, async move {
            about(&lookups, &mesh, &new).await;
            new.topic.release();
        });
    }
}

/// Create the channels that nsqlookupds know for a topic. All are asked at once, so a slow one does not hold up
/// the others.
async fn about(lookups: &Lookups, mesh: &MeshHandle, new: &New) {
    let New { topic, came } = new;
    let before = mesh.view();
    // At a start, the first messages may arrive before the first connection is made.
    let _ = timeout_at(*came + CONNECT_TIMEOUT, lookups.tried()).await;
    let begin = |channels: Vec<ChannelName>| begin_with(topic, &channels, &before, &mesh.view());
    let silent = ask_all(lookups, topic.name(), *came + TIMEOUT, begin).await;
    for (address, why) in silent {
        tracing::warn!(
            "nsqlookupd at {address} does not say which channels topic {} has ({why}); channels that only it \
             knows get what is published once a consumer subscribes",
            topic.name()
        );
    }
}

/// Ask nsqlookupds which channels they know for a topic, when the caller only looks.
pub async fn known_channels(lookups: &Lookups, topic: &TopicName) -> BTreeSet<ChannelName> {
    let found = Mutex::new(BTreeSet::new());
    ask_all(lookups, topic, Instant::now() + QUERY_TIMEOUT, |channels| found.lock().extend(channels)).await;
    found.into_inner()
}

/// Ask all nsqlookupds at once for the channels of a topic, and give each answer to `hear` as it arrives. Return
/// those that have not answered before `deadline`, and why.
async fn ask_all(
    lookups: &Lookups,
    topic: &TopicName,
    deadline: Instant,
    hear: impl Fn(Vec<ChannelName>),
) -> Vec<(Endpoint, String)> {
    let hear = &hear;
    let ask = |lookup: Arc<LookupdHttp>| async move {
        let answer = async {
            // The semaphore is never closed.
            let _place = lookup.places.acquire().await.map_err(|error| error.to_string())?;
            channels(&lookup, topic).await
        };
        let answer = timeout_at(deadline, answer).await;
        match answer.unwrap_or_else(|_| Err("no response in time".to_owned())) {
            Ok(channels) => {
                hear(channels);
                None
            }
            Err(why) => Some((lookup.server.endpoint.clone(), why)),
        }
    };
    join_all(lookups.http().into_iter().map(ask)).await.into_iter().flatten().collect()
}

/// Create those of `channels` that were not deleted between the views `before` and `now`. nsqlookupds remember a
/// channel that was created and deleted here while they were asked.
fn begin_with(topic: &Arc<Topic>, channels: &[ChannelName], before: &View, now: &View) {
    let name = topic.name();
    let was_deleted =
        |view: &View, channel: &ChannelName| view.channel_was_deleted(name.as_str(), channel.as_str());
    let is_lost = |channel: &ChannelName| was_deleted(now, channel) && !was_deleted(before, channel);
    for channel in channels.iter().filter(|channel| !channel.is_ephemeral() && !is_lost(channel)) {
        if let Err(refused) = topic.channel_or_create(channel) {
            tracing::warn!("the new topic {name} begins without the channel {channel}: {refused}");
        }
    }
}

/// Ask an nsqlookupd for the channels of a topic.
async fn channels(lookup: &LookupdHttp, topic: &TopicName) -> Result<Vec<ChannelName>, String> {
    #[derive(Deserialize)]
    struct Answer {
        channels: Vec<String>,
    }
    let target = format!("/channels?topic={}&{FOR_A_NODE}=true", escaped(topic.as_str()));
    let request = Request::get(target).header(ACCEPT, NSQ_MEDIA_TYPE).body(Bytes::new());
    let request = request.map_err(|error| error.to_string())?;
    let bounds = Bounds { connect: CONNECT_TIMEOUT, answer: TIMEOUT, body_max: ANSWER_MAX };
    let answer = lookup.client.fetch(&lookup.server, request, bounds).await;
    let answer = answer.map_err(|error| error.to_string())?;
    if answer.status() != StatusCode::OK {
        return Err(format!("it responded with {}", answer.status().as_u16()));
    }
    let answer: Answer = serde_json::from_slice(answer.body()).map_err(|error| error.to_string())?;
    Ok(answer.channels.iter().filter_map(|name| ChannelName::new(name).ok()).collect())
}

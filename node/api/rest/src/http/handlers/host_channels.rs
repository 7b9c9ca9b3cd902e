//! The channels that are called after a host. Once it is gone, nobody reads them, and they grow.

use std::{collections::BTreeSet, net::IpAddr};

use bruit_cluster::ask::NodeName;
use bruit_gossip::View;
use bruit_queues::Survey;
use bruit_wire::{ChannelName, TopicName};
use serde::Serialize;

/// Most channels that are listed.
const LISTED_MAX: usize = 100;
const ADVICE: &str = "If only that host read them, delete them, or they go on growing. The policy `unused` does that by itself: \
                      see `bruit help channel per host`.";

/// The response to `POST /mesh/forget`.
#[derive(Serialize)]
pub(super) struct HostChannels {
    channels: Vec<HostChannel>,
    #[serde(skip_serializing_if = "Option::is_none")]
    advice: Option<&'static str>,
}

#[derive(Serialize)]
struct HostChannel {
    topic: TopicName,
    channel: ChannelName,
    /// What deletes it.
    command: String,
}

impl HostChannels {
    /// The durable channels whose names fit a node's host better than that of any other member. Its successor may have the same.
    /// Those with a consumer are left out, since a service may be called like the host that it ran on.
    pub(super) async fn of(view: &View, NodeName { node, host }: NodeName, mut survey: Survey) -> Self {
        let mut in_use = BTreeSet::new();
        while let Some(topic) = survey.sums.next().await {
            let consumed = topic.channels.iter().filter(|row| row.consumers > 0);
            in_use.extend(consumed.map(|row| format!("{}/{}", topic.topic, row.channel)));
        }

        let others = view.members().iter().filter(|it| it.peer.id != node);
        let others = Vec::from_iter(others.map(|it| NodeName::of(it).host));
        let is_its_own = |channel: &ChannelName| {
            let own = fit(channel.as_str(), &host);
            own > 0 && others.iter().all(|other| fit(channel.as_str(), other) < own)
        };

        let mut channels = Vec::new();
        for topic in view.topics() {
            let own = view.lasting_channels(topic.as_str()).into_iter().filter(is_its_own);
            let own = own.filter(|channel| !in_use.contains(&format!("{topic}/{channel}")));
            channels.extend(own.take(LISTED_MAX - channels.len()).map(|channel| {
                let end_of_flags = if topic.as_str().starts_with('-') || channel.as_str().starts_with('-') {
                    "-- "
                } else {
                    ""
                };
                let command = format!("bruit channel delete {end_of_flags}{topic} {channel}");
                HostChannel { topic: topic.clone(), channel, command }
            }));
        }
        Self { advice: (!channels.is_empty()).then_some(ADVICE), channels }
    }
}

/// How many words of a host's name stand in a channel's: all, those without its domain, or none.
fn fit(channel: &str, host: &str) -> usize {
    let short = if host.parse::<IpAddr>().is_ok() { host } else { host.split('.').next().unwrap_or(host) };
    let channel = words(channel);
    let is_within = |name: &Vec<String>| !name.is_empty() && channel.windows(name.len()).any(|it| it == name);
    [host, short].into_iter().map(words).find(is_within).map_or(0, |name| name.len())
}

fn words(name: &str) -> Vec<String> {
    name.split(|it: char| !it.is_alphanumeric()).filter(|it| !it.is_empty()).map(str::to_lowercase).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_host_fits_by_whole_words_with_or_without_its_domain() {
        let channels = ["web-1", "cache.WEB_1.77", "web-1_example_com", "web-10", "myweb-1", "web"];
        assert_eq!(channels.map(|it| fit(it, "web-1.example.com")), [2, 2, 4, 0, 0, 0]);
        assert_eq!([fit("ip-10-0-0-7", "10.0.0.7"), fit("shard-10", "10.0.0.7"), fit("c", "")], [4, 0, 0]);
    }
}

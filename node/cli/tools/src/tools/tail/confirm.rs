//! What others have in a channel that is about to be consumed: its consumers, and the messages that wait in it.

use std::collections::BTreeMap;

use bruit_wire::{ChannelName, TopicName, human::counted};

use super::TailArgs;
use crate::{
    client::{
        http::Http,
        queue_name::QueueName,
        queues::{self, Queues, at_least},
    },
    terminal::consent,
};

/// Tell the user who else uses the channel and what waits in it, and ask whether to go on if there is a terminal. Return what
/// to say of each topic in which the channel is new, once it has been made.
///
/// # Errors
/// As [`consent::obtain`].
pub(super) async fn ask(
    http: &Http,
    args: &TailArgs,
    channel: &ChannelName,
) -> anyhow::Result<BTreeMap<TopicName, String>> {
    let (mut stakes, mut creations) = (Vec::new(), BTreeMap::new());
    for topic in args.topics() {
        match queues::document_of(http, topic).await {
            Ok(Some(document)) => {
                let queues = Queues::read(&document)?;
                if !queues.knows_channel(topic.as_str(), channel.as_str()) {
                    let similar = queues.similar_channels(topic.as_str(), channel.as_str());
                    let removal = format!("channel delete {topic}/{channel}");
                    creations.extend(creation(topic, channel, &similar, &removal));
                }
                stakes.extend(stakes_of(queues, topic, channel));
            }
            // It may be a typing error, and it may be a topic that this command creates.
            Ok(None) => {
                drop(queues::known::<()>(http, &QueueName::new(topic, None), None).await);
                creations.extend(creation(topic, channel, "", &format!("topic delete {topic}")));
            }
            // An nsqd cannot answer this, and is consumed from without a question.
            Err(_) => {}
        }
    }
    if stakes.is_empty() {
        return Ok(creations);
    }
    let consequence =
        format!("{}. Messages printed here are finished, and nobody else gets them", stakes.join(", "));
    consent::obtain(&consequence, args.yes || !consent::can_ask())?;
    Ok(creations)
}

/// A mistyped channel would collect every message from now on.
fn creation(
    topic: &TopicName,
    channel: &ChannelName,
    similar: &str,
    removal: &str,
) -> Option<(TopicName, String)> {
    let text = format!(
        "bruit: created the channel {topic}/{channel}{similar}\n\
         bruit: it stays, and collects messages. To remove it: bruit {removal}"
    );
    (!topic.is_ephemeral() && !channel.is_ephemeral()).then(|| (topic.clone(), text))
}

/// The consumers and waiting messages of a channel, in words. `None` if it has neither.
fn stakes_of(mut queues: Queues, topic: &TopicName, channel: &ChannelName) -> Option<String> {
    queues.keep(topic.as_str(), Some(channel.as_str()));
    let load = queues.topics.first()?.channels.first()?;
    let figures = [(load.consumers, "consumer"), (load.depth + load.deferred, "waiting message")];
    let words = figures.into_iter().filter(|(count, _)| *count > 0).map(|(count, what)| counted(count, what));
    let words: Vec<String> = words.collect();
    let (least, uncounted) = (at_least(&queues.missing), queues.uncounted());
    (!words.is_empty()).then(|| format!("{topic}/{channel} has {least}{}{uncounted}", words.join(" and ")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn consumers_and_waiting_messages_are_at_stake() {
        let mut document = queues::example();
        let stakes = |document: &serde_json::Value, channel: &str| {
            let (topic, channel) = (TopicName::new("orders").unwrap(), ChannelName::new(channel).unwrap());
            stakes_of(Queues::read(document).unwrap(), &topic, &channel)
        };
        let partial = "orders/billing has at least 2 consumers and 1,099 waiting messages; h4 did not respond, and may have more";
        assert_eq!(stakes(&document, "billing").as_deref(), Some(partial));
        document["missing"] = serde_json::json!([]);
        let expected = "orders/billing has 2 consumers and 1,099 waiting messages";
        assert_eq!(stakes(&document, "billing").as_deref(), Some(expected));
        assert_eq!(stakes(&document, "new"), None);
        let billing = &mut document["topics"][0]["channels"][0];
        (billing["consumers"], billing["depth"]) = (0.into(), 1.into());
        assert_eq!(stakes(&document, "billing").as_deref(), Some("orders/billing has 1 waiting message"));
        document["topics"][0]["channels"][0]["depth"] = 0.into();
        assert_eq!(stakes(&document, "billing"), None, "it is idle");
    }
}

//! Trying a policy on messages, before it is set.

use std::sync::Arc;

use bruit_broker::{Selector, Sifted, Topic, Whereabouts};
use bruit_policy::{Policies, Policy, Touched, Trial};
use bruit_wire::nsq::{Content, MessageView};
use bytes::Bytes;
use serde::{Deserialize, Serialize};

/// Most bytes that one question reads.
const READ_MAX: usize = 16 << 20;
/// Most waiting messages of one channel to look at, and most bytes.
const WAITING_MAX: (usize, usize) = (20_000, 4 << 20);
/// Most of a topic's latest messages to look at, and most bytes.
const LATEST_MAX: (u64, usize) = (1000, 4 << 20);

/// Messages that a change of policies takes out of a queue.
#[derive(Clone, Serialize, Deserialize)]
pub struct Lost {
    pub topic: String,
    /// `None` for the topic's retained history, or what waits for its first channel.
    pub channel: Option<String>,
    pub messages: u64,
    /// Whether they become dead letters.
    pub dead: bool,
}

/// The waiting messages that channels would finish unseen with the policies `after`, and not with those `before`. Also return
/// whether there may be more.
pub(crate) async fn filtered(
    topics: &[Arc<Topic>],
    touched: &Touched,
    before: &Policies,
    after: &Policies,
) -> (Vec<Lost>, bool) {
    let (mut found, mut room, mut is_part) = (Vec::new(), READ_MAX, false);
    for topic in topics {
        for channel in topic.touched_channels(touched) {
            let names = (topic.name().as_str(), channel.name().as_str());
            let old = before.only(names.0, names.1);
            let Some(new) = after.only(names.0, names.1).filter(|new| Some(new) != old.as_ref()) else {
                continue;
            };
            if room == 0 {
                return (found, true);
            }
            // What cannot be read says nothing.
            let (seen, _) = topic
                .history()
                .look(Some((&channel, None)), &Selector::default(), WAITING_MAX)
                .await
                .unwrap_or_default();
            let size: usize = seen.iter().map(|seen| seen.frame.len()).sum();
            room = room.saturating_sub(size);
            is_part |= seen.len() >= WAITING_MAX.0 || size >= WAITING_MAX.1;
            let waiting =
                seen.iter().filter(|seen| !matches!(seen.whereabouts, Some(Whereabouts::InFlight(_))));
            let is_lost = |it: &Content<'_>| !new.fits(*it) && old.as_ref().is_none_or(|old| old.fits(*it));
            let messages = waiting.map(|seen| content(&seen.frame)).filter(is_lost).count() as u64;
            if messages > 0 {
                found.push(Lost {
                    topic: names.0.to_owned(),
                    channel: Some(names.1.to_owned()),
                    messages,
                    dead: false,
                });
            }
            tokio::task::yield_now().await;
        }
    }
    (found, is_part)
}

/// How many of the latest messages have what a route or a policy with a key looks for. `None` for others, and for `only`.
pub(crate) async fn keyed(topics: &[Arc<Topic>], policy: &Policy) -> Option<Sifted> {
    let trial = Trial::of(policy).filter(|_| policy.key != "only")?;
    let (mut sifted, mut room) = (Sifted::default(), READ_MAX);
    for topic in topics.iter().filter(|topic| policy.matches_topic(topic.name().as_str())) {
        let latest = topic
            .messages()
            .browse(topic.messages().last(LATEST_MAX.0), usize::MAX, LATEST_MAX.1.min(room))
            .await;
        for (_, frame) in latest.unwrap_or_default().messages {
            room = room.saturating_sub(frame.len());
            sifted.messages += 1;
            sifted.fit += u64::from(trial.fits(content(&frame)));
        }
        tokio::task::yield_now().await;
    }
    Some(sifted)
}

fn content(frame: &Bytes) -> Content<'_> {
    MessageView::parse_frame(frame).map(|message| message.content()).unwrap_or_default()
}

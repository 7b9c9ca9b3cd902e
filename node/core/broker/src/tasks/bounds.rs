//! Takes messages out of channels that are too old, or too many, as policies say.
//!
//! A channel notices by itself that the next message is too old, and delivers none until this task has taken out all that
//! are. Besides, the task looks at every channel with bounds once a second, for a channel without consumers ages too.
//! So do the [backlogs] of topics without channels.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use bruit_env::exit::Exiting;
use bruit_policy::{Keep, Policies, Policy, Touched, bounds::Then, standing::PolicyTrust};
use bruit_wire::nsq::MessageView;
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use super::backlogs;
use crate::{
    channel::{Channel, bounds::Age},
    registry::Broker,
    topic::{Topic, times::came_before_in_memory},
};

/// Time between two looks at all channels.
const INTERVAL: Duration = Duration::from_secs(1);
/// Time between two records of how far ephemeral channels have got. Each costs a sync.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(5);
/// Longest time between two looks for what came since messages with stamps in the future.
const RECHECK_MAX: Duration = Duration::from_secs(60);
/// Most topics, and most messages and bytes of each, on which a policy `only` is tried.
const SIFTED: (usize, u64, usize) = (100, 1000, 4 << 20);

/// What is known of messages whose stamps are in the future.
#[derive(Debug, Clone, Copy)]
struct Ahead {
    /// The first one that waits in the channel.
    first: u64,
    /// When it is worth a look whether it is too old.
    look_at: Instant,
}

/// Hold channels to their bounds until the node exits.
pub(crate) async fn run(broker: Arc<Broker>, exit: Exiting) {
    let next_round = || Instant::now() + broker.shared().env.until_tick(INTERVAL);
    let mut round = next_round();
    let mut progress_recorded = Instant::now();
    let mut ahead = BTreeMap::new();
    loop {
        let over_bounds = &broker.shared().over_bounds;
        tokio::select! {
            biased;
            () = exit.told() => return,
            () = tokio::time::sleep_until(round) => {
                look_at_all(&broker, &mut ahead).await;
                backlogs::expire(&broker).await;
                if progress_recorded.elapsed() >= PROGRESS_INTERVAL {
                    backlogs::hand_over(&broker).await;
                    backlogs::record_progress(&broker);
                    progress_recorded = Instant::now();
                }
                round = next_round();
            }
            channels = over_bounds.next() => {
                for (topic, name) in channels {
                    let Some(topic) = broker.topic_here(topic.as_str()) else { continue };
                    let Some(channel) = topic.channel(name.as_str()) else { continue };
                    let age = topic.age_of(&channel).await;
                    enforce(&channel, age).await;
                }
            }
        }
    }
}

/// Look at every channel with bounds. `ahead` has those whose next message has a stamp in the future, by their number.
async fn look_at_all(broker: &Broker, ahead: &mut BTreeMap<u64, Ahead>) {
    if !broker.shared().policies().have_bounds() {
        return ahead.clear();
    }
    let before = std::mem::take(ahead);
    for topic in broker.topics().chain(broker.failovers().topics()) {
        for channel in topic.channels().iter().filter(|channel| channel.has_bounds()) {
            let known = before.get(&channel.number()).filter(|known| known.look_at > Instant::now());
            if let Some(known) = known.filter(|known| channel.next_in_line() == Some(known.first)) {
                ahead.insert(channel.number(), *known);
                enforce(channel, Age::default()).await;
                continue;
            }
            let age = topic.age_of(channel).await;
            if age.is_ahead {
                let recheck = Duration::from_millis(channel.age_limit().unwrap_or_default() / 10);
                let look_at = Instant::now() + recheck.min(RECHECK_MAX);
                ahead.insert(channel.number(), Ahead { first: age.first, look_at });
            }
            enforce(channel, age).await;
        }
    }
}

async fn enforce(channel: &Arc<Channel>, age: Age) {
    while channel.enforce_bounds(age) {
        tokio::task::yield_now().await;
    }
}

/// Messages that a change of policies takes out of a queue at once.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Loss {
    /// The topic.
    pub topic: String,
    /// The channel. `None` if the topic kept the messages, as history or for a first channel.
    pub channel: Option<String>,
    /// How many.
    pub messages: u64,
    /// Whether they become dead letters.
    pub dead: bool,
}

/// What a policy `only` makes of the last messages.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Sifted {
    /// How many were looked at.
    pub messages: u64,
    /// How many of them channels would get.
    pub fit: u64,
}

impl Broker {
    /// How far this node relies on its policies and its clock.
    pub fn standing(&self) -> PolicyTrust {
        self.shared().standing.lock().clone()
    }

    /// Whether this node may lack policies of its mesh.
    pub fn is_unsure(&self) -> bool {
        self.shared().standing.lock().unsure_for(self.clock().now()).is_some()
    }

    /// Say how far it can. The policies of which it is sure have to be set before.
    pub fn set_standing(&self, standing: PolicyTrust) {
        let shared = self.shared();
        let now = shared.clock.now();
        let ruling = standing.on_dropping(now);
        let before = std::mem::replace(&mut *shared.standing.lock(), standing);
        let last_ruling = std::mem::replace(&mut *shared.last_ruling.lock(), ruling);

        // Time alone changes the ruling too, so channels may have gone by either.
        if ruling != last_ruling || ruling != before.on_dropping(shared.clock.now()) {
            let topics = self.topics().chain(self.failovers().topics());
            topics.flat_map(|topic| topic.channels()).for_each(|channel| channel.follow_standing());
        }
    }

    /// What the policy would have made of the last messages of those `topics` that it matches. `None` if it lets all through.
    pub async fn sift(topics: &[Arc<Topic>], policy: &Policy) -> Option<Sifted> {
        let only = policy.only()?;
        let mut sifted = Sifted::default();
        for topic in topics.iter().filter(|topic| policy.matches_topic(topic.name().as_str())).take(SIFTED.0)
        {
            let first = topic.messages().last(SIFTED.1);
            // What cannot be read says nothing.
            let last = topic.messages().browse(first, usize::MAX, SIFTED.2).await.unwrap_or_default();
            for message in last.messages.iter().filter_map(|(_, frame)| MessageView::parse_frame(frame)) {
                sifted.messages += 1;
                sifted.fit += u64::from(only.fits(message.content()));
            }
        }
        Some(sifted)
    }

    /// What `topics` would lose at once if `policies` replaced the current ones, from which they differ only for what is `touched`.
    pub async fn losses(&self, topics: &[Arc<Topic>], touched: &Touched, policies: &Policies) -> Vec<Loss> {
        let now = self.shared().policies();
        let mut losses = Vec::new();
        for topic in topics {
            let name = topic.name().as_str();
            let mut note = |channel: Option<&Channel>, messages, then| {
                if messages > 0 {
                    let channel = channel.map(|channel| channel.name().as_str().to_owned());
                    losses.push(Loss { topic: name.to_owned(), channel, messages, dead: then == Then::Dead });
                }
            };
            let [before, after] = [&now, policies]
                .map(|policies| policies.keep(name).map(|it| (it, policies.kept_for_dedupe(name))));
            if now.unclaimed(name) != policies.unclaimed(name) {
                note(None, backlogs::loss(self, topic, policies).await.unwrap_or(0), Then::Drop);
            } else if before != after {
                note(None, topic.history_between(before, after).await, Then::Drop);
            }
            for channel in topic.touched_channels(touched) {
                let bounds = channel.bounds(policies);
                if bounds == channel.bounds(&now) {
                    continue;
                }
                let age = match bounds.expire {
                    Some((age, _)) => topic.too_old(age, &channel).await,
                    None => Age::default(),
                };
                for (messages, then) in channel.beyond(bounds, age) {
                    note(Some(&channel), messages, then);
                }
            }
        }
        losses
    }
}

impl Topic {
    /// Count the messages that `before` keeps although everybody is done with them, and `after` does not. Each comes with the
    /// window of `dedupe`.
    async fn history_between(
        &self,
        before: Option<(Keep, Option<Keep>)>,
        after: Option<(Keep, Option<Keep>)>,
    ) -> u64 {
        let needed = self.retention().lowest();
        let mut from = [needed; 2];
        for (from, keep) in from.iter_mut().zip([before, after]) {
            if let Some((keep, window)) = keep {
                *from = self.history().kept_with(keep, window).await.min(needed);
            }
        }
        let ranges = self.with_tail(|tail| tail.existing(from[0]..from[1].max(from[0])));
        ranges.into_iter().map(|range| range.end - range.start).sum()
    }

    /// What is too old in a channel by its policy.
    async fn age_of(&self, channel: &Channel) -> Age {
        match channel.age_limit() {
            Some(age) => self.too_old(age, channel).await,
            None => Age::default(),
        }
    }

    /// Find what was published more than `age` ms ago, if the channel may have such messages.
    async fn too_old(&self, age: u64, channel: &Channel) -> Age {
        let lowest = self.shared().lowest_within(self.key(), age);
        let now = self.shared().clock.wall();
        let met = channel.met_too_old();
        let Some(first) = met.or_else(|| channel.next_in_line()) else {
            return Age { lowest, ..Age::default() };
        };
        let nothing = Age { lowest, first, end: first, is_ahead: false };
        if !self.is_journalled() {
            return Age {
                end: self.with_tail(|tail| came_before_in_memory(tail, first, lowest.stamp, now)),
                ..nothing
            };
        }
        // Mostly nothing is too old, which costs one look.
        let published = self.messages().published_ms(first).await;
        if met.is_none() && published.is_none_or(|published| (lowest.stamp..=now).contains(&published)) {
            return nothing;
        }
        let end = self.positions().came_before(first, lowest.stamp).await;
        Age { end, is_ahead: end == first && published > Some(now), ..nothing }
    }
}

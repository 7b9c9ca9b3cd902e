//! Recent subscriptions at this node, which outlive a deletion that did not know of them.
//!
//! A SUB or a pull creates its channel. If the channel exists, that asks nobody. But this node may be cut off, frozen or just
//! joining, and the channel may have been deleted elsewhere a moment ago. The consumer has then been told `OK` for a channel that
//! the other nodes no longer fill.
//!
//! ```text
//!  another node    delete--answered                            begins the channel behind the deletion
//!                          \                                  /
//!  this node                \      SUB--OK          hears, creates
//!                            `-------------------------'
//! ```
//!
//! No node can know that at the time. So it remembers the subscription, and makes up for the creation when the deletion comes.
//! Only a deletion in whose barrier this node takes part is known to be later, and ends the subscription. Any other may have
//! been earlier. A channel that stays loses nothing.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use bruit_gossip::{Deletion, Name, Verb};

use crate::{MeshHandle, barrier::commands::create_late, core::Core};

/// How often old subscriptions are looked for.
const SWEEP_EVERY: Duration = Duration::from_secs(1);

/// The latest subscription to each channel that existed. Pure.
#[derive(Default)]
pub(crate) struct Subscriptions {
    latest: BTreeMap<Name, Subscription>,
    /// The channels that have to be compared with the catalogue.
    unchecked: BTreeSet<Name>,
    swept_at: Duration,
}

struct Subscription {
    /// By the node's monotonic clock.
    at: Duration,
    /// The last deletion of the channel that was known then.
    after: Deletion,
}

impl Subscriptions {
    fn note(&mut self, name: &Name, subscription: Subscription) {
        if let Some(latest) = self.latest.get_mut(name) {
            // `after` stays: the earlier subscription may have a deletion to outlive.
            latest.at = subscription.at;
        } else {
            self.latest.insert(name.clone(), subscription);
            // It has seen a view, which may be behind the catalogue.
            self.unchecked.insert(name.clone());
        }
    }

    /// Forget the subscriptions that a deletion is known to come after: those until this node `prepared` for it.
    pub(crate) fn end(&mut self, deleted: &Name, prepared: Duration) {
        let ended = self.within(deleted).filter(|(_, it)| it.at <= prepared).map(|(name, _)| name.clone());
        for name in Vec::from_iter(ended) {
            self.latest.remove(&name);
        }
    }

    /// Forget subscriptions of a greater `age`. No node still has the messages that they would be owed.
    pub(crate) fn forget_older(&mut self, age: Duration, now: Duration) {
        if now >= self.swept_at + SWEEP_EVERY {
            self.swept_at = now;
            self.latest.retain(|_, it| now <= it.at + age);
        }
    }

    /// Take the channels that there is `news` of or that are unchecked, each with the last deletion that its consumer knew of.
    fn take_unchecked(&mut self, news: &BTreeSet<Name>) -> BTreeMap<Name, Deletion> {
        let unchecked = std::mem::take(&mut self.unchecked);
        let subscriptions = news.iter().chain(&unchecked).flat_map(|name| self.within(name));
        subscriptions.map(|(name, it)| (name.clone(), it.after)).collect()
    }

    /// Those of one channel, or of all channels of a topic.
    fn within<'a>(&'a self, name: &'a Name) -> impl Iterator<Item = (&'a Name, &'a Subscription)> {
        let is_within = move |it: &Name| it == name || (name.channel.is_none() && it.topic == name.topic);
        self.latest.range(name..).take_while(move |(it, _)| is_within(it))
    }
}

/// Create the channels again whose subscriptions may have come after a deletion among the `news`.
pub(crate) fn outlive_deletions(core: &Arc<Core>, news: &BTreeSet<Name>) {
    let unchecked = core.subscriptions.lock().take_unchecked(news);
    for (name, known) in unchecked {
        if core.state.lock().mesh.last_deletion(&name) <= known {
            continue;
        }

        let is_undecided = |name: &Name| core.agenda.lock().awaits_decision(name, Verb::Delete);
        if is_undecided(&name) || is_undecided(&Name::topic(name.topic.clone())) {
            // Gossip may have overtaken a barrier that ends the subscription.
            core.subscriptions.lock().unchecked.insert(name);
            continue;
        }

        core.subscriptions.lock().latest.remove(&name);
        let channel = name.channel.as_ref().map_or("", |channel| channel.as_str());
        tracing::warn!(
            "channel {channel} of topic {} was deleted without this node; it exists again, since a consumer \
             may have subscribed here after that",
            name.topic
        );
        create_late(core, &name);
    }
}

impl MeshHandle {
    /// Note that a consumer subscribes to a channel, and so wants it to exist. That asks no other node.
    pub fn note_subscription(&self, name: &Name) {
        debug_assert!(name.channel.is_some());
        let view = self.core.view.borrow();
        if !name.is_ephemeral() && view.was_made(name) {
            let subscription = Subscription { at: self.core.now().elapsed, after: view.last_deletion(name) };
            self.core.subscriptions.lock().note(name, subscription);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn name(text: &str) -> Name {
        match text.split_once('/') {
            Some((topic, channel)) => Name::channel(topic.parse().unwrap(), channel.parse().unwrap()),
            None => Name::topic(text.parse().unwrap()),
        }
    }

    fn subscribed(channels: &[(&str, u64)]) -> Subscriptions {
        let mut subscriptions = Subscriptions::default();
        for (channel, second) in channels {
            let subscription = Subscription { at: Duration::from_secs(*second), after: Deletion::default() };
            subscriptions.note(&name(channel), subscription);
        }
        subscriptions
    }

    fn checked(subscriptions: &mut Subscriptions, news: &[&str]) -> Vec<Name> {
        subscriptions.take_unchecked(&news.iter().map(|it| name(it)).collect()).into_keys().collect()
    }

    #[test]
    fn a_channel_is_checked_when_it_is_new_and_at_news_of_it_or_its_topic() {
        let mut subscriptions = subscribed(&[("t/a", 0), ("t/b", 0), ("u/a", 0)]);
        assert_eq!(checked(&mut subscriptions, &[]), ["t/a", "t/b", "u/a"].map(name));
        assert_eq!(checked(&mut subscriptions, &["t/c"]), []);
        assert_eq!(checked(&mut subscriptions, &["t/a"]), [name("t/a")]);
        assert_eq!(checked(&mut subscriptions, &["t"]), ["t/a", "t/b"].map(name));
    }

    #[test]
    fn a_deletion_ends_only_the_subscriptions_from_before_its_first_round_trip() {
        let mut subscriptions = subscribed(&[("t/a", 1), ("t/b", 1), ("t/b", 3), ("u/a", 1)]);
        subscriptions.end(&name("t"), Duration::from_secs(2));
        assert_eq!(checked(&mut subscriptions, &[]), ["t/b", "u/a"].map(name));
    }

    #[test]
    fn old_subscriptions_are_forgotten() {
        let mut subscriptions = subscribed(&[("t/a", 1), ("t/b", 2)]);
        subscriptions.forget_older(Duration::from_secs(15), Duration::from_secs(17));
        assert_eq!(checked(&mut subscriptions, &[]), [name("t/b")]);
    }
}

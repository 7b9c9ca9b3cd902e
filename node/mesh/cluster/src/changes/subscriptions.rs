//! Recent subscriptions at this node, which outlive a deletion that did not know of them. Pure.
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
    time::Duration,
};

use bruit_gossip::{Deletion, Name};

/// How often old subscriptions are looked for.
const SWEEP_EVERY: Duration = Duration::from_secs(1);

/// The latest subscription to each channel that existed.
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
    /// Note a subscription `at` some time, when the channel's last known deletion was `after`.
    pub(crate) fn note(&mut self, name: &Name, at: Duration, after: Deletion) {
        if let Some(latest) = self.latest.get_mut(name) {
            // `after` stays: the earlier subscription may have a deletion to outlive.
            latest.at = at;
        } else {
            self.latest.insert(name.clone(), Subscription { at, after });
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
    pub(crate) fn take_unchecked(&mut self, news: &BTreeSet<Name>) -> BTreeMap<Name, Deletion> {
        let unchecked = std::mem::take(&mut self.unchecked);
        let subscriptions = news.iter().chain(&unchecked).flat_map(|name| self.within(name));
        subscriptions.map(|(name, it)| (name.clone(), it.after)).collect()
    }

    /// Have a channel among the unchecked ones again.
    pub(crate) fn check_later(&mut self, name: Name) {
        self.unchecked.insert(name);
    }

    pub(crate) fn forget(&mut self, name: &Name) {
        self.latest.remove(name);
    }

    /// Those of one channel, or of all channels of a topic.
    fn within<'a>(&'a self, name: &'a Name) -> impl Iterator<Item = (&'a Name, &'a Subscription)> {
        let is_within = move |it: &Name| it == name || (name.channel.is_none() && it.topic == name.topic);
        self.latest.range(name..).take_while(move |(it, _)| is_within(it))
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
            subscriptions.note(&name(channel), Duration::from_secs(*second), Deletion::default());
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

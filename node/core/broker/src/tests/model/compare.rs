//! Compares what a broker holds with the lists.
//!
//! A crash may undo any part of what was not synced. So the broker is compared with all *versions* that the lists have had since
//! the last sync: what holds in each of them has to hold, and nothing may hold that does in none. Without a crash there is one
//! version, and that means equality.

use std::collections::BTreeSet;

use super::{
    lists::{ChannelList, Entry, Lists, Message, TopicList},
    steps::{CHANNELS, KEPT, Name, TOPICS},
};
use crate::{Broker, Channel, Topic, Whereabouts};

/// By how many ms the broker may round a due time up.
pub(super) const ROUNDING: u64 = 20;

/// Something that holds of a topic.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Fact {
    Exists,
    Paused,
    Channel(Name),
    ChannelPaused(Name),
    Hidden(u64),
    Unfinished(Name, u64),
    /// The message is hidden, in this channel, or among its dead letters. So a crash cannot lose it between two of those.
    Owed(Name, u64),
}

fn facts(lists: &Lists) -> BTreeSet<(Name, Fact)> {
    let mut all = Vec::new();
    for (&name, topic) in lists {
        let mut facts = vec![Fact::Exists];
        facts.extend(topic.paused.then_some(Fact::Paused));
        facts.extend(topic.hidden.iter().map(|&number| Fact::Hidden(number)));
        for name in ["a", "b"] {
            facts.extend(topic.hidden.iter().map(|&number| Fact::Owed(name, number)));
        }
        for (&name, channel) in &topic.channels {
            facts.push(Fact::Channel(name));
            facts.extend(channel.paused.then_some(Fact::ChannelPaused(name)));
            let source = name.trim_end_matches(".dead");
            facts.extend(channel.unfinished.keys().map(|&number| Fact::Unfinished(name, number)));
            facts.extend(channel.unfinished.keys().map(|&number| Fact::Owed(source, number)));
        }
        all.extend(facts.into_iter().map(|fact| (name, fact)));
    }
    all.into_iter().collect()
}

/// Compare only the figures, which is quick enough for every step.
pub(super) fn check_counts(broker: &Broker, lists: &Lists) {
    for (topic_name, list) in lists {
        let topic = broker.topic(topic_name).unwrap();
        assert_eq!(topic.stats().depth, list.hidden.len() as u64, "hidden in {topic_name}");
        for (name, list) in &list.channels {
            let unfinished = topic.channel(name).map(|channel| channel.unfinished());
            assert_eq!(unfinished, Some(list.unfinished.len() as u64), "unfinished in {topic_name}/{name}");
        }
    }
}

/// Check a broker against the `versions`, and return the lists from which it goes on.
pub(super) fn check(broker: &Broker, versions: &[Lists]) -> Lists {
    let mut found = Lists::from_iter(
        TOPICS.into_iter().filter_map(|name| Some((name, list_topic(&*broker.topic(name)?)))),
    );
    let holding = facts(&found);
    let expected = Vec::from_iter(versions.iter().map(facts));
    let lacking = expected[0].difference(&holding).filter(|fact| expected.iter().all(|it| it.contains(fact)));
    let surplus =
        holding.difference(&expected[0]).filter(|fact| !expected.iter().any(|it| it.contains(fact)));
    let (lacking, surplus) = (Vec::from_iter(lacking.take(5)), Vec::from_iter(surplus.take(5)));
    assert!(
        lacking.is_empty() && surplus.is_empty(),
        "the broker lacks {lacking:?}, and should not have {surplus:?}"
    );

    let now = broker.clock().wall();
    for (&topic_name, topic) in &mut found {
        let versions = Vec::from_iter(versions.iter().filter_map(|lists| lists.get(topic_name)));
        check_messages(topic_name, topic, &versions);
        for (name, channel) in &mut topic.channels {
            for (number, entry) in &mut channel.unfinished {
                let versions = Vec::from_iter(
                    versions.iter().filter_map(|it| it.channels.get(name)?.unfinished.get(number)),
                );
                *entry = reconcile(*entry, &versions, now).unwrap_or_else(|| {
                    panic!("{number} in {topic_name}/{name} is {entry:?}, and not {versions:?}")
                });
            }
        }
    }
    found
}

/// Check which messages a topic stores, and fill in what was published under their numbers.
fn check_messages(name: Name, topic: &mut TopicList, versions: &[&TopicList]) {
    let is_kept = |number: &&u64| name == KEPT && versions.iter().all(|it| it.messages.contains_key(number));
    let unfinished = topic.channels.values().flat_map(|channel| channel.unfinished.keys());
    for number in versions[0].messages.keys().filter(is_kept).chain(unfinished) {
        assert!(topic.messages.contains_key(number), "{name} no longer stores {number}");
    }

    // Any other topic may reclaim a finished message, and a start may find it again as long as its segment is there.
    let stored = std::mem::take(&mut topic.messages);
    let published = versions.iter().flat_map(|it| &it.messages);
    topic.messages.extend(published.filter(|(number, _)| stored.contains_key(number)));
}

/// What the list should say of a message that was `found` so. `None` if that is outside its `versions`.
fn reconcile(found: Entry, versions: &[&Entry], now: u64) -> Option<Entry> {
    let is_due_alike =
        |it: &&&Entry| (it.due.max(now)..=it.due.max(now) + ROUNDING).contains(&found.due.max(now));
    let due = versions.iter().filter(is_due_alike).map(|it| it.due).min()?;
    let nacked = versions.iter().map(|it| it.nacked).min()?;
    let most = versions.iter().map(|it| it.attempts).max()?;
    let in_line = versions.iter().all(|it| it.in_line);
    (nacked..=most).contains(&found.attempts).then_some(Entry { due, nacked, in_line, ..found })
}

fn list_topic(topic: &Topic) -> TopicList {
    let stored = topic.positions().stored(u64::MAX);
    let mark = topic.messages().unseen_from();
    let hidden = BTreeSet::from_iter(stored.ranges().flatten().filter(|number| *number >= mark));
    TopicList {
        paused: topic.stats().paused,
        messages: stored.ranges().flatten().map(|number| (number, Message::default())).collect(),
        hidden,
        channels: CHANNELS
            .into_iter()
            .filter_map(|name| Some((name, list_channel(&*topic.channel(name)?))))
            .collect(),
    }
}

fn list_channel(channel: &Channel) -> ChannelList {
    let holding = channel.holding();
    let numbers = holding.ranges(None, u64::MAX);
    let entry = |number| {
        let (whereabouts, attempts) = holding.find(number);
        let due = if let Whereabouts::Deferred(due) = whereabouts { due } else { 0 };
        let in_flight = matches!(whereabouts, Whereabouts::InFlight(_));
        (number, Entry { due, in_flight, attempts, ..Entry::default() })
    };
    ChannelList {
        paused: channel.stats().paused,
        unfinished: numbers.ranges().flatten().map(entry).collect(),
    }
}

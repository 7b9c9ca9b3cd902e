//! Migrates the homes of SQS's FIFO queues from the policy `sqs-home` of the queue's channel to the notes of the catalogue.
//!
//! ```text
//! NODE TERM                               all messages may be delivered
//! NODE TERM after OPEN FORMER_NODE ...    only those up to the term OPEN
//! ```
//!
//! A queue that 0.2.0 has stored has its home nowhere else, and a new queue names its first home in the same way. The notes follow
//! the policy only where that is ahead of them, so a stale one does no harm.

use std::{collections::BTreeSet, fmt::Write, sync::Arc};

use bruit_gossip::{Home, HomeChange, NodeId, Term, View};
use bruit_policy::{Policy, SQS_HOME};
use bruit_wire::{ChannelName, TopicName};

use crate::node::{Node, next_term};

/// The channel that is the FIFO queue of a topic.
const CHANNEL: &str = "sqs";
/// Most former homes that fit into the policy.
const FORMER_MAX: usize = 6;
/// No home has moved more often. A higher term would leave no room for the next ones.
const TERM_MAX: u64 = 999_999_999;

/// The value of the policy.
#[derive(Debug, PartialEq, Eq)]
struct Text {
    term: Term,
    open: u64,
    former: Vec<NodeId>,
}

impl Text {
    fn parse(text: &str) -> Option<Self> {
        let mut words = text.split(' ');
        let node = words.next()?.parse().ok()?;
        let number = words.next()?.parse().ok().filter(|number| (1..=TERM_MAX).contains(number))?;
        let open = match words.next() {
            Some(_after) => words.next()?.parse::<u64>().ok()?.min(number),
            None => number,
        };
        let former = words.map(|node| node.parse().ok()).collect::<Option<_>>()?;
        Some(Self { term: Term { number, node }, open, former })
    }

    /// What the notes have to learn from it.
    fn news(&self, home: Option<&Home>) -> Vec<HomeChange> {
        let (current, open) = home.map_or((None, 1), |home| (home.current(), home.open(CHANNEL)));
        let mut changes = Vec::new();
        if Some(self.term) > current {
            let former = self.former.iter().filter(|_| self.open < self.term.number);
            let former = former.map(|node| Term { number: self.term.number - 1, node: *node });
            changes.extend(former.chain([self.term]).map(HomeChange::Begin));
        }
        if Some(self.term) >= current && self.open > open {
            changes.extend(
                ChannelName::new(CHANNEL).ok().map(|channel| HomeChange::Gate(channel, Some(self.open))),
            );
        }
        changes
    }
}

/// Whether this is a valid value of the policy.
pub fn is_home_text(text: &str) -> bool {
    Text::parse(text).is_some()
}

fn text_of(home: &Home) -> Option<String> {
    let (Term { number, node }, open) = (home.current()?, home.open(CHANNEL));
    let mut text = format!("{node} {number}");
    if open < number {
        let former =
            BTreeSet::from_iter(home.former().filter(|term| term.number >= open).map(|term| term.node));
        write!(text, " after {open}").ok()?;
        former.iter().take(FORMER_MAX).try_for_each(|node| write!(text, " {node}")).ok()?;
    }
    Some(text)
}

fn policy(topic: &TopicName, value: String) -> Policy {
    Policy { pattern: format!("{topic}/{CHANNEL}"), key: SQS_HOME.to_owned(), value }
}

fn stored<'a>(view: &'a View, topic: &TopicName) -> Option<&'a str> {
    let is_its = |it: &&bruit_gossip::Policy| {
        it.key == SQS_HOME && it.pattern.split_once('/') == Some((topic.as_str(), CHANNEL))
    };
    Some(&view.policies_naming(topic.as_str()).find(is_its)?.value)
}

/// The topics that have the policy. Looks at every policy.
pub(crate) fn fifo_queues(view: &View) -> Vec<TopicName> {
    let homes = view.policies().filter(|policy| policy.key == SQS_HOME);
    homes.filter_map(|policy| TopicName::new(policy.pattern.split_once('/')?.0).ok()).collect()
}

/// Have the notes follow the policy wherever that is ahead.
pub(crate) fn migrate(node: &Node, topics: &[TopicName]) {
    let view = node.mesh.view();
    let news = |topic: &TopicName| {
        let news =
            stored(&view, topic).and_then(Text::parse).map(|text| text.news(view.home(topic.as_str())));
        Vec::from_iter(news.into_iter().flatten().map(|change| (topic.clone(), change)))
    };
    let changes = Vec::from_iter(topics.iter().flat_map(news));
    if !changes.is_empty() {
        node.mesh.notes().change_homes(&changes);
    }
}

/// The view, once that is done for one topic.
pub(crate) fn current_view(node: &Node, topic: &TopicName) -> Arc<View> {
    migrate(node, std::slice::from_ref(topic));
    node.mesh.view()
}

/// Unset the policy of topics that are gone.
pub(crate) async fn forget(node: &Node, topics: &[&TopicName]) {
    node.mesh
        .policies()
        .set_policies(topics.iter().map(|topic| policy(topic, String::new())).collect(), "")
        .await;
}

/// The policy for a queue that lacks it. The home is this node, unless the topic has one.
pub(crate) fn first_policy(node: &Node, topic: &TopicName) -> Policy {
    let view = node.mesh.view();
    let home = view.home(topic.as_str());
    let in_force = home.filter(|_| node.broker.policies().has_home(topic.as_str())).and_then(text_of);
    let number = home.map_or(1, |home| next_term(Some(home), view.me()).number);
    policy(topic, in_force.unwrap_or_else(|| format!("{} {number}", view.me())))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn home(texts: &[&str]) -> Home {
        let mut home = Home::default();
        for text in texts {
            Text::parse(text).unwrap().news(Some(&home)).into_iter().for_each(|change| home.apply(change));
        }
        home
    }

    #[test]
    fn the_policy_can_move_a_home_on_and_open_its_gate_but_set_neither_back() {
        let [a, b] = [1, 2].map(NodeId::new);
        let (first, moved, opened) = (format!("{a} 1"), format!("{b} 2 after 1 {a}"), format!("{b} 2"));
        for (texts, expected) in [
            (vec![&first], &first),
            (vec![&first, &moved], &moved),
            (vec![&moved, &first], &moved),
            (vec![&moved, &opened], &opened),
            (vec![&opened, &moved, &first], &opened),
        ] {
            let texts = Vec::from_iter(texts.into_iter().map(String::as_str));
            assert_eq!(text_of(&home(&texts)).as_ref(), Some(expected), "{texts:?}");
        }
        for wrong in [
            String::new(),
            "banana".to_owned(),
            format!("{a} 0"),
            format!("{a} {}", u64::MAX),
            format!("{a} 2 after"),
        ] {
            assert!(!is_home_text(&wrong), "{wrong}");
        }
    }

    #[test]
    fn the_longest_text_fits_into_a_policy() {
        let terms = (0..100).map(|node| Term { number: TERM_MAX - node, node: NodeId::new(node) });
        let gates = [(CHANNEL.parse().unwrap(), TERM_MAX - 1000)].into();
        let text = text_of(&Home { terms: terms.collect(), gates, ..Home::default() }).unwrap();
        assert!("/sqs".len() + 64 + SQS_HOME.len() + text.len() <= bruit_gossip::POLICY_MAX, "{text}");
    }
}

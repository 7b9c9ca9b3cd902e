//! Reads the policy `sqs-home`, for the broker and for the SQS API. Pure.
//!
//! A FIFO queue keeps its order by storing all messages on one node, its *home*. Each change of home begins a new *term*. The
//! messages of earlier terms may still wait on other nodes, and have to be delivered first. So the policy has two forms:
//!
//! ```text
//! NODE TERM                               all messages may be delivered
//! NODE TERM after OPEN FORMER_NODE ...    only those up to the term OPEN
//! ```
//!
//! The SQS API writes it, and decides when a term opens. The broker knows nothing of nodes: it needs only the [`Gate`].

use std::str::FromStr;

use bruit_wire::nsq::Headers;

use super::Policies;

/// The value of the policy, split into words. Users can set it to anything, so each part may be unreadable.
#[derive(Debug, Clone)]
pub struct HomeText<'a> {
    words: Vec<&'a str>,
}

impl<'a> HomeText<'a> {
    /// The key of the policy.
    pub const KEY: &'static str = "sqs-home";
    /// The word that begins the second form.
    pub const AFTER: &'static str = "after";

    pub fn new(text: &'a str) -> Self {
        Self { words: text.split(' ').collect() }
    }

    /// The home.
    pub fn node<Node: FromStr>(&self) -> Option<Node> {
        self.word(0)
    }

    pub fn term(&self) -> Option<u64> {
        self.word(1)
    }

    /// The latest term whose messages may be delivered.
    pub fn open(&self) -> Option<u64> {
        if self.words.len() > 3 { self.word(3) } else { self.term() }
    }

    /// The homes of the terms from the open one on, without the present one.
    pub fn former<Node: FromStr>(&self) -> Option<Vec<Node>> {
        (4..self.words.len()).map(|place| self.word(place)).collect()
    }

    /// The gate, if the text has the second form. It holds even if the words before it name no home, since a message that is
    /// held back can still be delivered in order.
    fn gate(&self) -> Option<Gate> {
        let after = (1..self.words.len()).find(|place| self.words[*place] == Self::AFTER)?;
        Some(Gate { open: self.word(after + 1)? })
    }

    fn word<T: FromStr>(&self, place: usize) -> Option<T> {
        self.words.get(place)?.parse().ok()
    }
}

/// Holds back the messages of later terms than `open`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Gate {
    open: u64,
}

impl Gate {
    /// The header that says in which term a message was accepted.
    pub const HEADER: &str = "aws.term";

    /// A message's term. Those of the first have no header.
    pub fn term_of(headers: Headers<'_>) -> u64 {
        headers.get(Self::HEADER).and_then(|term| str::from_utf8(term).ok()?.parse().ok()).unwrap_or(1)
    }

    pub fn holds_back(self, headers: Headers<'_>) -> bool {
        Self::term_of(headers) > self.open
    }
}

impl Policies {
    /// Whether a topic is that of a FIFO queue.
    pub fn has_home(&self, topic: &str) -> bool {
        let mut all = self.index.candidates(topic);
        all.any(|(policy, _)| policy.key == HomeText::KEY && policy.matches_topic(topic))
    }

    /// The gate of a channel, while its queue has messages of earlier terms.
    pub fn gate(&self, topic: &str, channel: &str) -> Option<Gate> {
        HomeText::new(self.text(topic, channel, HomeText::KEY)?).gate()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn both_forms_are_read() {
        let first = HomeText::new("a 3");
        assert_eq!((first.node(), first.term(), first.open()), (Some('a'), Some(3), Some(3)));
        assert_eq!((first.former::<char>(), first.gate()), (Some(vec![]), None));

        let second = HomeText::new("a 3 after 1 b c");
        assert_eq!((second.node(), second.term(), second.open()), (Some('a'), Some(3), Some(1)));
        assert_eq!((second.former(), second.gate()), (Some(vec!['b', 'c']), Some(Gate { open: 1 })));
    }

    #[test]
    fn a_gate_needs_only_its_own_two_words() {
        let spoilt = HomeText::new("banana after 2");
        assert_eq!((spoilt.term(), spoilt.gate()), (None, Some(Gate { open: 2 })));
        for text in ["", "banana", "after 2", "a 3 after", "a 3 after x", "a 3 before 1"] {
            assert_eq!(HomeText::new(text).gate(), None, "{text:?}");
        }
    }
}

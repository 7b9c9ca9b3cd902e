//! The node that stores all messages of a FIFO queue, as the policy `sqs-home` names it. Pure.
//!
//! Order and deduplication hold on one node, so all sends go there. Each change of home begins a new *term*, and a message has its
//! term in a header. While messages of earlier terms are unfinished, the [`Gate`](bruit_broker::Gate) holds back the later ones.
//!
//! This module decides what the policy says next. [`HomeText`] describes its text, and reads it.

use std::fmt;

use bruit_broker::HomeText;
use bruit_gossip::NodeId;

pub(crate) const HOME: &str = HomeText::KEY;
/// Most former homes that fit into the policy.
const FORMER_MAX: usize = 6;

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Home {
    pub(crate) node: NodeId,
    pub(crate) term: u64,
    /// The latest term whose messages may be delivered.
    pub(crate) open: u64,
    /// The homes of the terms from that one on, without this one.
    pub(crate) former: Vec<NodeId>,
}

impl Home {
    pub(crate) const fn first(node: NodeId) -> Self {
        Self { node, term: 1, open: 1, former: Vec::new() }
    }

    pub(crate) fn parse(text: &str) -> Option<Self> {
        let text = HomeText::new(text);
        Some(Self { node: text.node()?, term: text.term()?, open: text.open()?, former: text.former()? })
    }

    /// The next term.
    pub(crate) fn passed_to(&self, node: NodeId) -> Self {
        let mut former = self.former.clone();
        if !former.contains(&self.node) && former.len() < FORMER_MAX {
            former.push(self.node);
        }
        Self { node, term: self.term.saturating_add(1), open: self.open, former }
    }

    /// The same term, now that no message before the term `oldest` is unfinished.
    pub(crate) fn opened_to(&self, oldest: u64) -> Self {
        let open = oldest.max(self.open).min(self.term);
        Self { open, former: if open < self.term { self.former.clone() } else { Vec::new() }, ..*self }
    }

    pub(crate) const fn holds_back(&self) -> bool {
        self.open < self.term
    }
}

impl fmt::Display for Home {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {}", self.node, self.term)?;
        if self.holds_back() {
            write!(f, " {} {}", HomeText::AFTER, self.open)?;
        }
        self.former.iter().try_for_each(|node| write!(f, " {node}"))
    }
}

/// A message's SequenceNumber: 20 digits that never fall, whichever node has numbered it.
pub(crate) fn sequence_number(term: u64, sequence: u64) -> String {
    format!("{term:05}{sequence:015}")
}

#[cfg(test)]
mod tests {
    use bruit_broker::{Gate, Policies, Policy};
    use bruit_wire::nsq::HeaderBlock;

    use super::*;

    /// The terms up to 4 whose messages the broker delivers.
    fn delivered(home: &Home) -> Vec<u64> {
        assert_eq!(Home::parse(&home.to_string()).as_ref(), Some(home));
        let policy = Policy { pattern: "t/sqs".into(), key: HOME.into(), value: home.to_string() };
        let gate = Policies::new([policy].into_iter()).gate("t", "sqs");
        let passes = |term: &u64| {
            let mut block = HeaderBlock::default();
            block.add_unchecked(Gate::HEADER, term.to_string().as_bytes());
            !gate.is_some_and(|gate| gate.holds_back(block.headers()))
        };
        (1..=4).filter(passes).collect()
    }

    #[test]
    fn terms_open_one_after_the_other_and_never_close_again() {
        let [a, b] = [1, 2].map(NodeId::new);
        let home = Home::first(a).passed_to(b).passed_to(a);
        assert_eq!((delivered(&home), &home.former), (vec![1], &vec![a, b]));
        assert_eq!(delivered(&home.opened_to(2)), [1, 2]);
        assert_eq!(delivered(&home.opened_to(2).opened_to(1)), [1, 2]);
        assert_eq!(home.opened_to(u64::MAX), Home { term: 3, open: 3, ..Home::first(a) });
        assert_eq!(delivered(&home.opened_to(3)), [1, 2, 3, 4]);
    }

    #[test]
    fn the_longest_home_fits_into_a_policy() {
        let home =
            (0..99_999).fold(Home::first(NodeId::new(0)), |home, node| home.passed_to(NodeId::new(node)));
        assert!("/sqs".len() + 64 + HOME.len() + home.to_string().len() <= bruit_gossip::POLICY_MAX);
    }
}

//! Which topics have a *home*, and which of their messages a channel has to hold back. Pure.
//!
//! A topic keeps one order by storing all its messages on one node, its home. Each change of home begins a new *term*. The
//! messages of earlier terms may still wait on other nodes, and an ordered channel has to deliver them first.
//!
//! `node/mesh/homes` decides who is home, and when a term opens. The broker knows nothing of nodes: it needs only the [`Gate`], and a
//! [`Clearance`](crate::Clearance) for the keys that may pass it.

use std::{collections::BTreeMap, sync::Arc};

use bruit_journal::{matches, replay::DEAD_SUFFIX};
use bruit_wire::{ChannelName, amqp, nsq::Headers};

use super::{ERRORS, EVENTS, Key, Policies, Value};

/// The key of the policy.
pub const HOME: &str = "home";
/// The policy that names the home of an SQS FIFO queue. A catalogue that 0.2.0 has stored says that nowhere else. Nodes take no
/// orders from users through it.
pub const SQS_HOME: &str = "sqs-home";
/// The header by which a FIFO queue recognises repeats.
pub const SQS_DEDUPE: &str = "aws.dedupe";
/// The header by which a FIFO queue orders its messages.
pub const SQS_GROUP: &str = "aws.group";

const EPHEMERAL_SUFFIX: &str = "#ephemeral";

/// What decides, beside the policies, whether `order` and `dedupe` give a topic a home.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct HomeRule {
    pub implied: Implied,
    /// The value of `--copies`.
    pub copies: usize,
    /// The patterns of the topics that this node's settings leave without copies.
    pub uncopied: Vec<String>,
}

/// Which of the topics that [need a home](Policies::needs_home) get one without asking for it.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Implied {
    /// None, since a member that implies no homes would go on storing its own publishes.
    #[default]
    Never,
    /// Those that have had one. A single node needs no home, and one whose mesh keeps no copies could not be replaced.
    IfKnown,
    Always,
}

/// How far the channels of a topic have got through its terms.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Gates {
    /// The current term.
    pub term: u64,
    /// The last term whose messages each channel may deliver. That is the first one for a channel that is not here.
    pub open: BTreeMap<ChannelName, u64>,
    /// The channels that have got messages of earlier terms back, each with the id of that replay.
    pub replays: BTreeMap<ChannelName, u64>,
}

/// Holds back the messages of later terms than `open`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Gate {
    pub open: u64,
    /// The replay that has closed it again. What was found out before that holds no longer.
    pub replay: Option<u64>,
}

impl Gate {
    /// The header that says in which term a message was accepted.
    pub const TERM: &str = "bruit.term";
    /// The same in a FIFO queue.
    pub const HEADER: &str = "aws.term";

    /// The header that says by how many ms a message's timestamp is too late, if its home has known that.
    pub const AHEAD: &str = "bruit.clock-ahead";

    /// Whether a header is one that a home writes.
    pub fn is_stamp(name: &str) -> bool {
        Self::is_header(name) || Self::AHEAD.eq_ignore_ascii_case(name)
    }

    /// Whether a message is of a later term. A [`Clearance`](crate::Clearance) may still let it pass.
    pub fn holds_back(self, headers: Headers<'_>) -> bool {
        Self::term_of(headers) > self.open
    }

    /// The value of [`Self::AHEAD`], or 0.
    pub fn ahead_ms(headers: Headers<'_>) -> u64 {
        headers.get(Self::AHEAD).and_then(|ms| str::from_utf8(ms).ok()?.parse().ok()).unwrap_or(0)
    }

    pub(crate) fn is_header(name: &str) -> bool {
        [Self::TERM, Self::HEADER].iter().any(|header| header.eq_ignore_ascii_case(name))
    }

    /// A message's term. Those without a header are of the first, like all from before their topic had a home.
    pub fn term_of(headers: Headers<'_>) -> u64 {
        let header = headers.iter().find(|(name, _)| Self::is_header(name));
        header.and_then(|(_, term)| str::from_utf8(term).ok()?.parse().ok()).unwrap_or(1)
    }
}

impl Policies {
    /// Whether one node stores all publishes of a topic.
    pub fn has_home(&self, topic: &str) -> bool {
        match self.home_rule.implied {
            Implied::Always => self.needs_home(topic),
            Implied::IfKnown if self.term(topic).is_some() => self.needs_home(topic),
            Implied::IfKnown | Implied::Never => self.asks_for_home(topic),
        }
    }

    /// Whether a topic has `home=one`, or is a FIFO queue.
    pub fn asks_for_home(&self, topic: &str) -> bool {
        can_have_home(topic) && (self.home_policy(topic) == Some(true) || self.is_fifo(topic))
    }

    /// Whether a topic asks for a home, or `order` or `dedupe` imply one.
    pub fn needs_home(&self, topic: &str) -> bool {
        let has_use = || self.is_ordered(topic) || self.dedupe(topic).is_some();
        self.asks_for_home(topic) || (has_use() && self.may_imply_home(topic))
    }

    /// Whether `order` or `dedupe` would give a topic a home. Without copies, nobody could take over from that.
    pub fn may_imply_home(&self, topic: &str) -> bool {
        let HomeRule { copies, uncopied, .. } = &*self.home_rule;
        let is_covered = || !uncopied.iter().any(|pattern| matches(pattern, topic));
        let is_copied = *copies > 1 && self.copies(topic, *copies).map_or_else(is_covered, |it| it > 1);
        is_copied && can_have_home(topic) && self.home_policy(topic).is_none()
    }

    fn home_policy(&self, topic: &str) -> Option<bool> {
        self.decided(topic, None, |it| if let Value::Home(is_one) = it { Some(*is_one) } else { None })
    }

    /// Whether any of these channels has an `order` that implies a home.
    pub fn orders_any(&self, topic: &str, channels: &[ChannelName]) -> bool {
        let mut names = channels.iter().map(ChannelName::as_str);
        names.any(|channel| spans_terms(channel) && self.order(topic, channel).is_some())
    }

    /// What [`with_channels`](Self::with_channels) has found for a topic.
    pub fn is_ordered(&self, topic: &str) -> bool {
        self.ordered.get(topic).is_some()
    }

    /// The same policies, for a mesh in which these topics have these channels.
    #[must_use]
    pub fn with_channels<'a>(mut self, topics: impl Iterator<Item = (&'a str, Vec<ChannelName>)>) -> Self {
        for (topic, channels) in topics {
            let is_ordered = self.orders_any(topic, &channels);
            if is_ordered != self.is_ordered(topic) {
                self.ordered.set(topic.into(), is_ordered.then_some(()));
            }
        }
        self
    }

    /// The same policies under another rule. Without one, no home is implied.
    #[must_use]
    pub fn with_home_rule(self, home_rule: Arc<HomeRule>) -> Self {
        Self { home_rule, ..self }
    }

    pub fn home_rule(&self) -> Arc<HomeRule> {
        Arc::clone(&self.home_rule)
    }

    /// Whether a topic is that of an SQS FIFO queue. Such a queue has a home without the policy `home`.
    pub fn is_fifo(&self, topic: &str) -> bool {
        self.index.naming(topic).iter().any(|(policy, value)| match value {
            Value::Dedupe(dedupe) => {
                matches!(dedupe.single_key(), Some(Key::Header(name)) if name == SQS_DEDUPE)
            }
            _ => policy.key == SQS_HOME,
        })
    }

    /// The same policies, with new gates for these topics.
    #[must_use]
    pub fn with_gates<'a>(mut self, changed: impl Iterator<Item = (&'a str, Option<Gates>)>) -> Self {
        for (topic, gates) in changed {
            self.gates.set(topic.into(), gates.map(Arc::new));
        }
        self
    }

    /// The latest term of a topic that the gates know of.
    pub fn term(&self, topic: &str) -> Option<u64> {
        Some(self.gates.get(topic)?.term)
    }

    /// The gate of a channel, until it is known to have no more messages of earlier terms.
    pub fn gate(&self, topic: &str, channel: &str) -> Option<Gate> {
        let gates = self.gates.get(topic)?;
        let replay = gates.replays.get(channel).copied();
        let open = gates.open.get(channel).copied().filter(|_| replay.is_none()).unwrap_or(1);
        (open < gates.term && spans_terms(channel) && self.has_home(topic)).then_some(Gate { open, replay })
    }
}

/// An ephemeral topic has no copies, so nobody could take over from its home. Each node writes its own events. An exclusive queue is
/// at one node anyway.
fn can_have_home(topic: &str) -> bool {
    !topic.ends_with(EPHEMERAL_SUFFIX) && topic != EVENTS && topic != ERRORS && !amqp::is_exclusive(topic)
}

/// Whether a channel can keep one order across homes. Dead letters come in the order of their deaths, and an ephemeral channel
/// has no past to wait for.
fn spans_terms(channel: &str) -> bool {
    !channel.ends_with(DEAD_SUFFIX) && !channel.ends_with(EPHEMERAL_SUFFIX)
}

#[cfg(test)]
mod tests {
    use bruit_wire::nsq::HeaderBlock;

    use super::{super::tests::policy, *};

    fn policies(texts: &[&str]) -> Policies {
        Policies::new(texts.iter().copied().map(policy))
    }

    #[test]
    fn a_topic_has_a_home_if_it_asks_for_one_or_is_a_fifo_queue() {
        let policies = policies(&[
            "* home one",
            "log* home any",
            "log1 dedupe 5m by header:aws.dedupe",
            "log2/sqs sqs-home 1 1",
            "log3 dedupe 5m by header:id",
        ]);
        let with = ["orders", "log1", "log2"];
        let without = ["logs", "log3", "replies#ephemeral", EVENTS, ERRORS];
        assert!(with.iter().all(|topic| policies.has_home(topic)));
        assert!(!without.iter().any(|topic| policies.has_home(topic)));
    }

    fn under(implied: Implied, copies: usize, texts: &[&str]) -> Policies {
        policies(texts).with_home_rule(Arc::new(HomeRule { implied, copies, uncopied: vec!["lone*".into()] }))
    }

    #[test]
    fn dedupe_implies_a_home_unless_the_topic_opts_out_or_has_no_copies() {
        let texts = ["* dedupe 5m by body", "offline home any", "single copies 1", "lone2 copies 2"];
        let policies = under(Implied::Always, 2, &texts);
        assert!(["orders", "lone2"].iter().all(|topic| policies.has_home(topic)));
        let without = ["offline", "single", "lone1", "replies#ephemeral", EVENTS];
        assert!(!without.iter().any(|topic| policies.has_home(topic)));
        assert!(!under(Implied::Always, 1, &texts).has_home("orders"));
    }

    #[test]
    fn order_implies_a_home_only_while_a_lasting_channel_has_it() {
        let with = |policies: Policies, channels: &[&str]| {
            let channels = channels.iter().map(|it| it.parse().unwrap()).collect();
            policies.with_channels([("t", channels)].into_iter())
        };
        let policies = || under(Implied::Always, 2, &["t/o* order all", "t/*.dead order all"]);
        assert!(!with(policies(), &["loose", "once#ephemeral", "loose.dead"]).has_home("t"));

        let ordered = with(policies(), &["loose", "ordered"]).with_groups([("u", Vec::new())].into_iter());
        assert!(ordered.has_home("t"));
        assert!(!with(ordered, &["loose"]).has_home("t"));
    }

    #[test]
    fn a_node_that_is_left_alone_keeps_its_homes_and_a_member_that_implies_none_suspends_them() {
        let gates = Gates { term: 2, open: BTreeMap::new(), replays: BTreeMap::new() };
        let homes = |implied| {
            let policies = under(implied, 2, &["* dedupe 5m by body", "asked home one"]);
            let policies = policies.with_gates([("known", Some(gates.clone()))].into_iter());
            ["asked", "known", "new"].map(|topic| policies.has_home(topic))
        };
        assert_eq!(homes(Implied::Never), [true, false, false]);
        assert_eq!(homes(Implied::IfKnown), [true, true, false]);
        assert_eq!(homes(Implied::Always), [true; 3]);
    }

    #[test]
    fn each_channel_has_its_own_gate_until_it_has_reached_the_current_term() {
        let open = [("slow", 2), ("quick", 3), ("replayed", 3)]
            .map(|(channel, open)| (channel.parse().unwrap(), open));
        let gates = Gates { term: 3, open: open.into(), replays: [("replayed".parse().unwrap(), 7)].into() };
        let gated = |texts| policies(texts).with_gates([("t", Some(gates.clone()))].into_iter());
        let delivered = |policies: &Policies, channel| {
            let passes = |term: &u64| {
                let mut block = HeaderBlock::default();
                block.add_unchecked(Gate::TERM, term.to_string().as_bytes());
                policies.gate("t", channel).is_none_or(|gate| Gate::term_of(block.headers()) <= gate.open)
            };
            (1..=4).filter(passes).count()
        };

        let homed = gated(&["t home one"]);
        let channels = ["replayed", "new", "slow", "quick", "slow.dead", "tail#ephemeral"];
        assert_eq!(channels.map(|channel| delivered(&homed, channel)), [1, 1, 2, 4, 4, 4]);
        assert_eq!(delivered(&gated(&[]), "slow"), 4);
    }
}

//! Which topics have a *home*, and which of their messages a channel has to hold back. Pure.
//!
//! A topic keeps one order by storing all its messages on one node, its home. Each change of home begins a new *term*. The
//! messages of earlier terms may still wait on other nodes, and an ordered channel has to deliver them first.
//!
//! `node/mesh/homes` decides who is home, and when a term opens. The broker knows nothing of nodes: it needs only the [`Gate`], and a
//! [`Clearance`](crate::Clearance) for the keys that may pass it.

use std::{collections::BTreeMap, sync::Arc};

use bruit_wire::{ChannelName, nsq::Headers};

use super::{DEAD_SUFFIX, ERRORS, EVENTS, Key, Policies, Value};

/// The key of the policy.
pub const HOME: &str = "home";
/// The policy in which 0.2.0 keeps the home of an SQS FIFO queue. Later releases keep it up to date, and take no orders from users
/// through it.
pub const SQS_HOME: &str = "sqs-home";
/// The header by which a FIFO queue recognises repeats.
pub const SQS_DEDUPE: &str = "aws.dedupe";
/// The header by which a FIFO queue orders its messages.
pub const SQS_GROUP: &str = "aws.group";

const EPHEMERAL_SUFFIX: &str = "#ephemeral";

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
    /// The same in a FIFO queue, where 0.2.0 looks for it.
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

    pub fn is_header(name: &str) -> bool {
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
    ///
    /// An ephemeral topic has no copies, so nobody could take over from its home. Each node writes its own events.
    pub fn has_home(&self, topic: &str) -> bool {
        if topic.ends_with(EPHEMERAL_SUFFIX) || topic == EVENTS || topic == ERRORS {
            return false;
        }
        let is_asked_for =
            self.decided(topic, None, |it| if let Value::Home(is_one) = it { Some(*is_one) } else { None });
        is_asked_for == Some(true) || self.is_fifo(topic)
    }

    /// Whether a topic is that of an SQS FIFO queue. Such a queue has a home without a policy that 0.2.0 would not know.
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
    ///
    /// Dead letters come in the order of their deaths, and an ephemeral channel has no past to wait for.
    pub fn gate(&self, topic: &str, channel: &str) -> Option<Gate> {
        let gates = self.gates.get(topic)?;
        let replay = gates.replays.get(channel).copied();
        let open = gates.open.get(channel).copied().filter(|_| replay.is_none()).unwrap_or(1);
        let is_exempt = channel.ends_with(DEAD_SUFFIX) || channel.ends_with(EPHEMERAL_SUFFIX);
        (open < gates.term && !is_exempt && self.has_home(topic)).then_some(Gate { open, replay })
    }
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

//! AMQP tells a consumer no id, time stamp or attempt. This decides from the body and the flag `redelivered` which message a
//! delivery is. Pure.
//!
//! That is exact for a body that was sent once. Otherwise a repeat may be taken for another message with the same body, but
//! there are never more messages than sends, and no message is taken for one that a consumer has finished while one is missing.

use std::collections::{BTreeMap, BTreeSet};

use bruit_wire::nsq::{Content, Headers, MessageView};

use crate::{
    ledger::{Id, Ledger, fingerprint},
    outside::key_of,
    plan::topic_of,
};

/// The first byte of an id that was made up here. No node's id has it.
const MARK: u8 = b'#';

#[derive(Default)]
pub(super) struct Nameless {
    /// By `topic/channel` and body.
    messages: BTreeMap<String, BTreeMap<u64, Twins>>,
    count: u64,
}

/// The messages of a channel that have one body.
#[derive(Default)]
struct Twins {
    all: Vec<Id>,
    /// Those that a consumer has given back, or held when its connection ended.
    returned: Vec<Id>,
    /// Those for which another protocol has yet to show an id.
    unnamed: Vec<Id>,
}

/// What stands in for the fields that a delivery over AMQP lacks.
pub struct Identity {
    pub id: Id,
    /// The least that it can be.
    attempts: u16,
    /// When the body was last sent, in nanoseconds since 1970.
    timestamp: i64,
}

impl Identity {
    pub fn view<'a>(&'a self, body: &'a [u8]) -> MessageView<'a> {
        let Self { id, attempts, timestamp } = self;
        MessageView { timestamp: *timestamp, attempts: *attempts, id, headers: Headers::default(), body }
    }
}

/// Whether a message was first delivered without an id, so that its time stamp is not the node's.
pub(crate) const fn is_made_up(id: &Id) -> bool {
    id[0] == MARK
}

impl Ledger {
    /// Decide which message of a `topic/channel` is about to be recorded as [delivered](Self::delivered).
    pub fn identify(&mut self, queue: &str, body: &[u8], is_redelivered: bool, now: u64) -> Identity {
        self.identify_by_key(queue, body.into(), is_redelivered, now)
    }

    /// The same for a consumer that sees headers. Equal bodies with different keys are different messages.
    pub fn identify_by_key(
        &mut self,
        queue: &str,
        content: Content<'_>,
        is_redelivered: bool,
        now: u64,
    ) -> Identity {
        let (print, key) = (fingerprint(content.body), key_of(content.headers).map(String::from_utf8_lossy));
        let id = self.repeated_id(queue, (print, key.as_deref()), is_redelivered).unwrap_or_else(|| {
            self.nameless.count += 1;
            let mut id = [MARK; 16];
            id[1..].copy_from_slice(format!("{:015}", self.nameless.count).as_bytes());
            let twins = self.twins(queue, print);
            twins.all.push(id);
            twins.unnamed.push(id);
            id
        });
        self.identify_as(queue, (id, print), is_redelivered, now)
    }

    /// The same for a delivery whose id is known, given with the fingerprint of its body.
    pub fn identify_as(
        &mut self,
        queue: &str,
        (id, print): (Id, u64),
        is_redelivered: bool,
        now: u64,
    ) -> Identity {
        self.twins(queue, print).returned.retain(|other| *other != id);

        let earlier = self.message(queue, &id).map_or(u16::from(is_redelivered), |it| it.attempts);
        let sent = self.attempts.get(topic_of(queue)).and_then(|it| it.last_sent(print)).unwrap_or(now);
        let timestamp = ((self.began.unwrap_or(0) + sent) as i64).saturating_mul(1_000_000);
        Identity { id, attempts: earlier.saturating_add(1), timestamp }
    }

    /// Record that a consumer no longer has a message which it has not finished.
    pub fn give_back(&mut self, queue: &str, id: &Id) {
        if let Some(body) = self.message(queue, id).map(|it| it.body) {
            self.twins(queue, body).returned.push(*id);
        }
    }

    /// Follow the first delivery with an id of a node. It may be of a message that has come over AMQP before.
    pub(super) fn note_named(&mut self, queue: &str, id: &Id, body: u64) {
        let is_shared = self.nameless.messages.contains_key(queue);
        if !is_shared || self.message(queue, id).is_some() {
            return;
        }
        let known = self.known(queue, body);
        if self.are_all(queue, body, known.len())
            && let Some(same) = self.twins(queue, body).unnamed.pop()
        {
            self.aliases.add(queue, id, same);
        }
    }

    fn repeated_id(
        &mut self,
        queue: &str,
        (body, key): (u64, Option<&str>),
        is_redelivered: bool,
    ) -> Option<Id> {
        // Only an audit has bodies that differ, and asks whether the flag is right.
        if !is_redelivered && self.evidence.is_none() {
            return None;
        }
        let (returned, known) = (self.twins(queue, body).returned.clone(), self.known(queue, body));
        let with_key = |id: &Id| {
            self.message(queue, id)
                .filter(|it| key.zip(it.key.as_deref()).is_none_or(|(one, other)| one == other))
        };
        let open = |id: &Id| with_key(id).filter(|it| it.finished.is_none() && !it.is_discarded);
        if let Some(id) = returned.into_iter().find(|id| is_redelivered && open(id).is_some()) {
            return Some(id);
        }
        // Several may come again while a connection that has not noticed its end still holds them.
        let longest_held =
            known.iter().filter_map(open).min_by_key(|it| it.steps.last().map(|step| step.place));
        let same = longest_held.or_else(|| known.iter().rev().find_map(with_key)).map(|it| it.id);
        same.filter(|_| self.are_all(queue, body, known.len()))
    }

    /// The messages with a body that a channel has delivered by any protocol.
    fn known(&mut self, queue: &str, body: u64) -> Vec<Id> {
        let mut known = self.twins(queue, body).all.clone();
        known.extend(BTreeSet::from_iter(self.aliases.with_body(queue, body).filter(|id| !is_made_up(id))));
        known
    }

    /// Whether a body was not sent more often than this. Dead letters reach their target without being sent.
    fn are_all(&self, queue: &str, body: u64, count: usize) -> bool {
        let Some(attempts) = self.attempts.get(topic_of(queue)) else { return false };
        let sends: usize = attempts.of(body).take(count + 1).map(|it| attempts.sends(it) as usize).sum();
        (1..=count).contains(&sends)
    }

    fn twins(&mut self, queue: &str, body: u64) -> &mut Twins {
        self.nameless.messages.entry(queue.to_owned()).or_default().entry(body).or_default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::scene::Scene;

    const BILLING: &str = "orders/billing";

    fn sent(times: usize) -> Scene {
        let mut scene = Scene::audited("");
        (0..times).for_each(|_| scene.publish("a"));
        scene
    }

    fn deliver(scene: &mut Scene, is_redelivered: bool) -> Identity {
        let identity = scene.ledger.identify(BILLING, b"a", is_redelivered, 0);
        scene.ledger.delivered(BILLING, &identity.view(b"a"), &scene.party, 0);
        identity
    }

    #[test]
    fn a_body_that_was_sent_once_is_one_message_whatever_the_flag_says() {
        let mut scene = sent(1);
        let [first, second, third] = [false, true, false].map(|flag| deliver(&mut scene, flag));
        assert!(first.id == second.id && first.id == third.id);
        assert_eq!([first.attempts, second.attempts, third.attempts], [1, 2, 3]);
        assert_eq!(deliver(&mut sent(1), true).attempts, 2);
    }

    #[test]
    fn a_body_that_was_sent_twice_is_two_messages_and_one_that_was_given_back_comes_again() {
        let mut scene = sent(2);
        let first = deliver(&mut scene, false).id;
        scene.ledger.give_back(BILLING, &first);
        assert_eq!(deliver(&mut scene, true).id, first);

        scene.ledger.finished(BILLING, &first, &scene.party, 0);
        let second = deliver(&mut scene, true).id;
        assert!(second != first && deliver(&mut scene, true).id == second);
    }

    #[test]
    fn a_message_stays_the_same_from_one_protocol_to_another() {
        for is_named_first in [false, true] {
            let mut scene = sent(1);
            for turn in 0..4 {
                if (turn % 2 == 0) == is_named_first {
                    scene.deliver(BILLING, "a");
                } else {
                    deliver(&mut scene, turn > 0);
                }
            }
            assert_eq!(Vec::from_iter(scene.ledger.messages(BILLING).map(|it| it.steps.len())), [4]);
        }
    }
}

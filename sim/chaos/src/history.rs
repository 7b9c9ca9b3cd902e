//! What has happened to each acknowledged message, for the user's check. Pure.

use std::{collections::BTreeMap, fmt};

use serde::Serialize;

use crate::{
    ledger::{Delivered, Ledger, Publish, Setback, Step},
    outside::key_of,
    report::clock,
};

/// Most messages of one line that are told of.
const MESSAGES_MAX: usize = 32;
/// A stop this soon after an ack explains why work is missing.
const AFTERMATH_MS: u64 = 1000;
/// An `OK` is late if it comes this long after the first delivery.
const LATE_OK_MS: u64 = 200;

/// One entry of a history. Programs read it, so fields may be added but not changed.
#[derive(Serialize, Default)]
pub(crate) struct Entry<'a> {
    at_ms: u64,
    event: &'static str,
    #[serde(skip_serializing_if = "Option::is_none")]
    channel: Option<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) id: Option<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    attempt: Option<u16>,
    #[serde(skip_serializing_if = "Option::is_none")]
    node: Option<&'a str>,
}

/// The fingerprint of a body, and the key that its consumer was shown.
type Identity<'a> = (u64, Option<&'a str>);

/// One try to publish a message.
#[derive(Clone, Copy)]
struct Try {
    /// Among all that were sent to its topic.
    position: usize,
    sent: u64,
    has_ok: bool,
}

/// A message of a channel, and the try that has stored it, if one is known.
struct Stored<'a> {
    channel: &'a str,
    message: &'a Delivered,
    by: Option<Try>,
}

/// The histories of one topic's messages.
pub(crate) struct Histories<'a> {
    ledger: &'a Ledger,
    /// In the order of their tries.
    stored: BTreeMap<Identity<'a>, Vec<Stored<'a>>>,
}

impl<'a> Histories<'a> {
    pub(crate) fn of(ledger: &'a Ledger, topic: &str) -> Self {
        let mut stored = BTreeMap::<_, Vec<_>>::new();
        for queue in ledger.channels_of(topic) {
            let Some((_, channel)) = queue.split_once('/') else { continue };
            let mut messages = Vec::from_iter(ledger.messages(queue));
            messages.sort_by_key(|message| (message.published, message.place()));

            // A try stores one message. SQS and AMQP may give several the time of the last, so begin there.
            let mut tries = tries(ledger, topic);
            for message in messages.into_iter().rev() {
                let identity = (message.body, message.key.as_deref());
                let own = tries.entry(identity).or_default();
                own.truncate(own.partition_point(|it| it.sent <= message.published));
                stored.entry(identity).or_default().push(Stored { channel, message, by: own.pop() });
            }
        }
        stored.values_mut().for_each(|all| all.sort_by_key(Stored::position));
        Self { ledger, stored }
    }

    /// The history of the message of a `publish` that has this `position` among the tries. If others have the same body, only
    /// its key or its try tells it apart.
    pub(crate) fn tell(
        &self,
        (publish, position): (&'a Publish, usize),
        (body, key): Identity<'_>,
        is_unique: bool,
    ) -> Vec<Entry<'a>> {
        let stored: &BTreeMap<Identity<'_>, _> = &self.stored;
        let shown = |key| stored.get(&(body, key)).map_or(&[][..], Vec::as_slice);
        let with_key = if key.is_some() { shown(key) } else { &[] };
        let mut without = shown(None);
        if !is_unique {
            without = &without[without.partition_point(|it| it.position() < Some(position))..];
            without = &without[..without.partition_point(|it| it.position() == Some(position))];
        }

        let node = Some(publish.party.node.as_str());
        let mut entries = vec![Entry { node, ..Entry::new(publish.sent, "published") }];
        let mut deliveries = Vec::new();
        for &Stored { channel, message, by } in with_key.iter().chain(without).take(MESSAGES_MAX) {
            let (channel, id) = (Some(channel), str::from_utf8(&message.id).ok());
            let other_try = by.filter(|it| it.position != position).map(Entry::of_try);
            let steps = message.steps.iter().map(Entry::of_step);
            let setbacks = message.setbacks.iter().map(Entry::of_setback);
            let own = other_try.into_iter().chain(steps).chain(setbacks);
            entries.extend(own.map(|entry| Entry { channel, id, ..entry }));
            deliveries.extend(message.steps.first().map(|step| step.at));
        }

        if deliveries
            .iter()
            .min()
            .is_some_and(|at| *at >= publish.sent && at + LATE_OK_MS <= publish.answered)
        {
            entries.push(Entry::new(publish.answered, "ok_late"));
        }

        let times = || entries.iter().map(|it| it.at_ms);
        let life = times().min().unwrap_or(0)..=times().max().unwrap_or(0) + AFTERMATH_MS;
        entries.extend(self.stops().filter(|stop| life.contains(&stop.at_ms)));
        entries.sort_by_key(|entry| entry.at_ms);
        entries
    }

    /// The stops of the program and of nodes.
    fn stops(&self) -> impl Iterator<Item = Entry<'a>> {
        let Ledger { outside, outages, .. } = self.ledger;
        let sigterms = outside.sigterms.iter().map(|at| Entry::new(*at, "sigterm"));
        let kills = outside.kills.iter().map(|at| Entry::new(*at, "program_killed"));
        let nodes =
            outages.iter().map(|it| Entry { node: Some(&it.node), ..Entry::new(it.from_ms, "node_down") });
        sigterms.chain(kills).chain(nodes)
    }
}

/// The tries at a topic, in their order. One with a key is also listed without, since a consumer may not be shown it.
fn tries<'a>(ledger: &'a Ledger, topic: &str) -> BTreeMap<Identity<'a>, Vec<Try>> {
    let mut tries = BTreeMap::<_, Vec<_>>::new();
    let Some(attempts) = ledger.attempts.get(topic) else { return tries };
    for (position, (attempt, content)) in attempts.contents().into_iter().flatten().enumerate() {
        let it = Try { position, sent: attempt.sent, has_ok: attempts.answered(attempt).is_some() };
        let key = key_of(content.headers).and_then(|key| str::from_utf8(key).ok());
        for key in key.map(Some).into_iter().chain([None]) {
            tries.entry((attempt.body, key)).or_default().push(it);
        }
    }
    tries
}

impl Stored<'_> {
    fn position(&self) -> Option<usize> {
        self.by.map(|it| it.position)
    }
}

impl<'a> Entry<'a> {
    fn new(at_ms: u64, event: &'static str) -> Self {
        Self { at_ms, event, ..Self::default() }
    }

    fn of_try(Try { sent, has_ok, .. }: Try) -> Self {
        Self::new(sent, if has_ok { "published_again" } else { "published_without_ok" })
    }

    fn of_step(Step { at, party, attempt, .. }: &'a Step) -> Self {
        let event = if attempt.is_some() { "delivered" } else { "finished" };
        Self { attempt: *attempt, node: Some(&party.node), ..Self::new(*at, event) }
    }

    fn of_setback((at, setback): &(u64, Setback)) -> Self {
        let event = match setback {
            Setback::LostAck => "ack_lost",
            Setback::Failed { .. } => "failed",
            Setback::Rejected(_) => "rejected",
            Setback::Returned { .. } => "returned",
        };
        Self::new(*at, event)
    }
}

impl fmt::Display for Entry<'_> {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "{}.{:03}  {}", clock(self.at_ms), self.at_ms % 1000, self.event)?;
        if let Some((channel, id)) = self.channel.zip(self.id) {
            write!(out, ": {id} in {channel}")?;
        } else if let Some(node) = self.node {
            write!(out, ": {node}")?;
        }
        self.attempt.map_or(Ok(()), |attempt| write!(out, ", attempt {attempt}"))
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use bruit_wire::nsq::{Headers, MessageView};

    use super::*;
    use crate::{
        ledger::{Party, fingerprint},
        plan::{Mode, Plan},
    };

    /// One body is sent at 10 and 20 ms, with these `OK`s, and stored twice. Return the history of each `OK`.
    fn histories(oks: [bool; 2], stamps_ms: [i64; 2]) -> Vec<String> {
        let plan = Plan::parse("", "plan".as_ref(), Mode::Real { nodes: 3, has_program: true }).unwrap();
        let party = Arc::new(Party { client: String::new(), node: "n1".to_owned() });
        let mut ledger = Ledger::default();
        ledger.began = Some(0);
        for (sent, has_ok) in [10, 20].into_iter().zip(oks) {
            let bodies = vec![ledger.attempts_at(&plan, "t").add(b"x"[..].into(), None, sent, 0)];
            let publish = Publish { party: Arc::clone(&party), sent, answered: sent + 1, defer: 0, bodies };
            if has_ok {
                ledger.acknowledge("t".to_owned(), publish);
            }
        }
        for (id, stamp_ms) in [[b'a'; 16], [b'b'; 16]].iter().zip(stamps_ms) {
            let (timestamp, headers) = (stamp_ms * 1_000_000, Headers::default());
            ledger.delivered(
                "t/c",
                &MessageView { timestamp, attempts: 1, id, headers, body: b"x" },
                &party,
                30,
            );
        }

        let (all, publishes) = (Histories::of(&ledger, "t"), ledger.publishes("t"));
        let tell = |publish| {
            let &Publish { sent, .. } = publish;
            let position = usize::from(sent == 20);
            let entries = all.tell((publish, position), (fingerprint(b"x"), None), publishes.len() == 1);
            let words = |it: &Entry<'_>| {
                format!("{} {} {:.1}", it.at_ms, it.event, it.id.unwrap_or_default()).trim_end().to_owned()
            };
            Vec::from_iter(entries.iter().map(words)).join(", ")
        };
        publishes.iter().map(tell).collect()
    }

    #[test]
    fn each_id_comes_with_its_own_publish_even_if_it_bears_the_time_of_a_later_one() {
        for stamps_ms in [[10, 20], [20, 20]] {
            assert_eq!(
                histories([false, true], stamps_ms),
                ["10 published_without_ok a, 20 published, 30 delivered a, 30 delivered b"]
            );
            assert_eq!(
                histories([true, true], stamps_ms),
                ["10 published, 30 delivered a", "20 published, 30 delivered b"]
            );
        }
    }
}

//! What has happened to each acknowledged message, for the user's check. Pure.

use std::{collections::BTreeMap, fmt};

use serde::Serialize;

use crate::{
    ledger::{Delivered, Ledger, Publish, Setback, Step},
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

/// The histories of one topic's messages.
pub(crate) struct Histories<'a> {
    ledger: &'a Ledger,
    /// Each comes with its channel. They are in the order in which they were stored.
    delivered: BTreeMap<Identity<'a>, Vec<(&'a str, &'a Delivered)>>,
}

impl<'a> Histories<'a> {
    pub(crate) fn of(ledger: &'a Ledger, topic: &str) -> Self {
        let mut delivered = BTreeMap::<_, Vec<_>>::new();
        for queue in ledger.channels.keys() {
            let Some((_, channel)) = queue.split_once('/').filter(|(it, _)| *it == topic) else { continue };
            for message in ledger.messages(queue) {
                delivered.entry((message.body, message.key.as_deref())).or_default().push((channel, message));
            }
        }
        delivered.values_mut().for_each(|all| all.sort_by_key(|(_, message)| message.published));
        Self { ledger, delivered }
    }

    /// The history of a message of this `publish`. If others have the same body, only its key or its time tells it apart.
    pub(crate) fn tell(
        &self,
        publish: &'a Publish,
        (body, key): Identity<'_>,
        is_unique: bool,
    ) -> Vec<Entry<'a>> {
        let delivered: &BTreeMap<Identity<'_>, _> = &self.delivered;
        let shown = |key| delivered.get(&(body, key)).map_or(&[][..], Vec::as_slice);
        let with_key = if key.is_some() { shown(key) } else { &[] };
        let mut without = shown(None);
        if !is_unique {
            without = &without[without.partition_point(|(_, it)| it.published < publish.sent)..];
            without = &without[..without.partition_point(|(_, it)| it.published <= publish.answered)];
        }

        let node = Some(publish.party.node.as_str());
        let mut entries = vec![Entry { node, ..Entry::new(publish.sent, "published") }];
        for &(channel, message) in with_key.iter().chain(without).take(MESSAGES_MAX) {
            let (channel, id) = (Some(channel), str::from_utf8(&message.id).ok());
            let steps = message.steps.iter().map(Entry::of_step);
            let setbacks = message.setbacks.iter().map(Entry::of_setback);
            entries.extend(steps.chain(setbacks).map(|entry| Entry { channel, id, ..entry }));
        }

        let delivered = entries.iter().skip(1).map(|it| it.at_ms).min();
        if delivered
            .is_some_and(|at| (publish.sent + LATE_OK_MS..=publish.answered).contains(&(at + LATE_OK_MS)))
        {
            entries.push(Entry::new(publish.answered, "ok_late"));
        }

        let last = entries.iter().map(|it| it.at_ms).max().unwrap_or(0);
        let life = delivered.unwrap_or(u64::MAX).min(publish.sent)..=last + AFTERMATH_MS;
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

impl<'a> Entry<'a> {
    fn new(at_ms: u64, event: &'static str) -> Self {
        Self { at_ms, event, ..Self::default() }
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

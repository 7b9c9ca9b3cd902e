//! What a publish waits for, and how it ends.

use std::{
    future::poll_fn,
    pin::Pin,
    task::{Context, Poll, ready},
};

use bruit_broker::{Broker, Ticket};
use bruit_homes::{Forwarded, Place, Stored};
use bruit_journal::admission::Refused;
use bruit_wire::refusal::Code;
use tokio::sync::oneshot;

use super::handover::Outcome;

/// What has become of a publish.
#[derive(Debug, Default)]
pub struct Accepted {
    /// Where its own topic has each message, if the [kind](super::PublishKind) asks for that. Empty if that topic only routes.
    pub places: Vec<Place>,
    /// How many nodes have them, if that is fewer than wanted.
    pub too_few_copies: Option<usize>,
    /// How many other topics store any of them, if its own is routed.
    pub targets: Option<usize>,
    /// The places in the publish of the messages that no topic has taken.
    pub unrouted: Vec<usize>,
}

/// A publish that is on its way. It goes on if this is dropped.
#[derive(Debug, Default)]
pub struct Pending {
    /// The commits of this node that it waits for.
    pub tickets: Vec<Ticket>,
    /// What else it waits for, with the bytes that it holds in memory until then.
    pub forwarded: Option<(Forwarded, usize)>,
    /// The responses of the nodes with exclusive queues, and the same bytes for those.
    pub(super) handed: Vec<oneshot::Receiver<Outcome>>,
    pub(super) handed_bytes: usize,
    /// The refusal of an exclusive queue. It does not keep the others from storing their parts.
    pub(super) refused: Option<Refused>,
    /// Whether it fails if any message is unrouted.
    pub(super) needs_taker: bool,
    pub(super) published: Accepted,
    pub(super) has_one_target: bool,
    pub(super) is_stored: bool,
}

impl Pending {
    /// About how much memory it holds until it has ended.
    pub fn bytes(&self) -> usize {
        self.forwarded.as_ref().map_or(0, |(_, bytes)| *bytes) + self.handed_bytes
    }

    /// Whether its routes lead to one topic, exclusive queues aside. Those get their parts whatever the others say.
    pub const fn has_one_target(&self) -> bool {
        self.has_one_target
    }

    /// Whether every topic has its part, but for an exclusive queue that has refused it.
    pub const fn is_stored(&self) -> bool {
        self.is_stored
    }

    /// Whether its outcome follows from its `tickets` and what is `forwarded` alone.
    pub(super) const fn is_plain(&self) -> bool {
        self.handed.is_empty() && self.refused.is_none() && !self.needs_taker
    }

    pub(super) fn note_taken(&mut self, outcome: Outcome) {
        match outcome {
            Ok(taken) => self.published.unrouted.retain(|place| !taken.contains(place)),
            Err(why) => self.refused = Some(why),
        }
    }

    /// Wait until the messages are as durable as their topics promise.
    pub(crate) async fn durable(mut self, broker: &Broker) -> Result<Accepted, Refused> {
        for ticket in &self.tickets {
            broker.settled(*ticket).await?;
        }
        poll_fn(|cx| self.poll(cx, broker)).await
    }

    /// The same for a publish of a [`Pipeline`](super::Pipeline), whose signal the caller has registered.
    pub fn poll(&mut self, cx: &mut Context<'_>, broker: &Broker) -> Poll<Result<Accepted, Refused>> {
        let commits = broker.commits();
        while let Some(ticket) = self.tickets.last().copied() {
            if !commits.settled().covers(ticket) {
                return Poll::Pending;
            }
            commits.outcome(ticket)?;
            self.published.note_copies(commits.too_few_copies(ticket));
            self.tickets.pop();
        }

        if let Some((response, _)) = &mut self.forwarded {
            let stored = ready!(Pin::new(response).poll(cx))?;
            self.forwarded = None;
            self.published.places.extend(stored.places);
            self.published.note_copies(stored.too_few_copies);
        }
        while let Some(response) = self.handed.last_mut() {
            let outcome = ready!(Pin::new(response).poll(cx));
            self.handed.pop();
            self.note_taken(outcome.unwrap_or(Err(Refused::Exiting)));
        }

        self.is_stored = true;
        Poll::Ready(match self.refused.take() {
            Some(why) => Err(why),
            None if self.needs_taker && !self.published.unrouted.is_empty() => Err(Refused::coded(
                Code::NotFound.into(),
                "this exclusive queue has gone with its AMQP connection, or its node does not respond",
            )),
            None => Ok(std::mem::take(&mut self.published)),
        })
    }
}

impl Accepted {
    /// The part with the fewest copies counts.
    pub(super) fn note_copies(&mut self, too_few: Option<usize>) {
        self.too_few_copies = self.too_few_copies.into_iter().chain(too_few).min();
    }
}

impl From<Accepted> for Stored {
    fn from(Accepted { places, too_few_copies, .. }: Accepted) -> Self {
        Self { places, too_few_copies }
    }
}

//! Methods that releases have offered, and that the node no longer calls.

use std::{io, sync::Arc, time::Duration};

use bruit_journal::{admission::Refused, ranges::RangeSet};
use bruit_wire::{MessageId, nsq::Content};

use super::{
    Topic,
    stager::{Admit, Numbered, Staging},
    terms::{KeyScan, Search},
};
use crate::{clock::millis, log::commits::Ticket};

impl Topic {
    /// See [`check_open_for`](Self::check_open_for).
    pub fn check_open(&self) -> Result<(), Refused> {
        self.check_open_for(Admit::Client)
    }

    /// See [`stage`](Self::stage).
    pub fn publish_numbered(
        self: &Arc<Self>,
        messages: &[(Content<'_>, Duration)],
    ) -> Result<(Vec<Ticket>, Vec<Numbered>), Refused> {
        let timestamp = self.shared().clock.timestamp();
        self.stage(
            messages.iter().copied(),
            Staging {
                timestamp,
                admit: Admit::Client,
                charge: crate::quotas::Charge::Publish,
                is_unit: false,
                signal: None,
            },
        )
    }

    /// Like [`publish_numbered`](Self::publish_numbered), with the sequence numbers alone.
    pub fn publish_each(
        self: &Arc<Self>,
        messages: &[(Content<'_>, Duration)],
    ) -> Result<(Vec<Ticket>, Vec<u64>), Refused> {
        let (tickets, numbered) = self.publish_numbered(messages)?;
        Ok((tickets, numbered.iter().map(|it| it.sequence).collect()))
    }

    /// Publish one message. A repeat has no id.
    pub fn publish_one(
        self: &Arc<Self>,
        content: Content<'_>,
        delay: Duration,
    ) -> Result<(Ticket, Option<MessageId>), Refused> {
        let due = self.due(millis(delay))?;
        let mut stager = self.stager(self.shared().clock.timestamp())?;
        let Numbered { sequence, is_repeat } = stager.push_numbered(due, content);
        Ok((stager.finish(None), (!is_repeat).then(|| MessageId::new(self.shared().node, sequence))))
    }

    /// The oldest term of a [`clearance`](Self::clearance), if any message holds others up.
    pub async fn oldest_term(&self, channel: &str, unfinished: &RangeSet) -> io::Result<Option<u64>> {
        let search =
            Search { order: self.shared().policies().order(self.name().as_str(), channel), keys_before: 0 };
        let mut budget = 16 << 20;
        let clearance = self.clearance(unfinished, &search, &mut KeyScan::default(), &mut budget).await?;
        Ok(Some(clearance.oldest()).filter(|term| *term < u64::MAX))
    }
}

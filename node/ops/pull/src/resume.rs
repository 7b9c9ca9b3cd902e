//! Lets the worker of an `#ephemeral` channel outlive its consumer here, and end it.
//!
//! Such a worker carries a [`Progress`] from pull to pull. A node without a consumer for the channel subscribes from there. It also
//! says which gaps the worker has heard of, so a response that is lost hides none.

use std::{fmt, str::FromStr, sync::Arc};

use bruit_journal::admission::Refused;
use bruit_relay::Bookmark;

use crate::{PullError, Pulls, Queue, Via, consumer::PullConsumer};

/// Of how many consumers a worker remembers the gaps. Behind a load balancer, it uses several in turn.
const CONSUMERS_MAX: usize = 16;

/// What workers know as a bookmark. As text it is `new`, or `CONSUMER-MISSED.CONSUMER-MISSED.~BOOKMARK`.
#[derive(Clone, Default)]
pub struct Progress {
    bookmark: Option<Bookmark>,
    /// The latest comes first.
    told: Vec<Gaps>,
}

/// How many messages a consumer has missed so far.
#[derive(Clone, Copy)]
struct Gaps {
    consumer: u64,
    missed: u64,
}

#[derive(Debug, thiserror::Error)]
#[error("the bookmark is damaged: send it as /pull gave it, or `new` to begin here")]
pub struct InvalidProgress;

/// A subscription that stands, for the length of one pull.
pub struct Resumed {
    consumer: Arc<PullConsumer>,
    progress: Progress,
}

impl Pulls {
    /// Subscribe to an ephemeral channel where its worker has got to, unless this node has a consumer of it.
    ///
    /// # Errors
    /// This node cannot consume the channel now.
    pub fn resume(self: &Arc<Self>, queue: &Queue, progress: Progress) -> Result<Resumed, PullError> {
        debug_assert!(queue.channel.is_ephemeral(), "others have to be established first");
        let key = (queue.clone(), Via::Pull);
        let (consumer, _) = self.with_consumer(key, progress.bookmark.as_ref(), PullConsumer::renewed)?;
        Ok(Resumed { consumer, progress })
    }

    /// Have a channel's consumer leave now, unless it has requests or leases. Return whether none is left.
    pub fn unsubscribe(&self, queue: &Queue) -> bool {
        self.consumer(queue, Via::Pull).is_none_or(|consumer| consumer.leave_if_idle())
    }
}

impl Resumed {
    /// Whether the worker has yet to get a bookmark.
    pub const fn is_new(&self) -> bool {
        self.progress.bookmark.is_none()
    }

    /// The worker's progress by now, and how many more messages it has missed.
    ///
    /// `deletion` identifies the topic's last one, if it had any. That took the channel and its count along, so it counts as one
    /// missed message.
    ///
    /// # Errors
    /// The consumer has left before it could give a first bookmark.
    pub fn advance(self, deletion: Option<u64>) -> Result<(Progress, u64), PullError> {
        let is_new = self.is_new();
        let Self { consumer, mut progress } = self;
        progress.bookmark = Some(consumer.bookmark().or(progress.bookmark).ok_or(Refused::Exiting)?);
        let missed = progress.tell(Gaps { consumer: consumer.id(), missed: consumer.missed() });
        let deleted = deletion.map_or(0, |id| progress.tell(Gaps { consumer: id, missed: 1 }));
        Ok((progress, missed + if is_new { 0 } else { deleted }))
    }
}

impl Progress {
    /// Return how many of these missed messages are news.
    fn tell(&mut self, gaps: Gaps) -> u64 {
        let known = self.told.iter().find(|it| it.consumer == gaps.consumer).map_or(0, |it| it.missed);
        if gaps.missed > known {
            self.told.retain(|it| it.consumer != gaps.consumer);
            self.told.insert(0, gaps);
            self.told.truncate(CONSUMERS_MAX);
        }
        gaps.missed.saturating_sub(known)
    }
}

impl FromStr for Progress {
    type Err = InvalidProgress;

    fn from_str(text: &str) -> Result<Self, InvalidProgress> {
        if text == "new" {
            return Ok(Self::default());
        }
        let gaps = |text: &str| {
            let (consumer, missed) = text.split_once('-')?;
            Some(Gaps { consumer: u64::from_str_radix(consumer, 16).ok()?, missed: missed.parse().ok()? })
        };
        let (told, bookmark) = text.split_once('~').ok_or(InvalidProgress)?;
        let told: Option<_> = told.split_terminator('.').take(CONSUMERS_MAX).map(gaps).collect();
        let bookmark = bookmark.parse().map_err(|_| InvalidProgress)?;
        Ok(Self { bookmark: Some(bookmark), told: told.ok_or(InvalidProgress)? })
    }
}

impl fmt::Display for Progress {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Some(bookmark) = &self.bookmark else { return f.write_str("new") };
        self.told.iter().try_for_each(|gaps| write!(f, "{:x}-{}.", gaps.consumer, gaps.missed))?;
        write!(f, "~{bookmark}")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_worker_that_alternates_between_nodes_hears_of_each_gap_once() {
        let mut progress = Progress::default();
        let pulls = [(1, 5), (2, 0), (1, 5), (2, 3), (1, 7), (2, 3)];
        assert_eq!(
            pulls.map(|(consumer, missed)| progress.tell(Gaps { consumer, missed })),
            [5, 0, 0, 3, 2, 0]
        );
    }
}

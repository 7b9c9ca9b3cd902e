//! Where pushers get their messages: from this node, or in a sidecar from the nodes of its mesh.

use std::{convert::Infallible, future::pending, sync::Arc, time::Duration};

use bruit_broker::Broker;
use bruit_cluster::MeshHandle;
use bruit_config::PushDeclaration;
use bruit_delivery::queue::leases::Outcome;
use bruit_env::BoxFut;
use bruit_gossip::Name;
use bruit_policy::Backoff;
use bruit_pull::{Answer, Fate, Leased, Pull, Pulls, Queue, Receipt, Via};
use bruit_wire::{ChannelName, TopicName};

/// A lease is this much longer than its request may take, in ms, so that the answer still counts.
pub(crate) const LEASE_MARGIN: u32 = 5_000;

/// What pushing needs of a mesh.
pub trait Source: Send + Sync + 'static {
    /// Take messages of a channel, and create it if it is missing. Safe to cancel. The error is for the log.
    fn pull<'a>(&'a self, queue: &'a Queue, wanted: Wanted) -> BoxFut<'a, Result<Pulled, String>>;

    /// The same, with a typed error. If the channel was deleted after `known`, this neither takes anything nor creates it.
    fn take<'a>(
        &'a self,
        queue: &'a Queue,
        wanted: Wanted,
        _known: Option<LastDeletion>,
    ) -> BoxFut<'a, Result<Pulled, SourceError>> {
        Box::pin(async move { self.pull(queue, wanted).await.map_err(SourceError::Failed) })
    }

    /// Answer for messages. `error` is kept beside those that become dead letters. Return those for which that has to be repeated.
    fn answer<'a>(
        &'a self,
        queue: &'a Queue,
        receipts: &'a [Receipt],
        outcome: Outcome,
        error: Option<&'a str>,
    ) -> BoxFut<'a, Vec<Receipt>>;

    /// Keep a channel from counting as unused while its pusher takes no messages, for as long as this is polled.
    fn attend<'a>(&'a self, _queue: &'a Queue) -> BoxFut<'a, Infallible> {
        Box::pin(pending())
    }

    /// Whether a message is still this consumer's.
    fn holds(&self, queue: &Queue, receipt: &Receipt) -> bool;

    /// Whether other nodes deliver its messages now, so that each push from here would be a second one.
    fn has_retired(&self) -> bool {
        false
    }

    fn terms(&self, queue: &Queue) -> Terms;

    /// Whether a topic exists.
    fn knows<'a>(&'a self, topic: &'a TopicName) -> BoxFut<'a, bool>;

    /// The topics in which some of the `channels` could be consumed, once they may differ from those with the number `seen`.
    /// Return their number too.
    fn topics<'a>(
        &'a self,
        channels: &'a [ChannelName],
        seen: Option<u64>,
    ) -> BoxFut<'a, (u64, Vec<TopicName>)>;

    /// Note that the bytes which wait for applications have changed from one figure to another.
    fn track_output(&self, _before: usize, _after: usize) {}
}

/// Does what `/declare` does.
pub trait Declare: Send + Sync + 'static {
    /// Safe to cancel, and to repeat.
    fn declare<'a>(
        &'a self,
        queue: &'a Queue,
        declaration: &'a PushDeclaration,
    ) -> BoxFut<'a, Result<(), SourceError>>;
}

/// Why a pull or a declaration has done nothing. The texts are for the log.
#[derive(Debug, derive_more::Display)]
pub enum SourceError {
    /// The channel has lost its defaults.
    #[display("it was deleted")]
    Deleted(LastDeletion),
    /// The mesh will say the same until somebody changes a permission or a setting.
    Refused(String),
    Failed(String),
}

/// Orders the deletions of a channel, and prints as `Bruit-Last-Deletion` takes it. The default stands for none.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, derive_more::Display)]
#[display("{_0:x}")]
pub struct LastDeletion(u64);

impl LastDeletion {
    pub fn parse(text: &str) -> Option<Self> {
        u64::from_str_radix(text, 16).ok().map(Self)
    }
}

/// How many messages a pusher has room for, and how long it waits for the first.
#[derive(Debug, Clone, Copy)]
pub struct Wanted {
    pub messages: u64,
    pub wait: Duration,
}

#[derive(Debug, Default)]
pub struct Pulled {
    pub leased: Vec<Leased>,
    /// How long the request for each may take, in ms.
    pub time_limit: u32,
}

/// What the policies and limits say about a channel.
#[derive(Debug, Clone, Copy)]
pub struct Terms {
    /// How long a request may take, in ms.
    pub time_limit: u32,
    pub backoff: Option<Backoff>,
    /// `--max-req-timeout`.
    pub longest_delay: Duration,
    /// Whether it has the policies `order` and `concurrency`.
    pub is_ordered: bool,
    pub has_concurrency: bool,
}

/// Roughly the most bytes in one pull.
const PULL_BYTES: usize = 1 << 20;

/// The node that the pushers run in.
pub(crate) struct OwnNode {
    pub(crate) broker: Arc<Broker>,
    pub(crate) mesh: MeshHandle,
    pub(crate) pulls: Arc<Pulls>,
    pub(crate) longest_delay: Duration,
}

impl Source for OwnNode {
    fn pull<'a>(
        &'a self,
        queue: &'a Queue,
        Wanted { messages, wait }: Wanted,
    ) -> BoxFut<'a, Result<Pulled, String>> {
        Box::pin(async move {
            let time_limit = self.pulls.lease(queue);
            let pull = Pull {
                messages,
                bytes: PULL_BYTES,
                wait,
                lease: time_limit + LEASE_MARGIN,
                whole_keys: false,
            };
            let leased = self.pulls.pull(queue, Via::Push, pull).await.map_err(|why| why.to_string())?;
            Ok(Pulled { leased, time_limit })
        })
    }

    fn take<'a>(
        &'a self,
        queue: &'a Queue,
        wanted: Wanted,
        known: Option<LastDeletion>,
    ) -> BoxFut<'a, Result<Pulled, SourceError>> {
        Box::pin(async move {
            if let Some(known) = known {
                // The deletion that has ended the last pull may not be in the view yet.
                let view = self.mesh.current_view().await;
                let last = view.last_deletion(&Name::channel(queue.topic.clone(), queue.channel.clone()));
                if let Some(last) = LastDeletion::parse(&last.to_string()).filter(|last| *last > known) {
                    return Err(SourceError::Deleted(last));
                }
            }
            self.pull(queue, wanted).await.map_err(SourceError::Failed)
        })
    }

    fn answer<'a>(
        &'a self,
        queue: &'a Queue,
        receipts: &'a [Receipt],
        outcome: Outcome,
        error: Option<&'a str>,
    ) -> BoxFut<'a, Vec<Receipt>> {
        Box::pin(async move {
            let fates = self.pulls.answer(Answer::new(queue, Via::Push, outcome), receipts).await.fates;
            let with_fates = || receipts.iter().zip(&fates);
            if let Some(error) = error {
                for (receipt, _) in with_fates().filter(|(_, fate)| **fate == Fate::Done) {
                    self.pulls.errors.record(
                        queue,
                        receipt,
                        matches!(outcome, Outcome::Reject { .. }),
                        error,
                    );
                }
            }
            with_fates().filter(|(_, fate)| !fate.is_final()).map(|(receipt, _)| *receipt).collect()
        })
    }

    fn holds(&self, queue: &Queue, receipt: &Receipt) -> bool {
        self.pulls.holds(queue, Via::Push, receipt)
    }

    fn has_retired(&self) -> bool {
        self.broker.intake().is_draining() && self.mesh.members().has_left()
    }

    fn terms(&self, queue: &Queue) -> Terms {
        let policies = self.broker.policies();
        let (topic, channel) = (queue.topic.as_str(), queue.channel.as_str());
        Terms {
            time_limit: self.pulls.lease(queue),
            backoff: policies.backoff(topic, channel),
            longest_delay: self.longest_delay,
            is_ordered: policies.order(topic, channel).is_some(),
            has_concurrency: policies.throttle(topic, channel).is_some_and(|it| it.concurrency.is_some()),
        }
    }

    fn knows<'a>(&'a self, topic: &'a TopicName) -> BoxFut<'a, bool> {
        Box::pin(async move {
            self.broker.topic(topic.as_str()).is_some()
                || self.mesh.current_view().await.knows(topic.as_str())
        })
    }

    fn topics<'a>(&'a self, _: &'a [ChannelName], seen: Option<u64>) -> BoxFut<'a, (u64, Vec<TopicName>)> {
        Box::pin(async move {
            if let Some(seen) = seen {
                self.mesh.view_after(seen).await;
            }
            // Read the count before the view, so that no newer view is missed.
            (self.mesh.views_shown(), self.mesh.view().topics())
        })
    }

    fn track_output(&self, before: usize, after: usize) {
        self.broker.connections().track_output(before, after);
    }
}

//! What all of a node's connections share, and what they do in the mesh.
//!
//! | job | modules |
//! |---|---|
//! | names that the whole mesh has | [`lookup`] finds them, [`queues`], [`exchanges`], [`bindings`] and [`unbinding`] change them, [`former_exchanges`] clears up, and [`census`] counts |
//! | exclusive queues | [`exclusive`] has this node's, [`claims`] keeps their names unique, and [`interests`] brings them their exchanges' messages |
//! | other nodes | [`peers`] asks them, and [`calls`] answers |

pub(crate) mod bindings;
pub(crate) mod calls;
pub(crate) mod census;
pub(crate) mod claims;
pub(crate) mod exchanges;
pub(crate) mod exclusive;
pub(crate) mod former_exchanges;
pub(crate) mod interests;
pub(crate) mod lookup;
pub(crate) mod peers;
pub(crate) mod queues;
pub(crate) mod unbinding;

use std::sync::{
    Arc,
    atomic::{AtomicU64, AtomicUsize, Ordering::Relaxed},
};

use bruit_cluster::{
    ask::NodeName,
    policies::{Setting, Unset},
};
use bruit_env::{
    LogThrottle,
    exit::{self, Exit, Exiting},
};
use bruit_journal::admission::Refused;
use bruit_layers::TlsAcceptor;
use bruit_parts::NodeParts;
use bruit_policy::Policy;
use bruit_queues::{Author, Error, Queues, Source};
use bruit_wire::{Capability, TopicName, human::grouped};
use tokio::sync::{Mutex, MutexGuard};

use self::{
    census::{Closing, Consumers},
    claims::Claims,
    exclusive::ExclusiveQueues,
    interests::Interests,
    lookup::Lookups,
    peers::Starts,
};
use crate::{
    codec::{Code, Exception, Result},
    name::queue_in,
};

/// Most channels, consumers, and bindings of exclusive queues on a node.
const EACH_MAX: usize = 100_000;
/// How many names can be changed at a node at the same time, at best.
const TURNS: usize = 64;

pub(crate) struct Server {
    pub(crate) queues: Arc<Queues>,
    pub(crate) acceptor: Option<Arc<TlsAcceptor>>,
    pub(crate) stop: Exit,
    pub(crate) stopping: Exiting,

    pub(crate) connections: Budget,
    pub(crate) channels: Budget,
    pub(crate) subscriptions: Budget,
    pub(crate) links: Budget,
    exclusive_queues: Budget,

    pub(crate) consumers: Consumers,
    closing: Closing,
    pub(crate) exclusive: ExclusiveQueues,
    pub(crate) claims: Claims,
    pub(crate) interests: Interests,
    pub(crate) lookups: Lookups,
    pub(crate) starts: Starts,

    pub(crate) failures: LogThrottle,
    unheard: LogThrottle,
    numbers: AtomicU64,
    turns: [Mutex<()>; TURNS],
}

/// Counts things of one kind, up to a limit.
pub(crate) struct Budget {
    what: &'static str,
    most: usize,
    used: Arc<AtomicUsize>,
}

/// One of them. Dropping it makes room for another.
pub(crate) struct Counted(Arc<AtomicUsize>);

impl Budget {
    fn new(what: &'static str, most: usize) -> Self {
        Self { what, most, used: Arc::default() }
    }

    pub(crate) fn take(&self) -> Result<Counted> {
        let counted = Counted(Arc::clone(&self.used));
        if self.used.fetch_add(1, Relaxed) < self.most {
            return Ok(counted);
        }
        let why = format!(
            "this node has {} {} already: close some, or use another node",
            grouped(self.most as f64),
            self.what
        );
        Err(Code::PreconditionFailed.because(why))
    }

    pub(crate) fn count(&self) -> usize {
        self.used.load(Relaxed)
    }
}

impl Drop for Counted {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Relaxed);
    }
}

impl Server {
    pub(crate) fn new(queues: Arc<Queues>, acceptor: Option<Arc<TlsAcceptor>>) -> Self {
        let (stop, stopping) = exit::channel();
        // Any token may make them, and must not use up the node's topics.
        let exclusive_max = queues.node().config.limits.max_topics.div_ceil(2);
        Self {
            exclusive_queues: Budget::new("exclusive queues", exclusive_max),
            queues,
            acceptor,
            stop,
            stopping,
            // The port has a limit of its own.
            connections: Budget::new("connections", usize::MAX),
            channels: Budget::new("AMQP channels", EACH_MAX),
            subscriptions: Budget::new("AMQP consumers", EACH_MAX),
            links: Budget::new("bindings of exclusive queues", EACH_MAX),
            consumers: Consumers::default(),
            closing: Closing::default(),
            exclusive: ExclusiveQueues::default(),
            claims: Claims::default(),
            interests: Interests::default(),
            lookups: Lookups::default(),
            starts: Starts::default(),
            failures: LogThrottle::default(),
            unheard: LogThrottle::default(),
            numbers: AtomicU64::new(1),
            turns: std::array::from_fn(|_| Mutex::default()),
        }
    }

    pub(crate) fn node(&self) -> &NodeParts {
        self.queues.node()
    }

    /// A number that nothing else at this node has had since its start.
    pub(crate) fn number(&self) -> u64 {
        self.numbers.fetch_add(1, Relaxed)
    }

    pub(crate) fn random(&self) -> u128 {
        u128::from_le_bytes(self.node().env.random())
    }

    /// Why clients have to go to another node, if they have to.
    pub(crate) fn why_leaving(&self) -> Option<&'static str> {
        if self.stopping.is_told() {
            return Some("this node is stopping: connect again");
        }
        self.node()
            .broker
            .intake()
            .is_draining()
            .then_some("this node is being drained: connect to another one")
    }

    /// Wait until no other connection of this node changes a name. Nobody may hold two turns.
    pub(crate) async fn turn(&self, topic: &TopicName) -> MutexGuard<'_, ()> {
        let hash = topic
            .as_str()
            .bytes()
            .fold(0_usize, |hash, byte| hash.wrapping_mul(31).wrapping_add(byte.into()));
        self.turns[hash % TURNS].lock().await
    }

    /// Fail while a member would ignore what AMQP declares.
    pub(crate) fn check_members(&self) -> Result {
        let view = self.node().mesh.view();
        match view.members().iter().find(|it| view.lacks(it.peer.id, Capability::Amqp)).map(NodeName::of) {
            Some(host) => Err(Code::PreconditionFailed.because(format!(
                "{host} runs a release without AMQP: upgrade it, or forget it if it is gone"
            ))),
            None => Ok(()),
        }
    }

    /// Have a name that a client declares again, and its policies, outlive a deletion that this node has not heard of.
    pub(crate) async fn renew(&self, name: &bruit_gossip::Name, policies: &[Policy]) {
        self.queues.confirm(name).await;
        let names = Vec::from_iter(policies.iter().map(|it| (it.pattern.as_str(), it.key.as_str())));
        self.node().mesh.policies().renew_policies(&names).await;
    }

    /// Set and unset policies of a queue or exchange, and wait until the live nodes follow. The audit log says what the client `did`.
    pub(crate) async fn change_policies(
        &self,
        topic: &TopicName,
        settings: &[Setting],
        did: &str,
        author: &Author,
    ) -> Result {
        // A member that is cut off may set the same again, and must then win, even if nobody has missed it yet.
        let unset = if self.may_be_behind() { Unset::Retracted } else { Unset::RetractedAndForgotten };
        let source = Source::Attributes { queue: &queue_in(topic), did, unset };
        match self.queues.change_policies(settings, source, author).await.map_err(failure)?.is_saved {
            true => Ok(()),
            false => Err(Code::ResourceError
                .because("the change is not saved on this node yet: check its disk, and try again")),
        }
    }
}

/// What a client is told of an operation that has failed.
pub(crate) fn failure(error: impl Into<Error>) -> Exception {
    let error = error.into();
    match &error {
        Error::Refused(Refused::Exiting | Refused::Draining) => {
            Code::ConnectionForced.because("this node is leaving: connect again")
        }
        Error::TooManyPolicies => {
            Code::PreconditionFailed.because("the mesh has no room for more queues and bindings: delete some")
        }
        Error::InvalidPolicy(_)
        | Error::PolicyTooLong(_)
        | Error::CannotConsume(_)
        | Error::Refused(Refused::TooMany(_)) => Code::PreconditionFailed.because(error),
        _ => Code::ResourceError.because(error),
    }
}

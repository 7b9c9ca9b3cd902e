//! Whether publishes are accepted, and if not, why.

use std::{
    fmt,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
};

use bruit_wire::refusal::{Code, Refusal};
use parking_lot::Mutex;

/// Why a publish or a change was refused.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Refused {
    /// The node is stopping, or the topic is being deleted.
    Exiting,
    /// The file system has less free space than the node reserves. Deliveries continue; publishes resume once
    /// there is space. This says what is missing, and what to do.
    DiskFull(Arc<str>),
    /// The node gives its messages away and takes no new ones, so that it can be retired.
    Draining,
    /// Fewer nodes than this can keep a copy now, and the node is to refuse publishes then.
    Alone(usize),
    /// A request has waited in vain for so many nodes that can keep its messages. They were not stored.
    NoReplica(usize),
    /// Its messages were stored here, but so many nodes have not confirmed them in time.
    Unconfirmed(usize),
    /// A request has waited in vain for a new node to get the policies of its mesh. Its messages were not stored.
    NoPolicies,
    /// The limit on topics, or on channels of this topic, is reached.
    TooMany(&'static str),
    /// A channel of the topic, or a quota, has as much as its policy allows. This is the sentence that says which.
    Full(Arc<str>),
    /// Only the node itself publishes to the events topic.
    Reserved,
    /// The disk failed, with this error. A refused publish is not acknowledged, but its messages may still arrive.
    Failed(Arc<str>),
    /// What only the check of a publish, a route or a home can say: see [`Self::coded`]. Behind a pointer, since every publish
    /// returns this type.
    Coded(Arc<(Refusal, Box<str>)>),
}

impl Refused {
    /// A refusal with these fields for programs, and this sentence for people.
    pub fn coded(refusal: Refusal, why: &str) -> Self {
        Self::Coded(Arc::new((refusal, why.into())))
    }

    /// What a home has said.
    pub fn of_home(refusal: Option<Refusal>, why: &str) -> Self {
        // A client would leave this node, and reach the same home through another.
        let refusal = refusal.filter(|it| it.code != Code::Leaving);
        Self::coded(refusal.unwrap_or(Code::Unavailable.into()), why)
    }

    /// Blame one message of a batch.
    #[must_use]
    pub fn at(self, index: usize) -> Self {
        Self::coded(self.refusal().at(index), &self.to_string())
    }

    /// Whether a quota or a channel is full, here or at a home.
    pub fn is_full(&self) -> bool {
        self.refusal().code == Code::Full
    }

    /// What programs are told.
    pub fn refusal(&self) -> Refusal {
        match self {
            Self::Exiting | Self::Draining => Code::Leaving.into(),
            Self::DiskFull(_) => Code::DiskFull.into(),
            Self::Alone(nodes) | Self::NoReplica(nodes) | Self::Unconfirmed(nodes) => {
                Code::TooFewNodes.with_limit(*nodes as u64)
            }
            Self::NoPolicies => Code::TooFewNodes.into(),
            Self::Full(_) => Code::Full.into(),
            Self::Reserved => Code::Forbidden.into(),
            Self::TooMany(_) | Self::Failed(_) => Code::Unavailable.into(),
            Self::Coded(coded) => coded.0,
        }
    }
}

impl fmt::Display for Refused {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Exiting => f.write_str("exiting"),
            Self::Draining => f.write_str("this node is being drained: publish to another one"),
            Self::Alone(nodes) => {
                write!(f, "fewer than {nodes} nodes can keep this message now, and --when-alone is refuse")
            }
            Self::NoReplica(nodes) => write!(
                f,
                "fewer than {nodes} nodes can keep this message now, so it was not stored: try again, or see bruit doctor"
            ),
            Self::Unconfirmed(nodes) => write!(
                f,
                "fewer than {nodes} nodes can keep this message now, but it may still be delivered"
            ),
            Self::NoPolicies => f.write_str(
                "this node is new and has not reached its mesh, so the message was not stored: try again, or see bruit doctor",
            ),
            Self::TooMany(what) => write!(f, "too many {what}: delete some, or raise --max-{what}"),
            Self::Reserved => f.write_str("only nodes publish to bruit.events: choose another topic"),
            Self::Full(why) | Self::DiskFull(why) | Self::Failed(why) => f.write_str(why),
            Self::Coded(coded) => f.write_str(&coded.1),
        }
    }
}

impl std::error::Error for Refused {}

/// Checked before every publish. Costs one relaxed load while nothing is refused.
#[derive(Debug, Default)]
pub struct Admission {
    refusing: AtomicBool,
    reasons: Mutex<Reasons>,
}

#[derive(Debug, Default)]
struct Reasons {
    exiting: bool,
    stopping: bool,
    draining: bool,
    alone: Option<usize>,
    disk_full: Option<Arc<str>>,
    disk_remedy: Option<String>,
    failed: Option<Arc<str>>,
}

impl Admission {
    /// Accept a publish, or say why not.
    ///
    /// # Errors
    /// The current reason to refuse.
    pub fn check(&self) -> Result<(), Refused> {
        if !self.refusing.load(Ordering::Relaxed) {
            return Ok(());
        }
        self.reasons.lock().current().map_or(Ok(()), Err)
    }

    /// Like [`Self::check`], for publishes and changes that need no disk space.
    ///
    /// # Errors
    /// The node is stopping, or the journal cannot be written: batches then wait for it.
    pub fn check_running(&self) -> Result<(), Refused> {
        self.check_owed().or_else(|why| {
            if matches!(why, Refused::DiskFull(_) | Refused::Alone(_)) { Ok(()) } else { Err(why) }
        })
    }

    /// Like [`Self::check`], for messages that the node has to store before it can go.
    ///
    /// # Errors
    /// The current reason to refuse, unless that is only a drain or a stop.
    pub fn check_owed(&self) -> Result<(), Refused> {
        match self.check() {
            Err(Refused::Draining) => Ok(()),
            Err(Refused::Exiting) if !self.has_exited() => Ok(()),
            outcome => outcome,
        }
    }

    /// Why publishes are refused, if they are.
    pub fn refusal(&self) -> Option<Refused> {
        self.check().err()
    }

    /// Refuse clients from now on, while the node finishes its own work.
    pub fn stop(&self) {
        self.change(|reasons| reasons.stopping = true);
    }

    /// Whether [`Self::stop`] was called.
    pub fn is_stopping(&self) -> bool {
        self.reasons.lock().stopping
    }

    /// Whether [`Self::exit`] was called.
    pub fn has_exited(&self) -> bool {
        self.reasons.lock().exiting
    }

    /// Refuse everything from now on.
    pub fn exit(&self) {
        self.change(|reasons| reasons.exiting = true);
    }

    /// Record whether the node is being drained.
    pub fn set_draining(&self, draining: bool) {
        self.change(|reasons| reasons.draining = draining);
    }

    /// Whether the node is being drained.
    pub fn is_draining(&self) -> bool {
        self.reasons.lock().draining
    }

    /// Record that fewer nodes than are wanted can keep copies, or (`None`) that there are enough.
    pub fn set_alone(&self, wanted: Option<usize>) {
        self.change(|reasons| reasons.alone = wanted);
    }

    /// Record what the file system lacks, and what to do; or (`None`) that there is room again.
    pub fn set_disk_full(&self, why: Option<Arc<str>>) {
        self.change(|reasons| {
            match (&why, &reasons.disk_full) {
                (Some(why), None) => {
                    let why = reasons.with_remedy(why);
                    tracing::error!("{why}; publishes are refused until there is room");
                }
                (None, Some(_)) => tracing::info!("there is room on the disk again: publishes are taken"),
                _ => {}
            }
            reasons.disk_full = why;
        });
    }

    /// Record what else would make room on a full disk, apart from what the file system allows.
    pub fn set_disk_remedy(&self, remedy: Option<String>) {
        self.reasons.lock().disk_remedy = remedy;
    }

    /// Record that the disk failed, or (`None`) that it works again.
    pub fn set_failed(&self, why: Option<Arc<str>>) {
        self.change(|reasons| reasons.failed = why);
    }

    fn change(&self, change: impl FnOnce(&mut Reasons)) {
        let mut reasons = self.reasons.lock();
        change(&mut reasons);
        self.refusing.store(reasons.current().is_some(), Ordering::Relaxed);
    }
}

impl Reasons {
    fn current(&self) -> Option<Refused> {
        if self.exiting {
            return Some(Refused::Exiting);
        }
        if self.draining {
            return Some(Refused::Draining);
        }
        let failed = self.failed.clone().map(Refused::Failed);
        let full = || self.disk_full.as_ref().map(|why| Refused::DiskFull(self.with_remedy(why)));
        failed.or_else(full).or(self.alone.map(Refused::Alone)).or(self.stopping.then_some(Refused::Exiting))
    }

    fn with_remedy(&self, why: &Arc<str>) -> Arc<str> {
        self.disk_remedy.as_ref().map_or_else(|| Arc::clone(why), |remedy| format!("{why}; {remedy}").into())
    }
}

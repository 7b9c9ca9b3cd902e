//! The vocabulary of faults: `TIME FAULT WHOM`, and clauses such as `for TIME`. Pure.

mod aim;
mod detail;
mod kind;
mod parse;
mod policies;

use std::{fmt, time::Duration};

use bruit_fetch::escaped;
use bruit_policy::Policy;
use bruit_wire::{parse_duration, show_duration};

pub(crate) use self::kind::KINDS;
pub use self::{
    aim::{Aim, Part},
    detail::{Access, Detail, Rate},
    kind::Kind,
    parse::Scope,
};
use crate::{bit_rate::BitRate, cpu_share::CpuShare};

/// The channel that is the SQS queue of its topic.
pub const SQS_CHANNEL: &str = "sqs";

/// What a name in a plan stands for.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Target {
    /// Nodes, by their positions in the plan.
    Nodes(Vec<usize>),
    /// A node that the seed has yet to choose.
    AnyNode,
    /// The consumers of a `channel` or `topic/channel`, or all consumers.
    Consumers(Option<String>),
    /// The producers of a topic, or all producers.
    Producers(Option<String>),
    /// The buffering sidecar of the producer with this name.
    Buffer(String),
    /// The user's program.
    Program,
    /// A topic or a channel itself.
    Queue(Queue),
}

/// A topic, or one of its channels.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Queue {
    pub topic: String,
    pub channel: Option<String>,
}

/// The nodes that a clause names.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Side {
    pub name: String,
    pub nodes: Vec<usize>,
}

/// Whom a partition cuts its nodes off from.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Beyond {
    Others,
    /// There are no others, so each node is alone.
    EachOther,
    /// In an `add`, this is the node whose disk is copied.
    From(Side),
    /// Only the packets to this side are lost.
    To(Side),
}

/// The API through which a request about a queue is made.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Api {
    Http,
    /// A consumer subscribes.
    Nsq,
    Sqs,
}

/// Where the other nodes reach the host that takes the place of one that is gone.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Address {
    New,
    Same,
}

impl Address {
    /// Its clause, without the `at`.
    const fn words(self) -> &'static str {
        match self {
            Self::New => "a new address",
            Self::Same => "the same address",
        }
    }
}

/// One line of a plan's `faults`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Fault {
    /// When it begins.
    pub at: Duration,
    pub kind: Kind,
    /// The target as it was written.
    pub name: String,
    pub target: Target,
    pub beyond: Beyond,
    pub by: Duration,
    /// Whether a clock jumps back.
    pub is_backwards: bool,
    /// The node that gets a request about a queue. `None` means any that runs.
    pub asked: Option<Side>,
    pub over: Api,
    /// The age at which messages are to expire.
    pub after: Duration,
    /// What it sets or declares, and whether with `force`.
    pub policies: Vec<Policy>,
    pub is_forced: bool,
    /// Whether the channel that it declares does not exist until then.
    pub is_new: bool,
    /// The requests that follow, each as soon as the one before has been answered.
    pub then: Vec<Self>,
    /// How many of a hundred datagrams from its nodes are lost.
    pub losing: u8,
    /// What it throttles the lines of its nodes to.
    pub link_rate: Option<BitRate>,
    /// What it leaves to each thread of its nodes.
    pub cpu_share: Option<CpuShare>,
    /// Whether it waits until the mesh says that the disks of its nodes can be lost.
    pub when_safe: bool,
    /// How long it lasts.
    pub lasts: Duration,
    pub detail: Detail,
    pub aim: Aim,
    /// Whether a `destroy` may take the messages whose `OK` said that no other disk had them.
    pub excuses_lone_oks: bool,
    /// Whether a `replace` may take messages if no node that stays is in reach.
    pub excuses_stranded: bool,
    /// `None` if the next host gets its address as after a restart.
    pub address: Option<Address>,
}

impl Queue {
    /// From `topic` or `topic/channel`.
    pub fn named(name: &str) -> Self {
        let (topic, channel) = name.split_once('/').map_or((name, None), |(topic, it)| (topic, Some(it)));
        Self { topic: topic.to_owned(), channel: channel.map(str::to_owned) }
    }

    pub fn name(&self) -> String {
        self.channel
            .as_ref()
            .map_or_else(|| self.topic.clone(), |channel| format!("{}/{channel}", self.topic))
    }

    /// The parameters that name it in a request.
    pub fn query(&self) -> String {
        let channel = self.channel.as_ref().map(|channel| format!("&channel={}", escaped(channel)));
        format!("topic={}{}", escaped(&self.topic), channel.unwrap_or_default())
    }
}

impl Kind {
    const fn applies_to(self, target: &Target) -> bool {
        match target {
            Target::Nodes(_) => true,
            // Whether a plan with these makes sense must not depend on the seed.
            Target::AnyNode => !matches!(self, Self::Add | Self::Restore),
            Target::Buffer(_) => matches!(
                self,
                Self::Restart
                    | Self::Kill
                    | Self::PowerOff
                    | Self::Partition
                    | Self::Disconnect
                    | Self::Delay
                    | Self::FillDisk
                    | Self::FailDisk
                    | Self::Damage
            ),
            Target::Program => matches!(self, Self::Restart | Self::Kill),
            Target::Consumers(_) | Target::Producers(_) if matches!(self, Self::Restart | Self::Kill) => true,
            Target::Consumers(_) | Target::Producers(_) => {
                matches!(self, Self::Partition | Self::Disconnect | Self::Delay)
            }
            Target::Queue(queue) => match self {
                Self::Empty | Self::Delete | Self::Pause | Self::Declare | Self::Set | Self::Promote => true,
                Self::Publish | Self::Import | Self::Cancel => queue.channel.is_none(),
                _ => queue.channel.is_some(),
            },
        }
    }
}

impl Fault {
    /// Whether an operator does this on an ordinary day.
    pub(crate) fn is_orderly(&self) -> bool {
        match self.kind {
            Kind::Restart | Kind::Drain | Kind::Backup => true,
            Kind::Add => self.original().is_none(),
            Kind::Kill => matches!(self.target, Target::Consumers(_)),
            kind => kind.is_of_queues(),
        }
    }

    /// A fault without clauses, which is over at once.
    pub(crate) fn new(at: Duration, kind: Kind, name: &str, target: Target) -> Self {
        Self {
            at,
            kind,
            name: name.to_owned(),
            target,
            beyond: Beyond::Others,
            by: Duration::ZERO,
            is_backwards: false,
            asked: None,
            over: Api::Http,
            after: Duration::ZERO,
            policies: Vec::new(),
            is_forced: false,
            is_new: false,
            then: Vec::new(),
            losing: 0,
            link_rate: None,
            cpu_share: None,
            when_safe: false,
            lasts: Duration::ZERO,
            detail: Detail::Plain,
            aim: Aim::default(),
            excuses_lone_oks: false,
            excuses_stranded: false,
            address: None,
        }
    }

    /// The fault itself, and the requests that follow it.
    pub fn steps(&self) -> impl Iterator<Item = &Self> {
        std::iter::once(self).chain(&self.then)
    }

    /// When it is over, unless it has to wait.
    pub fn end(&self) -> Duration {
        self.at + self.lasts
    }

    /// How far it moves a clock. A negative number moves it back.
    pub const fn jump_ms(&self) -> i64 {
        if self.is_backwards { -(self.by.as_millis() as i64) } else { self.by.as_millis() as i64 }
    }

    /// The positions of the nodes that it hits.
    pub fn nodes(&self) -> &[usize] {
        if let Target::Nodes(nodes) = &self.target { nodes } else { &[] }
    }

    /// The node of which an `add` starts clones.
    pub fn original(&self) -> Option<usize> {
        let Beyond::From(side) = &self.beyond else { return None };
        side.nodes.first().copied().filter(|_| self.kind == Kind::Add)
    }

    /// Whether a node starts on an earlier state of a disk.
    pub(crate) fn sets_disk_back(&self) -> bool {
        matches!(self.kind, Kind::Restore | Kind::Clone) || self.original().is_some()
    }

    /// Whether it is a `create`, or a `declare` that is `as new`.
    pub(crate) fn creates(&self) -> bool {
        self.kind == Kind::Create || self.is_new
    }

    /// Whether hosts fall silent, without closing their connections.
    pub fn cuts_power(&self) -> bool {
        matches!(self.kind, Kind::PowerOff | Kind::Destroy)
    }

    /// Whether the plan itself may be taking a message's last copy, and does not say which.
    pub(crate) fn is_reckless(&self) -> bool {
        let is_careful = self.when_safe || self.excuses_lone_oks || self.excuses_stranded;
        self.kind.harms_disk() && self.kind != Kind::Drain && !is_careful
    }

    /// The fault with its time, as a plan has it.
    pub fn line(&self) -> String {
        format!("{} {self}", show_duration(self.at))
    }

    /// Whether the fault is aimed at the consumers of a `topic/channel`.
    pub fn hits_consumers_of(&self, queue: &str) -> bool {
        let Target::Consumers(name) = &self.target else { return false };
        // A group with `broadcast` has a star in place of the last part of its channels' names.
        let is_of_group = |name: &str| {
            name.split_once(".*").is_some_and(|(group, end)| {
                queue.rsplit_once('.').is_some_and(|(stem, rest)| stem == group && rest.ends_with(end))
            })
        };
        name.as_ref()
            .is_none_or(|name| queue == name || queue.rsplit('/').next() == Some(name) || is_of_group(name))
    }

    /// Whether the fault is a request about a `topic/channel`, or about its topic.
    pub(crate) fn is_about(&self, queue: &str) -> bool {
        self.kind.is_of_queues() && (self.name == queue || queue.split('/').next() == Some(&self.name))
    }

    pub(crate) fn pauses(&self, queue: &str) -> bool {
        self.steps().any(|step| step.kind == Kind::Pause && step.is_about(queue))
    }

    /// Whether the fault is aimed at the producers of a topic.
    pub fn hits_producers_of(&self, topic: &str) -> bool {
        matches!(&self.target, Target::Producers(name) if name.as_ref().is_none_or(|name| name == topic))
    }

    pub fn hits_buffer_of(&self, producer: &str) -> bool {
        matches!(&self.target, Target::Buffer(name) if name == producer)
    }

    /// The fault as the end of a sentence: "b loses power".
    pub(crate) fn clause(&self, is_of_region: bool) -> String {
        let what = match self.kind {
            Kind::Restart => "restarts",
            Kind::Kill => "is killed",
            Kind::PowerOff => "loses power",
            Kind::Destroy => "is destroyed",
            Kind::Partition => "is cut off",
            Kind::Disconnect => "is disconnected",
            Kind::Delay => "responds late",
            Kind::SlowDisk => "has a slow disk",
            Kind::FillDisk => "has a full disk",
            Kind::FailDisk => "has a failing disk",
            Kind::HangDisk => "has a disk that hangs",
            Kind::Damage => "has a damaged record",
            Kind::Stall => "stalls",
            Kind::Clock => "has a wrong clock",
            Kind::Drain => "is drained",
            Kind::Add => "is added",
            Kind::Backup => "is backed up",
            Kind::Restore => "is restored from a backup",
            Kind::Clone => "is cloned",
            Kind::Replay => "is replayed",
            Kind::Empty => "is emptied",
            Kind::Delete => "is deleted",
            Kind::Create => "is created",
            Kind::Redrive => "is redriven",
            Kind::Expire => "gets another age limit",
            Kind::Publish => "gets a message at every node",
            Kind::Pause => "is paused",
            Kind::Import => "is imported again",
            Kind::Skip => "skips its backlog",
            Kind::Cancel => "has its scheduled messages cancelled",
            Kind::Declare => "is declared",
            Kind::Set => "gets another policy",
            Kind::Promote => "has its scheduled messages promoted",
            Kind::Throttle => "has a slow link",
            Kind::SlowCpu => "is short of CPU",
            Kind::Replace => "is stopped and replaced",
        };
        match self.name.as_str() {
            queue if self.kind.is_of_queues() => format!("{queue} {what}"),
            "all" => format!("every node {what}"),
            "consumers" | "producers" => format!("every {} {what}", self.name.trim_end_matches('s')),
            nodes if nodes.contains(',') => format!("each of {nodes} {what}"),
            region if is_of_region => format!("region {region} {what}"),
            zone if self.nodes().len() > 1 => format!("zone {zone} {what}"),
            name => format!("{name} {what}"),
        }
    }

    /// Whether one of the faults would find its process down, if neither has to wait.
    pub fn clashes_with(&self, other: &Self) -> bool {
        let is_early = other.kind == Kind::Add && self.at <= other.at;
        let overlaps = self.kind.stops()
            && other.kind.stops()
            && self.at < other.at + other.lasts
            && other.at < self.at + self.lasts;
        let is_same = self.nodes().iter().any(|node| other.nodes().contains(node))
            || (self.target == Target::Program && other.target == Target::Program);
        is_same && (is_early || overlaps)
    }

    /// Whether both faults stop the same process at the same time, however the run goes.
    pub(crate) fn surely_clashes_with(&self, other: &Self) -> bool {
        let stops_on_time =
            |fault: &Self| fault.kind.stops() && fault.kind != Kind::Drain && !fault.when_safe;
        stops_on_time(self) && stops_on_time(other) && self.clashes_with(other)
    }

    /// Whether this restores a node of which none of `faults` makes a backup before.
    pub(crate) fn lacks_backup(&self, faults: &[Self]) -> bool {
        let backups = || faults.iter().filter(|fault| fault.kind == Kind::Backup && fault.at < self.at);
        self.kind == Kind::Restore
            && self.nodes().iter().any(|node| !backups().any(|backup| backup.nodes().contains(node)))
    }

    /// Whether the fault stops the packets from one node to another.
    pub fn separates(&self, from: usize, to: usize) -> bool {
        let is_hit = |node| self.nodes().contains(&node);
        let leads_to = |side: &Side, near, far| is_hit(near) && side.nodes.contains(&far);
        from != to
            && match &self.beyond {
                Beyond::Others => is_hit(from) != is_hit(to),
                Beyond::EachOther => true,
                Beyond::From(side) => leads_to(side, from, to) || leads_to(side, to, from),
                Beyond::To(side) => leads_to(side, from, to),
            }
    }

    /// What a client should do about it.
    pub const fn advice(&self) -> &'static str {
        match (self.kind, &self.target) {
            (Kind::Restart | Kind::Kill | Kind::PowerOff, Target::Buffer(_)) => {
                "Publish again whatever had no OK. The last messages may be forwarded twice."
            }
            (Kind::FillDisk | Kind::FailDisk, Target::Buffer(_)) => "Publishes are refused. Try again later.",
            (Kind::Damage, Target::Buffer(_)) => "Its messages are lost, unless they were forwarded.",
            (_, Target::Buffer(_)) => "Publishing goes on. Messages arrive late, and some of them twice.",
            (Kind::Restart | Kind::Kill, Target::Program | Target::Consumers(_)) => {
                "Finish a message only after its work is done."
            }
            (Kind::Restart | Kind::Kill, Target::Producers(_)) => {
                "A message that had no OK may or may not be stored."
            }
            (Kind::Restart, _) => "Reconnect within a second.",
            (Kind::Kill, _) => "Reconnect, and publish again whatever had no OK. Expect duplicates.",
            (Kind::PowerOff | Kind::Destroy, _) => {
                "Nobody closes the connection: give up after two missed heartbeats."
            }
            (Kind::Partition, Target::Nodes(_)) => {
                "Both sides may deliver a message. Make doing the work twice harmless."
            }
            (Kind::Partition, _) => "Messages time out and are delivered again. Ignore E_FIN_FAILED.",
            (Kind::Disconnect, Target::Producers(_)) => {
                "An OK is lost. Publish again: the message then comes twice, under two ids."
            }
            (Kind::Disconnect, _) => {
                "Messages that were just finished come again. Remember what is done, by a key."
            }
            (Kind::Delay, _) => "Raise RDY, and wait longer than a round trip.",
            (Kind::SlowDisk, _) => "OK is late. Allow 5 s for a publish.",
            (Kind::FillDisk | Kind::FailDisk, _) => {
                "Publishes are refused. Retry later, or use another node."
            }
            (Kind::HangDisk, _) => "OK does not come. Give up on the publish, and use another node.",
            (Kind::Stall, _) => "The node is silent, and then goes on. Expect duplicates.",
            (Kind::Clock, _) => "Timestamps jump. Do not order messages by them.",
            (Kind::Drain, _) => "Publishes are refused, and then the node goes. Use another node.",
            (Kind::Add, _) => "Look up nodes again from time to time.",
            (Kind::Backup | Kind::Clone | Kind::Damage | Kind::Publish | Kind::Import, _) => {
                "Clients should notice nothing."
            }
            (Kind::Restore, _) => "Reconnect. Messages that were finished since the backup may come again.",
            (Kind::Replay, _) => "Finished messages come again. Make doing the work twice harmless.",
            (Kind::Empty, _) => "Messages in flight are gone. Ignore E_FIN_FAILED.",
            (Kind::Delete, _) => "Consumers are disconnected. Subscribing makes the channel again.",
            (Kind::Create, _) => "The channel gets what is published from now on.",
            (Kind::Redrive, _) => "Dead letters come again.",
            (Kind::Pause, _) => "No message comes. Keep answering heartbeats.",
            (Kind::Skip | Kind::Cancel, _) => "Messages that were waiting never come.",
            (Kind::Expire, _) => "Messages that wait for longer are dropped.",
            (Kind::Declare | Kind::Set, _) => "The new policy also applies to messages that are waiting.",
            (Kind::Promote, _) => "Scheduled messages and retries come early.",
            (Kind::Throttle, _) => {
                "OK is late, and so are the messages of other nodes. Allow 5 s for a publish."
            }
            (Kind::SlowCpu, _) => {
                "The more the node is asked, the later it responds. Back off before a retry."
            }
            (Kind::Replace, _) => "Reconnect to another node, and look up nodes again from time to time.",
        }
    }
}

/// The fault without its time.
impl fmt::Display for Fault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {}", self.kind.verb(), self.name)?;
        match &self.beyond {
            Beyond::From(side) => write!(f, " from {}", side.name)?,
            Beyond::To(side) => write!(f, " to {}", side.name)?,
            Beyond::Others | Beyond::EachOther => {}
        }
        if let Some(asked) = &self.asked {
            write!(f, " at {}", asked.name)?;
        }
        if let Some(address) = self.address {
            write!(f, " at {}", address.words())?;
        }
        match self.over {
            Api::Http => {}
            Api::Nsq => write!(f, " over nsq")?,
            Api::Sqs => write!(f, " over sqs")?,
        }
        if !self.after.is_zero() {
            write!(f, " after {}", show_duration(self.after))?;
        }
        if !self.by.is_zero() {
            let sign = if self.is_backwards { "-" } else { "" };
            write!(f, " by {sign}{}", show_duration(self.by))?;
        }
        if let Some(rate) = self.link_rate {
            write!(f, " to {rate}")?;
        }
        if let Some(share) = self.cpu_share {
            write!(f, " to {share}")?;
        }
        if self.losing > 0 {
            write!(f, " losing {}%", self.losing)?;
        }
        if !(self.lasts.is_zero() && self.kind.is_brief()) {
            write!(f, " for {}", show_duration(self.lasts))?;
        }
        if self.when_safe {
            write!(f, " when safe")?;
        }
        if self.is_new {
            write!(f, " as new")?;
        }
        if self.is_forced {
            write!(f, " by force")?;
        }
        if !self.policies.is_empty() {
            write!(f, " with {}", policies::show(&self.policies))?;
        }
        write!(f, "{}{}", self.detail, self.aim)?;
        if self.excuses_lone_oks {
            write!(f, " with {}", detail::LONE_OKS_EXCUSED)?;
        }
        if self.excuses_stranded {
            write!(f, " with {}", detail::STRANDED_EXCUSED)?;
        }
        self.then.iter().try_for_each(|next| write!(f, " then {next}"))
    }
}

/// Parse a duration of up to a day.
pub(crate) fn time(text: &str) -> Result<Duration, String> {
    let time = parse_duration(text).ok().filter(|time| time.as_secs() <= 86_400);
    time.ok_or_else(|| format!("{text} is not a time of up to 24h with a unit, such as 30s"))
}

/// Say that `word` is not among `known`, and suggest the closest.
pub(crate) fn unknown<'a>(what: &str, word: &str, known: impl Iterator<Item = &'a str>) -> String {
    let known: Vec<&str> = known.collect();
    match known.iter().find(|known| word.len() > 3 && strsim::damerau_levenshtein(known, word) <= 1) {
        Some(meant) => format!("no {what} is called {word}; did you mean {meant}?"),
        None => format!("no {what} is called {word}; there are {}", known.join(", ")),
    }
}

//! Every reason for which a check lets pass what looks wrong, and a count of how often each was needed. Pure.
//!
//! A check first asks whether a case looks wrong, and only then for an [`Excuse`]. So the [`Tally`] shows what each excuse
//! hides, and a check that is excused nearly always stands out. A deadline is no excuse: it is part of what is promised.
//!
//! `sim/INVARIANTS.md` says why each excuse is sound.

use std::{collections::BTreeMap, fmt};

use serde::Serialize;

/// Why something that looks wrong is not held against the mesh.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize)]
pub enum Excuse {
    // Of the count of losses.
    /// The message may have been in its channel when that was emptied or deleted.
    Removed,
    /// It was sent before any client was told that the channel exists.
    BeforeCreation,
    /// Since the channel's deletion, only a process that ended before the deletion reached it has taken a subscription.
    SubscriptionCutShort,
    /// It has been older than `expire` allowed at the time.
    Expired,
    /// It has been older than the former `expire`, which a running node that was out of reach still showed.
    ExpiredOutOfReach,
    /// It does not pass the channel's policy `only`.
    Filtered,
    /// It has the key of a recent message that is accounted for.
    Deduplicated,
    /// It was delivered, and the channel drops or moves the messages that consumers keep failing at.
    FailedTooOften,
    /// A request to empty or delete the channel got no answer, and may take effect at any time.
    UnansweredRemoval,
    /// The report says that the channel is not counted, for another reason.
    NotCounted,

    // Of the audit.
    /// Only one copy of the message was asked for.
    OneCopy,
    /// Its topic has `durability=os`, and a host has lost power since.
    Unsynced,
    /// A fault without `when safe` has harmed a disk since the publish.
    UnsafeFault,
    /// The channel is ephemeral, or has a policy that drops messages.
    NotFollowed,
    /// The topic was being deleted during the publish, or between two with one key.
    TopicDeleted,
    /// Something has happened that is not part of an ordinary day, or the hosts are slow.
    NotCalm,
    /// A node has come, gone or been disturbed within the check's deadline.
    RecentFault,
    /// The node that has to act or to tell is down or hindered.
    NodeUnwell,
    /// Too few other nodes are well and take copies.
    NoCandidate,
    /// The plan gives the node's disk a size.
    SmallDisk,
    /// The refusal names the policy `max-depth`, whose limit can have been reached.
    MaxDepth,
    /// A quota of the plan has refused the publish.
    Quota,
    /// The channel is paused, has no consumers, or a fault has hit them.
    ConsumersAway,
    /// The consumers are getting other old messages, each for the first time.
    CatchingUp,
    /// The message is deferred, and off by no more than clocks have been wrong since its publish.
    DueByWrongClock,
    /// An attempt at the same publish, which got no `OK`, may have been stored too.
    OtherAttempt,
    /// `doctor` says that a live node has not answered.
    PartialVerdict,
    /// Amid other faults, `doctor` names another condition about nodes.
    OtherFinding,
    /// No node that is still up can have heard of the message, or of a retirement.
    Unwitnessed,
    /// The message is only on a new node that has been cut off since its start.
    Stranger,
    /// A disk was restored or cloned, or destroyed in a way that may have cost messages.
    DiskLost,
    /// A replay or redrive has asked for the message again, after its removal or its FIN.
    Replayed,
    /// The channel was deleted before the publish, and not made again before the removal. Or its topic was paused that long.
    NoChannel,
    /// It arrives within the network's delay of the answer.
    OnItsWay,
    /// Its owner was missing or out of reach, and no replica certainly had the message and could tell it.
    OwnerDidNotFollow,
    /// A node that keeps copies was missing or out of reach, and has been without the owner since.
    ReplicaDidNotFollow,
    /// Faults have kept the node apart from the one that made the channel, ever since it was made.
    CreationUnheard,
    /// A backup or a clone has run since the removal.
    DiskSetBack,
    /// The server's disk has had history or error texts of that owner within the deadline.
    History,
    /// The server's disk has had finished messages of that owner within the deadline, while a member was out of reach.
    KeptForChannels,
    /// The node has just refused a publish.
    Refused,
    /// A node or the consumer stopped, or a node came back, within 3 s of the FIN.
    FinInFlight,
    /// A node is back that was away at the FIN, and one that may know of the FIN is down.
    WitnessDown,
    /// A node has stopped while another that keeps copies was away, or had only just come back.
    TwoAway,
    /// The topic's home may have lacked a replica or a majority, or have been away without one that could follow it.
    NoHome,
    /// Nodes that run have been unable to hear each other for a second or more, and no vote had settled which side has the home.
    TwoHomes,
    /// The message may have been only on the disk of a home that has gone.
    AbsentDisk,
    /// Clocks have been wrong by as much as two messages are within the window of `dedupe`.
    WrongClock,
    /// One message has come again after a failed disk or a partition, and only the beginning of its id differs.
    Renamed,
    /// One receive from a FIFO queue has returned both messages, in their order.
    SameReceive,
    /// Nodes or clients have been cut off, late or standing still, so there may have been two limits, or deliveries came in a bunch.
    Split,

    // Of requests.
    /// It was sent before any client was told that its route exists.
    BeforeRoute,
    /// A node may not have heard yet that the channel's filter was relaxed.
    ChangeUnheard,
    /// A request has made it due.
    Promoted,
    /// The end of another pause may have ended this one.
    Resumed,

    // Of networks.
    /// A line needs that time for what has just been published.
    BusyLine,

    // Of disks that are lost at any moment.
    /// Its `OK` said that one disk had it, and the plan has destroyed that one.
    LoneOk,

    // Of pushes.
    /// Under `order`, it waits for the retry of a push that has found its application down.
    BehindBackoff,

    // Of consumers that come and go.
    /// The channel has been without a consumer in reach for as long as its policy `unused` allows.
    Unused,
    /// The message was older than `unclaimed` allows when its topic got a channel.
    Unclaimed,
    /// It was published while the topic may have had an ephemeral channel, and so was no backlog.
    Broadcast,
    /// Faults have kept it from an ephemeral channel for over a minute.
    LongCut,
    /// As many messages as an ephemeral channel keeps have followed it.
    Overflow,

    // Of hosts that are replaced.
    /// A host has been stopped for good since, while no node that stays was in its reach.
    Stranded,

    // Of AMQP's bindings.
    /// The node of the publish or of the binding has lost its disk before faults let all nodes hear of the binding.
    LostUnheard,
    /// The node of the publish has stopped while it was cut off from that of the exclusive queue.
    StoppedApart,
    /// The binding was removed before the node of the publish had joined.
    UnboundUnheard,
}

/// The first [`Excuse`] whose condition holds, if any. Later conditions are not evaluated.
macro_rules! first_excuse {
    ($($holds:expr => $excuse:ident),+ $(,)?) => {
        $(if $holds { Some($crate::excuse::Excuse::$excuse) } else)+ { None }
    };
}
pub(crate) use first_excuse;

/// How many cases each check has judged, and how many of them each excuse has let pass.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize)]
pub struct Tally(BTreeMap<&'static str, Counts>);

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize)]
struct Counts {
    /// Includes those that were excused.
    judged: u64,
    excused: BTreeMap<Excuse, u64>,
}

impl Tally {
    /// Count `cases` that a check has looked at, whatever came of them. A check is named as in a report's `failed`.
    pub fn judge(&mut self, check: &'static str, cases: u64) {
        self.0.entry(check).or_default().judged += cases;
    }

    /// Count `cases` that would have failed a check but for an excuse.
    pub fn excuse(&mut self, check: &'static str, excuse: Excuse, cases: u64) {
        if cases > 0 {
            *self.0.entry(check).or_default().excused.entry(excuse).or_default() += cases;
        }
    }

    /// Whether a check has looked at more cases than it has excused.
    pub fn has_judged(&self, check: &str) -> bool {
        self.0.get(check).is_some_and(|counts| counts.judged > counts.excused.values().sum())
    }

    /// Add the counts of another run, or of another part of this one.
    pub fn add(&mut self, other: &Self) {
        for (check, counts) in &other.0 {
            self.judge(check, counts.judged);
            for (excuse, cases) in &counts.excused {
                self.excuse(check, *excuse, *cases);
            }
        }
    }
}

/// A table with a line for each check.
impl fmt::Display for Tally {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "{:15} {:>9} {:>8}  BY", "CHECK", "JUDGED", "EXCUSED")?;
        for (check, Counts { judged, excused }) in &self.0 {
            let total: u64 = excused.values().sum();
            let each = Vec::from_iter(excused.iter().map(|(excuse, cases)| format!("{excuse:?} {cases}")));
            let line = format!("{check:15} {judged:9} {total:8}  {}", each.join(", "));
            writeln!(f, "{}", line.trim_end())?;
        }
        Ok(())
    }
}

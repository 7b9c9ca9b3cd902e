//! How `jobs` changes when things reach the user's program: late `OK`s and receives, crowds of jobs, and leases that end early. Pure.

use std::collections::BTreeSet;

use crate::id::Id;

/// For how long a job whose lease has ended is held, so that its next delivery comes with it.
const SECOND_DELIVERY_MS: u64 = 400;

/// Times are milliseconds since the plan began.
#[derive(Default)]
pub struct Timing {
    /// How many of the program's next `OK`s wait for their jobs.
    pub oks_to_delay: usize,
    /// How many crowds of jobs each of the plan's producers is to have published.
    pub crowds: usize,
    /// The bodies that those have published after later ones.
    pub overtaken: BTreeSet<u64>,
    /// The channels whose next new job is to lose its lease.
    pub leases_to_end: BTreeSet<String>,
    /// The channels that the program has asked for more while it held a new job.
    pub asked_ahead: BTreeSet<String>,
    /// Those whose next such receive is to outlast the leases of those jobs.
    pub receives_to_delay: BTreeSet<String>,
    /// The messages to which that has happened.
    pub(crate) outlasted: BTreeSet<Id>,
    /// Until when nothing reaches the program's consumers.
    pub closed_until: u64,
    pub made: BTreeSet<Moment>,
}

/// What has happened to the program, and leaves no trace in the record of a message.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Moment {
    KillBeforePublish,
    KillBeforeOk,
    KillAfterAck,
    LateOk,
    LostOk,
    LateReceive,
    ExpiredLease,
}

impl Timing {
    /// Whether the new job that a channel is delivering loses its lease.
    pub(crate) fn ends_lease(&mut self, queue: &str, now: u64) -> bool {
        let ends = self.leases_to_end.remove(queue);
        if ends {
            self.closed_until = self.closed_until.max(now + SECOND_DELIVERY_MS);
            self.made.insert(Moment::ExpiredLease);
        }
        ends
    }
}

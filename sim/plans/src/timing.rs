//! How `jobs` changes when things reach the user's program: late `OK`s, crowds of jobs, and leases that end early. Pure.

use std::collections::BTreeSet;

use crate::{
    ledger::Ledger,
    plan::{Plan, is_fifo, topic_of},
};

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

impl Ledger {
    /// Whether the plan or the program has given a `topic/channel` a policy.
    pub fn has_policy(&self, plan: &Plan, queue: &str, key: &str) -> bool {
        plan.policy(queue, key).is_some() || self.policies_of(queue).any(|it| it.policy.key == key)
    }

    pub fn is_ordered(&self, plan: &Plan, queue: &str) -> bool {
        is_fifo(topic_of(queue)) || self.has_policy(plan, queue, "order")
    }

    /// The channels of a topic that have had a consumer.
    pub fn channels_of(&self, topic: &str) -> impl Iterator<Item = &String> {
        self.channels.keys().filter(move |queue| topic_of(queue) == topic)
    }

    /// If the `OK` that a connection of the program is about to get has to wait for a job, return the body of that.
    pub fn delays_ok(&mut self, connection: u64, topic: &str) -> Option<u64> {
        self.outside.timing.oks_to_delay.checked_sub(1)?;
        self.channels_of(topic).next()?;
        let body = self.outside.awaited_body(connection, topic)?;
        self.outside.timing.oks_to_delay -= 1;
        Some(body)
    }

    /// Whether a consumer has finished a body since it was last sent to a topic.
    pub fn has_finished(&self, topic: &str, body: u64) -> bool {
        let sent = self.attempts.get(topic).and_then(|it| it.last_sent(body));
        let mut messages = self.channels_of(topic).flat_map(|queue| self.messages(queue));
        messages.any(|it| it.body == body && it.finished.is_some_and(|(at, _)| Some(at) >= sent))
    }
}

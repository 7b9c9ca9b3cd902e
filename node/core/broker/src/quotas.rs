//! What the topics of each quota store on this node, and whether they may take more.
//!
//! Bytes are freed in too many ways to keep a running sum. So a [task](crate::tasks::quotas) counts them again and again, and
//! publishes go by its last count. Commits only add up what has come since, and wake the task before the room can be used up.
//!
//! **Invariant:** only unfinished messages make a quota refuse. History gives way.

use std::{
    collections::BTreeMap,
    sync::atomic::{AtomicBool, Ordering::Relaxed},
};

use bruit_journal::admission::Refused;
use bruit_policy::{Policies, Quota};
use bruit_wire::{TopicKey, TopicName};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::sync::Notify;

/// So many bytes beyond a limit, publishes are refused without waiting for the next count.
const UNCOUNTED_MAX: u64 = 64 << 20;

/// How quotas treat messages that are about to be stored.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Charge {
    /// They are refused at the limit.
    Publish,
    /// They are finished elsewhere once they are stored, and get a tenth more room. Otherwise dead letters that fill a quota could
    /// never reach the topic in which they are consumed.
    Move,
    /// They count, and are never refused.
    Exempt,
}

/// What the topics of a quota store on one node, in bytes.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct QuotaUsage {
    pub pattern: String,
    pub limit: u64,
    /// Everything that counts: unfinished messages and history, of this node and of others.
    pub bytes: u64,
    /// The part that cannot give way, with dead letters.
    pub unfinished: u64,
    /// Whether publishes are refused.
    pub refusing: bool,
    /// The topic that stores most.
    pub largest: Option<TopicName>,
}

#[derive(Debug, Default)]
pub(crate) struct Quotas {
    /// Whether there is any quota, and whether any may refuse. Without either, a publish takes no lock.
    exist: AtomicBool,
    may_refuse: AtomicBool,
    accounts: Mutex<BTreeMap<String, Account>>,
    /// The number below which a log keeps no history, where a quota has cut that.
    pub(crate) floors: Mutex<BTreeMap<TopicKey, u64>>,
    /// Asks for another count.
    pub(crate) outdated: Notify,
}

/// The result of a count, for one quota.
#[derive(Debug, Default, Clone)]
pub(crate) struct Count {
    pub(crate) unfinished: u64,
    /// The part of that which this node has accepted itself.
    pub(crate) own: u64,
    pub(crate) history: u64,
    pub(crate) largest: Option<TopicName>,
}

#[derive(Debug, Default)]
struct Account {
    count: Count,
    /// Bytes that were committed since the last count began.
    added: u64,
    /// While the limit is reached: the least that this node's own messages have taken since.
    lowest_own: Option<u64>,
}

impl QuotaUsage {
    /// Whether it is time to warn. History fills a quota by design, and is no reason.
    pub const fn is_nearly_full(&self) -> bool {
        self.refusing || self.unfinished >= self.limit - self.limit / 5
    }

    pub fn percent(&self) -> u64 {
        self.bytes.saturating_mul(100) / self.limit.max(1)
    }
}

impl Account {
    fn refuses(&self, limit: u64, charge: Charge) -> bool {
        let Count { unfinished, own, .. } = self.count;
        let is_full = unfinished >= limit || unfinished + self.added >= limit.saturating_add(UNCOUNTED_MAX);
        match charge {
            Charge::Publish => is_full,
            Charge::Move => is_full && self.lowest_own.is_none_or(|lowest| own > lowest + limit / 10),
            Charge::Exempt => false,
        }
    }
}

impl Quotas {
    pub(crate) fn exist(&self) -> bool {
        self.exist.load(Relaxed)
    }

    pub(crate) fn may_refuse(&self) -> bool {
        self.may_refuse.load(Relaxed)
    }

    /// Note that policies have changed.
    pub(crate) fn follow(&self, before: &Policies, now: &Policies) {
        if !before.quotas().eq(now.quotas()) {
            self.exist.store(now.quotas().next().is_some(), Relaxed);
            // A lower limit applies at once. The next count knows better.
            self.may_refuse.store(true, Relaxed);
            self.outdated.notify_one();
        }
    }

    /// # Errors
    /// One of the topic's quotas is used up.
    pub(crate) fn check(&self, policies: &Policies, topic: &str, charge: Charge) -> Result<(), Refused> {
        let accounts = self.accounts.lock();
        let refuses =
            |quota: &Quota<'_>| accounts.get(quota.pattern).is_some_and(|it| it.refuses(quota.limit, charge));
        let Some(Quota { pattern, .. }) = policies.quotas_of(topic).find(refuses) else { return Ok(()) };
        // NSQ's frames have no field for a code, so clients go by the first words.
        let why = format!("quota {pattern} is full: consume or delete messages, or have it raised");
        Err(Refused::Full(why.into()))
    }

    /// Note that a commit has stored so many bytes of a topic.
    pub(crate) fn add(&self, policies: &Policies, topic: &str, stored: u64) {
        let mut accounts = self.accounts.lock();
        for Quota { pattern, limit } in policies.quotas_of(topic) {
            let Some(account) = accounts.get_mut(pattern) else { continue };
            account.added += stored;
            if account.added >= (limit.saturating_sub(account.count.unfinished) / 2).max(limit / 100) {
                self.outdated.notify_one();
            }
            if account.refuses(limit, Charge::Publish) {
                self.may_refuse.store(true, Relaxed);
            }
        }
    }

    /// Begin a count. Return what has been added so far, which it is going to see.
    pub(crate) fn begin_count(&self) -> BTreeMap<String, u64> {
        self.accounts.lock().iter().map(|(pattern, account)| (pattern.clone(), account.added)).collect()
    }

    /// Go by a new count, which has `seen` so much of what was added.
    pub(crate) fn end_count(&self, counts: Vec<(Quota<'_>, Count)>, seen: &BTreeMap<String, u64>) {
        let mut accounts = self.accounts.lock();
        let mut before = std::mem::take(&mut *accounts);
        let mut may_refuse = false;
        for (Quota { pattern, limit }, count) in counts {
            let last = before.remove(pattern).unwrap_or_default();
            let added = last.added.saturating_sub(seen.get(pattern).copied().unwrap_or(0));
            let lowest_own =
                (count.unfinished >= limit).then(|| last.lowest_own.unwrap_or(u64::MAX).min(count.own));
            let account = Account { count, added, lowest_own };
            may_refuse |= account.refuses(limit, Charge::Publish);
            accounts.insert(pattern.to_owned(), account);
        }
        self.may_refuse.store(may_refuse, Relaxed);
    }

    /// The quotas that have been counted.
    pub(crate) fn usage(&self, policies: &Policies) -> Vec<QuotaUsage> {
        let accounts = self.accounts.lock();
        let usage = |Quota { pattern, limit }: Quota<'_>| {
            let account = accounts.get(pattern)?;
            let Count { unfinished, history, largest, .. } = account.count.clone();
            let refusing = account.refuses(limit, Charge::Publish);
            Some(QuotaUsage {
                pattern: pattern.to_owned(),
                limit,
                bytes: unfinished + history,
                unfinished,
                refusing,
                largest,
            })
        };
        policies.quotas().filter_map(usage).collect()
    }

    pub(crate) fn floor(&self, log: &TopicKey) -> u64 {
        self.floors.lock().get(log).copied().unwrap_or(0)
    }
}

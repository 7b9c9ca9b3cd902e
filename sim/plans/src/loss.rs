//! Decides which acknowledged messages a channel has lost, message by message. Pure.
//!
//! A channel owes a message until a consumer has finished it. One that it owes, and that no node has in the channel or
//! among its dead letters, is lost, unless it has arrived where `dead-to` moves those.
//! Publishers learn no ids, so messages are matched by the fingerprints of their bodies.
//! Its [`Terms`] say which messages it owes.
//!
//! **Invariant:** totals are never subtracted from each other to arrive at "nothing is lost". What cannot be judged is
//! [`Loss::NotCounted`].

pub(crate) mod depth;
pub(crate) mod lone_oks;
pub(crate) mod stranded;
mod terms;
pub mod unused;
pub(crate) mod versions;

use std::collections::{BTreeMap, BTreeSet};

use bruit_journal::replay::DEAD_SUFFIX;
use bruit_policy::Policy;

pub(crate) use self::terms::{Terms, first_creation};
use crate::{
    attempts::Attempt,
    excuse::{Excuse, Tally},
    ledger::{Delivered, Held, Ledger, Publish},
    operations::Verb,
    plan::{Plan, topic_of},
};

/// The name of this check in a report.
pub(crate) const CHECK: &str = "lost";

/// What one channel owes, and what has become of it. `P` says where a message came from.
#[derive(Debug)]
pub struct Account<P> {
    /// The body of each acknowledged message that belongs to the channel.
    pub owed: Vec<(P, u64)>,
    /// The body of each message that is finished or known to be stored. Equal bodies count as often as they occur.
    pub found: Vec<u64>,
    /// How many messages the nodes say they have, beside those that they could list.
    pub unlisted: u64,
}

/// The verdict on one channel.
#[derive(Debug, PartialEq, Eq)]
pub enum Loss<P> {
    /// Exactly these are lost.
    Counted(Vec<P>),
    /// This many are lost for certain. Which ones, and whether there are more, cannot be told.
    AtLeast(u64),
    NotCounted(Reason),
}

/// Why the losses of a channel cannot be counted.
#[derive(Debug, Clone, PartialEq, Eq, derive_more::Display)]
pub enum Reason {
    /// The key of a policy that removes messages on purpose.
    #[display("its policy {_0} drops messages")]
    Policy(String),
    #[display("it is ephemeral")]
    Ephemeral,
    #[display("a consumer has asked for no acks, so a node finishes what it sends into a broken connection")]
    AutoAck,
    #[display("it is not among the plan's [topics], and no client was seen to make it")]
    NotInPlan,
    #[display("the nodes were not asked what they still have")]
    NotSettled,
    #[display("the nodes could not list all that is left in it")]
    NotListed,
    #[display("a node did not say what it still has")]
    NoAnswer,
    /// A request to delete or empty it got no answer, and may have taken effect at any time.
    #[display("a request to delete or empty it was not answered")]
    Removal,
    #[display("dead letters count in the channel that they come from")]
    DeadLetters,
}

impl<P> Account<P> {
    /// Match what is owed with what was found.
    pub fn loss(self) -> Loss<P> {
        let missing = unmatched(self.owed, self.found);
        match (missing.len() as u64).saturating_sub(self.unlisted) {
            _ if missing.is_empty() || self.unlisted == 0 => Loss::Counted(missing),
            0 => Loss::NotCounted(Reason::NotListed),
            certain => Loss::AtLeast(certain),
        }
    }
}

impl<P> Loss<P> {
    /// How many messages are known to be lost. `None` if they were not counted.
    pub fn count(&self) -> Option<u64> {
        match self {
            Self::Counted(lost) => Some(lost.len() as u64),
            Self::AtLeast(count) => Some(*count),
            Self::NotCounted(_) => None,
        }
    }
}

/// The messages of `owed` for which `found` has no body left.
fn unmatched<P>(owed: Vec<(P, u64)>, found: impl IntoIterator<Item = u64>) -> Vec<P> {
    let mut spare = BTreeMap::<u64, u64>::new();
    for body in found {
        *spare.entry(body).or_default() += 1;
    }
    let mut take = |body: u64| spare.get_mut(&body).filter(|count| **count > 0).map(|count| *count -= 1);
    owed.into_iter().filter(|(_, body)| take(*body).is_none()).map(|(origin, _)| origin).collect()
}

/// How many messages were acknowledged between the first subscription of an ephemeral channel and the end of its last one,
/// and how many of them it has not delivered. That includes the gaps between subscriptions, in which it owes none.
pub(crate) struct Broadcast {
    pub(crate) published: u64,
    pub(crate) missed: u64,
}

/// `None` unless it is the channel of one of the plan's consumers with `broadcast`.
pub(crate) fn of_broadcast(ledger: &Ledger, queue: &str) -> Option<Broadcast> {
    let stays = ledger.uses.stays.get(queue)?;
    let (since, until) = (stays.iter().find_map(|it| it.confirmed)?, stays.last()?.ended.unwrap_or(u64::MAX));
    let publishes = ledger.publishes(queue).iter().filter(|it| since < it.sent && it.answered <= until);
    let published = Vec::from_iter(publishes.flat_map(|it| it.bodies.iter().map(|body| ((), *body))));
    Some(Broadcast {
        published: published.len() as u64,
        missed: unmatched(published, ledger.messages(queue).map(|it| it.body)).len() as u64,
    })
}

/// Every `topic/channel` that the plan, a client or a node has named.
pub fn channels(plan: &Plan, ledger: &Ledger) -> BTreeSet<String> {
    let creations = ledger.operations.iter().filter(|it| it.verb == Verb::Create && it.answered.is_some());
    let created = creations.filter_map(|it| Some(format!("{}/{}", it.topic, it.channel.as_ref()?)));
    let known = ledger.backlogs.iter().flat_map(BTreeMap::keys);
    known.chain(ledger.channels.keys()).chain(&plan.channels).cloned().chain(created).collect()
}

/// Judge a `topic/channel` of a run.
pub fn judge<'a>(plan: &Plan, ledger: &'a Ledger, queue: &str) -> Loss<&'a Publish> {
    judge_and_tally(plan, ledger, queue, &mut Tally::default())
}

/// The same, and count the messages that are missing with an excuse.
pub(crate) fn judge_and_tally<'a>(
    plan: &Plan,
    ledger: &'a Ledger,
    queue: &str,
    tally: &mut Tally,
) -> Loss<&'a Publish> {
    let terms = Terms::of(plan, ledger, queue, ledger.settled);
    let Balance { debts, missing, unlisted } = balance(plan, ledger, queue, &terms);
    tally.judge(CHECK, debts as u64);
    let owed = missing.iter().filter(|it| it.excuse.is_none()).map(|it| (it.publish, it.body)).collect();
    let loss = Account { owed, found: Vec::new(), unlisted }.loss();

    let reason = obstacle(plan, ledger, queue)
        .or(terms.is_unknown().then_some(Reason::NotInPlan))
        .or(ledger.backlogs.is_none().then_some(Reason::NotSettled))
        .or(terms.is_removal_open().then_some(Reason::Removal))
        .or((ledger.is_partial && loss.count() != Some(0)).then_some(Reason::NoAnswer));
    let loss = reason.map_or(loss, Loss::NotCounted);

    let of_channel = match loss {
        Loss::NotCounted(Reason::Removal) => Some(Excuse::UnansweredRemoval),
        Loss::NotCounted(_) => Some(Excuse::NotCounted),
        Loss::Counted(_) | Loss::AtLeast(_) => None,
    };
    missing
        .iter()
        .filter_map(|it| of_channel.or(it.excuse))
        .for_each(|excuse| tally.excuse(CHECK, excuse, 1));
    loss
}

/// What is left when the messages of a channel are matched with those that were found.
struct Balance<'a> {
    /// How many messages were acknowledged.
    debts: usize,
    missing: Vec<Debt<'a>>,
    unlisted: u64,
}

fn balance<'a>(plan: &Plan, ledger: &'a Ledger, queue: &str, terms: &Terms<'_>) -> Balance<'a> {
    let (mut found, mut unlisted) = found(ledger, queue);
    let mut bodies = BTreeSet::from_iter(found.iter().copied());
    let witness = witness(plan, ledger, queue);
    if let Some(witness) = witness {
        bodies.extend(ledger.messages(witness).map(|letter| letter.body));
        found.extend(moved(plan, ledger, queue, witness));
        unlisted += ledger.backlogs.as_ref().and_then(|all| all.get(witness)).map_or(0, |it| it.left);
    }

    let mut debts = debts(terms, ledger, queue, |body| unlisted > 0 || bodies.contains(&body));
    if witness.is_none() && drops_failures(plan, ledger, queue) {
        excuse_failures(&mut debts, ledger, queue);
    }
    // Where bodies are equal, those that are found go to the messages without an excuse.
    debts.sort_by_key(|debt| debt.excuse.is_some());
    let missing = unmatched(debts.iter().map(|debt| (*debt, debt.body)).collect(), found);
    Balance { debts: debts.len(), missing, unlisted }
}

/// A channel whose consumers get every dead letter that `dead-to` moves out of this one. Only an audit's bodies tell them apart.
fn witness<'a>(plan: &'a Plan, ledger: &Ledger, queue: &str) -> Option<&'a String> {
    let target = plan.policy(queue, "dead-to").filter(|_| plan.is_audited)?;
    let drops = plan.drops_at_last_attempt(queue);
    let sees_all = |channel: &&String| {
        plan.begins_with(channel)
            && plan.keeps_consuming(channel)
            && plan.policies_of(channel).iter().all(|policy| !policy.pattern.contains('/'))
            && plan.changes_of(channel, "only").next().is_none()
            && ledger.policies_of(channel).next().is_none()
            && !ledger.operations.iter().any(|it| it.verb.removes() && it.is_about(channel))
    };
    plan.channels.iter().filter(|channel| !drops && topic_of(channel) == target).find(sees_all)
}

/// The bodies of the letters that a `witness` has got from a channel. Several channels may fail at one message, and each owes
/// a letter then. Those that come earlier in the plan take theirs first.
fn moved(plan: &Plan, ledger: &Ledger, queue: &str, witness: &String) -> Vec<u64> {
    let earlier = plan.channels.iter().take_while(|other| *other != queue);
    let sources = earlier.filter(|other| self::witness(plan, ledger, other) == Some(witness));
    let taken = sources.filter(|other| obstacle(plan, ledger, other).is_none()).flat_map(|other| {
        let debts = debts(&Terms::of(plan, ledger, other, ledger.settled), ledger, other, |_| true);
        let owed = debts.iter().filter(|debt| debt.excuse.is_none()).map(|debt| (debt.body, debt.body));
        let (found, unlisted) = found(ledger, other);
        if unlisted == 0 { unmatched(owed.collect(), found) } else { Vec::new() }
    });
    unmatched(ledger.messages(witness).map(|letter| (letter.body, letter.body)).collect(), taken)
}

/// The publishes of the messages that still wait for their first delivery.
pub(crate) fn waiting<'a>(plan: &Plan, ledger: &'a Ledger, queue: &str) -> Vec<&'a Publish> {
    let terms = Terms::of(plan, ledger, queue, ledger.settled);
    let debts = debts(&terms, ledger, queue, |_| true).into_iter();
    // A channel may get earlier messages, and then they wait like any other.
    let owed = debts.filter(|it| matches!(it.excuse, None | Some(Excuse::BeforeCreation)));
    let owed = owed.map(|it| (it.publish, it.body)).collect();

    let mut undelivered = unmatched(owed, ledger.messages(queue).map(|it| it.body));
    if let Some(backlogs) = &ledger.backlogs {
        // Queues deliver roughly in order, so those that are left are the latest.
        let left = backlogs.get(queue).map_or(0, |backlog| backlog.left as usize);
        undelivered.drain(..undelivered.len().saturating_sub(left));
    }
    undelivered
}

/// What keeps a channel's losses from being counted, whatever becomes of its messages.
pub(crate) fn obstacle(plan: &Plan, ledger: &Ledger, queue: &str) -> Option<Reason> {
    if queue.contains("#ephemeral") {
        return Some(Reason::Ephemeral);
    }
    if ledger.amqp.auto_acked.contains(queue) {
        return Some(Reason::AutoAck);
    }
    if queue.ends_with(DEAD_SUFFIX) {
        return Some(Reason::DeadLetters);
    }
    // Such letters leave without a delivery, and only an audit recognises them in their target.
    let mut all = plan.policies_of(queue);
    all.extend(ledger.policies_of(queue).map(|it| it.policy.clone()));
    let may_overflow = |it: &Policy| {
        it.key == "max-depth" && depth::may_reach(plan, ledger, topic_of(queue), depth::limit_of(it))
    };
    let buries = |it: &Policy| (it.key == "expire" || may_overflow(it)) && it.makes_dead_letters();
    if !plan.is_audited && all.iter().any(buries) && all.iter().any(|it| it.key == "dead-to") {
        return Some(Reason::Policy("dead-to".to_owned()));
    }
    let drops_oldest = |it: &Policy| may_overflow(it) && !it.refuses_publishes() && !it.makes_dead_letters();
    // A client's policy has to be tried on every message of the topic, and those that a route brings pass no fault proxy.
    let route = format!("route:{}", topic_of(queue));
    let is_followed = |policy: &Policy| {
        ledger.attempts.get(topic_of(queue)).is_some_and(|it| it.follows(policy))
            && !ledger.all_policies(plan).any(|it| it.key == route)
    };
    let reads_messages = |it: &Policy| matches!(it.key.as_str(), "only" | "dedupe") && !is_followed(it);

    [queue, &format!("{queue}{DEAD_SUFFIX}")].into_iter().find_map(|queue| {
        let mut later = ledger.policies_of(queue).map(|it| &it.policy);
        let later = later.find(|it| drops_oldest(it) || reads_messages(it)).cloned();
        plan.policies_of(queue).into_iter().find(drops_oldest).or(later).map(|it| Reason::Policy(it.key))
    })
}

/// Whether a channel drops the messages that its consumers keep failing at, or moves them to another topic.
pub(crate) fn drops_failures(plan: &Plan, ledger: &Ledger, queue: &str) -> bool {
    let drops = |it: &Policy| {
        matches!(it.key.as_str(), "sqs-redrive" | "dead-to")
            || (it.key == "max-attempts" && !it.makes_dead_letters())
    };
    plan.policies_of(queue).iter().any(drops) || ledger.policies_of(queue).any(|it| drops(&it.policy))
}

/// An acknowledged message, as one channel has to account for it.
#[derive(Clone, Copy)]
struct Debt<'a> {
    publish: &'a Publish,
    body: u64,
    excuse: Option<Excuse>,
}

/// Each message that was acknowledged during the plan, in that order.
fn debts<'a>(
    terms: &Terms<'_>,
    ledger: &'a Ledger,
    queue: &str,
    is_found: impl Fn(u64) -> bool,
) -> Vec<Debt<'a>> {
    let mut redriven = terms.redriven();
    let mut debts = Vec::new();
    for publish in
        ledger.publishes(queue).iter().filter(|it| ledger.ended.is_none_or(|end| it.answered <= end))
    {
        let due = publish.sent.saturating_add(publish.defer);
        for &body in &publish.bodies {
            let attempt = Attempt { body, sent: publish.sent };
            // A dead letter stands for one message, however often its body was published.
            let excuse = if redriven.remove(&body) {
                terms.excuse_by_policy(attempt, due)
            } else {
                let as_repeat = || terms.may_repeat(attempt, &is_found).then_some(Excuse::Deduplicated);
                terms.excuse(attempt, due).or_else(as_repeat)
            };
            debts.push(Debt { publish, body, excuse });
        }
    }
    debts
}

/// Excuse one debt for each message that was delivered and never finished.
fn excuse_failures(debts: &mut [Debt<'_>], ledger: &Ledger, queue: &str) {
    let mut failed = BTreeMap::<u64, u64>::new();
    for message in deliveries(ledger, queue).filter(|it| it.finished.is_none() && !it.is_discarded) {
        *failed.entry(message.body).or_default() += 1;
    }
    for debt in debts.iter_mut().filter(|debt| debt.excuse.is_none()) {
        if let Some(count) = failed.get_mut(&debt.body).filter(|count| **count > 0) {
            *count -= 1;
            debt.excuse = Some(Excuse::FailedTooOften);
        }
    }
}

/// The body of each message that is finished, discarded or still stored, and how many more the nodes have without having listed them.
fn found(ledger: &Ledger, queue: &str) -> (Vec<u64>, u64) {
    // By id, so that a message counts once although it is both finished and still stored.
    let finished = deliveries(ledger, queue).filter(|it| it.finished.is_some() || it.is_discarded);
    let mut found = BTreeSet::from_iter(finished.map(|it| (it.id, it.body)));
    let mut unlisted = 0;
    if let Some(Held { waiting, dead }) = ledger.held.get(queue) {
        found.extend(waiting.iter().chain(dead));
    } else if let Some(backlog) = ledger.backlogs.as_ref().and_then(|all| all.get(queue)) {
        unlisted = backlog.left + backlog.dead;
    }
    (found.into_iter().map(|(_, body)| body).collect(), unlisted)
}

/// What a channel has delivered, also as dead letters.
fn deliveries<'a>(ledger: &'a Ledger, queue: &str) -> impl Iterator<Item = &'a Delivered> + use<'a> {
    ledger.messages(queue).chain(ledger.messages(&format!("{queue}{DEAD_SUFFIX}")))
}

#[cfg(test)]
mod tests;

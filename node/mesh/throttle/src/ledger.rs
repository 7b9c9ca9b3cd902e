//! Divides one channel's limits among its *participants*, the parts that ask for a share. Pure: time is an argument, and spans are in ms.
//!
//! **Rate.** There is one token bucket. Participants that ask get equal parts of what is in it, and where that is less than one each,
//! they take turns. Participants save tokens up for consumers that take batches. Until those are spent they take room in the bucket, so
//! that a burst stays within a second's worth.
//!
//! **Concurrency.** Participants get equal shares of the permits, but no more than they can use. A participant reuses its permits without asking,
//! so taking one away needs its word:
//!
//! ```text
//!  share lowered --> its holder has seen that --> its messages are answered --> another one gets the permit
//!  `reserved` stays                               `reserved` falls with them
//! ```
//!
//! Permits that do not divide evenly go round: a participant keeps one for a [`SLICE`], or for as long as its message takes.
//!
//! Under the policy `priority`, a participant gets only what those with more urgent messages leave. It could still reuse its permits for
//! other messages before the ledger has heard that its urgent ones are gone. So each participant is told a *floor*: the highest priority
//! that lacks a permit elsewhere.

use std::{cmp::Reverse, collections::BTreeMap};

use bruit_gossip::NodeId;
use bruit_policy::{Rate, Throttle};
use bruit_wire::NodeMs;

use crate::messages::{Demand, Grant};

/// The bucket and the participants together hold the tokens of this time, and one more. The rest of a second is for delays on the way.
const BURST: u64 = 900;
/// A new ledger has the tokens of this time, or one. The ledger before it may have granted a burst just now.
const FIRST_BURST: u64 = 250;
/// A rate is slow if each token takes this long.
const SLOW: u64 = 10_000;
/// The shortest pause between two rounds of tokens. A high rate is then granted in batches.
const ROUND: u64 = 10;
/// How long a participant keeps a permit for which others wait.
const SLICE: u64 = 500;
/// How long the permits of a participant that has vanished stay taken. Its consumers go on working, and a replica may take its leases over.
const LINGER: u64 = 3_000;
/// How long keepers need to hear of a change in the mesh, and to say what they have in flight.
pub(crate) const HANDOVER: u64 = 1_000;
/// How long a sign that a limit binds, or does not, counts.
const LATELY: u64 = 2_000;

pub(crate) type ParticipantId = u64;

/// Whether the mesh remembers a channel's last delivery. Under a faster rate, one early message is not worth that.
pub(crate) fn is_slow(throttle: Throttle) -> bool {
    throttle.rate.is_some_and(|rate| rate.per_ms / rate.count >= SLOW)
}

pub(crate) struct Ledger {
    throttle: Throttle,
    /// Nothing is granted before this time. Participants may hold shares from another coordinator, and have yet to report them.
    opens: NodeMs,
    /// Whether it is still in a handover. That ends with its first step after it `opens`.
    is_in_handover: bool,
    bucket: Bucket,
    participants: BTreeMap<ParticipantId, Participant>,
    /// The permits of participants that have vanished, by owner, each with when they are free.
    lingering: BTreeMap<NodeId, (u64, NodeMs)>,
    /// Counts the times that a participant has got something.
    turns: u64,
    /// Until when tokens count as lacking, as being left over, and permits as lacking.
    lacks_tokens: NodeMs,
    has_spare_tokens: NodeMs,
    lacks_permits: NodeMs,
}

/// Its content is counted in tokens times the rate's `per_ms`, so that each ms adds a whole number.
struct Bucket {
    content: u128,
    filled: NodeMs,
}

#[derive(Default)]
struct Participant {
    owner: NodeId,
    demand: Demand,
    /// Grants and tokens that it was sent, and what the last grant said.
    sent: u64,
    tokens: u64,
    told: Grant,
    /// The most messages that it may have in flight, by all that it has seen or is about to.
    reserved: u64,
    /// The number of the grant that last lowered its permits.
    lowered_by: u64,
    /// When it last got tokens and permits, by [`Ledger::turns`], and when it last got permits by the clock.
    tokens_turn: u64,
    permits_turn: u64,
    raised_at: NodeMs,
    is_owed_an_answer: bool,
}

impl Participant {
    /// What it needs to deliver its most urgent messages at once, if the channel has priorities.
    fn urgent(&self) -> Option<u64> {
        self.demand.urgent.map(|urgent| urgent.saturating_add(self.demand.in_flight))
    }

    /// The tokens that it may still have.
    fn unspent_tokens(&self) -> u64 {
        self.demand.spent.map_or(0, |spent| self.tokens.saturating_sub(spent))
    }

    const fn lacking_tokens(&self) -> u64 {
        self.demand.asked.saturating_sub(self.tokens)
    }
}

impl Ledger {
    pub(crate) fn new(throttle: Throttle, now: NodeMs, opens: NodeMs) -> Self {
        Self {
            throttle,
            opens,
            is_in_handover: now < opens,
            bucket: Bucket {
                content: throttle.rate.map_or(0, Bucket::first_content),
                filled: now.max(opens),
            },
            participants: BTreeMap::new(),
            lingering: BTreeMap::new(),
            turns: 0,
            lacks_tokens: NodeMs::ZERO,
            has_spare_tokens: NodeMs::ZERO,
            lacks_permits: NodeMs::ZERO,
        }
    }

    pub(crate) const fn throttle(&self) -> Throttle {
        self.throttle
    }

    /// Take into account that the channel has delivered a message `ago` ms before `now`, perhaps under an earlier ledger.
    pub(crate) fn follow_delivery(&mut self, now: NodeMs, ago: u64) {
        let Some(rate) = self.throttle.rate else { return };
        self.fill(now, rate);
        self.bucket.content = self.bucket.content.min(u128::from(ago) * u128::from(rate.count));
    }

    /// Add a participant with its first demand. It answers for what an earlier participant of its owner has left in flight.
    pub(crate) fn join(&mut self, now: NodeMs, id: ParticipantId, owner: NodeId, demand: Demand) {
        // A failover may ask before it has taken the leases over.
        if let Some((permits, until)) = self.lingering.remove(&owner).filter(|it| it.0 > demand.in_flight) {
            self.lingering.insert(owner, (permits - demand.in_flight, until.min(now.plus(HANDOVER / 2))));
        }
        self.participants.insert(id, Participant { owner, ..Participant::default() });
        self.hear(now, id, demand);
    }

    pub(crate) fn hear(&mut self, now: NodeMs, id: ParticipantId, demand: Demand) {
        if let Some(rate) = self.throttle.rate {
            // The tokens that the participant has spent took room until now.
            self.fill(now, rate);
        }
        let Some(participant) = self.participants.get_mut(&id) else { return };
        let returned = demand.returned.min(participant.tokens).saturating_sub(participant.demand.returned);
        let may_use = if demand.seen >= participant.lowered_by {
            participant.told.permits
        } else {
            participant.reserved
        };
        participant.reserved = may_use.max(demand.in_flight);
        participant.is_owed_an_answer = true;
        participant.demand = demand;

        if let Some(rate) = self.throttle.rate.filter(|_| returned > 0) {
            self.add_content(rate, u128::from(returned) * u128::from(rate.per_ms));
            self.has_spare_tokens = now.plus(LATELY);
        }
    }

    /// Remove a participant. One that has wanted nothing had nothing in flight, and would have asked before it delivered much.
    pub(crate) fn leave(&mut self, now: NodeMs, id: ParticipantId) {
        if let Some(participant) =
            self.participants.remove(&id).filter(|participant| participant.demand.permits > 0)
        {
            self.lingering.insert(participant.owner, (participant.reserved, now.plus(LINGER)));
        }
    }

    pub(crate) fn is_open(&self, now: NodeMs) -> bool {
        now >= self.opens
    }

    /// Grant nothing before a time, and gather no tokens either.
    pub(crate) fn open_no_sooner(&mut self, at: NodeMs) {
        self.opens = self.opens.max(at);
        self.bucket.filled = self.bucket.filled.max(at);
    }

    /// Grant nothing for another [`HANDOVER`].
    pub(crate) fn stay_closed(&mut self, now: NodeMs) {
        self.opens = self.opens.max(now.plus(HANDOVER));
    }

    /// Whether messages may be in flight that no participant has reported.
    pub(crate) fn is_unsure(&self, now: NodeMs) -> bool {
        self.throttle.concurrency.is_some() && (now < self.opens || !self.lingering.is_empty())
    }

    /// Keep the permits of those messages for another [`HANDOVER`]. A ledger that has not opened does not know how many they are.
    pub(crate) fn stay_unsure(&mut self, now: NodeMs) {
        if now < self.opens {
            self.stay_closed(now);
        }
        self.lingering.values_mut().for_each(|(_, until)| *until = (*until).max(now.plus(HANDOVER)));
    }

    /// Whether its next step may free the permits of jobs that no participant has reported.
    pub(crate) fn may_lack_reports(&self) -> bool {
        self.throttle.concurrency.is_some() && (self.is_in_handover || !self.lingering.is_empty())
    }

    /// Keep those permits for a moment longer.
    pub(crate) fn await_reports(&mut self, now: NodeMs) {
        let soon = now.plus(HANDOVER / 4);
        if self.is_in_handover {
            self.opens = self.opens.max(soon);
        }
        self.lingering.values_mut().for_each(|(_, until)| *until = (*until).max(soon));
    }

    /// Whether a new ledger would grant no more than this one.
    pub(crate) fn is_blank(&self) -> bool {
        let is_full =
            self.throttle.rate.is_none_or(|rate| self.bucket.content >= Bucket::first_content(rate));
        self.participants.is_empty() && self.lingering.is_empty() && is_full
    }

    /// Decide what to tell the participants.
    pub(crate) fn step(&mut self, now: NodeMs) -> Vec<(ParticipantId, Grant)> {
        self.lingering.retain(|_, (_, until)| *until > now);
        let is_open = self.is_open(now);
        self.is_in_handover = !is_open;
        let tokens = self.throttle.rate.filter(|_| is_open).map(|rate| self.hand_out_tokens(now, rate));
        let permits =
            self.throttle.concurrency.filter(|_| is_open).map(|limit| self.move_permits(now, limit));

        let waiting = permits.as_ref().map(|permits| self.most_urgent_without(permits)).unwrap_or_default();

        let mut grants = Vec::new();
        for (id, participant) in &mut self.participants {
            let grant = Grant {
                tokens: tokens.as_ref().and_then(|all| all.get(id).copied()).unwrap_or(0),
                permits: permits.as_ref().and_then(|all| all.get(id).copied()).unwrap_or(0),
                is_held_by_rate: self.lacks_tokens > now && self.has_spare_tokens <= now,
                is_held_by_concurrency: self.lacks_permits > now,
                floor: waiting.iter().find(|(_, other)| other != id).map(|(priority, _)| *priority),
            };
            debug_assert!(
                grant.permits <= participant.reserved,
                "a participant may use permits that count as free"
            );
            if std::mem::take(&mut participant.is_owed_an_answer)
                || grant != (Grant { tokens: 0, ..participant.told })
            {
                participant.sent += 1;
                participant.lowered_by = if grant.permits < participant.told.permits {
                    participant.sent
                } else {
                    participant.lowered_by
                };
                participant.told = grant;
                grants.push((*id, grant));
            }
        }
        grants
    }

    /// The participants with priorities that want more than their `permits`, the most urgent first.
    fn most_urgent_without(&self, permits: &BTreeMap<ParticipantId, u64>) -> Vec<(i64, ParticipantId)> {
        let lacks = |(id, participant): &(&ParticipantId, &Participant)| {
            let Demand { urgent, permits: wanted, in_flight, .. } = participant.demand;
            urgent.is_some() && wanted > in_flight.max(permits[*id])
        };
        let mut waiting = Vec::from_iter(
            self.participants
                .iter()
                .filter(lacks)
                .map(|(id, participant)| (participant.demand.priority, *id)),
        );
        waiting.sort_by_key(|(priority, _)| Reverse(*priority));
        waiting
    }

    /// When to [`step`](Self::step) again, unless a participant says something before.
    pub(crate) fn next_step(&self, now: NodeMs) -> NodeMs {
        let is_asked = self.participants.values().any(|participant| participant.lacking_tokens() > 0);
        let token = self
            .throttle
            .rate
            .filter(|_| is_asked)
            .map(|rate| self.bucket.next_token(rate).max(now.plus(ROUND)));
        if now < self.opens { self.opens } else { token.unwrap_or(NodeMs(u64::MAX)).min(now.plus(SLICE / 5)) }
    }

    fn fill(&mut self, now: NodeMs, rate: Rate) {
        let passed = now.since(self.bucket.filled);
        self.bucket.filled = self.bucket.filled.max(now);
        self.add_content(rate, u128::from(passed) * u128::from(rate.count));
    }

    fn add_content(&mut self, rate: Rate, content: u128) {
        let room = Bucket::size(rate).saturating_sub(self.unspent(rate));
        self.bucket.content = self.bucket.content.saturating_add(content).min(room);
    }

    /// The tokens that participants may still have, in the unit of the bucket.
    fn unspent(&self, rate: Rate) -> u128 {
        self.participants
            .values()
            .map(|participant| u128::from(participant.unspent_tokens()) * u128::from(rate.per_ms))
            .sum()
    }

    fn hand_out_tokens(&mut self, now: NodeMs, rate: Rate) -> BTreeMap<ParticipantId, u64> {
        self.fill(now, rate);

        let mut asking = Vec::from_iter(
            self.participants.iter_mut().filter(|(_, participant)| participant.lacking_tokens() > 0),
        );
        asking
            .sort_by_key(|(_, participant)| (Reverse(participant.demand.priority), participant.tokens_turn));
        let wants = Vec::from_iter(asking.iter().map(|(_, participant)| participant.lacking_tokens()));
        let shares =
            divide_by_priority((self.bucket.content / u128::from(rate.per_ms)) as u64, &asking, &wants);
        if shares != wants {
            self.lacks_tokens = now.plus(LATELY);
        }

        let mut granted = BTreeMap::new();
        for ((id, participant), share) in asking.into_iter().zip(shares).filter(|(_, share)| *share > 0) {
            self.bucket.content -= u128::from(share) * u128::from(rate.per_ms);
            self.turns += 1;
            (participant.tokens, participant.tokens_turn) = (participant.tokens + share, self.turns);
            granted.insert(*id, share);
        }
        debug_assert!(
            granted.is_empty() || self.bucket.content + self.unspent(rate) <= Bucket::size(rate),
            "more than a burst is granted"
        );
        granted
    }

    fn taken_permits(&self) -> u64 {
        let lingering = self.lingering.values().map(|(permits, _)| *permits);
        self.participants
            .values()
            .map(|participant| participant.reserved)
            .chain(lingering)
            .fold(0, u64::saturating_add)
    }

    /// Return the permits of each participant.
    fn move_permits(&mut self, now: NodeMs, limit: u64) -> BTreeMap<ParticipantId, u64> {
        let taken = self.taken_permits();
        let mut free = limit.saturating_sub(taken);

        // Those in their slice come first, then those that have waited longest.
        let mut participants = Vec::from_iter(&mut self.participants);
        participants.sort_by_key(|(_, participant)| {
            (
                Reverse(participant.demand.priority),
                participant.told.permits == 0 || now >= participant.raised_at.plus(SLICE),
                participant.permits_turn,
            )
        });
        let wants = Vec::from_iter(participants.iter().map(|(_, participant)| participant.demand.permits));
        let shares = divide_by_priority(limit, &participants, &wants);
        let is_used = |(_, participant): &(_, &mut Participant)| {
            participant.demand.was_full || participant.told.permits == 0
        };
        if shares != wants && participants.iter().all(is_used) {
            self.lacks_permits = now.plus(LATELY);
        }
        // What nobody wants is lent to all, so that their next message need not ask.
        let lent = (limit - shares.iter().sum::<u64>()).checked_div(participants.len() as u64).unwrap_or(0);

        let mut permits = BTreeMap::new();
        // The highest priority whose share is not free yet.
        let mut unserved = None;
        for ((id, participant), share) in participants.into_iter().zip(shares) {
            let possible = (share + lent).min(participant.reserved.saturating_add(free));
            // Messages that it has brought along beyond the limit must not be replaced.
            let possible = if taken > limit { possible.min(participant.told.permits) } else { possible };
            // Below the floor, a spare permit would lie idle while the urgent message waits for a busy one.
            let Demand { priority, in_flight, .. } = participant.demand;
            let possible = if unserved > Some(priority) { possible.min(in_flight) } else { possible };
            unserved = unserved.or((possible < share).then_some(priority));

            free -= possible.saturating_sub(participant.reserved);
            participant.reserved = participant.reserved.max(possible);
            if possible > participant.told.permits {
                self.turns += 1;
                (participant.permits_turn, participant.raised_at) = (self.turns, now);
            }
            permits.insert(*id, possible);
        }
        debug_assert!(self.taken_permits() <= limit.max(taken), "a permit is granted that is not free");
        permits
    }
}

impl Bucket {
    fn size(rate: Rate) -> u128 {
        let token = u128::from(rate.per_ms);
        let within = |ms: u64| u128::from(ms) * u128::from(rate.count);
        // It takes a moment to hear that a token is spent, and what has gathered by then must not spill.
        (within(BURST) + token).min(within(1000)).max(token + within(FIRST_BURST))
    }

    fn first_content(rate: Rate) -> u128 {
        (u128::from(FIRST_BURST) * u128::from(rate.count)).max(rate.per_ms.into())
    }

    fn next_token(&self, rate: Rate) -> NodeMs {
        let lacking = u128::from(rate.per_ms).saturating_sub(self.content);
        self.filled.plus(lacking.div_ceil(u128::from(rate.count)) as u64)
    }
}

/// Equal parts of a `total`, but for nobody more than it wants. What does not divide goes to the first ones.
fn divide(total: u64, wants: &[u64]) -> Vec<u64> {
    let mut ascending = wants.to_vec();
    ascending.sort_unstable();
    let (mut left, mut level) = (total, u64::MAX);
    for (done, want) in ascending.into_iter().enumerate() {
        let part = left / (wants.len() - done) as u64;
        if want > part {
            level = part;
            break;
        }
        left -= want;
    }

    let mut shares = Vec::from_iter(wants.iter().map(|want| level.min(*want)));
    let rest = total - shares.iter().sum::<u64>();
    let unsatisfied = shares.iter_mut().zip(wants).filter(|(share, want)| **share < **want);
    unsatisfied.take(rest as usize).for_each(|(share, _)| *share += 1);
    shares
}

/// The same for `participants` that are sorted by priority, the highest first. Nothing is known of a participant's other messages, so these get
/// only what the most urgent ones of all participants leave.
fn divide_by_priority(
    total: u64,
    participants: &[(&ParticipantId, &mut Participant)],
    wants: &[u64],
) -> Vec<u64> {
    let is_equal = |one: &usize, other: &usize| {
        participants[*one].1.demand.priority == participants[*other].1.demand.priority
    };
    let (permits, mut shares, mut left) =
        (Vec::from_iter(0..participants.len()), vec![0; participants.len()], total);
    for is_urgent in [true, false] {
        for equals in permits.chunk_by(is_equal) {
            let most = |at: usize| participants[at].1.urgent().filter(|_| is_urgent).unwrap_or(u64::MAX);
            let lacking = Vec::from_iter(equals.iter().map(|at| wants[*at].min(most(*at)) - shares[*at]));
            for (at, share) in equals.iter().zip(divide(left, &lacking)) {
                shares[*at] += share;
                left -= share;
            }
        }
    }
    debug_assert!(left == 0 || shares == wants, "{left} are kept from participants that want them");
    shares
}

#[cfg(test)]
mod tests;

//! Keeps credit for far owners from holding up near messages. Pure.
//!
//! Credit is room that no other message can use until it is back, which takes a round trip. So a far owner sometimes *stands back*,
//! and gets only what the others leave:
//!
//! | the far owner | stands back |
//! |---|---|
//! | has messages, and so has a much nearer one | once far credit has had its part of the consumers' time |
//! | has no messages, or consumers of its own | while near messages keep coming |
//!
//! **Invariant:** both end by themselves, at a known time. So no backlog starves, and no consumer stays idle beside one.

use bruit_wire::NodeMs;

use crate::{
    FEW,
    credit::{self, Owner},
};

/// Consumers spend one of so many parts of their time waiting for far messages while nearer ones are there.
const PARTS: u64 = 10;
/// The longest that far owners stand back for that, in ms.
const REST_MAX: u64 = 10_000;
/// An owner is much nearer than one that is more than so many times as far.
const MUCH: u64 = 3;
/// Near messages keep coming if the last one came within so many round trips of the far owner, and within this time, in ms.
const LATELY_TRIPS: u64 = 3;
const LATELY_MAX: u64 = 500;
/// The room that is kept for them, in messages.
const RESERVE: u64 = 8;

/// What there is to divide, and among whom.
#[derive(Debug, Clone, Copy)]
pub(super) struct Demand<'a> {
    /// The consumers' free capacity and their total RDY.
    pub(super) capacity: u64,
    pub(super) ready: u64,
    /// The most that an owner gets in one turn.
    pub(super) chunk: u64,
    /// The turn of the node's own channel, if messages wait there.
    pub(super) own: Option<u64>,
    pub(super) owners: &'a [Owner],
    /// Whether near messages have to wait for a higher priority. Room is of no use to them then.
    pub(super) is_near_outranked: bool,
}

/// What a feed remembers of near and far work.
#[derive(Debug, Default)]
pub(super) struct Pacing {
    now: NodeMs,
    /// When a near message last came.
    near_at: Option<NodeMs>,
    /// The part of RDY that is with far owners while nearer messages wait, in thousandths.
    away: u64,
    /// For how long far owners have to make up for that, in thousandths of a ms.
    debt: u64,
}

impl Pacing {
    pub(super) fn advance(&mut self, now: NodeMs) {
        // Two threads may tell the time out of order.
        let passed = now.since(self.now);
        self.now = self.now.max(now);
        self.debt =
            (self.debt + passed * self.away * PARTS).saturating_sub(passed * 1000).min(REST_MAX * 1000);
    }

    pub(super) const fn now(&self) -> NodeMs {
        self.now
    }

    pub(super) const fn note_near_message(&mut self) {
        self.near_at = Some(self.now);
    }

    /// Return a share for each owner, as [`credit::divide`] does, and when the first one ceases to stand back.
    pub(super) fn divide(&mut self, demand: Demand<'_>) -> (Vec<u64>, Option<NodeMs>) {
        let Demand { capacity, ready, chunk, own, owners, is_near_outranked } = demand;
        if owners.iter().all(|owner| owner.distance == 0) {
            self.away = 0;
            return (credit::divide(capacity, chunk, own, owners), None);
        }

        let waiting = owners.iter().filter(|owner| owner.waiting > 0);
        let nearest = waiting.map(|owner| owner.distance).chain(own.map(|_| 0)).min().unwrap_or_default();
        let delays_nearer = |owner: &Owner| owner.waiting > 0 && owner.distance > MUCH * nearest;
        let stands_back_until = |owner: &Owner| {
            let rested = delays_nearer(owner).then_some(self.now.plus(self.debt / 1000));
            let near_at = self.near_at.filter(|_| !owner.needs_help() && !is_near_outranked);
            let quiet = near_at.map(|at| at.plus(LATELY_MAX.min(LATELY_TRIPS * owner.distance)));
            rested.max(quiet).filter(|until| *until > self.now)
        };
        let ends = Vec::from_iter(owners.iter().map(stands_back_until));
        let mut shares = divide_in_two_ranks(demand, |at| ends[at].is_some());
        if owners.len() > FEW {
            // Each rank lends by itself, and owners change ranks all the time. Credit would gather at those that were once in a
            // small one, and would have to be called back from all.
            let part = (capacity / 2 / owners.len() as u64).max(1);
            for (share, owner) in shares.iter_mut().zip(owners) {
                *share = owner.waiting.saturating_add(part).min(*share);
            }
        }

        let away = owners.iter().zip(&shares).filter(|(owner, _)| delays_nearer(owner));
        let away: u64 = away.map(|(owner, share)| owner.held.max(*share)).sum();
        self.away = 1000 * away.min(ready) / ready.max(1);
        (shares, ends.into_iter().flatten().min())
    }
}

fn divide_in_two_ranks(demand: Demand<'_>, stands_back: impl Fn(usize) -> bool) -> Vec<u64> {
    let Demand { capacity: mut left, chunk, own, owners, .. } = demand;
    let (back, front): (Vec<usize>, Vec<usize>) = (0..owners.len()).partition(|at| stands_back(*at));
    let mut shares = vec![0; owners.len()];

    // This credit would be used before a request to return it arrived.
    for &at in back.iter().filter(|at| owners[**at].waiting > 0) {
        shares[at] = owners[at].held.min(left);
        left -= shares[at];
    }

    let first = Vec::from_iter(front.iter().map(|at| owners[*at]));
    for (&at, share) in front.iter().zip(credit::divide(left, chunk, own, &first)) {
        shares[at] = share;
        left -= share;
    }
    if own.is_some() || front.iter().any(|at| owners[*at].waiting > shares[*at]) {
        return shares;
    }

    let rest =
        |&at: &usize| Owner { waiting: owners[at].waiting.saturating_sub(shares[at]), held: 0, ..owners[at] };
    let second = Vec::from_iter(back.iter().map(rest));
    for (&at, share) in back.iter().zip(credit::divide(left.saturating_sub(RESERVE), chunk, None, &second)) {
        shares[at] += share;
    }
    shares
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn backlog(distance: u64) -> Owner {
        Owner { waiting: 1000, served: false, held: 0, turn: 0, distance }
    }

    fn demand(ready: u64, owners: &[Owner]) -> Demand<'_> {
        Demand {
            capacity: ready,
            ready,
            chunk: credit::chunk(ready),
            own: None,
            owners,
            is_near_outranked: false,
        }
    }

    /// The percentage of its time that a consumer with RDY 1 spends on each of these owners.
    fn time_spent<const N: usize>(distances: [u64; N]) -> [u64; N] {
        let (mut pacing, mut owners, mut spent) = (Pacing::default(), distances.map(backlog), [0; N]);
        while pacing.now < NodeMs(60_000) {
            let at = pacing.divide(demand(1, &owners)).0.iter().position(|share| *share == 1).unwrap();
            spent[at] += distances[at].max(1);
            pacing.advance(NodeMs(spent.iter().sum()));
            owners[at].turn = pacing.now.0;
        }
        spent.map(|ms| (ms + 300) / 600)
    }

    #[test]
    fn far_backlogs_share_a_tenth_of_the_time() {
        assert_eq!(time_spent([0, 70]), [90, 10]);
        assert_eq!(time_spent([0, 70, 70]), [90, 5, 5]);
        assert_eq!(time_spent([20, 600]), [90, 10]);
        assert_eq!(time_spent([60, 90]), [40, 60], "neither is much nearer");
    }

    #[test]
    fn room_is_kept_while_near_messages_keep_coming() {
        let (mut pacing, served) = (Pacing::default(), [Owner { served: true, ..backlog(70) }]);
        pacing.note_near_message();
        assert_eq!(pacing.divide(demand(1, &served)), (vec![0], Some(NodeMs(210))));
        assert_eq!(pacing.divide(demand(100, &served)).0, [100 - RESERVE]);
        assert_eq!(pacing.divide(demand(1, &[backlog(70)])).0, [1], "nobody else would take them");
        assert_eq!(pacing.divide(Demand { is_near_outranked: true, ..demand(1, &served) }).0, [1]);
        pacing.advance(NodeMs(210));
        assert_eq!(pacing.divide(demand(1, &served)), (vec![1], None));
    }

    #[test]
    fn a_far_owner_among_many_is_lent_no_more_than_the_others() {
        let (mut pacing, mut owners) = (Pacing::default(), [Owner { waiting: 0, ..backlog(0) }; 50]);
        owners[0].distance = 70;
        pacing.note_near_message();
        assert_eq!(pacing.divide(demand(200, &owners)).0, [2; 50]);
        owners[0].waiting = 1000;
        assert_eq!(pacing.divide(demand(200, &owners)).0[0], 200, "but its backlog gets all");
    }

    proptest! {
        #[test]
        fn capacity_is_not_exceeded_and_not_idle_for_long(
            ready in 1_u64..40,
            debt in 0..REST_MAX * 1000,
            owners in prop::collection::vec((0_u64..4, any::<bool>(), 0_u64..3, 0_u64..5), 1..6),
        ) {
            let owner = |(waiting, served, held, far): (u64, bool, u64, u64)| Owner { waiting, served, held, ..backlog(70 * far) };
            let owners = Vec::from_iter(owners.into_iter().map(owner));
            let mut pacing = Pacing { debt, near_at: Some(NodeMs::ZERO), ..Pacing::default() };
            let (shares, again) = pacing.divide(demand(ready, &owners));
            prop_assert!(shares.iter().sum::<u64>() <= ready);

            let is_used = owners.iter().zip(shares).any(|(owner, share)| owner.waiting.min(share) > 0);
            let is_wanted = owners.iter().any(|owner| owner.waiting > 0);
            prop_assert!(is_used || !is_wanted || again.is_some_and(|at| at <= NodeMs(LATELY_MAX)));
        }
    }
}

//! Participants that hear and are heard late, against the promises of the two policies.

use std::collections::VecDeque;

use bruit_wire::NodeMs;
use proptest::prelude::*;

use super::*;

/// A part of a channel with an endless backlog, behind a link with a delay.
#[derive(Default)]
struct Part {
    delay: u64,
    /// How long its messages take.
    takes: u64,
    demand: Demand,
    permits: u64,
    tokens: u64,
    /// When each message in flight is answered.
    flight: VecDeque<u64>,
    up: VecDeque<(u64, Demand)>,
    down: VecDeque<(u64, Grant)>,
    delivered: Vec<u64>,
}

impl Part {
    fn tick(&mut self, now: u64, throttle: Throttle) {
        let before = self.demand;
        while let Some((_, grant)) = self.down.front().copied().filter(|(at, _)| *at <= now) {
            self.down.pop_front();
            (self.permits, self.tokens) = (grant.permits, self.tokens + grant.tokens);
            self.demand.seen += 1;
        }
        self.flight.retain(|end| *end > now);
        while throttle.rate.is_none_or(|_| self.tokens > 0)
            && throttle.concurrency.is_none_or(|_| (self.flight.len() as u64) < self.permits)
        {
            self.tokens = self.tokens.saturating_sub(1);
            self.flight.push_back(now + self.takes);
            self.delivered.push(now);
        }

        self.demand.asked = self.delivered.len() as u64 + throttle.rate.map_or(0, |rate| rate.within(1000));
        self.demand.spent = Some(self.delivered.len() as u64);
        (self.demand.in_flight, self.demand.permits, self.demand.was_full) =
            (self.flight.len() as u64, u64::MAX, true);
        if self.demand != (Demand { seen: self.demand.seen, ..before }) || now.is_multiple_of(100) {
            self.up.push_back((now + self.delay, self.demand));
        }
    }
}

/// Run for 20 s, and return the parts with the most messages that were ever in flight.
fn run(throttle: Throttle, parts: &[(u64, u64)]) -> (Vec<Part>, usize) {
    let mut parts =
        Vec::from_iter(parts.iter().map(|&(delay, takes)| Part { delay, takes, ..Part::default() }));
    let (mut ledger, mut most, mut due) = (Ledger::new(throttle, NodeMs::ZERO, NodeMs::ZERO), 0, 0);
    (0..parts.len() as u64).for_each(|id| ledger.join(NodeMs::ZERO, id, NodeId::new(id), Demand::default()));
    for now in 0..20_000 {
        for (id, part) in (0..).zip(&mut parts) {
            part.tick(now, throttle);
            while let Some((_, demand)) = part.up.front().copied().filter(|(at, _)| *at <= now) {
                part.up.pop_front();
                ledger.hear(NodeMs(now), id, demand);
                due = now;
            }
        }
        if now >= due {
            for (id, grant) in ledger.step(NodeMs(now)) {
                let part = &mut parts[id as usize];
                part.down.push_back((now + part.delay, grant));
            }
            due = ledger.next_step(NodeMs(now)).0;
        }
        most = most.max(parts.iter().map(|part| part.flight.iter().filter(|end| **end > now).count()).sum());
    }
    (parts, most)
}

fn parts() -> impl Strategy<Value = Vec<(u64, u64)>> {
    prop::collection::vec((0_u64..20, 1_u64..900), 1..6)
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(24))]

    #[test]
    fn a_rate_is_reached_and_not_exceeded_and_every_participant_gets_its_part(count in 2_u64..400, parts in parts()) {
        let (parts, _) = run(Throttle { rate: Some(Rate { count, per_ms: 1000 }), concurrency: None }, &parts);
        for start in (0..10_000).step_by(500) {
            let all = parts.iter().flat_map(|part| &part.delivered);
            let within = all.filter(|at| (start..start + 10_000).contains(*at)).count() as u64;
            prop_assert!((9 * count..=11 * count).contains(&within), "{within} from {start}");
        }
        prop_assert!(parts.iter().all(|part| part.delivered.len() as u64 >= 15 * count / parts.len() as u64));
    }

    #[test]
    fn all_permits_are_used_and_no_more_and_every_participant_gets_a_turn(limit in 1_u64..9, parts in parts()) {
        let (parts, most) = run(Throttle { rate: None, concurrency: Some(limit) }, &parts);
        prop_assert_eq!(most as u64, limit);
        prop_assert!(parts.iter().all(|part| part.delivered.iter().any(|at| *at > 10_000)));
        let busy: u64 = parts.iter().map(|part| part.delivered.len() as u64 * part.takes).sum();
        prop_assert!(busy >= 20_000 * limit * 8 / 10, "{busy}");
    }

    #[test]
    fn a_total_is_divided_evenly_as_far_as_it_is_wanted(total in 0_u64..100, wants in prop::collection::vec(0_u64..30, 0..8)) {
        let shares = divide(total, &wants);
        prop_assert_eq!(shares.iter().sum::<u64>(), total.min(wants.iter().sum()));
        for (share, want) in shares.iter().zip(&wants) {
            prop_assert!(share == want || (share < want && shares.iter().all(|other| *other <= share + 1)));
        }
    }
}

#[test]
fn what_is_in_flight_elsewhere_counts_until_it_is_answered_or_its_participant_is_long_gone() {
    let mut ledger = Ledger::new(Throttle { rate: None, concurrency: Some(3) }, NodeMs::ZERO, NodeMs(1000));
    let permits = |ledger: &mut Ledger, now| {
        ledger.step(NodeMs(now));
        ledger.participants[&1].told.permits
    };
    ledger.join(NodeMs::ZERO, 1, NodeId::new(1), Demand { permits: 9, ..Demand::default() });
    assert_eq!(permits(&mut ledger, 999), 0, "others have yet to report");

    ledger.join(NodeMs(999), 2, NodeId::new(2), Demand { in_flight: 2, permits: 2, ..Demand::default() });
    assert_eq!(permits(&mut ledger, 1000), 1);
    ledger.leave(NodeMs(1000), 2);
    assert_eq!([999 + LINGER, 1000 + LINGER].map(|now| permits(&mut ledger, now)), [1, 3]);
}

#[test]
fn a_successor_has_a_moment_to_report_what_it_takes_over() {
    let mut ledger = Ledger::new(Throttle { rate: None, concurrency: Some(3) }, NodeMs::ZERO, NodeMs::ZERO);
    let running = |in_flight| Demand { in_flight, permits: in_flight, ..Demand::default() };
    ledger.join(NodeMs::ZERO, 2, NodeId::new(2), running(2));
    ledger.leave(NodeMs::ZERO, 2);
    ledger.join(NodeMs::ZERO, 3, NodeId::new(2), running(1));
    ledger.join(NodeMs::ZERO, 1, NodeId::new(1), Demand { permits: 9, ..Demand::default() });
    let permits = [HANDOVER / 2 - 1, HANDOVER / 2].map(|now| {
        ledger.step(NodeMs(now));
        ledger.participants[&1].told.permits
    });
    assert_eq!(permits, [1, 2]);
}

#[test]
fn a_participant_gets_only_what_those_with_more_urgent_messages_leave() {
    let mut ledger = Ledger::new(Throttle { rate: None, concurrency: Some(5) }, NodeMs::ZERO, NodeMs::ZERO);
    for (participant, priority, urgent) in [(1, 0, 9), (2, 7, 3), (3, 0, 9), (4, -1, 9)] {
        ledger.join(
            NodeMs::ZERO,
            participant,
            NodeId::new(participant),
            Demand { permits: 9, priority, urgent: Some(urgent), ..Demand::default() },
        );
    }
    assert_eq!(
        Vec::from_iter(ledger.step(NodeMs::ZERO).iter().map(|(_, grant)| grant.permits)),
        [1, 3, 1, 0]
    );
}

#[test]
fn participants_together_save_up_the_tokens_of_a_second_and_no_more() {
    let mut ledger = Ledger::new(
        Throttle { rate: Some(Rate { count: 10, per_ms: 1000 }), concurrency: None },
        NodeMs::ZERO,
        NodeMs::ZERO,
    );
    let granted = |ledger: &mut Ledger, times: std::ops::Range<u64>| -> u64 {
        times.step_by(10).flat_map(|now| ledger.step(NodeMs(now))).map(|(_, grant)| grant.tokens).sum()
    };
    let demand = Demand { asked: 100, spent: Some(0), ..Demand::default() };
    (1..=2).for_each(|participant| ledger.join(NodeMs::ZERO, participant, NodeId::new(participant), demand));
    assert_eq!(granted(&mut ledger, 0..5000), 10);

    ledger.hear(NodeMs(5000), 1, Demand { spent: Some(3), ..demand });
    assert_eq!([5000..5090, 5090..9000].map(|times| granted(&mut ledger, times)), [0, 3]);
}

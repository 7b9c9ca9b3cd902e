//! The breaker between a small channel and an application that is a function.

use std::collections::{BTreeSet, VecDeque};

use super::*;

const TICK_MS: u64 = 10;
const LEASE_MS: u64 = 60_000;
const GRACE_MS: u64 = 600_000;
const MAX_ATTEMPTS: u16 = 3;
const OK: Answer = Answer::Handled;
const ERROR: Answer = Answer::Failed(Symptom::Error);
const HANG_UP: Answer = Answer::Failed(Symptom::HangUp);
const UNAVAILABLE: Answer = Answer::Failed(Symptom::Unavailable);
const TIMEOUT: Answer = Answer::Failed(Symptom::Timeout);

/// A message's number, and the attempts that it has used.
type Message = (u64, u16);

/// In which order the channel delivers.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Order {
    Plain,
    /// The lowest number first.
    Priority,
    /// The same, and only once all before it are gone.
    Strict,
}

/// Times are in ms.
struct World {
    breaker: Breaker,
    start: Instant,
    now: u64,
    is_healthy: Option<bool>,
    retry_after: Option<Duration>,
    waiting: VecDeque<Message>,
    /// As in a channel, these have eight turns for each turn of those that wait.
    given_back: VecDeque<Message>,
    turns: u64,
    order: Order,
    deferred: Vec<(u64, Message)>,
    taken: BTreeMap<Delivery, Message>,
    /// When each request ends, and how.
    open: BTreeMap<Delivery, (u64, Answer)>,
    /// Messages that end the application when their request ends, and what it looks like for a second after that.
    poison: Option<(u64, Answer)>,
    crashes: Vec<u64>,
    requests: usize,
    blamed: BTreeSet<u64>,
    finished: usize,
    dead: Vec<u64>,
}

impl World {
    fn new(concurrency: usize, messages: u64) -> Self {
        Self {
            breaker: Breaker::new(concurrency, Duration::from_millis(GRACE_MS)),
            start: Instant::now(),
            now: 0,
            is_healthy: None,
            retry_after: None,
            waiting: (0..messages).map(|number| (number, 0)).collect(),
            given_back: VecDeque::new(),
            turns: 0,
            order: Order::Plain,
            deferred: Vec::new(),
            taken: BTreeMap::new(),
            open: BTreeMap::new(),
            poison: None,
            crashes: Vec::new(),
            requests: 0,
            blamed: BTreeSet::new(),
            finished: 0,
            dead: Vec::new(),
        }
    }

    fn instant(&self) -> Instant {
        self.start + Duration::from_millis(self.now)
    }

    /// Go on for `length`, or until no message is left. The application says how long a request takes, and how it ends.
    fn run(&mut self, length: u64, mut application: impl FnMut(&Self, u64) -> (u64, Answer)) {
        self.breaker.is_ordered = self.order == Order::Strict;
        let end = self.now + length;
        while self.now < end && !self.is_done() {
            self.now += TICK_MS;
            let now = self.now;
            self.waiting.extend(self.deferred.extract_if(.., |(due, _)| *due <= now).map(|(_, it)| it));
            self.answer();
            loop {
                self.step(&mut application);
                let count = self.breaker.wanted(self.instant()).min(self.line_up());
                if count == 0 {
                    break;
                }
                for _ in 0..count {
                    self.turns += 1;
                    let is_new = self.given_back.is_empty()
                        || (self.turns.is_multiple_of(9) && !self.waiting.is_empty());
                    let message =
                        if is_new { &mut self.waiting } else { &mut self.given_back }.pop_front().unwrap();
                    self.taken
                        .insert(self.breaker.took(MessageId::new(1, message.0), self.instant()), message);
                }
            }
            assert!(self.open.len() <= self.breaker.concurrency);
            let holds_any = self.taken.len() > self.open.len();
            assert!(!holds_any || self.breaker.wake_at(self.instant()).is_some(), "a lease would run out");
        }
    }

    /// Return how many messages the channel would deliver.
    fn line_up(&mut self) -> usize {
        if self.order != Order::Plain {
            self.waiting.append(&mut self.given_back);
            self.waiting.make_contiguous().sort_unstable();
        }
        let count = self.waiting.len() + self.given_back.len();
        match self.order {
            Order::Strict => count.min((self.taken.is_empty() && self.deferred.is_empty()).into()),
            Order::Plain | Order::Priority => count,
        }
    }

    fn is_done(&self) -> bool {
        self.waiting.is_empty()
            && self.given_back.is_empty()
            && self.deferred.is_empty()
            && self.taken.is_empty()
    }

    fn answer(&mut self) {
        let now = self.now;
        let is_poison = |delivery| self.poison.is_some_and(|(number, _)| self.taken[delivery].0 == number);
        let fatal = self.open.iter().find(|(delivery, it)| **it == (now, OK) && is_poison(delivery));
        if let Some((_, down)) = fatal.and(self.poison) {
            self.crashes.push(now);
            let answer = if down == Answer::Unreachable { HANG_UP } else { down };
            self.open.values_mut().for_each(|request| *request = (now, answer));
        }
        let ended =
            Vec::from_iter(self.open.iter().filter(|(_, it)| it.0 <= now).map(|(key, it)| (*key, it.1)));
        for (delivery, answer) in ended {
            self.open.remove(&delivery);
            self.breaker.answered(
                delivery,
                (answer, self.retry_after),
                Duration::from_millis(LEASE_MS),
                self.instant(),
            );
            if answer == OK {
                self.taken.remove(&delivery);
                self.finished += 1;
            }
        }
    }

    fn step(&mut self, application: &mut impl FnMut(&Self, u64) -> (u64, Answer)) {
        let now = self.instant();
        let healthy_at =
            (self.is_healthy == Some(true)).then(|| now - Duration::from_millis(self.now % 1_000));
        for action in
            self.breaker.step(Facts { now, is_withdrawn: self.is_healthy == Some(false), healthy_at })
        {
            match action {
                Action::Post { delivery, .. } => {
                    let is_down = self.crashes.last().is_some_and(|at| self.now < at + 1_000);
                    let (takes, answer) = match self.poison.filter(|_| is_down) {
                        Some((_, down)) => (TICK_MS, down),
                        None => application(self, self.taken[&delivery].0),
                    };
                    let end = if takes < LEASE_MS { (takes, answer) } else { (LEASE_MS, TIMEOUT) };
                    self.open.insert(delivery, (self.now + end.0, end.1));
                    self.requests += 1;
                }
                Action::Blame { delivery, .. } => {
                    let (number, attempts) = self.taken.remove(&delivery).unwrap();
                    self.blamed.insert(number);
                    self.breaker.retries(MessageId::new(1, number), now + Duration::from_secs(1));
                    match attempts + 1 {
                        MAX_ATTEMPTS => self.dead.push(number),
                        attempts => self.deferred.push((self.now + 1_000, (number, attempts))),
                    }
                }
                Action::Spare(delivery) => self.given_back.push_back(self.taken.remove(&delivery).unwrap()),
                Action::Postpone(delivery, delay) => {
                    self.deferred
                        .push((self.now + delay.as_millis() as u64, self.taken.remove(&delivery).unwrap()));
                }
                Action::Renew(delivery) | Action::Shelve(delivery) => {
                    assert!(self.taken.contains_key(&delivery))
                }
            }
        }
    }
}

#[test]
fn an_outage_of_any_kind_uses_no_attempt_and_full_speed_is_soon_back() {
    let kinds = [Answer::Unreachable, Answer::Busy, ERROR, HANG_UP, UNAVAILABLE, TIMEOUT];
    for (answer, messages) in kinds.into_iter().flat_map(|kind| [2, 4, 100_000].map(|count| (kind, count))) {
        let mut world = World::new(16, messages);
        if messages > 16 {
            world.run(1_000, |_, number| (50 + number % 5 * 10, OK));
        }
        let before = world.requests;
        world.run(300_000, |_, _| (if answer == TIMEOUT { 5_000 } else { TICK_MS }, answer));
        assert!(world.requests - before < if answer == ERROR { 1_500 } else { 150 }, "{answer:?}");
        assert!(world.breaker.outage().is_some(), "{answer:?}");

        world.run(10_000, |_, _| (50, OK));
        assert!(world.is_done() || world.open.len() == 16, "{answer:?}: {} are open", world.open.len());
        assert_eq!(world.blamed, [].into(), "{answer:?} with {messages} messages");
    }
}

#[test]
fn a_moment_of_health_amid_an_outage_condemns_nobody() {
    for answer in [ERROR, UNAVAILABLE] {
        let mut world = World::new(16, 1_000);
        world.run(120_000, |_, _| (TICK_MS, answer));
        world.run(120_000, |world, _| (TICK_MS, if world.finished == 0 { OK } else { answer }));
        assert!(world.finished > 0 && world.dead.is_empty(), "{answer:?}: {:?}", world.dead);
    }
}

#[test]
fn long_jobs_do_not_make_the_way_back_long() {
    let mut world = World::new(16, 100);
    world.run(60_000, |_, _| (TICK_MS, UNAVAILABLE));
    world.run(10_000, |_, _| (50_000, OK));
    assert_eq!(world.open.len(), 16);
}

#[test]
fn messages_that_fail_while_others_succeed_die_also_when_no_other_is_left() {
    for (answer, concurrency) in [ERROR, HANG_UP, UNAVAILABLE, TIMEOUT].into_iter().zip([16, 1, 16, 4]) {
        let mut world = World::new(concurrency, 200);
        let bad = [3, 4, 120];
        world.run(600_000, |_, number| (50, if bad.contains(&number) { answer } else { OK }));
        world.dead.sort_unstable();
        assert_eq!((&world.dead[..], world.finished), (&bad[..], 197), "{answer:?}");
    }
}

#[test]
fn a_run_of_bad_messages_does_not_block_those_behind_it() {
    let mut world = World::new(16, 2_000);
    world.run(120_000, |_, number| (TICK_MS, if number < 100 { ERROR } else { OK }));
    assert_eq!((world.dead.len(), world.finished), (100, 1_900));
}

#[test]
fn a_message_that_ends_the_application_dies_alone() {
    for (down, messages) in
        [Answer::Unreachable, UNAVAILABLE].into_iter().flat_map(|it| [(it, 50), (it, 3_000)])
    {
        let mut world = World::new(16, messages);
        world.poison = Some((40, down));
        world.run(600_000, |_, number| (if number == 40 { 50 } else { 100 }, OK));
        assert_eq!((&world.dead[..], world.blamed.len()), (&[40][..], 1), "{down:?} {messages}");
        assert!(
            world.crashes.len() <= usize::from(MAX_ATTEMPTS) + 1,
            "{down:?} {messages}: {:?}",
            world.crashes
        );
    }
}

#[test]
fn a_lone_message_dies_only_of_what_the_application_has_seen() {
    for (answer, is_healthy, dies) in [
        (ERROR, None, true),
        (TIMEOUT, None, true),
        (HANG_UP, None, false),
        (UNAVAILABLE, None, false),
        (HANG_UP, Some(true), true),
        (UNAVAILABLE, Some(true), true),
        (Answer::Busy, Some(true), false),
        (Answer::Unreachable, Some(true), false),
    ] {
        let mut world = World::new(16, 1);
        world.is_healthy = is_healthy;
        world.run(300_000, |_, _| (TICK_MS, answer));
        assert_eq!(
            (world.dead.len(), world.blamed.len()),
            (dies.into(), dies.into()),
            "{answer:?} {is_healthy:?}"
        );
    }

    let mut world = World::new(16, 1);
    world.poison = Some((0, Answer::Unreachable));
    world.run(300_000, |_, _| (50, OK));
    assert_eq!((world.dead.len(), world.crashes.len()), (1, 4), "it is seen to start anew");
}

#[test]
fn a_server_that_finishes_its_requests_before_it_stops_proves_nothing_by_them() {
    let mut world = World::new(16, 3);
    world.run(300_000, |_, number| if number < 2 { (2_000, OK) } else { (TICK_MS, UNAVAILABLE) });
    assert_eq!((world.finished, world.blamed.len()), (2, 0));
}

#[test]
fn one_worker_is_given_no_more_than_it_gets_through() {
    let (mut world, mut free_at) = (World::new(16, 40), 0);
    world.run(600_000, |world, _| {
        free_at = world.now.max(free_at) + 5_000;
        (free_at - world.now, OK)
    });
    assert_eq!((world.finished, world.blamed.len()), (40, 0));
    assert!(world.now <= 240_000, "{} ms", world.now);
}

#[test]
fn long_jobs_that_run_side_by_side_keep_their_concurrency() {
    for shortest in [20_000, 50_000] {
        let mut world = World::new(16, 1_000);
        world.run(600_000, |_, number| (shortest + number * 7_919 % (55_000 - shortest), OK));
        assert_eq!(world.open.len(), 16, "from {shortest} ms");
    }
}

#[test]
fn concurrency_falls_to_what_the_application_bears_and_rises_again() {
    let mut world = World::new(64, 100_000);
    let bears = |most| {
        move |world: &World, _| match world.open.values().filter(|it| it.1 == OK).count() < most {
            true => (100, OK),
            false => (TICK_MS, Answer::Busy),
        }
    };
    world.run(60_000, bears(12));
    assert!(world.breaker.limit() <= 20 && world.blamed.is_empty());
    assert!(world.finished > 4_000 && world.requests < world.finished * 3 / 2, "{}", world.finished);
    world.run(3_000, bears(1_000));
    assert_eq!(world.open.len(), 64);
}

#[test]
fn a_withdrawn_application_gets_nothing_and_nothing_is_kept_for_it() {
    let mut world = World::new(4, 100);
    world.run(50, |_, number| (TICK_MS, if number < 2 { OK } else { UNAVAILABLE }));
    assert!(!world.taken.is_empty());
    world.is_healthy = Some(false);
    world.run(20, |_, _| unreachable!());
    assert!(world.taken.is_empty());
    world.is_healthy = Some(true);
    world.run(60_000, |_, _| (TICK_MS, OK));
    assert_eq!((world.finished, world.blamed.len()), (100, 0));
}

#[test]
fn messages_that_are_refused_while_others_succeed_wait_alone() {
    for (concurrency, refused) in [(1, &[0][..]), (1, &[0, 2, 4]), (16, &[0]), (16, &[0, 1, 2])] {
        let mut world = World::new(concurrency, 100_000);
        world.retry_after = Some(Duration::from_secs(3_600));
        world.run(100_000, |world, number| {
            assert_eq!(world.breaker.outage(), None, "{concurrency} {refused:?}");
            if refused.contains(&number) { (TICK_MS, Answer::Busy) } else { (100, OK) }
        });
        assert!(world.finished > concurrency * 950 && world.blamed.is_empty(), "{}", world.finished);
    }
}

#[test]
fn an_application_that_refuses_all_gets_the_pause_that_it_asks_for() {
    let mut world = World::new(1, 100);
    world.retry_after = Some(Duration::from_secs(10));
    world.run(35_000, |_, _| (TICK_MS, Answer::Busy));
    assert_eq!(world.requests, 2 + 3);
}

#[test]
fn a_probe_gets_past_urgent_messages_that_fail() {
    for (concurrency, bad) in [(1, 60), (16, 60), (16, 400)] {
        let mut world = World::new(concurrency, bad + 20);
        world.order = Order::Priority;
        world.run(bad * 500, |_, number| (TICK_MS, if number < bad { ERROR } else { OK }));
        assert_eq!(world.finished, 20, "{concurrency} at a time behind {bad}");
    }
}

#[test]
fn no_order_lets_an_outage_use_attempts_beyond_its_first_message() {
    for (order, answer) in [(Order::Priority, ERROR), (Order::Priority, UNAVAILABLE), (Order::Strict, ERROR)]
    {
        let mut world = World::new(16, 100);
        world.order = order;
        world.run(300_000, |_, _| (TICK_MS, answer));
        world.run(10_000, |_, _| (TICK_MS, OK));
        assert!(world.is_done(), "{order:?} {answer:?}");
        // With nothing beside it, the first looks like a lone bad one.
        assert_eq!(world.blamed.len(), usize::from(order == Order::Strict), "{order:?} {answer:?}");
    }
}

#[test]
fn a_passing_health_check_does_not_end_the_grace_period() {
    for order in [Order::Plain, Order::Priority] {
        let mut world = World::new(16, 20);
        world.order = order;
        world.is_healthy = Some(true);
        world.run(GRACE_MS, |_, _| (TICK_MS, ERROR));
        assert!(world.blamed.is_empty(), "{order:?}");
        world.run(60_000, |_, _| (TICK_MS, ERROR));
        assert!((1..=8).contains(&world.dead.len()), "{order:?} {:?}", world.dead);
    }
}

#[test]
fn under_order_a_passing_health_check_gets_past_bad_messages_and_an_outage_costs_few() {
    for (bad, length, expected) in [(4, 60_000, (4, 96)), (100, GRACE_MS, (8, 0))] {
        let mut world = World::new(16, 100);
        world.order = Order::Strict;
        world.is_healthy = Some(true);
        world.run(length, |_, number| (TICK_MS, if number < bad { ERROR } else { OK }));
        assert_eq!((world.dead.len(), world.finished), expected);
    }
}

#[test]
fn without_a_grace_period_errors_use_attempts_while_the_health_check_passes() {
    for (order, bad) in [(Order::Plain, 20), (Order::Priority, 15), (Order::Strict, 3)] {
        let mut world = World::new(16, 20);
        world.breaker = Breaker::new(16, Duration::ZERO);
        world.order = order;
        world.is_healthy = Some(true);
        world.run(60_000, |_, number| (TICK_MS, if number < bad as u64 { ERROR } else { OK }));
        assert!(world.is_done(), "{order:?}");
        assert_eq!((world.dead.len(), world.requests), (bad, 20 + 2 * bad), "{order:?}");
    }
}

#[test]
fn errors_use_no_attempt_if_the_next_health_check_fails() {
    let mut world = World::new(16, 100);
    world.breaker = Breaker::new(16, Duration::ZERO);
    world.is_healthy = Some(true);
    world.run(900, |_, _| (TICK_MS, ERROR));
    world.is_healthy = Some(false);
    world.run(20, |_, _| (TICK_MS, ERROR));
    assert!(world.requests > 16 && world.blamed.is_empty() && world.taken.is_empty());
}

#[test]
fn bad_messages_in_a_row_hold_up_their_key_only_for_the_grace_period() {
    for (answer, is_healthy) in [(ERROR, None), (TIMEOUT, None), (TIMEOUT, Some(true)), (HANG_UP, Some(true))]
    {
        let mut world = World::new(16, 20);
        world.order = Order::Strict;
        world.is_healthy = is_healthy;
        world.run(GRACE_MS + 90_000, |_, number| (TICK_MS, if number < 4 { answer } else { OK }));
        assert_eq!((world.dead.len(), world.finished), (4, 16), "{answer:?} {is_healthy:?}");
    }
}

#[test]
fn after_the_grace_period_one_message_at_a_time_uses_attempts() {
    let mut world = World::new(16, 20);
    world.run(GRACE_MS, |_, _| (TICK_MS, ERROR));
    assert!(world.blamed.is_empty());
    world.run(60_000, |world, _| {
        assert!(world.blamed.len() <= world.dead.len() + 1);
        (TICK_MS, ERROR)
    });
    assert!((3..=8).contains(&world.dead.len()), "{:?}", world.dead);
}

#[test]
fn an_application_that_is_away_uses_up_no_grace() {
    for answer in [Answer::Unreachable, Answer::Busy, HANG_UP, UNAVAILABLE] {
        let mut world = World::new(16, 20);
        world.run(10_000, |_, _| (TICK_MS, ERROR));
        world.run(2 * GRACE_MS, |_, _| (TICK_MS, answer));
        world.run(300_000, |_, _| (TICK_MS, ERROR));
        assert!(world.blamed.is_empty(), "{answer:?}");
    }
}

#[test]
fn under_order_each_grace_period_gets_past_one_message_that_is_cut_off() {
    for answer in [HANG_UP, UNAVAILABLE] {
        let mut world = World::new(16, 20);
        world.order = Order::Strict;
        let dead = [GRACE_MS - 1_000, GRACE_MS, 90_000].map(|length| {
            world.run(length, |_, number| (TICK_MS, if number < 2 { answer } else { OK }));
            world.dead.len()
        });
        assert_eq!((dead, world.finished), ([0, 1, 2], 18), "{answer:?}");
    }
}

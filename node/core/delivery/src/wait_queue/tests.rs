//! A channel's consumers, reduced to their room and their tasks.

use proptest::prelude::*;

use super::*;

/// Messages that fit a consumer's output at once.
const BATCH: u64 = 2;
/// How long a watcher may take to answer, ms.
const PATIENCE: u64 = 30;

/// A consumer, and what its task remembers.
#[derive(Debug, Default)]
struct Sitter {
    waiter: Waiter,
    room: AtomicU64,
    woken: AtomicBool,
    /// Whether the consumer stands for another node, which wants to know how many messages wait.
    watches: bool,
    /// Whether the other node was told that messages wait.
    told: AtomicBool,
}

impl Consumer for Sitter {
    fn waiter(&self) -> &Waiter {
        &self.waiter
    }

    fn is_ready(&self) -> bool {
        self.room.load(Relaxed) > 0
    }

    fn wake(&self) {
        self.woken.store(true, Relaxed);
    }
}

/// A channel reduced to its consumers and a number of messages.
#[derive(Default)]
struct Hall {
    waiters: WaitQueue<Sitter>,
    messages: u64,
    now: u64,
}

impl Hall {
    fn join(&mut self, rank: u8, watches: bool) {
        let sitter = Arc::new(Sitter { watches, ..Sitter::default() });
        sitter.waiter.set_rank(rank);
        sitter.waiter.set_patience(PATIENCE as u32);
        sitter.wake();
        self.waiters.join(&sitter);
    }

    /// Run a consumer's task once.
    fn run(&mut self, sitter: &Arc<Sitter>) {
        let room = sitter.room.load(Relaxed);
        match sitter.waiter.poll(room > 0) {
            Action::Look => self.look(sitter, room),
            Action::Sleep => {}
            Action::WakeNext | Action::MakeWay => drop(self.waiters.wake_next()),
        }
        let is_full = sitter.room.load(Relaxed) == 0;
        if sitter.watches && is_full && !sitter.waiter.wait_state().is_watching() {
            let is_told = self.waiters.may_tell(sitter, self.messages, self.now) && self.messages > 0;
            let taken = self.waiters.watch(sitter, is_told, self.now);
            sitter.told.store(is_told && !taken, Relaxed);
            sitter.waiter.set_informed(is_told);
        }
    }

    fn look(&mut self, sitter: &Arc<Sitter>, room: u64) {
        if self.waiters.yield_to_others(sitter, || self.messages > 0) {
            return;
        }
        let taken = room.min(self.messages).min(BATCH);
        self.messages -= taken;
        sitter.room.store(room - taken, Relaxed);
        if taken > 0 {
            self.waiters.took(sitter, self.now);
            sitter.told.store(false, Relaxed);
            sitter.waiter.set_informed(false);
        }
        if taken < room.min(BATCH) {
            return self.waiters.wait(sitter, WaitState::Waiting);
        }
        self.waiters.served(sitter, taken < room);
        if taken < room {
            // The consumer continues once its output is written.
            sitter.wake();
        }
        if self.messages > 0 {
            self.waiters.wake_next();
        }
    }

    /// Run woken consumers, one per step, chosen by `picks`. Return whether all sleep within `steps` steps.
    fn settle(&mut self, steps: usize, picks: &mut impl Iterator<Item = usize>) -> bool {
        for _ in 0..steps {
            let woken = self.waiters.all().iter().filter(|sitter| sitter.woken.load(Relaxed));
            let woken: Vec<_> = woken.cloned().collect();
            let Some(sitter) = picks.next().and_then(|pick| woken.get(pick % woken.len().max(1))) else {
                return true;
            };
            sitter.woken.store(false, Relaxed);
            self.run(sitter);
            self.assert_listed();
        }
        false
    }

    fn assert_listed(&self) {
        for sitter in self.waiters.all() {
            let is_in = |list: &mut dyn Iterator<Item = &Arc<Sitter>>| {
                list.filter(|other| Arc::ptr_eq(other, sitter)).count()
            };
            let WaitQueue { queue, watching, parked, .. } = &self.waiters;
            let places =
                [&mut queue.iter() as &mut dyn Iterator<Item = _>, &mut watching.iter(), &mut parked.iter()];
            let expected = match sitter.waiter.wait_state() {
                WaitState::Free | WaitState::Woken => [0, 0, 0],
                WaitState::Waiting | WaitState::Reading => [1, 0, 0],
                WaitState::Watching => [0, 1, 0],
                WaitState::Parked => [0, 0, 1],
            };
            assert_eq!(places.map(is_in), expected, "{sitter:?}");
        }
    }
}

#[derive(Debug, Clone)]
enum Event {
    Join {
        rank: u8,
        watches: bool,
    },
    Leave(usize),
    Publish(u64),
    /// A consumer's room becomes this, through RDY, a FIN or credit.
    Room(usize, u64),
    Pass(u64),
    /// A watcher has no use for what it was told of.
    Decline(usize),
}

fn events() -> impl Strategy<Value = Event> {
    prop_oneof![
        2 => (0..3_u8).prop_map(|rank| Event::Join { rank, watches: false }),
        1 => (3..5_u8).prop_map(|rank| Event::Join { rank, watches: true }),
        1 => any::<usize>().prop_map(Event::Leave),
        4 => (1..5_u64).prop_map(Event::Publish),
        6 => (any::<usize>(), 0..4_u64).prop_map(|(who, room)| Event::Room(who, room)),
        2 => any::<usize>().prop_map(Event::Decline),
        2 => (1..2 * STALLED).prop_map(Event::Pass),
    ]
}

proptest! {
    #[test]
    fn no_message_waits_beside_a_consumer_with_room(
        // After each event, the consumers run for the given number of steps, or until all sleep.
        events in prop::collection::vec((events(), prop::option::of(0..3_usize)), 1..60),
        picks in prop::collection::vec(any::<usize>(), 1..20),
    ) {
        let (mut hall, mut picks) = (Hall::default(), picks.into_iter().cycle());
        for (event, steps) in events {
            let count = hall.waiters.all().len().max(1);
            let sitter = |who: usize| hall.waiters.all().get(who % count).cloned();
            match event {
                Event::Join { rank, watches } => hall.join(rank, watches),
                Event::Leave(who) => if let Some(sitter) = sitter(who) { hall.waiters.leave(&sitter) },
                Event::Publish(count) => {
                    hall.messages += count;
                    hall.waiters.wake_next();
                }
                Event::Room(who, room) => if let Some(sitter) = sitter(who) {
                    sitter.room.store(room, Relaxed);
                    sitter.wake();
                },
                Event::Decline(who) => if let Some(sitter) = sitter(who) { hall.waiters.pass(&sitter) },
                Event::Pass(time) => {
                    hall.now += time;
                    hall.waiters.look_again(hall.now);
                }
            }
            let all_sleep = hall.settle(steps.unwrap_or(1_000), &mut picks);
            if steps.is_some() {
                continue;
            }
            prop_assert!(all_sleep, "consumers wake each other for ever");
            for sitter in hall.waiters.all().iter().filter(|_| hall.messages > 0) {
                prop_assert_eq!(sitter.room.load(Relaxed), 0, "{:?}", sitter);
                let hears = sitter.told.load(Relaxed) || hall.waiters.look_at().is_some();
                prop_assert!(!sitter.watches || hears, "nobody tells that messages wait: {:?}", sitter);
            }
        }
    }
}

#[test]
fn idle_consumers_are_served_in_turn_however_fast_the_first_ones_are() {
    let mut hall = Hall::default();
    (0..30).for_each(|_| hall.join(0, false));
    let sitters: Vec<Arc<Sitter>> = hall.waiters.all().to_vec();
    sitters.iter().for_each(|sitter| sitter.room.store(1, Relaxed));
    assert!(hall.settle(100, &mut std::iter::repeat(0)));
    hall.messages = 30;
    hall.waiters.wake_next();
    let mut taken = [0; 30];
    // Whoever has finished its message runs again before the others.
    while let Some(at) = sitters.iter().position(|sitter| sitter.woken.swap(false, Relaxed)) {
        hall.run(&sitters[at]);
        if sitters[at].room.swap(1, Relaxed) == 0 {
            taken[at] += 1;
            sitters[at].wake();
        }
    }
    assert_eq!((hall.messages, taken), (0, [1; 30]));
}

#[test]
fn a_consumer_that_comes_first_keeps_its_place_while_it_takes_messages() {
    let mut hall = Hall::default();
    hall.join(0, false);
    hall.join(3, true);
    let [first, relay] = [0, 1].map(|at| Arc::clone(&hall.waiters.all()[at]));
    hall.messages = 5;
    first.room.store(2, Relaxed);
    hall.run(&first);
    assert_eq!((hall.messages, first.waiter.wait_state()), (3, WaitState::Free));
    // The first consumer has room again as soon as it has answered.
    first.room.store(1, Relaxed);
    hall.run(&relay);
    assert_eq!(relay.waiter.wait_state(), WaitState::Parked);
    // Its turn passes, and it stays parked.
    hall.waiters.look_again(STALLED - 1);
    assert_eq!((relay.waiter.wait_state(), hall.waiters.look_at()), (WaitState::Parked, Some(STALLED)));
    hall.now = STALLED;
    hall.waiters.look_again(hall.now);
    hall.run(&relay);
    assert_eq!(relay.waiter.wait_state(), WaitState::Free, "the first one is stuck");
    assert!(relay.told.load(Relaxed), "so the messages are for the relay");
}

impl Hall {
    /// One with so many watchers that have nothing to watch yet.
    fn watched_by(count: usize) -> (Self, Vec<Arc<Sitter>>) {
        let mut hall = Self::default();
        (0..count).for_each(|_| hall.join(3, true));
        assert!(hall.told().is_empty());
        let sitters = hall.waiters.all().to_vec();
        (hall, sitters)
    }

    /// Let all run, and return the watchers that believe that messages wait.
    fn told(&mut self) -> Vec<usize> {
        assert!(self.settle(1_000, &mut std::iter::repeat(0)));
        (0..self.waiters.all().len()).filter(|at| self.waiters.all()[*at].told.load(Relaxed)).collect()
    }

    fn publish(&mut self, count: u64) -> Vec<usize> {
        self.messages += count;
        self.waiters.wake_next();
        self.told()
    }
}

#[test]
fn as_many_watchers_are_told_as_messages_wait_and_each_in_its_turn() {
    let (mut hall, sitters) = Hall::watched_by(20);
    let mut taken = [0; 20];
    for count in [1, 3, 1, 5].repeat(6) {
        let told = hall.publish(count);
        assert_eq!(told.len() as u64, count);
        for at in told {
            sitters[at].room.store(1, Relaxed);
            hall.run(&sitters[at]);
            taken[at] += 1;
        }
        // Such calls come for many reasons, and must cost nobody a turn.
        assert!(hall.publish(0).is_empty());
    }
    assert_eq!((hall.messages, taken), (0, [3; 20]));
}

#[test]
fn a_watcher_that_passes_is_replaced_by_one_and_a_silent_one_by_two() {
    let (mut hall, sitters) = Hall::watched_by(20);
    let first = hall.publish(1)[0];
    hall.waiters.pass(&sitters[first]);
    assert_eq!(hall.told().len(), 2);
    for told in [4, 8, 16, 20] {
        hall.now += PATIENCE;
        assert_eq!(hall.waiters.look_at(), Some(hall.now));
        hall.waiters.look_again(hall.now);
        assert_eq!(hall.told().len(), told);
    }
}

#[test]
fn the_last_resort_is_woken_once_all_watchers_have_passed() {
    #[derive(Default)]
    struct Bell(AtomicBool);
    impl std::task::Wake for Bell {
        fn wake(self: Arc<Self>) {
            self.0.store(true, Relaxed);
        }
    }

    let ((mut hall, sitters), bell) = (Hall::watched_by(2), Arc::new(Bell::default()));
    assert_eq!(hall.waiters.unclaimed(0, || Arc::clone(&bell).into()), 0);
    hall.publish(1);
    for sitter in &sitters {
        assert!(!bell.0.load(Relaxed));
        hall.waiters.pass(sitter);
        hall.told();
    }
    assert!(bell.0.load(Relaxed));
    assert_eq!(hall.waiters.unclaimed(1, || unreachable!()), 1);
}

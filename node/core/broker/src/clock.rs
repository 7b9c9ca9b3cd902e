//! The three clocks of a node. No clock is both steady and shared, so each has its own job.
//!
//! - **Node time** is monotonic, and measures timeouts and ages. It means nothing to another node, or after a restart.
//! - **Wall time** outlasts a restart, so timestamps and stored due times use it. But the host's clock may be skewed, and NTP
//!   or an operator may step it either way. [`Clock`] remembers those steps, so that no step makes a message seem old.
//! - **Mesh time** is the wall time of most nodes, and orders the changes to the catalogue. The cluster estimates it from its
//!   peers. It is kept as an offset from node time, which a step does not move. Within [`TOLERANCE`], wall time stands for it.
//!
//! Each has a type: [`NodeMs`], [`WallMs`] and [`MeshMs`].

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering::Relaxed},
    },
    time::{Duration, UNIX_EPOCH},
};

use bruit_env::WallClock;
use bruit_wire::{MeshMs, NodeMs, WallMs};
use parking_lot::{Mutex, MutexGuard};
use tokio::time::Instant;

/// How far the clocks must drift apart to count as a step of the wall clock, ms.
const STEP: u64 = 100;
/// Clocks that are this far apart still agree, ms.
const TOLERANCE: u64 = bruit_policy::Dedupe::CLOCK_TOLERANCE;
/// Most steps to remember.
const STEPS_MAX: usize = 16;
/// Longest delay, ms: 292 years, the most that a setting can allow. Only a file or a peer can name a later time.
const DELAY_MAX: u64 = i64::MAX as u64 / 1_000_000;

/// Reads the three clocks. Pure modules get the times as arguments.
#[derive(Clone)]
pub struct Clock {
    start: Instant,
    wall: Arc<dyn WallClock>,
    /// The wall clock was set at the beginning of each but the first.
    steps: Arc<Mutex<Vec<Step>>>,
    /// What the wall clock showed when the steps were last brought up to date, ms.
    last_seen: Arc<AtomicU64>,
    /// The peers' time at node time 0, while the wall clock is ahead of theirs. Otherwise `u64::MAX`.
    peers_start: Arc<AtomicU64>,
    /// The mesh's time at node time 0, or `u64::MAX`.
    mesh_start: Arc<AtomicU64>,
    /// The slowest peer's time at node time 0, or `u64::MAX`.
    slowest_start: Arc<AtomicU64>,
    is_compared: Arc<AtomicBool>,
}

/// A time in which the wall clock was not set. All in ms.
#[derive(Debug, Clone, Copy)]
struct Step {
    /// The node time at which it began.
    since: i64,
    /// How far the wall clock was ahead of node time.
    ahead: i64,
    /// The latest node time into which a due time was converted meanwhile.
    last_timer: i64,
}

impl Clock {
    /// Start at zero, now.
    pub(crate) fn start(wall: Arc<dyn WallClock>) -> Self {
        let ahead = millis(wall.now().duration_since(UNIX_EPOCH).unwrap_or_default()) as i64;
        let steps = Arc::new(Mutex::new(vec![Step { since: i64::MIN, ahead, last_timer: i64::MIN }]));
        Self {
            start: Instant::now(),
            wall,
            steps,
            last_seen: Arc::default(),
            peers_start: Arc::new(u64::MAX.into()),
            mesh_start: Arc::new(u64::MAX.into()),
            slowest_start: Arc::new(u64::MAX.into()),
            is_compared: Arc::default(),
        }
    }

    /// The node time.
    pub fn node_ms(&self) -> NodeMs {
        NodeMs(millis(self.start.elapsed()))
    }

    /// Milliseconds since the start, monotonic.
    pub fn now(&self) -> u64 {
        self.node_ms().0
    }

    /// The instant at which [`Self::now`] reaches `at`.
    pub fn instant(&self, at: u64) -> Instant {
        self.start + Duration::from_millis(at)
    }

    /// Milliseconds since the epoch, by the wall clock.
    pub fn wall(&self) -> u64 {
        millis(self.since_epoch())
    }

    /// Say by how many ms the wall clock is ahead of most others in the mesh, if it is.
    pub fn set_lead(&self, lead: Option<u64>) {
        let start = lead.map(|lead| self.wall().saturating_sub(lead).saturating_sub(self.now()));
        self.peers_start.store(start.unwrap_or(u64::MAX), Relaxed);
    }

    /// Say by how many ms the wall clock is ahead of the slowest peer's, if any has told its time.
    pub fn set_greatest_lead(&self, lead: Option<i64>) {
        let start = lead
            .map(|lead| self.wall().saturating_add_signed(lead.saturating_neg()).saturating_sub(self.now()));
        self.slowest_start.store(start.unwrap_or(u64::MAX), Relaxed);
    }

    /// That lead as it is now, even if the wall clock was set since. 0 while the two agree.
    fn greatest_lead(&self) -> u64 {
        let lead = self.wall().saturating_sub(self.slowest_start.load(Relaxed).saturating_add(self.now()));
        if lead > TOLERANCE { lead } else { 0 }
    }

    /// Say what the mesh's time is now, if it has one.
    pub fn set_mesh_ms(&self, time_ms: Option<MeshMs>) {
        self.mesh_start.store(time_ms.map_or(u64::MAX, |time| time.minus(self.now()).0), Relaxed);
    }

    /// The mesh's time: the wall clock, unless that is ahead of most others or behind them.
    pub fn mesh_ms(&self) -> MeshMs {
        let wall = self.wall();
        match self.mesh_start.load(Relaxed).saturating_add(self.now()) {
            u64::MAX => WallMs(self.wall_without_lead()).as_mesh_assuming_no_skew(),
            mesh if mesh.abs_diff(wall) > TOLERANCE => MeshMs(mesh),
            _ => WallMs(wall).as_mesh_assuming_no_skew(),
        }
    }

    /// How old a message must seem to be certainly `age` ms old. Only wall clocks measure the time before the start, and most
    /// of them can be wrong together, as after a power cut.
    pub(crate) fn age_beyond_doubt(&self, age: u64) -> u64 {
        if age > self.now() { age.saturating_add(self.greatest_lead()) } else { age }
    }

    /// Say that a peer has told its time.
    pub fn set_compared(&self) {
        self.is_compared.store(true, Relaxed);
    }

    /// Whether any has since the start.
    pub fn is_compared(&self) -> bool {
        self.is_compared.load(Relaxed)
    }

    /// Retries and redeliveries are stored by this time, since another clock may read them. A slow clock is not corrected
    /// here: after a restart it reads them itself, before it knows the mesh's time, and would find them in its future.
    pub(crate) fn wall_without_lead(&self) -> u64 {
        match self.peers_start.load(Relaxed) {
            u64::MAX => self.wall(),
            start => self.wall().min(start.saturating_add(self.now())),
        }
    }

    /// The lowest stamp that messages of the last `age` ms can have, in ms since the epoch. So what has a lower one is older,
    /// however often the wall clock was set while the node runs.
    pub(crate) fn stamp_before(&self, age: u64) -> u64 {
        let (now, ahead, steps) = self.steps();
        let published = now.saturating_sub_unsigned(age);
        let ends = steps.iter().skip(1).map(|step| step.since).chain([i64::MAX]);
        let later = steps.iter().zip(ends).filter(|(_, end)| *end > published);
        let lowest = later.map(|(step, _)| published.max(step.since).saturating_add(step.ahead)).min();
        // A clock that was set back may have been wrong since the start. Earlier starts and other nodes have stamped rightly then.
        let lowest = lowest.map(|stamp| stamp.min(published.saturating_add(ahead)));
        lowest.and_then(|stamp| u64::try_from(stamp).ok()).unwrap_or_default()
    }

    /// The highest stamp that a message can have got here at a time of the mesh. Ask only once peers could tell their time.
    pub fn highest_stamp_at(&self, time: MeshMs) -> WallMs {
        let (_, ahead, steps) = self.steps();
        let set_back = steps.iter().filter_map(|step| u64::try_from(step.ahead - ahead).ok()).max();
        time.as_wall_assuming_no_skew().plus(self.greatest_lead() + set_back.unwrap_or(0))
    }

    /// The lowest due time of messages that have become due in the last `age` ms, given their
    /// [lowest stamp](Self::stamp_before). Timers do not follow the wall clock, so a message whose timer is from before the
    /// clock was set forward seems old at the moment that it comes.
    pub(crate) fn due_before(&self, age: u64, lowest_stamp: u64) -> u64 {
        let (now, _, steps) = self.steps();
        let came = now.saturating_sub_unsigned(age);
        let by_timers =
            steps.iter().filter(|step| step.last_timer >= came).map(|step| came.saturating_add(step.ahead));
        by_timers.map(|due| u64::try_from(due).unwrap_or_default()).fold(lowest_stamp, u64::min)
    }

    /// By how many ms the wall clock has been set forward within the last `age` ms.
    pub fn set_forward_within(&self, age: u64) -> u64 {
        let (now, ahead, steps) = self.steps();
        let since = now.saturating_sub_unsigned(age);
        let ended = steps.windows(2).filter(|pair| pair[1].since >= since);
        ended.filter_map(|pair| u64::try_from(ahead - pair[0].ahead).ok()).max().unwrap_or(0)
    }

    /// Whether the wall clock has shown this time before it was set back, if only for a while. Such a stamp may be older than it seems.
    pub fn was_shown_early(&self, time_ms: i64) -> bool {
        let (_, _, steps) = self.steps();
        let was_set_back = |at: usize| steps[at + 1..].iter().any(|later| later.ahead < steps[at].ahead);
        steps.windows(2).enumerate().filter(|(at, _)| was_set_back(*at)).any(|(_, pair)| {
            // A step is noticed some time after it was made.
            let first = pair[0].since.max(0).saturating_sub_unsigned(TOLERANCE);
            (first..=pair[1].since).contains(&time_ms.saturating_sub(pair[0].ahead))
        })
    }

    /// Notice whether the wall clock has been set. The sooner that is known, the more exact are the ages of messages.
    pub fn notice_steps(&self) {
        drop(self.steps());
    }

    /// The node time, how far the wall clock is ahead of it, and the steps up to that.
    fn steps(&self) -> (i64, i64, MutexGuard<'_, Vec<Step>>) {
        let now = self.now() as i64;
        let wall = self.wall();
        let ahead = wall as i64 - now;
        let mut steps = self.steps.lock();
        self.last_seen.store(wall, Relaxed);
        if steps.last().is_none_or(|last| last.ahead.abs_diff(ahead) > STEP) {
            steps.push(Step { since: now, ahead, last_timer: i64::MIN });
        }
        if steps.len() > STEPS_MAX {
            steps.remove(0);
            steps[0].since = i64::MIN;
        }
        (now, ahead, steps)
    }

    /// Nanoseconds since the epoch, as messages carry them.
    pub fn timestamp(&self) -> i64 {
        let mut time = self.since_epoch();
        // The clock may be right again before anybody else looks, and this message would then seem old.
        if millis(time).saturating_add(STEP) < self.last_seen.load(Relaxed) {
            self.notice_steps();
            time = self.since_epoch();
        }
        i64::try_from(time.as_nanos()).unwrap_or(i64::MAX)
    }

    /// Convert a due time of the wall clock to node time. The result is rounded up, because both clocks round down
    /// to whole milliseconds and no message may be early. Later steps of the wall clock do not change it. This node's
    /// limits play no part: the delay was granted under those of another start, or of another node.
    pub(crate) fn monotonic(&self, due: u64) -> u64 {
        let at = self.now() + 1 + due.saturating_sub(self.wall()).min(DELAY_MAX);
        if let Some(step) = self.steps().2.last_mut() {
            step.last_timer = step.last_timer.max(at as i64);
        }
        at
    }

    fn since_epoch(&self) -> Duration {
        self.wall.now().duration_since(UNIX_EPOCH).unwrap_or_default()
    }
}

/// `duration` in whole milliseconds.
pub fn millis(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use std::time::SystemTime;

    use super::*;

    /// A wall clock that runs with tokio's, and can be set.
    struct Settable(Instant, Arc<Mutex<Duration>>);

    impl WallClock for Settable {
        fn now(&self) -> SystemTime {
            UNIX_EPOCH + *self.1.lock() + self.0.elapsed()
        }
    }

    #[tokio::test(start_paused = true)]
    async fn nothing_is_old_because_the_wall_clock_was_set() {
        const HOUR: u64 = 3_600_000;
        let ahead = Arc::new(Mutex::new(Duration::from_millis(100 * HOUR)));
        let clock = Clock::start(Arc::new(Settable(Instant::now(), Arc::clone(&ahead))));
        assert_eq!(clock.stamp_before(2 * HOUR), 98 * HOUR);
        let pass = |hours| tokio::time::advance(Duration::from_millis(hours * HOUR));
        pass(1).await;
        // A message of now has the stamp 101 h, and the next one 111 h.
        *ahead.lock() += Duration::from_millis(10 * HOUR);
        assert_eq!(clock.stamp_before(HOUR), 100 * HOUR);
        pass(1).await;
        assert_eq!((clock.stamp_before(HOUR), clock.stamp_before(2 * HOUR)), (111 * HOUR, 100 * HOUR));
        // The stamps begin at 102 h again.
        *ahead.lock() -= Duration::from_millis(10 * HOUR);
        assert_eq!((clock.stamp_before(HOUR), clock.stamp_before(2 * HOUR)), (101 * HOUR, 100 * HOUR));
        pass(2).await;
        assert_eq!(clock.stamp_before(HOUR), 103 * HOUR);
    }

    #[tokio::test(start_paused = true)]
    async fn a_deferred_message_is_young_when_its_timer_ends_although_the_clock_was_set_forward() {
        const HOUR: u64 = 3_600_000;
        let ahead = Arc::new(Mutex::new(Duration::from_millis(100 * HOUR)));
        let clock = Clock::start(Arc::new(Settable(Instant::now(), Arc::clone(&ahead))));
        clock.monotonic(103 * HOUR);
        *ahead.lock() += Duration::from_millis(10 * HOUR);
        clock.notice_steps();

        tokio::time::advance(Duration::from_millis(3 * HOUR)).await;
        let due_before = |age| clock.due_before(age, clock.stamp_before(age));
        assert_eq!((clock.stamp_before(HOUR), due_before(HOUR)), (112 * HOUR, 102 * HOUR));
        tokio::time::advance(Duration::from_millis(2 * HOUR)).await;
        assert_eq!(due_before(HOUR), 114 * HOUR);
    }

    #[tokio::test(start_paused = true)]
    async fn any_due_time_can_be_waited_for() {
        let clock = Clock::start(Arc::new(Settable(Instant::now(), Arc::default())));
        let never = tokio::time::sleep_until(clock.instant(clock.monotonic(u64::MAX)));
        assert!(tokio::time::timeout(Duration::from_secs(365 * 86_400), never).await.is_err());
    }

    #[tokio::test(start_paused = true)]
    async fn no_delay_is_cut_short_by_the_milliseconds_that_clocks_cut() {
        for (start, published, seen) in [(100, 900, 999), (999, 0, 1), (500, 499, 501), (0, 0, 0)] {
            let wall = Settable(Instant::now(), Arc::new(Duration::from_micros(1_000_000 + start).into()));
            let clock = Clock::start(Arc::new(wall));
            tokio::time::advance(Duration::from_micros(published)).await;
            let (published, due) = (Instant::now(), clock.wall() + 1 + 700);
            tokio::time::advance(Duration::from_micros(seen)).await;
            let at = clock.instant(clock.monotonic(due));
            assert!(at - published >= Duration::from_millis(700), "{:?} early", at - published);
        }
    }
}

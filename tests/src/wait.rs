//! Time limits. No test asserts that something is quick; these limits only turn a hang into a failure.

#![expect(clippy::disallowed_methods, reason = "the tests live in real time, outside of the node")]

use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use crate::Node;

/// Time limit for anything that should happen. Generous, because the machine may be busy.
pub const TIMEOUT: Duration = Duration::from_secs(60);

/// How long to watch for something that must not happen, where no later event proves its absence.
pub const QUIET: Duration = Duration::from_millis(300);

/// Wait until `condition` holds.
pub fn until(what: &str, condition: impl FnMut() -> bool) {
    until_within(TIMEOUT, what, condition);
}

/// The same with another time limit, for what takes a good part of [`TIMEOUT`] by design.
pub fn until_within(limit: Duration, what: &str, mut condition: impl FnMut() -> bool) {
    let started = Stopwatch::start();
    while !condition() {
        assert!(started.elapsed() < limit, "waited {limit:?} in vain until {what}");
        // Asking often starts a process, so a long wait asks less often.
        pause((started.elapsed() / 6).clamp(Duration::from_millis(10), Duration::from_millis(200)));
    }
}

/// Sleep. Only for load that runs for a while, and for time that is itself under test (a time-out, a due time);
/// everything else waits with [`until`].
pub fn pause(time: Duration) {
    std::thread::sleep(time);
}

/// Measures how long something took, for lower bounds such as "not before its due time".
#[derive(Debug, Clone, Copy)]
pub struct Stopwatch(Instant);

impl Stopwatch {
    /// Start now.
    pub fn start() -> Self {
        Self(Instant::now())
    }

    /// Time since the start.
    pub fn elapsed(self) -> Duration {
        self.0.elapsed()
    }
}

/// The wall clock, in milliseconds since 1970.
pub fn now_ms() -> u64 {
    SystemTime::now().duration_since(UNIX_EPOCH).expect("it is after 1970").as_millis() as u64
}

/// Wait until a node's log contains `text`.
pub fn wait_for_log(node: &Node, text: &str) {
    until(text, || node.log().contains(text));
}

//! Whether a channel waits for its application. Pure.

use std::time::Duration;

use bruit_env::Backoff;
use tokio::time::Instant;

use crate::verdict::Verdict;

/// The first pause, and the longest one that the node chooses.
const BACKOFF: Backoff = Backoff::millis(100, 5_000);
/// The longest pause that an application can ask for.
const ASKED_MAX: Duration = Duration::from_secs(30);
/// A pause that no message has put to the test for this long says nothing about the application any more.
const STALE: Duration = Duration::from_secs(60);

/// The application is down or overloaded. Once `until` is over, it gets one request at a time.
#[derive(Debug, Clone)]
pub(crate) struct Pause {
    pub(crate) since: Instant,
    pub(crate) until: Instant,
    next: Duration,
    pub(crate) error: String,
}

impl Pause {
    /// The pause that follows from a verdict, after the one `before`.
    pub(crate) fn after(before: Option<Self>, verdict: &Verdict, now: Instant) -> Option<Self> {
        // Requests that were sent before the pause neither end it nor make it longer.
        if before.as_ref().is_some_and(|pause| now < pause.until) {
            return before;
        }
        if !verdict.pauses {
            return None;
        }
        let before = before.filter(|pause| pause.is_current(now));
        let (since, usual) = before.map_or((now, BACKOFF.first), |pause| (pause.since, pause.next));
        let length = verdict.retry_after.map_or(usual, |asked| asked.clamp(BACKOFF.first, ASKED_MAX));
        Some(Self {
            since,
            until: now + length,
            next: BACKOFF.after(usual),
            error: verdict.summary().to_owned(),
        })
    }

    pub(crate) fn is_current(&self, now: Instant) -> bool {
        now < self.until + STALE
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::verdict::Fate;

    fn verdict(pauses: bool, retry_after: Option<Duration>) -> Verdict {
        Verdict { fate: Fate::Retry, pauses, retry_after, error: String::new() }
    }

    #[test]
    fn pauses_double_and_only_an_answer_after_them_counts() {
        let (mut now, mut pause) = (Instant::now(), None);
        for ms in [100, 200, 400, 800, 1600, 3200, 5000, 5000] {
            for pauses in [true, true, false] {
                pause = Pause::after(pause, &verdict(pauses, None), now);
            }
            let until = pause.as_ref().unwrap().until;
            assert_eq!(until - now, Duration::from_millis(ms));
            now = until;
        }
        let asked = Pause::after(pause.clone(), &verdict(true, Some(Duration::MAX)), now).unwrap();
        assert_eq!(asked.until - now, ASKED_MAX);
        assert!(Pause::after(pause, &verdict(false, None), now).is_none());
    }
}
